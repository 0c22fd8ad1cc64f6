//! The stable reasons of errors, each with its gRPC code and its meaning.
//!
//! Messages and records carry a reason as text, because a newer node may send one that this version does not know.
//! The texts are stored in the replicated state and are part of the API, so they must never change.
//! `docs/reference/errors.md` is generated from this table.

use std::fmt;

use tonic::Code;

use crate::log::v1::Refusal;

macro_rules! last_code {
    ($code:ident) => {
        Code::$code
    };
    ($first:ident $code:ident) => {
        Code::$code
    };
}

macro_rules! reasons {
    ($($code:ident $(/ $relayed:ident)? {
        $($(#[doc = $meaning:literal])* $name:ident = $text:literal,)*
    })*) => {
        /// The machine-readable cause of an error. It can be compared with the text in a message.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Reason {
            $($(#[doc = concat!("`", $text, "`:")] $(#[doc = $meaning])* $name,)*)*
        }

        impl Reason {
            /// All reasons, each with the gRPC code of its errors and its meaning in Markdown.
            pub const DESCRIPTIONS: &'static [(Self, Code, &'static str)] =
                &[$($((Self::$name, Code::$code, concat!($($meaning),*)),)*)*];

            /// Returns the reason with this text, or `None` if this version does not know it.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                match text {
                    $($($text => Some(Self::$name),)*)*
                    _ => None,
                }
            }

            /// Returns the text that is stored and sent.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $($(Self::$name => $text,)*)*
                }
            }

            /// Returns the gRPC code that a client receives for a refusal with this reason.
            #[must_use]
            pub const fn refusal_code(self) -> Code {
                match self {
                    $($(Self::$name)|* => last_code!($code $($relayed)?),)*
                }
            }
        }
    };
}

