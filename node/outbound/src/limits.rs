//! The limits of this crate.

use std::time::Duration;

/// Timeout for a TCP connection to one address.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of a name's addresses that are tried.
pub const ADDRESSES_MAX: usize = 16;
/// Maximum size of the read buffer of a connection, and therefore of the headers of a response, in bytes.
pub const READ_BUFFER_BYTES_MAX: usize = 128 * 1024;
/// Timeout for a request that only examines a destination. Two of them fit into one attempt of a client.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of a response with build information, in bytes.
pub const BUILD_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of the version of another server, in bytes.
pub const VERSION_BYTES_MAX: usize = 64;
