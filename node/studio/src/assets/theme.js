// Applies the stored theme. The script is not deferred, so that the page never appears in the other theme first.
"use strict";
{
  const root = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)");
  const isDark = () => (root.dataset.theme ? root.dataset.theme === "dark" : system.matches);
  const showState = () => document.querySelector("#theme")?.setAttribute("aria-pressed", isDark());
  const load = () => {
    try {
      root.dataset.theme = localStorage.getItem("theme") ?? "";
    } catch {
      // The browser blocks storage, so a choice lasts only for one page.
    }
    showState();
  };
  load();
  for (const event of ["DOMContentLoaded", "pageshow", "storage"]) addEventListener(event, load);
  system.addEventListener("change", showState);
  addEventListener("click", (event) => {
    if (!event.target.closest("#theme")) return;
    // Switching back to the theme of the system follows the system again.
    root.dataset.theme = isDark() !== system.matches ? "" : isDark() ? "light" : "dark";
    showState();
    try {
      localStorage.setItem("theme", root.dataset.theme);
    } catch {
      // See above.
    }
  });
}
