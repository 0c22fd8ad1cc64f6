//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on SQL servers.

/// Timeout for the test of a login. It fits into one attempt of a client.
pub const SQL_TEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for one batch of a SQL ETL.
pub const SQL_BATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of documents in one batch of a SQL migration.
pub const SQL_BATCH_DOCUMENTS_MAX: u64 = 1_000;

// Limits on attachments and bulk inserts.

/// Maximum number of chunks of one upload that are in flight.
pub const UPLOAD_CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// Maximum number of concurrent uploads on a node. One certificate may use half of them.
pub const UPLOADS_MAX: usize = 64;
/// Maximum number of batches of one bulk insert that are in flight.
pub const BULK_BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Maximum number of batches of one import that are in flight. More would often overtake each other, and be sent twice.
pub const IMPORT_BATCHES_IN_FLIGHT_MAX: usize = 2;
/// Maximum size of the documents of one bulk insert that are in flight, in bytes.
pub const BULK_BYTES_IN_FLIGHT_MAX: usize = 16 * 1024 * 1024;

// Limits on cluster backups.

/// Maximum number of concurrent cluster backups on a node.
pub const CLUSTER_BACKUPS_MAX: usize = 4;

// Limits on the audit log and on commands whose only effect is an audit record.

/// Maximum number of records that are scanned for one page of the audit list, including those that do not match the filter.
pub const AUDIT_LOOKED_AT_MAX: u64 = 20_000;
/// Maximum number of concurrent scans of the whole audit log (verify, export) on a node.
pub const AUDIT_WALKS_MAX: usize = 2;
/// Maximum number of concurrent streams of new audit records on a node.
pub const AUDIT_TAILS_MAX: usize = 64;
/// Number of messages buffered for each audit stream reader.
pub const AUDIT_TAIL_QUEUE: usize = 16;
/// How long an audit stream or export waits for a slow reader before it disconnects the reader.
pub const AUDIT_TAIL_PATIENCE: Duration = Duration::from_secs(5);

// Limits on certificates, registration, renewal and the second factor.

/// Maximum password length for an uploaded PKCS#12 file, in bytes.
pub const PKCS12_PASSWORD_BYTES_MAX: usize = 1_024;
/// Interval between warnings about a CA that expires soon.
pub const CA_EXPIRY_NOTICE_INTERVAL: Duration = Duration::from_secs(3600);
/// Maximum password length for a generated certificate package, in characters.
pub const PASSWORD_CHARS_MAX: usize = 128;
/// Default lifetime of a generated certificate.
pub const CERTIFICATE_LIFE_DEFAULT: Duration = Duration::from_secs(5 * 365 * 24 * 3600);
/// How often the leader checks for certificates that expire soon.
pub const EXPIRY_NOTICE_INTERVAL: Duration = Duration::from_secs(60);
/// Default lifetime of a second-factor session.
pub const SESSION_LIFE_DEFAULT: Duration = Duration::from_secs(2 * 3600);
/// Maximum number of concurrent second-factor code checks on one node. Further calls fail with a retryable error.
pub const CODE_CHECKS_MAX: usize = 64;

// Limits on connections, their streams, and open files.

/// How often connections are checked for expired certificates.
pub const EXPIRY_LOOK_INTERVAL: Duration = Duration::from_millis(250);

// Limits on Raft groups, nodes, and peer communication.

/// How often member addresses are resolved. Handshakes from these addresses have priority on the peer listener.
pub const PEER_ADDRESSES_INTERVAL: Duration = Duration::from_secs(30);
/// Default lifetime of a join token.
pub const JOIN_TOKEN_LIFE_DEFAULT: Duration = Duration::from_secs(3600);

// Limits on connection strings.

/// Maximum length of the secret of a connection string, in bytes.
pub const LOGIN_SECRET_BYTES_MAX: usize = 1_024;
/// Maximum number of exposed connection strings that the removal of a node lists.
pub const EXPOSED_LISTED_MAX: usize = 1_000;

// Limits on managing whole databases.

/// How often the cluster leader looks for deleted databases whose keep time is over.
pub const DELETED_DATABASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

// Limits on log streams, traffic streams and debug packages.

