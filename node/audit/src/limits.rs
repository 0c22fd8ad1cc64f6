//! The limits of this crate, and those that all crates share.

pub(crate) use rookery_base::limits::*;

// Limits on the audit log and on commands whose only effect is an audit record.

/// Maximum line length in an audit export, in bytes.
pub const AUDIT_LINE_BYTES_MAX: usize = 2 * 1024 * 1024;
