//! The read-only confirmation page for certificate changes.
//!
//! 1. The page shows the changes, and contains the submitted form as hidden fields.
//! 2. Another hidden field holds the confirmation: a digest of the user, the version that the change was compared with,
//!    every form field, and whether the page warned that the user loses permissions.
//! 3. If any of these differ when the form is submitted, the page asks again.
//!
//! The digest is neither a secret nor an access control. It ensures that users confirm only the change that was shown.

use askama::Template;
use axum::{http::StatusCode, response::Response};
use sha2::{Digest as _, Sha256};

use super::{
    CertificateView,
    actions::{Act, forbids},
    fields::{Difference, Fields},
};
use crate::{answer, visit::Frame};

/// The field that holds the confirmation digest.
const CONFIRMED: &str = "confirmed";
/// The button that leads back to the form.
const CHANGE: &str = "change";
/// The form field that holds the certificate's etag at the time the form was opened.
const FROM: &str = "from";
/// The form field that holds the etag of the version used to compute the displayed changes.
const ETAG: &str = "etag";

/// Form fields that are not part of the registration.
const CONTROL: [&str; 5] = [CONFIRMED, CHANGE, FROM, ETAG, super::once::FIELD];

/// Why a change needs confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfirmReason {
    /// The holder gains permissions.
    Widens,
    /// Someone else changed the certificate in the meantime.
    Stale,
    /// An entry is overwritten.
    Overwrites,
    /// The user loses permissions.
    OwnLoss,
}

/// Whether and how the user confirmed a submitted change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Consent {
    /// This change has not been confirmed.
    Nothing,
    /// The user confirmed the change shown.
    Yes,
    /// The user confirmed the change shown, after a warning that they would lose permissions.
    YesToOwnLoss,
}

impl Consent {
    /// Checks a form's confirmation against the current version.
    pub(super) fn of(frame: &Frame, version: &str, fields: &Fields) -> Self {
        let given = fields.other(CONFIRMED);
        let is = |own_loss| given == digest(&frame.who().thumbprint, version, fields, own_loss);
        match (is(true), is(false)) {
            (true, _) => Self::YesToOwnLoss,
            (false, true) => Self::Yes,
            (false, false) => Self::Nothing,
        }
    }
}

/// Returns whether the user wants to edit the form again.
pub(super) fn is_to_change(fields: &Fields) -> bool {
    !fields.other(CHANGE).is_empty()
}

/// Returns the etag that the certificate had when the user first opened the form.
pub(super) fn opened_with(fields: &Fields) -> &str {
    match fields.other(FROM) {
        "" => fields.other(ETAG),
        from => from,
    }
}

/// Returns all entered values with their field names.
fn entered(fields: &Fields) -> Vec<(&str, &str)> {
    let named = [
        ("name", &fields.name),
        ("clearance", &fields.clearance),
        ("note", &fields.note),
        ("owner", &fields.owner),
    ];
    let others = fields.others.iter().map(|(field, value)| (field.as_str(), value));
    let others = others.filter(|(field, _)| !CONTROL.contains(field));
    let all = named.into_iter().chain(others).map(|(field, value)| (field, value.as_str()));
    all.filter(|(_, value)| !value.is_empty()).collect()
}

/// Returns the confirmation digest (SHA-256) in hex. Each part is length-prefixed, so different fields never produce
/// the same hash input.
fn digest(visitor: &str, version: &str, fields: &Fields, own_loss: bool) -> String {
    let mut sum = Sha256::new();
    let mut add = |part: &str| {
        let part = part.replace("\r\n", "\n"); // Browsers send line endings as CR LF.
        sum.update(u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
        sum.update(part.as_bytes());
    };
    for part in [visitor, version, if own_loss { "own loss" } else { "" }] {
        add(part);
    }
    for (field, value) in entered(fields) {
        add(field);
        add(value);
    }
    hex::encode(sum.finalize())
}

#[derive(Template)]
#[template(path = "certificates/confirm.html")]
struct ConfirmPage<'a> {
    frame: &'a Frame,
    c: &'a CertificateView,
    action: &'a str,
    /// The heading, which describes the change.
    title: &'a str,
    why: ConfirmReason,
    differences: &'a [Difference],
    hidden: Vec<(&'a str, &'a str)>,
    confirmed: String,
    from: &'a str,
    request_id: String,
    /// Why the user cannot confirm the change; `None` if they can.
    why_not: Option<String>,
}

