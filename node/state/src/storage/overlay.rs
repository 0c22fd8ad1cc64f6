//! Pending changes on top of a store. This lets several log entries be applied as one batch, with each entry seeing the
//! changes made by earlier ones.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use sha2::{Digest, Sha256};

use super::{Batch, Read, Result, Space};

/// The number of vacant ranges that an overlay remembers. Every lookup searches all of them.
const VACANT_RANGES_MAX: usize = 4;

/// A keyspace with pending changes, and the resulting state hash.
///
/// The state hash is an additive multiset hash: the sum modulo 2^256 of SHA-256(key length, key, value) over all
/// records (Bellare and Micciancio 1997, AdHash). It detects replicas that diverged because of a fault. It does not
/// protect against an attacker who can choose records.
pub struct Overlay<'a> {
    base: &'a dyn Read,
    space: Space,
    pending: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    hash: StateHash,
    watched: Option<BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
    marked: Option<Savepoint>,
    /// Values of `base` that [`Overlay::get_cached`] has read.
    cached: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Ranges in which `base` has no records, oldest first. The end is exclusive.
    vacant: Vec<(Vec<u8>, Vec<u8>)>,
    usage: Cell<Usage>,
}

/// The accesses to an overlay, including those that were undone. The counts do not depend on whether a record is pending,
/// cached or stored, so replicas that batch their entries differently count the same.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of keys that were looked up.
    pub lookups: usize,
    /// Size of these keys.
    pub lookup_bytes: usize,
    /// Number of scans.
    pub scans: usize,
    /// Number of records that lookups and scans have found, except those of [`Overlay::get_cached`].
    pub read_records: usize,
    /// Size of their keys and values.
    pub read_bytes: usize,
    /// Number of records that were stored or removed.
    pub written_records: usize,
    /// Size of their keys and new values.
    pub written_bytes: usize,
    /// Size of their old values.
    pub replaced_bytes: usize,
}

/// Small records that one overlay passes to the next, so that not every run of entries reads them again.
#[derive(Default)]
pub struct Cache(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

/// The data that [`Overlay::undo`] needs to restore the marked state.
#[derive(Default)]
struct Savepoint {
    hash: StateHash,
    /// The changed keys, one after the other.
    keys: Vec<u8>,
    /// The undo log: where each key starts in `keys`, and its previous pending change, if any. Oldest first.
    before: Vec<(usize, Option<Option<Vec<u8>>>)>,
}

/// A position in the undo log.
#[derive(Clone, Copy)]
pub struct Checkpoint {
    changes: usize,
    hash: StateHash,
}

/// The sum of the hashes of all records, as little-endian words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StateHash([u64; 4]);

impl StateHash {
    /// Returns the hash of one record.
    fn of(key: &[u8], value: &[u8]) -> Self {
        let mut hasher = Sha256::new();
        hasher.update((key.len() as u64).to_le_bytes());
        hasher.update(key);
        hasher.update(value);
        Self::from_bytes(&hasher.finalize().into())
    }

    /// Adds a record.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let other = Self::of(key, value);
        let mut carry = false;
        for (word, add) in self.0.iter_mut().zip(other.0) {
            let (sum, first) = word.overflowing_add(add);
            let (sum, second) = sum.overflowing_add(u64::from(carry));
            (*word, carry) = (sum, first || second);
        }
    }

    /// Removes a record.
    pub fn remove(&mut self, key: &[u8], value: &[u8]) {
        let other = Self::of(key, value);
        let mut borrow = false;
        for (word, sub) in self.0.iter_mut().zip(other.0) {
            let (rest, first) = word.overflowing_sub(sub);
            let (rest, second) = rest.overflowing_sub(u64::from(borrow));
            (*word, borrow) = (rest, first || second);
        }
    }

    /// Returns the 32 bytes to store.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, word) in bytes.chunks_exact_mut(8).zip(self.0) {
            chunk.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    /// Restores a hash from its 32 stored bytes.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        let mut words = [0; 4];
        for (word, chunk) in words.iter_mut().zip(bytes.chunks_exact(8)) {
            *word = chunk.iter().rev().fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
        }
        Self(words)
    }
}

