//! Protection against duplicate submissions. Forms that register certificates contain a request ID, which is new each
//! time the form is shown.
//!
//! The cluster stores the result for each request ID for a day, and returns it if the same request is sent again. This
//! does not work for packages, because their private keys are never stored. If such a form is submitted twice, the page
//! explains where to find the certificate.

use askama::Template;
use axum::{http::StatusCode, response::Response};
use tonic::Status;
use uuid::Uuid;

use crate::{answer, outcome, visit::Frame, words};

/// The request ID field.
pub(super) const FIELD: &str = "request_id";

/// Returns a request ID for a new form.
pub(super) fn fresh() -> String {
    Uuid::new_v4().to_string()
}

/// Returns the request ID for a redisplayed form. If the outcome is unknown, the form keeps its ID, so that
/// resubmitting cannot apply the change twice. After a rejection, it gets a new ID.
pub(super) fn again(id: &str, refused: &Status) -> String {
    if id.is_empty() || !outcome::is_unknown(refused) { fresh() } else { id.to_owned() }
}

#[derive(Template)]
#[template(path = "certificates/sent.html")]
struct SentPage<'a> {
    frame: &'a Frame,
    name: &'a str,
    /// The path of a blank form, for starting over.
    form: &'a str,
    /// Whether the form creates a package, which is shown only once.
    package: bool,
}

impl SentPage<'_> {
    fn search(&self) -> String {
        let pairs = [("q", self.name), ("sort", "-created")];
        format!("/studio/certificates{}", words::query(&pairs))
    }
}

/// Returns the page for a form whose request ID was used before, or `None` for other errors.
pub(super) fn sent_before(
    frame: &Frame,
    refused: &Status,
    name: &str,
    form: &str,
    package: bool,
) -> Option<Response> {
    let page = SentPage { frame, name, form, package };
    outcome::is_reused(refused).then(|| answer::page_with(StatusCode::CONFLICT, &page))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn request_id_is_kept_if_the_outcome_is_unknown() {
        let id = fresh();
        for (code, stays) in [
            (Code::DeadlineExceeded, true),
            (Code::Unavailable, true),
            (Code::InvalidArgument, false),
            (Code::PermissionDenied, false),
            (Code::AlreadyExists, false),
        ] {
            let next = again(&id, &Status::new(code, ""));
            assert_eq!(next == id, stays, "{code:?}");
            assert!(Uuid::try_parse(&next).is_ok(), "{next}");
        }
        assert!(!again("", &Status::unavailable("")).is_empty());
    }
}
