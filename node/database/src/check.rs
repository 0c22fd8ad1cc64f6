//! Field validation and refusals that commands and reads share.

use rookery_base::names::{CollectionName, DocumentId};
use rookery_json::InvalidJson;
use rookery_proto::{
    Reason,
    log::v1::Refusal,
    refusal::{JSON_OFFSET, JSON_PROBLEM, refusal, refusal_at, with},
};

use crate::limits;

pub(super) fn invalid(field: &str, why: impl ToString) -> Refusal {
    refusal_at(Reason::InvalidArgument, field, why.to_string())
}

pub(super) fn over_limit(field: &str, why: impl ToString) -> Refusal {
    refusal_at(Reason::LimitExceeded, field, why.to_string())
}

pub(super) fn document_not_found() -> Refusal {
    refusal(Reason::NotFound, "no document with this ID exists in the database")
}

/// Prefixes a refusal's field path with the list element that it refers to, such as `rules[2]`.
pub(super) fn within(list: &str, index: usize, refusal: Refusal) -> Refusal {
    let separator = if refusal.field.is_empty() { "" } else { "." };
    Refusal { field: format!("{list}[{index}]{separator}{}", refusal.field), ..refusal }
}

/// Parses the ID of one specific document, as opposed to a prefix for a generated ID.
pub(super) fn document_id(field: &str, id: &str) -> Result<DocumentId, Refusal> {
    if id.ends_with('/') {
        let why =
            "the ID must not end in `/`; only a put accepts such an ID, and appends a number to it";
        return Err(invalid(field, why));
    }
    DocumentId::parse(id).map_err(|why| invalid(field, why))
}

/// Validates a value key, a counter name or an ID prefix. `what` names it in the error message.
pub(super) fn name(field: &str, what: &str, text: &str, bytes_max: usize) -> Result<(), Refusal> {
    if text.len() > bytes_max {
        return Err(over_limit(
            field,
            format!("the {what} must not be longer than {bytes_max} bytes"),
        ));
    }
    if text.is_empty() || text.chars().any(char::is_control) {
        return Err(invalid(
            field,
            format!("the {what} must not be empty or contain control characters"),
        ));
    }
    Ok(())
}

/// Validates the prefix filter of a list.
pub(super) fn prefix(prefix: &str) -> Result<(), Refusal> {
    length("prefix", prefix, limits::DOCUMENT_ID_BYTES_MAX)
}

pub(super) fn etag(field: &str, etag: &str) -> Result<(), Refusal> {
    length(field, etag, limits::ETAG_BYTES_MAX)
}

fn length(field: &str, text: &str, bytes_max: usize) -> Result<(), Refusal> {
    if text.len() > bytes_max {
        return Err(invalid(field, format!("must not be longer than {bytes_max} bytes")));
    }
    Ok(())
}

pub(super) fn collection(name: &str) -> Result<(), Refusal> {
    CollectionName::parse(name).map(drop).map_err(|why| invalid("collection", why))
}

pub(super) fn time(field: &str, unix_ms: i64) -> Result<(), Refusal> {
    if unix_ms < 0 {
        return Err(invalid(field, "the time must not be negative; use 0 for no time"));
    }
    Ok(())
}

pub(super) fn document(field: &str, bytes: &[u8]) -> Result<(), Refusal> {
    rookery_json::validate(bytes).map_err(|error| invalid_json(field, &error))
}

pub(super) fn invalid_json(field: &str, error: &InvalidJson) -> Refusal {
    let refusal =
        if error.rule.is_limit() { over_limit(field, error) } else { invalid(field, error) };
    with(with(refusal, JSON_OFFSET, error.offset), JSON_PROBLEM, error.rule)
}
