//! Reads the indexed values of one version of a document, and charges for each pass over its JSON before it is made.

use std::borrow::Cow;

use rookery_json::{
    cost::spend,
    paths::{Conversion, Extent, Field, Kind, Path, Step, Value},
};

use crate::limits;

/// A document whose top-level members have been located. All indexes share it, so a path costs only as much as the member
/// that it starts with.
pub(super) struct Source<'a> {
    members: Vec<(Cow<'a, [u8]>, Value<'a>, Extent)>,
    /// The cost of locating the members.
    pub cost: usize,
}

impl<'a> Source<'a> {
    pub(super) fn new(json: &'a [u8]) -> Self {
        // Enough for most documents, and small enough for the allocator's fast path.
        let mut members: Vec<(Cow<'a, [u8]>, Value<'a>, Extent)> = Vec::with_capacity(12);
        members.extend(Value::new(json).measured_members());
        let items: usize = members.iter().map(|(_, _, extent)| extent.items).sum();
        let pass =
            rookery_json::cost::of_pass(Extent { bytes: json.len(), items, ..Extent::default() });
        Self { cost: pass + members.len() * limits::COST_JSON_NAME, members }
    }

    /// Charges for reading all values of a path, and returns the member that it starts with.
    pub(super) fn start(&self, path: &Path, budget: &mut usize) -> Option<Value<'a>> {
        let steps = self.members.len() + path.steps.len();
        spend(budget, limits::COST_INDEX_PATH + steps * limits::COST_INDEX_PATH_STEP)?;
        let Some(Step::Member(first)) = path.steps.first() else { return Some(Value::MISSING) };
        let found = self.members.iter().find(|(name, ..)| **name == *first.as_bytes());
        let Some((_, value, extent)) = found else { return Some(Value::MISSING) };
        // Each `[]` skips its elements once more after they have been read.
        let arrays = path.steps.iter().filter(|step| **step == Step::Elements).count();
        let steps = if arrays == 0 { 0 } else { extent.items * path.steps.len() };
        let passes = (1 + arrays) * rookery_json::cost::of_pass(*extent);
        spend(budget, passes + steps * limits::COST_INDEX_PATH_STEP).map(|()| *value)
    }

    /// Visits the values of a path. Returns `None` as soon as the budget is exhausted or `visit` returns `None`.
    pub(super) fn each(
        &self,
        path: &Path,
        budget: &mut usize,
        mut visit: impl FnMut(Value<'a>, &mut usize) -> Option<()>,
    ) -> Option<()> {
        let start = self.start(path, budget)?;
        (!path.any_from(start, |value| visit(value, budget).is_none())).then_some(())
    }
}

/// Returns the cost of encoding a value of a field as a key component.
pub(super) fn component_cost(field: &Field, kind: Kind, extent: Extent) -> usize {
    let conversion = match kind {
        Kind::Array | Kind::Object => rookery_json::cost::of_tree(extent),
        Kind::String if field.conversion == Some(Conversion::Lower) => {
            extent.bytes * limits::COST_LOWER_BYTE
        }
        Kind::Null | Kind::String | Kind::Number | Kind::False | Kind::True => 0,
    };
    limits::COST_INDEX_VALUE + extent.bytes * limits::COST_INDEX_BYTE + conversion
}
