//! The open connections: their limits and their certificates.
//!
//! A connection is counted from accept to close, in total and per address. Two kinds can be evicted to make room:
//! handshakes in progress, and connections without a registered certificate (`strangers` in the code). Each kind has a
//! limit, in total and per address. [`evictable`](crate::evictable) selects the connection to evict. A registered
//! client is therefore refused only if registered clients occupy all slots.
//!
//! When a certificate is revoked or demoted, [`Connections::revoke`] terminates its streams immediately and closes its
//! connections two seconds later. [`Connections::expire`] does the same for expired certificates. During this delay,
//! the next call gets an error message that explains the reason, instead of a connection reset. All calls are
//! authorized with the updated registry, on old and on new connections.
//!
//! [`Connections::cut`] closes connections in the same way when an administrator requests it. The certificate keeps its
//! permissions, so the holder can connect again.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    ops::Bound,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rookery_base::{
    clock::{Clock as _, SystemClock},
    names::{Thumbprint, Timestamp},
};
use rookery_pki::{certificates, tls::PeerCertificate};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::{
    allowance::Allowance,
    evictable::Evictable,
    limits,
    unread::{self, NodeBudget},
};

/// The connection limits of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// Open connections, including handshakes.
    pub connections_max: usize,
    /// Open connections from one address (IPv6: from one /64 network).
    pub per_address_max: usize,
    /// Handshakes in progress.
    pub handshakes_max: usize,
    /// Handshakes in progress from one address.
    pub handshakes_per_address_max: usize,
    /// Connections without a registered certificate.
    pub strangers_max: usize,
    /// Connections without a registered certificate from one address.
    pub strangers_per_address_max: usize,
    /// Timeout for the TLS handshake, counted from accept.
    pub handshake_timeout: Duration,
    /// Idle timeout for connections without a registered certificate.
    pub stranger_idle_timeout: Duration,
    /// Minimum time that a client has to read a response, even if the call's deadline is earlier.
    pub unread_time_min: Duration,
}

impl Bounds {
    /// The limits of the client listener.
    pub const CLIENT: Self = Self {
        connections_max: limits::CONNECTIONS_MAX,
        per_address_max: limits::CONNECTIONS_PER_ADDRESS_MAX,
        handshakes_max: limits::HANDSHAKES_MAX,
        handshakes_per_address_max: limits::HANDSHAKES_MAX / 2,
        strangers_max: limits::STRANGERS_MAX,
        strangers_per_address_max: limits::STRANGERS_MAX / 4,
        handshake_timeout: limits::HANDSHAKE_TIMEOUT,
        stranger_idle_timeout: limits::STRANGER_IDLE_TIMEOUT,
        unread_time_min: limits::UNREAD_TIME_MIN,
    };

    /// The limits of the peer listener. They are separate, so that a flood of clients cannot prevent elections.
    pub const PEER: Self = Self {
        connections_max: limits::PEER_CONNECTIONS_MAX,
        per_address_max: limits::PEER_CONNECTIONS_MAX,
        handshakes_max: limits::PEER_CONNECTIONS_MAX / 2,
        handshakes_per_address_max: limits::PEER_CONNECTIONS_MAX / 4,
        strangers_max: 0, // Non-member connections are closed after the handshake.
        strangers_per_address_max: 0,
        handshake_timeout: limits::HANDSHAKE_TIMEOUT,
        stranger_idle_timeout: limits::STRANGER_IDLE_TIMEOUT,
        unread_time_min: limits::UNREAD_TIME_MIN,
    };

    /// Returns these limits scaled down for a listener that accepts at most `connections` connections.
    #[must_use]
    pub fn within(self, connections: usize) -> Self {
        let half = (connections / 2).max(1);
        let quarter = (connections / 4).max(1);
        Self {
            connections_max: self.connections_max.min(connections),
            per_address_max: self.per_address_max.min(half),
            handshakes_max: self.handshakes_max.min(half),
            handshakes_per_address_max: self.handshakes_per_address_max.min(quarter),
            strangers_max: self.strangers_max.min(half),
            strangers_per_address_max: self.strangers_per_address_max.min(quarter),
            ..self
        }
    }
}

