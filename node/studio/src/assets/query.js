// Enhances the query and index pages: shortcuts, recent queries, and the progress of index builds.
"use strict";

const RECENT_QUERIES_MAX = 20;
// Longer forms are submitted with POST, because the server limits the size of request headers.
const URL_CHARS_MAX = 4000;
const POLL_INTERVAL_MS = 1000;
const REQUEST_TIMEOUT_MS = 30000;
// After a query is run with the keyboard, the next page puts the caret back.
const CARET_KEY = "rookery.caret";

const queryForm = document.querySelector("#query-form");

function element(tag, properties) {
  return Object.assign(document.createElement(tag), properties);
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

// The editor takes over the text and the selection of its text area when that gets the focus.
function focusAt(area, offset) {
  area.setSelectionRange(offset, offset);
  area.focus();
}

// Keeps the successful queries per certificate and database. Parameters are not stored, as they often hold personal data.
function showRecentQueries(menu, area) {
  const key = `rookery.queries.${queryForm.dataset.user}.${queryForm.elements.db.value}`;
  const [list, clear] = [menu.querySelector("ul"), menu.querySelector("button")];
  let queries = document.querySelector("#results") ? [area.defaultValue.trim()] : [];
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
      area.value = query;
      focusAt(area, query.length);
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
  const area = queryForm.elements.query;
  queryForm.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    queryForm.querySelector(".main-action")?.click();
    sessionStorage.setItem(CARET_KEY, area.selectionStart);
  });
  for (const form of document.querySelectorAll("#query-form, #results")) form.addEventListener("submit", chooseMethod);
  for (const menu of document.querySelectorAll(".menu")) closeOnDismissal(menu);
  showRecentQueries(document.querySelector("#recent"), area);
  const caret = sessionStorage.getItem(CARET_KEY);
  sessionStorage.removeItem(CARET_KEY);
  const offset = area.dataset.error ?? caret;
  if (offset) focusAt(area, Number(offset));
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
