//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on the audit log and on commands whose only effect is an audit record.

/// Number of new records after which the leader writes a checkpoint, even before [`AUDIT_CHECKPOINT_INTERVAL`] has passed.
pub const AUDIT_CHECKPOINT_RECORDS: u64 = 1_000;
/// Maximum time until new records are covered by a checkpoint.
pub const AUDIT_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of distinct denials that a node buffers for unregistered callers before writing them to the log.
pub const DENIALS_KEPT_MAX: usize = 512;
/// Maximum number of distinct denials that a node buffers for each registered caller.
pub const DENIALS_KEPT_PER_ACTOR_MAX: usize = 16;
/// Maximum number of registered callers whose denials a node buffers separately.
pub const DENIALS_ACTORS_MAX: usize = 2_048;
/// How often a node writes a batch of denials to the log.
pub const DENIALS_INTERVAL: Duration = Duration::from_millis(1_000);
/// Burst size for denial records across all unregistered callers on a node.
pub const DENIALS_BURST: u32 = 256;
/// Burst size for denial records across all registered callers.
pub const DENIALS_SHARED_BURST: u32 = 1_024;
/// Time to refill one record in the [`DENIALS_BURST`] and [`DENIALS_SHARED_BURST`] budgets.
pub const DENIALS_REFILL: Duration = Duration::from_secs(5);
/// Burst size for denial records per registered caller.
pub const DENIALS_ACTOR_BURST: u32 = 32;
/// Time to refill one record in a registered caller's budget.
pub const DENIALS_ACTOR_REFILL: Duration = Duration::from_secs(60);
/// Each registered caller with denied calls gets at least one detailed audit record per interval, even if the budgets
/// are exhausted.
pub const DENIALS_ACTOR_ITEMISED_WITHIN: Duration = Duration::from_secs(3600);
/// Per-certificate burst size for commands that are refused or affect only the caller.
pub const INEFFECTIVE_COMMANDS_BURST: u32 = 512;
/// The audit record of a User takes one more token of that budget for each of this many bytes.
pub const INEFFECTIVE_COMMANDS_TOKEN_BYTES: usize = 1024;
/// Time to refill one token in the [`INEFFECTIVE_COMMANDS_BURST`] budget.
pub const INEFFECTIVE_COMMANDS_REFILL: Duration = Duration::from_secs(1);
/// Maximum number of certificates for which a leader tracks the [`INEFFECTIVE_COMMANDS_BURST`] rate limit.
pub const INEFFECTIVE_COMMANDS_ACTORS_MAX: usize = 10_000;

// Limits on Raft groups, nodes, and peer communication.

/// Maximum number of commits that wait to be applied in one group.
pub const APPLY_QUEUE_MAX: u64 = 262_144;
/// Minimum time between checks of a database's due list, unless it has a backlog.
pub const DUE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that a leader waits for a due item before it checks whether the clock has jumped.
pub const DUE_SLEEP_MAX: Duration = Duration::from_secs(5);
/// A database counts as idle after this many `RunDue` entries with no other entry between them.
pub const IDLE_DUE_ENTRIES_MIN: usize = 8;
/// Timeout for committing and applying one `RunDue` entry.
pub const DUE_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum safety margin for clock drift, added when a leader waits for a lease to expire. It also covers the time
/// between two clock readings.
pub const DRIFT_MARGIN: Duration = Duration::from_millis(50);
/// The clock drift margin for a long lease is the lease duration divided by this number. The resulting 1% is well above
/// the 0.1% by which slewed clocks can drift apart.
pub const DRIFT_SHARE: u32 = 100;
/// Maximum number of reads waiting for a read index, per group.
pub const READS_WAITING_MAX: usize = 65_536;
/// How often a forwarded call checks for a new leader while it waits for the leader's response.
pub const LEADER_LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a compaction waits for the log of its replica to be purged.
pub const PURGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call waits after another node has stopped the database's group. If the database was deleted, this node
/// usually finds out within this time and can return the right error.
pub const DELETION_NEWS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the leader waits for a node without a lease to apply a cluster command. Does not apply to revocations.
pub const GRANT_KNOWN_WAIT: Duration = Duration::from_millis(500);
/// The same for a node that has a lease. With the default lease, no node misses an acknowledged grant.
pub const GRANT_LEASE_WAIT: Duration = Duration::from_secs(2);
/// Disk space in bytes that a write to a stored document may need: the document and its old version, each written twice.
pub const REWRITE_DISK_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Disk space in bytes that all such writes of one batch may need.
pub const BATCH_REWRITE_DISK_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// How long after its deadline an unapplied command keeps its claim on disk space.
pub const DISK_CLAIM_GRACE: Duration = Duration::from_secs(10);
/// How long a node's full disk report stays valid. Also the minimum time between leadership transfer attempts caused by
/// a full disk.
pub const FULL_DISK_REMEMBERED: Duration = Duration::from_secs(5);
/// Maximum difference at which two clocks are considered to agree.
pub const CLOCKS_AGREE: Duration = Duration::from_secs(5 * 60);
/// A node warns if its clock differs from the cluster time by more than this.
pub const CLOCK_OFFSET_WARNING: Duration = Duration::from_secs(60);
/// How long a new leader waits for other nodes' clock readings after a full cluster restart.
pub const CLOCKS_WAITED_FOR: Duration = Duration::from_secs(3);
/// How long a member's clock reading stays valid.
pub const CLOCK_HEARD_FOR: Duration = Duration::from_secs(10);
/// If a log write takes longer than this, the node transfers leadership of its groups. The threshold is longer than a
/// slow fsync, but short enough for writes to resume within two election timeouts plus a second.
pub const DISK_STALL: Duration = Duration::from_millis(1_500);
/// Minimum time between leadership transfers caused by a slow disk.
pub const DISK_STALL_PAUSE: Duration = Duration::from_secs(10);
/// If a node's registry is stale for longer than this, the node transfers leadership of its databases. A normal cluster
/// group election does not leave the registry stale for this long. Writes resume within two election timeouts plus a
/// second.
pub const STALE_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a voter's lease renewals must keep arriving late before the leader counts that voter as unavailable. The
/// cluster leader transfers leadership once the remaining voters no longer form a majority. Shorter than
/// [`STALE_LEADER_TIMEOUT`], because time spent in elections is not counted.
pub const ANSWERS_LATE: Duration = Duration::from_millis(500);
/// Minimum time between leadership transfers caused by a stale registry or late responses.
pub const HANDOVER_PAUSE: Duration = Duration::from_secs(5);
/// How often the state of every group is hashed and compared with the stored hash.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Delay before each state is hashed. It spreads the load after startup and over many databases.
pub const SCRUB_PAUSE: Duration = Duration::from_millis(500);
/// Number of records hashed between sleeps.
pub const SCRUB_PIECE_RECORDS: u64 = 512;

