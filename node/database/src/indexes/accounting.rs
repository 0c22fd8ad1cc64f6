//! Counts index entries towards the size limit of the database.

use rookery_state::results::Error;

use crate::{Size, context::Context, limits, sizes};

/// The counted size of the records that were added to and removed from one index.
#[derive(Default)]
pub(super) struct SizeChange {
    added: u64,
    removed: u64,
}

impl SizeChange {
    /// Accounts for a record whose value changes from `old` to `new`.
    pub(super) fn record(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let size =
            |value: &[u8]| (key.len() + value.len()) as u64 + limits::INDEX_ENTRY_OVERHEAD_BYTES;
        self.removed += old.map_or(0, size);
        self.added += new.map_or(0, size);
    }

    /// Applies the change to the size of the database.
    pub(super) fn apply(self, context: &mut Context<'_, '_>) -> Result<(), Error> {
        context.sizes.others.add(Size { documents: 0, bytes: self.added })?;
        context.sizes.others.remove(Size { documents: 0, bytes: self.removed })
    }
}

/// Returns whether a build must stop because the database has reached its size limit.
pub(super) fn is_out_of_space(context: &Context<'_, '_>) -> Result<bool, Error> {
    let max = context.size_bytes_max;
    Ok(max != 0 && sizes::counted_bytes(&*context.state)? >= max)
}
