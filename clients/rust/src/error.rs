//! Call errors, with one variant for each case that callers handle differently.

use std::{collections::BTreeMap, fmt, time::Duration};

use rookery_proto::refusal::{INCOMPLETE_FILE, WRITE_INDEX};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use uuid::Uuid;

use crate::{Reason, connect, context};

/// An error response from a node, decoded from `google.rpc.Status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The gRPC code.
    pub code: Code,
    /// Stable reason in `UPPER_SNAKE` case, such as `CLEARANCE_TOO_LOW`; empty if the error does not come from a node.
    pub reason: String,
    /// Human-readable message.
    pub message: String,
    /// Additional details, such as `required`, `have` and `rule`.
    pub metadata: BTreeMap<String, String>,
    /// The invalid request fields.
    pub violations: Vec<FieldViolation>,
    /// Time to wait before a retry.
    pub retry_after: Option<Duration>,
}

/// Converts the status that ended a stream.
impl From<&Status> for Error {
    fn from(status: &Status) -> Self {
        Attempt::of(status).into_error()
    }
}

/// An invalid request field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldViolation {
    /// The field's path, such as `writes[3].id`.
    pub field: String,
    /// What is wrong with it.
    pub description: String,
}

impl Failure {
    /// Decodes the error details from a gRPC status.
    #[must_use]
    pub fn from_status(status: &Status) -> Self {
        let details = status.get_error_details();
        let info = details.error_info();
        let violations = details.bad_request().map(|b| b.field_violations.as_slice());
        Self {
            code: status.code(),
            reason: info.map(|i| i.reason.clone()).unwrap_or_default(),
            message: status.message().to_owned(),
            metadata: info.map(|i| i.metadata.clone().into_iter().collect()).unwrap_or_default(),
            violations: violations
                .unwrap_or_default()
                .iter()
                .map(|v| FieldViolation {
                    field: v.field.clone(),
                    description: v.description.clone(),
                })
                .collect(),
            retry_after: details.retry_info().and_then(|r| r.retry_delay),
        }
    }

    /// For a permission error, returns the required permission.
    #[must_use]
    pub fn required(&self) -> Option<&str> {
        self.metadata.get("required").map(String::as_str)
    }

    /// For a permission error, returns the permission that the caller has.
    #[must_use]
    pub fn have(&self) -> Option<&str> {
        self.metadata.get("have").map(String::as_str)
    }

    /// For a permission error, returns the ID of the rule that denied the call.
    #[must_use]
    pub fn rule(&self) -> Option<&str> {
        self.metadata.get("rule").map(String::as_str)
    }

    /// Returns the byte offset of the error in the query text, if known.
    #[must_use]
    pub fn query_offset(&self) -> Option<usize> {
        let is_in_query = self.violations.iter().any(|violation| violation.field == "query");
        self.metadata.get("offset").filter(|_| is_in_query)?.parse().ok()
    }

    /// For a refused batch, returns the position of the write at fault, starting at 0.
    #[must_use]
    pub fn write_index(&self) -> Option<usize> {
        self.metadata.get(WRITE_INDEX)?.parse().ok()
    }

    /// Returns whether an import failed on a truncated or edited file, which a partial import would accept.
    #[must_use]
    pub fn is_incomplete_file(&self) -> bool {
        self.metadata.contains_key(INCOMPLETE_FILE)
    }

    pub(crate) fn local(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            reason: String::new(),
            message: message.into(),
            metadata: BTreeMap::new(),
            violations: Vec::new(),
            retry_after: None,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if !self.reason.is_empty() {
            write!(f, " ({}", self.reason)?;
            for (word, value) in
                [("required", self.required()), ("have", self.have()), ("rule", self.rule())]
            {
                if let Some(value) = value.filter(|value| !value.is_empty()) {
                    write!(f, ", {word} {value}")?;
                }
            }
            f.write_str(")")?;
        }
        // Skip descriptions that the message already contains.
        let said =
            |it: &&FieldViolation| !self.message.contains(it.description.trim_end_matches('.'));
        for violation in self.violations.iter().filter(said) {
            write!(f, "\n  {}: {}", violation.field, violation.description)?;
        }
        Ok(())
    }
}

