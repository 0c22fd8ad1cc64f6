//! The current user, their permissions, and the layout shared by all pages.
//!
//! | extractor | requires |
//! | --- | --- |
//! | [`Visit`] | a registered and valid certificate, and a session if it has a second factor |
//! | [`EnrolmentVisit`] | the same, or a certificate that must first enrol a second factor |
//! | [`Arrival`] | a registered and valid certificate; the second factor is not checked |
//!
//! Users without access get a page with the reason, or are redirected to the login page. Every call that a handler
//! makes checks the permissions again.

use std::{collections::BTreeMap, sync::Arc};

use askama::Template;
use axum::{
    extract::FromRequestParts,
    http::{Method, request::Parts},
    response::{IntoResponse, Response},
};
use rookery_proto::{
    Reason,
    security::v1::{
        ExplainRequest, GetSecondFactorStatusRequest, GetSecondFactorStatusResponse, WhoAmIRequest,
        WhoAmIResponse,
    },
};
use tonic::Status;

use super::{
    answer,
    areas::{self, Area, HOME},
    contract::{Calls, Contract},
    log_in, notice,
    refusal_page::{Refusal, is_known},
    second_factor, words,
};

/// Every page shows a warning when the user's certificate expires in fewer than this many days. `DAYS_LEFT_BAD` is the
/// threshold for an urgent warning.
const DAYS_LEFT_WARN: i64 = 30;
const DAYS_LEFT_BAD: i64 = 3;
const DAYS_OF_A_YEAR: i64 = 365;

/// An extractor for a user with a valid, registered certificate. It does not check the second factor.
pub(crate) struct Arrival {
    /// gRPC clients that use the user's identity.
    pub calls: Calls,
    /// The user's identity.
    pub who: WhoAmIResponse,
}

/// An extractor for a fully authenticated user, including any second factor.
pub(crate) struct Visit {
    /// gRPC clients that use the user's identity.
    pub calls: Calls,
    /// The data for the shared page layout.
    pub frame: Frame,
}

/// Like [`Visit`], but also accepts a user who has no permissions until they enrol a second factor.
pub(crate) struct EnrolmentVisit(pub Visit);

/// The data for the layout shared by all pages: menu, current user and success notice.
#[derive(Clone)]
pub struct Frame(Arc<Inner>);

struct Inner {
    who: WhoAmIResponse,
    rights: BTreeMap<String, Right>,
    second_factor: GetSecondFactorStatusResponse,
    /// The render time, in milliseconds since the Unix epoch (UTC).
    now: i64,
    files: (String, String, String),
    path: String,
    /// Whether this is a state-changing request.
    changes: bool,
    /// The success notice for the change that led to this page.
    notice: Option<String>,
}

/// Whether an operation is allowed, and if not, why.
struct Right {
    allowed: bool,
    why_not: Option<String>,
}

impl Frame {
    /// Returns a frame for a user without permissions.
    #[cfg(test)]
    pub(super) fn for_tests() -> Self {
        Self::around_nothing(false)
    }

    /// Returns a test frame for a form submission.
    #[cfg(test)]
    pub(super) fn of_a_change() -> Self {
        Self::around_nothing(true)
    }

    #[cfg(test)]
    fn around_nothing(changes: bool) -> Self {
        Self::of_one(changes, WhoAmIResponse::default(), &[])
    }

    /// Returns a test frame for the user `who`, with permission for the operations in `may`.
    #[cfg(test)]
    fn of_one(changes: bool, who: WhoAmIResponse, may: &[&str]) -> Self {
        let right = |name: &&str| ((*name).to_owned(), Right { allowed: true, why_not: None });
        Self(Arc::new(Inner {
            who,
            rights: may.iter().map(right).collect(),
            second_factor: GetSecondFactorStatusResponse::default(),
            now: now(),
            files: answer::files(),
            path: String::new(),
            changes,
            notice: None,
        }))
    }

    /// Returns a test frame for the user `who`, with permission for the operations in `may`.
    #[cfg(test)]
    pub(super) fn for_visitor(who: WhoAmIResponse, may: &[&str]) -> Self {
        Self::of_one(false, who, may)
    }

    /// Returns the current user's identity.
    #[must_use]
    pub fn who(&self) -> &WhoAmIResponse {
        &self.0.who
    }

    /// Returns the abbreviated cluster ID.
    #[must_use]
    pub fn cluster(&self) -> &str {
        let id = &self.0.who.cluster_id;
        id.get(..8).unwrap_or(id)
    }

