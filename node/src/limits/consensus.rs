//! Limits on Raft groups, nodes, and peer communication.

use std::time::Duration;

use super::MESSAGE_BYTES_MAX;

/// Maximum size of a message between peers, in bytes. Sufficient for one client message and its envelope.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 64;
/// Maximum number of outstanding join tokens.
pub const JOIN_TOKENS_MAX: usize = 100;
/// How long the result for a request ID is kept.
pub const REQUEST_RESULT_KEPT: Duration = Duration::from_secs(24 * 3600);
/// How long the result of a single-document write is kept. Keeping these for a day would fill the disk.
pub const WRITE_RESULT_KEPT: Duration = Duration::from_secs(3600);
/// Maximum skew between a request ID's timestamp and its log entry's time. Results within this skew are pruned in ID
/// order. Never change this value: it determines which stored results have a time key.
pub const REQUEST_ID_SKEW_MAX: Duration = Duration::from_secs(60);
/// A request's result is kept for at least this many log entries, even if clocks jump. The log cannot grow by this much
/// while a duplicate request is in transit.
pub const REQUEST_RESULT_KEPT_ENTRIES: u64 = 65_536;
/// The results of a database may take as much as its size limit, but at least this many bytes.
pub const RESULTS_BYTES_ALLOWED_MIN: u64 = 64 * 1024 * 1024;
/// Bytes that a result counts in addition to its record, for its keys and its seal.
pub const RESULT_OVERHEAD_BYTES: u64 = 128;
/// How long a result is kept even if the results are over their limit: twice the longest deadline of a call.
pub const RESULT_KEPT_MIN: Duration = Duration::from_secs(120);
/// How many bytes of results an entry discards if they are over their limit. No single result is larger.
pub const RESULTS_EVICTED_BYTES: u64 = 1024 * 1024;
/// Maximum delay before a follower is informed of a new commit index. With the delay, the next entry can usually carry
/// the index, which saves a message.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(1);
/// Maximum size of the log entries in one append message, in bytes (at least one entry is sent).
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the records in one snapshot chunk, in bytes.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Maximum length of a key in a replicated state, in bytes.
pub const STATE_KEY_BYTES_MAX: usize = 4 * 1024;
/// Maximum size of a value in a replicated state, in bytes: the stored result of a request, or a document and its
/// envelope.
pub const STATE_VALUE_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
/// Maximum size of a snapshot message, in bytes: a full chunk, its header, and one more record.
pub const SNAPSHOT_MESSAGE_BYTES_MAX: usize =
    SNAPSHOT_CHUNK_BYTES_MAX + STATE_KEY_BYTES_MAX + STATE_VALUE_BYTES_MAX + 1024 * 1024;
