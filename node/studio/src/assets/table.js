// Enhances the table of the Documents and Query pages: selection, the preview, and the arrow keys.
"use strict";

// The block keeps these names apart from those of the other scripts on the page.
{
  const grid = document.querySelector(".data");
  const preview = document.querySelector("#row-preview");
  const toggle = document.querySelector("#preview-toggle");
  const chooser = document.querySelector(".chooser");

  // A checkbox with `data-all` shows and sets the state of the checkboxes that its selector matches.
  for (const all of document.querySelectorAll("[data-all]")) {
    const boxes = [...document.querySelectorAll(all.dataset.all)];
    const update = () => {
      const count = boxes.filter((box) => box.checked).length;
      all.checked = count === boxes.length;
      all.indeterminate = count > 0 && !all.checked;
      if (grid.contains(all)) document.querySelector("#selected-count").textContent = `${count} selected`;
    };
    all.addEventListener("change", () => {
      for (const box of boxes) box.checked = all.checked;
    });
    document.addEventListener("change", update);
    // After Back, the browser restores checkboxes without a change event.
    addEventListener("pageshow", () => setTimeout(update));
    update();
  }

  if (chooser) {
    document.addEventListener("click", (event) => { chooser.open &&= chooser.contains(event.target); });
    chooser.addEventListener("keydown", (event) => {
      if (event.key !== "Escape") return;
      chooser.open = false;
      chooser.firstElementChild.focus();
    });
  }

  let current = null;
  let loading = null;

  // Shows the document of a row, or closes the preview if `row` is null.
  const show = async (row) => {
    if (row === current) return;
    loading?.abort();
    current?.removeAttribute("aria-current");
    current = row;
    preview.hidden = !row;
    toggle.setAttribute("aria-pressed", Boolean(row));
    if (!row) return preview.replaceChildren();
    row.setAttribute("aria-current", "true");
    const { signal } = (loading = new AbortController());
    try {
      const response = await fetch(`/studio/documents/preview${row.querySelector("a").search}`, { signal, redirect: "error" });
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      if (response.ok) preview.replaceChildren(...page.body.children);
      else preview.textContent = page.querySelector("[role=alert] p").textContent;
      preview.scrollTop = 0;
    } catch {
      if (!signal.aborted) preview.textContent = "The preview could not be loaded. Reload the page for details.";
    }
  };

  if (toggle) {
    const body = grid.querySelector("tbody");
    // Keeps a focused link from scrolling under the column of IDs.
    grid.style.setProperty("--key-width", `${Math.min(grid.querySelector(".key").offsetWidth, grid.clientWidth / 2)}px`);
    toggle.addEventListener("click", () => show(current ? null : body.rows[0]));
    body.addEventListener("click", ({ target }) => {
      if (!target.closest("a, input") && getSelection().isCollapsed) show(target.closest("tr"));
    });
    body.addEventListener("keyup", ({ key, target }) => {
      if (current && ["Tab", "ArrowDown", "ArrowUp"].includes(key)) show(target.closest("tr"));
    });
    grid.parentElement.addEventListener("keydown", (event) => {
      if (event.key === "Escape" && current) {
        current.querySelector("a").focus();
        show(null);
      }
      const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
      const row = event.target.closest("tbody tr") ?? current;
      const next = step && row && grid.contains(event.target) && body.rows[row.sectionRowIndex + step];
      if (!next) return;
      event.preventDefault();
      next.querySelector(event.target.matches("input") ? "input" : "a").focus();
    });
  }
}
