//! Runs axe-core, which checks a page against WCAG and accessibility best practices.

use std::{env, fs, sync::LazyLock};

use anyhow::Result;
use serde_json::json;

use super::Browser;
use crate::machine;

/// The source of axe-core. `./dev test` installs it with npm, and names the file in `ROOKERY_AXE`.
static SOURCE: LazyLock<Option<String>> = LazyLock::new(|| {
    let source = env::var_os("ROOKERY_AXE").and_then(|path| fs::read_to_string(path).ok());
    if source.is_none() {
        machine::not_run("axe-core", "ROOKERY_AXE does not name a readable axe.min.js");
    }
    source
});

impl Browser {
    /// Returns the violations on the current page, one line each.
    pub(super) async fn axe_violations(&self, colours_only: bool) -> Result<Vec<String>> {
        let Some(source) = SOURCE.as_deref() else { return Ok(Vec::new()) };
        // Sending the source takes as long as running it, so each tab keeps a copy.
        if self.script("return 'axe' in sessionStorage").await? == false {
            self.script(&format!("sessionStorage.axe = {}", json!(source))).await?;
        }
        let script = format!("const coloursOnly = {colours_only};\n{}", include_str!("axe.js"));
        Ok(serde_json::from_value(self.script_that_waits(&script).await?)?)
    }
}