/// The error from a failed call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The context cannot be used; nothing was sent.
    #[error(transparent)]
    Context(#[from] context::Error),
    /// The TLS handshake failed: one side does not accept the other's certificate.
    #[error("{0}")]
    Tls(String),
    /// The caller's certificate is unregistered, expired or disabled.
    #[error("{0}")]
    Unauthenticated(Box<Failure>),
    /// The caller lacks a permission.
    #[error("{0}")]
    Denied(Box<Failure>),
    /// The requested object does not exist.
    #[error("{0}")]
    NotFound(Box<Failure>),
    /// The object to create already exists.
    #[error("{0}")]
    AlreadyExists(Box<Failure>),
    /// A precondition failed because the object has changed in the meantime.
    #[error("{0}")]
    Conflict(Box<Failure>),
    /// The request is malformed.
    #[error("{0}")]
    Invalid(Box<Failure>),
    /// The current state does not allow the call. For example, the database is disabled.
    #[error("{0}")]
    Precondition(Box<Failure>),
    /// A limit was reached.
    #[error("{0}")]
    Exhausted(Box<Failure>),
    /// No node could serve the call; it was not applied.
    #[error("{0}")]
    Unavailable(Box<Failure>),
    /// The call timed out without changing anything.
    #[error("{0}")]
    Timeout(Box<Failure>),
    /// The write may or may not have been applied. To find out, retry it with the same request ID within an hour.
    #[error("the outcome of request {request_id} is unknown: {last}")]
    Unknown {
        /// Request ID for the retry.
        request_id: Uuid,
        /// The error from the last attempt.
        last: Box<Failure>,
    },
    /// Any other server error, such as `UNIMPLEMENTED` or `INTERNAL`.
    #[error("{0}")]
    Server(Box<Failure>),
    /// A call succeeded, but a result does not match the requested Rust type.
    #[error("{0}")]
    Decode(String),
}

impl Error {
    /// Converts a failed call's status to an error.
    #[must_use]
    pub fn from_status(status: &Status) -> Self {
        Attempt::of(status).into_error()
    }

    /// Returns the error for a request that the client refuses without sending it.
    pub(crate) fn invalid(message: String) -> Self {
        Self::Invalid(Box::new(Failure::local(Code::InvalidArgument, message)))
    }

    /// Returns the error for a call that exceeds a limit of the client.
    pub(crate) fn exhausted(message: String) -> Self {
        Self::Exhausted(Box::new(Failure::local(Code::ResourceExhausted, message)))
    }

    /// Returns the details of the failure; `None` for context, TLS and decoding errors.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Context(_) | Self::Tls(_) | Self::Decode(_) => None,
            Self::Unauthenticated(f)
            | Self::Denied(f)
            | Self::NotFound(f)
            | Self::AlreadyExists(f)
            | Self::Conflict(f)
            | Self::Invalid(f)
            | Self::Precondition(f)
            | Self::Exhausted(f)
            | Self::Unavailable(f)
            | Self::Timeout(f)
            | Self::Server(f)
            | Self::Unknown { last: f, .. } => Some(f),
        }
    }

    /// Returns the stable reason, such as `DATABASE_ACCESS_DENIED`; empty if the error does not come from a node.
    #[must_use]
    pub fn reason(&self) -> &str {
        self.failure().map_or("", |f| f.reason.as_str())
    }

    /// Returns the gRPC code; `Unknown` for context, TLS and decoding errors.
    #[must_use]
    pub fn code(&self) -> Code {
        self.failure().map_or(Code::Unknown, |f| f.code)
    }

    /// Returns the error kind as a stable, machine-readable string.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Context(_) => "context",
            Self::Tls(_) => "tls",
            Self::Unauthenticated(_) => "unauthenticated",
            Self::Denied(_) => "denied",
            Self::NotFound(_) => "not-found",
            Self::AlreadyExists(_) => "already-exists",
            Self::Conflict(_) => "conflict",
            Self::Invalid(_) => "invalid",
            Self::Precondition(_) => "precondition",
            Self::Exhausted(_) => "exhausted",
            Self::Unavailable(_) => "unavailable",
            Self::Timeout(_) => "timeout",
            Self::Unknown { .. } => "unknown-outcome",
            Self::Server(_) => "server",
            Self::Decode(_) => "decode",
        }
    }
}

