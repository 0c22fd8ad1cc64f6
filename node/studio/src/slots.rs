//! Limits on concurrent work, for the node and for each certificate.

use parking_lot::Mutex;

/// A fixed number of slots, of which one certificate may hold only some.
pub(crate) struct Slots {
    /// The owner's thumbprint for each slot in use.
    owners: Mutex<Vec<String>>,
    total_max: usize,
    per_owner_max: usize,
}

/// A slot that is released when dropped.
pub(crate) struct Slot<'a> {
    slots: &'a Slots,
    owner: String,
}

impl Slots {
    pub(crate) const fn new(total_max: usize, per_owner_max: usize) -> Self {
        Self { owners: Mutex::new(Vec::new()), total_max, per_owner_max }
    }

    /// Takes a slot, unless one of the limits is reached.
    pub(crate) fn take(&self, owner: &str) -> Option<Slot<'_>> {
        let mut owners = self.owners.lock();
        let own = owners.iter().filter(|other| other.as_str() == owner).count();
        if own >= self.per_owner_max || owners.len() >= self.total_max {
            return None;
        }
        owners.push(owner.to_owned());
        Some(Slot { slots: self, owner: owner.to_owned() })
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut owners = self.slots.owners.lock();
        if let Some(position) = owners.iter().position(|owner| *owner == self.owner) {
            owners.swap_remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_certificate_cannot_take_all_slots() {
        let slots = Slots::new(4, 2);
        let taken = ["a", "a", "a", "b", "b", "c"].map(|owner| slots.take(owner));
        assert_eq!(taken.each_ref().map(Option::is_some), [true, true, false, true, true, false]);
        drop(taken);
        assert!(slots.owners.lock().is_empty());
    }
}
