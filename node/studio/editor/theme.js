// The look of the editor. All colours are variables or classes of style.css, so both themes work.

import { EditorView } from "@codemirror/view";
import { tagHighlighter, tags } from "@lezer/highlight";
import { StyleModule } from "style-mod";

// The content security policy forbids the <style> element that CodeMirror adds to a document. For a root without a
// `head`, such as a shadow root, it builds a stylesheet through the CSS object model instead, which the policy allows.
const headlessRoot = {
  ownerDocument: document,
  get adoptedStyleSheets() { return document.adoptedStyleSheets; },
  set adoptedStyleSheets(sheets) { document.adoptedStyleSheets = sheets; },
};
const mountStyles = StyleModule.mount;
StyleModule.mount = (_root, modules) => mountStyles(headlessRoot, modules);

export const highlighter = tagHighlighter([
  { tag: tags.keyword, class: "keyword" },
  { tag: tags.propertyName, class: "member" },
  { tag: [tags.string, tags.regexp], class: "string" },
  { tag: tags.number, class: "numeral" },
  { tag: [tags.bool, tags.null], class: "constant" },
  { tag: [tags.function(tags.variableName), tags.function(tags.propertyName)], class: "function" },
  { tag: tags.comment, class: "comment" },
]);

const BORDER = "1px solid color-mix(in srgb, var(--soft) 60%, var(--line))";
const tint = (colour, percent) => `color-mix(in srgb, var(--${colour}) ${percent}%, transparent)`;

export const theme = EditorView.theme({
  "&": { flex: "1", minWidth: "0", border: BORDER, borderRadius: "6px", overflow: "hidden", background: "var(--sheet)" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "-1px" },
  "&:has([aria-invalid=true])": { borderColor: "var(--bad)", outlineColor: "var(--bad)" },
  ".cm-scroller": { flex: "1", overflow: "auto", font: "inherit", fontVariantLigatures: "none" },
  ".cm-content": { minHeight: "calc(var(--editor-min) - 2px)", padding: "6px 0", caretColor: "var(--text)" },
  ".cm-panels + .cm-scroller .cm-content": { minHeight: "100%" },
  ".cm-line": { padding: "0 9px" },
  ".cm-placeholder": { color: "var(--soft)" },
  ".cm-gutters": { background: "var(--ground)", color: "var(--soft)", borderColor: "var(--line)" },
  ".cm-lineNumbers .cm-gutterElement": { minWidth: "36px", paddingRight: "6px" },
  ".cm-foldGutter span": { padding: "0 4px 0 0" },
  ".cm-foldPlaceholder": { padding: "0 6px", background: "var(--ground)", color: "var(--soft)", borderColor: "var(--line)" },
  ".cm-specialChar": { color: "var(--warn)", background: "var(--warn-ground)" },
  "&.cm-focused .cm-matchingBracket": { background: tint("accent", 20) },
  "&.cm-focused .cm-nonmatchingBracket": { background: "var(--bad-ground)" },
  ".cm-searchMatch": { background: "var(--warn-ground)", outline: `1px solid ${tint("warn", 50)}` },
  ".cm-searchMatch-selected": { outline: "2px solid var(--warn)" },
  ".cm-link": { textDecoration: "underline", textUnderlineOffset: "3px", cursor: "pointer" },
  // CodeMirror underlines errors with a `data:` image, which the policy forbids.
  ".cm-lintRange-error": { backgroundImage: "none", backgroundColor: "var(--bad-ground)", boxShadow: "0 2px var(--bad)" },
  ".cm-lintPoint:after": { borderBottomColor: "var(--bad)" },
  ".cm-diagnostic-error": { borderLeftColor: "var(--bad)" },

  ".cm-panels": { zIndex: "1", background: "var(--ground)", color: "var(--text)", font: "13px system-ui, sans-serif" },
  ".cm-panels-top": { position: "relative", borderBottom: "1px solid var(--line)" },
  ".cm-panel.cm-search": { padding: "4px 28px 4px 8px" },
  ".cm-panel.cm-search label": { fontSize: "inherit", fontWeight: "400" },
  ".cm-panel.cm-search [name=close]": { top: "6px", right: "10px", fontSize: "18px" },
  ".cm-textfield, .cm-button": { padding: "2px 8px", border: BORDER, borderRadius: "6px", font: "inherit", color: "inherit", background: "var(--sheet)" },
  ".cm-button:active": { background: "var(--line)" },
  ".cm-button::first-letter": { textTransform: "uppercase" },

  ".cm-tooltip": { border: BORDER, borderRadius: "6px", overflow: "hidden", background: "var(--sheet)", boxShadow: "0 4px 16px #0004" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": { maxHeight: "250px", font: "13px var(--mono)" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { display: "flex", padding: "0 10px", lineHeight: "24px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": { color: "inherit", background: tint("accent", 12), boxShadow: "inset 3px 0 var(--accent)" },
  ".cm-completionMatchedText": { textDecoration: "none", fontWeight: "700" },
  ".cm-completionDetail": { marginLeft: "auto", paddingLeft: "24px", color: "var(--soft)", font: "13px/24px system-ui, sans-serif" },
});
