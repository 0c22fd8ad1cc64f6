//! Tracks active readers, so that a data key is destroyed only when no reader can still see a record that is sealed
//! with it.
//!
//! A view or a scan sees the records as they were when it began, even if they have been resealed with a newer key
//! since. Each reader gets a number when it begins. Before a key rotation destroys the older key, it waits for all
//! readers that started before it last checked the records.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// The sequence numbers of the active readers.
#[derive(Default)]
pub(super) struct Readers {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next: u64,
    open: BTreeSet<u64>,
}

impl Readers {
    /// Adds a reader and returns its number. Must be called before the reader sees any data.
    pub(super) fn enter(&self) -> u64 {
        let mut state = self.state.lock();
        let number = state.next;
        state.next += 1;
        state.open.insert(number);
        number
    }

    /// Removes a reader.
    pub(super) fn leave(&self, number: u64) {
        self.state.lock().open.remove(&number);
    }

    /// Returns the number that the next reader will get.
    pub(super) fn next(&self) -> u64 {
        self.state.lock().next
    }

    /// Returns how many active readers started before reader `number`.
    pub(super) fn before(&self, number: u64) -> usize {
        self.state.lock().open.range(..number).count()
    }
}

/// An active reader. It is removed from the list when this value is dropped.
pub(super) struct ReaderGuard<'a> {
    readers: &'a Readers,
    number: u64,
}

impl<'a> ReaderGuard<'a> {
    pub(super) fn begin(readers: &'a Readers) -> Self {
        Self { readers, number: readers.enter() }
    }
}

impl Drop for ReaderGuard<'_> {
    fn drop(&mut self) {
        self.readers.leave(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_only_for_earlier_readers() {
        let readers = Readers::default();
        let first = ReaderGuard::begin(&readers);
        let line = readers.next();
        let second = readers.enter();
        assert_eq!(readers.before(line), 1);
        drop(first);
        assert_eq!((readers.before(line), readers.before(readers.next())), (0, 1));
        readers.leave(second);
        assert_eq!(readers.before(readers.next()), 0);
    }
}
