//! Creating, confirming and removing a second factor, for the user's own certificate or one that they may edit.
//!
//! The secret and the recovery codes exist only in the response that shows them, which is neither cached nor
//! compressed. The second factor becomes active when its holder enters the first code while connected with that
//! certificate.

use askama::Template;
use axum::{extract::Query, http::StatusCode, response::Response};
use qrcode::{Color, EcLevel, QrCode};
use rookery_proto::security::v1::{
    Clearance, ConfirmRequest, EnrolRequest, EnrolResponse, GetCertificateRequest, RemoveRequest,
};
use serde::Deserialize;

use super::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    form_body::FormBody,
    log_in::{self, digits, seconds},
    notice::{self, Notice},
    visit::{EnrolmentVisit, Frame, Visit},
    words,
};

/// The path of the user's own second-factor page.
pub(crate) const PATH: &str = "/studio/second-factor";

/// Width of the quiet zone around a QR code, in modules (ISO/IEC 18004, 5.3.8).
const QUIET_MODULES: usize = 4;

/// Selects a second factor.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FactorQuery {
    /// The thumbprint; empty for the user's own certificate.
    t: String,
}

/// The view model for a second factor.
struct FactorView {
    /// The certificate thumbprint; empty for the user's own certificate.
    thumbprint: String,
    name: String,
    confirmed: bool,
    pending: bool,
    /// The permission required to manage this second factor; empty if it is the user's own.
    operation: &'static str,
}

impl FactorView {
    async fn of(
        document: &FactorQuery,
        calls: &Calls,
        frame: &Frame,
    ) -> Result<Self, Box<ErrorPage>> {
        let own = frame.second_factor();
        if document.t.is_empty() || document.t == frame.who().thumbprint {
            return Ok(Self {
                thumbprint: String::new(),
                name: frame.who().name.clone(),
                confirmed: own.enrolled,
                pending: own.pending,
                operation: "",
            });
        }
        let request = GetCertificateRequest { thumbprint: document.t.clone() };
        let found = calls.security().get_certificate(request).await;
        let found = found.map_err(ErrorPage::before_change(frame))?;
        let certificate = found.into_inner().certificate.unwrap_or_default();
        let high = [Clearance::ClusterAdmin, Clearance::ClusterNode].map(i32::from);
        let operation = match high.contains(&certificate.clearance) {
            true => "edit-admin-certificate",
            false => "edit-certificate",
        };
        Ok(Self {
            thumbprint: certificate.thumbprint,
            name: certificate.name,
            confirmed: certificate.has_second_factor,
            pending: certificate.second_factor_pending,
            operation,
        })
    }

    fn is_own(&self) -> bool {
        self.thumbprint.is_empty()
    }

    fn path(&self, page: &str) -> String {
        format!("{PATH}{page}{}", words::query(&[("t", &self.thumbprint)]))
    }

    /// Returns why the user may not change this second factor; `None` if they may.
    fn why_not<'a>(&self, frame: &'a Frame) -> Option<&'a str> {
        if self.is_own() { None } else { frame.why_not(self.operation) }
    }
}

#[derive(Template)]
#[template(path = "second-factor/show.html")]
struct Page {
    frame: Frame,
    whose: FactorView,
    error: Option<String>,
}

/// `GET /studio/second-factor?t=`.
pub(crate) async fn page(
    EnrolmentVisit(visit): EnrolmentVisit,
    Query(document): Query<FactorQuery>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let whose = FactorView::of(&document, &calls, &frame).await?;
    Ok(answer::page(&Page { frame, whose, error: None }))
}

/// A new second factor, which is shown once.
pub(crate) struct NewFactor {
    /// The secret in base32, in groups of four.
    pub secret: String,
    /// The URI for authenticator apps.
    pub uri: String,
    /// `uri` as a QR code.
    pub qr: Option<Qr>,
    /// Single-use recovery codes.
    pub recovery_codes: Vec<String>,
}

impl NewFactor {
    /// Converts the RPC response.
    #[must_use]
    pub(crate) fn new(made: EnrolResponse) -> Self {
        let letters: Vec<char> = made.secret_base32.chars().collect();
        let groups: Vec<String> = letters.chunks(4).map(|group| group.iter().collect()).collect();
        Self {
            secret: groups.join(" "),
            qr: Qr::new(&made.uri),
            uri: made.uri,
            recovery_codes: made.recovery_codes,
        }
    }
}

/// A QR code as an SVG path, with one unit per module.
pub(crate) struct Qr {
    /// The side length, including the quiet zone.
    pub side: usize,
    /// The SVG path for the dark modules.
    pub path: String,
}

impl Qr {
    fn new(text: &str) -> Option<Self> {
        let code = QrCode::with_error_correction_level(text, EcLevel::M).ok()?;
        let (width, modules) = (code.width(), code.to_colors());
        let mut path = String::new();
        for (y, row) in modules.chunks(width).enumerate() {
            let mut x = 0;
            for run in row.chunk_by(|a, b| a == b) {
                if run.first() == Some(&Color::Dark) {
                    let (from, down, length) = (x + QUIET_MODULES, y + QUIET_MODULES, run.len());
                    path.push_str(&format!("M{from} {down}h{length}v1h-{length}z"));
                }
                x += run.len();
            }
        }
        Some(Self { side: width + 2 * QUIET_MODULES, path })
    }
}

