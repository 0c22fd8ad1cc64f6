//! Limits on managing whole databases.

use std::{ops::RangeInclusive, time::Duration};

/// How long a deleted database can be kept, in seconds.
pub const DELETED_DATABASE_KEPT_SECONDS: RangeInclusive<u64> = 3_600..=90 * 24 * 3_600;
/// How often the cluster leader looks for deleted databases whose keep time is over.
pub const DELETED_DATABASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of records of one kind that the storage statistics read.
pub const INSPECTION_RECORDS_MAX: u64 = 1_000_000;
/// A scan for storage statistics or transactions ends after it has read this many bytes.
pub const INSPECTION_BYTES_MAX: usize = 128 * 1024 * 1024;
/// How long a node waits for such a scan on another node before it tries the next replica.
pub const INSPECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replica waits for its compaction before it reports that it is still running.
pub const COMPACTION_POLL_WAIT: Duration = Duration::from_millis(500);
/// Timeout for one poll of a replica's compaction.
pub const COMPACTION_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of finished compactions that a node remembers.
pub const COMPACTION_RESULTS_MAX: usize = 1_000;
/// Maximum size of the sample data, in thousands of documents.
pub const SAMPLE_SCALE_MAX: u32 = 1_000;
/// Number of sample documents in one log entry.
pub const SAMPLE_STEP_DOCUMENTS: u64 = 500;
/// The numbers after which the database IDs of a new cluster may start. All IDs then have nine digits.
pub const DATABASE_ID_OFFSETS: std::ops::Range<u32> = 100_000_000..990_000_000;
