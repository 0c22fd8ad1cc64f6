//! Converts lower-layer errors to client errors: a `google.rpc.Status` with a stable reason.
//!
//! `docs/reference/errors.md` lists the reasons with their codes.
//!
//! Messages say what happened, why, and what to do. Internal causes are written only to the node's log.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use rookery_authz::Denied;
use rookery_proto::{Reason, log::v1::Refusal};
use rookery_state::storage;
use tonic::{Code, Status};

use crate::error_details::{self, ErrorInfo};

/// The `domain` in `google.rpc.ErrorInfo`.
pub const DOMAIN: &str = "rookery";
/// Retry delay during an election or while a node catches up.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Refusal metadata key for the time until a retry can succeed, in milliseconds.
const RETRY_AFTER_MS: &str = "retry_after_ms";
/// Maximum length of a message. Message and details are sent in HTTP headers.
const MESSAGE_CHARS_MAX: usize = 1_024;
/// Maximum length of a metadata value.
const VALUE_CHARS_MAX: usize = 256;
/// Maximum number of metadata entries in a refusal.
const METADATA_MAX: usize = 16;

/// A status builder.
pub struct Answer {
    code: Code,
    reason: String,
    message: String,
    metadata: BTreeMap<String, String>,
    retry: Option<Duration>,
    field: Option<String>,
}

impl Answer {
    /// Creates a status with a stable `reason` and a human-readable message.
    #[must_use]
    pub fn new(code: Code, reason: Reason, message: impl Into<String>) -> Self {
        Self::from_text(code, reason.to_string(), message.into())
    }

    /// Like [`Answer::new`], for a reason that this node may not know.
    fn from_text(code: Code, reason: String, message: String) -> Self {
        Self { code, reason, message, metadata: BTreeMap::new(), retry: None, field: None }
    }

    /// Adds a machine-readable metadata entry.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Display) -> Self {
        self.metadata.insert(cut(key, VALUE_CHARS_MAX), cut(&value.to_string(), VALUE_CHARS_MAX));
        self
    }

    /// Sets the path of the invalid field.
    #[must_use]
    pub fn field(mut self, path: impl Into<String>) -> Self {
        let path = path.into();
        self.field = (!path.is_empty()).then_some(path);
        self
    }

    /// Marks the call as retryable after a short delay.
    #[must_use]
    pub fn retry(mut self) -> Self {
        self.retry = Some(RETRY_DELAY);
        self
    }

    /// Marks the call as retryable after this delay.
    #[must_use]
    pub fn retry_after(mut self, after: Duration) -> Self {
        self.retry = Some(after);
        self
    }

    /// Returns the status.
    #[must_use]
    pub fn status(self) -> Status {
        let message = cut(&self.message, MESSAGE_CHARS_MAX);
        let info =
            ErrorInfo { reason: self.reason, domain: DOMAIN.to_owned(), metadata: self.metadata };
        let field = self.field.map(|path| {
            let why = message.strip_prefix(&path).and_then(|rest| rest.strip_prefix(": "));
            let why = why.unwrap_or(&message).to_owned();
            (path, why)
        });
        error_details::status(self.code, message, &info, self.retry, field)
    }
}

impl From<Answer> for Status {
    fn from(answer: Answer) -> Self {
        answer.status()
    }
}

