//! Looks up many keys without an allocation for each.
//!
//! Ascending keys are found by stepping an iterator, which costs a fraction of a point lookup. A seek costs more than a
//! point lookup, because it cannot use the filters. If the keys turn out to be far apart, the cursor therefore falls back
//! to point lookups.

use std::sync::Arc;

use rocksdb::{BoundColumnFamily, DB, DBRawIteratorWithThreadMode, ReadOptions};
use rookery_crypto::OpenBuffer;
use rookery_state::storage::{Cursor, KeyOrder, Result, Space};

use super::{ReaderGuard, Source, column_family, engine, prefix};
use crate::counts;

/// The number of steps that take about as long as one seek.
const STEPS_PER_SEEK: usize = 8;
/// Reading this many bytes of a record that is not needed counts as one more step.
const BYTES_PER_STEP: usize = 4_096;
/// The number of steps that a cursor may waste before it falls back. Each lookup without a seek earns one back.
const CREDIT_MAX: usize = 32 * STEPS_PER_SEEK;

pub(super) struct StoreCursor<'a, S> {
    source: &'a S,
    space: Space,
    /// Found on first use.
    handle: Option<Arc<BoundColumnFamily<'a>>>,
    /// Created on first use. Always at the first key that is not less than `last_key`.
    iterator: Option<DBRawIteratorWithThreadMode<'a, DB>>,
    /// The complete key of the current lookup.
    wanted: Vec<u8>,
    last_key: Vec<u8>,
    credit: usize,
    buffer: OpenBuffer,
    _reading: ReaderGuard<'a>,
}

impl<'a, S: Source> StoreCursor<'a, S> {
    pub(super) fn new(source: &'a S, space: Space, order: KeyOrder) -> Self {
        Self {
            source,
            space,
            handle: None,
            iterator: None,
            wanted: Vec::new(),
            last_key: Vec::new(),
            credit: if order == KeyOrder::Ascending { CREDIT_MAX } else { 0 },
            buffer: OpenBuffer::default(),
            _reading: ReaderGuard::begin(&source.inner().readers),
        }
    }
}

impl<'a, S: Source> Cursor for StoreCursor<'a, S> {
    fn get(&mut self, key: &[u8]) -> Result<Option<&[u8]>> {
        let source: &'a S = self.source;
        let (inner, space) = (source.inner(), self.space);
        let handle: &Arc<BoundColumnFamily<'a>> = match &mut self.handle {
            Some(handle) => handle,
            None => self.handle.insert(column_family(&inner.database, space.table.name())?),
        };
        self.wanted.clear();
        self.wanted.extend_from_slice(&prefix(space));
        self.wanted.extend_from_slice(key);
        let wanted = self.wanted.as_slice();
        if self.credit == 0 || wanted < self.last_key.as_slice() {
            counts::READS.add();
            let found = source.pinned(handle, wanted).map_err(|error| engine(&error))?;
            let Some(sealed) = found else { return Ok(None) };
            return inner.open_into(space, wanted, &sealed, &mut self.buffer).map(Some);
        }
        let iterator = match &mut self.iterator {
            Some(iterator) => {
                let is_behind = |it: &DBRawIteratorWithThreadMode<'_, DB>| {
                    it.key().is_some_and(|key| key < wanted)
                };
                if is_behind(iterator) {
                    iterator.next();
                }
                self.credit = if is_behind(iterator) {
                    let wasted_bytes = iterator.value().map_or(0, <[u8]>::len);
                    iterator.seek(wanted);
                    self.credit.saturating_sub(STEPS_PER_SEEK + wasted_bytes / BYTES_PER_STEP)
                } else {
                    (self.credit + 1).min(CREDIT_MAX)
                };
                iterator
            }
            None => {
                let mut options = ReadOptions::default();
                options.set_prefix_same_as_start(true);
                let iterator = self.iterator.insert(source.iterator(handle, options));
                iterator.seek(wanted);
                iterator
            }
        };
        std::mem::swap(&mut self.last_key, &mut self.wanted);
        match iterator.item() {
            Some((key, sealed)) if key == self.last_key => {
                inner.open_into(space, key, sealed, &mut self.buffer).map(Some)
            }
            Some(_) => Ok(None),
            None => iterator.status().map(|()| None).map_err(|error| engine(&error)),
        }
    }
}