/// Why a connection is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    /// The client certificate lost permissions, or its second-factor session ended.
    RightsLost,
    /// The client certificate has expired.
    Expired,
    /// An administrator closed the connection. The certificate keeps its permissions.
    Cut,
}

impl CloseReason {
    /// Returns the reason as text for administrators.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::RightsLost => "permissions were reduced or the session ended",
            Self::Expired => "the certificate has expired",
            Self::Cut => "closed by an administrator",
        }
    }
}

/// The next connection ID. IDs are unique across all listeners.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Whether and why a connection is closing. Only the first reason is stored.
#[derive(Debug, Default)]
pub struct Ending {
    reason: OnceLock<CloseReason>,
    token: CancellationToken,
}

impl Ending {
    /// Marks the connection as closing. Returns false if it already was.
    fn end(&self, reason: CloseReason) -> bool {
        let first = self.reason.set(reason).is_ok();
        self.token.cancel();
        first
    }

    /// Returns why the connection is closing; `None` if it is not.
    #[must_use]
    pub fn reason(&self) -> Option<CloseReason> {
        self.reason.get().copied()
    }

    /// Returns the token that is cancelled when the connection starts to close.
    #[must_use]
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }
}

/// An open connection, attached to each of its requests as an extension.
pub struct Connection {
    /// Connection ID, unique within this process.
    pub id: u64,
    /// Address of the client.
    pub remote: SocketAddr,
    /// The client certificate, which the TLS handshake has authenticated. `None` if the client presented none.
    pub certificate: Option<PeerCertificate>,
    /// When the handshake was completed.
    pub opened: Timestamp,
    /// When the handshake was completed, on the monotonic clock.
    began: Instant,
    /// Number of requests.
    calls: AtomicU64,
    /// When the last request arrived, in milliseconds since `began`.
    last_call_ms: AtomicU64,
    /// The last minute (Unix time) in which a use of the certificate was recorded.
    noted: AtomicI64,
    /// Number of calls whose responses have not been fully sent.
    open_calls: AtomicUsize,
    /// When the last call ended, in milliseconds since `began`.
    last_end_ms: AtomicU64,
    /// Budget for responses that the client has not read yet.
    pub unread: Arc<unread::ConnectionBudget>,
    /// Limits the number of health check streams.
    pub(super) health_streams: Arc<Semaphore>,
    ending: Arc<Ending>,
    /// Usage of the rate and memory limits, shared by all connections of a certificate.
    pub(super) allowance: Arc<Allowance>,
}

/// A call in progress on a connection. It ends when this value is dropped.
pub struct OpenCall(Arc<Connection>);