fn cut(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

/// Converts an authorization denial. The details contain the rule, the required permissions and the caller's
/// permissions.
#[must_use]
pub fn denied(denied: &Denied) -> Status {
    let reason = Reason::from(denied.reason);
    let answer = Answer::new(reason.refusal_code(), reason, denied.message.as_str());
    let answer = match denied.reason.remedy() {
        Some(call) => answer.with("call", call),
        None => answer,
    };
    let answer = answer
        .with("operation", denied.operation)
        .with("required", &denied.required)
        .with("have", &denied.have)
        .with("rule", denied.rule);
    // Unknown callers do not get the registry revision, because it reveals how often the cluster changes.
    let is_known = !denied.reason.is_unauthenticated();
    match is_known {
        true => answer.with("registry_revision", denied.revision).status(),
        false => answer.status(),
    }
}

/// Returns the gRPC code for a refusal's reason, which may come from a newer node.
fn code_of(reason: &str) -> Code {
    match Reason::parse(reason) {
        Some(reason) => reason.refusal_code(),
        None if reason.starts_with("CERTIFICATE_") => Code::Unauthenticated,
        None => Code::FailedPrecondition,
    }
}

/// Converts a state machine refusal to a gRPC status.
#[must_use]
pub fn refusal(refusal: Refusal) -> Status {
    let code = code_of(&refusal.reason);
    let mut answer = Answer::from_text(code, refusal.reason, refusal.message).field(refusal.field);
    if let Some(after) = refusal.metadata.get(RETRY_AFTER_MS).and_then(|ms| ms.parse().ok()) {
        answer = answer.retry_after(Duration::from_millis(after));
    }
    for (key, value) in refusal.metadata.into_iter().take(METADATA_MAX) {
        answer = answer.with(&key, value);
    }
    answer.status()
}

/// Returns the error for an invalid request field.
#[must_use]
pub fn invalid(path: &str, why: impl Display) -> Status {
    let message = format!("{path}: {why}.");
    Answer::new(Code::InvalidArgument, Reason::InvalidArgument, message).field(path).status()
}

/// Returns the error for a malformed message.
#[must_use]
pub fn malformed() -> Status {
    Answer::new(
        Code::InvalidArgument,
        Reason::MalformedRequest,
        "The message cannot be decoded. Check that the client was generated from the .proto files of this server \
         version.",
    )
    .status()
}

/// Returns the error for a message that exceeds the size limit for its RPC or caller.
#[must_use]
pub fn too_large(bytes_max: usize) -> Status {
    let message = format!(
        "The message exceeds the limit of {bytes_max} bytes, before or after decompression. Send smaller requests."
    );
    Answer::new(Code::ResourceExhausted, Reason::MessageTooLarge, message)
        .with("bytes_max", bytes_max)
        .status()
}

/// Returns the not-found error. Send it only to callers who are allowed to know whether the object exists.
#[must_use]
pub fn not_found(what: &str, name: impl Display) -> Status {
    let message = format!("The {what} “{name}” was not found. Check the spelling.");
    Answer::new(Code::NotFound, Reason::NotFound, message).with("kind", what).status()
}

/// Returns the error for an internal failure. `cause` is only written to the log.
#[must_use]
pub fn internal(what: &str, cause: impl Display) -> Status {
    tracing::error!(%cause, "{what}");
    let message = format!("{what}. See the node's log for the cause, or try another node.");
    Answer::new(Code::Internal, Reason::Internal, message).status()
}

/// Returns the error for calls to a node that is not a member of a cluster, or was removed from it.
#[must_use]
pub fn not_serving(state: &rookery_consensus::State) -> Status {
    match state {
        // Only the admin socket reveals why the node is passive.
        rookery_consensus::State::Passive(_) => Answer::new(
            Code::FailedPrecondition,
            Reason::NotFormed,
            "This node does not belong to a cluster yet. A new cluster forms when all of its nodes are running; other \
             nodes need `rookery bootstrap` or `rookery join`. Run `rookery health` on this node's machine to see \
             what it is waiting for.",
        )
        .status(),
        rookery_consensus::State::Joining => stale("it is still loading the state of its cluster"),
        rookery_consensus::State::Removed => Answer::new(
            Code::Unavailable,
            Reason::NodeRemoved,
            "This node was removed from its cluster and no longer serves requests. Use another node.",
        )
        .status(),
        rookery_consensus::State::Member => stale("it cannot reach a leader"),
    }
}

fn stale(why: &str) -> Status {
    let message = format!(
        "This node cannot authorize calls: its certificate registry may be stale because {why}. Retry, or use another \
         node."
    );
    Answer::new(Code::Unavailable, Reason::AuthorizationStale, message).retry().status()
}

/// Returns the error for a deadline that passed before the cluster responded.
#[must_use]
pub fn deadline_exceeded() -> Status {
    Answer::new(
        Code::DeadlineExceeded,
        Reason::DeadlineExceeded,
        "The deadline passed before the cluster responded. A write may or may not have been applied. Retry with the \
         same request_id to apply it only once.",
    )
    .with("outcome", "unknown")
    .status()
}

/// Converts a consensus error.
#[must_use]
pub fn status(error: rookery_consensus::Error) -> Status {
    let unavailable = |reason: Reason, message: &str| {
        Answer::new(Code::Unavailable, reason, message).retry().status()
    };
    match error {
        rookery_consensus::Error::Refused(why) => refusal(*why),
        rookery_consensus::Error::Denied(why) => denied(&why),
        rookery_consensus::Error::NoLeader => unavailable(
            Reason::NoLeader,
            "The Raft group currently has no leader. Nothing was written. Retry in a moment.",
        ),
        rookery_consensus::Error::NoQuorum => unavailable(
            Reason::NoQuorum,
            "The Raft group has no quorum because too few of its nodes are reachable. Retry, or use another node.",
        ),
        rookery_consensus::Error::NotLeader => unavailable(
            Reason::NotLeader,
            "The Raft leader changed during the call. Nothing was written. Retry the call.",
        ),
        rookery_consensus::Error::Timeout => deadline_exceeded(),
        rookery_consensus::Error::Stale => stale("it cannot reach a leader"),
        rookery_consensus::Error::StaleOnFullDisk => stale("its disk is full"),
        rookery_consensus::Error::NotMember(why) => {
            not_serving(&rookery_consensus::State::Passive(why))
        }
        rookery_consensus::Error::Storage(storage::Error::Corrupt { .. }) => {
            tracing::error!(cause = %error, "call failed: a stored record cannot be authenticated");
            Answer::new(
                Code::DataLoss,
                Reason::RecordDamaged,
                "A record on this node's disk is damaged or was tampered with. Use another node. An administrator \
                 must replace this node's data folder; the node's log identifies the record.",
            )
            .status()
        }
        rookery_consensus::Error::Stopped(_) | rookery_consensus::Error::Storage(_) => {
            tracing::error!(cause = %error, "call failed: the Raft group has stopped");
            Answer::new(
                Code::Unavailable,
                Reason::NodeStopped,
                "The Raft group has stopped on this node because of an error. See the node's log for the cause, and \
                 use another node.",
            )
            .status()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_authz::ServerOperation;
    use rookery_base::names::{Thumbprint, Timestamp};
    use rookery_consensus::{Error, State};
    use tonic_types::StatusExt as _;

    use super::*;

    fn refused(reason: &str) -> Error {
        let (reason, message) = (reason.to_owned(), "What happened.".to_owned());
        Error::Refused(Box::new(Refusal { reason, message, ..Refusal::default() }))
    }

    /// Checks the code, the reason and whether a retry is advised.
    fn check(error: Error, code: Code, reason: &str, retry: bool) {
        let response = status(error);
        let details = response.get_error_details();
        let info = details.error_info().unwrap();
        assert_eq!((response.code(), info.reason.as_str()), (code, reason));
        assert_eq!(info.domain, DOMAIN);
        assert_eq!(details.retry_info().is_some(), retry, "{reason}");
        assert!(!response.message().is_empty());
        for secret in ["/var/lib", "sst", "panicked"] {
            assert!(!response.message().contains(secret), "{reason}: {}", response.message());
        }
    }

    #[test]
    fn every_error_has_its_code_and_reason() {
        let inside = "/var/lib/rookery/store/000007.sst: corrupted".to_owned();
        check(Error::NoLeader, Code::Unavailable, "NO_LEADER", true);
        check(Error::NoQuorum, Code::Unavailable, "NO_QUORUM", true);
        check(Error::NotLeader, Code::Unavailable, "NOT_LEADER", true);
        check(Error::Stale, Code::Unavailable, "AUTHORIZATION_STALE", true);
        check(Error::Timeout, Code::DeadlineExceeded, "DEADLINE_EXCEEDED", false);
        check(Error::NotMember(inside.clone()), Code::FailedPrecondition, "NOT_FORMED", false);
        check(Error::Stopped(inside.clone()), Code::Unavailable, "NODE_STOPPED", false);
        let storage = Error::Storage(storage::Error::Engine(inside));
        check(storage, Code::Unavailable, "NODE_STOPPED", false);
        let space = storage::Space {
            table: storage::Table::State,
            group: rookery_base::names::GroupId::CLUSTER,
            generation: 0,
        };
        let damaged = Error::Storage(storage::Error::Corrupt { space, why: "its tag is wrong" });
        check(damaged, Code::DataLoss, "RECORD_DAMAGED", false);
        for (reason, code) in [
            ("INVALID_ARGUMENT", Code::InvalidArgument),
            ("REQUEST_ID_REUSED", Code::InvalidArgument),
            ("ALREADY_EXISTS", Code::AlreadyExists),
            ("NAME_IN_USE", Code::AlreadyExists),
            ("NOT_FOUND", Code::NotFound),
            ("CONCURRENCY", Code::Aborted),
            ("UNIQUE_VIOLATION", Code::Aborted),
            ("INDEX_NOT_READY", Code::FailedPrecondition),
            ("DATABASE_DISABLED", Code::FailedPrecondition),
            ("NOT_FORMED", Code::FailedPrecondition),
            ("ALREADY_FORMED", Code::FailedPrecondition),
            ("NODE_ID_REUSED", Code::FailedPrecondition),
            ("SECONDARY_CERTIFICATE", Code::FailedPrecondition),
            ("CONFIRMATION_REQUIRED", Code::FailedPrecondition),
            ("LIMIT_EXCEEDED", Code::ResourceExhausted),
            ("DISK_FULL", Code::ResourceExhausted),
            ("DATABASE_FULL", Code::ResourceExhausted),
            ("ENTRY_REFUSED", Code::Internal),
            ("JOIN_TOKEN_REFUSED", Code::PermissionDenied),
            ("A_REASON_OF_TOMORROW", Code::FailedPrecondition),
        ] {
            check(refused(reason), code, reason, false);
        }
    }

    #[test]
    fn denials_from_the_edge_and_from_the_log_are_equivalent() {
        for reason in rookery_authz::DeniedReason::ALL {
            let code = match (reason.is_unauthenticated(), reason.remedy()) {
                (true, _) => Code::Unauthenticated,
                (false, Some(_)) => Code::FailedPrecondition,
                (false, None) => Code::PermissionDenied,
            };
            check(refused(reason.code()), code, reason.code(), false);
        }
        let at = Timestamp(0);
        let stranger = rookery_authz::Caller::Unknown(Thumbprint::of(b"stranger"));
        let denied = rookery_authz::decide_server(stranger, ServerOperation::ViewTopology, at, 7);
        let response = status(denied.unwrap_err().into());
        let info = response.get_error_details().error_info().unwrap().clone();
        assert_eq!(info.reason, "CERTIFICATE_UNKNOWN");
        assert!(info.metadata.contains_key("rule") && info.metadata.contains_key("required"));
        assert!(
            !info.metadata.contains_key("registry_revision"),
            "unknown callers must not see the revision"
        );
    }

    #[test]
    fn equal_errors_have_identical_bytes() {
        let denied = || {
            let mut answer =
                Answer::from_text(Code::PermissionDenied, "WHY".into(), "rule: is broken.".into())
                    .field("rule")
                    .retry_after(Duration::from_millis(1_500));
            for number in 0..12 {
                answer = answer.with(&format!("key{number}"), number);
            }
            answer.status()
        };
        let first = denied();
        for _ in 0..20 {
            assert_eq!(denied().details(), first.details());
        }
        let details = first.get_error_details();
        assert_eq!(details.error_info().unwrap().metadata.len(), 12);
        let retry = details.retry_info().unwrap().retry_delay;
        assert_eq!(retry, Some(Duration::from_millis(1_500)));
        assert_eq!(details.bad_request().unwrap().field_violations[0].description, "is broken.");
    }

    #[test]
    fn a_refusal_names_its_field_and_stays_small() {
        let mut why = Refusal {
            reason: "INVALID_ARGUMENT".into(),
            message: "x".repeat(100_000),
            field: "writes[3].json".into(),
            ..Refusal::default()
        };
        for n in 0..1_000 {
            why.metadata.insert(format!("key{n}"), "y".repeat(10_000));
        }
        let response = refusal(why);
        let details = response.get_error_details();
        assert_eq!(details.bad_request().unwrap().field_violations[0].field, "writes[3].json");
        assert_eq!(response.message().len(), MESSAGE_CHARS_MAX);
        assert_eq!(details.error_info().unwrap().metadata.len(), METADATA_MAX);
        assert!(response.details().len() < limits_of_a_header());
    }

    fn limits_of_a_header() -> usize {
        crate::limits::HEADER_LIST_BYTES_MAX as usize
    }

    #[test]
    fn node_without_a_cluster_explains_why_it_refuses_calls() {
        for (state, reason) in [
            (State::Passive("waiting for n2".into()), "NOT_FORMED"),
            (State::Joining, "AUTHORIZATION_STALE"),
            (State::Removed, "NODE_REMOVED"),
            (State::Member, "AUTHORIZATION_STALE"),
        ] {
            let response = not_serving(&state);
            assert_eq!(response.get_error_details().error_info().unwrap().reason, reason);
            assert!(!response.message().contains("n2"));
        }
    }
}
