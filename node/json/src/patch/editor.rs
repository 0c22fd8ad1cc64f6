//! Edits the tree of a document while enforcing the document limits and the work budget.
//!
//! The size of the document is updated incrementally, so an operation is charged only for the values that it touches.

use rookery_proto::Reason;

use super::{
    compare,
    operation::{Action, Operation, Pointer},
    tree::{Container, Item, Size, Value},
};
use crate::{Rule, limits};

/// Why a valid patch cannot be applied to a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    #[error("the path does not exist in the document")]
    MissingPath,
    #[error("the source path does not exist in the document")]
    MissingSource,
    #[error("the document has a different value than the test expects")]
    Test,
    #[error("the result must be a JSON object")]
    NotAnObject,
    #[error("the root cannot be removed; delete the document instead")]
    RemoveRoot,
    #[error("a value cannot be moved into itself")]
    MoveIntoItself,
    #[error("after this change, {0}")]
    Limit(Rule),
    #[error(
        "the patches of this request need more processing than one request may take; split the request"
    )]
    Budget,
}

impl Failure {
    pub(super) fn reason(self) -> Reason {
        match self {
            Self::MissingPath
            | Self::MissingSource
            | Self::NotAnObject
            | Self::RemoveRoot
            | Self::MoveIntoItself => Reason::PatchFailed,
            Self::Test => Reason::PatchTestFailed,
            Self::Limit(_) | Self::Budget => Reason::LimitExceeded,
        }
    }
}

/// The remaining work budget.
struct PatchBudget<'b>(&'b mut usize);

impl PatchBudget<'_> {
    fn charge(&mut self, cost: usize) -> Result<(), Failure> {
        crate::cost::spend(self.0, cost).ok_or(Failure::Budget)
    }

    /// Measures a value, and charges for visiting its members.
    fn measure(&mut self, value: &Value<'_>) -> Result<Size, Failure> {
        let size = value.size();
        self.charge(size.members * limits::COST_JSON_ITEM)?;
        Ok(size)
    }

    /// Like `measure`, but also charges for copying or comparing the value.
    fn read(&mut self, value: &Value<'_>) -> Result<Size, Failure> {
        let size = self.measure(value)?;
        self.charge(size.bytes * limits::COST_TREE_BYTE + size.members * limits::COST_TREE_ITEM)?;
        Ok(size)
    }

    fn shift(&mut self, items: usize) -> Result<(), Failure> {
        self.charge(items / limits::SHIFTS_PER_COST)
    }
}

/// A document that is being patched. After a failure it must be discarded.
pub(super) struct Editor<'a, 'b> {
    root: Item<'a>,
    /// Length of the root value, without the whitespace around it.
    bytes: usize,
    members: usize,
    budget: PatchBudget<'b>,
}

impl<'a, 'b> Editor<'a, 'b> {
    /// Starts editing. The caller has paid for parsing and writing the document.
    pub(super) fn new(root: Item<'a>, budget: &'b mut usize) -> Self {
        let Size { bytes, members, .. } = root.value.size();
        Self { root, bytes, members, budget: PatchBudget(budget) }
    }

    /// Applies one operation of a JSON Patch.
    pub(super) fn apply(&mut self, operation: &Operation<'_, 'a>) -> Result<(), Failure> {
        let path = &operation.path;
        for pointer in operation.source().into_iter().chain([path]) {
            let steps = pointer.depth().min(limits::DOCUMENT_DEPTH_MAX);
            self.budget.charge(steps * limits::COST_POINTER_STEP)?;
        }
        match &operation.action {
            Action::Add(value) => self.add(path, Value::clone(value))?,
            Action::Remove => drop(self.remove(path)?),
            Action::Replace(value) => self.replace(path, Value::clone(value))?,
            Action::Move(from) => {
                resolve(&mut self.root, from.tokens()).ok_or(Failure::MissingSource)?;
                if path.is_inside(from) {
                    return Err(Failure::MoveIntoItself);
                }
                if path != from {
                    let value = self.remove(from)?;
                    self.add(path, value)?;
                }
            }
            Action::Copy(from) => {
                let value = resolve(&mut self.root, from.tokens()).ok_or(Failure::MissingSource)?;
                self.budget.read(value)?;
                let copy = value.clone();
                self.add(path, copy)?;
            }
            Action::Test(expected) => {
                let value = resolve(&mut self.root, path.tokens()).ok_or(Failure::MissingPath)?;
                self.budget.read(value)?;
                if !compare::are_equal(value, expected) {
                    return Err(Failure::Test);
                }
            }
        }
        self.check_limits()
    }

    /// Applies a merge patch. The result is never deeper than the deeper input, so its depth needs no check.
    pub(super) fn merge(&mut self, patch: Value<'a>) -> Result<(), Failure> {
        let (Value::Object(root), Value::Object(patch)) = (&mut self.root.value, patch) else {
            return Err(Failure::NotAnObject);
        };
        root.merge(patch);
        let size = self.root.value.size();
        (self.bytes, self.members) = (size.bytes, size.members);
        self.check_limits()
    }

