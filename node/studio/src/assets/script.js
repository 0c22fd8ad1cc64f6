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
document.addEventListener("change", ({ target }) => {
  if (target.matches("form[data-apply] select")) target.form.requestSubmit();
});

// Ctrl+K focuses the search box of the header. "/" prefers the search field of the page.
document.addEventListener("keydown", (event) => {
  const isTyping = event.target.closest("input, textarea, select, [contenteditable]");
  const box = document.querySelector(".finder [name=find]");
  let field = null;
  if (event.key === "k" && (event.ctrlKey || event.metaKey)) field = box;
  if (event.key === "/" && !isTyping) field = document.querySelector("main input[type=search]") ?? box;
  if (!field || event.defaultPrevented) return;
  event.preventDefault();
  field.focus();
});

// Lists the results of the search box while the user types. The arrow keys move through them.
function suggestWhileTyping(form) {
  const [field, list] = [form.elements.find, form.querySelector(".found")];
  let [timer, request] = [0, null];
  const cancel = () => {
    clearTimeout(timer);
    request?.abort();
  };
  const close = () => {
    cancel();
    list.hidden = true;
  };
  const load = async () => {
    request = new AbortController();
    const parameters = new URLSearchParams({ db: form.elements.db.value, find: field.value });
    try {
      const response = await fetch(`${form.action}?${parameters}`, { signal: request.signal });
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      list.replaceChildren(...page.querySelector("#found").children);
      list.hidden = false;
    } catch (error) {
      if (error.name !== "AbortError") list.hidden = true; // Enter opens the page, which shows the problem.
    }
  };
  field.addEventListener("input", () => {
    if (!field.value.trim()) return close();
    cancel();
    timer = setTimeout(load, 150);
  });
  form.addEventListener("keydown", (event) => {
    if (event.key === "Escape") {
      field.focus();
      close();
    }
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step || list.hidden) return;
    event.preventDefault();
    const stops = [field, ...list.querySelectorAll("a")];
    stops.at((stops.indexOf(document.activeElement) + step) % stops.length).focus();
  });
  // Safari does not focus a link that is clicked, so the list would close before the click arrives.
  list.addEventListener("mousedown", (event) => event.preventDefault());
  form.addEventListener("focusout", (event) => form.contains(event.relatedTarget) || close());
}
document.querySelectorAll(".finder").forEach(suggestWhileTyping);

// Prepends new rows until paused, keeping at most 500. Each stream begins after the last row that is shown.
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
  if ("start" in live.dataset) follow();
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

// Replaces only the nodes that differ, so that the others keep their focus and selection.
function updateNode(current, next) {
  if (current.isEqualNode(next)) return;
  const [before, after] = [[...current.childNodes], [...next.childNodes]];
  if (before.length === after.length && current.cloneNode().isEqualNode(next.cloneNode())) {
    before.forEach((child, index) => updateNode(child, after[index]));
  } else {
    current.replaceWith(next);
  }
}

// Reloads a part of the page every `data-refresh` seconds, until the server sets that number to 0. The page has the
// class `stale` while its last update has failed or is three seconds overdue.
async function refreshRegularly(status) {
  const region = (root) => root.querySelector("[data-refresh]");
  const pause = () => region(document).dataset.refresh * 1000;
  let [staleAt, wake] = [Date.now() + pause() + 3000, null];
  const markStale = () => document.body.classList.toggle("stale", Date.now() >= staleAt);
  setInterval(markStale, 250); // A single timeout would not count the time that the computer sleeps.
  document.addEventListener("visibilitychange", () => {
    markStale();
    wake?.();
  });
  while (pause() > 0) {
    await new Promise((resolve) => setTimeout((wake = resolve), pause()));
    if (document.hidden) continue;
    try {
      const response = await fetch(location.href, { signal: AbortSignal.timeout(30_000) });
      if (response.status >= 500 || response.status === 429) throw new Error(response.statusText);
      const next = region(new DOMParser().parseFromString(await response.text(), "text/html"));
      status.textContent = next ? "" : "Updates have stopped. Reload the page for details.";
      staleAt = next ? Date.now() + pause() + 3000 : 0;
      if (!next) return;
      updateNode(region(document), next);
      document.dispatchEvent(new Event("refreshed"));
    } catch {
      status.textContent = "Connection lost, reconnecting…";
      staleAt = 0;
    } finally {
      markStale();
    }
  }
}
const refreshStatus = document.querySelector("#refresh-status");
if (refreshStatus) refreshRegularly(refreshStatus);

