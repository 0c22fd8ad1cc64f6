//! Applies a JSON Patch (RFC 6902) or a merge patch (RFC 7396) to a document, and compares two documents.
//!
//! Members that a patch does not touch keep their bytes, order and whitespace. A new member is added at the end of its
//! object, and its value keeps the bytes that it has in the patch.
//!
//! **Invariant:** results, refusals and the work charged to the budget are replicated state. They must not depend on
//! the platform or on the version of a library.

mod compare;
mod editor;
mod operation;
#[cfg(test)]
mod tests;
pub mod tree;

use rookery_proto::{
    Reason,
    document::v1::patch::Change,
    log::v1::Refusal,
    refusal::{refusal, refusal_at, with},
};

use self::{
    editor::{Editor, Failure},
    operation::Operation,
    tree::Item,
};
use crate::{InvalidJson, limits};

/// Checks the syntax and the limits of a patch.
///
/// # Errors
/// Returns a refusal that names the invalid field, such as `json_patch[3].path`.
pub fn check(change: &Change) -> Result<(), Refusal> {
    let text = validate_patch(change)?;
    match change {
        Change::JsonPatch(_) => operation::parse_all(&tree::parse(text).value).map(drop),
        Change::MergePatch(_) => Ok(()),
    }
}

/// Returns the cost of parsing a patch, which may be invalid.
pub fn parse_cost(change: &Change) -> usize {
    let (Change::JsonPatch(text) | Change::MergePatch(text)) = change;
    crate::cost::of_tree(crate::cost::measure(text))
}

/// Returns the patched document, and subtracts the cost from `budget`.
///
/// # Errors
/// In addition to the refusals of [`check`]:
/// - `PATCH_TEST_FAILED` if a `test` finds a different value.
/// - `PATCH_FAILED` if the patch cannot be applied to this document.
/// - `LIMIT_EXCEEDED` if the budget is exhausted, or if the document exceeds a limit after any operation.
pub fn apply(change: &Change, json: &[u8], budget: &mut usize) -> Result<Vec<u8>, Refusal> {
    let refuse = |failure: Failure| {
        let message = format!("the patch cannot be applied: {failure}");
        refusal_at(failure.reason(), field(change), message)
    };
    let parse_cost = parse_cost(change) + crate::cost::of_tree(crate::cost::measure(json));
    crate::cost::spend(budget, parse_cost).ok_or_else(|| refuse(Failure::Budget))?;
    let patch = tree::parse(validate_patch(change)?).value;
    let mut editor = Editor::new(parse_document(json)?, budget);
    match change {
        Change::JsonPatch(_) => {
            for (number, operation) in operation::parse_all(&patch)?.iter().enumerate() {
                let result = editor.apply(operation);
                result.map_err(|failure| operation_refusal(number, operation, failure))?;
            }
        }
        Change::MergePatch(_) => editor.merge(patch).map_err(refuse)?,
    }
    editor.finish().map_err(refuse)
}

/// Returns a JSON Patch that turns `old` into `new`, ignoring whitespace and the order of members. Arrays are compared
/// by index. If the patch would exceed `limits::DIFF_BYTES_MAX`, it replaces the whole document instead.
///
/// # Errors
/// Fails if either argument is not a valid document.
pub fn diff(old: &[u8], new: &[u8]) -> Result<Vec<u8>, Refusal> {
    let patch = compare::diff(&parse_document(old)?.value, &parse_document(new)?.value);
    let replace_root = || [br#"[{"op":"replace","path":"","value":"#, new, b"}]"].concat();
    Ok(patch.unwrap_or_else(replace_root))
}

/// Returns `preferred` with the members that only `other` has, at every level of nested objects. Returns `None` if either
/// argument or the result is not a valid document.
pub fn union(preferred: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let mut root = parse_document(preferred).ok()?;
    root.value.add_missing(parse_document(other).ok()?.value);
    let mut text = Vec::new();
    root.write(&mut text);
    crate::validate(&text).is_ok().then_some(text)
}

fn field(change: &Change) -> &'static str {
    match change {
        Change::JsonPatch(_) => "json_patch",
        Change::MergePatch(_) => "merge_patch",
    }
}

/// Returns the text of a patch if it is valid JSON.
fn validate_patch(change: &Change) -> Result<&[u8], Refusal> {
    // A JSON Patch wraps each value in an array and an object.
    let (text, wrapper_depth) = match change {
        Change::JsonPatch(text) => (text, 2),
        Change::MergePatch(text) => (text, 0),
    };
    if text.len() > limits::PATCH_BYTES_MAX {
        let message = format!(
            "the patch is larger than {} bytes; split it or store the whole document",
            limits::PATCH_BYTES_MAX
        );
        return Err(refusal_at(Reason::LimitExceeded, field(change), message));
    }
    crate::validate_wrapped(text, wrapper_depth).map_err(|error: InvalidJson| {
        let reason =
            if error.rule.is_limit() { Reason::LimitExceeded } else { Reason::InvalidArgument };
        with(refusal_at(reason, field(change), error.to_string()), "offset", error.offset)
    })?;
    Ok(text)
}

fn parse_document(text: &[u8]) -> Result<Item<'_>, Refusal> {
    crate::validate(text).map_err(|error| {
        refusal(Reason::PatchFailed, format!("the stored document is malformed: {error}"))
    })?;
    Ok(tree::parse(text))
}

fn operation_refusal(number: usize, operation: &Operation<'_, '_>, failure: Failure) -> Refusal {
    let (member, pointer) = match operation.source() {
        Some(from) if failure == Failure::MissingSource => (".from", from),
        _ if failure == Failure::MissingPath => (".path", &operation.path),
        _ => ("", &operation.path),
    };
    let path = pointer.abbreviated();
    let message = format!("operation {number} of the patch failed at \"{path}\": {failure}");
    let refusal = refusal_at(failure.reason(), format!("json_patch[{number}]{member}"), message);
    with(with(refusal, "operation", number), "path", path)
}