// Limits on the processor time that one certificate or database can take from the others.

/// Maximum number of one certificate's entries that a database's leader has not applied yet.
pub const UNAPPLIED_ENTRIES_MAX: u32 = 256;
/// Maximum estimated processor time of these entries. At least one entry is accepted.
pub const UNAPPLIED_TIME_MAX: Duration = Duration::from_secs(1);
/// How long an unapplied entry still counts after its call was cancelled.
pub const UNAPPLIED_GRACE: Duration = Duration::from_secs(10);

// Limits on managing whole databases.

/// How long a node waits for such a scan on another node before it tries the next replica.
pub const INSPECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replica waits for its compaction before it reports that it is still running.
pub const COMPACTION_POLL_WAIT: Duration = Duration::from_millis(500);
/// Timeout for one poll of a replica's compaction.
pub const COMPACTION_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of finished compactions that a node remembers.
pub const COMPACTION_RESULTS_MAX: usize = 1_000;
/// The numbers after which the database IDs of a new cluster may start. All IDs then have nine digits.
pub const DATABASE_ID_OFFSETS: std::ops::Range<u32> = 100_000_000..990_000_000;
/// How many database IDs a recovery or a rebuild may skip. The number is random, so that two clusters from the same
/// origin do not assign the same IDs.
pub const SKIPPED_DATABASE_IDS: std::ops::Range<u32> = 1_000_000..2_000_000;
/// How long a member may be without a majority before its log names the way out.
pub const NO_MAJORITY_NOTICE: Duration = Duration::from_secs(5);
/// How long until that notice becomes a warning, and the time between the warnings.
pub const NO_MAJORITY_WARNING: Duration = Duration::from_secs(5 * 60);

// Limits for changing the nodes of a database.

/// A replica is behind if it needs longer than this to apply what its leader has applied.
pub const APPLY_LAG_MAX: Duration = Duration::from_millis(300);
/// How long a requested transfer of leadership waits for a replica that is behind.
pub const CATCH_UP_WAIT: Duration = Duration::from_secs(3);
/// How long the removal of a replica waits for its node, before the node counts as lost and gets a substitute.
pub const RESTART_WAIT: Duration = Duration::from_secs(15);
/// How long a preferred leader must be healthy before it takes over.
pub const PREFERRED_LEADER_DELAY: Duration = Duration::from_secs(30);
/// How often leaders compare their databases with the registry.
pub const PLACEMENT_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time between two rounds in which the cluster's leader asks all nodes for their load.
pub const BALANCE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How long a node without a replica keeps forwarding to the node that accepted its last write.
pub const LEADER_HINT_LIFE: Duration = Duration::from_secs(1);

// Limits on long-running operations. Those in the first group affect `apply`.

/// Maximum number of bytes that a step writes before its last document.
pub const OPERATION_STEP_BYTES_MAX: usize = STEP_COST_MAX / COST_WRITTEN_BYTE;

/// Timeout for the query of a step, and for its log entry.
pub const OPERATION_STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum number of documents and index entries that the query of a step may read.
pub const OPERATION_STEP_READS_MIN: u64 = 10_000;
/// Delay before a step is retried after an error.
pub const OPERATION_RETRY_DELAY: Duration = Duration::from_millis(500);

// Limits on queries: their text, their cost, and how many run at a time.

/// Maximum number of queries that a node keeps open for other nodes.
pub const FORWARDED_QUERIES_MAX: usize = 4_096;
/// How long a node waits for the next message of a forwarded query before it reports that it is still working.
pub const FORWARDED_QUERY_POLL: Duration = Duration::from_millis(500);

// Limits on keys and files in a data folder.

/// How often a node that is writing to its Raft logs reports its data folder's age to its peers, for rollback
/// detection. A rollback by less than this interval is not detected.
pub const FOLDER_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a proposal is retried if its leader is unknown or not ready.
pub const RETRY_PAUSE: Duration = Duration::from_millis(25);