// Shows the values of a chart under the pointer. In a chart that has the focus, the arrow keys select a sample.
function showChartValues(readout) {
  const SAMPLE_MS = 10_000;
  let [chart, sample] = [null, 0];
  const show = (target, position = sample) => {
    chart = target?.isConnected ? target.closest(".plot > svg") : null;
    if (!chart) return readout.replaceChildren();
    const [count, box] = [chart.viewBox.baseVal.width, chart.getBoundingClientRect()];
    sample = Math.max(0, Math.min(position, count - 1));
    const start = Number(chart.querySelector("[data-start]").dataset.start) + sample * SAMPLE_MS;
    const lines = [...chart.querySelectorAll("[data-values]")].map(({ dataset: { name, unit, values } }) => {
      const value = values.split(",")[sample];
      return `${name}: ${value ? `${value} ${unit}`.trim() : "no data"}`;
    });
    const text = [`${new Date(start).toISOString().slice(11, 19)} UTC`, ...lines].join("\n");
    if (readout.textContent !== text) {
      readout.replaceChildren(Object.assign(document.createElement("p"), { textContent: text }));
    }
    const left = box.left + (box.width * (sample + 0.5)) / count;
    Object.assign(readout.style, { translate: `${left}px ${box.top}px`, height: `${box.height}px` });
    readout.classList.toggle("flipped", sample > count / 2);
  };
  const follow = ({ target, clientX }) => {
    const plot = target.closest(".plot > svg");
    const box = plot?.getBoundingClientRect();
    show(plot, box && Math.floor(((clientX - box.left) / box.width) * plot.viewBox.baseVal.width));
  };
  document.addEventListener("pointermove", follow);
  document.addEventListener("pointerdown", follow);
  document.addEventListener("focusin", ({ target }) => target === chart || show(target, Infinity));
  document.addEventListener("keydown", (event) => {
    if (event.key === "Escape") show(null);
    const position = { ArrowLeft: sample - 1, ArrowRight: sample + 1, Home: 0, End: Infinity }[event.key];
    if (position === undefined || !event.target.matches(".plot > svg")) return;
    event.preventDefault();
    show(event.target, position);
  });
  for (const name of ["refreshed", "scroll"]) document.addEventListener(name, () => show(chart));
}
document.querySelectorAll("#readout").forEach(showChartValues);

// Submits a form with a progress bar, and then shows the page that the server responds with.
function uploadWithProgress(form, button) {
  const previewUrl = button?.getAttribute("formaction");
  const [bar, status, stop] = form.querySelector(".upload").children;
  const input = form.elements.file;
  if (input.files[0].size > Number(input.dataset.bytesMax)) {
    status.textContent = "This file is too large.";
    return;
  }
  const show = (text, isBusy) => {
    status.textContent = text;
    bar.hidden = stop.hidden = !isBusy;
    for (const it of form.querySelectorAll(".main-action, [formaction]")) it.disabled = isBusy;
    window.onbeforeunload = isBusy ? (event) => event.preventDefault() : null;
  };
  const request = new XMLHttpRequest();
  request.upload.onprogress = ({ loaded, total }) => {
    bar.value = loaded / total;
    status.textContent = loaded < total ? `${Math.floor(100 * bar.value)}% uploaded` : "Finishing…";
  };
  request.onloadend = () => {
    const page = request.response;
    show(page ? "" : "The upload was interrupted. Submit the same file again to retry.", false);
    if (!page) return;
    document.title = page.title;
    document.body.replaceWith(page.body);
    // After a preview, the same file stays selected.
    const nextInput = document.querySelector("[data-upload] [type=file]");
    if (previewUrl && nextInput) nextInput.files = input.files;
    scrollTo(0, 0);
  };
  stop.onclick = () => request.abort();
  request.open("POST", previewUrl ?? form.action);
  request.responseType = "document";
  request.send(new FormData(form));
  show("Uploading…", true);
}
document.addEventListener("submit", (event) => {
  if (!event.target.matches("[data-upload]")) return;
  event.preventDefault();
  uploadWithProgress(event.target, event.submitter);
});
