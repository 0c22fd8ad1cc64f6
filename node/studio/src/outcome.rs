//! Error messages for failed requests.
//!
//! | request | result | the page says |
//! | --- | --- | --- |
//! | read | failed | why |
//! | change | rejected | why, and that nothing was changed |
//! | change | unknown: there was no response in time, or a node stopped | that the change may have been applied, and how to find out |
//!
//! Some changes are not idempotent. Their forms contain a `request_id` ([`Frame::request_id`]), which is sent with the
//! call. The cluster applies the change once, and returns the same result if the form is submitted again. If the result
//! is unknown, users can therefore safely resubmit the form. After a rejection, the form gets a new ID, because the
//! cluster stores rejections like other results.

use rookery_proto::Reason;
use tonic::{Code, Status};

use super::{answer, visit::Frame};

/// `Unavailable` error reasons that guarantee nothing was written.
const UNWRITTEN: [Reason; 3] = [Reason::NoLeader, Reason::NotLeader, Reason::AuthorizationStale];

/// The outcome of a change whose RPC returned an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Refused,
    Unknown,
}

impl Outcome {
    fn of(status: &Status) -> Self {
        match status.code() {
            Code::InvalidArgument
            | Code::OutOfRange
            | Code::NotFound
            | Code::AlreadyExists
            | Code::Aborted
            | Code::FailedPrecondition
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::ResourceExhausted
            | Code::Unimplemented => Self::Refused,
            Code::Unavailable if UNWRITTEN.iter().any(|it| answer::reason(status) == *it) => {
                Self::Refused
            }
            Code::Ok
            | Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::DataLoss => Self::Unknown,
        }
    }
}

/// Returns whether this status leaves the outcome of a change unknown.
#[must_use]
pub(crate) fn is_unknown(status: &Status) -> bool {
    Outcome::of(status) == Outcome::Unknown
}

/// An error formatted for display (`error.html`).
#[derive(Debug, Clone)]
pub struct FormError {
    /// The field that caused the error; empty if none.
    pub field: String,
    /// The message.
    pub why: String,
    /// The stable reason code; may be empty.
    pub reason: String,
    /// The path of a page where the user can check the current state.
    pub area_path: String,
    /// Whether the form can be resubmitted without applying the change twice.
    pub once: bool,
    /// The outcome of the requested change; `None` for read-only requests.
    outcome: Option<Outcome>,
}

impl FormError {
    /// Creates the error from a gRPC status. `request_id` is the form's request ID; empty if it had none.
    #[must_use]
    pub fn of(frame: &Frame, status: &Status, request_id: &str) -> Self {
        let reason = answer::reason(status);
        let (field, why) = match (status.code(), reason.as_str()) {
            // The gRPC message is meant for API clients and mentions fields that the page does not show.
            (Code::DeadlineExceeded, _) => {
                (String::new(), "The cluster did not respond in time.".to_owned())
            }
            (_, reason) if reason == Reason::RequestIdReused => (
                String::new(),
                "This form was already submitted with different values. Check the current state, then reload the page and \
                 submit the form again."
                    .to_owned(),
            ),
            _ => answer::field(status),
        };
        let outcome = frame.changes().then(|| Outcome::of(status));
        Self {
            field,
            why,
            reason,
            area_path: frame.area().to_owned(),
            once: !request_id.is_empty(),
            outcome,
        }
    }

    /// Marks the error as having occurred before the change was sent.
    #[must_use]
    pub fn unsent(self) -> Self {
        Self { outcome: self.outcome.map(|_| Outcome::Refused), ..self }
    }

    /// Adapts the error for a page that does not show the form.
    #[must_use]
    pub fn without_field(self) -> Self {
        Self { field: String::new(), ..self }
    }

    /// Replaces the message with one that says what to do next. The page then does not offer a retry.
    #[must_use]
    pub fn in_words(self, why: String) -> Self {
        Self { why, once: false, ..self }
    }

    /// Creates an error that did not come from an RPC. Set `is_known` if it is certain that nothing was changed.
    #[must_use]
    pub fn plain(frame: &Frame, why: &str, is_known: bool) -> Self {
        let outcome = if is_known { Outcome::Refused } else { Outcome::Unknown };
        Self {
            field: String::new(),
            why: why.to_owned(),
            reason: String::new(),
            area_path: frame.area().to_owned(),
            once: false,
            outcome: frame.changes().then_some(outcome),
        }
    }

    /// Returns whether a change was requested and not made.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.outcome == Some(Outcome::Refused)
    }

    /// Returns whether a change was requested and may have been made.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        self.outcome == Some(Outcome::Unknown)
    }

    /// Returns the request ID for the next attempt: the same one as long as the result is unknown, otherwise a new one.
    #[must_use]
    pub fn request_id(&self, frame: &Frame, sent: &str) -> String {
        match self.is_unknown() && !sent.is_empty() {
            true => sent.to_owned(),
            false => frame.request_id(),
        }
    }
}

/// Returns whether the status reports a request ID reused with different content.
#[must_use]
pub(crate) fn is_reused(status: &Status) -> bool {
    answer::reason(status) == Reason::RequestIdReused
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    fn status(code: Code, reason: &str) -> Status {
        let details = ErrorDetails::with_error_info(reason, "rookery", []);
        Status::with_error_details(code, "words", details)
    }

    #[test]
    fn only_definite_failures_are_reported_as_unchanged() {
        let change = Frame::of_a_change();
        for (code, reason, refused) in [
            (Code::InvalidArgument, "INVALID_ARGUMENT", true),
            (Code::InvalidArgument, "REQUEST_ID_REUSED", true),
            (Code::PermissionDenied, "CLEARANCE_TOO_LOW", true),
            (Code::Aborted, "CONCURRENCY", true),
            (Code::Unavailable, "NO_LEADER", true),
            (Code::Unavailable, "NO_QUORUM", false),
            (Code::Unavailable, "NODE_STOPPED", false),
            (Code::Unavailable, "", false),
            (Code::DeadlineExceeded, "DEADLINE_EXCEEDED", false),
            (Code::Internal, "INTERNAL", false),
            (Code::Cancelled, "", false),
        ] {
            let error = FormError::of(&change, &status(code, reason), "id");
            assert_eq!((error.is_refused(), error.is_unknown()), (refused, !refused), "{reason}");
            let next = error.request_id(&change, "id");
            assert_eq!(next == "id", !refused, "{reason}: {next}");
            assert!(!error.request_id(&change, "").is_empty());
            assert!(error.unsent().is_refused(), "{reason}: the request was read-only");
            let error = FormError::of(&Frame::for_tests(), &status(code, reason), "");
            assert!(
                !error.is_refused() && !error.is_unknown(),
                "{reason}: no change was requested"
            );
            assert!(!error.unsent().is_refused(), "{reason}: no change was requested");
        }
    }

    #[test]
    fn errors_do_not_mention_api_only_fields() {
        for (code, reason) in [
            (Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
            (Code::InvalidArgument, "REQUEST_ID_REUSED"),
        ] {
            let details = ErrorDetails::with_error_info(reason, "rookery", []);
            let status = Status::with_error_details(code, "the same request_id", details);
            let error = FormError::of(&Frame::of_a_change(), &status, "");
            assert!(!error.why.contains("request_id"), "{}", error.why);
        }
    }
}
