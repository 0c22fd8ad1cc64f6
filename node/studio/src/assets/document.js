// Enhances the page of a document: Copy, the shortcut for Save, and notices about unsaved changes and changes by others.
"use strict";

const POLL_INTERVAL_MS = 3000;
const POLL_TIMEOUT_MS = 30000;

// True while the browser waits for the response to a form.
let submitting = false;
addEventListener("submit", () => { submitting = true; });
for (const event of ["pageshow", "input"]) addEventListener(event, () => { submitting = false; });

function warnAboutUnsavedChanges(form) {
  const fields = [...form.querySelectorAll("textarea:read-write, .field input:read-write")];
  addEventListener("beforeunload", (event) => {
    if (!submitting && fields.some((field) => field.value !== field.defaultValue)) event.preventDefault();
  });
}

function saveWithKeyboard(button) {
  if (!button) return;
  addEventListener("keydown", (event) => {
    if (event.key.toLowerCase() !== "s" || !(event.ctrlKey || event.metaKey) || event.shiftKey || event.altKey) return;
    event.preventDefault();
    if (!event.repeat) button.click();
  });
}

// Polls the etag while the tab is visible. Never touches the form or the focus.
async function watchForChanges(notice) {
  const show = (state) => {
    for (const note of notice.children) note.hidden = note.dataset.state !== state;
  };
  notice.addEventListener("click", (event) => event.target.matches("button") && show(null));
  let known = notice.dataset.etag;
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    if (document.hidden) continue;
    try {
      const response = await fetch(notice.dataset.poll, { redirect: "manual", signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
      if (response.status === 429 || response.status >= 500) continue;
      if (!response.ok) return show("stopped");
      const etag = await response.text();
      if (etag === known || submitting) continue;
      known = etag;
      show(etag ? "changed" : "deleted");
    } catch {
      // The node is unreachable. Try again after the next interval.
    }
  }
}

const textarea = document.querySelector("#json");
if (textarea) {
  // Runs before the listener of script.js, which copies `data-copy`.
  document.querySelector("#copy").addEventListener("click", ({ target }) => { target.dataset.copy = textarea.value; }, true);
  saveWithKeyboard(document.querySelector("#save"));
  warnAboutUnsavedChanges(textarea.form);
}
const changes = document.querySelector("#changes");
if (changes) watchForChanges(changes);
