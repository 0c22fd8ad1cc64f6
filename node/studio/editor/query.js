// The query language in the editor: colours, suggestions, and the position of the server's error.

import { startCompletion } from "@codemirror/autocomplete";
import { EditorState } from "@codemirror/state";
import { Decoration, EditorView } from "@codemirror/view";

const REQUEST_TIMEOUT_MS = 30000;

const KEYWORDS = new Set([...document.currentScript.dataset.reserved.split(" "), "by", "nulls"]);
const CLAUSES = ["where", "group by", "order by", "select", "include", "limit", "offset"];
const OPERATORS = ["and", "or", "in", "all in", "between", "as", "asc", "desc", "nulls first", "nulls last"];
const FUNCTIONS = "id() count() key() sum( avg( min( max( lower( length( date( exists( startsWith( endsWith( search( any(".split(" ");
// Unlike the server's lexer, this accepts any text, and reads a whole path as one token.
const TOKEN = new RegExp([
  /(?<comment>\/\/.*|\/\*[^]*?(?:\*\/|$))/,
  /(?<member>"(?:[^"\\\n]|\\.)*"(?=:))/,
  /(?<string>"(?:[^"\\\n]|\\.|"")*"?|'(?:[^'\\\n]|\\.|'')*'?)/,
  /(?<numeral>-?\d[\d.]*(?:[eE][+-]?\d+)?)/,
  /(?<parameter>\$[\w\x80-\uffff]*)/,
  /(?<name>(?:[\w@.\x80-\uffff]|\[\]?|`[^`\n]*`?)+)/,
  /(?<space>\s+)/,
  /(?<symbol>[^])/,
].map((part) => part.source).join("|"), "g");

function tokenize(source) {
  return Array.from(source.matchAll(TOKEN), ({ 0: text, index: start, groups }) => {
    const end = start + text.length;
    const word = text.toLowerCase();
    let kind = Object.keys(groups).find((name) => groups[name] !== undefined);
    if (["true", "false", "null"].includes(word)) kind = "constant";
    else if (KEYWORDS.has(word)) kind = "keyword";
    else if (kind === "name" && source[end] === "(") kind = "function";
    return { text, word, kind, start, end };
  });
}

// Colours a query or a JSON text outside an editor.
export function highlightBlock(block) {
  const tokens = tokenize(block.textContent);
  block.replaceChildren();
  for (const { kind, text } of tokens) block.append(Object.assign(document.createElement("span"), { className: kind, textContent: text }));
}

function colours(area, text) {
  const error = text === area.defaultValue ? Number(area.dataset.error) : NaN;
  const marks = tokenize(text).filter(({ kind }) => kind !== "space").map(({ kind, start, end }) =>
    Decoration.mark({ class: start <= error && error < end ? "invalid" : kind }).range(start, end));
  return Decoration.set(marks);
}

// Returns the paths in a sample of the collection, or an empty list if they cannot be loaded.
const fieldCache = new Map();
function loadFields(db, collection) {
  const url = `/studio/query/fields?${new URLSearchParams({ db, collection })}`;
  if (!fieldCache.has(url)) {
    const response = fetch(url, { redirect: "manual", signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    fieldCache.set(url, response.then((it) => it.json()).catch(() => []));
  }
  return fieldCache.get(url);
}

function collectionName({ text }) {
  if (text === "@all_docs") return "";
  return /^[`'"]/.test(text) ? text.slice(1, -1).replaceAll(text[0] + text[0], text[0]) : text;
}

// Returns the common prefix of the paths that follow these tokens. Inside `any`, paths start at the array element.
function scopeAfter(tokens) {
  const scopes = [];
  tokens.forEach(({ text }, index) => {
    if (text === ")") scopes.pop();
    if (text === "(") scopes.push(tokens[index - 1]?.word === "any" && tokens[index + 2] ? `${tokens[index + 1].text}.` : "");
  });
  return scopes.join("");
}

// Returns what can follow these tokens.
async function candidates(form, before) {
  const tag = (kind, texts) => texts.map((text) => ({ kind, text }));
  if (before[0]?.word !== "from") return tag("keyword", ["from"]);
  const collections = Array.from(form.querySelectorAll("[data-source]"), (link) => link.dataset.source);
  if (before.length === 1) return tag("collection", [...collections, "@all_docs"]);
  if (before.length === 2) return tag("keyword", CLAUSES);
  const { kind, word } = before.at(-1);
  const fixed = new Map([["group", ["by"]], ["order", ["by"]], ["all", ["in"]], ["nulls", ["first", "last"]], ["as", []]]);
  if (fixed.has(word)) return tag("keyword", fixed.get(word));
  const followsValue = !["keyword", "symbol"].includes(kind) || /^(\)|asc|desc)/.test(word);
  if (followsValue) return tag("keyword", [...OPERATORS, ...CLAUSES]);
  const scope = scopeAfter(before);
  const paths = await loadFields(form.elements.db.value, collectionName(before[1]));
  const members = tokenize(form.elements.parameters?.value ?? "").filter((token) => token.kind === "member");
  return [
    ...tag("field", paths.filter((path) => path.startsWith(scope)).map((path) => path.slice(scope.length))),
    ...tag("parameter", members.map(({ text }) => `$${text.slice(1, -1)}`)),
    ...tag("function", FUNCTIONS),
    ...tag("keyword", ["not", "true", "false", "null"]),
  ];
}

// Shows invisible characters as the server does.
function reveal(text) {
  return text.replace(/[\p{Cc}\p{Default_Ignorable_Code_Point}]/gu, (character) =>
    `‹U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}›`);
}

async function suggest(form, { state, pos: caret, explicit }) {
  const tokens = tokenize(state.doc.toString());
  const token = tokens.find(({ start, end }) => start < caret && caret <= end);
  if (["comment", "string", "numeral"].includes(token?.kind)) return null;
  const isWord = token && !["space", "symbol"].includes(token.kind);
  if (!isWord && !explicit) return null;
  const from = isWord ? token.start : caret;
  const before = tokens.filter(({ kind, end }) => end <= from && kind !== "space" && kind !== "comment");
  const found = await candidates(form, before);
  // After a complete word, Enter starts a new line instead of accepting a longer one.
  if (!explicit && found.some(({ text }) => text === state.sliceDoc(from, caret))) return null;
  return { from, options: found.map(({ kind, text }) => ({ label: reveal(text), apply: text, detail: kind })) };
}

// Opens the suggestions after a keyword that a name must follow.
function suggestNames({ view, state, transactions }) {
  if (!transactions.some((it) => it.isUserEvent("input.type"))) return;
  const before = state.sliceDoc(0, state.selection.main.head);
  if (/(^|\s)(from|where|by|select|include) $/i.test(before)) startCompletion(view);
}

export function querySupport(area) {
  const languageData = [{ autocomplete: (context) => suggest(area.form, context), commentTokens: { line: "//" } }];
  return [
    EditorView.decorations.compute(["doc"], (state) => colours(area, state.doc.toString())),
    EditorState.languageData.of(() => languageData),
    EditorView.updateListener.of(suggestNames),
  ];
}
