//! The limits of this crate, and those that all crates share.

use std::{ops::RangeInclusive, time::Duration};

pub(crate) use rookery_base::limits::*;

// Limits on the audit log and on commands whose only effect is an audit record.

/// Maximum number of records in the audit log. Older ones are pruned, up to a checkpoint.
pub const AUDIT_RECORDS_MAX: u64 = 1_000_000;
/// Maximum size of the records in the audit log, in bytes. Older ones are pruned, up to a checkpoint.
pub const AUDIT_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Maximum number of older administrative records that are kept beyond [`AUDIT_RECORDS_MAX`] and [`AUDIT_BYTES_MAX`].
pub const AUDIT_OLDER_RECORDS_MAX: u64 = 500_000;
/// Maximum total size of the older administrative records (see [`AUDIT_OLDER_RECORDS_MAX`]), in bytes.
pub const AUDIT_OLDER_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of changed records that one audit record lists.
pub const AUDIT_CHANGES_MAX: usize = 1_024;
/// Maximum number of fields that an audit record lists per command or record.
pub const AUDIT_FIELDS_MAX: usize = 32;
/// Maximum number of records that are read at once when the audit log is scanned.
pub const AUDIT_CHUNK_RECORDS: u64 = 500;

// Limits on certificates, registration, renewal and the second factor.

/// Maximum number of CAs with which clients verify the nodes.
pub const SERVER_CAS_MAX: usize = 16;
/// Maximum size of an encrypted private key, in bytes.
pub const SEALED_KEY_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of entries that a list request sorts in memory. If more could match the filters, the request scans
/// the index for the requested sort order instead.
pub const LIST_SORTED_MAX: usize = 4_096;
/// A Cluster Admin can be deleted only if another Cluster Admin's certificate remains valid for at least this long.
pub const ADMINISTRATOR_LASTS: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of renewed certificates with the same key in one entry.
pub const RENEWALS_PER_KEY_MAX: usize = 5;
/// Maximum length of the reason given for an admin socket command, in bytes.
pub const OWNER_REASON_BYTES_MAX: usize = 64;
/// Number of wrong codes within [`WRONG_CODE_WINDOW`] after which a certificate's second factor is locked.
pub const WRONG_CODES_MAX: usize = 5;
/// How long a wrong code counts towards a lockout.
pub const WRONG_CODE_WINDOW: Duration = Duration::from_secs(5 * 60);
/// Maximum size of a second factor's encrypted data, in bytes.
pub const SECOND_FACTOR_BYTES_MAX: usize = 2 * 1024;

// Limits on Raft groups, nodes, and peer communication.

/// Maximum number of outstanding join tokens.
pub const JOIN_TOKENS_MAX: usize = 100;
/// Maximum length of an advertised address, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// Maximum length of a join token ID, in bytes.
pub const JOIN_TOKEN_ID_BYTES_MAX: usize = 64;
/// Maximum size of an encrypted cluster secret, in bytes.
pub const SEALED_SECRET_BYTES_MAX: usize = 256;
/// Range of a stored election timeout, in milliseconds. It starts at three of the shortest possible heartbeat intervals.
pub const ELECTION_TIMEOUT_MS: RangeInclusive<u64> = 30..=60_000;

// Limits on outbound connections.

/// Maximum number of outbound rules.
pub const OUTBOUND_RULES_MAX: usize = 100;
/// Maximum number of connection strings of a database.
pub const CONNECTION_STRINGS_MAX: usize = 100;
/// Maximum length of the name of a connection string, in bytes.
pub const CONNECTION_STRING_NAME_BYTES_MAX: usize = 64;
/// Maximum size of the CAs of a target, in bytes.
pub const TARGET_CA_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of addresses of a target that is a cluster.
pub const TARGET_ADDRESSES_MAX: usize = 8;
/// Maximum length of the name of a user, database, table or column of a SQL server, in bytes.
pub const SQL_NAME_BYTES_MAX: usize = 256;
/// Maximum number of tables of a SQL ETL.
pub const SQL_TABLES_MAX: usize = 32;
/// Maximum size of the sealed secret of a connection string, in bytes.
pub const SEALED_LOGIN_BYTES_MAX: usize = 2 * 1024;

// Limits on the licence.

/// Maximum total size of the texts in a support contract, in bytes.
pub const CONTRACT_BYTES_MAX: usize = 4 * 1024;

// Limits on managing whole databases.

