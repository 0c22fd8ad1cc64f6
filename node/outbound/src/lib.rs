//! Connections from a node to servers outside its cluster. No other crate of the server opens one.
//!
//! ```text
//! Policy       host and port match an outbound rule        before any DNS query
//! Connector    resolves once, checks every address         connects only to a checked address
//! Client       TLS for the original name, then HTTP/1.1    one connection for each request, bounded in time and size
//! Cluster      gRPC to another Rookery cluster             keeps its connection, and checks the policy for each call
//! ```
//!
//! **Invariant:** the policy is read again for every connection.
//!
//! **Invariant:** an [`Error`] does not show why an allowed destination could not be used. A closed port, a timeout, a
//! wrong certificate and another protocol all give [`Error::Unreachable`].
//!
//! Not supported: redirects, proxies, and settings from files or the environment. Only [`agentx`] uses a Unix socket.

#![forbid(unsafe_code)]

pub mod acme;
pub mod agentx;
mod client;
mod cluster;
mod connector;
pub mod limits;
pub mod otlp;
mod policy;
pub mod ravendb;
mod remote_build;
pub mod s3;
pub mod sql;
#[cfg(test)]
mod tests;
mod tls;

use rookery_base::destination::Endpoint;

pub use self::{
    client::{Bounds, Client},
    cluster::{Cluster, stream::Responses},
    connector::Connector,
    policy::Policy,
    remote_build::remote_build,
};

/// Why a request to a destination failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The node did not connect.
    #[error("connections to {0} are not allowed: {1}")]
    NotAllowed(Endpoint, Denial),
    /// No usable response arrived. A write may have been applied.
    #[error(
        "the destination cannot be reached, its certificate is not accepted, or its response is invalid; check the \
         address, the TLS settings and the server"
    )]
    Unreachable,
    /// The destination does not accept the login for this request. A retry will not help.
    #[error(
        "the destination refused the request; check the login and its permissions, and for S3 the region and the bucket"
    )]
    Refused,
    /// The object does not exist.
    #[error("the object does not exist at the destination")]
    NotFound,
    /// The object exists, and was not overwritten.
    #[error("the object already exists at the destination")]
    AlreadyExists,
    /// A setting or a name is malformed, or a limit is exceeded.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Why a connection is not allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// An outbound rule with these options would allow it.
    #[error("no outbound rule permits them; ask a Cluster Admin to add one")]
    NeedsRule {
        /// The rule must allow loopback and private addresses.
        internal: bool,
        /// The rule must allow connections without TLS.
        plaintext: bool,
    },
    /// No rule can allow it.
    #[error(
        "the address is link-local, multicast, reserved, or a listener of this cluster; use another destination"
    )]
    Forbidden,
    /// The reason for the connection no longer exists.
    #[error("the connection string or its database was changed or deleted")]
    Withdrawn,
}
