// Replaces every `textarea[data-editor]` with CodeMirror. The attribute names the language.
//
// The hidden text area remains the interface for forms and other scripts. It always has the editor's text and selection.
// To change them, set them on the text area and then call its `focus()`.

import { autocompletion, acceptCompletion, closeBrackets, closeBracketsKeymap } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { json } from "@codemirror/lang-json";
import { LRLanguage, bracketMatching, foldGutter, foldKeymap, indentOnInput, syntaxHighlighting } from "@codemirror/language";
import { search, searchKeymap } from "@codemirror/search";
import { EditorState } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers, placeholder } from "@codemirror/view";
import { parser as javascript } from "@lezer/javascript";

import { connectDocumentTools, documentSupport } from "./document.js";
import { highlightBlock, querySupport } from "./query.js";
import { highlighter, theme } from "./theme.js";

const LANGUAGES = {
  document: (area) => [json(), lineNumbers(), foldGutter({ openText: "▾", closedText: "▸" }), documentSupport(area)],
  json: () => json(),
  query: (area) => [autocompletion({ icons: false, interactionDelay: 0 }), querySupport(area)],
  script: () => [LRLanguage.define({ parser: javascript, languageData: { commentTokens: { line: "//" } } }), lineNumbers()],
};

// Tab is bound only while suggestions are open, so that it still moves the focus. Ctrl+Enter belongs to the page.
const KEYS = [
  { key: "Tab", run: acceptCompletion },
  ...closeBracketsKeymap,
  ...defaultKeymap.filter(({ key }) => key !== "Mod-Enter"),
  ...searchKeymap,
  ...historyKeymap,
  ...foldKeymap,
];

// Copies the attributes that screen readers need.
function attributesOf(area) {
  const attributes = { "aria-label": area.ariaLabel ?? area.labels[0].textContent, tabindex: "0" };
  for (const name of ["aria-describedby", "aria-invalid"]) {
    if (area.hasAttribute(name)) attributes[name] = area.getAttribute(name);
  }
  return attributes;
}

function copyToTextArea(area, { docChanged, selectionSet, state }) {
  if (docChanged) {
    area.value = state.doc.toString();
    area.removeAttribute("aria-invalid");
    area.dispatchEvent(new Event("input", { bubbles: true }));
  }
  if (docChanged || selectionSet) area.setSelectionRange(state.selection.main.from, state.selection.main.to);
}

function copyFromTextArea(area, view) {
  const { value, selectionStart: anchor, selectionEnd: head } = area;
  const changes = value === view.state.doc.toString() ? [] : { from: 0, to: view.state.doc.length, insert: value };
  view.dispatch({ changes, selection: { anchor, head } });
}

function mount(area) {
  const view = new EditorView({
    doc: area.value,
    extensions: [
      LANGUAGES[area.dataset.editor](area),
      theme,
      syntaxHighlighting(highlighter),
      highlightSpecialChars({ addSpecialChars: /\p{Default_Ignorable_Code_Point}/u }),
      history(),
      indentOnInput(),
      bracketMatching(),
      closeBrackets(),
      search({ top: true }),
      keymap.of(KEYS),
      area.placeholder ? placeholder(area.placeholder) : [],
      EditorState.readOnly.of(area.readOnly),
      EditorView.lineWrapping,
      EditorView.contentAttributes.of(() => attributesOf(area)),
      EditorView.updateListener.of((update) => copyToTextArea(area, update)),
    ],
  });
  area.setSelectionRange(0, 0);
  area.hidden = true;
  area.after(view.dom);
  area.focus = () => {
    copyFromTextArea(area, view);
    view.focus();
    view.dispatch({ scrollIntoView: true });
  };
  // The browser cannot report an empty required field that is hidden.
  area.addEventListener("invalid", (event) => {
    event.preventDefault();
    area.setAttribute("aria-invalid", "true");
    area.focus();
  });
  for (const link of [...area.labels, ...document.querySelectorAll(`a[href="#${area.id}"]`)]) {
    link.addEventListener("click", (event) => {
      event.preventDefault();
      area.focus();
    });
  }
  // Typed characters must not trigger the shortcuts of the page, and the search panel must not submit the form.
  view.dom.addEventListener("keydown", (event) => event.ctrlKey || event.metaKey || event.stopPropagation());
  view.dom.addEventListener("focusin", ({ target }) => target.matches("input") && target.setAttribute("form", ""));
  // After Back, the browser restores the edited text without an event.
  addEventListener("pageshow", () => setTimeout(() => area.value === view.state.doc.toString() || copyFromTextArea(area, view)));
  if (area.dataset.editor === "document") connectDocumentTools(area, view);
}

for (const area of document.querySelectorAll("textarea[data-editor]")) mount(area);
// Blocks with child elements contain marks for invisible characters, which must be kept.
for (const block of document.querySelectorAll("[data-highlight]:not(:has(*))")) highlightBlock(block);