impl<'a> Overlay<'a> {
    /// Creates an overlay on `base`. `hash` is the current state hash of `space` in `base`.
    #[must_use]
    pub fn new(base: &'a dyn Read, space: Space, hash: StateHash) -> Self {
        Self {
            base,
            space,
            pending: BTreeMap::new(),
            hash,
            watched: None,
            marked: None,
            cached: BTreeMap::new(),
            vacant: Vec::new(),
            usage: Cell::default(),
        }
    }

    /// Starts with the cache of the previous overlay, whose batch must be the last change to the keyspace.
    #[must_use]
    pub fn with_cache(self, cache: Cache) -> Self {
        Self { cached: cache.0, ..self }
    }

    /// Returns the records that [`Overlay::get_cached`] has read, with the pending changes, unless they are too large.
    pub fn take_cache(&mut self) -> Cache {
        let mut cache = std::mem::take(&mut self.cached);
        let mut bytes = 0;
        for (key, value) in &mut cache {
            if let Some(changed) = self.pending.get(key) {
                value.clone_from(changed);
            }
            bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        }
        if bytes <= crate::limits::CARRIED_CACHE_BYTES_MAX {
            Cache(cache)
        } else {
            Cache::default()
        }
    }

    /// Returns the keyspace that the overlay changes.
    #[must_use]
    pub fn space(&self) -> Space {
        self.space
    }

