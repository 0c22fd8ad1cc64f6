//! Limits on attachments and bulk inserts.

/// Maximum size of an attachment, in bytes.
pub const ATTACHMENT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of attachments per document.
pub const ATTACHMENTS_MAX: usize = 100;
/// Maximum length of the name and of the content type of an attachment, in bytes.
pub const ATTACHMENT_NAME_BYTES_MAX: usize = 256;
/// Size of a stored chunk, in bytes. Never change this value: reads use it to find an offset.
pub const ATTACHMENT_CHUNK_BYTES: usize = 512 * 1024;
/// Cost of updating one reference count, expressed in bytes for `DUE_BYTES_MAX`.
pub const ATTACHMENT_WORK_BYTES: usize = 2 * 1024;
/// Maximum number of chunks of one upload that are in flight.
pub const UPLOAD_CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// How long an upload that is not attached to a document is kept after its latest chunk, in milliseconds.
pub const UPLOAD_KEPT_MS: i64 = 3_600_000;
/// Maximum number of concurrent uploads on a node. One certificate may use half of them.
pub const UPLOADS_MAX: usize = 64;
/// Maximum number of batches of one bulk insert that are in flight.
pub const BULK_BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Maximum size of the documents of one bulk insert that are in flight, in bytes.
pub const BULK_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;