impl OpenCall {
    /// Returns the connection that the call arrived on.
    pub fn connection(&self) -> &Connection {
        &self.0
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.last_end_ms.store(self.0.age_ms(), Ordering::Relaxed);
        self.0.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    /// Returns true the first time it is called for a given minute. Later calls for that minute cost only one atomic
    /// load.
    pub(super) fn is_first_in(&self, minute: i64) -> bool {
        self.noted.load(Ordering::Relaxed) != minute
            && self.noted.swap(minute, Ordering::Relaxed) != minute
    }

    /// Counts a request. The atomic operations are relaxed, because these numbers are only shown to administrators.
    pub(super) fn called(&self) {
        self.last_call_ms.store(self.age_ms(), Ordering::Relaxed);
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Starts a call. The connection is not idle until the returned value is dropped.
    pub(super) fn open_call(self: &Arc<Self>) -> OpenCall {
        self.open_calls.fetch_add(1, Ordering::Relaxed);
        OpenCall(self.clone())
    }

    /// Returns the time since the last call ended. Returns zero during a call.
    pub(super) fn idle_time(&self) -> Duration {
        if self.open_calls.load(Ordering::Relaxed) > 0 {
            return Duration::ZERO;
        }
        let last = self.last_call_ms.load(Ordering::Relaxed);
        let last = last.max(self.last_end_ms.load(Ordering::Relaxed));
        Duration::from_millis(self.age_ms().saturating_sub(last))
    }

    /// Returns the number of requests.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Returns when the last request arrived; `None` if there was none.
    #[must_use]
    pub fn last_call(&self) -> Option<Timestamp> {
        let after = i64::try_from(self.last_call_ms.load(Ordering::Relaxed)).unwrap_or(i64::MAX);
        (self.calls() > 0).then(|| Timestamp(self.opened.0.saturating_add(after)))
    }

    /// Returns whether and why the connection is closing.
    #[must_use]
    pub fn ending(&self) -> &Arc<Ending> {
        &self.ending
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {} from {}", self.id, self.remote)
    }
}

/// The connections of one listener.
pub struct Connections {
    bounds: Bounds,
    table: Mutex<Table>,
    /// Notified when an evicted connection closes.
    left: Notify,
    unread: NodeBudget,
}

#[derive(Default)]
struct Table {
    open: usize,
    by_address: BTreeMap<IpAddr, usize>,
    handshakes: Evictable,
    strangers: Evictable,
    /// Evicted connections that are still open.
    leaving: BTreeSet<u64>,
    /// Addresses whose handshakes are evicted last.
    preferred: BTreeSet<IpAddr>,
    /// Connections that have completed the handshake.
    connected: BTreeMap<u64, Arc<Connection>>,
    by_thumbprint: BTreeMap<Thumbprint, BTreeMap<u64, Arc<Ending>>>,
    /// Connections whose certificates have not expired yet, earliest expiry first.
    by_expiry: BTreeMap<(Timestamp, u64), Arc<Ending>>,
}

impl Table {
    /// Evicts one connection. If `address` is set, considers only connections from this address. Returns false if no
    /// connection can be evicted.
    fn evict(&mut self, address: Option<IpAddr>) -> bool {
        let from = |connections: &mut Evictable| match address {
            Some(address) => connections.evict_from(address),
            None => connections.evict(),
        };
        let evicted = from(&mut self.strangers).or_else(|| from(&mut self.handshakes));
        self.leaving.extend(evicted);
        evicted.is_some()
    }

    /// Returns the rate and memory counters shared by all connections that use this certificate.
    fn allowance(&self, thumbprint: &Thumbprint) -> Option<Arc<Allowance>> {
        let (other, _) = self.by_thumbprint.get(thumbprint)?.first_key_value()?;
        self.connected.get(other).map(|connection| connection.allowance.clone())
    }
}

/// Why a connection was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Full {
    /// The listener has reached its maximum number of connections.
    Listener,
    /// The address has reached its maximum number of connections.
    Address,
}

impl Connections {
    /// Creates an empty table.
    #[must_use]
    pub fn new(bounds: Bounds) -> Arc<Self> {
        Arc::new(Self {
            bounds,
            table: Mutex::default(),
            left: Notify::new(),
            unread: NodeBudget::new(bounds.unread_time_min),
        })
    }

    /// Returns the limits of the listener.
    #[must_use]
    pub fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// Returns the memory budget for unread responses, shared by all connections.
    #[must_use]
    pub fn unread(&self) -> &NodeBudget {
        &self.unread
    }

    /// Returns the number of open connections, including handshakes.
    #[must_use]
    pub fn open(&self) -> usize {
        self.table.lock().open
    }

    /// Waits while too many evicted connections are still open, to limit the number of open files. Must only be called
    /// by the task that accepts connections.
    pub async fn settled(&self) {
        while self.table.lock().leaving.len() >= limits::CONNECTIONS_LEAVING_MAX {
            self.left.notified().await;
        }
    }

