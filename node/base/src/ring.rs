//! A bounded buffer of recent items, which any number of readers follow with their own cursors.

use std::{collections::VecDeque, sync::Arc};

/// The newest items of a sequence. Writers never wait for readers: the oldest items are dropped instead.
pub struct Ring<T> {
    /// The items and their sizes in bytes, oldest first.
    items: VecDeque<(Arc<T>, usize)>,
    bytes: usize,
    end: Cursor,
    items_max: usize,
    bytes_max: usize,
}

/// A position in a [`Ring`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// A random number that identifies the ring, so that a reader notices a restart.
    pub ring: u64,
    /// The number of items that were added before this position.
    pub added: u64,
    /// The number of items that were skipped before this position.
    pub skipped: u64,
}

/// The items after a cursor.
pub struct Unread<T> {
    /// The items, oldest first.
    pub items: Vec<Arc<T>>,
    /// The number of items since the cursor that were skipped or have been dropped.
    pub left_out: u64,
    end: Cursor,
}

impl<T> Ring<T> {
    /// Creates an empty ring.
    #[must_use]
    pub fn new(items_max: usize, bytes_max: usize) -> Self {
        let end = Cursor { ring: uuid::Uuid::new_v4().as_u64_pair().0, added: 0, skipped: 0 };
        Self { items: VecDeque::new(), bytes: 0, end, items_max, bytes_max }
    }

    /// Adds an item that takes `bytes` of memory.
    pub fn push(&mut self, item: T, bytes: usize) {
        self.items.push_back((Arc::new(item), bytes));
        self.bytes += bytes;
        self.end.added += 1;
        while (self.items.len() > self.items_max || self.bytes > self.bytes_max)
            && let Some((_, dropped)) = self.items.pop_front()
        {
            self.bytes -= dropped;
        }
    }

    /// Counts an item that is not stored.
    pub fn skip(&mut self) {
        self.end.skipped += 1;
    }

    /// Returns the position after the newest item.
    #[must_use]
    pub fn end(&self) -> Cursor {
        self.end
    }

    /// Returns the items after a cursor, or all items. The cursor of another ring counts as the start of this one.
    #[must_use]
    pub fn after(&self, cursor: Option<Cursor>) -> Unread<T> {
        let dropped = self.end.added - self.items.len() as u64;
        let (added, skipped) = match cursor {
            None => (dropped, self.end.skipped),
            Some(cursor) if cursor.ring == self.end.ring => (cursor.added, cursor.skipped),
            Some(_) => (0, 0),
        };
        let read = usize::try_from(added.saturating_sub(dropped)).unwrap_or(usize::MAX);
        Unread {
            items: self.items.iter().skip(read).map(|(item, _)| item.clone()).collect(),
            left_out: dropped.saturating_sub(added) + self.end.skipped.saturating_sub(skipped),
            end: self.end,
        }
    }
}

impl<T> Unread<T> {
    /// Returns the position after the first `count` items.
    #[must_use]
    pub fn cursor_after(&self, count: usize) -> Cursor {
        let rest = self.items.len().saturating_sub(count) as u64;
        Cursor { added: self.end.added.saturating_sub(rest), ..self.end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(ring: &Ring<u32>, cursor: Option<Cursor>) -> (Vec<u32>, u64) {
        let unread = ring.after(cursor);
        (unread.items.iter().map(|item| **item).collect(), unread.left_out)
    }

    #[test]
    fn readers_get_each_item_once_and_learn_how_many_they_missed() {
        let mut ring = Ring::new(3, 100);
        let start = ring.end();
        for item in 1..=5 {
            ring.push(item, 10);
        }
        ring.skip();
        assert_eq!(read(&ring, None), (vec![3, 4, 5], 0));
        assert_eq!(read(&ring, Some(start)), (vec![3, 4, 5], 3));
        let middle = ring.after(Some(start)).cursor_after(1);
        assert_eq!(read(&ring, Some(middle)), (vec![4, 5], 0));
        assert_eq!(read(&ring, Some(ring.end())), (vec![], 0));

        ring.push(6, 85);
        assert_eq!(read(&ring, Some(middle)), (vec![5, 6], 1), "the size is limited too");
        let before_restart = Cursor { ring: !start.ring, ..ring.end() };
        assert_eq!(read(&ring, Some(before_restart)), (vec![5, 6], 5));
        let forged = Cursor { added: u64::MAX, skipped: u64::MAX, ..start };
        assert_eq!(read(&ring, Some(forged)), (vec![], 0));
    }
}
