//! Automatic checks of a page: structure, labels, contrast, width, layout shift, focus, axe-core, console messages.

use std::time::Duration;

use anyhow::{Context as _, Result};
use thirtyfour::Key;

use super::{Browser, Size, Theme, WIDE, driver::bounded};

/// Maximum cumulative layout shift while a page loads.
const SHIFT_MAX: f64 = 0.01;

/// The result of the checks.
#[derive(Debug)]
pub struct Findings {
    /// Problems, one sentence each.
    pub problems: Vec<String>,
    /// Lowest contrast ratio of any text. WCAG requires less contrast for large text, so those ratios are multiplied by
    /// 1.5 to make them comparable.
    pub contrast_lowest: f64,
    /// Number of text elements that were measured.
    pub texts: u64,
}

impl Browser {
    /// Checks the current page.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn inspect(&self, size: Size, theme: Theme) -> Result<Findings> {
        let answer = self.script_that_waits(include_str!("look.js")).await?;
        let reported: Vec<String> = serde_json::from_value(answer["problems"].clone())?;
        let mut problems: Vec<String> = reported;
        let shift = answer["shift"].as_f64().context("the layout shift")?;
        if shift >= SHIFT_MAX {
            let moved = answer["moved"].as_str().context("the elements that moved")?;
            problems.push(format!("what was shown moved while it loaded: {shift:.3} ({moved})"));
        }
        let url = answer["url"].as_str().context("the address")?;
        let markup = answer["markup"].as_str().context("the markup")?;
        let word = super::wording::internal_word(url, markup);
        problems.extend(word.map(|word| format!("a flag or a rule ID: {word}")));
        // Each page is checked wide in one theme and smaller in the other. The second check needs only the colours.
        let violations = self.axe_violations(size != WIDE).await?;
        problems.extend(violations.into_iter().map(|it| format!("axe-core: {it}")));
        // The console also reports the page's own HTTP status, which shows up as an error when testing an error page.
        let own =
            format!("{url} - Failed to load resource: the server responded with a status of 4");
        let lines = self.console().await?.into_iter().filter(|line| !line.contains(&own));
        problems.extend(lines.map(|line| format!("console: {line}")));
        let at = format!("{}, {}", size.name, theme.name());
        Ok(Findings {
            problems: problems.into_iter().map(|it| format!("{at}: {it}")).collect(),
            contrast_lowest: answer["lowest"].as_f64().context("the contrast")?,
            texts: answer["texts"].as_u64().unwrap_or_default(),
        })
    }

    /// Presses Tab through the page and returns the controls that never get the focus. For radio buttons, one per group
    /// is enough.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn not_reached_by_keyboard(&self) -> Result<Vec<String>> {
        let count = self.script(include_str!("focus_before.js")).await?;
        let count = usize::try_from(count.as_u64().context("a count of controls")?)?;
        // Scrollable regions and the browser's own controls need a few more key presses.
        let tabs = String::from(Key::Tab.value()).repeat(count + 8);
        let keys = self.driver.action_chain_with_delay(Some(Duration::ZERO), None).send_keys(tabs);
        bounded("pressing Tab", keys.perform()).await?;
        let left = self.script(include_str!("focus_after.js")).await?;
        Ok(serde_json::from_value(left)?)
    }

    /// Returns the console's warnings and errors since the last call: script errors, violations of the content security
    /// policy, files that failed to load.
    ///
    /// # Errors
    /// The browser does not respond.
    pub async fn console(&self) -> Result<Vec<String>> {
        let lines = bounded("the console", self.driver.browser_log()).await?;
        // Lower log levels only contain advice, such as adding a user name field to a password form.
        let problems =
            lines.into_iter().filter(|line| matches!(line.level.as_str(), "SEVERE" | "WARNING"));
        Ok(problems.map(|line| format!("{} {}", line.level, line.message)).collect())
    }
}