    /// Adds a new connection. It counts as a handshake until [`Slot::connected`] is called.
    ///
    /// # Errors
    /// [`Full`] if a connection limit is reached and no connection can be evicted. The caller must then close the
    /// socket.
    pub fn admit(self: &Arc<Self>, remote: SocketAddr) -> Result<Slot, Full> {
        let address = counted_address(remote.ip());
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let evicted = CancellationToken::new();
        let bounds = &self.bounds;
        let mut table = self.table.lock();
        let table = &mut *table;
        let from_address = table.by_address.get(&address).copied().unwrap_or_default();
        if from_address >= bounds.per_address_max && !table.evict(Some(address)) {
            return Err(Full::Address);
        }
        if table.open - table.leaving.len() >= bounds.connections_max && !table.evict(None) {
            return Err(Full::Listener);
        }
        if table.handshakes.len_of(address) >= bounds.handshakes_per_address_max {
            table.leaving.extend(table.handshakes.evict_from(address));
        }
        if table.handshakes.len() >= bounds.handshakes_max {
            table.leaving.extend(table.handshakes.evict());
        }
        *table.by_address.entry(address).or_default() += 1;
        table.open += 1;
        let is_preferred = table.preferred.contains(&address);
        table.handshakes.insert(address, id, evicted.clone(), is_preferred);
        let connections = self.clone();
        Ok(Slot { connections, id, remote, address, evicted, known: None, expires: None })
    }

    /// Sets the addresses whose handshakes are evicted last.
    pub fn prefer(&self, addresses: impl IntoIterator<Item = IpAddr>) {
        let addresses = addresses.into_iter().map(counted_address).collect();
        self.table.lock().preferred = addresses;
    }

    /// Terminates these certificates' streams immediately, and closes their connections after
    /// [`limits::REVOKED_CONNECTION_LINGER`].
    pub fn revoke(&self, thumbprints: &[Thumbprint]) {
        let table = self.table.lock();
        let connections =
            thumbprints.iter().filter_map(|thumbprint| table.by_thumbprint.get(thumbprint));
        for ending in connections.flat_map(BTreeMap::values) {
            ending.end(CloseReason::RightsLost);
        }
    }

    /// Closes the connections whose certificates have expired by `now`, in the same way as [`Self::revoke`]. Returns
    /// the number of connections closed. The cost depends only on the number of expired connections.
    pub fn expire(&self, now: Timestamp) -> usize {
        let mut table = self.table.lock();
        let mut ended = 0;
        while let Some(first) = table.by_expiry.first_entry() {
            if first.key().0 >= now {
                break; // A certificate is still valid at its `notAfter` time (RFC 5280, section 4.1.2.5).
            }
            first.remove().end(CloseReason::Expired);
            ended += 1;
        }
        ended
    }

    /// Closes the connections of these certificates, in the same way as [`Self::revoke`]. If `only` is set, closes only
    /// the connection with this ID. Returns the number of connections that were not already closing.
    pub fn cut(&self, whose: &[Thumbprint], only: Option<u64>) -> usize {
        let table = self.table.lock();
        let connections = whose.iter().filter_map(|whose| table.by_thumbprint.get(whose));
        let wanted = connections.flatten().filter(|(id, _)| only.is_none_or(|only| only == **id));
        wanted.filter(|(_, ending)| ending.end(CloseReason::Cut)).count()
    }

    /// Returns up to `limit` connections with IDs greater than `after`, ordered by ID, and the total number of
    /// connections. If `whose` is not empty, both are restricted to those certificates.
    #[must_use]
    pub fn list(
        &self,
        whose: &[Thumbprint],
        after: u64,
        limit: usize,
    ) -> (Vec<Arc<Connection>>, usize) {
        let table = self.table.lock();
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        if whose.is_empty() {
            let page = table.connected.range(behind).take(limit);
            return (page.map(|(_, it)| it.clone()).collect(), table.connected.len());
        }
        let of = || whose.iter().filter_map(|whose| table.by_thumbprint.get(whose));
        let mut ids: Vec<u64> =
            of().flat_map(|of| of.range(behind).take(limit)).map(|(id, _)| *id).collect();
        ids.sort_unstable();
        let page = ids.iter().take(limit).filter_map(|id| table.connected.get(id).cloned());
        (page.collect(), of().map(BTreeMap::len).sum())
    }

