//! Rookery's gRPC API: all services, all messages that are sent between processes or written to disk, and the codec
//! that limits requests.
//!
//! Each folder `proto/rookery/<package>/v1` except `options` has a module of the same name. So has each package below
//! `proto/internal`, which applications must not use. The `log` module defines the content of the Raft log and of the
//! replicated state. It has no services.

#![forbid(unsafe_code)]
#![allow(missing_docs)] // The .proto files contain the documentation.
#![allow(clippy::all)]

macro_rules! area {
    ($area:ident $(, $item:item)?) => {
        /// Generated from the .proto files of this package.
        pub mod $area {
            /// Version 1 of the package.
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/rookery.", stringify!($area), ".v1.rs"));
                $($item)?
            }
        }
    };
}

area!(admin);
area!(audit);
area!(backup);
area!(cluster);
area!(config);
area!(console);
area!(database);
area!(document);
area!(exchange);
area!(index);
area!(
    log,
    // The state contains audit records in the form that clients receive.
    pub use crate::audit::v1::{AuditChange, AuditDifference, AuditField, AuditOutcome, AuditRecord};
);
area!(monitoring);
area!(operation);
area!(peer);
area!(security);
area!(task);

mod client_configuration;
mod cluster_backup;
pub mod codec;
mod operation_record;
mod reason;
pub mod refusal;
mod task_record;

pub use reason::Reason;

/// Version of the peer protocol. Peers with a different version are refused.
pub const PROTOCOL_VERSION: u32 = 4;

/// The response header with the client address of a database's leader. See `DocumentService`.
pub const LEADER_HEADER: &str = "rookery-leader";

macro_rules! sources {
    ($($path:literal)*) => { &[$(($path, include_str!(concat!("../", $path)))),*] };
}

/// The paths and texts of the .proto files that applications need to work with documents, including their imports.
pub const DOCUMENT_PROTOS: &[(&str, &str)] = sources! {
    "rookery/document/v1/attachment.proto"
    "rookery/document/v1/change.proto"
    "rookery/document/v1/conflict.proto"
    "rookery/document/v1/document.proto"
    "rookery/document/v1/revision.proto"
    "rookery/document/v1/subscription.proto"
    "rookery/options/v1/options.proto"
};

/// A request from a client.
pub trait Request: Clone {
    /// Returns the request ID, the idempotency key of the call. `None` if the request type has none.
    fn request_id(&mut self) -> Option<&mut String> {
        None
    }
}

/// A request for one page of a list.
pub trait PageRequest: Clone {
    /// Returns the page token, which is empty for the first page.
    fn page_token(&mut self) -> &mut String;
}

/// One page of a list.
pub trait Page {
    /// Returns the token for the next page, which is empty on the last page.
    fn next_page_token(&mut self) -> &mut String;
}

/// A request that names a database.
pub trait DatabaseRequest {
    /// Returns the name of the database.
    fn database(&self) -> &str;

    /// Returns whether the request sets `stale_ok`.
    fn allows_stale(&self) -> bool {
        false
    }
}

/// A message that a client sends in a bidirectional stream. Only the first one has to name the database.
pub trait DuplexRequest: DatabaseRequest + codec::Received + Clone + 'static {
    /// The messages that the server sends.
    type Response: codec::Received + std::fmt::Debug + 'static;
    /// The HTTP/2 path of the RPC.
    const PATH: &'static str;
}

include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));
include!(concat!(env!("OUT_DIR"), "/commands.rs"));
include!(concat!(env!("OUT_DIR"), "/secret.rs"));

/// The encoded `FileDescriptorSet` for all packages, for reflection and for tests that iterate over all RPCs.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

#[cfg(test)]
mod tests {
    use crate::security::v1 as security;

    #[test]
    fn message_with_a_password_prints_only_its_name() {
        let password = "correct horse".to_owned();
        let request = security::InspectCertificateRequest { certificate: vec![7; 3], password };
        assert_eq!(format!("{request:?}"), "InspectCertificateRequest { .. }");
        let content = security::NewServerCertificate {
            node: "n1".to_owned(),
            content: b"-----BEGIN PRIVATE KEY-----".to_vec(),
            password: "correct horse".to_owned(),
        };
        // The secret is also hidden when its message is nested in another one.
        let around = security::ReplaceServerCertificatesRequest {
            certificates: vec![content],
            ..Default::default()
        };
        let printed = format!("{around:#?}");
        assert!(!printed.contains("horse") && !printed.contains("45, 45"), "{printed}");
    }
}
