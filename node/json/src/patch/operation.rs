//! Parses the operations of a JSON Patch (RFC 6902) and their pointers (RFC 6901).

use rookery_proto::{Reason, log::v1::Refusal, refusal::refusal_at};

use super::tree::Value;
use crate::limits;

/// One operation. It borrows from the tree of the patch (`'t`), which borrows from the text (`'a`).
pub(super) struct Operation<'t, 'a> {
    pub action: Action<'t, 'a>,
    pub path: Pointer,
}

/// The `op` of an operation, with its `value` or `from`.
pub(super) enum Action<'t, 'a> {
    Add(&'t Value<'a>),
    Remove,
    Replace(&'t Value<'a>),
    Move(Pointer),
    Copy(Pointer),
    Test(&'t Value<'a>),
}

impl Operation<'_, '_> {
    /// Returns the `from` of a move or copy.
    pub(super) fn source(&self) -> Option<&Pointer> {
        match &self.action {
            Action::Move(from) | Action::Copy(from) => Some(from),
            Action::Add(_) | Action::Remove | Action::Replace(_) | Action::Test(_) => None,
        }
    }
}

/// Parses all operations of a JSON Patch.
pub(super) fn parse_all<'t, 'a>(patch: &'t Value<'a>) -> Result<Vec<Operation<'t, 'a>>, Refusal> {
    let Value::Array(array) = patch else {
        let message = "a JSON Patch must be an array of operations";
        return Err(refusal_at(Reason::InvalidArgument, "json_patch", message));
    };
    if array.items.len() > limits::PATCH_OPERATIONS_MAX {
        let message = format!(
            "the patch has more than {} operations; split it or store the whole document",
            limits::PATCH_OPERATIONS_MAX
        );
        return Err(refusal_at(Reason::LimitExceeded, "json_patch", message));
    }
    array.items.iter().enumerate().map(|(number, item)| parse(number, &item.value)).collect()
}

/// Parses one operation. Ignores members that its `op` does not use, as the RFC requires.
fn parse<'t, 'a>(number: usize, value: &'t Value<'a>) -> Result<Operation<'t, 'a>, Refusal> {
    let Value::Object(object) = value else {
        let message = "an operation must be an object with \"op\" and \"path\"";
        return Err(refusal_at(Reason::InvalidArgument, format!("json_patch[{number}]"), message));
    };
    let invalid = |name: &str, why: &str| {
        let field = format!("json_patch[{number}].{name}");
        refusal_at(Reason::InvalidArgument, field, format!("\"{name}\" {why}"))
    };
    let member =
        |name: &str| object.member(name.as_bytes()).ok_or_else(|| invalid(name, "is required"));
    let string =
        |name: &str| member(name)?.as_string().ok_or_else(|| invalid(name, "must be a string"));
    let pointer = |name: &str| Pointer::parse(&string(name)?).map_err(|why| invalid(name, why));
    let action = match &*string("op")? {
        b"add" => Action::Add(member("value")?),
        b"remove" => Action::Remove,
        b"replace" => Action::Replace(member("value")?),
        b"move" => Action::Move(pointer("from")?),
        b"copy" => Action::Copy(pointer("from")?),
        b"test" => Action::Test(member("value")?),
        _ => return Err(invalid("op", "must be add, remove, replace, move, copy or test")),
    };
    Ok(Operation { action, path: pointer("path")? })
}

/// A valid JSON Pointer. A location has only one spelling, so pointers can be compared as text.
#[derive(PartialEq, Eq)]
pub(super) struct Pointer(String);

impl Pointer {
    fn parse(text: &[u8]) -> Result<Self, &'static str> {
        let text = String::from_utf8_lossy(text);
        if !text.is_empty() && !text.starts_with('/') {
            return Err("must be empty or start with a slash, such as \"/name\"");
        }
        if !text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1'])) {
            return Err("has an invalid escape; write ~0 for a tilde and ~1 for a slash");
        }
        Ok(Self(text.into_owned()))
    }

    /// Returns the decoded names and indexes, outermost first.
    pub(super) fn tokens(&self) -> impl DoubleEndedIterator<Item = String> {
        let tokens = self.0.strip_prefix('/').into_iter().flat_map(|rest| rest.split('/'));
        tokens.map(|token| token.replace("~1", "/").replace("~0", "~"))
    }

    /// Returns the nesting depth of the location.
    pub(super) fn depth(&self) -> usize {
        self.0.matches('/').count()
    }

    pub(super) fn is_inside(&self, other: &Self) -> bool {
        self.0.strip_prefix(&other.0).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Returns the pointer for an error message: bounded in length and without control characters.
    pub(super) fn abbreviated(&self) -> String {
        let mut characters = self.0.chars().map(|it| if it.is_control() { '\u{fffd}' } else { it });
        let start: String = characters.by_ref().take(limits::PATCH_QUOTED_PATH_CHARS_MAX).collect();
        if characters.next().is_some() { start + "..." } else { start }
    }
}
