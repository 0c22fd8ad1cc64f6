//! The network interface of a node: TLS, gRPC and HTTP. Requests reach the layers below only through [`decision`].
//!
//! The path of a request:
//!
//! ```text
//! listener        accepts and counts the connection, TLS, limited HTTP/2    identity: a certificate with a proven key
//! pipeline        finds the service or page, and runs the next two steps
//! call            deadline, metrics, uniform errors
//! admission       rate limit, caller and size, before reading the message   refused callers use no memory
//! decision        fresh registry, caller, authorization                     a permit for this request only
//! (services)      the RPC's handler: parses each field once
//! (consensus)     the write or the read, with the permit                    the result, recorded in the log
//! convert         converts the result or error for the client
//! ```
//!
//! | listener | serves | allowed callers |
//! | --- | --- | --- |
//! | [`listener`], client | services, health, reflection, pages, the HTTP API | authorized for each request |
//! | [`listener`], peer | the protocol between members | members |
//! | [`ops`], loopback | `/livez` `/readyz` `/metrics` | processes on this machine |
//! | [`admin_socket`] | node state, bootstrap, join, certificates in an emergency | the owner of the node's files |
//!
//! **Invariant:** a client is identified only by its certificate, which comes from the TLS handshake and never from a
//! header.
//!
//! **Invariant:** an authorization decision is valid for one request only. The permissions of a connection are not
//! cached. [`connections`] only remembers that a connection must be closed.
//!
//! **Invariant:** every client RPC handler takes a [`Call`](decision::Call) with the permit for its operation. The only
//! exception is `WhoAmI`, which shows callers their own identity. A test calls every RPC in the contract without a
//! certificate.

#![forbid(unsafe_code)]

pub mod acme;
pub mod admin_socket;
pub mod admission;
pub mod allowance;
mod audit_actions;
mod batched_writes;
pub mod call;
pub mod connections;
pub mod convert;
mod cpu_pool;
pub mod database_streams;
pub mod decision;
mod error_details;
mod evictable;
pub mod expiry;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod grpc;
pub mod health;
pub mod history;
pub mod http_api;
pub mod join_token_text;
pub mod json;
pub mod landing;
pub mod last_used;
pub mod limits;
pub mod listener;
pub mod live;
pub mod metrics;
pub mod ops;
pub mod own_certificate;
mod own_expiry;
pub mod pipeline;
pub mod reflection;
mod request_body;
pub mod request_streams;
pub mod rpcs;
pub mod second_factor;
pub mod spans;
mod streams;
pub mod traffic;
pub mod unread;
pub mod unregistered_certificates;

use std::sync::Arc;

use rookery_base::clock::Clock;
use rookery_consensus::Consensus;
use rookery_crypto::SealingKey;
use rookery_pki::tls::CurrentIdentity;

use self::{
    allowance::Budget, cpu_pool::Work, live::Live, metrics::Metrics,
    unregistered_certificates::Recognition,
};

/// Properties of this node that do not depend on a cluster.
#[derive(Clone)]
pub struct Node {
    /// Name from the configuration.
    pub name: String,
    /// Certificate and private key.
    pub identity: Arc<CurrentIdentity>,
    /// Private key for secrets that were encrypted for this node.
    pub sealing: Arc<SealingKey>,
}

/// What the edge must know about the web pages that it serves.
#[derive(Debug, Clone, Copy)]
pub struct Pages {
    /// Returns the metrics label of a path, or `None` if no page has this path.
    pub label: fn(&str) -> Option<&'static str>,
    /// Returns whether a request is a streamed upload.
    pub is_upload: fn(&axum::extract::Request) -> bool,
}

/// State shared by all handlers.
pub struct Edge {
    /// The layers below.
    pub consensus: Arc<Consensus>,
    /// This node.
    pub node: Node,
    /// The clock of this node. Authorization decisions in a cluster use the leader's clock instead.
    pub clock: Arc<dyn Clock>,
    /// Call and connection metrics.
    pub metrics: Arc<Metrics>,
    /// Limits concurrent CPU-intensive work.
    pub work: Work,
    /// Recognizes well-known admins and renewed certificates, and records when certificates were last used.
    pub recognition: Recognition,
    /// Open connections and the metrics for the last hour.
    pub live: Arc<Live>,
    /// Limits request rate and memory use.
    pub budget: Budget,
}
