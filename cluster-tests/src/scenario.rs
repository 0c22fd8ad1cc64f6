//! Runs the scenarios of a test that share one cluster, prints their durations, and reports all failures.
//!
//! ```text
//! let runner = Runner::in_order();
//! scenarios!(runner, [last_admin_cannot_be_locked_out(&mut cluster), lists_are_paged(&nodes)]);
//! runner.finish()?;
//! ```
//!
//! The variable `SCENARIO` selects a scenario by the name of its function.

use std::{panic::AssertUnwindSafe, time::Instant};

use anyhow::{Result, anyhow, ensure};
use futures::FutureExt as _;
use parking_lot::Mutex;

/// Runs scenarios with a [`Runner`](crate::scenario::Runner), and names each one after its function.
///
/// | form | what it does |
/// | --- | --- |
/// | `scenarios!(runner, [a(x), b(y)])` | awaits one call after another |
/// | `scenarios!(runner, fixture(x), [a, b])` | awaits `fixture(x, "a", a)`, then `fixture(x, "b", b)` |
///
/// With `concurrently` after `runner,`, both forms run their scenarios at the same time.
#[macro_export]
macro_rules! scenarios {
    ($runner:ident, [$($($path:ident)::+ ($($argument:expr),*)),* $(,)?]) => {
        $($runner.run(stringify!($($path)::+), Box::pin($($path)::+($($argument),*))).await;)*
    };
    ($runner:ident, concurrently [$($($path:ident)::+ ($($argument:expr),*)),* $(,)?]) => {
        tokio::join!($($runner.run(stringify!($($path)::+), Box::pin($($path)::+($($argument),*)))),*);
    };
    ($runner:ident, concurrently $fixture:ident($context:expr), [$($($path:ident)::+),* $(,)?]) => {
        tokio::join!($($runner.run(
            stringify!($($path)::+),
            Box::pin($fixture($context, $crate::scenario::name_of(stringify!($($path)::+)), $($path)::+)),
        )),*);
    };
    ($runner:ident, $fixture:ident($context:expr), [$($($path:ident)::+),* $(,)?]) => {
        $($runner.run(
            stringify!($($path)::+),
            Box::pin($fixture($context, $crate::scenario::name_of(stringify!($($path)::+)), $($path)::+)),
        ).await;)*
    };
}

/// The scenarios of one test, and their failures so far.
#[derive(Debug)]
pub struct Runner {
    selected: Option<String>,
    /// Whether a scenario may depend on earlier ones.
    is_ordered: bool,
    /// The names of all scenarios so far, including skipped ones.
    names: Mutex<Vec<String>>,
    failures: Mutex<Vec<String>>,
}

impl Runner {
    /// Creates a runner for scenarios that do not depend on each other. `SCENARIO` runs one of them alone.
    #[must_use]
    pub fn independent() -> Self {
        Self::new(std::env::var("SCENARIO").ok(), false)
    }

    /// Creates a runner for scenarios that may depend on earlier ones. `SCENARIO` skips only the later ones.
    #[must_use]
    pub fn in_order() -> Self {
        Self::new(std::env::var("SCENARIO").ok(), true)
    }

    fn new(selected: Option<String>, is_ordered: bool) -> Self {
        Self { selected, is_ordered, names: Mutex::default(), failures: Mutex::default() }
    }

    /// Runs a scenario unless `SCENARIO` excludes it. Records an error or a panic for [`Runner::finish`].
    #[allow(clippy::print_stdout)] // Shown in the test output.
    pub async fn run(&self, path: &str, scenario: impl Future<Output = Result<()>>) {
        let name = name_of(path);
        let is_skipped = self.skips(name);
        self.names.lock().push(name.to_owned());
        if is_skipped {
            return;
        }
        let began = Instant::now();
        let outcome = AssertUnwindSafe(scenario).catch_unwind().await;
        let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("panicked; see the output above")));
        let verdict = if outcome.is_ok() { "passed" } else { "FAILED" };
        println!("scenario {name}: {verdict} in {:.1} s", began.elapsed().as_secs_f64());
        if let Err(error) = outcome {
            self.failures.lock().push(format!("{name}: {error:#}"));
        }
    }

    fn skips(&self, name: &str) -> bool {
        let Some(selected) = &self.selected else { return false };
        if self.is_ordered {
            self.names.lock().contains(selected)
        } else {
            name != selected.as_str()
        }
    }

    /// Reports all failures.
    ///
    /// # Errors
    /// A scenario has failed, or `SCENARIO` names no scenario of this test.
    pub fn finish(self) -> Result<()> {
        let (names, failures) = (self.names.into_inner(), self.failures.into_inner());
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
        if let Some(selected) = self.selected {
            ensure!(names.contains(&selected), "SCENARIO is {selected}; use one of {names:?}");
        }
        Ok(())
    }
}

/// Returns the last segment of a function's path.
#[must_use]
pub fn name_of(path: &str) -> &str {
    path.rsplit(':').next().unwrap_or(path).trim()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    async fn passes(ran: &mut Vec<u32>) -> Result<()> {
        ran.push(1);
        Ok(())
    }

    async fn fails(ran: &mut Vec<u32>) -> Result<()> {
        ran.push(2);
        Err(anyhow!("on purpose"))
    }

    async fn panics(ran: &mut Vec<u32>) -> Result<()> {
        ran.push(3);
        panic!("on purpose")
    }

    #[tokio::test]
    async fn selected_scenarios_run_and_all_failures_are_reported() {
        let both = "fails: on purpose\n\npanics: panicked; see the output above";
        let unknown = r#"SCENARIO is typo; use one of ["passes", "fails", "panics"]"#;
        for (selected, is_ordered, expected, error) in [
            (None, false, vec![1, 2, 3], both),
            (Some("fails"), false, vec![2], "fails: on purpose"),
            (Some("fails"), true, vec![1, 2], "fails: on purpose"),
            (Some("typo"), false, vec![], unknown),
        ] {
            let runner = Runner::new(selected.map(str::to_owned), is_ordered);
            let mut ran = Vec::new();
            scenarios!(runner, [passes(&mut ran), fails(&mut ran), panics(&mut ran)]);
            assert_eq!(ran, expected);
            assert_eq!(runner.finish().unwrap_err().to_string(), error);
        }
    }
}
