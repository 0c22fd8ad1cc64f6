// What the editor adds for a document: errors, formatting, links to other documents, and the buttons above it.

import { jsonLanguage } from "@codemirror/lang-json";
import { ensureSyntaxTree, foldEffect, foldInside, foldedRanges, unfoldAll } from "@codemirror/language";
import { linter } from "@codemirror/lint";
import { openSearchPanel } from "@codemirror/search";
import { Decoration, EditorView, MatchDecorator, ViewPlugin } from "@codemirror/view";

const CHECK_DELAY_MS = 200;
const PARSE_TIME_MAX_MS = 1000;
// Bounds the indentation of a formatted text. The server enforces its own, lower limit.
const DEPTH_MAX = 200;
const STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/;
const TOKEN = new RegExp(`${STRING.source}|[{[]\\s*[}\\]]|[^\\s"{}[\\],:]+|\\S`, "g");

// Returns the first error as `{ offset, message }`, or null.
function firstError(text) {
  const start = text.search(/\S|$/);
  if (text[start] !== "{") return { offset: start, message: "a document must be a JSON object" };
  let error = null;
  // The field names of each open object or array.
  const scopes = [];
  const isScope = ({ name }) => name === "Object" || name === "Array";
  jsonLanguage.parser.parse(text).iterate({
    enter(node) {
      if (error) return false;
      if (node.type.isError) error = syntaxError(text, node.from);
      if (isScope(node) && scopes.push(new Set()) > DEPTH_MAX) error = { offset: node.from, message: "the document is nested too deeply" };
      if (node.name !== "PropertyName") return;
      const name = JSON.parse(text.slice(node.from, node.to));
      if (scopes.at(-1).has(name)) error = { offset: node.from, message: "duplicate field name" };
      scopes.at(-1).add(name);
    },
    leave: (node) => isScope(node) && scopes.pop(),
  });
  return error;
}

function syntaxError(text, from) {
  const offset = from + text.slice(from).search(/[^ \t\n]|$/);
  const [character] = text.slice(offset, offset + 2);
  if (character === undefined) return { offset, message: "unexpected end of the document" };
  return { offset, message: character === '"' ? "invalid string, or missing “,” or “:” before it" : `unexpected “${character}”` };
}

// Indents valid JSON. Tokens are copied, because JSON.parse would round large numbers and reorder numeric names.
function indent(text) {
  let depth = 0;
  const newline = (change) => `\n${"  ".repeat(depth += change)}`;
  return text.match(TOKEN).map((token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    if (token === ":") return ": ";
    return token[0] === '"' ? token : token.replace(/\s+/, "");
  }).join("");
}

// The server checks more rules than this script, so its error applies until the text changes. It counts code points.
function serverError({ value, defaultValue, dataset: { errorLine, errorColumn, errorMessage } }) {
  if (!errorLine || value !== defaultValue) return null;
  const lines = value.split("\n").slice(0, Number(errorLine));
  lines.push([...lines.pop()].slice(0, errorColumn - 1).join(""));
  return { offset: lines.join("\n").length, message: errorMessage };
}

function goTo(view, offset) {
  const anchor = Math.min(offset, view.state.doc.length);
  view.focus();
  view.dispatch({ selection: { anchor }, effects: EditorView.scrollIntoView(anchor, { y: "center" }) });
}

// Updates the status line, and returns the diagnostics.
function check(area, view) {
  const status = document.querySelector("#json-status");
  const error = serverError(area) ?? firstError(area.value);
  status.textContent = "Valid JSON";
  if (!error) return [];
  const { offset, message } = error;
  const line = view.state.doc.lineAt(offset);
  const link = Object.assign(document.createElement("a"), { href: `#${area.id}`, className: "error" });
  link.textContent = `Line ${line.number}, column ${[...line.text.slice(0, offset - line.from)].length + 1}: ${message}`;
  link.addEventListener("click", (event) => {
    event.preventDefault();
    goTo(view, offset);
  });
  status.replaceChildren(link);
  return [{ from: offset, to: Math.min(offset + 1, line.to), severity: "error", message }];
}

// Returns null for a field name with its colon, and for an invalid string.
function stringValue(token) {
  try {
    return JSON.parse(token);
  } catch {
    return null;
  }
}

// Marks the strings that the page lists as related documents. While editing, a plain click must still place the caret.
function links(area) {
  const targets = new Map(Array.from(document.querySelectorAll("#related a"), (link) => [link.textContent, link]));
  const title = area.readOnly ? "Open this document" : "Ctrl+click to open this document";
  const marker = new MatchDecorator({
    regexp: new RegExp(`${STRING.source}:?`, "g"),
    decorate(add, from, to, [token]) {
      const id = stringValue(token);
      if (targets.has(id)) add(from + 1, to - 1, Decoration.mark({ class: "cm-link", attributes: { title, "data-id": id } }));
    },
  });
  const open = (event) => {
    const id = event.target.closest(".cm-link")?.dataset.id;
    const isRequested = event.ctrlKey || event.metaKey || (area.readOnly && getSelection().isCollapsed);
    if (id && isRequested) targets.get(id).click();
  };
  return ViewPlugin.define(
    (view) => ({ marks: marker.createDeco(view), update(update) { this.marks = marker.updateDeco(update, this.marks); } }),
    { decorations: (plugin) => plugin.marks, eventHandlers: { click: open } },
  );
}

export function documentSupport(area) {
  return [links(area), area.readOnly ? [] : linter((view) => check(area, view), { delay: CHECK_DELAY_MS })];
}

function format(view) {
  const text = view.state.doc.toString();
  const error = firstError(text);
  if (error) return goTo(view, error.offset);
  const insert = indent(text);
  if (insert !== text) view.dispatch({ changes: { from: 0, to: text.length, insert } });
}

// Folds the values of the top-level fields, or unfolds everything if something is folded.
function toggleFolds(view) {
  const { state } = view;
  if (foldedRanges(state).size) return unfoldAll(view);
  const fields = ensureSyntaxTree(state, state.doc.length, PARSE_TIME_MAX_MS)?.topNode.firstChild?.getChildren("Property") ?? [];
  const ranges = fields.map((field) => foldInside(field.lastChild)).filter(Boolean);
  view.dispatch({ effects: ranges.map((range) => foldEffect.of(range)) });
}

export function connectDocumentTools(area, view) {
  for (const [id, run] of Object.entries({ format, fold: toggleFolds, find: openSearchPanel })) {
    const button = document.getElementById(id);
    button?.removeAttribute("hidden");
    button?.addEventListener("click", () => run(view));
  }
  const error = serverError(area);
  if (error) goTo(view, error.offset);
}
