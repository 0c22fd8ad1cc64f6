//! Limits of Raft groups, nodes, and peer communication.

use std::time::Duration;

use super::MESSAGE_BYTES_MAX;

/// Largest message between peers in bytes. Sufficient for one client message and its envelope.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 64;
/// Maximum number of open join tokens.
pub const JOIN_TOKENS_MAX: usize = 100;
/// How long the result for a request id is kept.
pub const REQUEST_RESULT_KEPT: Duration = Duration::from_secs(24 * 3600);
/// How long the result for a write of one document is kept. A day of these results would fill the disk.
pub const WRITE_RESULT_KEPT: Duration = Duration::from_secs(3600);
/// Minimum number of log entries for which the result for a request id is kept, even if clocks jump. More entries than
/// can be written while a duplicate of the request is still in transit.
pub const REQUEST_RESULT_KEPT_ENTRIES: u64 = 65_536;
/// Maximum delay before a follower is informed of a new commit index. With the delay, the next entry can usually
/// contain the index, which saves a message.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(1);
/// Maximum size of the log entries in one append message in bytes (at least one entry is sent).
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the records in one snapshot chunk in bytes.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Longest key in a replicated state in bytes.
pub const STATE_KEY_BYTES_MAX: usize = 4 * 1024;
/// Largest value in a replicated state in bytes: the stored result of a request, or a document and its envelope.
pub const STATE_VALUE_BYTES_MAX: usize = MESSAGE_BYTES_MAX;
/// Largest snapshot message in bytes: a full chunk, its header, and one more record.
pub const SNAPSHOT_MESSAGE_BYTES_MAX: usize =
    SNAPSHOT_CHUNK_BYTES_MAX + STATE_KEY_BYTES_MAX + STATE_VALUE_BYTES_MAX + 1024 * 1024;
