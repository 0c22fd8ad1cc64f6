//! Tracks the expiry of registered certificates: validity state, days remaining, and metrics.

use std::collections::BTreeMap;

use rookery_authz::{Clearance, Registration};
use rookery_base::names::Timestamp;
use rookery_cluster::{Registry, list::State};

const DAY_MS: i64 = 24 * 3600 * 1000;

/// The names of all certificate states.
pub const STATES: [&str; 5] = ["valid", "expiring", "expired", "not yet valid", "disabled"];

/// Returns the state of a registered certificate.
#[must_use]
pub fn state(registration: &Registration, at: Timestamp) -> &'static str {
    State::of(registration, at).word()
}

fn place(registration: &Registration, at: Timestamp) -> usize {
    let word = state(registration, at);
    STATES.iter().position(|it| *it == word).unwrap_or_default()
}

/// Returns the number of whole days from `at` to `not_after`. Negative if `not_after` has passed.
#[must_use]
pub fn days_left(not_after: Timestamp, at: Timestamp) -> i64 {
    not_after.0.saturating_sub(at.0).div_euclid(DAY_MS)
}

/// Statistics on all registered certificates, exported as metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Survey {
    /// Number of certificates in each state, in the order of [`STATES`].
    pub by_state: [u64; 5],
    /// The earliest expiry among the valid certificates of each clearance.
    pub earliest: BTreeMap<ClearanceKey, Timestamp>,
}

/// Makes [`Clearance`], which is not `Ord`, usable as a map key by ordering it by display name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClearanceKey(Clearance);

impl ClearanceKey {
    /// Returns the clearance's display name.
    #[must_use]
    pub fn title(self) -> &'static str {
        self.0.title()
    }
}

impl Ord for ClearanceKey {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.title().cmp(other.title())
    }
}

impl PartialOrd for ClearanceKey {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Computes statistics on all registered certificates.
#[must_use]
pub fn survey(registry: &Registry, at: Timestamp) -> Survey {
    let mut survey = Survey::default();
    for certificate in registry.certificates(None) {
        let registration = &certificate.registration;
        survey.by_state[place(registration, at)] += 1;
        if rookery_authz::state(registration, at) == rookery_authz::State::Valid {
            let clearance = ClearanceKey(registration.clearance);
            let earliest = survey.earliest.entry(clearance).or_insert(registration.not_after);
            *earliest = (*earliest).min(registration.not_after);
        }
    }
    survey
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use rookery_base::names::Thumbprint;
    use rookery_cluster::list::EXPIRING_MS;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn registration(from: i64, to: i64, disabled: bool) -> Registration {
        Registration {
            thumbprint: Thumbprint::of(b"someone"),
            name: "someone".to_owned(),
            clearance: Clearance::User,
            grants: BTreeMap::new(),
            not_before: Timestamp(NOW.0 + from),
            not_after: Timestamp(NOW.0 + to),
            disabled,
            revision: 1,
            node: None,
            second_factor: None,
            der: Arc::from(&[][..]),
        }
    }

    #[test]
    fn state_changes_exactly_at_the_boundaries() {
        let check = |from, to, disabled, expected| {
            assert_eq!(state(&registration(from, to, disabled), NOW), expected, "{from} {to}");
        };
        check(-1, EXPIRING_MS, false, "valid");
        check(-1, EXPIRING_MS - 1, false, "expiring");
        check(-1, 0, false, "expiring");
        check(-2, -1, false, "expired");
        check(rookery_authz::SKEW_MS + 1, EXPIRING_MS * 2, false, "not yet valid");
        check(-1, EXPIRING_MS, true, "disabled");
    }

    #[test]
    fn days_left_are_whole_days_and_negative_after_expiry() {
        let check = |left: i64, expected| {
            assert_eq!(days_left(Timestamp(NOW.0 + left), NOW), expected, "{left}");
        };
        check(2 * DAY_MS, 2);
        check(2 * DAY_MS - 1, 1);
        check(0, 0);
        check(-1, -1);
        assert_eq!(days_left(Timestamp(i64::MAX), Timestamp(-1)), i64::MAX / DAY_MS);
    }
}
