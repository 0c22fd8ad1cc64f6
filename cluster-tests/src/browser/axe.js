// Returns the violations that axe-core finds. The caller defines `coloursOnly`.
const done = arguments[arguments.length - 1];
if (!window.axe) window.eval(sessionStorage.axe); // The content security policy does not apply to WebDriver.
const options = { preload: false, resultTypes: ["violations"], selectors: false };
if (coloursOnly) options.runOnly = ["color-contrast", "link-in-text-block"];
const describe = (rule) => rule.nodes.slice(0, 3).map((node) => `${rule.id}: ${rule.help}: ${node.html.slice(0, 200)}`);
// All pages share the menu, which would double the time. It is checked on the overview, and with an open switcher.
const checksMenu = location.pathname === "/studio" || document.querySelector(".switcher[open]");
axe.run(checksMenu ? document : { exclude: [".rail .sections"] }, options).then(
  (result) => done(result.violations.flatMap(describe)),
  (error) => done([`failed: ${error}`]),
);