/// Maximum number of entries that are applied in one batch.
pub const APPLY_ENTRIES_MAX: usize = 1_024;
/// Maximum size of the commands that are applied in one batch in bytes (at least one entry is applied).
pub const APPLY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of queued jobs of the committer, for all groups together.
pub const COMMIT_QUEUE_JOBS_MAX: usize = 4_096;
/// Maximum size of the entries in the committer's queue in bytes, for all groups together.
pub const COMMIT_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the entries in one write of the committer in bytes (at least one job is written).
pub const COMMIT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Size of the cache of recent log entries for one group in bytes.
pub const LOG_CACHE_GROUP_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Size of the cache of recent log entries for all groups together in bytes, excluding entries that are not written
/// yet.
pub const LOG_CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of log entries that a node keeps although a snapshot contains them, for followers that are or were
/// behind.
pub const LOG_ENTRIES_HELD_MAX: u64 = 20_000;
/// Minimum free disk space in bytes for keeping additional log entries while a follower receives a snapshot.
pub const LOG_HELD_ROOM_MIN: u64 = 2 * 1024 * 1024 * 1024;
/// Maximum number of unanswered calls on one peer channel.
pub const PEER_CALLS_MAX: usize = 16_384;
/// Minimum safety margin for clock drift. A leader that waits until a lease has expired also waits for this margin. It
/// covers the time between two readings of a clock too.
pub const DRIFT_MARGIN: Duration = Duration::from_millis(50);
/// Divisor for the safety margin of long leases: the margin is the lease divided by this number. Gradually adjusted
/// (slewed) clocks differ by only a thousandth.
pub const DRIFT_SHARE: u32 = 100;
/// Longest lifetime of a join token.
pub const JOIN_TOKEN_LIFE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Stored results of a group are pruned when the log index is a multiple of this.
pub const RESULTS_PRUNED_EVERY: u64 = 64;
/// Maximum number of stored results that one entry prunes. Higher than the number of new results between two prunings.
pub const RESULTS_PRUNED_MAX: usize = 256;
/// Longest advertised address in bytes.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// Longest id of a join token in bytes.
pub const JOIN_TOKEN_ID_BYTES_MAX: usize = 64;
/// Maximum number of names in one error message.
pub const REFUSAL_NAMES_MAX: usize = 20;
/// How often the addresses of members are resolved. Handshakes from these addresses have priority on the peer listener.
pub const PEER_ADDRESSES_INTERVAL: Duration = Duration::from_secs(30);
/// Default lifetime of a join token.
pub const JOIN_TOKEN_LIFE_DEFAULT: Duration = Duration::from_secs(3600);
/// Maximum number of reads in one group that wait for a read index.
pub const READS_WAITING_MAX: usize = 65_536;
/// How long a call waits for a fresh registry before it fails with a retryable error.
pub const FRESHNESS_WAIT: Duration = Duration::from_secs(2);
/// How often a forwarded call checks for a new leader while it waits for the leader's answer.
pub const LEADER_LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for the answer of a peer.
pub const PEER_ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for connecting to a peer: name resolution, TCP, TLS and Hello together.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Shortest and longest pause between attempts to connect to a peer.
pub const PEER_RECONNECT_PAUSE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_secs(1));
/// A peer channel is flapping if two of its connections broke within this time. It spans more than two reconnect pauses.
pub const PEER_FLAPPING_WINDOW: Duration = Duration::from_secs(3);
/// Largest message of a probe in bytes. Any caller with a certificate may send one.
pub const PROBE_BYTES_MAX: usize = 4 * 1024;
/// Interval of HTTP/2 pings on a peer connection, idle or not.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for the answer to such a ping. The interval plus the timeout is the time until a dead peer is detected.
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(3);
/// HTTP/2 flow control window of a peer connection and of each of its streams, in bytes.
pub const PEER_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// How long a replaced stream stays open for its outstanding responses.
pub const PEER_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of queued frames on one peer channel.
pub const PEER_QUEUE_FRAMES_MAX: usize = 1_024;
/// Maximum size of the queued frames on one peer channel in bytes.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of unanswered appends of one group to one peer.
pub const PEER_APPENDS_PER_GROUP_MAX: usize = 64;
/// Maximum number of appends of one group that a node has accepted from one peer and not answered yet, including those
/// for which the peer no longer waits.
pub const PEER_APPENDS_TAKEN_MAX: usize = 256;
/// Maximum size of one group's unanswered appends to one peer in bytes (at least one append is sent).
pub const PEER_APPENDS_BYTES_PER_GROUP_MAX: usize = 8 * 1024 * 1024;
/// Longest time between two answers to appends of one group. A follower on a busy machine may need this long for one
/// append, and pings detect a dead channel within seconds.
pub const PEER_APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a peer channel waits for outstanding answers to appends before it replaces its stream.
pub const PEER_SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent consensus calls (votes, read indexes, freshness) from one peer.
pub const PEER_CONTROL_SERVED_MAX: usize = 8_192;
/// Maximum number of concurrent forwarded calls from one peer.
pub const PEER_FORWARDS_SERVED_MAX: usize = 2_048;
/// Maximum number of snapshots that a node receives concurrently.
pub const SNAPSHOTS_RECEIVED_MAX: usize = 2;
/// Timeout between two messages of a snapshot.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for transferring and installing a snapshot.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// How long log entries are kept for a follower after it received a snapshot.
pub const SNAPSHOT_GRACE: Duration = Duration::from_secs(30);
/// How long a call waits after another node has stopped the group of its database. If the database was deleted, this
/// node usually learns it in this time and can return the right error.
pub const DELETION_NEWS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum delay of the response to a cluster command that revokes nothing. The leader waits until all nodes have
/// applied the command, but not longer than this.
pub const GRANT_KNOWN_WAIT: Duration = Duration::from_millis(500);
/// How long a node's report of a full disk is valid, and the minimum time between two attempts to transfer leadership
/// because of it.
pub const FULL_DISK_REMEMBERED: Duration = Duration::from_secs(5);
/// Clocks are considered consistent if they differ by at most this.
pub const CLOCKS_AGREE: Duration = Duration::from_secs(5 * 60);
/// How long a new leader waits for the clock readings of other nodes, after all nodes were restarted.
pub const CLOCKS_WAITED_FOR: Duration = Duration::from_secs(3);
/// How long a clock reading of a member is used.
pub const CLOCK_HEARD_FOR: Duration = Duration::from_secs(10);
/// Largest encrypted cluster secret in bytes.
pub const SEALED_SECRET_BYTES_MAX: usize = 256;
/// Maximum number of cluster secrets in use: the current one and those that a rotation replaces.
pub const CLUSTER_SECRETS_MAX: usize = 8;
/// If a write of the logs takes longer than this, the node transfers the leadership of its groups. Longer than a slow
/// fsync, and short enough for writes to continue within two election timeouts plus a second.
pub const DISK_STALL: Duration = Duration::from_millis(1_500);
/// Minimum time between two leadership transfers because of a slow disk.
pub const DISK_STALL_PAUSE: Duration = Duration::from_secs(10);
/// If the registry of a node is stale for longer than this, the node transfers the leadership of its databases. During
/// a normal election of the cluster group, the registry is stale for a shorter time. Writes continue within two
/// election timeouts plus a second.
pub const STALE_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The leader of the cluster group transfers leadership if its answers about freshness have been late for this long,
/// for so many voters that the others are not a majority. Shorter than [`STALE_LEADER_TIMEOUT`], because the time of
/// elections is not counted.
pub const ANSWERS_LATE: Duration = Duration::from_millis(500);
/// Minimum time between two leadership transfers because of a stale registry or late answers.
pub const HANDOVER_PAUSE: Duration = Duration::from_secs(5);
/// How often the state of every group is hashed and compared with the stored hash.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Pause before each state is hashed. It spreads the load after startup and over many databases.
pub const SCRUB_PAUSE: Duration = Duration::from_millis(500);
/// Number of records that are hashed without a pause.
pub const SCRUB_PIECE_RECORDS: u64 = 512;
