//! The renewal warnings above the certificate list, for expired and expiring certificates.

use rookery_proto::security::v1::{
    Certificate, CertificateSort, CertificateState, ListCertificatesRequest,
};
use tonic::Status;

use crate::{contract::Calls, visit::Frame, words};

/// Maximum number of certificates that are listed for each state.
const ROWS_MAX: usize = 5;
/// Maximum number of certificates that are counted for each state.
const COUNTED_MAX: u32 = 100;

/// A group of certificates with the same expiry state.
pub(super) struct ExpiryGroup {
    /// The CSS class for the warning box.
    pub class: &'static str,
    /// The certificates to display, at most `ROWS_MAX`.
    pub rows: Vec<Row>,
    /// A label with the number of omitted certificates; empty if all are shown.
    pub more: String,
    /// The link to the full list of certificates in this state.
    pub path: &'static str,
}

/// A certificate that needs renewal.
pub(super) struct Row {
    /// The name.
    pub name: String,
    /// The path of the certificate's details page.
    pub path: String,
    /// The expiry time, formatted for display.
    pub when: String,
}

/// A state in which certificates need renewal.
struct Kind {
    state: CertificateState,
    /// The name of the state in the API.
    word: &'static str,
    class: &'static str,
    verb: &'static str,
    /// Whether to sort by expiry date, latest first. Recently expired certificates are likely to matter most.
    descending: bool,
    path: &'static str,
}

const KINDS: [Kind; 2] = [
    Kind {
        state: CertificateState::Expired,
        word: "expired",
        class: "bad",
        verb: "expired",
        descending: true,
        path: "/studio/certificates?state=expired&sort=-expiry",
    },
    Kind {
        state: CertificateState::Expiring,
        word: "expiring",
        class: "warn",
        verb: "expires",
        descending: false,
        path: "/studio/certificates?state=expiring&sort=expiry",
    },
];

/// Returns the certificates that need renewal, grouped by state. Empty groups are omitted.
pub(super) async fn all(calls: &Calls, frame: &Frame) -> Result<Vec<ExpiryGroup>, Status> {
    let mut found = Vec::new();
    for kind in &KINDS {
        let request = ListCertificatesRequest {
            page_size: COUNTED_MAX,
            state: kind.state.into(),
            sort: CertificateSort::Expiry.into(),
            descending: kind.descending,
            ..ListCertificatesRequest::default()
        };
        let listed = calls.security().list_certificates(request).await?.into_inner();
        let unfinished = !listed.next_page_token.is_empty();
        found.push(kind.due(&listed.certificates, unfinished, frame.now()));
    }
    found.retain(|due| !due.rows.is_empty());
    Ok(found)
}

impl Kind {
    fn due(&self, certificates: &[Certificate], unfinished: bool, now: i64) -> ExpiryGroup {
        let left = certificates.len().saturating_sub(ROWS_MAX);
        let more = match (left, unfinished) {
            (0, _) => String::new(),
            (left, false) => format!("and {left} more"),
            (left, true) => format!("and {left}+ more"),
        };
        let rows = certificates.iter().take(ROWS_MAX).map(|it| self.row(it, now)).collect();
        ExpiryGroup { class: self.class, rows, more, path: self.path }
    }

    fn row(&self, it: &Certificate, now: i64) -> Row {
        // An entry matches if its primary or any secondary certificate is in the requested state.
        let primary = std::iter::once((&it.state, it.not_after_unix_ms));
        let others = it.secondaries.iter().map(|other| (&other.state, other.not_after_unix_ms));
        let ends = primary.chain(others).filter(|(state, _)| *state == self.word).map(|it| it.1);
        let end = ends.min().unwrap_or(it.not_after_unix_ms);
        Row {
            name: it.name.clone(),
            path: format!("/studio/certificate{}", words::query(&[("t", &it.thumbprint)])),
            when: format!("{} {}, {} UTC", self.verb, words::relative(end, now), words::date(end)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::security::v1::SecondaryCertificate;

    use super::*;

    const DAY: i64 = 24 * 3600 * 1000;
    const NOW: i64 = 1_795_334_400_000;

    fn certificate(name: &str, state: &str, days: i64) -> Certificate {
        Certificate {
            thumbprint: "ab".to_owned(),
            name: name.to_owned(),
            state: state.to_owned(),
            not_after_unix_ms: NOW + days * DAY,
            ..Certificate::default()
        }
    }

    #[test]
    fn omitted_certificates_are_counted_and_linked() {
        let [expired, expiring] = KINDS;
        let many: Vec<_> =
            (0..8).map(|at| certificate(&format!("c{at}"), "expiring", 3 + at)).collect();
        for (count, unfinished, rows, more) in [
            (0, false, 0, ""),
            (5, false, 5, ""),
            (6, false, 5, "and 1 more"),
            (8, true, 5, "and 3+ more"),
        ] {
            let due = expiring.due(&many[..count], unfinished, NOW);
            assert_eq!((due.rows.len(), due.more.as_str()), (rows, more));
        }
        let due = expiring.due(&many, false, NOW);
        assert_eq!(due.rows[0].when, "expires in 3 days, 2026-11-25 08:00 UTC");
        assert_eq!((due.rows[0].path.as_str(), due.class), ("/studio/certificate?t=ab", "warn"));
        let due = expired.due(&[certificate("old", "expired", -3)], false, NOW);
        assert_eq!(
            (due.rows[0].when.as_str(), due.class),
            ("expired 3 days ago, 2026-11-19 08:00 UTC", "bad")
        );
    }

    #[test]
    fn entry_shows_the_certificate_that_needs_renewal() {
        let [expired, expiring] = KINDS;
        let secondary = SecondaryCertificate {
            state: "expired".to_owned(),
            not_after_unix_ms: NOW - 4 * DAY,
            ..SecondaryCertificate::default()
        };
        let entry = Certificate { secondaries: vec![secondary], ..certificate("c", "expiring", 9) };
        assert!(expired.row(&entry, NOW).when.starts_with("expired 4 days ago"));
        assert!(expiring.row(&entry, NOW).when.starts_with("expires in 9 days"));
    }
}
