//! Constructors for refusals, the replies to commands that were not applied.

use crate::{Reason, log::v1::Refusal};

/// Returns a refusal with a stable reason code and a human-readable message.
pub fn refusal(reason: Reason, message: impl Into<String>) -> Refusal {
    Refusal { reason: reason.to_string(), message: message.into(), ..Refusal::default() }
}

/// Returns a refusal that names the invalid field.
pub fn refusal_at(reason: Reason, field: impl Into<String>, message: impl Into<String>) -> Refusal {
    Refusal { field: field.into(), ..refusal(reason, message) }
}

/// Adds metadata to a refusal.
pub fn with(mut refusal: Refusal, key: &str, value: impl ToString) -> Refusal {
    refusal.metadata.insert(key.to_owned(), value.to_string());
    refusal
}
