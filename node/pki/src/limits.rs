//! The limits of this crate, and those that all crates share.

pub(crate) use rookery_base::limits::*;

// Limits on certificates, registration, renewal and the second factor.

/// Maximum number of parts (SafeContents) in a PKCS#12 file.
pub const PKCS12_PARTS_MAX: usize = 16;
/// Maximum number of SafeBags in a PKCS#12 file at all levels: certificates, keys, lists and unknown types.
pub const PKCS12_BAGS_MAX: usize = 64;
/// Maximum nesting depth of SafeBags.
pub const PKCS12_DEPTH_MAX: usize = 4;
/// Maximum iteration count for a single PKCS#12 key derivation.
pub const PKCS12_ROUNDS_MAX: u64 = 1_000_000;
/// Maximum total iteration count across all key derivations in a PKCS#12 file. This many iterations take less than a
/// second on one core.
pub const PKCS12_ROUNDS_TOTAL_MAX: u64 = 2_000_000;
/// Maximum size of a certificate request (PKCS#10), in bytes.
pub const CERTIFICATE_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of host names and addresses in a node certificate.
pub const NODE_CERTIFICATE_NAMES_MAX: usize = 100;