/// Maximum number of entries that are applied in one batch.
pub const APPLY_ENTRIES_MAX: usize = 1_024;
/// Maximum size of the commands that are applied in one batch, in bytes (at least one entry is applied).
pub const APPLY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A batch of applied entries ends once it has written this many bytes, because small commands can write a lot.
pub const APPLY_WRITTEN_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of commits that wait to be applied in one group.
pub const APPLY_QUEUE_MAX: u64 = 262_144;
/// Minimum time between checks of a database's due list, unless it has a backlog.
pub const DUE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time that a leader waits for a due item before it checks whether the clock has jumped.
pub const DUE_SLEEP_MAX: Duration = Duration::from_secs(5);
/// Timeout for committing and applying one `RunDue` entry.
pub const DUE_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of jobs in the committer's queue, across all groups.
pub const COMMIT_QUEUE_JOBS_MAX: usize = 4_096;
/// Maximum size of the entries in the committer's queue, in bytes, across all groups.
pub const COMMIT_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the entries in one committer write, in bytes (at least one job is written).
pub const COMMIT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Per-group size of the log entry cache, in bytes.
pub const LOG_CACHE_GROUP_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Total size of the log entry cache across all groups, in bytes, excluding entries that are not written yet.
pub const LOG_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of log entries already covered by a snapshot that a node keeps so that followers can catch up.
pub const LOG_ENTRIES_HELD_MAX: u64 = 20_000;
/// Minimum free disk space in bytes for keeping additional log entries while a follower receives a snapshot.
pub const LOG_HELD_ROOM_MIN: u64 = 2 * 1024 * 1024 * 1024;
/// Maximum number of in-flight calls on one peer channel.
pub const PEER_CALLS_MAX: usize = 16_384;
/// Minimum safety margin for clock drift, added when a leader waits for a lease to expire. It also covers the time
/// between two clock readings.
pub const DRIFT_MARGIN: Duration = Duration::from_millis(50);
/// The clock drift margin for a long lease is the lease duration divided by this number. The resulting 1% is well above
/// the 0.1% by which slewed clocks can drift apart.
pub const DRIFT_SHARE: u32 = 100;
/// Maximum lifetime of a join token.
pub const JOIN_TOKEN_LIFE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// A group's stored results are pruned whenever the log index is a multiple of this value.
pub const RESULTS_PRUNED_EVERY: u64 = 64;
/// Maximum number of stored results that one entry prunes. This exceeds the number of results added between pruning
/// passes.
pub const RESULTS_PRUNED_MAX: usize = 256;
/// Maximum length of an advertised address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// Maximum length of a join token ID, in bytes.
pub const JOIN_TOKEN_ID_BYTES_MAX: usize = 64;
/// Maximum number of names in one error message.
pub const REFUSAL_NAMES_MAX: usize = 20;
/// How often member addresses are resolved. Handshakes from these addresses have priority on the peer listener.
pub const PEER_ADDRESSES_INTERVAL: Duration = Duration::from_secs(30);
/// Default lifetime of a join token.
pub const JOIN_TOKEN_LIFE_DEFAULT: Duration = Duration::from_secs(3600);
/// Maximum number of reads waiting for a read index, per group.
pub const READS_WAITING_MAX: usize = 65_536;
/// How long a call waits for a fresh registry before it fails with a retryable error.
pub const FRESHNESS_WAIT: Duration = Duration::from_secs(2);
/// How often a forwarded call checks for a new leader while it waits for the leader's response.
pub const LEADER_LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for a peer's response.
pub const PEER_ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for opening one connection to a peer: name resolution, TCP, TLS and Hello together.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum and maximum backoff between attempts to connect to a peer.
pub const PEER_RECONNECT_PAUSE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_secs(1));
/// A peer channel is flapping if two of its connections broke within this window, which is longer than two reconnect
/// backoffs.
pub const PEER_FLAPPING_WINDOW: Duration = Duration::from_secs(3);
/// Maximum size of a probe message, in bytes. Any caller with a certificate may send one.
pub const PROBE_BYTES_MAX: usize = 4 * 1024;
/// HTTP/2 ping interval on a peer connection, idle or not.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a peer's ping response. A dead peer is detected within the ping interval plus this timeout.
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for the bulk connection, where a ping waits behind large messages. The other connections detect a dead peer.
pub const PEER_BULK_PING_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum unanswered bytes of one database's appends, or of one certificate's forwarded calls, on a peer's data
/// connection. More than this travels on the bulk connection.
pub const PEER_DATA_BYTES_MAX: usize = 32 * 1024;
/// HTTP/2 flow control window of a peer connection and of each of its streams, in bytes.
pub const PEER_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// How long a replaced stream stays open for its outstanding responses.
pub const PEER_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of queued frames on one peer channel.
pub const PEER_QUEUE_FRAMES_MAX: usize = 1_024;
/// Maximum size of the queued frames on one peer channel, in bytes.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of in-flight appends per group and peer.
pub const PEER_APPENDS_PER_GROUP_MAX: usize = 64;
/// Maximum number of received appends awaiting a response, per group and peer. Includes appends that the peer has
/// stopped waiting for.
pub const PEER_APPENDS_TAKEN_MAX: usize = 256;
/// Maximum total size of in-flight appends per group and peer, in bytes (at least one append is sent).
pub const PEER_APPENDS_BYTES_PER_GROUP_MAX: usize = 8 * 1024 * 1024;
/// Maximum time between a group's append responses. It is long because a follower on a busy machine may need this much
/// time for one append. Pings still detect a dead channel within seconds.
pub const PEER_APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a peer channel waits for outstanding append responses before it replaces its stream.
pub const PEER_SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent consensus calls (votes, read indexes, freshness) from one peer.
pub const PEER_CONTROL_SERVED_MAX: usize = 8_192;
/// Maximum number of concurrent forwarded calls from one peer.
pub const PEER_FORWARDS_SERVED_MAX: usize = 2_048;
/// Maximum number of snapshots that a node receives concurrently.
pub const SNAPSHOTS_RECEIVED_MAX: usize = 2;
/// Idle timeout between snapshot messages.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the sender of a snapshot waits for the receiver to accept the next message, or to respond after the last
/// one. The transfer as a whole has no time limit.
pub const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Valid range for `raft.snapshot_after_mib`.
pub const SNAPSHOT_AFTER_MIB: std::ops::RangeInclusive<usize> = 1..=65_536;
/// Log growth that triggers a snapshot of a small database, in MiB. It leaves room for the largest entries.
pub const SMALL_DATABASE_LOG_MIB: usize = 16;
/// Minimum time between two readings of a database's size, for the size of its log.
pub const STATE_SIZE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a compaction waits for the log of its replica to be purged.
pub const PURGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long log entries are kept for a follower after it has received a snapshot.
pub const SNAPSHOT_GRACE: Duration = Duration::from_secs(30);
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
/// Maximum size of an encrypted cluster secret, in bytes.
pub const SEALED_SECRET_BYTES_MAX: usize = 256;
/// Maximum number of cluster secrets in use: the current one and those that a rotation replaces.
pub const CLUSTER_SECRETS_MAX: usize = 8;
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