reasons! {
    Aborted {
        /// A precondition failed, because the data was changed in the meantime. Read again and repeat the change.
        Concurrency = "CONCURRENCY",
        /// Two documents would have the same values in a unique index. Change one of them.
        UniqueViolation = "UNIQUE_VIOLATION",
    }
    AlreadyExists {
        /// An object with this name or thumbprint exists. Use another name, or change the existing object.
        AlreadyExists = "ALREADY_EXISTS",
        /// Another node has this name or address.
        NameInUse = "NAME_IN_USE",
    }
    DataLoss {
        /// A backup file is damaged. Use another copy or an earlier time.
        BackupDamaged = "BACKUP_DAMAGED",
    }
    DeadlineExceeded {
        /// The deadline has passed. A write may have been applied. For a query, add an index or allow more time.
        DeadlineExceeded = "DEADLINE_EXCEEDED",
    }
    FailedPrecondition {
        /// A recovery export of this node exists. Use `--force` to create another one.
        AlreadyExported = "ALREADY_EXPORTED",
        /// The node already belongs to a cluster, or is configured to form one with other nodes.
        AlreadyFormed = "ALREADY_FORMED",
        /// Between nodes: a checkpoint does not match the audit log.
        AuditChainDiffers = "AUDIT_CHAIN_DIFFERS",
        /// Between nodes: a checkpoint of the audit log is outdated.
        AuditCheckpointStale = "AUDIT_CHECKPOINT_STALE",
        /// Between nodes: a checkpoint of the audit log is not signed by the node that proposed it.
        AuditSignatureRefused = "AUDIT_SIGNATURE_REFUSED",
        /// The backup does not exist, or one of its files is missing.
        BackupIncomplete = "BACKUP_INCOMPLETE",
        /// The backup was encrypted with another key.
        BackupKeyWrong = "BACKUP_KEY_WRONG",
        /// The change feed no longer has all changes after the cursor. Read the feed from the start.
        ChangesPruned = "CHANGES_PRUNED",
        /// The Raft group rejected a change of its members. The message has the cause.
        ChangeRefused = "CHANGE_REFUSED",
        /// The members of the group are already being changed. Wait for that change, or cancel it.
        ChangeUnderWay = "CHANGE_UNDER_WAY",
        /// The change lowers the clearance of your own certificate. Confirm it to proceed.
        ConfirmationRequired = "CONFIRMATION_REQUIRED",
        /// The database is disabled. Ask an Operator to enable it.
        DatabaseDisabled = "DATABASE_DISABLED",
        /// Too many documents of a task have failed. Correct the cause, then retry the task.
        DocumentsFailed = "DOCUMENTS_FAILED",
        /// The current state does not allow the call. The message has the cause.
        FailedPrecondition = "FAILED_PRECONDITION",
        /// Some nodes run a version without this feature. Upgrade the nodes that the error names.
        FeatureNotReady = "FEATURE_NOT_READY",
        /// A new server certificate lacks host names of its node. Use another certificate.
        HostsNotCovered = "HOSTS_NOT_COVERED",
        /// The index is still being built, or is stopped or disabled. Check its state.
        IndexNotReady = "INDEX_NOT_READY",
        /// Clients would not trust a new server certificate. Add its CA, and update the clients first.
        IssuerNotTrusted = "ISSUER_NOT_TRUSTED",
        /// The node at this address does not belong to the cluster that issued the join token.
        JoinRefused = "JOIN_REFUSED",
        /// The last node of a cluster cannot be removed.
        LastNode = "LAST_NODE",
        /// The node has the only replica of the database. Add another node first.
        LastReplica = "LAST_REPLICA",
        /// The node is the only voter of the group. Add or promote another node first.
        LastVoter = "LAST_VOTER",
        /// The keyring or the source of a master key cannot be used. The message has the cause.
        MasterKeySource = "MASTER_KEY_SOURCE",
        /// The node shares its certificate with other nodes. Give them separate ones before you remove it.
        NodeCertificateShared = "NODE_CERTIFICATE_SHARED",
        /// A node has already used this data folder. Join with an empty one.
        NodeIdReused = "NODE_ID_REUSED",
        /// A group would be unavailable without this node. Start the nodes that are down, or move the databases.
        NodeInUse = "NODE_IN_USE",
        /// The node does not support the commands that the cluster uses. Upgrade it.
        NodeTooOld = "NODE_TOO_OLD",
        /// The node does not replicate the group yet. Try again in a moment.
        NotAFollower = "NOT_A_FOLLOWER",
        /// Between nodes: the keep time of a deleted database is not over.
        NotDue = "NOT_DUE",
        /// The sample data needs IDs that are in use. Create it in an empty database.
        NotEmpty = "NOT_EMPTY",
        /// The node does not belong to a cluster yet. Run `rookery health` on its machine to see why.
        NotFormed = "NOT_FORMED",
        /// This node lacks the replica, folder or key that the call needs. Use another node.
        NotHeldHere = "NOT_HELD_HERE",
        /// The task was restored or recovered without its author. Save it again.
        NoAuthor = "NO_AUTHOR",
        /// No running node has the database and the folder that the task or backup needs.
        NoRunner = "NO_RUNNER",
        /// No next master key is configured, or the configuration cannot be read. Check `[encryption.next]`.
        NoNextMasterKey = "NO_NEXT_MASTER_KEY",
        /// The operation was cancelled.
        OperationCancelled = "OPERATION_CANCELLED",
        /// No outbound rule allows the destination. See `rookery cluster outbound allow`.
        OutboundNotAllowed = "OUTBOUND_NOT_ALLOWED",
        /// An operation of the patch does not fit the document. Compare it with the current document.
        PatchFailed = "PATCH_FAILED",
        /// A `test` operation of the patch failed. The document was not changed.
        PatchTestFailed = "PATCH_TEST_FAILED",
        /// The certificate is not accepted as the renewal of a registered one. Ask an administrator to register it.
        RenewalRefused = "RENEWAL_REFUSED",
        /// The server certificates are already being replaced. Wait, abort that replacement, or supersede it.
        ReplacementRunning = "REPLACEMENT_RUNNING",
        /// The nodes are already switching to their new certificates. To roll back, supersede the replacement.
        ReplacementSwapping = "REPLACEMENT_SWAPPING",
        /// The node cannot lead the group, because it is still catching up. Try again later.
        ReplicaBehind = "REPLICA_BEHIND",
        /// The next master key is already in use. Move its source from `[encryption.next]` to `[encryption]`.
        SameMasterKey = "SAME_MASTER_KEY",
        /// A transform of an ETL task failed for a document. Correct the script or the document.
        ScriptFailed = "SCRIPT_FAILED",
        /// A node has not registered its public encryption key yet. Start that node, then try again.
        SealingKeyMissing = "SEALING_KEY_MISSING",
        /// A secondary certificate cannot be managed separately. Name its primary certificate.
        SecondaryCertificate = "SECONDARY_CERTIFICATE",
        /// The code was already used. Wait for the next one.
        SecondFactorCodeUsed = "SECOND_FACTOR_CODE_USED",
        /// The second factor is locked after too many wrong codes. Wait as long as `RetryInfo` says.
        SecondFactorLocked = "SECOND_FACTOR_LOCKED",
        /// The second factor was lost when the cluster was recovered. Ask an administrator to remove it.
        SecondFactorLost = "SECOND_FACTOR_LOST",
        /// The certificate has no confirmed second factor. Set one up, and confirm it with a code.
        SecondFactorNotEnrolled = "SECOND_FACTOR_NOT_ENROLLED",
        /// The call has no active session. Log in with a code.
        SecondFactorRequired = "SECOND_FACTOR_REQUIRED",
        /// A node has a certificate from this CA. Replace the server certificates first.
        ServerCaInUse = "SERVER_CA_IN_USE",
        /// A node uses this certificate, or is about to. Give it another one first.
        ServerCertificateInUse = "SERVER_CERTIFICATE_IN_USE",
        /// The database no longer has all changes after the position of the task. Reset the task.
        SourceGap = "SOURCE_GAP",
        /// Between nodes: the task was changed, or assigned to another node.
        StaleEpoch = "STALE_EPOCH",
        /// A compaction failed. See the log of the node.
        StorageFailed = "STORAGE_FAILED",
        /// The subscription is disabled. Enable it to continue.
        SubscriptionDisabled = "SUBSCRIPTION_DISABLED",
        /// Another worker holds the subscription. Wait for it to stop, or take over.
        SubscriptionInUse = "SUBSCRIPTION_IN_USE",
        /// Another worker has taken over the subscription, and receives the unacknowledged documents.
        SubscriptionTaken = "SUBSCRIPTION_TAKEN",
        /// Tasks use the connection string, or one of this database. Change or delete them first.
        UsedByTasks = "USED_BY_TASKS",
        /// The certificate is listed in `authorization.well_known_admins`. Remove it there, and restart those nodes.
        WellKnown = "WELL_KNOWN",
    }
    Internal {
        /// The nodes cannot apply a log entry, and all of them reject it. See their logs.
        EntryRefused = "ENTRY_REFUSED",
    }
    InvalidArgument {
        /// The uploaded content is incomplete, or has another hash than announced. Upload the file again.
        AttachmentMismatch = "ATTACHMENT_MISMATCH",
        /// No backup folder has this name. Use another name, or add `[tasks.folders.NAME]` to the configuration.
        FolderUnknown = "FOLDER_UNKNOWN",
        /// A field of the request is invalid. Correct the field that the error names.
        InvalidArgument = "INVALID_ARGUMENT",
        /// The request ID was used for a different request. Use a new ID for each distinct write.
        RequestIdReused = "REQUEST_ID_REUSED",
        /// The connection string needs its secret. Store it again with the secret.
        SecretRequired = "SECRET_REQUIRED",
        /// A transform writes to a table that its ETL task does not list.
        TargetUnknown = "TARGET_UNKNOWN",
    }
    NotFound {
        /// The database, document or other object does not exist.
        NotFound = "NOT_FOUND",
    }
    PermissionDenied {
        /// The operation requires a higher clearance. Use another certificate, or ask an administrator.
        ClearanceTooLow = "CLEARANCE_TOO_LOW",
        /// A task that you may not define uses this connection string, so you cannot change it.
        ConnectionInUse = "CONNECTION_IN_USE",
        /// A page of another site sent the HTTP request. Call the API from a program.
        CrossSiteRequest = "CROSS_SITE_REQUEST",
        /// The certificate lacks the required access. Check the database name, or ask an administrator.
        DatabaseAccessDenied = "DATABASE_ACCESS_DENIED",
        /// The join token is unknown, used, revoked or expired, or its creator may no longer add nodes.
        JoinTokenRefused = "JOIN_TOKEN_REFUSED",
        /// The change would leave the cluster without a Cluster Admin. Register another one first.
        LastClusterAdmin = "LAST_CLUSTER_ADMIN",
        /// Your clearance does not allow this change to this certificate. Ask a Cluster Admin.
        ManageForbidden = "MANAGE_FORBIDDEN",
        /// The call is only for the nodes of the cluster. Clients must use the client port.
        NotAMember = "NOT_A_MEMBER",
        /// You cannot do this to your own certificate. Ask another administrator.
        OwnCertificate = "OWN_CERTIFICATE",
        /// The connection string does not allow this purpose. Store it again with the purpose and its secret.
        PurposeNotAllowed = "PURPOSE_NOT_ALLOWED",
        /// The code is wrong. Too many wrong codes lock the second factor.
        SecondFactorWrongCode = "SECOND_FACTOR_WRONG_CODE",
        /// The replication source is bound to another certificate. Ask an Admin of the database to accept the new one.
        SourceInUse = "SOURCE_IN_USE",
    }
    ResourceExhausted {
        /// The database has reached its size limit. Delete data, or ask an Operator to raise the limit.
        DatabaseFull = "DATABASE_FULL",
        /// A disk is full, so writes are refused. Free some space on the node that the message names.
        DiskFull = "DISK_FULL",
        /// The request exceeds a limit on size, number or work. The message names the limit.
        LimitExceeded = "LIMIT_EXCEEDED",
        /// The message exceeds the size limit of its RPC. Send smaller requests.
        MessageTooLarge = "MESSAGE_TOO_LARGE",
        /// The node has no capacity for the request now. Wait, send smaller batches, or use another node.
        NodeBusy = "NODE_BUSY",
        /// The certificate exceeded `clients.calls_per_second` or `clients.mib_per_second` on this node.
        RateLimited = "RATE_LIMITED",
        /// Too many commands were refused or changed nothing. Look for a client that keeps repeating them.
        TooManyRefused = "TOO_MANY_REFUSED",
    }
    Unauthenticated {
        /// An administrator has disabled the certificate.
        CertificateDisabled = "CERTIFICATE_DISABLED",
        /// The certificate has expired. Ask an administrator for a new one.
        CertificateExpired = "CERTIFICATE_EXPIRED",
        /// The certificate is not valid yet. Wait, or check the clocks.
        CertificateNotYetValid = "CERTIFICATE_NOT_YET_VALID",
        /// The client presented no certificate.
        CertificateRequired = "CERTIFICATE_REQUIRED",
        /// The key of the joining node was revoked. Create a new key and certificate.
        CertificateRevoked = "CERTIFICATE_REVOKED",
        /// The certificate is not registered in this cluster. Ask an administrator to register it.
        CertificateUnknown = "CERTIFICATE_UNKNOWN",
    }
    Unavailable {
        /// Another server refused the login or the certificate. Check the credentials and their permissions.
        DestinationRefused = "DESTINATION_REFUSED",
        /// Another server rejected a request. The message has the cause.
        DestinationRejected = "DESTINATION_REJECTED",
        /// Another server or a backup folder cannot be reached or used.
        DestinationUnreachable = "DESTINATION_UNREACHABLE",
        /// The node that ran the export could not finish it. Resume the export, or start it again.
        ExportInterrupted = "EXPORT_INTERRUPTED",
        /// The destination has no room, or has reached a limit. Free some space there.
        DestinationFull = "DESTINATION_FULL",
        /// The join did not finish. Repeat the command with the same token, through any member.
        JoinInterrupted = "JOIN_INTERRUPTED",
        /// The node that ran the query could not finish it. Request the page again.
        QueryInterrupted = "QUERY_INTERRUPTED",
        /// The stream no longer holds the subscription. Open a new one, and give each worker its own ID.
        SubscriptionInterrupted = "SUBSCRIPTION_INTERRUPTED",
        /// The clocks of the nodes disagree. Correct the wrong clock, or start the nodes that are down.
        TimeUnconfirmed = "TIME_UNCONFIRMED",
    }
    // These originate in a report.
    FailedPrecondition {
        /// Only from `rookery cluster status`: the cluster has the problems that the command lists.
        ClusterDegraded = "CLUSTER_DEGRADED",
        /// A node cannot do its part of a task or an operation now. See its log.
        NodeUnavailable = "NODE_UNAVAILABLE",
        /// Only in the audit log: there were too many denied requests to record each of them.
        NotItemised = "NOT_ITEMISED",
        /// Only in the audit log: the admin socket refused a user of the machine.
        UserRefused = "USER_REFUSED",
    }
    // These originate in a status with the first code. The second applies if a node relays one of them as a refusal.
    DataLoss / FailedPrecondition {
        /// A record on the node's disk is damaged. Use another node, and replace the data folder of this one.
        RecordDamaged = "RECORD_DAMAGED",
    }
    FailedPrecondition / Unauthenticated {
        /// The node cannot load its certificate from the configured source. The message has the cause.
        CertificateSource = "CERTIFICATE_SOURCE",
    }
    Internal / FailedPrecondition {
        /// The node failed unexpectedly. Its log has the cause.
        Internal = "INTERNAL",
    }
    InvalidArgument / FailedPrecondition {
        /// The message cannot be decoded. Check from which `.proto` files the client was generated.
        MalformedRequest = "MALFORMED_REQUEST",
    }
    ResourceExhausted / FailedPrecondition {
        /// Another code of this certificate is being checked, or the node is checking too many codes.
        CodeCheckUnderWay = "CODE_CHECK_UNDER_WAY",
        /// The client read the stream too slowly. The message says how to continue.
        ReaderTooSlow = "READER_TOO_SLOW",
        /// The node already serves its maximum of such calls. Try again later, or use another node.
        TooMany = "TOO_MANY",
        /// Too many large responses are waiting to be read. Read them, or send fewer concurrent calls.
        UnreadResponses = "UNREAD_RESPONSES",
    }
    Unauthenticated / FailedPrecondition {
        /// The stream was closed, because permissions were reduced or the session ended. Open it again.
        RightsChanged = "RIGHTS_CHANGED",
    }
    Unavailable / FailedPrecondition {
        /// The node cannot authorize calls, because its certificate registry may be outdated. Use another node.
        AuthorizationStale = "AUTHORIZATION_STALE",
        /// The node has joined recently, and cannot decrypt stored secrets yet. Use another node.
        ClusterSecretMissing = "CLUSTER_SECRET_MISSING",
        /// An administrator closed the connection. The permissions are unchanged, so you can reconnect.
        ConnectionCut = "CONNECTION_CUT",
        /// The upload ended early. Send the file again with the same request ID.
        ImportInterrupted = "IMPORT_INTERRUPTED",
        /// The node was removed from its cluster. Use another node.
        NodeRemoved = "NODE_REMOVED",
        /// The node is shutting down, or an error has stopped the Raft group on it. Use another node.
        NodeStopped = "NODE_STOPPED",
        /// The leader changed during the call.
        NotLeader = "NOT_LEADER",
        /// The Raft group has no leader at the moment.
        NoLeader = "NO_LEADER",
        /// Too few nodes of the Raft group are reachable.
        NoQuorum = "NO_QUORUM",
        /// The operation lost its node, its client or its database. Start it again.
        OperationInterrupted = "OPERATION_INTERRUPTED",
        /// The certificate of the node has expired. An administrator must replace it.
        ServerCertificateExpired = "SERVER_CERTIFICATE_EXPIRED",
        /// The client sent no complete message for too long. Open a new stream.
        StreamIdle = "STREAM_IDLE",
        /// The stream has reached its maximum lifetime of one hour. Open a new one.
        StreamLifeEnded = "STREAM_LIFE_ENDED",
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl PartialEq<Reason> for &str {
    fn eq(&self, reason: &Reason) -> bool {
        *self == reason.as_str()
    }
}

impl PartialEq<Reason> for String {
    fn eq(&self, reason: &Reason) -> bool {
        self == reason.as_str()
    }
}

impl Refusal {
    /// Returns the reason, or `None` if this version does not know it.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        Reason::parse(&self.reason)
    }
}
