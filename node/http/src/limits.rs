//! The limits of this crate, and those that all crates share.

pub(crate) use rookery_base::limits::{LIGHT_JSON_BYTES_MAX, LIGHT_MESSAGE_BYTES_MAX};

/// An upload is passed on in messages of at least this size, because each message is authorized and counts as a call.
pub(crate) const UPLOAD_CHUNK_BYTES_MIN: usize = 64 * 1024;
/// The rows of a query are translated in parts of about this size.
pub(crate) const QUERY_PART_BYTES_MIN: usize = 4 * 1024;
