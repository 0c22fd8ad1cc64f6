// Replaces the text in the editor of a text area by pasting. Returns false if the field has no editor.
const [css, text] = arguments;
const area = document.querySelector(css);
const content = area?.nextElementSibling?.querySelector(".cm-content");
if (!content) return false;
area.setSelectionRange(0, area.value.length);
area.focus();
const clipboardData = new DataTransfer();
clipboardData.setData("text/plain", text);
content.dispatchEvent(new ClipboardEvent("paste", { clipboardData, bubbles: true, cancelable: true }));
return true;
