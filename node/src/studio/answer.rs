//! Pages and refusals as HTTP responses.

use askama::Template;
use axum::{
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{assets, outcome::FormError, visit::Frame};

/// The result of a handler: a page, or an error page.
pub type Answer = Result<Response, Box<Refused>>;

/// Renders a template as a page.
pub fn page(template: &impl Template) -> Response {
    page_with(StatusCode::OK, template)
}

/// Renders a template as a page with this status.
pub fn page_with(status: StatusCode, template: &impl Template) -> Response {
    match template.render() {
        Ok(text) => (status, Html(text)).into_response(),
        Err(error) => {
            tracing::error!(%error, "failed to render a page");
            let why = "The page could not be rendered. See the node's log for details.\n";
            (StatusCode::INTERNAL_SERVER_ERROR, Html(why)).into_response()
        }
    }
}

/// Redirects to the page that shows a change (303), so that a reload does not repeat the change (RFC 9110, 15.4.4).
pub fn see(path: &str) -> Response {
    Redirect::to(path).into_response()
}

/// Returns a page with only a short message and without the frame, for requests whose visitor is not known.
pub fn alone(status: StatusCode, title: &str, why: &str) -> Response {
    let (style, _, icon) = files();
    page_with(status, &Alone { style, icon, title, why })
}

#[derive(Template)]
#[template(path = "words.html")]
struct Alone<'a> {
    style: String,
    icon: String,
    title: &'a str,
    why: &'a str,
}

/// Returns an error response with a short message but without a page. `guard` then creates the page.
pub fn plain_refusal(status: StatusCode, why: &'static str) -> Response {
    let mut response = status.into_response();
    response.extensions_mut().insert(Why(why));
    response
}

/// The message of an error response that has no page yet.
#[derive(Debug, Clone, Copy)]
pub struct Why(pub &'static str);

/// Returns an error page with a short message, within the frame.
pub fn in_frame(frame: &Frame, status: StatusCode, title: &str, why: &str) -> Response {
    let wrong = FormError::plain(frame, why, !status.is_server_error());
    page_with(status, &RefusedPage { frame, title, wrong })
}

/// A refused or failed call, as a page within the frame.
pub struct Refused {
    frame: Frame,
    code: Code,
    wrong: FormError,
}

impl Refused {
    /// Converts the error of a call, for `map_err`.
    pub fn on(frame: &Frame) -> impl Fn(Status) -> Box<Self> + '_ {
        move |status| Self::told(frame, &status, FormError::of(frame, &status, ""))
    }

    /// Converts the error of a call that only reads, for `map_err`. If the request was for a change, the page says that
    /// nothing was changed.
    pub fn before_change(frame: &Frame) -> impl Fn(Status) -> Box<Self> + '_ {
        move |status| Self::told(frame, &status, FormError::of(frame, &status, "").unsent())
    }

    /// Converts the error of a form's call, for `map_err`. The request ID lets the visitor submit the same form again
    /// without a second change.
    pub fn of_form<'a>(frame: &'a Frame, request_id: &'a str) -> impl Fn(Status) -> Box<Self> + 'a {
        move |status| Self::told(frame, &status, FormError::of(frame, &status, request_id))
    }

    /// Creates an error page from the status of a call and the error to show.
    pub fn told(frame: &Frame, status: &Status, wrong: FormError) -> Box<Self> {
        Box::new(Self { frame: frame.clone(), code: status.code(), wrong })
    }
}

#[derive(Template)]
#[template(path = "refused.html")]
struct RefusedPage<'a> {
    frame: &'a Frame,
    title: &'a str,
    wrong: FormError,
}

impl IntoResponse for Box<Refused> {
    fn into_response(self) -> Response {
        let (status, title) = as_http(self.code);
        let Refused { frame, wrong, .. } = *self;
        let wrong = wrong.without_field(); // This page has no form.
        page_with(status, &RefusedPage { frame: &frame, title, wrong })
    }
}

/// Returns the reason of an error (google.rpc.ErrorInfo), such as `NO_LEADER`; empty if it is missing.
pub fn reason(status: &Status) -> String {
    status.get_details_error_info().map(|info| info.reason).unwrap_or_default()
}

/// Returns the invalid field of a request and what is wrong with it. If the error is about no field, returns an empty
/// name and the message.
pub fn field(status: &Status) -> (String, String) {
    let violation =
        status.get_details_bad_request().and_then(|bad| bad.field_violations.into_iter().next());
    match violation {
        Some(violation) => (violation.field, violation.description),
        None => (String::new(), status.message().to_owned()),
    }
}

/// Returns the HTTP status that corresponds best to a gRPC status, and a title for the page.
pub fn as_http(code: Code) -> (StatusCode, &'static str) {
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
pub fn files() -> (String, String, String) {
    assets::all().into()
}
