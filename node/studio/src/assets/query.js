// Enhances the query and index pages: syntax colours, suggestions, recent queries, and the progress of index builds.
"use strict";

const SUGGESTIONS_MAX = 50;
const RECENT_QUERIES_MAX = 20;
// Longer forms are submitted with POST, because the server limits the size of request headers.
const URL_CHARS_MAX = 4000;
const POLL_INTERVAL_MS = 1000;
const REQUEST_TIMEOUT_MS = 30000;
// After a query is run with the keyboard, the next page puts the caret back.
const CARET_KEY = "rookery.caret";

const queryForm = document.querySelector("#query-form");
const KEYWORDS = new Set([...(queryForm?.dataset.reserved.split(" ") ?? []), "by", "nulls"]);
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

function element(tag, properties) {
  return Object.assign(document.createElement(tag), properties);
}

// Replaces the content of `parent` with one span per token.
function paint(parent, tokens) {
  parent.replaceChildren();
  for (const token of tokens) token.span = parent.appendChild(element("span", { className: token.kind, textContent: token.text }));
}

// Shows invisible characters as the server does.
function reveal(text) {
  return text.replace(/[\p{Cc}\p{Default_Ignorable_Code_Point}]/gu, (character) =>
    `‹U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}›`);
}

async function request(url) {
  const response = await fetch(url, { redirect: "manual", signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  if (!response.ok) throw Object.assign(new Error("request failed"), { status: response.status });
  return response;
}

// Returns the paths in a sample of the collection, or an empty list if they cannot be loaded.
const fieldCache = new Map();
function loadFields(db, collection) {
  const url = `/studio/query/fields?${new URLSearchParams({ db, collection })}`;
  if (!fieldCache.has(url)) fieldCache.set(url, request(url).then((response) => response.json()).catch(() => []));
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

class QueryEditor {
  constructor(form) {
    this.form = form;
    this.area = form.elements.query;
    this.mirror = form.querySelector("#mirror");
    this.list = form.querySelector("#suggestions");
    // Incremented to discard suggestions that are still loading.
    this.generation = 0;
    const { area, list } = this;
    area.parentElement.classList.add("highlighted");
    area.setAttribute("aria-autocomplete", "list");
    area.setAttribute("aria-controls", list.id);
    area.addEventListener("input", (event) => {
      area.removeAttribute("aria-invalid");
      this.highlight();
      if (event.isComposing || (list.hidden && event.inputType !== "insertText")) this.close();
      else this.suggest(false);
    });
    area.addEventListener("keydown", (event) => {
      if (!event.isComposing && this.handleKey(event)) event.preventDefault();
    });
    for (const name of ["blur", "click"]) area.addEventListener(name, () => this.close());
    list.addEventListener("mousedown", (event) => event.preventDefault()); // Keeps the focus in the editor.
    // After Back, the browser restores the edited text without an input event.
    addEventListener("pageshow", () => setTimeout(() => this.highlight()));
    this.highlight();
    if (area.dataset.error) this.focus(Number(area.dataset.error));
  }

  highlight() {
    const { value, defaultValue, dataset } = this.area;
    // The final space gives an empty last line its height, and marks an error at the end.
    this.tokens = tokenize(`${value} `);
    paint(this.mirror, this.tokens);
    if (dataset.error && value === defaultValue) this.tokenAt(Number(dataset.error))?.span.classList.add("invalid");
  }

  tokenAt(offset) {
    return this.tokens.find(({ start, end }) => start <= offset && offset < end);
  }

  focus(offset) {
    this.area.focus();
    this.area.setSelectionRange(offset, offset);
  }

  replace(start, end, text) {
    this.area.focus();
    this.area.setSelectionRange(start, end);
    // Only execCommand preserves the undo history.
    if (!document.execCommand("insertText", false, text)) this.area.setRangeText(text, start, end, "end");
    this.highlight();
    this.close();
  }

  // Returns whether the key was handled. Enter accepts only a selected suggestion, so that it still starts new lines.
  handleKey({ key, ctrlKey, metaKey, shiftKey }) {
    const options = this.list.children;
    if (key === " " && ctrlKey) this.suggest(true);
    else if (["Escape", "ArrowLeft", "ArrowRight", "Home", "End"].includes(key)) return this.close();
    else if (this.list.hidden || ctrlKey || metaKey || shiftKey) return false;
    else if (key === "ArrowDown") this.select((this.selected + 1) % options.length);
    else if (key === "ArrowUp") this.select((this.selected > 0 ? this.selected : options.length) - 1);
    else if ((key === "Enter" || key === "Tab") && this.selected >= 0) options[this.selected].click();
    else return false;
    return true;
  }

  async suggest(isRequested) {
    this.close();
    const { generation, area: { value, selectionStart: caret } } = this;
    const token = this.tokenAt(caret - 1);
    if (["comment", "string", "numeral"].includes(token?.kind)) return;
    const isWord = token && !["space", "symbol"].includes(token.kind);
    const start = isWord ? token.start : caret;
    const before = this.tokens.filter(({ kind, end }) => end <= start && kind !== "space" && kind !== "comment");
    const expectsName = /^(from|where|by|select|include|and|or)$/.test(before.at(-1)?.word) && value[caret - 1] === " ";
    if (!isWord && !isRequested && !expectsName) return;
    const candidates = await this.candidates(before);
    if (generation !== this.generation || caret !== this.area.selectionStart) return;
    const typed = value.slice(start, caret);
    const fold = (text) => `.${text.toLowerCase().replaceAll("`", "")}`;
    const rank = ({ text }) => Math.sign(fold(text).indexOf(fold(typed)));
    const matches = candidates.filter((it) => rank(it) >= 0 && it.text !== typed).sort((a, b) => rank(a) - rank(b));
    if (!matches.length) return;
    this.open(matches.slice(0, SUGGESTIONS_MAX), start, caret);
    if (isRequested || (typed && !candidates.some(({ text }) => text === typed))) this.select(0);
  }

  // Returns what can follow these tokens.
  async candidates(before) {
    const tag = (kind, texts) => texts.map((text) => ({ kind, text }));
    if (before[0]?.word !== "from") return tag("keyword", ["from"]);
    const collections = Array.from(this.form.querySelectorAll("[data-source]"), (link) => link.dataset.source);
    if (before.length === 1) return tag("collection", [...collections, "@all_docs"]);
    if (before.length === 2) return tag("keyword", CLAUSES);
    const { kind, word } = before.at(-1);
    const fixed = new Map([["group", ["by"]], ["order", ["by"]], ["all", ["in"]], ["nulls", ["first", "last"]], ["as", []]]);
    if (fixed.has(word)) return tag("keyword", fixed.get(word));
    const followsValue = !["keyword", "symbol"].includes(kind) || /^(\)|asc|desc)/.test(word);
    if (followsValue) return tag("keyword", [...OPERATORS, ...CLAUSES]);
    const scope = scopeAfter(before);
    const paths = await loadFields(this.form.elements.db.value, collectionName(before[1]));
    const members = tokenize(this.form.elements.parameters.value).filter((token) => token.kind === "member");
    return [
      ...tag("field", paths.filter((path) => path.startsWith(scope)).map((path) => path.slice(scope.length))),
      ...tag("parameter", members.map(({ text }) => `$${text.slice(1, -1)}`)),
      ...tag("function", FUNCTIONS),
      ...tag("keyword", ["not", "true", "false", "null"]),
    ];
  }

  open(matches, start, end) {
    const { list } = this;
    list.replaceChildren(...matches.map(({ kind, text }, index) => {
      const option = element("li", { id: `suggestion-${index}`, role: "option", textContent: reveal(text) });
      option.dataset.kind = kind;
      option.addEventListener("click", () => this.replace(start, end, text));
      return option;
    }));
    list.hidden = false;
    list.scrollTop = 0;
    const token = this.tokenAt(start);
    const range = new Range();
    range.setStart(token.span.firstChild, start - token.start);
    range.setEnd(token.span.firstChild, start - token.start + 1);
    const [anchor, box] = [range.getBoundingClientRect(), this.mirror.getBoundingClientRect()];
    list.style.top = `${anchor.bottom - box.top}px`;
    list.style.left = `clamp(0px, ${anchor.left - box.left}px - 13px, 100% - ${list.offsetWidth}px)`;
  }

  select(index) {
    const options = this.list.children;
    options[this.selected]?.removeAttribute("aria-selected");
    this.selected = index;
    options[index].setAttribute("aria-selected", "true");
    options[index].scrollIntoView({ block: "nearest" });
    this.area.setAttribute("aria-activedescendant", options[index].id);
  }

  close() {
    this.generation++;
    this.selected = -1;
    this.list.hidden = true;
    this.area.removeAttribute("aria-activedescendant");
  }
}

// Keeps the successful queries per certificate and database. Parameters are not stored, as they often hold personal data.
function showRecentQueries(menu, editor) {
  const key = `rookery.queries.${queryForm.dataset.user}.${queryForm.elements.db.value}`;
  const [list, clear] = [menu.querySelector("ul"), menu.querySelector("button")];
  let queries = document.querySelector("#results") ? [editor.area.defaultValue.trim()] : [];
  try {
    queries = [...new Set([...queries, ...JSON.parse(localStorage.getItem(key) ?? "[]")])].slice(0, RECENT_QUERIES_MAX);
    if (queries.length) localStorage.setItem(key, JSON.stringify(queries));
  } catch {
    menu.querySelector("p").textContent = "Queries cannot be saved, because the browser's storage is disabled or full.";
  }
  for (const query of queries) {
    const button = element("button", { type: "button", className: "mono", textContent: reveal(query.replace(/\s+/g, " ")) });
    button.title = button.textContent;
    button.addEventListener("click", () => {
      menu.open = false;
      editor.replace(0, editor.area.value.length, query);
    });
    list.appendChild(element("li")).append(button);
  }
  clear.hidden = !queries.length;
  clear.addEventListener("click", () => {
    localStorage.removeItem(key);
    list.replaceChildren();
    clear.hidden = true;
    menu.firstElementChild.focus();
  });
}

function closeOnDismissal(menu) {
  document.addEventListener("click", (event) => { menu.open &&= menu.contains(event.target); });
  menu.addEventListener("keydown", (event) => {
    if (event.key !== "Escape") return;
    menu.open = false;
    menu.firstElementChild.focus();
  });
}

// Puts short queries into the URL. Parameters stay out of it, and thereby out of the browser's history.
function chooseMethod({ target: form }) {
  const fields = new URLSearchParams(new FormData(form));
  form.method = !fields.get("parameters") && String(fields).length <= URL_CHARS_MAX ? "get" : "post";
}

function enhanceQueryPage() {
  const editor = new QueryEditor(queryForm);
  const { area } = editor;
  queryForm.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    queryForm.querySelector(".main-action")?.click();
    sessionStorage.setItem(CARET_KEY, area.selectionStart);
  });
  for (const form of document.querySelectorAll("#query-form, #results")) form.addEventListener("submit", chooseMethod);
  for (const menu of document.querySelectorAll(".menu")) closeOnDismissal(menu);
  // Blocks with child elements contain marks for invisible characters, which must be kept.
  for (const block of document.querySelectorAll("[data-highlight]:not(:has(*))")) paint(block, tokenize(block.textContent));
  showRecentQueries(document.querySelector("#recent"), editor);
  const caret = sessionStorage.getItem(CARET_KEY);
  sessionStorage.removeItem(CARET_KEY);
  if (caret && !area.dataset.error) editor.focus(Number(caret));
}