    /// Returns the display name of the user's clearance.
    #[must_use]
    pub fn clearance(&self) -> &'static str {
        words::clearance(self.0.who.clearance)
    }

    /// Returns whether the user may perform an operation. Unknown operations are not allowed.
    #[must_use]
    pub fn may(&self, operation: &str) -> bool {
        self.0.rights.get(operation).is_some_and(|right| right.allowed)
    }

    /// Returns why an operation is not allowed; `None` if it is.
    #[must_use]
    pub fn why_not(&self, operation: &str) -> Option<&str> {
        self.0
            .rights
            .get(operation)
            .map_or(Some("This node does not support the operation."), |right| {
                right.why_not.as_deref()
            })
    }

    /// Returns the state of the user's second factor, and whether one is required.
    #[must_use]
    pub fn second_factor(&self) -> &GetSecondFactorStatusResponse {
        &self.0.second_factor
    }

    /// Returns whether there is a session to log out of.
    #[must_use]
    pub fn has_session(&self) -> bool {
        self.0.second_factor.session_expires_unix_ms != 0
    }

    /// Returns the session expiry time.
    #[must_use]
    pub fn session_until(&self) -> String {
        words::date(self.0.second_factor.session_expires_unix_ms)
    }

    /// Returns the render time.
    #[must_use]
    pub fn now(&self) -> i64 {
        self.0.now
    }

    /// Returns whether this is a state-changing request.
    #[must_use]
    pub fn changes(&self) -> bool {
        self.0.changes
    }

    /// Returns the success notice for the change that led to this page.
    #[must_use]
    pub fn notice(&self) -> Option<&str> {
        self.0.notice.as_deref()
    }

    /// Returns the current section's landing page, where the user can check the result of a change.
    #[must_use]
    pub fn area(&self) -> &'static str {
        log_in::area(&self.0.path)
    }

    /// Returns a new request ID (a UUID) for a form. Submitting the form repeatedly applies its change only once.
    #[must_use]
    pub fn request_id(&self) -> String {
        uuid::Uuid::now_v7().to_string()
    }

    /// Formats the time until the user's certificate expires.
    #[must_use]
    pub fn days(&self) -> String {
        match self.0.who.days_left {
            days if days >= 2 * DAYS_OF_A_YEAR => {
                format!(
                    "Certificate expires in {} years",
                    (days + DAYS_OF_A_YEAR / 2) / DAYS_OF_A_YEAR
                )
            }
            ..=0 => "Certificate expires within a day".to_owned(),
            days => {
                format!("Certificate expires in {}", words::several(days.unsigned_abs(), "day"))
            }
        }
    }

    /// Returns the CSS class for the certificate expiry indicator.
    #[must_use]
    pub fn days_class(&self) -> &'static str {
        match self.0.who.days_left {
            ..DAYS_LEFT_BAD => "tag bad",
            DAYS_LEFT_BAD..DAYS_LEFT_WARN => "tag warn",
            _ => "soft",
        }
    }

    /// Returns the path of the stylesheet.
    #[must_use]
    pub fn style(&self) -> &str {
        &self.0.files.0
    }

    /// Returns the path of the script.
    #[must_use]
    pub fn script(&self) -> &str {
        &self.0.files.1
    }

    /// Returns the path of the icon.
    #[must_use]
    pub fn icon(&self) -> &str {
        &self.0.files.2
    }

    /// Returns the main menu entries.
    #[must_use]
    pub fn areas(&self) -> &'static [Area] {
        &areas::AREAS
    }

    /// Returns whether this page belongs to the given menu section. Some pages, such as the second-factor page, are not
    /// in any section.
    #[must_use]
    pub fn is_in(&self, area: &Area) -> bool {
        let found = areas::of(&self.0.path);
        found.is_some_and(|found| found.page == area.page)
            && (area.begins != HOME || self.0.path == HOME)
    }
}

impl FromRequestParts<Contract> for Arrival {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, contract: &Contract) -> Result<Self, Response> {
        let calls = contract.calls(&parts.extensions, &parts.headers);
        let who = calls.security().who_am_i(WhoAmIRequest {}).await;
        let who = who.map_err(|status| unreachable(parts, &status))?.into_inner();
        if !who.thumbprint.is_empty() && !is_known(&who) {
            // A node that has not joined a cluster reports every certificate as unknown. Make a call that fails on such
            // a node, so that the user sees the real problem instead of "unknown certificate".
            second_factor_status(&calls).await.map_err(|status| unreachable(parts, &status))?;
        }
        match Refusal::of(&who) {
            Some(refusal) => Err(refusal.into_response()),
            None => Ok(Self { calls, who }),
        }
    }
}

impl FromRequestParts<Contract> for Visit {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, contract: &Contract) -> Result<Self, Response> {
        let Arrival { calls, who } = Arrival::from_request_parts(parts, contract).await?;
        let rights = rights(&calls).await.map_err(|status| turned_away(parts, &status))?;
        let frame = frame(&calls, who, rights, parts).await?;
        Ok(Self { calls, frame })
    }
}