    /// Returns the value of a key, including pending changes.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let value = match self.pending.get(key) {
            Some(value) => value.clone(),
            None if self.is_vacant(key) => None,
            None => self.base.get(self.space, key)?,
        };
        Ok(self.count_lookup(key, value))
    }

    /// Prepares many lookups from `first` to `last`. If the store has no records there, they need not read it. This
    /// changes neither their results nor their [`Usage`].
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    pub fn prepare_lookups(&mut self, first: Vec<u8>, last: Vec<u8>) -> Result<()> {
        let mut end = last;
        end.push(0); // The smallest key after the last one.
        if self.base.is_vacant(self.space, &first, &end)? {
            if self.vacant.len() == VACANT_RANGES_MAX {
                self.vacant.remove(0);
            }
            self.vacant.push((first, end));
        }
        Ok(())
    }

    fn is_vacant(&self, key: &[u8]) -> bool {
        self.vacant.iter().any(|(from, to)| from.as_slice() <= key && key < to.as_slice())
    }

    /// Like [`Read::ascending`], but includes pending changes. The overlay is passed to each lookup, so that it can
    /// change in between.
    pub fn ascending(&self) -> impl FnMut(&Self, &[u8]) -> Result<Option<Vec<u8>>> + use<'a> {
        let mut stored = self.base.ascending(self.space);
        move |this, key| {
            let value = this.pending.get(key).cloned().map_or_else(|| stored(key), Ok)?;
            Ok(this.count_lookup(key, value))
        }
    }

    /// Same as [`Overlay::get`], but reads the store only once per overlay. Use it for small records that most entries
    /// need.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    pub fn get_cached(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let value = match self.pending.get(key).or_else(|| self.cached.get(key)) {
            Some(value) => value.clone(),
            None => {
                let value = self.base.get(self.space, key)?;
                self.cached.insert(key.to_vec(), value.clone());
                value
            }
        };
        let value = self.count_lookup(key, value);
        // Few such records exist, and each is read from the store at most once.
        self.usage.get_mut().read_records -= usize::from(value.is_some());
        Ok(value)
    }

    fn count_lookup(&self, key: &[u8], value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        self.usage.update(|usage| Usage {
            lookups: usage.lookups + 1,
            lookup_bytes: usage.lookup_bytes + key.len(),
            ..usage
        });
        value.inspect(|value| self.count_read(key, value))
    }

    fn count_read(&self, key: &[u8], value: &[u8]) {
        self.usage.update(|usage| Usage {
            read_records: usage.read_records + 1,
            read_bytes: usage.read_bytes + key.len() + value.len(),
            ..usage
        });
    }

    /// Returns the accesses so far.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.usage.get()
    }

    /// Returns the size of all keys and values written so far, including those that were overwritten or undone.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        self.usage().written_bytes
    }

    /// Stores a value.
    ///
    /// # Errors
    /// Same as for [`Read::get`], because the old value is read to update the state hash.
    pub fn put(&mut self, key: &[u8], value: Vec<u8>) -> Result<()> {
        let old = self.get(key)?;
        self.replace(key, old.as_deref(), Some(value));
        Ok(())
    }

    /// Stores a value, or removes the key if `value` is `None`. This saves a read if the caller already knows the
    /// current value. `old` must be the value that [`Overlay::get`] returns, otherwise the state hash is wrong from
    /// then on.
    pub fn replace(&mut self, key: &[u8], old: Option<&[u8]>, value: Option<Vec<u8>>) {
        if let Some(old) = old {
            self.hash.remove(key, old);
            self.usage.get_mut().replaced_bytes += old.len();
        }
        if let Some(value) = &value {
            self.hash.add(key, value);
        }
        self.note(key, old);
        self.set(key, value);
    }

    /// Removes a key. Returns true if it existed.
    ///
    /// # Errors
    /// Same as for [`Read::get`].
    pub fn delete(&mut self, key: &[u8]) -> Result<bool> {
        let Some(old) = self.get(key)? else { return Ok(false) };
        self.replace(key, Some(&old), None);
        Ok(true)
    }

    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        let usage = self.usage.get_mut();
        usage.written_records += 1;
        usage.written_bytes += key.len() + value.as_ref().map_or(0, Vec::len);
        let before = self.pending.insert(key.to_vec(), value);
        if let Some(marked) = &mut self.marked {
            marked.before.push((marked.keys.len(), before));
            marked.keys.extend_from_slice(key);
        }
    }

    /// Marks the current state, so that [`Overlay::undo`] can restore it.
    pub fn mark(&mut self) {
        let marked = self.marked.get_or_insert_default();
        marked.hash = self.hash;
        marked.keys.clear();
        marked.before.clear();
    }

    /// Reverts all changes since the last [`Overlay::mark`], and stops the recording that [`Overlay::watch`] started.
    /// The mark stays in place, so later changes can be reverted too.
    pub fn undo(&mut self) {
        let Some(marked) = &self.marked else { return };
        self.undo_to(Checkpoint { changes: 0, hash: marked.hash });
        self.watched = None;
    }

    /// Returns the current position after the last [`Overlay::mark`], for [`Overlay::undo_to`].
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        let changes = self.marked.as_ref().map_or(0, |marked| marked.before.len());
        Checkpoint { changes, hash: self.hash }
    }

    /// Reverts the changes since a checkpoint. The mark must not have moved in between.
    pub fn undo_to(&mut self, checkpoint: Checkpoint) {
        let Some(marked) = &mut self.marked else { return };
        for (start, before) in marked.before.drain(checkpoint.changes..).rev() {
            let key = marked.keys[start..].to_vec();
            marked.keys.truncate(start);
            match before {
                Some(value) => drop(self.pending.insert(key, value)),
                None => drop(self.pending.remove(&key)),
            }
        }
        self.hash = checkpoint.hash;
    }

    /// Starts recording the original value of every key that is changed.
    pub fn watch(&mut self) {
        self.watched = Some(BTreeMap::new());
    }

    /// Stops the recording that [`Overlay::watch`] started. Returns the changed keys with their original values, or
    /// `None` for keys that did not exist.
    #[must_use]
    pub fn watched(&mut self) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        self.watched.take().unwrap_or_default()
    }

    fn note(&mut self, key: &[u8], old: Option<&[u8]>) {
        if let Some(watched) = &mut self.watched {
            watched.entry(key.to_vec()).or_insert_with(|| old.map(<[u8]>::to_vec));
        }
    }

    /// Calls `visit` for each record from `from` to `to`, including pending changes, in ascending order, until it
    /// returns `Break`.
    ///
    /// # Errors
    /// Same as for [`Read::scan`].
    pub fn scan(
        &self,
        from: &[u8],
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
    ) -> Result<()> {
        self.usage.update(|usage| Usage { scans: usage.scans + 1, ..usage });
        let mut visit = |key: &[u8], value: Vec<u8>| {
            self.count_read(key, &value);
            visit(key, value)
        };
        scan_merged(self.base, self.space, &self.pending, from, to, &mut visit)
    }

    /// Returns the state hash, including pending changes.
    #[must_use]
    pub fn hash(&self) -> StateHash {
        self.hash
    }

    /// Returns the pending changes as a batch.
    #[must_use]
    pub fn into_batch(self) -> Batch {
        let mut batch = Batch { changes: Vec::with_capacity(self.pending.len() + 1) }; // With the applied position.
        for (key, value) in self.pending {
            match value {
                Some(value) => batch.put(self.space, key, value),
                None => batch.delete(self.space, key),
            }
        }
        batch
    }

    /// Returns a view of the keyspace with the pending changes, which stay in memory. `base` must be the base of this
    /// overlay.
    #[must_use]
    pub fn into_view(self, base: Arc<dyn Read>) -> Arc<dyn Read> {
        Arc::new(PendingView { base, space: self.space, pending: self.pending })
    }
}