/// Result of one attempt, classified for retries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// No connection: nothing was sent.
    NotSent(Failure),
    /// TLS failed: nothing was sent, and a retry will not help.
    Tls(String),
    /// The connection was lost or the attempt timed out. The request may have been sent.
    Lost(Failure),
    /// The node is not part of a cluster: nothing was applied, and another node may serve the call.
    Passive(Failure),
    /// The node cannot serve the call now.
    Busy(Failure),
    /// The node's response is final.
    Answered(Failure),
}

impl Attempt {
    /// Classifies a gRPC status, distinguishing transport failures from errors returned by a node.
    pub(crate) fn of(status: &Status) -> Self {
        let failure = Failure::from_status(status);
        match transport(status) {
            Some(Transport::Tls(problem)) => return Self::Tls(problem),
            Some(Transport::Connect(problem)) => {
                return Self::NotSent(Failure::local(Code::Unavailable, problem));
            }
            Some(Transport::Lost(problem)) => {
                return Self::Lost(Failure::local(Code::Unavailable, problem));
            }
            None => {}
        }
        match failure.code {
            Code::FailedPrecondition if failure.reason == Reason::NotFormed => {
                Self::Passive(failure)
            }
            // The node is fine. Retries would only repeat a failed login at the destination.
            Code::Unavailable if failure.reason.starts_with("DESTINATION_") => {
                Self::Answered(failure)
            }
            Code::Unavailable => Self::Busy(failure),
            Code::ResourceExhausted if failure.retry_after.is_some() => Self::Busy(failure),
            Code::DeadlineExceeded | Code::Cancelled => Self::Lost(failure),
            // Nodes always set a reason. A status without one indicates a broken connection.
            Code::Unknown | Code::Internal if failure.reason.is_empty() => Self::Lost(failure),
            Code::Ok
            | Code::Unknown
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::ResourceExhausted
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Internal
            | Code::DataLoss
            | Code::Unauthenticated => Self::Answered(failure),
        }
    }

    /// Returns the result of an attempt that timed out.
    pub(crate) fn timed_out(limit: Duration) -> Self {
        let message = format!("no response within {:.1} s", limit.as_secs_f64());
        Self::Lost(Failure::local(Code::DeadlineExceeded, message))
    }

    /// Returns the result of an attempt that had no address to call.
    pub(crate) fn no_address(problem: &str) -> Self {
        Self::NotSent(Failure::local(Code::Unavailable, problem))
    }

    /// Returns whether the request may have been applied.
    pub(crate) fn is_ambiguous(&self) -> bool {
        match self {
            Self::Lost(_) => true,
            Self::Busy(failure) => {
                failure.metadata.get("outcome").is_some_and(|outcome| outcome == "unknown")
                    || !matches!(
                        Reason::parse(&failure.reason),
                        Some(
                            Reason::AuthorizationStale
                                | Reason::NotLeader
                                | Reason::NoLeader
                                | Reason::LimitExceeded
                                | Reason::CodeCheckUnderWay
                                | Reason::ClusterSecretMissing
                        )
                    )
            }
            Self::NotSent(_) | Self::Tls(_) | Self::Passive(_) | Self::Answered(_) => false,
        }
    }

    /// Returns whether this node cannot serve the call at all and must not be tried again.
    pub(crate) fn is_unfit(&self) -> bool {
        match self {
            Self::Tls(_) | Self::Passive(_) => true,
            Self::NotSent(_) | Self::Lost(_) | Self::Busy(_) | Self::Answered(_) => false,
        }
    }

    /// Returns whether the attempt ended without a response from a node.
    pub(crate) fn is_silence(&self) -> bool {
        match self {
            Self::NotSent(failure) | Self::Lost(failure) => failure.reason.is_empty(),
            Self::Tls(_) | Self::Passive(_) | Self::Busy(_) | Self::Answered(_) => false,
        }
    }

    /// Returns whether the error came from applying a Raft log entry. Such an error is final, even if the outcome of an
    /// earlier attempt was unknown. Permission and limit checks that run before the request reaches the log reveal
    /// nothing about earlier attempts.
    pub(crate) fn settles(&self) -> bool {
        match self {
            Self::Answered(failure) => matches!(
                failure.code,
                Code::Aborted
                    | Code::AlreadyExists
                    | Code::NotFound
                    | Code::InvalidArgument
                    | Code::FailedPrecondition
            ),
            Self::NotSent(_) | Self::Tls(_) | Self::Passive(_) | Self::Lost(_) | Self::Busy(_) => {
                false
            }
        }
    }