    /// Returns the number of open connections that use a certificate.
    #[must_use]
    pub fn of(&self, thumbprint: &Thumbprint) -> usize {
        self.table.lock().by_thumbprint.get(thumbprint).map_or(0, BTreeMap::len)
    }
}

/// A slot in the connection table, released when dropped.
pub struct Slot {
    connections: Arc<Connections>,
    id: u64,
    remote: SocketAddr,
    address: IpAddr,
    evicted: CancellationToken,
    known: Option<Thumbprint>,
    expires: Option<Timestamp>,
}

impl Slot {
    /// Returns the connection table that this slot belongs to.
    #[must_use]
    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    /// Completes when this connection is evicted.
    pub async fn evicted(&self) {
        self.evicted.cancelled().await;
    }

    /// Marks the connection as evictable, because it has no registered certificate.
    pub fn set_stranger(&self) {
        let bounds = &self.connections.bounds;
        let mut table = self.connections.table.lock();
        let table = &mut *table;
        if table.strangers.len_of(self.address) >= bounds.strangers_per_address_max {
            table.leaving.extend(table.strangers.evict_from(self.address));
        }
        if table.strangers.len() >= bounds.strangers_max {
            table.leaving.extend(table.strangers.evict());
        }
        table.strangers.insert(self.address, self.id, self.evicted.clone(), false);
    }

    /// Makes the connection non-evictable, because its certificate was registered.
    pub fn set_registered(&self) {
        self.connections.table.lock().strangers.remove(self.address, self.id);
    }

    /// Registers the connection under its certificate after a completed handshake.
    pub fn connected(&mut self, certificate: Option<PeerCertificate>) -> Arc<Connection> {
        let ending = Arc::new(Ending::default());
        let expires = certificate.as_ref().and_then(not_after);
        let mut table = self.connections.table.lock();
        let allowance = certificate.as_ref().and_then(|it| table.allowance(&it.thumbprint));
        let allowance = allowance.unwrap_or_default();
        let connection = Arc::new(Connection {
            id: self.id,
            remote: self.remote,
            certificate,
            opened: SystemClock.wall(), // For display only.
            began: Instant::now(),
            calls: AtomicU64::new(0),
            last_call_ms: AtomicU64::new(0),
            noted: AtomicI64::new(i64::MIN),
            open_calls: AtomicUsize::new(0),
            last_end_ms: AtomicU64::new(0),
            unread: Arc::new(unread::ConnectionBudget::new(
                &self.connections.unread,
                allowance.unread.clone(),
            )),
            health_streams: Arc::new(Semaphore::new(limits::HEALTH_STREAMS_PER_CONNECTION_MAX)),
            ending: ending.clone(),
            allowance,
        });
        table.handshakes.remove(self.address, self.id);
        table.connected.insert(self.id, connection.clone());
        if let Some(certificate) = &connection.certificate {
            let of_certificate = table.by_thumbprint.entry(certificate.thumbprint).or_default();
            of_certificate.insert(self.id, ending.clone());
            self.known = Some(certificate.thumbprint);
        }
        if let Some(expires) = expires {
            table.by_expiry.insert((expires, self.id), ending);
            self.expires = Some(expires);
        }
        drop(table);
        connection
    }
}

/// Returns when a certificate expires. `None` if the certificate cannot be parsed. Such a certificate cannot be
/// registered, so it has no permissions.
fn not_after(certificate: &PeerCertificate) -> Option<Timestamp> {
    certificates::parse(&certificate.der).ok().map(|parsed| parsed.not_after)
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.connections.table.lock();
        table.open = table.open.saturating_sub(1);
        table.handshakes.remove(self.address, self.id);
        table.strangers.remove(self.address, self.id);
        if table.leaving.remove(&self.id) {
            self.connections.left.notify_one();
        }
        table.connected.remove(&self.id);
        if let Some(count) = table.by_address.get_mut(&self.address) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                table.by_address.remove(&self.address);
            }
        }
        if let Some(expires) = self.expires {
            table.by_expiry.remove(&(expires, self.id));
        }
        if let Some(thumbprint) = self.known
            && let Some(of_certificate) = table.by_thumbprint.get_mut(&thumbprint)
        {
            of_certificate.remove(&self.id);
            if of_certificate.is_empty() {
                table.by_thumbprint.remove(&thumbprint);
            }
        }
    }
}