#[derive(Template)]
#[template(path = "second-factor/secret.html")]
struct Secret {
    frame: Frame,
    whose: FactorView,
    made: NewFactor,
}

/// `POST /studio/second-factor/enrol`: creates a secret and recovery codes, and shows them once.
pub(crate) async fn enrol(
    EnrolmentVisit(visit): EnrolmentVisit,
    FormBody(document): FormBody<FactorQuery>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let whose = FactorView::of(&document, &calls, &frame).await?;
    let made = ask(&calls, &whose.thumbprint).await.map_err(ErrorPage::on(&frame))?;
    Ok(answer::page(&Secret { frame, whose, made }))
}

/// Creates a second factor for a certificate. An empty `thumbprint` selects the user's own certificate.
///
/// # Errors
/// Returns the gRPC status if the call fails.
pub(crate) async fn ask(calls: &Calls, thumbprint: &str) -> Result<NewFactor, tonic::Status> {
    let request = EnrolRequest { thumbprint: thumbprint.to_owned(), request_id: String::new() };
    Ok(NewFactor::new(calls.second_factor().enrol(request).await?.into_inner()))
}

/// The form that activates a second factor with its first authenticator code.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct First {
    code: String,
    minutes: String,
}

/// `POST /studio/second-factor/confirm`: opens the first session. From then on, every call needs a session.
pub(crate) async fn confirm(
    EnrolmentVisit(visit): EnrolmentVisit,
    FormBody(first): FormBody<First>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ConfirmRequest {
        code: digits(&first.code),
        session_seconds: seconds(&first.minutes),
        no_limits: false,
        request_id: String::new(),
    };
    match calls.second_factor().confirm(request).await {
        Ok(opened) => {
            let opened = opened.into_inner();
            Ok(log_in::with_session(
                notice::done(PATH, Notice::SecondFactorActivated, ""),
                &opened.session_token,
                opened.expires_unix_ms,
            ))
        }
        Err(status) => {
            let whose = FactorView::of(&FactorQuery::default(), &calls, &frame).await?;
            let (code, _) = answer::as_http(status.code());
            let error = Some(answer::field(&status).1);
            Ok(answer::page_with(code, &Page { frame, whose, error }))
        }
    }
}

#[derive(Template)]
#[template(path = "second-factor/remove.html")]
struct RemovePage {
    frame: Frame,
    whose: FactorView,
}

/// `GET /studio/second-factor/remove?t=`: shows the consequences.
pub(crate) async fn remove_form(
    EnrolmentVisit(visit): EnrolmentVisit,
    Query(document): Query<FactorQuery>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let whose = FactorView::of(&document, &calls, &frame).await?;
    Ok(answer::page_with(StatusCode::OK, &RemovePage { frame, whose }))
}

/// `POST /studio/second-factor/remove`.
pub(crate) async fn remove(visit: Visit, FormBody(document): FormBody<FactorQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let whose = FactorView::of(&document, &calls, &frame).await?;
    let request = RemoveRequest { thumbprint: whose.thumbprint.clone(), request_id: String::new() };
    calls.second_factor().remove(request).await.map_err(ErrorPage::on(&frame))?;
    let gone: Response = notice::done(&whose.path(""), Notice::SecondFactorRemoved, &whose.name);
    Ok(if whose.is_own() { log_in::without_session(gone) } else { gone })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use super::*;

    #[test]
    fn the_qr_code_has_the_modules_of_the_library_and_a_quiet_zone() {
        let text =
            "otpauth://totp/Rookery:alice?secret=AAAQEAYEAUDAOCAJBIFQYDIOB4IBCEQT&issuer=Rookery";
        let drawn = Qr::new(text).unwrap();
        let code = QrCode::with_error_correction_level(text, EcLevel::M).unwrap();
        assert_eq!(drawn.side, code.width() + 8);
        let mut dark = 0;
        for run in drawn.path.split('M').skip(1) {
            let numbers: Vec<usize> =
                run.split([' ', 'h', 'v', '-', 'z']).filter_map(|it| it.parse().ok()).collect();
            let [x, y, length, 1, again] = numbers[..] else { panic!("{run}") };
            assert_eq!(length, again);
            for place in x..x + length {
                assert_eq!(code[(place - QUIET_MODULES, y - QUIET_MODULES)], Color::Dark);
            }
            dark += length;
        }
        let expected = code.to_colors().into_iter().filter(|color| *color == Color::Dark).count();
        assert_eq!(dark, expected);
        assert!(Qr::new(&"x".repeat(10_000)).is_none());
    }

    #[test]
    fn the_secret_is_shown_in_groups() {
        let made = NewFactor::new(EnrolResponse {
            secret_base32: "AAAABBBBCC".into(),
            ..Default::default()
        });
        assert_eq!(made.secret, "AAAA BBBB CC");
    }
}
