//! The access-denied page. It distinguishes five causes and explains how to fix each one.

use askama::Template;
use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use rookery_proto::security::v1::WhoAmIResponse;

use super::{answer, words};

/// The reason that a user was denied access, and how to fix it.
#[derive(Template)]
#[template(path = "not-let-in.html")]
pub(crate) struct Refusal<'a> {
    style: String,
    icon: String,
    title: &'static str,
    why: String,
    what_to_do: &'static str,
    who: &'a WhoAmIResponse,
}

impl<'a> Refusal<'a> {
    /// Returns why the user is denied access, or `None` if they have access.
    #[must_use]
    pub(crate) fn of(who: &'a WhoAmIResponse) -> Option<Self> {
        let (title, why, what_to_do) = refused(who)?;
        let (style, _, icon) = answer::files();
        Some(Self { style, icon, title, why, what_to_do, who })
    }
}

impl IntoResponse for Refusal<'_> {
    fn into_response(self) -> Response {
        answer::page_with(StatusCode::FORBIDDEN, &self)
    }
}

fn refused(who: &WhoAmIResponse) -> Option<(&'static str, String, &'static str)> {
    let at = |unix_ms| format!("{} UTC", words::date(unix_ms));
    if who.thumbprint.is_empty() {
        return Some((
            "No certificate",
            "Your browser did not send a client certificate. Rookery has no passwords: import the certificate that your \
             administrator gave you."
                .to_owned(),
            "If you have already imported it, restart the browser or use a new private window. Browsers do not send expired certificates, and they remember if you \
             cancelled the certificate prompt.",
        ));
    }
    if !is_known(who) {
        return Some((
            "Unknown certificate",
            "Your certificate is not registered in this cluster.".to_owned(),
            "Ask an administrator to register it, and send them the thumbprint below. To select another certificate, \
             restart the browser or use a new private window.",
        ));
    }
    match who.state.as_str() {
        "expired" => Some((
            "Expired certificate",
            format!("Your certificate “{}” expired on {}.", who.name, at(who.not_after_unix_ms)),
            "Ask an administrator for a new one, and send them the thumbprint below.",
        )),
        "not yet valid" => Some((
            "Certificate not yet valid",
            format!(
                "Your certificate “{}” is valid from {}.",
                who.name,
                at(who.not_before_unix_ms)
            ),
            "If the date is wrong, ask an administrator for a new certificate, and send them the thumbprint below.",
        )),
        "disabled" => Some((
            "Disabled certificate",
            format!("Your certificate “{}” was disabled by an administrator.", who.name),
            "Ask an administrator to enable it, and send them the thumbprint below.",
        )),
        _ => None,
    }
}

/// Returns whether the certificate is registered, or declared as an administrator in a node's configuration.
#[must_use]
pub(crate) fn is_known(who: &WhoAmIResponse) -> bool {
    who.registered || who.well_known
}

#[cfg(test)]
mod tests {
    use super::*;

    fn who(state: &str) -> WhoAmIResponse {
        WhoAmIResponse {
            registered: true,
            thumbprint: "ab".repeat(32),
            name: "alice".to_owned(),
            state: state.to_owned(),
            not_before_unix_ms: 1_795_334_400_000,
            not_after_unix_ms: 1_795_334_400_000,
            ..WhoAmIResponse::default()
        }
    }

    #[test]
    fn every_reason_has_a_distinct_message() {
        let anonymous = WhoAmIResponse { state: "no certificate".to_owned(), ..Default::default() };
        let unknown = WhoAmIResponse { registered: false, ..who("unknown") };
        let cases = [
            (anonymous, "No certificate", "no passwords"),
            (unknown, "Unknown certificate", "not registered"),
            (who("expired"), "Expired certificate", "expired on 2026-11-22 08:00 UTC"),
            (who("not yet valid"), "Certificate not yet valid", "from 2026-11-22 08:00 UTC"),
            (who("disabled"), "Disabled certificate", "by an administrator"),
        ];
        let mut seen = std::collections::BTreeSet::new();
        for (who, title, part) in &cases {
            let (heading, why, what_to_do) = refused(who).unwrap_or_default();
            assert_eq!(heading, *title);
            assert!(why.contains(part), "{why}");
            assert!(
                seen.insert(why) && seen.insert(what_to_do.to_owned()),
                "{title}: duplicate text"
            );
            let tells = what_to_do.contains("thumbprint below");
            assert_eq!(tells, !who.thumbprint.is_empty(), "{title}");
        }
        for let_in in ["valid", "expiring"] {
            assert!(refused(&who(let_in)).is_none(), "{let_in}");
        }
        let declared = WhoAmIResponse { registered: false, well_known: true, ..who("valid") };
        assert!(refused(&declared).is_none(), "a well-known admin");
    }
}
