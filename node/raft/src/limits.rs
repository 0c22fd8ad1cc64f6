//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on Raft groups, nodes, and peer communication.

/// Maximum size of a message between peers, in bytes. Sufficient for one client message and its envelope.
pub const PEER_MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum delay before a follower is informed of a new commit index. With the delay, it applies several entries in
/// one run.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(8);
/// How long a replica's votes are held back after an append. All members must use the same value.
pub const VOTE_PROMISE: Duration = Duration::from_millis(500);
/// How long a leader relies on that promise. The difference allows for clocks that run at different speeds.
pub const READ_LEASE: Duration = Duration::from_millis(400);
/// Maximum size of the log entries in one append message, in bytes (at least one entry is sent).
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the records in one snapshot chunk, in bytes.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a snapshot message, in bytes: a full chunk, its header, and one more record.
pub const SNAPSHOT_MESSAGE_BYTES_MAX: usize =
    SNAPSHOT_CHUNK_BYTES_MAX + STATE_KEY_BYTES_MAX + STATE_VALUE_BYTES_MAX + 1024 * 1024;
/// Maximum number of entries that are applied in one batch.
pub const APPLY_ENTRIES_MAX: usize = 1_024;
/// Maximum size of the commands that are applied in one batch, in bytes (at least one entry is applied).
pub const APPLY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A batch of applied entries ends once it has written this many bytes, because small commands can write a lot.
pub const APPLY_WRITTEN_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of jobs in the committer's queue, across all groups.
pub const COMMIT_QUEUE_JOBS_MAX: usize = 4_096;
/// Maximum size of the entries in the committer's queue, in bytes, across all groups.
pub const COMMIT_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the entries in one committer write, in bytes (at least one job is written).
pub const COMMIT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Entries share a log record up to this size. Reading one entry from the store decodes its whole record.
pub const LOG_RECORD_BYTES_MAX: usize = 16 * 1024;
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
/// Log growth that triggers a snapshot of a small database, in MiB. It leaves room for the largest entries.
pub const SMALL_DATABASE_LOG_MIB: usize = 16;
/// Minimum time between two readings of a database's size, for the size of its log.
pub const STATE_SIZE_INTERVAL: Duration = Duration::from_secs(2);
/// How long log entries are kept for a follower after it has received a snapshot.
pub const SNAPSHOT_GRACE: Duration = Duration::from_secs(30);

// Limits on the processor time that one certificate or database can take from the others.

/// A batch of applied entries ends once it has taken this much processor time. Its position is then stored, and other
/// databases get a turn.
pub const APPLY_TIME_MAX: Duration = Duration::from_millis(20);

// Limits on keys and files in a data folder.

/// Maximum number of sessions (one per startup) that a node remembers and reports to its peers, to detect a rollback of
/// its data folder. This allows for many restarts while a peer is unreachable.
pub const FOLDER_SESSIONS_TOLD: usize = 64;
/// How often changes that do not fit on the disk are tried again. Shorter than `RESERVE_LOAN`.
pub const ROOM_RETRY_INTERVAL: Duration = Duration::from_millis(200);
