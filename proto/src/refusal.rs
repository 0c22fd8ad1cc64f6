//! Constructors for refusals, the replies to commands that were not applied.

use crate::{Reason, log::v1::Refusal};

/// The metadata key for the position of the refused write in its batch, starting at 0.
pub const WRITE_INDEX: &str = "write_index";
/// The metadata key for the byte offset of an error in invalid JSON.
pub const JSON_OFFSET: &str = "offset";
/// The metadata key for the description of an error in invalid JSON, without its position.
pub const JSON_PROBLEM: &str = "problem";
/// The metadata key that marks a file that only a partial import accepts.
pub const INCOMPLETE_FILE: &str = "incomplete_file";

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

/// Attributes a refusal to the write at `index` of a batch, in its field path and its metadata.
pub fn in_write(index: usize, refusal: Refusal) -> Refusal {
    let separator = if refusal.field.is_empty() { "" } else { "." };
    let field = format!("writes[{index}]{separator}{}", refusal.field);
    with(Refusal { field, ..refusal }, WRITE_INDEX, index)
}

/// Returns the index that [`in_write`] added.
pub fn write_index(refusal: &Refusal) -> Option<usize> {
    refusal.metadata.get(WRITE_INDEX)?.parse().ok()
}

/// Undoes [`in_write`]. A refusal of a whole batch is returned unchanged.
pub fn without_write(mut refusal: Refusal) -> Refusal {
    if let Some(index) = refusal.metadata.remove(WRITE_INDEX)
        && let Some(rest) = refusal.field.strip_prefix(&format!("writes[{index}]"))
    {
        refusal.field = rest.trim_start_matches('.').to_owned();
    }
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_of_a_write_can_be_read_and_removed() {
        for (field, expected) in [("", "writes[12]"), ("json_patch[3]", "writes[12].json_patch[3]")]
        {
            let original = refusal_at(Reason::InvalidArgument, field, "why");
            assert_eq!(write_index(&original), None);
            assert_eq!(without_write(original.clone()), original);
            let attributed = in_write(12, original.clone());
            assert_eq!((attributed.field.as_str(), write_index(&attributed)), (expected, Some(12)));
            assert_eq!(without_write(attributed), original);
        }
    }
}