function suggestIndexFields({ elements: { db, collection } }) {
  const update = async () => {
    const name = collection.value;
    const paths = name ? await loadFields(db.value, name) : [];
    if (name !== collection.value) return;
    document.querySelector("#field-names").replaceChildren(...paths.map((value) => element("option", { value })));
  };
  collection.addEventListener("change", update);
  update();
}

// Polls while an index is being built or removed. Buttons are replaced only if a state changes, so they keep the focus.
async function watchIndexes(region, status) {
  const states = (root) => [...root.querySelectorAll("[data-index-state]")];
  const signature = (root) => states(root).map((state) => state.dataset.indexState).join();
  const load = async (poll) => {
    const url = new URL(location.href);
    url.searchParams.set("poll", poll);
    return new DOMParser().parseFromString(await (await request(url)).text(), "text/html").querySelector("#indexes");
  };
  while (/building|removing/.test(signature(region))) {
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    if (document.hidden) continue;
    try {
      const update = await load(true);
      const current = states(region);
      if (signature(update) === signature(region)) states(update).forEach((state, index) => current[index].replaceWith(state));
      else region.replaceChildren(...(await load(false)).children);
      status.textContent = "";
    } catch (error) {
      const isPermanent = error.status < 500 && error.status !== 429;
      status.textContent = isPermanent ? "Updates have stopped. Reload the page for details." : "Connection lost, reconnecting…";
      if (isPermanent) return;
    }
  }
}

if (queryForm) enhanceQueryPage();
const indexForm = document.querySelector("#index-form");
if (indexForm) suggestIndexFields(indexForm);
const indexRegion = document.querySelector("#indexes");
if (indexRegion) watchIndexes(indexRegion, document.querySelector("#poll-status"));