/// Scans a keyspace as if `changes` had been written to it.
fn scan_merged(
    base: &dyn Read,
    space: Space,
    changes: &BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    from: &[u8],
    to: Bound<&[u8]>,
    visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
) -> Result<()> {
    let range = (Bound::Included(from), to);
    let mut pending = changes.range::<[u8], _>(range).peekable();
    let mut broke = false;
    base.scan(space, from, to, &mut |key, value| {
        while let Some((pending_key, pending_value)) =
            pending.next_if(|(pending_key, _)| pending_key.as_slice() < key)
        {
            if let Some(value) = pending_value
                && visit(pending_key, value.clone()).is_break()
            {
                broke = true;
                return ControlFlow::Break(());
            }
        }
        let flow = match pending.next_if(|(pending_key, _)| pending_key.as_slice() == key) {
            Some((_, None)) => ControlFlow::Continue(()),
            Some((_, Some(value))) => visit(key, value.clone()),
            None => visit(key, value),
        };
        broke = flow.is_break();
        flow
    })?;
    if broke {
        return Ok(());
    }
    for (key, value) in pending {
        if let Some(value) = value
            && visit(key, value.clone()).is_break()
        {
            break;
        }
    }
    Ok(())
}

/// A store with changes to one keyspace that are never written.
struct PendingView {
    base: Arc<dyn Read>,
    space: Space,
    pending: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Read for PendingView {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.pending.get(key).filter(|_| space == self.space) {
            Some(value) => Ok(value.clone()),
            None => self.base.get(space, key),
        }
    }

    fn scan(
        &self,
        space: Space,
        from: &[u8],
        to: Bound<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
    ) -> Result<()> {
        let is_empty = matches!(to, Bound::Included(to) | Bound::Excluded(to) if to < from);
        if space != self.space || is_empty {
            return self.base.scan(space, from, to, visit);
        }
        scan_merged(&*self.base, space, &self.pending, from, to, visit)
    }

    /// Scans the whole keyspace. Only Raft logs need this method to be fast.
    fn last(&self, space: Space) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let mut last = None;
        self.scan(space, &[], Bound::Unbounded, &mut |key, value| {
            last = Some((key.to_vec(), value));
            ControlFlow::Continue(())
        })?;
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_base::names::GroupId;

