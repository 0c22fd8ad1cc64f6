//! Limits on subscriptions and their workers.

use std::time::Duration;

/// Maximum number of subscriptions in a database.
pub const SUBSCRIPTIONS_MAX: usize = 1_000;
/// Maximum length of a subscription name, in bytes.
pub const SUBSCRIPTION_NAME_BYTES_MAX: usize = 128;
/// Maximum length of the ID of a worker and of the name of its node, in bytes.
pub const SUBSCRIPTION_WORKER_BYTES_MAX: usize = 256;
/// Maximum length of a subscription's query, in bytes. Every acknowledgement rewrites it.
pub const SUBSCRIPTION_QUERY_BYTES_MAX: usize = 4 * 1024;
/// Default number of documents in a batch.
pub const SUBSCRIPTION_BATCH_DEFAULT: u32 = 256;
/// Maximum number of documents in a batch.
pub const SUBSCRIPTION_BATCH_MAX: u32 = 4_096;
/// How long a hold lasts without renewal, in milliseconds.
pub const SUBSCRIPTION_HOLD_MS: i64 = 10_000;
/// How often the node that serves a worker renews its hold.
pub const SUBSCRIPTION_RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// Minimum time between the reads of a stream that has nothing to send.
pub const SUBSCRIPTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a subscription stops testing further documents and lets the others take their turn.
pub const SUBSCRIPTION_FILTER_SLICE: Duration = Duration::from_millis(100);
/// Timeout for testing one document.
pub const SUBSCRIPTION_FILTER_TIMEOUT: Duration = Duration::from_secs(5);
