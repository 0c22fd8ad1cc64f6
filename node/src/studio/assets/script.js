// Progressive enhancement: every page works without this script.
"use strict";

for (const button of document.querySelectorAll("button[data-copy]")) {
  const label = button.textContent;
  let back = 0;
  button.hidden = false;
  button.setAttribute("aria-live", "polite");
  button.addEventListener("click", async () => {
    try {
      await navigator.clipboard.writeText(button.dataset.copy);
      button.textContent = "Copied";
    } catch {
      button.textContent = "Copy failed";
    }
    clearTimeout(back);
    back = setTimeout(() => { button.textContent = label; }, 1200);
  });
}

// Applies a filter as soon as an option is selected.
for (const form of document.querySelectorAll("form[data-apply]")) {
  for (const select of form.querySelectorAll("select")) {
    select.addEventListener("change", () => form.requestSubmit());
  }
}

// "/" focuses the search field.
document.addEventListener("keydown", (event) => {
  const typing = event.target.closest("input, textarea, select");
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && !typing && search) {
    event.preventDefault();
    search.focus();
  }
});

// Prepends new audit records until paused, keeping at most 500 rows. There are no gaps: each stream begins after the last record
// that is shown.
const live = document.querySelector("#live[data-live]");
if (live) {
  const told = document.querySelector("#live-told");
  const body = document.querySelector("#records");
  const address = new URL(live.dataset.live, location.href);
  let source = null;
  const stop = (words) => {
    source.close();
    source = null;
    live.textContent = "Follow";
    told.textContent = words;
  };
  const follow = () => {
    live.textContent = "Pause";
    source = new EventSource(address);
    source.addEventListener("open", () => { told.textContent = "Following"; });
    source.addEventListener("message", (event) => {
      address.searchParams.set("after", event.lastEventId);
      const rows = document.createElement("tbody");
      rows.innerHTML = event.data; // Escaped by the server, like every page.
      body.prepend(...rows.children);
      while (body.children.length > 500) {
        body.lastElementChild.remove();
      }
      document.querySelector("#no-records")?.remove();
    });
    source.addEventListener("ended", (event) => stop(`Stopped: ${event.data}`));
    source.addEventListener("error", () => {
      if (source.readyState === EventSource.CLOSED) {
        stop("Live updates are not available. Reload the page for details.");
      } else {
        told.textContent = "Connection lost, reconnecting…";
      }
    });
  };
  live.hidden = false;
  live.addEventListener("click", () => (source ? stop("Paused") : follow()));
}

// Shows progress updates from the server, and reloads the page when the stream ends.
const progress = document.querySelector("[data-progress]");
if (progress) {
  const source = new EventSource(progress.dataset.progress);
  source.addEventListener("message", (event) => {
    progress.innerHTML = event.data; // Escaped by the server, like every page.
  });
  source.addEventListener("ended", () => {
    source.close();
    location.reload();
  });
}