/// Maximum number of these streams on a node. One certificate may use half of them.
pub const DIAGNOSTIC_STREAMS_MAX: usize = 16;
/// Number of messages buffered for the reader of such a stream.
pub const DIAGNOSTIC_QUEUE: usize = 2;
/// How long such a stream waits for a slow reader.
pub const DIAGNOSTIC_PATIENCE: Duration = Duration::from_secs(5);
/// Size in bytes at which a message to the client is full.
pub const DIAGNOSTIC_MESSAGE_BYTES: usize = 32 * 1024;
/// Size in bytes at which a page of one node's events or calls is full.
pub const DIAGNOSTIC_PAGE_BYTES: usize = 256 * 1024;
/// Pause between two polls of the nodes.
pub const DIAGNOSTIC_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for the response of one node.
pub const DIAGNOSTIC_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the files of one node for a debug package.
pub const DEBUG_PACKAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum length of a text in a filter, in bytes.
pub const DIAGNOSTIC_FILTER_BYTES_MAX: usize = 256;
/// Maximum number of console scripts that run on a node at the same time.
pub const CONSOLE_SCRIPTS_MAX: usize = 4;
/// Maximum duration of a console script, including its calls.
pub const CONSOLE_DURATION_MAX: Duration = Duration::from_secs(30);
/// Default duration of a changed log level.
pub const LOG_LEVEL_TIME_DEFAULT: Duration = Duration::from_secs(10 * 60);
/// Maximum duration of a changed log level.
pub const LOG_LEVEL_TIME_MAX: Duration = Duration::from_secs(24 * 3600);

// Limits on documents and databases.

/// Default size limit of a database.
pub const DATABASE_BYTES_DEFAULT: u64 = 10 * 1024 * 1024 * 1024;

// Limits on long-running operations. Those in the first group affect `apply`.

/// How often a node reports on an operation that it runs.
pub const OPERATION_REPORT_INTERVAL: Duration = Duration::from_millis(750);
/// Timeout for one such report.
pub const OPERATION_REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time between two messages to a client that watches an operation.
pub const OPERATION_WATCH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Maximum number of heavy operations, such as imports, that a node runs at once.
pub const HEAVY_OPERATIONS_MAX: usize = 2;
/// Maximum number of those that Users control. One slot remains for Operators, so that they can always restore.
pub const HEAVY_OPERATIONS_OF_USERS_MAX: usize = HEAVY_OPERATIONS_MAX - 1;
/// Maximum size of one read from a file that is imported, in bytes.
pub const IMPORT_READ_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of documents that the dry run of an import shows.
pub const IMPORT_PREVIEW_DOCUMENTS_MAX: usize = 5;
/// Maximum size of the start of each of these documents, in bytes.
pub const IMPORT_PREVIEW_BYTES_MAX: usize = 1024;
/// How long a migration repeats a call to its source.
pub const MIGRATION_PATIENCE: Duration = Duration::from_secs(5);
/// Maximum size of the descriptions of losses that a migration keeps, in bytes.
pub const MIGRATION_PROBLEMS_BYTES_MAX: usize = 3 * 1024;
/// Maximum number of certificates of another server in a preview.
pub const MIGRATION_CERTIFICATES_MAX: usize = 1_000;
/// Maximum number of requests for their details that run at once.
pub const MIGRATION_REQUESTS_IN_FLIGHT_MAX: usize = 16;
/// Maximum number of warnings about one of them.
pub const MIGRATION_WARNINGS_MAX: usize = 10;

// Limits on client requests and responses.

/// How often an idle change feed sends its cursor, and how often a feed confirms that its replica is up to date.
pub const FEED_CURSOR_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between the reads of a change feed that has caught up. It batches the changes of a busy database.
pub const FEED_READ_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Minimum time between the reads of all change feeds of one certificate that are catching up on a node.
pub const FEED_CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);
/// How often a change feed polls for changes on a node without a replica.
pub const FEED_POLL_INTERVAL: Duration = Duration::from_millis(200);

// Limits on subscriptions and their workers.

/// How often the node that serves a worker renews its hold.
pub const SUBSCRIPTION_RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// Minimum time between the reads of a stream that has nothing to send.
pub const SUBSCRIPTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a subscription stops testing further documents and lets the others take their turn.
pub const SUBSCRIPTION_FILTER_SLICE: Duration = Duration::from_millis(100);
/// Timeout for testing one document.
pub const SUBSCRIPTION_FILTER_TIMEOUT: Duration = Duration::from_secs(5);

// Limits on tasks, backups and restores.

