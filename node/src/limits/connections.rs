//! Limits on connections, their streams, and open files.

use std::time::Duration;

/// Handshake timeout for client and peer connections, from accept until the TLS handshake completes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of open connections on the client listener, including handshakes.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Maximum number of open connections from one address.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 2_000;
/// Maximum number of concurrent handshakes on the client listener.
pub const HANDSHAKES_MAX: usize = 1_000;
/// Maximum number of connections without a registered certificate on the client listener.
pub const STRANGERS_MAX: usize = CONNECTIONS_MAX / 2;
/// Maximum number of evicted connections that are still closing while new ones are accepted.
pub const CONNECTIONS_LEAVING_MAX: usize = 64;
/// Maximum number of concurrent HTTP/2 streams on a connection without a registered certificate.
pub const STRANGER_STREAMS_MAX: u32 = 32;
/// Maximum number of `Health/Watch` streams on one connection. A client needs one.
pub const HEALTH_STREAMS_PER_CONNECTION_MAX: usize = 2;
/// How long a connection without a registered certificate may be idle.
pub const STRANGER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Open file limit that a node requests at startup. Sufficient for all connections, the store and everything else.
pub const OPEN_FILES_WANTED: u64 = 16_384;
/// Minimum open file limit that a node needs to start.
pub const OPEN_FILES_MIN: u64 = 576;
/// File descriptors reserved for everything other than clients, peers and SST files: logs, the ops listener and the
/// admin socket.
pub const OPEN_FILES_OTHER: u64 = 256;

/// Returns how many SST files the store keeps open, given an open file limit of `open_files`.
#[must_use]
pub fn table_files_max(open_files: u64) -> u64 {
    (open_files / 4).min(1_024)
}

/// Returns how many connections the peer listener accepts, given an open file limit of `open_files`. The same number is
/// reserved for connections to other nodes.
#[must_use]
pub fn peer_connections_max(open_files: u64) -> usize {
    usize::try_from(open_files / 8).unwrap_or(usize::MAX).min(PEER_CONNECTIONS_MAX)
}

/// Returns how many connections the client listener accepts, given an open file limit of `open_files`. Clients get what
/// remains after the store, the peers and [`OPEN_FILES_OTHER`].
#[must_use]
pub fn client_connections_max(open_files: u64) -> usize {
    let peers = 2 * peer_connections_max(open_files) as u64;
    let kept = table_files_max(open_files) + peers + OPEN_FILES_OTHER;
    let left = open_files.saturating_sub(kept).max(16);
    usize::try_from(left).unwrap_or(usize::MAX).min(CONNECTIONS_MAX)
}
/// Maximum number of concurrent HTTP/2 streams on one client connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// Maximum lifetime of a server stream. When it expires, the client opens a new one.
pub const STREAM_LIFE_MAX: Duration = Duration::from_secs(3600);
/// How often connections are checked for expired certificates.
pub const EXPIRY_LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of open connections on the peer listener: a few for each pair of nodes.
pub const PEER_CONNECTIONS_MAX: usize = 512;
/// Maximum number of connections that the kernel queues until they are accepted.
pub const ACCEPT_BACKLOG: u32 = 1_024;
/// Backoff after an accept fails for lack of file descriptors or memory.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum total header size per request, in bytes.
pub const HEADER_LIST_BYTES_MAX: u32 = 32 * 1024;
/// Timeout for reading HTTP/1.1 request headers. Also the idle timeout between requests.
pub const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout from the end of the handshake to the first request.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Idle time after which an HTTP/2 connection is pinged.
pub const PING_INTERVAL: Duration = Duration::from_secs(15);
/// Timeout for a ping response.
pub const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open after its certificate's permissions are revoked, so that the next call gets an
/// error that explains the refusal.
pub const REVOKED_CONNECTION_LINGER: Duration = Duration::from_secs(2);
/// Grace period after a revocation, during which a database stream can close itself with a specific error.
pub const REVOKED_STREAM_GRACE: Duration = Duration::from_millis(500);
/// How long in-flight calls may continue during shutdown.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// Maximum number of open connections on the ops listener and on the admin socket.
pub const LOCAL_CONNECTIONS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limits_reserve_file_descriptors_for_the_store_and_peers() {
        for open_files in [OPEN_FILES_MIN + 16, 1_024, 4_096, 65_536, u64::MAX] {
            let clients = client_connections_max(open_files) as u64;
            let peers = peer_connections_max(open_files) as u64;
            let others = table_files_max(open_files) + 2 * peers + OPEN_FILES_OTHER;
            assert!(clients + others <= open_files, "{open_files}: {clients} clients");
            assert!(peers >= 2 * 2 && clients >= 16, "{open_files}: {peers} peers");
        }
        assert_eq!(client_connections_max(OPEN_FILES_WANTED), CONNECTIONS_MAX);
        assert_eq!(peer_connections_max(OPEN_FILES_WANTED), PEER_CONNECTIONS_MAX);
    }
}
