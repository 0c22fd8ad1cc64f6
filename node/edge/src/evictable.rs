//! Connections that can be closed to make room for others: handshakes, and clients without a registered certificate.
//!
//! The oldest connection from the address with the most connections is evicted first. A flood from one address
//! therefore evicts only its own connections. Legitimate handshakes take milliseconds, so they are rarely the oldest.
//! Member addresses have priority: their connections are evicted only when no others are left.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use tokio_util::sync::CancellationToken;

/// A set of evictable connections, grouped by address.
#[derive(Default)]
pub(crate) struct Evictable {
    addresses: BTreeMap<IpAddr, Address>,
    /// The same addresses, ordered by rank. The last one is evicted first.
    order: BTreeSet<Rank>,
    len: usize,
}

struct Address {
    is_preferred: bool,
    connections: BTreeMap<u64, CancellationToken>,
}

/// Rank for eviction: (not preferred, number of connections, age of the oldest connection, address).
type Rank = (bool, usize, Reverse<u64>, IpAddr);

impl Address {
    fn rank(&self, address: IpAddr) -> Rank {
        let oldest = self.connections.keys().next().copied().unwrap_or(u64::MAX);
        (!self.is_preferred, self.connections.len(), Reverse(oldest), address)
    }
}

impl Evictable {
    /// Returns the number of connections.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of connections from an address.
    pub(crate) fn len_of(&self, address: IpAddr) -> usize {
        self.addresses.get(&address).map_or(0, |of| of.connections.len())
    }

    /// Adds a connection. IDs increase with time. `evicted` is cancelled when the connection is evicted.
    pub(crate) fn insert(
        &mut self,
        address: IpAddr,
        id: u64,
        evicted: CancellationToken,
        is_preferred: bool,
    ) {
        let of = self
            .addresses
            .entry(address)
            .or_insert_with(|| Address { is_preferred, connections: BTreeMap::new() });
        self.order.remove(&of.rank(address));
        if of.connections.insert(id, evicted).is_none() {
            self.len += 1;
        }
        self.order.insert(of.rank(address));
    }

    /// Removes a connection that was closed or can no longer be evicted.
    pub(crate) fn remove(&mut self, address: IpAddr, id: u64) -> Option<CancellationToken> {
        let of = self.addresses.get_mut(&address)?;
        self.order.remove(&of.rank(address));
        let removed = of.connections.remove(&id);
        self.len -= usize::from(removed.is_some());
        if of.connections.is_empty() {
            self.addresses.remove(&address);
        } else {
            self.order.insert(of.rank(address));
        }
        removed
    }

    /// Evicts the oldest connection from the address with the most connections, and returns its ID.
    pub(crate) fn evict(&mut self) -> Option<u64> {
        let (.., address) = *self.order.last()?;
        self.evict_from(address)
    }

    /// Evicts the oldest connection from an address, and returns its ID.
    pub(crate) fn evict_from(&mut self, address: IpAddr) -> Option<u64> {
        let oldest = *self.addresses.get(&address)?.connections.keys().next()?;
        self.remove(address, oldest)?.cancel();
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    /// Adds connections 1, 2, ... from these hosts. Hosts above 100 are preferred.
    fn filled(hosts: &[u8]) -> Evictable {
        let mut connections = Evictable::default();
        for (id, host) in (1..).zip(hosts) {
            connections.insert(address(*host), id, CancellationToken::new(), *host > 100);
        }
        connections
    }

    #[test]
    fn oldest_connection_of_the_busiest_address_is_evicted_first() {
        let check = |hosts: &[u8], expected: &[u64]| {
            let mut connections = filled(hosts);
            let evicted: Vec<u64> = std::iter::from_fn(|| connections.evict()).collect();
            assert_eq!(evicted, expected, "{hosts:?}");
            assert_eq!(connections.len(), 0);
            assert!(connections.addresses.is_empty() && connections.order.is_empty());
        };
        check(&[], &[]);
        check(&[1, 2, 3], &[1, 2, 3]);
        check(&[9, 1, 1, 1], &[2, 3, 1, 4]);
        check(&[2, 1, 2, 1, 1], &[2, 1, 4, 3, 5]);
        // Connections from preferred addresses are evicted last.
        check(&[101, 101, 101, 1], &[4, 1, 2, 3]);
    }

    #[test]
    fn removed_connections_are_not_evicted() {
        let mut connections = filled(&[1, 1, 2]);
        let first = connections.remove(address(1), 1).unwrap();
        assert!(connections.remove(address(1), 1).is_none());
        assert!(connections.remove(address(3), 3).is_none());
        assert_eq!((connections.len(), connections.len_of(address(1))), (2, 1));
        assert_eq!(connections.evict_from(address(1)), Some(2));
        assert_eq!(connections.evict_from(address(1)), None);
        assert_eq!(connections.evict(), Some(3));
        assert!(!first.is_cancelled());
    }
}
