//! Limits on certificates, registration, renewal and the second factor.

use std::time::Duration;

/// Maximum size of a DER-encoded client certificate, in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 8 * 1024;
/// Maximum size of an upload that is searched for certificates, in bytes. Sufficient for a PKCS#12 file with chain and
/// keys.
pub const UPLOAD_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of certificates in one upload, including CA certificates.
pub const UPLOAD_CERTIFICATES_MAX: usize = 16;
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
/// Maximum password length for an uploaded PKCS#12 file, in bytes.
pub const PKCS12_PASSWORD_BYTES_MAX: usize = 1_024;
/// Maximum size of a certificate request (PKCS#10), in bytes.
pub const CERTIFICATE_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of certificates and PKCS#12 files that are created or opened concurrently. Each one keeps a core
/// busy.
pub const CERTIFICATE_WORK_MAX: usize = 2;
/// Maximum number of calls waiting to create or open a certificate or PKCS#12 file.
pub const CERTIFICATE_WORK_WAITING_MAX: usize = 64;
/// Maximum number of old or upcoming certificates that a node may have in addition to its current one.
pub const NODE_CERTIFICATES_MAX: usize = 7;
/// Maximum number of CAs with which clients verify the nodes.
pub const SERVER_CAS_MAX: usize = 16;
/// Interval between warnings about a CA that expires soon.
pub const CA_EXPIRY_NOTICE_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum length of an error message that a node reports for a failed certificate replacement step, in characters.
pub const NODE_ERROR_CHARS_MAX: usize = 500;
/// Maximum size of an encrypted private key, in bytes.
pub const SEALED_KEY_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of host names and addresses in a node certificate.
pub const NODE_CERTIFICATE_NAMES_MAX: usize = 100;
/// Maximum number of certificates in a certificate chain.
pub const CERTIFICATE_CHAIN_MAX: usize = 3;
/// Minimum length of a thumbprint prefix used to select a certificate, in hex digits.
pub const THUMBPRINT_PREFIX_DIGITS_MIN: usize = 8;
/// Maximum length of a certificate name, in characters.
pub const CERTIFICATE_NAME_CHARS_MAX: usize = 128;
/// Maximum length of a note on a certificate, in characters.
pub const NOTE_CHARS_MAX: usize = 1_024;
/// Maximum length of a certificate's owner field, in characters.
pub const OWNER_CHARS_MAX: usize = 128;
/// Maximum number of certificates in one entry: a primary and its secondaries.
pub const ENTRY_CERTIFICATES_MAX: usize = UPLOAD_CERTIFICATES_MAX;
/// Maximum number of registry entries that one certificate purge may change.
pub const PURGED_MAX: usize = 1_000;
/// Maximum number of entries that a list request sorts in memory. If more could match the filters, the request scans
/// the index for the requested sort order instead.
pub const LIST_SORTED_MAX: usize = 4_096;
/// Maximum number of grants per certificate.
pub const GRANTS_MAX: usize = 1_000;
/// Maximum password length for a generated certificate package, in characters.
pub const PASSWORD_CHARS_MAX: usize = 128;
/// Default lifetime of a generated certificate.
pub const CERTIFICATE_LIFE_DEFAULT: Duration = Duration::from_secs(5 * 365 * 24 * 3600);
/// Maximum lifetime of a generated certificate.
pub const CERTIFICATE_LIFE_MAX: Duration = Duration::from_secs(20 * 365 * 24 * 3600);
/// A Cluster Admin can be deleted only if another Cluster Admin's certificate remains valid for at least this long.
pub const ADMINISTRATOR_LASTS: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of well-known admins that one node declares.
pub const WELL_KNOWN_ADMINS_MAX: usize = 16;
/// Maximum number of certificate uses that one command records.
pub const USES_PER_COMMAND_MAX: usize = 2_000;
/// Maximum number of certificates with unrecorded usage that a node buffers. Usage of any further certificates is not
/// recorded.
pub const USES_WAITING_MAX: usize = 100_000;
/// Maximum number of renewed certificates with the same key in one entry.
pub const RENEWALS_PER_KEY_MAX: usize = 5;
/// Maximum number of concurrent renewals on one node. Further certificates that need a renewal are refused.
pub const RENEWALS_AT_ONCE_MAX: usize = 4;
/// Maximum number of keys for which a node remembers the last renewal attempt. Each key gets one attempt per minute.
pub const RENEWAL_KEYS_REMEMBERED_MAX: usize = 1_024;
/// Maximum number of expiry notices that one command records.
pub const EXPIRY_NOTICES_PER_COMMAND_MAX: usize = 500;
/// How often the leader checks for certificates that expire soon.
pub const EXPIRY_NOTICE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum length of the reason given for an admin socket command, in bytes.
pub const OWNER_REASON_BYTES_MAX: usize = 64;
/// Default lifetime of a second-factor session.
pub const SESSION_LIFE_DEFAULT: Duration = Duration::from_secs(2 * 3600);
/// Maximum lifetime of a second-factor session.
pub const SESSION_LIFE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Number of wrong codes within [`WRONG_CODE_WINDOW`] after which a certificate's second factor is locked.
pub const WRONG_CODES_MAX: usize = 5;
/// How long a wrong code counts towards a lockout.
pub const WRONG_CODE_WINDOW: Duration = Duration::from_secs(5 * 60);
/// How long a second factor stays locked.
pub const SECOND_FACTOR_LOCK: Duration = Duration::from_secs(5 * 60);
/// Maximum size of a second factor's encrypted data, in bytes.
pub const SECOND_FACTOR_BYTES_MAX: usize = 2 * 1024;
/// Maximum number of concurrent second-factor code checks on one node. Further calls fail with a retryable error.
pub const CODE_CHECKS_MAX: usize = 64;
