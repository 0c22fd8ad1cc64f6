//! Pages for managing client and node certificates.
//!
//! | file | content |
//! | --- | --- |
//! | [`list`], `due` | the list, and above it the certificates that need renewal |
//! | [`show`], `connections` | one certificate with its open connections |
//! | `actions` | the actions that a user may perform, so that pages can disable buttons |
//! | `fields`, `field_error` | registration form fields and their errors |
//! | [`edit`], `confirm` | changes, and their confirmation |
//! | [`generate`], [`upload`] | new certificates; `once` prevents duplicates if a form is submitted twice |
//! | [`change`], [`purge`] | disable, enable, delete |
//! | [`server`], [`export`] | the nodes' own certificates |

mod actions;
pub(crate) mod change;
mod confirm;
mod connections;
mod due;
pub(crate) mod edit;
pub(crate) mod export;
mod field_error;
mod fields;
pub(crate) mod generate;
pub(crate) mod list;
mod once;
pub(crate) mod purge;
pub(crate) mod server;
pub(crate) mod show;
pub(crate) mod upload;

use super::contract::Contract;
use axum::{
    Router,
    routing::{get, post},
};
use rookery_proto::security::v1::{Certificate, Clearance, GetCertificateRequest, Grant};

use super::{answer::ErrorPage, contract::Calls, databases::ravendb, visit::Frame, words};

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/certificates", get(list::page))
        .route("/studio/certificates/generate", get(generate::form).post(generate::submit))
        .route("/studio/certificates/upload", get(upload::form).post(upload::file))
        .route("/studio/certificates/register", post(upload::register))
        .route(
            "/studio/certificates/ravendb",
            get(ravendb::certificates_form).post(ravendb::preview_certificates),
        )
        .route("/studio/certificates/ravendb/register", post(ravendb::register_certificates))
        .route("/studio/certificates/export", get(export::form).post(export::file))
        .route("/studio/certificates/purge", get(purge::form).post(purge::purge))
        .route("/studio/certificates/server", get(server::page).post(server::replace))
        .route("/studio/certificates/server/abort", post(server::abort))
        .route("/studio/certificates/server/live", get(server::live))
        .route("/studio/certificate", get(show::page))
        .route("/studio/certificate/edit", get(edit::form).post(edit::submit))
        .route("/studio/certificate/clone", get(generate::clone_form).post(generate::clone_submit))
        .route("/studio/certificate/cut", post(show::cut))
        .route("/studio/certificate/disable", get(change::disable_form))
        .route("/studio/certificate/state", post(change::set_state))
        .route("/studio/certificate/delete", get(change::delete_form).post(change::delete))
}

/// Maximum number of grants in a table row.
const GRANTS_SHOWN: usize = 4;

/// The view model for a certificate.
pub(crate) struct CertificateView {
    /// The certificate.
    pub it: Certificate,
    /// The shared page state, which provides the current user and time.
    frame: Frame,
    /// Whether a cluster member uses the certificate.
    is_a_members: bool,
}

/// Loads the certificate with this thumbprint. For a secondary certificate, returns the entry of its primary.
async fn found(
    calls: &Calls,
    frame: &Frame,
    thumbprint: &str,
) -> Result<CertificateView, Box<ErrorPage>> {
    let request = GetCertificateRequest { thumbprint: thumbprint.to_owned() };
    let found =
        calls.security().get_certificate(request).await.map_err(ErrorPage::before_change(frame))?;
    let certificate = found.into_inner().certificate.unwrap_or_default();
    CertificateView::new(certificate, frame)
        .asked_of_nodes(calls)
        .await
        .map_err(ErrorPage::before_change(frame))
}

impl CertificateView {
    fn new(it: Certificate, frame: &Frame) -> Self {
        Self { it, frame: frame.clone(), is_a_members: false }
    }

    /// Returns the path of a page about this certificate.
    #[must_use]
    pub(crate) fn path(&self, page: &str) -> String {
        format!("/studio/certificate{page}{}", words::query(&[("t", &self.it.thumbprint)]))
    }