    pub(crate) fn failure(self) -> Failure {
        match self {
            Self::NotSent(f)
            | Self::Passive(f)
            | Self::Lost(f)
            | Self::Busy(f)
            | Self::Answered(f) => f,
            Self::Tls(problem) => Failure::local(Code::Unavailable, problem),
        }
    }

    pub(crate) fn into_error(self) -> Error {
        let failure = match self {
            Self::Tls(problem) => return Error::Tls(problem),
            Self::NotSent(f)
            | Self::Passive(f)
            | Self::Lost(f)
            | Self::Busy(f)
            | Self::Answered(f) => Box::new(f),
        };
        match failure.code {
            Code::Unauthenticated => Error::Unauthenticated(failure),
            Code::PermissionDenied => Error::Denied(failure),
            Code::NotFound => Error::NotFound(failure),
            Code::AlreadyExists => Error::AlreadyExists(failure),
            Code::Aborted => Error::Conflict(failure),
            Code::InvalidArgument | Code::OutOfRange => Error::Invalid(failure),
            Code::FailedPrecondition => Error::Precondition(failure),
            Code::ResourceExhausted => Error::Exhausted(failure),
            Code::Unavailable => Error::Unavailable(failure),
            Code::DeadlineExceeded | Code::Cancelled => Error::Timeout(failure),
            Code::Ok | Code::Unknown | Code::Unimplemented | Code::Internal | Code::DataLoss => {
                Error::Server(failure)
            }
        }
    }
}

enum Transport {
    Connect(String),
    Tls(String),
    Lost(String),
}

/// Searches the status's source chain for a transport error.
fn transport(status: &Status) -> Option<Transport> {
    let mut cause = std::error::Error::source(status);
    let mut found = None;
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<connect::Error>() {
            return Some(match error {
                connect::Error::Tls(problem) => Transport::Tls(problem.clone()),
                connect::Error::Address(_)
                | connect::Error::Tcp { .. }
                | connect::Error::Timeout { .. } => Transport::Connect(error.to_string()),
            });
        }
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            let inner = io.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
            // In TLS 1.3, the client finishes its handshake before the server checks the client's certificate. A
            // rejection arrives later, as an alert.
            if let Some(refused @ rustls::Error::AlertReceived(_)) = inner {
                return Some(Transport::Tls(format!("the node closed the connection: {refused}")));
            }
        }
        if error.is::<tonic::TimeoutExpired>() {
            return None; // The call timed out, not the connection.
        }
        if error.is::<tonic::transport::Error>() {
            found = Some(Transport::Lost(format!("connection lost: {}", chain(error))));
        }
        cause = error.source();
    }
    found
}

fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut words = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(error) = cause.filter(|_| words.len() < 8) {
        let text = error.to_string();
        if words.last() != Some(&text) {
            words.push(text);
        }
        cause = error.source();
    }
    words.join(": ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use tonic_types::ErrorDetails;

    use super::*;

    fn status(code: Code, reason: &str, metadata: &[(&str, &str)]) -> Status {
        let mut details = ErrorDetails::new();
        let mut info =
            tonic_types::ErrorInfo::new(reason, "rookery", <[(String, String); 0]>::default());
        info.metadata = metadata.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        if !reason.is_empty() {
            details.set_error_info(info.reason, info.domain, info.metadata);
        }
        Status::with_error_details(code, "words", details)
    }

    #[test]
    fn every_status_code_maps_to_an_error_kind() {
        let check = |code: Code, reason: &str, kind: &str| {
            let error = Error::from_status(&status(code, reason, &[]));
            assert_eq!((error.kind(), error.reason(), error.code()), (kind, reason, code));
        };
        check(Code::Unauthenticated, "CERTIFICATE_UNKNOWN", "unauthenticated");
        check(Code::PermissionDenied, "CLEARANCE_TOO_LOW", "denied");
        check(Code::NotFound, "NOT_FOUND", "not-found");
        check(Code::AlreadyExists, "ALREADY_EXISTS", "already-exists");
        check(Code::Aborted, "CONCURRENCY", "conflict");
        check(Code::InvalidArgument, "INVALID_ARGUMENT", "invalid");
        check(Code::FailedPrecondition, "DATABASE_DISABLED", "precondition");
        check(Code::ResourceExhausted, "LIMIT_EXCEEDED", "exhausted");
        check(Code::Unavailable, "NO_QUORUM", "unavailable");
        check(Code::DeadlineExceeded, "", "timeout");
        check(Code::Unimplemented, "", "server");
        check(Code::Internal, "INTERNAL", "server");
    }

    #[test]
    fn failures_of_a_destination_are_not_retried() {
        for reason in [Reason::DestinationRefused, Reason::DestinationUnreachable] {
            let attempt = Attempt::of(&status(Code::Unavailable, reason.as_str(), &[]));
            assert!(matches!(attempt, Attempt::Answered(_)), "{reason}");
        }
    }

    #[test]
    fn details_are_read() {
        let mut details = ErrorDetails::new();
        let metadata = [("required", "Operator"), ("have", "User"), ("rule", "B1.11")];
        details.set_error_info(
            "CLEARANCE_TOO_LOW",
            "rookery",
            metadata.map(|(k, v)| (k.to_owned(), v.to_owned())),
        );
        details.add_bad_request_violation("writes[3].id", "must not be empty");
        details.set_retry_info(Some(Duration::from_millis(250)));
        let status = Status::with_error_details(Code::PermissionDenied, "not you", details);
        let failure = Failure::from_status(&status);
        assert_eq!(failure.required(), Some("Operator"));
        assert_eq!(failure.have(), Some("User"));
        assert_eq!(failure.rule(), Some("B1.11"));
        assert_eq!(failure.retry_after, Some(Duration::from_millis(250)));
        assert_eq!(failure.violations.len(), 1);
        assert_eq!(
            failure.to_string(),
            "not you (CLEARANCE_TOO_LOW, required Operator, have User, rule B1.11)\n  \
             writes[3].id: must not be empty"
        );
    }

    #[test]
    fn field_violation_is_omitted_if_it_repeats_the_message() {
        let check = |message: &str, description: &str, expected: &str| {
            let mut details = ErrorDetails::new();
            details.add_bad_request_violation("name", description);
            let status = Status::with_error_details(Code::AlreadyExists, message, details);
            assert_eq!(Failure::from_status(&status).to_string(), expected);
        };
        check(
            "database sales already exists",
            "database sales already exists",
            "database sales already exists",
        );
        check("name: must not be empty.", "must not be empty", "name: must not be empty.");
        check("malformed", "must not be empty", "malformed\n  name: must not be empty");
    }

    #[test]
    fn attempts_are_ambiguous_unless_it_is_certain_that_nothing_was_applied() {
        let check = |status: Status, ambiguous: bool, settles: bool| {
            let attempt = Attempt::of(&status);
            assert_eq!(
                (attempt.is_ambiguous(), attempt.settles()),
                (ambiguous, settles),
                "{attempt:?}"
            );
        };
        check(status(Code::Unavailable, "AUTHORIZATION_STALE", &[]), false, false);
        check(status(Code::Unavailable, "NOT_LEADER", &[]), false, false);
        check(status(Code::Unavailable, "NO_QUORUM", &[]), true, false);
        check(status(Code::Unavailable, "NO_LEADER", &[]), false, false);
        check(status(Code::Unavailable, "NO_LEADER", &[("outcome", "unknown")]), true, false);
        check(status(Code::DeadlineExceeded, "", &[]), true, false);
        check(status(Code::Cancelled, "", &[]), true, false);
        check(Status::unknown("h2 protocol error"), true, false);
        check(status(Code::Aborted, "CONCURRENCY", &[]), false, true);
        check(status(Code::AlreadyExists, "ALREADY_EXISTS", &[]), false, true);
        check(status(Code::FailedPrecondition, "NOT_FORMED", &[]), false, false);
        check(status(Code::PermissionDenied, "CLEARANCE_TOO_LOW", &[]), false, false);
        check(status(Code::ResourceExhausted, "LIMIT_EXCEEDED", &[]), false, false);
    }

    #[test]
    fn status_with_malformed_details_is_still_an_error() {
        let status = Status::with_details(Code::Aborted, "x", vec![0xff; 20].into());
        assert_eq!(Error::from_status(&status).kind(), "conflict");
    }
}
