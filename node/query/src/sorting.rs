//! Sorts rows in memory, in the same order as an index.

use std::collections::BTreeMap;

use rookery_database::indexes::keys;

use super::{
    Result,
    evaluate::Scope,
    meter::{ALLOCATION_BYTES, Meter},
    syntax::Order,
};

impl Order {
    /// Returns the key component of each `order by` field.
    pub(crate) fn components(&self, row: Scope<'_>) -> Result<Vec<Vec<u8>>> {
        self.fields.iter().map(|sort| row.read(&sort.operand, keys::component)).collect()
    }

    /// Returns a key whose byte order is the order of the rows. `tie_breaker` is the document ID or the group's key.
    pub(crate) fn key(&self, components: &[Vec<u8>], tie_breaker: &[u8]) -> Vec<u8> {
        let bytes: usize = components.iter().map(|component| component.len() + 2).sum();
        let mut key = Vec::with_capacity(bytes + tie_breaker.len() + 1);
        for (sort, component) in self.fields.iter().zip(components) {
            let is_null = *component == [keys::NULL];
            key.push(u8::from(is_null == sort.nulls_last));
            append(&mut key, component, sort.descending);
        }
        append(&mut key, tie_breaker, self.ties_descending);
        key
    }
}

/// The terminator keeps one part from being a prefix of another, so inverting the bytes reverses the order.
fn append(key: &mut Vec<u8>, part: &[u8], descending: bool) {
    let mask: u8 = if descending { 0xff } else { 0 };
    key.extend(part.iter().map(|byte| byte ^ mask));
    key.push(mask);
}

/// Keeps the items with the lowest keys. It sorts as it goes, so there is no long final step that cannot be cancelled.
pub(super) struct Sorter<'a, T> {
    meter: &'a Meter<'a>,
    items: BTreeMap<Vec<u8>, T>,
    items_max: usize,
}

impl<'a, T: AsRef<[u8]>> Sorter<'a, T> {
    pub(crate) fn new(meter: &'a Meter<'a>, items_max: usize) -> Self {
        Self { meter, items: BTreeMap::new(), items_max }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.items.len() >= self.items_max
    }

    /// Adds an item with a unique key. `item` is called only if the key is among the lowest so far.
    pub(crate) fn offer(&mut self, key: Vec<u8>, item: impl FnOnce() -> Result<T>) -> Result<()> {
        let size = |key: &[u8], item: &T| key.len() + item.as_ref().len() + 2 * ALLOCATION_BYTES;
        if self.is_full() {
            let Some(last) = self.items.last_entry().filter(|last| *last.key() > key) else {
                return Ok(());
            };
            self.meter.release(size(last.key(), last.get()));
            last.remove();
        }
        let item = item()?;
        self.meter.allocate(size(&key, &item))?;
        self.items.insert(key, item);
        Ok(())
    }

    pub(crate) fn into_sorted(self) -> impl Iterator<Item = T> {
        self.items.into_values()
    }
}