/// A change that needs confirmation.
pub(super) struct Question<'a> {
    /// The current entry.
    pub c: &'a CertificateView,
    /// The form's action URL.
    pub action: &'a str,
    /// The heading, which describes the change.
    pub title: &'a str,
    /// Why the change needs confirmation.
    pub why: ConfirmReason,
    /// The changed fields.
    pub differences: &'a [Difference],
    /// The form as it was submitted.
    pub fields: &'a Fields,
}

impl Question<'_> {
    /// Returns the page that asks for confirmation.
    pub(super) fn page(&self, frame: &Frame) -> Response {
        let Self { c, fields, .. } = self;
        let of_target = c.why_not(Act::Edit);
        let of_request = forbids(frame, Act::Edit, fields.clearance().into());
        let visitor = &frame.who().thumbprint;
        let page = ConfirmPage {
            frame,
            c,
            action: self.action,
            title: self.title,
            why: self.why,
            differences: self.differences,
            hidden: entered(fields),
            confirmed: digest(visitor, &c.it.etag, fields, self.why == ConfirmReason::OwnLoss),
            from: opened_with(fields),
            request_id: super::once::fresh(),
            why_not: of_target.or(of_request),
        };
        let code =
            if self.why == ConfirmReason::Stale { StatusCode::CONFLICT } else { StatusCode::OK };
        answer::page_with(code, &page)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rookery_proto::security::v1::WhoAmIResponse;

    use super::*;

    fn fields(pairs: &[(&str, &str)]) -> Fields {
        let own = |(field, value): &(&str, &str)| ((*field).to_owned(), (*value).to_owned());
        let mut others: BTreeMap<String, String> = pairs.iter().map(own).collect();
        let mut take = |field: &str| others.remove(field).unwrap_or_default();
        let (name, clearance) = (take("name"), take("clearance"));
        let (note, owner) = (take("note"), take("owner"));
        Fields { name, clearance, note, owner, others }
    }

    const SHOWN: [(&str, &str); 5] = [
        ("t", "ab"),
        ("name", "alice"),
        ("clearance", "user"),
        ("note", "a\r\nb"),
        ("grant:sales", "admin"),
    ];

    #[test]
    fn confirmation_covers_only_the_reviewed_values() {
        let frame = |thumbprint: &str| {
            let thumbprint = thumbprint.to_owned();
            Frame::for_visitor(WhoAmIResponse { thumbprint, ..Default::default() }, &[])
        };
        let (root, own_loss) = (frame("root"), true);
        let of = |own| ("confirmed", digest("root", "7", &fields(&SHOWN), own));
        let check = |who: &Frame, version: &str, changed: &[(&str, &str)], expected: Consent| {
            let (field, given) = of(false);
            let mut pairs = [&SHOWN[..], changed].concat();
            pairs.push((field, &given));
            assert_eq!(Consent::of(who, version, &fields(&pairs)), expected, "{changed:?}");
        };
        check(&root, "7", &[], Consent::Yes);
        // Control fields and line endings do not affect the digest.
        check(&root, "7", &[("etag", "7"), ("from", "6"), ("grant:stock", "")], Consent::Yes);
        check(&root, "7", &[("request_id", "x"), ("note", "a\nb")], Consent::Yes);
        check(&root, "8", &[], Consent::Nothing);
        check(&frame("other"), "7", &[], Consent::Nothing);
        for changed in [
            ("t", "cd"),
            ("name", "alicf"),
            ("clearance", "cluster-admin"),
            ("note", ""),
            ("owner", "x"),
            ("grant:sales", "read"),
            ("grant:stock", "read"),
            ("pem", "x"),
        ] {
            check(&root, "7", &[changed], Consent::Nothing);
        }
        let (_, given) = of(own_loss);
        let pairs = [&SHOWN[..], &[("confirmed", given.as_str())]].concat();
        assert_eq!(Consent::of(&root, "7", &fields(&pairs)), Consent::YesToOwnLoss);
        for given in ["", "7", "yes"] {
            let pairs = [&SHOWN[..], &[("confirmed", given)]].concat();
            assert_eq!(Consent::of(&root, "7", &fields(&pairs)), Consent::Nothing);
        }
    }

    #[test]
    fn digest_preserves_field_boundaries() {
        let digest = |pairs: &[(&str, &str)]| digest("v", "7", &fields(pairs), false);
        assert_ne!(
            digest(&[("name", "ab"), ("owner", "c")]),
            digest(&[("name", "abowner"), ("owner", "c")])
        );
        assert_ne!(digest(&[("a", "bc")]), digest(&[("ab", "c")]));
        assert_ne!(digest(&[("name", "x")]), digest(&[("note", "x")]));
    }
}