    use super::*;
    use crate::storage::{Change, Table};

    const SPACE: Space = Space { table: Table::State, group: GroupId(1), generation: 0 };

    #[test]
    fn a_carried_cache_includes_the_changes_of_its_overlay() {
        let (base, empty) = (Base::of(&[("a", "old"), ("b", "old"), ("c", "old")]), Base::of(&[]));
        let mut first = Overlay::new(&base, SPACE, StateHash::default());
        [b"a", b"b", b"c"].into_iter().for_each(|key| drop(first.get_cached(key).unwrap()));
        first.put(b"a", b"new".to_vec()).unwrap();
        first.delete(b"b").unwrap();
        let mut next = Overlay::new(&empty, SPACE, first.hash()).with_cache(first.take_cache());
        let values = [b"a", b"b", b"c"].map(|key| next.get_cached(key).unwrap());
        assert_eq!(values, [Some(b"new".to_vec()), None, Some(b"old".to_vec())]);
    }

    /// A store with a single keyspace.
    struct Base(BTreeMap<Vec<u8>, Vec<u8>>);

    impl Base {
        fn of(records: &[(&str, &str)]) -> Self {
            Self(records.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect())
        }
    }

    impl Read for Base {
        fn get(&self, _: Space, key: &[u8]) -> Result<Option<Vec<u8>>> {
            Ok(self.0.get(key).cloned())
        }

        fn scan(
            &self,
            _: Space,
            from: &[u8],
            to: Bound<&[u8]>,
            visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
        ) -> Result<()> {
            for (key, value) in self.0.range::<[u8], _>((Bound::Included(from), to)) {
                if visit(key, value.clone()).is_break() {
                    break;
                }
            }
            Ok(())
        }

