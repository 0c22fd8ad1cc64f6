//! Limits concurrent code checks on this node: one per certificate, with an overall maximum.
//!
//! Wrong codes are counted cluster-wide through the log, but only after each check completes. Without this limit, a
//! caller could try thousands of codes before the first one is counted, and fill the log with the results.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use rookery_base::names::Thumbprint;

use crate::limits;

/// Certificates with a code check in progress.
#[derive(Debug, Default)]
pub struct CodeChecks(Mutex<BTreeSet<Thumbprint>>);

/// A code check in progress. Dropping it releases the slot.
#[derive(Debug)]
pub struct CodeCheck {
    checks: Arc<CodeChecks>,
    thumbprint: Thumbprint,
}

impl CodeChecks {
    /// Starts a check. Returns `None` if one is already running for this certificate, or if too many are running
    /// overall.
    #[must_use]
    pub fn begin(self: &Arc<Self>, thumbprint: Thumbprint) -> Option<CodeCheck> {
        let mut under_way = self.0.lock();
        let begun = under_way.len() < limits::CODE_CHECKS_MAX && under_way.insert(thumbprint);
        begun.then(|| CodeCheck { checks: Arc::clone(self), thumbprint })
    }
}

impl Drop for CodeCheck {
    fn drop(&mut self) {
        self.checks.0.lock().remove(&self.thumbprint);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_code_checks_are_limited_per_certificate_and_in_total() {
        let checks = Arc::new(CodeChecks::default());
        let alice = Thumbprint::of(b"alice");
        let first = checks.begin(alice);
        assert!(first.is_some() && checks.begin(alice).is_none());
        let others: Vec<_> = (1..limits::CODE_CHECKS_MAX)
            .map(|n| checks.begin(Thumbprint::of(&n.to_be_bytes())))
            .collect();
        assert!(others.iter().all(Option::is_some));
        assert!(checks.begin(Thumbprint::of(b"one too many")).is_none());
        drop(first);
        assert!(checks.begin(alice).is_some());
    }
}
