//! Limits on the processor time that one certificate or database can take from the others.

use std::time::Duration;

/// Percentage of the cores on which one certificate can run heavy work. It gets at least one core.
pub const OWNER_CORES_PERCENT: usize = 75;
/// Maximum number of threads with heavy work for each core.
pub const TURNS_PER_CORE_MAX: usize = 8;
/// After this time, used processor time counts half.
pub const USAGE_HALF_LIFE: Duration = Duration::from_secs(5);
/// Log entries that take less processor time than this are charged only to their database.
pub const CHARGED_TIME_MIN: Duration = Duration::from_millis(1);
/// Maximum time that one step of all light calls of a certificate may take, for each core. Further calls are heavy.
pub const LIGHT_BACKLOG_MAX: Duration = Duration::from_millis(20);
/// Messages above this size in bytes are decoded, checked and encoded as heavy work.
pub const LIGHT_MESSAGE_BYTES_MAX: usize = 128 * 1024;
/// A batch of applied entries ends once it has taken this much processor time. Its position is then stored, and other
/// databases get a turn.
pub const APPLY_TIME_MAX: Duration = Duration::from_millis(20);
/// Maximum number of one certificate's entries that a database's leader has not applied yet.
pub const UNAPPLIED_ENTRIES_MAX: u32 = 256;
/// Maximum estimated processor time of these entries. At least one entry is accepted.
pub const UNAPPLIED_TIME_MAX: Duration = Duration::from_secs(1);
/// How long an unapplied entry still counts after its call was cancelled.
pub const UNAPPLIED_GRACE: Duration = Duration::from_secs(10);

/// Returns whether an owner may hold `own` units of a pool in which `used` of `total` units are taken, including its
/// own. An owner may hold as much as remains free, so a few owners cannot empty the pool (Choudhury and Hahne, "Dynamic
/// queue length thresholds for shared-memory packet switches", 1998).
#[must_use]
pub fn is_fair_share(own: usize, used: usize, total: usize) -> bool {
    used.saturating_add(own) <= total
}