        fn last(&self, _: Space) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
            Ok(self.0.last_key_value().map(|(key, value)| (key.clone(), value.clone())))
        }
    }

    fn hash_of(records: &[(&str, &str)]) -> StateHash {
        let mut hash = StateHash::default();
        for (key, value) in records {
            hash.add(key.as_bytes(), value.as_bytes());
        }
        hash
    }

    fn scanned(overlay: &Overlay<'_>, from: &str, to: Bound<&[u8]>, most: usize) -> Vec<String> {
        let mut seen = Vec::new();
        overlay
            .scan(from.as_bytes(), to, &mut |key, value| {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                seen.push(format!("{}={}", text(key), text(&value)));
                if seen.len() == most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })
            .unwrap();
        seen
    }

    #[test]
    fn a_scan_merges_the_store_and_the_pending_changes() {
        let base = Base::of(&[("b", "1"), ("d", "1"), ("f", "1"), ("h", "1")]);
        let mut overlay = Overlay::new(&base, SPACE, StateHash::default());
        for key in ["a", "c", "d", "i"] {
            overlay.put(key.as_bytes(), b"2".to_vec()).unwrap();
        }
        assert!(overlay.delete(b"f").unwrap());
        assert!(!overlay.delete(b"f").unwrap());
        assert!(!overlay.delete(b"none").unwrap());
        overlay.put(b"e", b"2".to_vec()).unwrap();
        assert!(overlay.delete(b"e").unwrap());
        let whole = ["a=2", "b=1", "c=2", "d=2", "h=1", "i=2"];
        for (from, to, most, expected) in [
            ("", Bound::Unbounded, 99, &whole[..]),
            ("b", Bound::Excluded(b"d".as_slice()), 99, &whole[1..3]),
            ("b", Bound::Included(b"d".as_slice()), 99, &whole[1..4]),
            ("e", Bound::Unbounded, 99, &whole[4..]),
            ("j", Bound::Unbounded, 99, &[]),
            ("", Bound::Unbounded, 1, &whole[..1]),
            ("", Bound::Unbounded, 2, &whole[..2]),
            ("", Bound::Unbounded, 4, &whole[..4]),
            ("i", Bound::Unbounded, 1, &whole[5..]),
        ] {
            assert_eq!(scanned(&overlay, from, to, most), expected, "{from} {to:?} {most}");
        }
        assert_eq!(overlay.get(b"d").unwrap(), Some(b"2".to_vec()));
        assert_eq!(overlay.get(b"f").unwrap(), None);
        assert_eq!(overlay.get(b"h").unwrap(), Some(b"1".to_vec()));
        let batch = overlay.into_batch();
        assert_eq!(batch.changes.len(), 6);
        assert!(batch.changes.contains(&Change::Delete(SPACE, b"f".to_vec())));
        assert!(batch.changes.contains(&Change::Put(SPACE, b"d".to_vec(), b"2".to_vec())));
    }

    #[test]
    fn usage_does_not_depend_on_where_records_are() {
        let (empty, stored) = (Base::of(&[]), Base::of(&[("a", "1"), ("b", "22")]));
        let mut pending = Overlay::new(&empty, SPACE, StateHash::default());
        for (key, value) in [("a", "1"), ("b", "22"), ("c", "gone")] {
            pending.put(key.as_bytes(), value.into()).unwrap();
        }
        pending.delete(b"c").unwrap();
        pending.usage.take();
        for mut overlay in [pending, Overlay::new(&stored, SPACE, StateHash::default())] {
            overlay.get_cached(b"a").unwrap();
            overlay.get_cached(b"a").unwrap();
            overlay.ascending()(&overlay, b"c").unwrap();
            scanned(&overlay, "", Bound::Unbounded, 9);
            overlay.put(b"b", b"333".to_vec()).unwrap();
            let expected = Usage {
                lookups: 4,
                lookup_bytes: 4,
                scans: 1,
                read_records: 3,
                read_bytes: 12,
                written_records: 1,
                written_bytes: 4,
                replaced_bytes: 2,
            };
            assert_eq!(overlay.usage(), expected);
        }
    }

    #[test]
    fn state_hash_depends_only_on_the_final_records() {
        let end = [("a", "1"), ("b", "2"), ("c", "3")];
        let empty = Base::of(&[]);
        let mut straight = Overlay::new(&empty, SPACE, StateHash::default());
        for (key, value) in end {
            straight.put(key.as_bytes(), value.into()).unwrap();
        }
        let start = [("b", "old"), ("z", "gone")];
        let base = Base::of(&start);
        let mut detour = Overlay::new(&base, SPACE, hash_of(&start));
        for (key, value) in [("c", "9"), ("c", "3"), ("b", "2"), ("y", "x"), ("a", "1")] {
            detour.put(key.as_bytes(), value.into()).unwrap();
        }
        assert!(detour.delete(b"z").unwrap() && detour.delete(b"y").unwrap());
        assert_eq!(straight.hash(), detour.hash());
        assert_eq!(straight.hash(), hash_of(&end));
        assert_ne!(straight.hash(), hash_of(&end[..2]));
        assert_ne!(hash_of(&[("ab", "c")]), hash_of(&[("a", "bc")]));
    }

    #[test]
    fn the_state_hash_carries_and_borrows_across_all_words() {
        let records: Vec<_> = (0..2_000_u32).map(u32::to_be_bytes).collect();
        let mut hash = StateHash::default();
        records.iter().for_each(|record| hash.add(record, b"value"));
        assert_ne!(hash, StateHash::default());
        let mut reverse = StateHash::default();
        records.iter().rev().for_each(|record| reverse.add(record, b"value"));
        assert_eq!(hash, reverse);
        assert_eq!(StateHash::from_bytes(&hash.to_bytes()), hash);
        records.iter().for_each(|record| hash.remove(record, b"value"));
        assert_eq!(hash, StateHash::default());
    }
}
