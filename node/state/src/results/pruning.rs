//! Counts the size of the kept results, and deletes those that have expired or exceed the size limit.

use std::ops::{Bound, ControlFlow};

use rookery_base::names::Timestamp;

use super::{
    Error, KeptResult, ORDERED_RESULT, RESULT_BY_TIME, decode, has_time_key, is_past, millis,
    result_key, time_key,
};
use crate::{
    limits,
    storage::{Overlay, Read, Space},
};

const LEDGER: &[u8] = &[0x73];
/// Holds a key that no time key precedes. Scans start there, so they skip few tombstones of the storage engine.
pub(super) const TIME_FLOOR: &[u8] = &[0x74];

/// Returns the size limit for the results of a database with this size limit. 0 means no limit.
pub fn bytes_max(size_bytes_max: u64) -> u64 {
    if size_bytes_max == 0 { 0 } else { size_bytes_max.max(limits::RESULTS_BYTES_ALLOWED_MIN) }
}

/// Returns the size to which [`bytes_max`] applies.
pub fn counted_bytes(read: &dyn Read, space: Space) -> Result<u64, Error> {
    Ok(Ledger::decode(read.get(space, LEDGER)?)?.bytes)
}

/// The size of all results and the pruning cursor. They share a record, so that a write needs only one lookup.
pub(super) struct Ledger {
    bytes: u64,
    /// All results before this key have a time key.
    cursor: Vec<u8>,
}

impl Ledger {
    pub(super) fn load(state: &mut Overlay<'_>) -> Result<Self, Error> {
        Self::decode(state.get_cached(LEDGER)?)
    }

    fn decode(record: Option<Vec<u8>>) -> Result<Self, Error> {
        let Some(record) = record else {
            return Ok(Self { bytes: 0, cursor: vec![ORDERED_RESULT] });
        };
        let (bytes, cursor) = record
            .split_first_chunk()
            .ok_or_else(|| Error::corrupt("size of the results", "the record is too short"))?;
        Ok(Self { bytes: u64::from_be_bytes(*bytes), cursor: cursor.to_vec() })
    }

    pub(super) fn save(&self, state: &mut Overlay<'_>) -> Result<(), Error> {
        let old = state.get_cached(LEDGER)?;
        let new = [self.bytes.to_be_bytes().as_slice(), &self.cursor].concat();
        state.replace(LEDGER, old.as_deref(), Some(new));
        Ok(())
    }

    pub(super) fn add(&mut self, record: &[u8]) {
        self.bytes = self.bytes.saturating_add(size_of_result(record));
    }

    /// Moves the cursor back to a new result. This is needed if the leader's clock has jumped back.
    pub(super) fn rewind_to(&mut self, key: Vec<u8>) {
        if key < self.cursor {
            self.cursor = key;
        }
    }

    /// Deletes a result and its time key. They are always written together, so the time key need not be read.
    pub(super) fn discard(
        &mut self,
        state: &mut Overlay<'_>,
        id: &[u8],
        record: &[u8],
    ) -> Result<(), Error> {
        let kept = decode(record)?;
        if has_time_key(id, &kept) {
            state.replace(&time_key(kept.expires_unix_ms, id), Some(&[]), None);
        }
        state.replace(&result_key(id), Some(record), None);
        self.bytes = self.bytes.saturating_sub(size_of_result(record));
        Ok(())
    }
}

/// Stores a time key. It is below the floor only if the leader's clock has jumped back, or results were evicted.
pub(super) fn add_time_key(state: &mut Overlay<'_>, key: Vec<u8>) -> Result<(), Error> {
    state.replace(&key, None, Some(Vec::new()));
    if let Some(floor) = state.get_cached(TIME_FLOOR)?.filter(|floor| key < *floor) {
        state.replace(TIME_FLOOR, Some(&floor), Some(key));
    }
    Ok(())
}

fn size_of_result(record: &[u8]) -> u64 {
    record.len() as u64 + limits::RESULT_OVERHEAD_BYTES
}

/// Deletes expired results, but only at every `limits::RESULTS_PRUNED_EVERY`th log index. Its scans would cost more than
/// applying a small entry.
pub(super) fn prune(state: &mut Overlay<'_>, index: u64, now: Timestamp) -> Result<(), Error> {
    if !index.is_multiple_of(limits::RESULTS_PRUNED_EVERY) {
        return Ok(());
    }
    let mut pass = Pass {
        ledger: Ledger::load(state)?,
        visits_max: limits::RESULTS_PRUNED_MAX,
        target_bytes: 0,
        may_discard: &|kept| is_past(kept, index, now),
    };
    pass.by_id(state, now.0.saturating_sub(millis(limits::WRITE_RESULT_KEPT)))?;
    pass.by_time(state, i64::MIN, now.0)?;
    pass.ledger.save(state)
}

