//! Computes when a node orders its next certificate. All times are in milliseconds since 1970.

use std::ops::Range;

use rookery_base::names::Thumbprint;
use rookery_proto::log::v1::{AcmeNodeRecord, AcmeRecord};

use crate::limits;

/// Returns whether a node that is configured with `names` and presents `current` must order a certificate.
pub(super) fn is_due(
    acme: &AcmeRecord,
    node: &AcmeNodeRecord,
    names: &[String],
    current: Thumbprint,
    now: i64,
) -> bool {
    let Some(last) = &node.result else { return true };
    let is_outdated = if last.failures > 0 {
        acme.settings_revision > last.began_revision
    } else {
        last.thumbprint != current.as_bytes()
            || acme.settings.as_ref().is_some_and(|it| it.directory != last.directory)
    };
    is_outdated
        || node.order.is_some() // A restart has interrupted it.
        || node.requested_revision > last.began_revision
        || last.names != names
        || now >= last.next_order_unix_ms
}

/// Returns when to repeat an order after this many failures in a row.
pub(super) fn retry_time(failures: u32, now: i64) -> i64 {
    let pause = limits::ACME_PAUSE_MS_MIN << failures.saturating_sub(1).min(8);
    now.saturating_add(pause.min(limits::ACME_PAUSE_MS_MAX))
}

/// Returns when to renew a certificate: within the authority's `window`, or when a third of its lifetime is left.
pub(super) fn renewal_time(
    validity: Range<i64>,
    window: Option<Range<i64>>,
    thumbprint: Thumbprint,
    obtained: i64,
) -> i64 {
    let lifetime = validity.end - validity.start;
    let time = match window.filter(|it| !it.is_empty()) {
        Some(window) => {
            // The thumbprint spreads the nodes over the window, and selects the same point after a restart.
            let share = i64::from(thumbprint.as_bytes()[0]);
            let time = window.start + (window.end - window.start) / 256 * share;
            time.min(validity.end - lifetime / 10) // Leaves time for retries.
        }
        None => validity.end - lifetime / 3,
    };
    // Otherwise a faulty authority could cause orders without a pause.
    time.max(obtained.saturating_add(limits::ACME_PAUSE_MS_MIN))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::{
        log::v1::{AcmeOrder, AcmeResult},
        security::v1::AcmeSettings,
    };

    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;

    #[test]
    fn retries_double_from_an_hour_to_a_day() {
        let hours = [1, 2, 3, 5, 6, u32::MAX].map(|failures| retry_time(failures, 0) / HOUR);
        assert_eq!(hours, [1, 2, 4, 16, 24, 24]);
    }

    #[test]
    fn renewal_follows_the_authority_or_the_lifetime() {
        let middle = Thumbprint::from_bytes(&[128; 32]).unwrap();
        for (days, window, expected) in [
            (90, None, 60 * DAY),
            (45, None, 30 * DAY),
            (90, Some(10 * DAY..12 * DAY), 11 * DAY),
            (90, Some(DAY..DAY), 60 * DAY),
            (90, Some(100 * DAY..101 * DAY), 81 * DAY),
            (90, Some(-DAY..0), HOUR),
        ] {
            assert_eq!(renewal_time(0..days * DAY, window, middle, 0), expected);
        }
    }

    #[test]
    fn order_is_due_at_its_time_or_after_a_change() {
        let (names, current) = (vec!["n1.example".to_owned()], Thumbprint::of(b"current"));
        type Change = fn(&mut AcmeRecord, &mut AcmeNodeRecord, &mut AcmeResult);
        let cases: [(Change, bool); 10] = [
            (|_, _, _| {}, false),
            (|_, _, last| last.next_order_unix_ms = 0, true),
            (|_, _, last| last.names.clear(), true),
            (|_, _, last| last.thumbprint.clear(), true),
            (|_, _, last| last.directory.push('x'), true),
            (|_, node, _| node.requested_revision = 1, true),
            (|_, node, _| node.order = Some(AcmeOrder::default()), true),
            (|acme, _, _| acme.settings_revision = 1, false),
            (|acme, _, last| (acme.settings_revision, last.failures) = (1, 1), true),
            (|_, _, last| (last.thumbprint, last.failures) = (Vec::new(), 1), false),
        ];
        for (place, (change, expected)) in cases.into_iter().enumerate() {
            let settings = Some(AcmeSettings::default());
            let mut acme = AcmeRecord { settings, ..AcmeRecord::default() };
            let mut node = AcmeNodeRecord::default();
            let mut last = AcmeResult {
                names: names.clone(),
                thumbprint: current.as_bytes().to_vec(),
                next_order_unix_ms: 1,
                ..AcmeResult::default()
            };
            change(&mut acme, &mut node, &mut last);
            node.result = Some(last);
            assert_eq!(is_due(&acme, &node, &names, current, 0), expected, "case {place}");
        }
    }
}
