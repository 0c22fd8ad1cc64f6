//! Builds HTTP responses for pages and errors.

use askama::Template;
use axum::{
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{assets, outcome::FormError, visit::Frame};

/// The result of a handler: a page, or an error page.
pub(crate) type Answer = Result<Response, Box<ErrorPage>>;

/// Renders a template as a page.
pub(crate) fn page(template: &impl Template) -> Response {
    page_with(StatusCode::OK, template)
}

/// Renders a template as a page with this status.
pub(crate) fn page_with(status: StatusCode, template: &impl Template) -> Response {
    match template.render() {
        Ok(text) => (status, Html(text)).into_response(),
        Err(error) => {
            tracing::error!(%error, "failed to render a page");
            let why = "The page could not be rendered. See the node's log for details.\n";
            (StatusCode::INTERNAL_SERVER_ERROR, Html(why)).into_response()
        }
    }
}

/// Redirects with a 303 after a change, so that reloading does not resubmit the form (RFC 9110, 15.4.4).
pub(crate) fn see(path: &str) -> Response {
    Redirect::to(path).into_response()
}

/// Returns a standalone page with a short message, for requests from unidentified users.
pub(crate) fn alone(status: StatusCode, title: &str, why: &str) -> Response {
    let (style, _, icon) = files();
    page_with(status, &StandalonePage { style, icon, title, why })
}

#[derive(Template)]
#[template(path = "words.html")]
struct StandalonePage<'a> {
    style: String,
    icon: String,
    title: &'a str,
    why: &'a str,
}

/// Returns a bare error response with a short message, which the `guard` middleware later renders as a page.
pub(crate) fn plain_refusal(status: StatusCode, why: &'static str) -> Response {
    let mut response = status.into_response();
    response.extensions_mut().insert(ErrorMessage(why));
    response
}

/// An error message that has not been rendered as a page yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ErrorMessage(pub &'static str);

/// Returns an error page with a short message, inside the shared page layout.
pub(crate) fn in_frame(frame: &Frame, status: StatusCode, title: &str, why: &str) -> Response {
    let error = FormError::plain(frame, why, !status.is_server_error());
    page_with(status, &RefusedPage { frame, title, error })
}

/// The error page for a rejected or failed call.
pub struct ErrorPage {
    frame: Frame,
    code: Code,
    error: FormError,
}

impl ErrorPage {
    /// Returns a `map_err` adapter that turns an RPC error into an error page.
    pub fn on(frame: &Frame) -> impl Fn(Status) -> Box<Self> + '_ {
        move |status| Self::with_error(frame, &status, FormError::of(frame, &status, ""))
    }

    /// Returns a `map_err` adapter for read-only calls. If such a call fails while preparing a change, the error page
    /// says that nothing was changed.
    pub fn before_change(frame: &Frame) -> impl Fn(Status) -> Box<Self> + '_ {
        move |status| Self::with_error(frame, &status, FormError::of(frame, &status, "").unsent())
    }

    /// Returns a `map_err` adapter for form submissions. The request ID lets the user resubmit the form without
    /// applying the change twice.
    pub fn of_form<'a>(frame: &'a Frame, request_id: &'a str) -> impl Fn(Status) -> Box<Self> + 'a {
        move |status| Self::with_error(frame, &status, FormError::of(frame, &status, request_id))
    }

    /// Creates an error page from a gRPC status and the error to show.
    pub fn with_error(frame: &Frame, status: &Status, error: FormError) -> Box<Self> {
        Box::new(Self { frame: frame.clone(), code: status.code(), error })
    }
}

#[derive(Template)]
#[template(path = "refused.html")]
struct RefusedPage<'a> {
    frame: &'a Frame,
    title: &'a str,
    error: FormError,
}

impl IntoResponse for Box<ErrorPage> {
    fn into_response(self) -> Response {
        let (status, title) = as_http(self.code);
        let ErrorPage { frame, error, .. } = *self;
        let error = error.without_field(); // This page has no form.
        page_with(status, &RefusedPage { frame: &frame, title, error })
    }
}

/// Returns the error reason (google.rpc.ErrorInfo), such as `NO_LEADER`; empty if it is missing.
pub(crate) fn reason(status: &Status) -> String {
    status.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}

/// Returns the invalid request field and what is wrong with it. If the error is not specific to a field, returns an
/// empty name and the error message.
pub(crate) fn field(status: &Status) -> (String, String) {
    let violation =
        status.get_details_bad_request().and_then(|bad| bad.field_violations.into_iter().next());
    match violation {
        Some(violation) => (violation.field, violation.description),
        None => (String::new(), status.message().to_owned()),
    }
}

/// Maps a gRPC status code to the closest HTTP status and a page title.
pub(crate) fn as_http(code: Code) -> (StatusCode, &'static str) {
    match code {
        Code::Ok => (StatusCode::OK, "Done"),
        Code::InvalidArgument | Code::OutOfRange => (StatusCode::BAD_REQUEST, "Invalid request"),
        Code::NotFound => (StatusCode::NOT_FOUND, "Not found"),
        Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => {
            (StatusCode::CONFLICT, "Conflict")
        }
        Code::PermissionDenied => (StatusCode::FORBIDDEN, "Not allowed"),
        Code::Unauthenticated => (StatusCode::FORBIDDEN, "Access denied"),
        Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "Limit reached"),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "Temporarily unavailable"),
        Code::DeadlineExceeded | Code::Cancelled => (StatusCode::GATEWAY_TIMEOUT, "Timeout"),
        Code::Unimplemented => (StatusCode::NOT_IMPLEMENTED, "Not supported"),
        Code::Unknown | Code::Internal | Code::DataLoss => {
            (StatusCode::INTERNAL_SERVER_ERROR, "Internal error")
        }
    }
}

/// Returns the paths of the stylesheet, the script and the icon.
#[must_use]
pub(crate) fn files() -> (String, String, String) {
    (assets::style(), assets::script(), assets::icon())
}