/// Evicts old results if they have reached `bytes_max`. Returns whether another result may be stored.
pub(super) fn make_room(
    state: &mut Overlay<'_>,
    now: Timestamp,
    bytes_max: u64,
) -> Result<bool, Error> {
    let ledger = Ledger::load(state)?;
    if bytes_max == 0 || ledger.bytes < bytes_max {
        return Ok(true);
    }
    let mut pass = Pass {
        target_bytes: ledger.bytes.saturating_sub(limits::RESULTS_EVICTED_BYTES),
        ledger,
        visits_max: (limits::RESULTS_EVICTED_BYTES / limits::RESULT_OVERHEAD_BYTES) as usize,
        may_discard: &|_| true,
    };
    let (hour, day) = (millis(limits::WRITE_RESULT_KEPT), millis(limits::REQUEST_RESULT_KEPT));
    let newest = now.0.saturating_sub(millis(limits::RESULT_KEPT_MIN));
    pass.by_id(state, newest)?;
    pass.by_time(state, i64::MIN, newest.saturating_add(hour))?;
    // Results that are kept for a day go last, because bulk inserts and imports need them to resume.
    pass.by_time(state, now.0.saturating_add(hour + 1), newest.saturating_add(day))?;
    pass.ledger.save(state)?;
    // After the limit was lowered, it is enough that the results shrink.
    Ok(pass.ledger.bytes < bytes_max || pass.is_done())
}

/// A bounded pass over the oldest results.
struct Pass<'a> {
    ledger: Ledger,
    /// How many results one scan may visit.
    visits_max: usize,
    /// The pass ends when the results have shrunk to this size.
    target_bytes: u64,
    may_discard: &'a dyn Fn(&KeptResult) -> bool,
}

impl Pass<'_> {
    fn is_done(&self) -> bool {
        self.ledger.bytes <= self.target_bytes
    }

    /// Deletes results without a time key that were stored before `unix_ms`, and advances the cursor.
    fn by_id(&mut self, state: &mut Overlay<'_>, unix_ms: i64) -> Result<(), Error> {
        let id_time = unix_ms.saturating_sub(millis(limits::REQUEST_ID_SKEW_MAX));
        let [_, _, time @ ..] = id_time.clamp(0, (1 << 48) - 1).to_be_bytes();
        let to = [&[ORDERED_RESULT], time.as_slice()].concat();
        for (mut key, record) in self.scan(state, &self.ledger.cursor, &to)? {
            let (id, kept) = (key.get(1..).unwrap_or_default(), decode(&record)?);
            if !has_time_key(id, &kept) {
                if self.is_done() || !(self.may_discard)(&kept) {
                    break;
                }
                self.ledger.discard(state, id, &record)?;
            }
            key.push(0); // The smallest key after this one.
            self.ledger.cursor = key;
        }
        Ok(())
    }

    /// Deletes results with a time key that expire in this period.
    fn by_time(&mut self, state: &mut Overlay<'_>, from: i64, to: i64) -> Result<(), Error> {
        let floor = state.get_cached(TIME_FLOOR)?;
        let start = time_key(from, &[]).max(floor.clone().unwrap_or_default());
        let keys = self.scan(state, &start, &time_key(to, &[]))?;
        if let Some((first, _)) = keys.first().filter(|_| from == i64::MIN) {
            state.replace(TIME_FLOOR, floor.as_deref(), Some(first.clone()));
        }
        for (key, _) in keys {
            if self.is_done() {
                break;
            }
            let id = key.strip_prefix(&[RESULT_BY_TIME]).and_then(|rest| rest.get(8..));
            let id = id.unwrap_or_default();
            let missing = || Error::corrupt("request result", "only its time key exists");
            let record = state.get(&result_key(id))?.ok_or_else(missing)?;
            // If a leader's clock was far behind, a recent result looks expired. It is kept until enough entries have
            // followed. This may delay the deletion of later results.
            if (self.may_discard)(&decode(&record)?) {
                self.ledger.discard(state, id, &record)?;
            }
        }
        Ok(())
    }

    fn scan(&self, state: &Overlay<'_>, from: &[u8], to: &[u8]) -> Result<Vec<Record>, Error> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        if from >= to || self.is_done() {
            return Ok(records);
        }
        state.scan(from, Bound::Excluded(to), &mut |key, value| {
            bytes += value.len();
            records.push((key.to_vec(), value));
            if records.len() < self.visits_max && bytes < limits::DUE_BYTES_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok(records)
    }
}

/// A key and its value.
type Record = (Vec<u8>, Vec<u8>);