    /// Returns the text of the document.
    pub(super) fn finish(mut self) -> Result<Vec<u8>, Failure> {
        let bytes = self.bytes + self.root.overhead_bytes();
        self.budget.charge(bytes)?;
        let mut text = Vec::with_capacity(bytes);
        self.root.write(&mut text);
        debug_assert_eq!((text.len(), self.root.value.size().members), (bytes, self.members));
        Ok(text)
    }

    fn add(&mut self, path: &Pointer, value: Value<'a>) -> Result<(), Failure> {
        let mut tokens = path.tokens();
        let Some(last) = tokens.next_back() else { return self.replace(path, value) };
        let (items, index, item) = match resolve(&mut self.root, tokens) {
            Some(Value::Object(object)) => {
                let Err(index) = object.find(last.as_bytes()) else {
                    return self.replace(path, value);
                };
                if last.len() > limits::MEMBER_NAME_BYTES_MAX {
                    return Err(Failure::Limit(Rule::NameLength));
                }
                let member = object.new_member(last.into_bytes().into(), value);
                (&mut object.items, index, member)
            }
            Some(Value::Array(array)) => {
                let end = array.items.len();
                let index = if last == "-" { Some(end) } else { parse_index(&last) };
                let index = index.filter(|index| *index <= end).ok_or(Failure::MissingPath)?;
                (&mut array.items, index, Item::element(value))
            }
            Some(Value::Scalar(_)) | None => return Err(Failure::MissingPath),
        };
        let size = self.budget.measure(&item.value)?;
        check_depth(path, size)?;
        self.budget.shift(items.len() - index)?;
        let comma = usize::from(!items.is_empty());
        self.bytes += comma + item.overhead_bytes() + size.bytes;
        self.members += 1 + size.members;
        items.insert(index, Box::new(item));
        Ok(())
    }

    fn remove(&mut self, path: &Pointer) -> Result<Value<'a>, Failure> {
        let mut tokens = path.tokens();
        let last = tokens.next_back().ok_or(Failure::RemoveRoot)?;
        let parent = resolve(&mut self.root, tokens).ok_or(Failure::MissingPath)?;
        let (container, index) = locate(parent, &last).ok_or(Failure::MissingPath)?;
        self.budget.shift(container.items.len() - index)?;
        let item = container.items.remove(index);
        let size = self.budget.measure(&item.value)?;
        let comma = usize::from(!container.items.is_empty());
        self.bytes -= comma + item.overhead_bytes() + size.bytes;
        self.members -= 1 + size.members;
        Ok(item.value)
    }

    fn replace(&mut self, path: &Pointer, value: Value<'a>) -> Result<(), Failure> {
        let target = resolve(&mut self.root, path.tokens()).ok_or(Failure::MissingPath)?;
        let (old, new) = (self.budget.measure(target)?, self.budget.measure(&value)?);
        check_depth(path, new)?;
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.members = self.members - old.members + new.members;
        *target = value;
        Ok(())
    }

    fn check_limits(&self) -> Result<(), Failure> {
        if !matches!(self.root.value, Value::Object(_)) {
            return Err(Failure::NotAnObject);
        }
        if self.bytes + self.root.overhead_bytes() > limits::DOCUMENT_BYTES_MAX {
            return Err(Failure::Limit(Rule::Size));
        }
        if self.members > limits::DOCUMENT_MEMBERS_MAX {
            return Err(Failure::Limit(Rule::Members));
        }
        Ok(())
    }
}

fn check_depth(path: &Pointer, size: Size) -> Result<(), Failure> {
    if path.depth() + size.depth > limits::DOCUMENT_DEPTH_MAX {
        return Err(Failure::Limit(Rule::Depth));
    }
    Ok(())
}

/// Returns the value that the tokens of a pointer lead to.
fn resolve<'t, 'a>(
    root: &'t mut Item<'a>,
    mut tokens: impl Iterator<Item = String>,
) -> Option<&'t mut Value<'a>> {
    tokens.try_fold(&mut root.value, |parent, token| {
        let (container, index) = locate(parent, &token)?;
        Some(&mut container.items[index].value)
    })
}

/// Returns the container and the index of an existing member or element.
fn locate<'t, 'a>(
    parent: &'t mut Value<'a>,
    token: &str,
) -> Option<(&'t mut Container<'a>, usize)> {
    let (index, container) = match parent {
        Value::Scalar(_) => return None,
        Value::Array(array) => (parse_index(token)?, array),
        Value::Object(object) => (object.find(token.as_bytes()).ok()?, object),
    };
    (index < container.items.len()).then_some((container, index))
}

/// Parses an array index. RFC 6901 allows neither a sign nor leading zeros.
fn parse_index(token: &str) -> Option<usize> {
    token.parse().ok().filter(|_| token == "0" || !token.starts_with(['0', '+']))
}