/// How long a deleted database can be kept, in seconds.
pub const DELETED_DATABASE_KEPT_SECONDS: RangeInclusive<u64> = 3_600..=90 * 24 * 3_600;

// Limits on cluster backups.

/// Size in bytes after which a part of a cluster backup ends. A restore writes one log entry for each part.
pub const BACKUP_PART_BYTES: usize = 128 * 1024;

// Limits for changing the nodes of a database.

/// Maximum number of voters in a database. There is one more while a lost node is being replaced.
pub const DATABASE_VOTERS_MAX: usize = 7;
/// Number of group changes that a database record keeps.
pub const GROUP_CHANGES_KEPT: usize = 16;
/// Maximum length of the reason for an automatic decision.
pub const GROUP_REASON_BYTES_MAX: usize = 256;
/// Default time for which a node may be unreachable before its replicas are replaced.
pub const REPLACE_AFTER_DEFAULT: Duration = Duration::from_secs(15 * 60);
/// How long a substitute may be unreachable before the cluster selects another one.
pub const SUBSTITUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// Free disk space that a node needs in order to receive a replica for balance, beyond twice the size of the database.
pub const BALANCE_FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;
/// Number of decisions that the observer log keeps.
pub const DECISIONS_KEPT: u64 = 10_000;

// Limits on client requests and responses.

/// Highest limit that the client configuration can set for the calls in a unit of work.
pub const REQUESTS_PER_UNIT_MAX: u32 = 10_000;

// Limits on tasks and restores.

/// Maximum number of tasks of one database.
pub const DATABASE_TASKS_MAX: usize = 100;
/// Maximum number of server-wide tasks. Each of them has a status for every database.
pub const SERVER_WIDE_TASKS_MAX: usize = 8;
/// Maximum number of tasks in a cluster.
pub const TASKS_MAX: usize = 20_000;
/// Maximum length of a cron expression or the name of a time zone, in bytes.
pub const SCHEDULE_TEXT_BYTES_MAX: usize = 128;
/// Maximum length of a message in the status of a task or a restore, in characters.
pub const TASK_MESSAGE_CHARS_MAX: usize = 400;
/// Number of errors that the status of a task keeps.
pub const TASK_ERRORS_MAX: usize = 20;
/// Default time for which a runner may be silent, in seconds. A backup that moves must start again, so this is long.
pub const FAILOVER_SECONDS_DEFAULT: u32 = 300;
/// The same default for tasks that follow the change feed. They lose at most one batch when they move.
pub const FEED_FAILOVER_SECONDS_DEFAULT: u32 = 15;
/// Maximum delay of a replication, in seconds. It is half of the default tombstone retention.
pub const REPLICATION_DELAY_SECONDS_MAX: u64 = 7 * 24 * 3_600;
/// Maximum number of transforms of a task.
pub const TRANSFORMS_MAX: usize = 16;
/// Maximum number of collections of a transform.
pub const TRANSFORM_COLLECTIONS_MAX: usize = 32;
/// Maximum size of the scripts of a task together, in bytes.
pub const TASK_SCRIPTS_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the definitions of a database's tasks together, in bytes. They must fit into a backup's manifest.
pub const DATABASE_DEFINITIONS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum time for which a runner may be silent, in seconds.
pub const FAILOVER_SECONDS_MAX: u32 = 3_600;
/// Delay before the second attempt of a task, in milliseconds. It doubles with each attempt.
pub const TASK_RETRY_MS_MIN: i64 = 5_000;
/// Maximum delay between two attempts of a task, in milliseconds.
pub const TASK_RETRY_MS_MAX: i64 = 15 * 60 * 1_000;
/// A task fails after its destination has refused this many attempts, so that its account is not locked.
pub const TASK_REFUSALS_MAX: u32 = 3;
/// Maximum number of restores and verifications that run or wait.
pub const RESTORES_ACTIVE_MAX: usize = 32;
/// Number of ended restores and verifications that are kept.
pub const RESTORES_ENDED_MAX: usize = 100;
/// Default for the number of days for which retention keeps every backup.
pub const BACKUP_KEEP_DAYS_MIN_DEFAULT: u32 = 7;

// Limits on ACME.

/// Maximum number of email addresses of the account.
pub const ACME_CONTACTS_MAX: usize = 8;
/// Maximum size of a URL, an answer, an error message or the sealed account key, in bytes.
pub const ACME_TEXT_BYTES_MAX: usize = 512;
/// How long an order reserves its names and its answers are served, in milliseconds.
pub const ACME_ORDER_MS: i64 = 30 * 60 * 1000;
