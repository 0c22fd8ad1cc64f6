//! Looks up ascending keys by stepping an iterator, which costs a fraction of a point lookup.
//!
//! A seek costs more than a point lookup, because it cannot use the filters. If the keys turn out to be far apart, the
//! cursor therefore falls back to point lookups.

use rocksdb::{DB, DBRawIteratorWithThreadMode, ReadOptions};

use super::{ReaderGuard, Result, Source, Space, column_family, engine, full_key};

/// The number of steps that take about as long as one seek.
const STEPS_PER_SEEK: usize = 8;
/// Reading this many bytes of a record that is not needed counts as one more step.
const BYTES_PER_STEP: usize = 4_096;
/// The number of steps that a cursor may waste before it falls back. Each lookup without a seek earns one back.
const CREDIT_MAX: usize = 32 * STEPS_PER_SEEK;

pub(super) struct Cursor<'a, S> {
    source: &'a S,
    space: Space,
    /// Created on first use. Always at the first key that is not less than `last_key`.
    iterator: Option<DBRawIteratorWithThreadMode<'a, DB>>,
    last_key: Vec<u8>,
    credit: usize,
    _reading: ReaderGuard<'a>,
}

impl<'a, S: Source> Cursor<'a, S> {
    pub(super) fn new(source: &'a S, space: Space) -> Self {
        let _reading = ReaderGuard::begin(&source.inner().readers);
        Self { source, space, iterator: None, last_key: Vec::new(), credit: CREDIT_MAX, _reading }
    }

    pub(super) fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let (inner, wanted) = (self.source.inner(), full_key(self.space, key));
        if self.credit == 0 || wanted < self.last_key {
            return super::get(self.source, self.space, key);
        }
        let iterator = match &mut self.iterator {
            Some(iterator) => {
                let is_behind = |it: &DBRawIteratorWithThreadMode<'_, DB>| {
                    it.key().is_some_and(|key| key < wanted.as_slice())
                };
                if is_behind(iterator) {
                    iterator.next();
                }
                self.credit = if is_behind(iterator) {
                    let wasted_bytes = iterator.value().map_or(0, <[u8]>::len);
                    iterator.seek(&wanted);
                    self.credit.saturating_sub(STEPS_PER_SEEK + wasted_bytes / BYTES_PER_STEP)
                } else {
                    (self.credit + 1).min(CREDIT_MAX)
                };
                iterator
            }
            None => {
                let handle = column_family(&inner.database, self.space.table.name())?;
                let mut options = ReadOptions::default();
                options.set_prefix_same_as_start(true);
                let iterator = self.iterator.insert(self.source.iterator(&handle, options));
                iterator.seek(&wanted);
                iterator
            }
        };
        self.last_key = wanted;
        match iterator.item() {
            Some((key, sealed)) if key == self.last_key => {
                inner.open(self.space, key, sealed).map(Some)
            }
            Some(_) => Ok(None),
            None => iterator.status().map(|()| None).map_err(|error| engine(&error)),
        }
    }
}
