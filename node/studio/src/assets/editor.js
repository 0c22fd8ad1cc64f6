// Enhances the document editor: line numbers, error positions, formatting, and a notice about changes by others.
"use strict";

const CHECK_DELAY_MS = 200;
const POLL_INTERVAL_MS = 3000;
const POLL_TIMEOUT_MS = 30000;
// Protects the stack. The server enforces its own, lower limit.
const DEPTH_MAX = 200;
// Browsers take seconds to insert a longer text as an undoable edit.
const UNDOABLE_CHARS_MAX = 20000;

class JsonError extends Error {
  constructor(offset, message) {
    super(message);
    this.offset = offset;
  }
}

// Validates and indents a document (RFC 8259). Tokens are copied verbatim, because JSON.parse would round large numbers and
// reorder members with numeric names.
class Formatter {
  constructor(text) {
    this.text = text;
    this.offset = 0;
  }

  document() {
    if (this.peek() !== "{") this.fail("a document must be a JSON object");
    const formatted = this.value(0);
    if (this.peek() !== undefined) this.fail("unexpected text after the document");
    return formatted;
  }

  value(depth) {
    if (depth > DEPTH_MAX) this.fail("the document is nested too deeply");
    switch (this.peek()) {
      case "{": {
        const names = new Set();
        return this.list("{", "}", depth, () => `${this.name(names)}: ${this.value(depth + 1)}`);
      }
      case "[":
        return this.list("[", "]", depth, () => this.value(depth + 1));
      case '"':
        return this.string();
      default:
        return this.match(/true|false|null|-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?/y) || this.fail("expected a value");
    }
  }

  list(open, close, depth, item) {
    this.take(open);
    if (this.take(close)) return open + close;
    const newline = `\n${"  ".repeat(depth)}`;
    const items = [];
    do items.push(`${newline}  ${item()}`); while (this.take(","));
    if (!this.take(close)) this.fail(`expected “,” or “${close}”`);
    return open + items.join(",") + newline + close;
  }

  name(names) {
    if (this.peek() !== '"') this.fail("expected a field name in double quotes");
    const start = this.offset;
    const token = this.string();
    const name = JSON.parse(token);
    if (names.has(name)) throw new JsonError(start, "duplicate field name");
    names.add(name);
    if (!this.take(":")) this.fail("expected “:”");
    return token;
  }

  string() {
    const start = this.offset++;
    while (this.match(/[^"\\\x00-\x1f]+|\\["\\/bfnrt]|\\u[\da-fA-F]{4}/y));
    const next = this.text[this.offset] ?? "\n";
    if (next === "\n") this.fail("missing closing quote");
    if (next !== '"') this.fail(next === "\\" ? "invalid escape sequence" : "unescaped control character");
    return this.text.slice(start, ++this.offset);
  }

  match(pattern) {
    pattern.lastIndex = this.offset;
    const token = pattern.exec(this.text)?.[0] ?? "";
    this.offset += token.length;
    return token;
  }

  peek() {
    this.match(/[ \t\r\n]+/y);
    return this.text[this.offset];
  }

  take(character) {
    const found = this.peek() === character;
    if (found) this.offset++;
    return found;
  }

  fail(message) {
    throw new JsonError(this.offset, message);
  }
}

// The text stays in the form's own textarea. The line numbers and the error marker are separate layers that scroll with it.
class Editor {
  constructor(area) {
    this.area = area;
    this.numbers = document.querySelector("#line-numbers");
    this.marker = document.querySelector("#error-line");
    this.status = document.querySelector("#json-status");
    area.addEventListener("scroll", () => this.scroll());
    area.addEventListener("input", () => {
      clearTimeout(this.timer);
      this.timer = setTimeout(() => this.check(), CHECK_DELAY_MS);
      this.marker.hidden = true;
      requestAnimationFrame(() => this.renumber());
    });
    const button = document.querySelector("#format");
    button.hidden = false;
    button.addEventListener("click", () => this.format());
    this.renumber();
    this.check();
    if (area.dataset.errorLine) this.showServerError(area.dataset);
  }

  renumber() {
    const count = this.area.value.split("\n").length;
    if (count !== this.count) this.numbers.textContent = Array.from({ length: count }, (_, index) => index + 1).join("\n");
    this.count = count;
  }

  scroll() {
    this.area.parentElement.style.setProperty("--x", `${-this.area.scrollLeft}px`);
    this.area.parentElement.style.setProperty("--y", `${-this.area.scrollTop}px`);
  }

  // Returns the formatted text, or marks the error and returns null.
  check() {
    try {
      const formatted = new Formatter(this.area.value).document();
      this.marker.hidden = true;
      this.area.removeAttribute("aria-invalid");
      this.status.textContent = "Valid JSON";
      return formatted;
    } catch (error) {
      if (!(error instanceof JsonError)) throw error;
      this.mark(error);
      return null;
    }
  }

  mark({ offset, message }) {
    const lines = this.area.value.slice(0, offset).split("\n");
    this.errorOffset = offset;
    this.marker.firstElementChild.textContent = lines.at(-1);
    this.marker.style.setProperty("--row", lines.length - 1);
    this.marker.hidden = false;
    this.area.setAttribute("aria-invalid", "true");
    const link = document.createElement("a");
    link.href = "#json";
    link.className = "error";
    link.textContent = `Line ${lines.length}, column ${[...lines.at(-1)].length + 1}: ${message}`;
    link.addEventListener("click", (event) => {
      event.preventDefault();
      this.goToError();
    });
    this.status.replaceChildren(link);
  }

  // The server checks more rules than this script. It counts columns in code points.
  showServerError({ errorLine, errorColumn, errorMessage }) {
    const lines = this.area.value.split("\n").slice(0, Number(errorLine));
    lines.push([...lines.pop()].slice(0, errorColumn - 1).join(""));
    this.mark({ offset: lines.join("\n").length, message: errorMessage });
    this.goToError();
  }

  goToError() {
    const { area, marker } = this;
    area.focus();
    area.setSelectionRange(this.errorOffset, this.errorOffset);
    area.scrollTo(marker.firstElementChild.offsetWidth - area.clientWidth / 2, marker.offsetTop - area.clientHeight / 2);
  }

  format() {
    const { area } = this;
    const formatted = this.check();
    if (formatted === null) return this.goToError();
    if (formatted === area.value) return;
    const top = area.scrollTop;
    area.focus();
    area.select();
    // Only execCommand preserves the undo history.
    const inserted = formatted.length <= UNDOABLE_CHARS_MAX && document.execCommand("insertText", false, formatted);
    if (!inserted) area.value = formatted;
    area.setSelectionRange(0, 0);
    area.scrollTo(0, top);
    this.renumber();
  }
}

// True while the browser waits for the response to a form.
let submitting = false;
addEventListener("submit", () => { submitting = true; });
for (const event of ["pageshow", "input"]) addEventListener(event, () => { submitting = false; });

function warnAboutUnsavedChanges(form) {
  const fields = [...form.querySelectorAll("textarea:read-write, input:read-write")];
  addEventListener("beforeunload", (event) => {
    if (!submitting && fields.some((field) => field.value !== field.defaultValue)) event.preventDefault();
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
  new Editor(textarea);
  warnAboutUnsavedChanges(textarea.form);
}
const changes = document.querySelector("#changes");
if (changes) watchForChanges(changes);
