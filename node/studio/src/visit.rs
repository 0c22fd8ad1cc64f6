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

use std::sync::Arc;

use askama::Template;
use axum::{
    extract::FromRequestParts,
    http::{Method, request::Parts},
    response::{IntoResponse, Response},
};
use rookery_proto::{
    Reason,
    security::v1::{
        GetSecondFactorStatusRequest, GetSecondFactorStatusResponse, WhoAmIRequest, WhoAmIResponse,
    },
};
use tonic::Status;

use super::{
    answer,
    contract::{Calls, Contract},
    log_in,
    menu::Menu,
    notice,
    refusal_page::{Refusal, is_known},
    rights::Rights,
    second_factor,
    selection::Selection,
    words,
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
    /// The permissions on the server.
    rights: Rights,
    selection: Selection,
    second_factor: GetSecondFactorStatusResponse,
    /// The render time, in milliseconds since the Unix epoch (UTC).
    now: i64,
    files: (String, String, String),
    path: String,
    /// The URL of the menu entry that this page belongs to.
    area: String,
    /// Whether this is a state-changing request.
    changes: bool,
    /// The success notice for the change that led to this page.
    notice: Option<String>,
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
        Self(Arc::new(Inner {
            who,
            rights: Rights::of(may.iter().map(|name| ((*name).to_owned(), None))),
            selection: Selection::default(),
            second_factor: GetSecondFactorStatusResponse::default(),
            now: now(),
            files: answer::files(),
            path: String::new(),
            area: String::new(),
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
        self.0.rights.may(operation)
    }

    /// Returns why an operation is not allowed; `None` if it is.
    #[must_use]
    pub fn why_not(&self, operation: &str) -> Option<&str> {
        self.0.rights.why_not(operation)
    }

    /// Returns the permissions on a database if it is the selected one, for which they are already loaded.
    pub(crate) fn rights_on(&self, database: &str) -> Option<&Rights> {
        let selection = &self.0.selection;
        selection.database.eq_ignore_ascii_case(database).then_some(&selection.rights)
    }

    /// Returns the name of the selected database; empty without one.
    pub(crate) fn selected_database(&self) -> &str {
        &self.0.selection.database
    }

    /// Returns `?db=NAME` for the selected database; empty without one. Forms append it to their URL, so that the
    /// response has the same selection.
    pub(crate) fn db_query(&self) -> String {
        words::query(&[("db", &self.0.selection.database)])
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

    /// Formats the render time as the time of day.
    pub(crate) fn time(&self) -> String {
        words::time(self.0.now)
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

    /// Returns the page of the current menu entry, where the user can check the result of a change.
    #[must_use]
    pub fn area(&self) -> &str {
        &self.0.area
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

    /// Builds the main menu.
    pub(crate) fn menu(&self) -> Menu {
        Menu::new(&self.0.path, &self.0.selection, &self.0.rights)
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
        let loaded = Selection::load(&calls, parts).await;
        let (selection, rights) = loaded.map_err(|status| turned_away(parts, &status))?;
        if let Some(redirect) = selection.redirect(parts) {
            return Err(redirect);
        }
        let frame = frame(&calls, who, rights, selection, parts).await?;
        Ok(Self { calls, frame })
    }
}

impl FromRequestParts<Contract> for EnrolmentVisit {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, contract: &Contract) -> Result<Self, Response> {
        let Arrival { calls, who } = Arrival::from_request_parts(parts, contract).await?;
        let loaded = Selection::load(&calls, parts).await;
        let (selection, rights) = match loaded {
            Ok(loaded) => loaded,
            Err(status) if answer::reason(&status) == Reason::SecondFactorNotEnrolled => {
                (Selection::default(), Rights::none())
            }
            Err(status) => return Err(turned_away(parts, &status)),
        };
        let frame = frame(&calls, who, rights, selection, parts).await?;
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

async fn second_factor_status(calls: &Calls) -> Result<GetSecondFactorStatusResponse, Status> {
    let request = GetSecondFactorStatusRequest {};
    Ok(calls.second_factor().get_second_factor_status(request).await?.into_inner())
}

async fn frame(
    calls: &Calls,
    who: WhoAmIResponse,
    rights: Rights,
    selection: Selection,
    parts: &Parts,
) -> Result<Frame, Response> {
    let second_factor = second_factor_status(calls).await;
    let second_factor = second_factor.map_err(|status| unreachable(parts, &status))?;
    Ok(Frame(Arc::new(Inner {
        who,
        rights,
        selection,
        second_factor,
        now: now(),
        files: answer::files(),
        path: parts.uri.path().to_owned(),
        area: log_in::area(&parts.uri),
        changes: asks_for_a_change(&parts.method),
        notice: notice::read(&parts.headers),
    })))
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