/// How often a node looks for tasks that are due, and the cluster leader for tasks without a runner.
pub const TASK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often running work is authorized again while it waits for its destination.
pub const WORK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a restore or a single backup waits for a leader before it fails.
pub const WORK_PATIENCE: Duration = Duration::from_secs(60);
/// A backup is overdue when it has been due for this long, in milliseconds.
pub const BACKUP_OVERDUE_MS: i64 = 3_600_000;
/// Number of future runs that a task shows.
pub const TASK_RUNS_SHOWN: usize = 5;
/// Maximum number of skipped runs that one backup counts.
pub const SKIPPED_RUNS_MAX: usize = 10_000;
/// Maximum number of blocked tasks in a response.
pub const BLOCKED_TASKS_LISTED_MAX: usize = 100;
/// A page of restore points ends after this many files.
pub const RESTORE_POINTS_PER_PAGE: usize = 500;

// Limits on tasks that follow the change feed.

/// Minimum time between two progress reports of a task. Each one is an entry in the cluster group.
pub const FEED_REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of reads that count how far a task is behind. Each one counts up to 1,000 changes.
pub const CHANGES_BEHIND_READS_MAX: usize = 100;
/// How long a task waits for its database or its destination before the attempt fails. It covers an election.
pub const FEED_PATIENCE: Duration = Duration::from_secs(10);
/// How often a replication with a delay looks for changes that have become old enough.
pub const REPLICATION_DELAY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of documents in a batch of an ETL task.
pub const ETL_BATCH_MAX: u32 = 1_000;
/// Each failed attempt in a row divides the size of the first batch by this number. Each batch then doubles it.
pub const ETL_BATCH_DIVISOR: u32 = 8;
/// An ETL task fails if more than half of a batch of at least this many documents fails.
pub const ETL_JUDGED_BATCH_MIN: usize = 20;
/// Number of documents whose results one batch of a clean deletes, unless the destination refuses that many.
pub const ETL_CLEANED_DOCUMENTS_MAX: u32 = 500;
/// Time without a batch after which an ETL task ends its script worker.
pub const ETL_WORKER_IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of calls on a node that check or test the scripts of a task. Each one runs a process.
pub const ETL_TESTS_MAX: usize = 4;
/// Validity of the certificate of a connection string, in milliseconds.
pub const CONNECTION_CERTIFICATE_LIFE_MS: i64 = 10 * 365 * 24 * 3_600_000;
/// How far that validity is backdated for the clock of the other cluster, in milliseconds.
pub const CONNECTION_CERTIFICATE_BACKDATED_MS: i64 = 24 * 3_600_000;

// Limits on SNMP.

/// Delay before the first attempt to reconnect to `snmpd`. It doubles after each failure.
pub const SNMP_RECONNECT_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Maximum delay between attempts to connect to `snmpd`.
pub const SNMP_RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long values are reused for further requests.
pub const SNMP_VALUES_AGE_MAX: Duration = Duration::from_secs(2);
/// Minimum interval between checks for problems that cause traps.
pub const SNMP_WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of traps after one check. The others follow after the next checks.
pub const SNMP_TRAPS_PER_ROUND_MAX: usize = 100;
/// How long a member must be silent before it counts as gone.
pub const SNMP_NODE_SILENCE: Duration = Duration::from_secs(4);

// Limits on metrics.

/// How long one page of metrics may read databases. Prometheus waits 10 seconds by default.
pub const METRICS_DATABASES_TIMEOUT: Duration = Duration::from_secs(3);

// Limits on ACME.

/// Timeout for each of the two halves of an order: validation and issuance. Both fit into the reservation of its names.
pub const ACME_STEP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Timeout for one run of `tls.acme_dns_exec`.
pub const ACME_DNS_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Maximum size of the output of `tls.acme_dns_exec`, in bytes. The output is ignored.
pub const ACME_DNS_OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// Delay after the first failed order, and minimum time between two scheduled orders, in milliseconds.
pub const ACME_PAUSE_MS_MIN: i64 = 60 * 60 * 1000;
/// Maximum delay after a failed order, in milliseconds.
pub const ACME_PAUSE_MS_MAX: i64 = 24 * ACME_PAUSE_MS_MIN;
/// Minimum time between two requests for renewal information.
pub const ACME_WINDOW_PAUSE_MIN: Duration = Duration::from_secs(10 * 60);
/// Maximum time between two requests for renewal information.
pub const ACME_WINDOW_PAUSE_MAX: Duration = Duration::from_secs(6 * 60 * 60);
