//! The stable reasons of errors, each with the gRPC code of a refusal.
//!
//! Messages and records carry a reason as text, because a newer node may send one that this version does not know.
//! The texts are stored in the replicated state and are part of the API, so they must never change.

use std::fmt;

use tonic::Code;

use crate::log::v1::Refusal;

macro_rules! reasons {
    ($($code:ident { $($name:ident = $text:literal,)* })*) => {
        /// The machine-readable cause of an error. It can be compared with the text in a message.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Reason {
            $($(#[doc = concat!("`", $text, "`")] $name,)*)*
        }

        impl Reason {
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
                    $($(Self::$name)|* => Code::$code,)*
                }
            }
        }
    };
}

reasons! {
    Aborted {
        Concurrency = "CONCURRENCY",
        UniqueViolation = "UNIQUE_VIOLATION",
    }
    AlreadyExists {
        AlreadyExists = "ALREADY_EXISTS",
        NameInUse = "NAME_IN_USE",
    }
    DataLoss {
        BackupDamaged = "BACKUP_DAMAGED",
    }
    DeadlineExceeded {
        DeadlineExceeded = "DEADLINE_EXCEEDED",
    }
    FailedPrecondition {
        AlreadyExported = "ALREADY_EXPORTED",
        AlreadyFormed = "ALREADY_FORMED",
        AuditChainDiffers = "AUDIT_CHAIN_DIFFERS",
        AuditCheckpointStale = "AUDIT_CHECKPOINT_STALE",
        AuditSignatureRefused = "AUDIT_SIGNATURE_REFUSED",
        BackupIncomplete = "BACKUP_INCOMPLETE",
        BackupKeyWrong = "BACKUP_KEY_WRONG",
        ChangesPruned = "CHANGES_PRUNED",
        ChangeRefused = "CHANGE_REFUSED",
        ChangeUnderWay = "CHANGE_UNDER_WAY",
        ConfirmationRequired = "CONFIRMATION_REQUIRED",
        DatabaseDisabled = "DATABASE_DISABLED",
        DocumentsFailed = "DOCUMENTS_FAILED",
        FailedPrecondition = "FAILED_PRECONDITION",
        FeatureNotReady = "FEATURE_NOT_READY",
        HostsNotCovered = "HOSTS_NOT_COVERED",
        IndexNotReady = "INDEX_NOT_READY",
        IssuerNotTrusted = "ISSUER_NOT_TRUSTED",
        JoinRefused = "JOIN_REFUSED",
        LastNode = "LAST_NODE",
        LastReplica = "LAST_REPLICA",
        LastVoter = "LAST_VOTER",
        MasterKeySource = "MASTER_KEY_SOURCE",
        NodeCertificateShared = "NODE_CERTIFICATE_SHARED",
        NodeIdReused = "NODE_ID_REUSED",
        NodeInUse = "NODE_IN_USE",
        NodeTooOld = "NODE_TOO_OLD",
        NotAFollower = "NOT_A_FOLLOWER",
        NotDue = "NOT_DUE",
        NotEmpty = "NOT_EMPTY",
        NotFormed = "NOT_FORMED",
        NotHeldHere = "NOT_HELD_HERE",
        NoAuthor = "NO_AUTHOR",
        NoRunner = "NO_RUNNER",
        NoNextMasterKey = "NO_NEXT_MASTER_KEY",
        OperationCancelled = "OPERATION_CANCELLED",
        OperationInterrupted = "OPERATION_INTERRUPTED",
        OutboundNotAllowed = "OUTBOUND_NOT_ALLOWED",
        PatchFailed = "PATCH_FAILED",
        PatchTestFailed = "PATCH_TEST_FAILED",
        RenewalRefused = "RENEWAL_REFUSED",
        ReplacementRunning = "REPLACEMENT_RUNNING",
        ReplacementSwapping = "REPLACEMENT_SWAPPING",
        ReplicaBehind = "REPLICA_BEHIND",
        SameMasterKey = "SAME_MASTER_KEY",
        ScriptFailed = "SCRIPT_FAILED",
        SealingKeyMissing = "SEALING_KEY_MISSING",
        SecondaryCertificate = "SECONDARY_CERTIFICATE",
        SecondFactorCodeUsed = "SECOND_FACTOR_CODE_USED",
        SecondFactorLocked = "SECOND_FACTOR_LOCKED",
        SecondFactorLost = "SECOND_FACTOR_LOST",
        SecondFactorNotEnrolled = "SECOND_FACTOR_NOT_ENROLLED",
        SecondFactorRequired = "SECOND_FACTOR_REQUIRED",
        ServerCaInUse = "SERVER_CA_IN_USE",
        ServerCertificateInUse = "SERVER_CERTIFICATE_IN_USE",
        SourceGap = "SOURCE_GAP",
        StaleEpoch = "STALE_EPOCH",
        StorageFailed = "STORAGE_FAILED",
        SubscriptionDisabled = "SUBSCRIPTION_DISABLED",
        SubscriptionInUse = "SUBSCRIPTION_IN_USE",
        SubscriptionTaken = "SUBSCRIPTION_TAKEN",
        UsedByTasks = "USED_BY_TASKS",
        WellKnown = "WELL_KNOWN",
    }
    Internal {
        EntryRefused = "ENTRY_REFUSED",
    }
    InvalidArgument {
        AttachmentMismatch = "ATTACHMENT_MISMATCH",
        FolderUnknown = "FOLDER_UNKNOWN",
        InvalidArgument = "INVALID_ARGUMENT",
        RequestIdReused = "REQUEST_ID_REUSED",
        SecretRequired = "SECRET_REQUIRED",
        TargetUnknown = "TARGET_UNKNOWN",
    }
    NotFound {
        NotFound = "NOT_FOUND",
    }
    PermissionDenied {
        ClearanceTooLow = "CLEARANCE_TOO_LOW",
        ConnectionInUse = "CONNECTION_IN_USE",
        CrossSiteRequest = "CROSS_SITE_REQUEST",
        DatabaseAccessDenied = "DATABASE_ACCESS_DENIED",
        JoinTokenRefused = "JOIN_TOKEN_REFUSED",
        LastClusterAdmin = "LAST_CLUSTER_ADMIN",
        ManageForbidden = "MANAGE_FORBIDDEN",
        NotAMember = "NOT_A_MEMBER",
        OwnCertificate = "OWN_CERTIFICATE",
        PurposeNotAllowed = "PURPOSE_NOT_ALLOWED",
        SecondFactorWrongCode = "SECOND_FACTOR_WRONG_CODE",
        SourceInUse = "SOURCE_IN_USE",
    }
    ResourceExhausted {
        DatabaseFull = "DATABASE_FULL",
        DiskFull = "DISK_FULL",
        LimitExceeded = "LIMIT_EXCEEDED",
        MessageTooLarge = "MESSAGE_TOO_LARGE",
        NodeBusy = "NODE_BUSY",
        RateLimited = "RATE_LIMITED",
        TooManyRefused = "TOO_MANY_REFUSED",
    }
    Unauthenticated {
        CertificateDisabled = "CERTIFICATE_DISABLED",
        CertificateExpired = "CERTIFICATE_EXPIRED",
        CertificateNotYetValid = "CERTIFICATE_NOT_YET_VALID",
        CertificateRequired = "CERTIFICATE_REQUIRED",
        CertificateRevoked = "CERTIFICATE_REVOKED",
        CertificateSource = "CERTIFICATE_SOURCE",
        CertificateUnknown = "CERTIFICATE_UNKNOWN",
    }
    Unavailable {
        DestinationRefused = "DESTINATION_REFUSED",
        DestinationRejected = "DESTINATION_REJECTED",
        DestinationUnreachable = "DESTINATION_UNREACHABLE",
        ExportInterrupted = "EXPORT_INTERRUPTED",
        DestinationFull = "DESTINATION_FULL",
        JoinInterrupted = "JOIN_INTERRUPTED",
        QueryInterrupted = "QUERY_INTERRUPTED",
        SubscriptionInterrupted = "SUBSCRIPTION_INTERRUPTED",
        TimeUnconfirmed = "TIME_UNCONFIRMED",
    }
    // These originate in a status that has its own code, or in a report. The code below applies only if a node relays
    // one of them as a refusal.
    FailedPrecondition {
        AuthorizationStale = "AUTHORIZATION_STALE",
        ClusterDegraded = "CLUSTER_DEGRADED",
        ClusterSecretMissing = "CLUSTER_SECRET_MISSING",
        CodeCheckUnderWay = "CODE_CHECK_UNDER_WAY",
        ConnectionCut = "CONNECTION_CUT",
        ImportInterrupted = "IMPORT_INTERRUPTED",
        Internal = "INTERNAL",
        MalformedRequest = "MALFORMED_REQUEST",
        NodeRemoved = "NODE_REMOVED",
        NodeStopped = "NODE_STOPPED",
        NodeUnavailable = "NODE_UNAVAILABLE",
        NotItemised = "NOT_ITEMISED",
        NotLeader = "NOT_LEADER",
        NoLeader = "NO_LEADER",
        NoQuorum = "NO_QUORUM",
        ReaderTooSlow = "READER_TOO_SLOW",
        RecordDamaged = "RECORD_DAMAGED",
        RightsChanged = "RIGHTS_CHANGED",
        ServerCertificateExpired = "SERVER_CERTIFICATE_EXPIRED",
        StreamIdle = "STREAM_IDLE",
        StreamLifeEnded = "STREAM_LIFE_ENDED",
        TooMany = "TOO_MANY",
        UnreadResponses = "UNREAD_RESPONSES",
        UserRefused = "USER_REFUSED",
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