impl FromRequestParts<Contract> for EnrolmentVisit {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, contract: &Contract) -> Result<Self, Response> {
        let Arrival { calls, who } = Arrival::from_request_parts(parts, contract).await?;
        let rights = match rights(&calls).await {
            Ok(rights) => rights,
            Err(status) if answer::reason(&status) == Reason::SecondFactorNotEnrolled => {
                BTreeMap::new()
            }
            Err(status) => return Err(turned_away(parts, &status)),
        };
        let frame = frame(&calls, who, rights, parts).await?;
        Ok(Self(Visit { calls, frame }))
    }
}

/// Redirects users who must first log in or create a second factor. Otherwise returns the "node unavailable" page.
fn turned_away(parts: &Parts, status: &Status) -> Response {
    match Reason::parse(&answer::reason(status)) {
        Some(Reason::SecondFactorRequired) => log_in::ask(parts),
        Some(Reason::SecondFactorNotEnrolled) => answer::see(second_factor::PATH),
        _ => unreachable(parts, status),
    }
}

async fn rights(calls: &Calls) -> Result<BTreeMap<String, Right>, Status> {
    let explained = calls.trust().explain(ExplainRequest::default()).await?.into_inner();
    let rights = explained.explanations.into_iter().map(|explanation| {
        let why_not = (!explanation.allowed)
            .then(|| why_not(&explanation.rule, &explanation.required, &explanation.have));
        (explanation.operation, Right { allowed: explanation.allowed, why_not })
    });
    Ok(rights.collect())
}

async fn second_factor_status(calls: &Calls) -> Result<GetSecondFactorStatusResponse, Status> {
    let request = GetSecondFactorStatusRequest {};
    Ok(calls.second_factor().get_second_factor_status(request).await?.into_inner())
}

async fn frame(
    calls: &Calls,
    who: WhoAmIResponse,
    rights: BTreeMap<String, Right>,
    parts: &Parts,
) -> Result<Frame, Response> {
    let second_factor = second_factor_status(calls).await;
    let second_factor = second_factor.map_err(|status| unreachable(parts, &status))?;
    Ok(Frame(Arc::new(Inner {
        who,
        rights,
        second_factor,
        now: now(),
        files: answer::files(),
        path: parts.uri.path().to_owned(),
        changes: asks_for_a_change(&parts.method),
        notice: notice::read(&parts.headers),
    })))
}

fn why_not(rule: &str, required: &str, have: &str) -> String {
    format!("Needs {required}; you have {have} (rule {rule}).")
}

/// Returns the wall-clock time, only for display text such as "in 3 days". Decisions use the registry's timestamps.
pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Returns the "node unavailable" page.
fn unreachable(parts: &Parts, status: &Status) -> Response {
    let (code, title) = answer::as_http(status.code());
    let (style, _, icon) = answer::files();
    let changes = asks_for_a_change(&parts.method);
    answer::page_with(code, &Unavailable { style, icon, title, why: status.message(), changes })
}

fn asks_for_a_change(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD)
}

#[derive(Template)]
#[template(path = "unavailable.html")]
struct Unavailable<'a> {
    style: String,
    icon: String,
    title: &'static str,
    why: &'a str,
    changes: bool,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::StatusCode;

    use super::*;

    #[test]
    fn the_last_days_of_a_certificate_are_urgent() {
        for (days_left, class, words) in [
            (0, "tag bad", "Certificate expires within a day"),
            (1, "tag bad", "Certificate expires in 1 day"),
            (2, "tag bad", "Certificate expires in 2 days"),
            (3, "tag warn", "Certificate expires in 3 days"),
            (29, "tag warn", "Certificate expires in 29 days"),
            (30, "soft", "Certificate expires in 30 days"),
            (1_824, "soft", "Certificate expires in 5 years"),
        ] {
            let who = WhoAmIResponse { days_left, ..WhoAmIResponse::default() };
            let frame = Frame::of_one(false, who, &[]);
            assert_eq!((frame.days_class(), frame.days().as_str()), (class, words));
        }
    }

    #[tokio::test]
    async fn well_known_admin_gets_no_link_to_a_certificate_page() {
        for well_known in [false, true] {
            let who = WhoAmIResponse { well_known, ..WhoAmIResponse::default() };
            let frame = Frame::of_one(false, who, &["view-certificate"]);
            let page = answer::in_frame(&frame, StatusCode::OK, "A title", "Words.");
            let bytes = axum::body::to_bytes(page.into_body(), 1 << 20).await.unwrap();
            let text = String::from_utf8(bytes.to_vec()).unwrap();
            assert_eq!(text.contains("/studio/certificate?t="), !well_known, "{text}");
        }
    }

    #[test]
    fn request_ids_are_valid_and_unique() {
        let frame = Frame::for_tests();
        let [one, other] = [frame.request_id(), frame.request_id()];
        assert_ne!(one, other);
        assert!(one.parse::<rookery_base::names::RequestId>().is_ok(), "{one}");
    }
}
