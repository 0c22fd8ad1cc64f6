//! Tracks the size of a group's applied log entries to the nearest MiB, so that compaction can limit the log in bytes.

use std::collections::VecDeque;

const MIB: usize = 1024 * 1024;

/// The sizes of the entries that were applied since the group started and are not purged yet.
#[derive(Debug)]
pub struct LogSizes {
    /// The applied index at startup. The sizes of the entries up to here are unknown.
    start: u64,
    /// The indexes of the entries at which the cumulative size reached each whole MiB, in ascending order.
    marks: VecDeque<u64>,
    /// Bytes since the last mark.
    remainder: usize,
}

impl LogSizes {
    pub fn new(start: u64) -> Self {
        Self { start, marks: VecDeque::new(), remainder: 0 }
    }

    /// Records an applied entry.
    pub fn add(&mut self, index: u64, bytes: usize) {
        let bytes = self.remainder + bytes;
        self.marks.extend(std::iter::repeat_n(index, bytes / MIB));
        self.remainder = bytes % MIB;
    }

    /// Forgets the entries up to and including `purged`.
    pub fn forget(&mut self, purged: u64) {
        self.marks.drain(..self.mib_up_to(purged));
    }

    /// Returns the size of the entries after `index`.
    pub(crate) fn mib_after(&self, index: u64) -> usize {
        self.marks.len() - self.mib_up_to(index)
    }

    /// Returns how many entries fit into `mib`, counting back from `last`. Entries of unknown size count as empty.
    pub(crate) fn entries_within(&self, last: u64, mib: usize) -> u64 {
        let excess = self.mib_up_to(last).checked_sub(mib.saturating_add(1));
        excess.and_then(|at| self.marks.get(at)).map_or(u64::MAX, |index| last - index)
    }

    /// Same as [`Self::entries_within`], but excludes entries of unknown size once the log has grown by a MiB.
    /// Otherwise the log could grow with every restart.
    pub(crate) fn known_entries_within(&self, last: u64, mib: usize) -> u64 {
        let known = if self.marks.is_empty() { u64::MAX } else { last.saturating_sub(self.start) };
        self.entries_within(last, mib).min(known)
    }

    fn mib_up_to(&self, index: u64) -> usize {
        self.marks.partition_point(|mark| *mark <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_converted_to_entry_counts() {
        let mut sizes = LogSizes::new(100);
        assert_eq!(sizes.known_entries_within(100, 1), u64::MAX);
        (101..=140).for_each(|index| sizes.add(index, MIB / 4));
        sizes.add(141, 8 * MIB);
        assert_eq!([0, 120, 140, 141].map(|index| sizes.mib_after(index)), [18, 13, 8, 0]);
        assert_eq!([4, 8, 10, 18].map(|mib| sizes.entries_within(141, mib)), [0, 1, 9, u64::MAX]);
        assert_eq!(sizes.entries_within(120, 2), 8);
        assert_eq!(sizes.known_entries_within(141, 18), 41);
        sizes.forget(120);
        assert_eq!(sizes.mib_after(0), 13);
    }
}
