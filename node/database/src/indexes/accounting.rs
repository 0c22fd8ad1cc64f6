//! Counts index entries towards the size limit of the database.
//!
//! Only indexes whose build started with command version 3 or later count. The size of older ones is unknown, so removing
//! their entries must not subtract anything.

use rookery_state::results::{Error, OPERATIONS_COMMAND_VERSION};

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
    pub(super) fn apply(self, context: &mut Context<'_, '_>, index_id: u32) -> Result<(), Error> {
        if !is_counted(context, index_id) {
            return Ok(());
        }
        context.sizes.others.add(Size { documents: 0, bytes: self.added })?;
        context.sizes.others.remove(Size { documents: 0, bytes: self.removed })
    }
}

/// Counts a new index, and all later ones, if every node supports that.
pub(super) fn start_counting(context: &mut Context<'_, '_>, index_id: u32) {
    if context.version >= OPERATIONS_COMMAND_VERSION {
        context.settings.0.first_counted_index_id.get_or_insert(index_id);
    }
}

/// Returns whether a build must stop because the database has reached its size limit.
pub(super) fn is_out_of_space(context: &Context<'_, '_>, index_id: u32) -> Result<bool, Error> {
    let max = context.size_bytes_max;
    Ok(max != 0 && is_counted(context, index_id) && sizes::counted_bytes(&*context.state)? >= max)
}

fn is_counted(context: &Context<'_, '_>, index_id: u32) -> bool {
    context.settings.0.first_counted_index_id.is_some_and(|first| first <= index_id)
}