    /// Returns the first twelve hexadecimal digits of the thumbprint.
    #[must_use]
    pub(crate) fn short(&self) -> &str {
        words::short(&self.it.thumbprint)
    }

    /// Returns the clearance's display name.
    #[must_use]
    pub(crate) fn clearance(&self) -> &'static str {
        words::clearance(self.it.clearance)
    }

    /// Returns the CSS class for the state badge.
    #[must_use]
    pub(crate) fn class(&self) -> &'static str {
        state_class(&self.it.state)
    }

    /// Returns whether the certificate has User clearance, the only level to which grants apply.
    #[must_use]
    pub(crate) fn is_user(&self) -> bool {
        self.it.clearance == i32::from(Clearance::User)
    }

    /// Formats a date.
    #[must_use]
    pub(crate) fn date(&self, unix_ms: &i64) -> String {
        words::date(*unix_ms)
    }

    /// Formats a date relative to now.
    #[must_use]
    pub(crate) fn relative(&self, unix_ms: &i64) -> String {
        words::relative(*unix_ms, self.frame.now())
    }

    /// Returns the grants shown in the certificate's table row.
    #[must_use]
    pub(crate) fn first_grants(&self) -> &[Grant] {
        self.it.grants.chunks(GRANTS_SHOWN).next().unwrap_or_default()
    }

    /// Returns the number of grants omitted from the certificate's table row.
    #[must_use]
    pub(crate) fn more_grants(&self) -> usize {
        self.it.grants.len().saturating_sub(GRANTS_SHOWN)
    }

    /// Returns the display name of a grant's access level.
    #[must_use]
    pub(crate) fn access(&self, grant: &Grant) -> &'static str {
        words::access(grant.access)
    }

    /// Formats the number of secondary certificates in the entry.
    #[must_use]
    pub(crate) fn further(&self) -> String {
        words::several(self.it.secondaries.len() as u64, "other certificate")
    }

    /// Returns the entry's thumbprints, primary first.
    fn thumbprints(&self) -> impl Iterator<Item = &str> {
        let others = self.it.secondaries.iter().map(|it| it.thumbprint.as_str());
        std::iter::once(self.it.thumbprint.as_str()).chain(others)
    }
}

/// Returns the CSS class for a state badge.
#[must_use]
pub(crate) fn state_class(state: &str) -> &'static str {
    match state {
        "valid" => "good",
        "expiring" | "not yet valid" => "warn",
        "expired" | "disabled" => "bad",
        _ => "",
    }
}

/// Returns the digits of a search text that begins a thumbprint: eight or more hex digits, with any colons and spaces.
pub(crate) fn thumbprint_prefix(text: &str) -> Option<String> {
    let digits = text.replace([':', ' '], "");
    (digits.len() >= 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(digits)
}

/// Encodes a certificate in PEM (RFC 7468).
pub(crate) fn pem(der: &[u8]) -> String {
    use base64::Engine as _;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).filter_map(|line| std::str::from_utf8(line).ok()).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{fs, path::Path};

    /// A disabled button must explain in text why it is disabled, because not all users can see tooltips.
    #[test]
    fn every_disabled_button_has_a_text_reason() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/templates");
        let macros = fs::read_to_string(folder.join("macros.html")).unwrap();
        let pages = fs::read_dir(folder.join("certificates")).unwrap();
        let pages = pages.map(|it| fs::read_to_string(it.unwrap().path()).unwrap());
        let (mut seen, mut silent) = (0, Vec::new());
        for text in pages.chain([macros]) {
            for button in text.split("<button").skip(1) {
                let button = button.split("</button>").next().unwrap_or_default();
                if button.contains(" disabled title=") {
                    seen += 1;
                    let tells = button
                        .split_once("class=\"hidden\"")
                        .is_some_and(|(_, it)| it.contains("why"));
                    silent.extend((!tells).then(|| button.to_owned()));
                }
            }
        }
        assert!(seen >= 6, "only {seen} buttons were found");
        assert!(silent.is_empty(), "{silent:#?}");
    }
}
