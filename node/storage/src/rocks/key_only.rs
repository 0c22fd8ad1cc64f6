//! Recognises the records that are stored without a seal, because their content is in their key (ADR 62).

use rookery_base::names::GroupId;
use rookery_state::storage::{Batch, Change, KEY_ONLY_PREFIXES, Space, Table};

use super::PREFIX_BYTES;

/// An index entry stores the length of the document ID in its key. Every sealed value is longer than this.
const VALUE_BYTES_MAX: usize = 2;

/// Returns whether a value is stored as it is. `value` is either the content or the stored bytes.
pub(super) fn is_key_only(space: Space, full_key: &[u8], value: &[u8]) -> bool {
    needs_no_seal(space, full_key.get(PREFIX_BYTES..).unwrap_or_default(), value)
}

/// Returns the number of values in a batch that must be sealed.
pub(super) fn sealed_count(batch: &Batch) -> usize {
    let is_sealed = |change: &&Change| matches!(change, Change::Put(space, key, value) if !needs_no_seal(*space, key, value));
    batch.changes.iter().filter(is_sealed).count()
}

fn needs_no_seal(space: Space, key: &[u8], value: &[u8]) -> bool {
    value.len() <= VALUE_BYTES_MAX
        && space.table == Table::State
        && space.group != GroupId::CLUSTER
        && key.first().is_some_and(|kind| KEY_ONLY_PREFIXES.contains(kind))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_crypto::SEAL_OVERHEAD_BYTES;
    use rookery_state::storage::{Error, KeyOrder, Read as _};

    use super::*;
    use crate::{
        OldKeyUsage, Step, Walk,
        rocks::{
            full_key,
            tests::{A, Data, put, space, state},
        },
    };

    #[test]
    fn only_collection_lists_and_index_entries_have_no_seal() {
        let cases: [(Space, &[u8], &[u8], bool); 7] = [
            (state(A), b"\x11list", b"", false),
            (state(A), b"\x23entry", b"\0\x05", false),
            (state(A), b"\x23long", b"abc", true),
            (state(A), b"\x10document", b"", true),
            (state(A), b"", b"", true),
            (state(GroupId::CLUSTER), b"\x11list", b"", true),
            (space(Table::Raft, A, 0), b"\x11list", b"", true),
        ];
        let data = Data::new();
        let rocks = data.open();
        for (space, key, value, _) in cases {
            put(&rocks, space, key, value);
            assert_eq!(rocks.get(space, key).unwrap().as_deref(), Some(value));
            assert_eq!(rocks.cursor(space, KeyOrder::Ascending).get(key).unwrap(), Some(value));
        }
        drop(rocks);
        data.edit(|database| {
            for (space, key, value, is_sealed) in cases {
                let (handle, key) =
                    (database.cf_handle(space.table.name()).unwrap(), full_key(space, key));
                let stored = database.get_cf(&handle, &key).unwrap().unwrap();
                assert_eq!(
                    stored.len(),
                    value.len() + usize::from(is_sealed) * SEAL_OVERHEAD_BYTES
                );
                database.put_cf(&handle, &key, value).unwrap();
            }
        });
        let rocks = data.open();
        for (space, key, _, is_sealed) in cases {
            let is_refused = matches!(rocks.get(space, key), Err(Error::Corrupt { .. }));
            assert_eq!(is_refused, is_sealed, "a value without its seal: {space:?} {key:?}");
        }
    }

    #[test]
    fn rotation_and_verification_accept_records_without_a_seal() {
        let data = Data::new();
        let rocks = data.open();
        put(&rocks, state(A), b"\x10document", b"content");
        put(&rocks, state(A), b"\x11list", b"");
        rocks.rotate_key(A).unwrap();
        assert_eq!(rocks.older_records(A).unwrap(), OldKeyUsage::By(1));
        let mut walk = Walk::default();
        while rocks.reseal_step(A, &mut walk).unwrap() != Step::Finished {}
        assert!(matches!(rocks.older_records(A).unwrap(), OldKeyUsage::ByNone(_)));
        drop(rocks);
        let found = crate::verify(&data.folder, &data.keyring()).unwrap();
        assert_eq!(found.records[&("state", A)], 2);
    }
}
