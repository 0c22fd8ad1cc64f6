//! The log indexes that recoveries have skipped. A cursor with such an index has seen changes that were lost.

use std::ops::ControlFlow;

use rookery_state::{
    results::Error,
    storage::{self, Overlay},
};

use crate::records::{Prefix, Records};

/// Records that the log continues at the index `next` after the index `last`.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn record_gap(state: &mut Overlay<'_>, last: u64, next: u64) -> storage::Result<()> {
    state.put(&Prefix::Gap.key(last.to_be_bytes()), next.to_be_bytes().to_vec())
}

/// Returns whether a recovery has skipped an index.
pub(super) fn is_skipped(state: &impl Records, index: u64) -> Result<bool, Error> {
    let (prefix, index) = (Prefix::Gap.key(""), index.to_be_bytes());
    let key = Prefix::Gap.key(index);
    let is_outside = state.each(&prefix, &prefix, |last, next| {
        let is_inside = last < key.as_slice() && index.as_slice() < next.as_slice();
        Ok(if is_inside { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(!is_outside)
}

#[cfg(test)]
mod tests {
    use rookery_state::results::testing::Memory;

    use super::*;

    #[test]
    fn only_indexes_within_a_gap_are_skipped() {
        Memory::default().batch(7, |state| {
            record_gap(state, 10, 300).unwrap();
            record_gap(state, 305, 600).unwrap();
            let indexes = [0, 10, 11, 299, 300, 305, 306, 600].into_iter();
            let skipped: Vec<u64> =
                indexes.filter(|it| is_skipped(&*state, *it).unwrap()).collect();
            assert_eq!(skipped, [11, 299, 306]);
        });
    }
}
