//! Finds out with one seek that a range has no records, which saves a lookup for each new key in it.

use rocksdb::{ErrorKind, ReadOptions};

use super::{Result, Source, Space, column_family, engine, full_key};

/// The search ends after this many deleted or overwritten records. A range can have any number of them.
const SKIPPED_RECORDS_MAX: u64 = 8;

pub(super) fn is_vacant(
    source: &impl Source,
    space: Space,
    from: &[u8],
    to: &[u8],
) -> Result<bool> {
    if to <= from {
        return Ok(true);
    }
    let handle = column_family(&source.inner().database, space.table.name())?;
    let mut options = ReadOptions::default();
    options.set_prefix_same_as_start(true);
    options.set_iterate_upper_bound(full_key(space, to));
    options.set_max_skippable_internal_keys(SKIPPED_RECORDS_MAX);
    let mut iterator = source.iterator(&handle, options);
    iterator.seek(full_key(space, from));
    match iterator.status() {
        Ok(()) => Ok(!iterator.valid()),
        Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
        Err(error) => Err(engine(&error)),
    }
}

#[cfg(test)]
mod tests {
    use rookery_state::storage::{Batch, Durability, Read as _, Store as _};

    use crate::rocks::tests::{A, B, Data, put, state};

    #[test]
    fn a_range_with_a_record_is_never_vacant() {
        let data = Data::new();
        let rocks = data.open();
        let mut batch = Batch::default();
        (100..200).for_each(|key: u8| batch.delete(state(A), [key]));
        rocks.write(batch, Durability::Buffered).unwrap();
        put(&rocks, state(A), &[10], b"");
        put(&rocks, state(A), &[200], b"");
        put(&rocks, state(B), &[20], b"");
        for is_flushed in [false, true] {
            for (from, to, expected) in [
                (0, 10, true),
                (0, 11, false),
                (10, 11, false),
                (11, 100, true),
                (100, 201, false),
                (201, 255, true),
            ] {
                let is_vacant = rocks.is_vacant(state(A), &[from], &[to]).unwrap();
                assert_eq!(is_vacant, expected, "{from} to {to}, flushed: {is_flushed}");
            }
            rocks.flush().unwrap();
        }
    }
}