/// Returns the key used for per-address limits. IPv6 addresses are counted by /64 network, because a single customer
/// usually has a whole /64.
fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => IpAddr::V4(v4),
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn table(connections: usize, per_address: usize, handshakes: usize) -> Arc<Connections> {
        Connections::new(Bounds {
            connections_max: connections,
            per_address_max: per_address,
            handshakes_max: handshakes,
            handshakes_per_address_max: handshakes,
            strangers_max: 2,
            strangers_per_address_max: 2,
            handshake_timeout: Duration::from_secs(1),
            ..Bounds::CLIENT
        })
    }

    fn from(address: &str) -> SocketAddr {
        address.parse().unwrap()
    }

    fn certificate(name: &[u8]) -> PeerCertificate {
        PeerCertificate { thumbprint: Thumbprint::of(name), der: name.into() }
    }

    /// Connects a registered client.
    fn registered(connections: &Arc<Connections>, address: &str) -> Slot {
        let mut slot = connections.admit(from(address)).unwrap();
        let _ = slot.connected(None);
        slot
    }

    fn stranger(connections: &Arc<Connections>, address: &str) -> Slot {
        let slot = registered(connections, address);
        slot.set_stranger();
        slot
    }

    fn evicted(slots: &[Slot]) -> Vec<usize> {
        (0..slots.len()).filter(|at| slots[*at].evicted.is_cancelled()).collect()
    }

    #[test]
    fn connections_are_limited_in_total_and_per_address() {
        let connections = table(3, 2, 10);
        let _a = registered(&connections, "10.0.0.1:1");
        let b = registered(&connections, "[::ffff:10.0.0.1]:2");
        assert_eq!(connections.admit(from("10.0.0.1:3")).err(), Some(Full::Address));
        let _c = registered(&connections, "10.0.0.2:1");
        assert_eq!(connections.admit(from("10.0.0.3:1")).err(), Some(Full::Listener));
        drop(b);
        assert_eq!(connections.open(), 2);
        let _d = connections.admit(from("10.0.0.1:4")).unwrap();
    }

    #[test]
    fn strangers_are_evicted_for_registered_clients() {
        let connections = table(3, 3, 10);
        let _registered = registered(&connections, "10.0.0.1:1");
        let strangers = [1, 2].map(|port| stranger(&connections, &format!("10.0.0.2:{port}")));
        let _a = registered(&connections, "10.0.0.3:1");
        assert_eq!(evicted(&strangers), [0]);
        strangers[1].set_registered();
        assert_eq!(connections.admit(from("10.0.0.3:2")).err(), Some(Full::Listener));
        assert_eq!(evicted(&strangers), [0]);
        drop(strangers);
        assert!(connections.table.lock().leaving.is_empty());
    }

    #[test]
    fn strangers_are_bounded() {
        let connections = table(100, 100, 100);
        let hosts = [1, 2, 2, 3];
        let strangers = hosts.map(|host| stranger(&connections, &format!("10.0.0.{host}:1")));
        // At most two unregistered clients are allowed. The third client evicts the oldest connection overall. The
        // fourth evicts the older of two connections from the same address.
        assert_eq!(evicted(&strangers), [0, 1]);
    }

    #[test]
    fn one_address_cannot_end_the_handshakes_of_others() {
        let connections = table(100, 100, 10);
        let honest = [connections.admit(from("10.0.0.1:1")).unwrap()];
        let flood: Vec<Slot> = (0..50)
            .map(|port| connections.admit(from(&format!("10.0.0.2:{port}"))).unwrap())
            .collect();
        assert_eq!(evicted(&honest).len(), 0);
        assert_eq!(evicted(&flood).len(), 41);
    }

    #[test]
    fn handshakes_of_members_are_evicted_last() {
        let connections = table(100, 100, 3);
        connections.prefer([from("10.0.0.9:0").ip()]);
        let admit = |host: u8| connections.admit(from(&format!("10.0.0.{host}:1"))).unwrap();
        let members = [admit(9), admit(9)];
        let _others: Vec<Slot> = (20..90).map(admit).collect();
        assert_eq!(evicted(&members).len(), 0);
    }

    #[tokio::test]
    async fn accepting_waits_for_evicted_connections_to_close() {
        let connections = table(1_000, 1_000, 1);
        let count = limits::CONNECTIONS_LEAVING_MAX + 1;
        let mut slots: Vec<Slot> =
            (0..count).map(|_| connections.admit(from("10.0.0.1:1")).unwrap()).collect();
        let settled = connections.settled();
        tokio::pin!(settled);
        assert!(futures::poll!(settled.as_mut()).is_pending());
        drop(slots.remove(0));
        assert!(futures::poll!(settled.as_mut()).is_ready());
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let connections = table(10, 1, 10);
        let _a = registered(&connections, "[2001:db8::1]:1");
        assert_eq!(connections.admit(from("[2001:db8::2]:1")).err(), Some(Full::Address));
        let _b = connections.admit(from("[2001:db8:0:1::2]:1")).unwrap();
    }

    #[test]
    fn oldest_handshake_is_evicted_first() {
        let connections = table(10, 10, 2);
        let oldest = connections.admit(from("10.0.0.1:1")).unwrap();
        let second = connections.admit(from("10.0.0.1:2")).unwrap();
        let third = connections.admit(from("10.0.0.1:3")).unwrap();
        assert!(oldest.evicted.is_cancelled());
        assert!(!second.evicted.is_cancelled() && !third.evicted.is_cancelled());
    }

    #[test]
    fn a_finished_handshake_is_never_evicted() {
        let connections = table(10, 10, 1);
        let mut first = connections.admit(from("10.0.0.1:1")).unwrap();
        let _ = first.connected(None);
        let _second = connections.admit(from("10.0.0.1:2")).unwrap();
        assert!(!first.evicted.is_cancelled());
    }

    #[test]
    fn revocation_closes_only_the_connections_of_that_certificate() {
        let connections = table(10, 10, 10);
        let mut slots: Vec<Slot> =
            (1..=3).map(|_| connections.admit(from("10.0.0.1:1")).unwrap()).collect();
        let (alice, bob) = (certificate(b"alice"), certificate(b"bob"));
        let first = slots[0].connected(Some(alice.clone()));
        let second = slots[1].connected(Some(alice.clone()));
        let other = slots[2].connected(Some(bob));
        connections.revoke(&[alice.thumbprint]);
        assert_eq!(first.ending.reason(), Some(CloseReason::RightsLost));
        assert!(second.ending.token().is_cancelled() && !other.ending.token().is_cancelled());
        assert_eq!(connections.of(&alice.thumbprint), 2);
        drop(slots);
        assert_eq!((connections.of(&alice.thumbprint), connections.open()), (0, 0));
        assert!(connections.table.lock().by_address.is_empty());
    }

    #[test]
    fn cut_closes_and_counts_the_selected_connections() {
        let connections = table(10, 10, 10);
        let mut slots: Vec<Slot> =
            (1..=5).map(|_| connections.admit(from("10.0.0.1:1")).unwrap()).collect();
        let (alice, bob) = (certificate(b"alice"), certificate(b"bob"));
        let first = slots[0].connected(Some(alice.clone()));
        let second = slots[1].connected(Some(alice.clone()));
        let other = slots[2].connected(Some(bob.clone()));
        let anonymous = slots[3].connected(None);
        let cut = |whose: &[Thumbprint], only| connections.cut(whose, only);
        assert_eq!(cut(&[], None), 0, "no certificate is selected");
        assert_eq!(
            cut(&[alice.thumbprint], Some(other.id)),
            0,
            "it belongs to another certificate"
        );
        assert_eq!(cut(&[alice.thumbprint], Some(first.id)), 1);
        assert_eq!(first.ending.reason(), Some(CloseReason::Cut));
        assert_eq!(
            cut(&[alice.thumbprint, bob.thumbprint], None),
            2,
            "one of three was already closing"
        );
        assert!(second.ending.token().is_cancelled() && other.ending.token().is_cancelled());
        assert_eq!(anonymous.ending.reason(), None);
        assert_eq!(cut(&[alice.thumbprint, bob.thumbprint], None), 0);
        // A new connection is not affected.
        let again = slots[4].connected(Some(alice));
        assert_eq!(again.ending.reason(), None);
    }

    #[test]
    fn connections_are_paginated_by_age() {
        let connections = table(10, 10, 10);
        let mut slots: Vec<Slot> =
            (1..=6).map(|_| connections.admit(from("10.0.0.1:1")).unwrap()).collect();
        let (alice, bob) = (certificate(b"alice"), certificate(b"bob"));
        let who = [Some(&alice), None, Some(&bob), Some(&alice), Some(&alice)];
        let open: Vec<u64> = who
            .iter()
            .zip(&mut slots)
            .map(|(who, slot)| slot.connected(who.map(|it| (*it).clone())).id)
            .collect();
        let check = |whose: &[Thumbprint], after, limit, expected: (&[usize], usize)| {
            let (page, total) = connections.list(whose, after, limit);
            let page: Vec<u64> = page.iter().map(|it| it.id).collect();
            let ids: Vec<u64> = expected.0.iter().map(|at| open[*at]).collect();
            assert_eq!((page, total), (ids, expected.1), "after {after}, {limit}");
        };
        let (a, b) = (alice.thumbprint, bob.thumbprint);
        check(&[], 0, 100, (&[0, 1, 2, 3, 4], 5));
        check(&[], 0, 2, (&[0, 1], 5));
        check(&[], open[1], 2, (&[2, 3], 5));
        check(&[], open[4], 2, (&[], 5));
        check(&[a], 0, 2, (&[0, 3], 3));
        check(&[a], open[3], 2, (&[4], 3));
        check(&[b, a], 0, 3, (&[0, 2, 3], 4));
        check(&[a], 0, 0, (&[], 3));
        check(&[Thumbprint::of(b"unregistered")], 0, 9, (&[], 0));
        drop(slots);
        assert_eq!(connections.list(&[], 0, 9).1, 0, "closed ones are forgotten");
    }

    #[test]
    fn call_count_and_last_call_time_are_recorded() {
        let connections = table(10, 10, 10);
        let mut slot = connections.admit(from("10.0.0.1:1")).unwrap();
        let connection = slot.connected(None);
        assert_eq!((connection.calls(), connection.last_call()), (0, None));
        connection.called();
        connection.called();
        assert_eq!(connection.calls(), 2);
        let last = connection.last_call().unwrap();
        assert!(last >= connection.opened && last.0 < connection.opened.0 + 60_000);
    }

    #[test]
    fn expiry_closes_only_the_connections_of_that_certificate() {
        let connections = table(10, 10, 10);
        let identity = rookery_pki::tls::testing::identity("alice");
        let der = identity.certificate_der();
        let real = PeerCertificate { thumbprint: Thumbprint::of(der), der: der.as_ref().into() };
        let last = not_after(&real).unwrap();
        let mut slots: Vec<Slot> =
            (1..=4).map(|_| connections.admit(from("10.0.0.1:1")).unwrap()).collect();
        let first = slots[0].connected(Some(real.clone()));
        let unreadable = slots[1].connected(Some(certificate(b"bob")));
        let anonymous = slots[2].connected(None);
        assert_eq!(connections.expire(last), 0, "its last millisecond");
        assert_eq!(connections.expire(Timestamp(last.0 + 1)), 1);
        assert_eq!(first.ending.reason(), Some(CloseReason::Expired));
        connections.revoke(&[real.thumbprint]);
        assert_eq!(first.ending.reason(), Some(CloseReason::Expired), "the first reason stays");
        assert_eq!((unreadable.ending.reason(), anonymous.ending.reason()), (None, None));
        assert_eq!(connections.expire(Timestamp(i64::MAX)), 0);
        let late = slots[3].connected(Some(real));
        drop(slots);
        assert_eq!(connections.expire(Timestamp(i64::MAX)), 0, "closed ones are forgotten");
        assert_eq!(late.ending.reason(), None);
        assert!(connections.table.lock().by_expiry.is_empty());
    }
}
