//! Connects the registry to the `outbound` crate: opens buckets, supplies the policy, and converts errors.
//!
//! This module reads the registry of this node, which may be stale. Callers authorize their work on a fresh one first.

pub(crate) mod cluster;
pub(crate) mod sql;

use std::{net::Ipv4Addr, sync::Arc};

use rookery_authz::ServerOperation;
use rookery_base::{
    config::host_and_port,
    destination::{Endpoint, Host},
    names::{DatabaseId, Thumbprint},
};
use rookery_cluster::Registry;
use rookery_consensus::Consensus;
use rookery_edge::{Edge, convert, decision::Call};
use rookery_outbound::{Cluster, Connector, Denial, Error, Policy, ravendb, s3::Bucket};
use rookery_pki::certificates::ServerIdentity;
use rookery_proto::{
    Reason,
    cluster::v1::{GetRemoteBuildRequest, GetRemoteBuildResponse},
    log::v1::{ConnectionStringRecord, Refusal},
    refusal::{refusal, refusal_at, with},
    security::v1::OutboundRule,
    task::v1::{ClusterTarget, Purpose, S3Target, TlsSettings, connection_target::Kind},
};
use tonic::Status;

use crate::{
    cluster_secret::{self, Secrets},
    limits,
};

/// Opens the bucket of a stored connection string. Each of its requests checks again that the outbound rules allow the
/// target, that the database is enabled, and that the connection string still has this target and purpose.
///
/// # Errors
/// Those of [`Registry::usable_connection_string`], `OUTBOUND_NOT_ALLOWED`, or `CLUSTER_SECRET_MISSING` shortly after
/// this node has joined.
pub fn open_bucket(
    edge: &Edge,
    database: DatabaseId,
    name: &str,
    purpose: Purpose,
) -> Result<Bucket, Refusal> {
    let registry = edge.consensus.local.registry();
    let record = registry.usable_connection_string(database, name, purpose)?;
    let Some(Kind::S3(target)) = record.target.as_ref().and_then(|it| it.kind.as_ref()) else {
        return Err(refusal(Reason::InvalidArgument, "the connection string has no S3 target"));
    };
    let secrets = Secrets::new(&edge.consensus, &edge.node.sealing);
    let secret = secrets.open_login(&registry, record).map_err(unopened)?;
    let connector = connector_for(edge, database, record, purpose);
    Bucket::open(connector, target, &String::from_utf8_lossy(&secret)).map_err(refusal_of)
}

/// Returns a connector that works only while the connection string is usable and has the target of `record`.
fn connector_for(
    edge: &Edge,
    database: DatabaseId,
    record: &Arc<ConnectionStringRecord>,
    purpose: Purpose,
) -> Connector {
    let opened = Arc::clone(record);
    connector(&edge.consensus, move |registry| {
        let current = registry.usable_connection_string(database, &opened.name, purpose);
        current.is_ok_and(|current| current.target == opened.target)
    })
}

/// Opens a bucket with a login from a request. `path` is the field of the request that holds the target. Each request
/// of the bucket checks the outbound rules again.
///
/// # Errors
/// `INVALID_ARGUMENT`, `LIMIT_EXCEEDED`, `SECRET_REQUIRED` or `OUTBOUND_NOT_ALLOWED`.
pub fn open_bucket_with_login(
    edge: &Edge,
    path: &str,
    target: &S3Target,
    secret: &str,
) -> Result<Bucket, Refusal> {
    rookery_cluster::check_s3_target(path, target)?;
    check_secret(secret)?;
    Bucket::open(connector(&edge.consensus, |_| true), target, secret).map_err(refusal_of)
}

/// Returns a client for another cluster, with a key in PEM from a request. Each call checks the outbound rules.
pub(crate) fn open_cluster_with_login(
    edge: &Edge,
    target: &ClusterTarget,
    key: &[u8],
) -> Result<Cluster, Error> {
    Cluster::new(connector(&edge.consensus, |_| true), target, key)
}

/// Returns a client for a RavenDB server, with a login from a request. Each request checks the outbound rules.
pub(crate) fn open_ravendb_with_login(
    edge: &Edge,
    endpoint: Endpoint,
    tls: &TlsSettings,
    login: Option<&ServerIdentity>,
) -> Result<ravendb::Server, Error> {
    ravendb::Server::new(connector(&edge.consensus, |_| true), endpoint, tls, login)
}

/// Validates the field `secret` of a request.
pub(crate) fn check_secret(secret: &str) -> Result<(), Refusal> {
    if secret.is_empty() {
        return Err(refusal_at(Reason::SecretRequired, "secret", "the secret is missing"));
    }
    let most = limits::LOGIN_SECRET_BYTES_MAX;
    if secret.len() > most || secret.contains(char::is_control) {
        let why = format!("the secret must be one line of at most {most} bytes");
        return Err(refusal_at(Reason::InvalidArgument, "secret", why));
    }
    Ok(())
}

pub(crate) fn unopened(error: cluster_secret::Error) -> Refusal {
    if matches!(error, cluster_secret::Error::NotSealedHere(_)) {
        let message =
            "this node has not received the cluster secret yet; retry, or use another node";
        return refusal(Reason::ClusterSecretMissing, message);
    }
    tracing::error!(%error, "cannot decrypt a stored secret");
    refusal(Reason::Internal, "the secret cannot be decrypted; store it again")
}

/// Returns a connector that needs no outbound rule. Only for addresses that a Cluster Admin has set.
#[must_use]
pub fn connector_without_rules(consensus: &Arc<Consensus>) -> Connector {
    let consensus = Arc::clone(consensus);
    Connector::new(move || {
        Some(Policy::without_rules(listeners(&consensus, &consensus.local.registry())))
    })
}

/// Returns a connector that reaches only the collector in this node's configuration.
pub(crate) fn connector_for_collector(
    consensus: &Arc<Consensus>,
    endpoint: &Endpoint,
    plaintext: bool,
) -> Connector {
    let consensus = Arc::clone(consensus);
    let rule = OutboundRule { destination: endpoint.to_string(), internal: true, plaintext };
    Connector::new(move || {
        Some(Policy::new(vec![rule.clone()], listeners(&consensus, &consensus.local.registry())))
    })
}

/// Returns a connector that follows the outbound rules. It checks them and `is_permitted` before every connection.
fn connector(
    consensus: &Arc<Consensus>,
    is_permitted: impl Fn(&Registry) -> bool + Send + Sync + 'static,
) -> Connector {
    let consensus = Arc::clone(consensus);
    Connector::new(move || {
        let registry = consensus.local.registry();
        let rules = registry.policy().outbound_rules.clone();
        is_permitted(&registry).then(|| Policy::new(rules, listeners(&consensus, &registry)))
    })
}

/// Returns the peer and ops listeners of the cluster. The registry has no ops addresses, so the other members are
/// assumed to use the same port as this node.
fn listeners(consensus: &Consensus, registry: &Registry) -> Vec<Endpoint> {
    let own = consensus.local.listen_addresses();
    let here = Host::Address(Ipv4Addr::LOCALHOST.into());
    let members = registry.nodes().filter_map(|node| host_and_port(&node.peer_address).ok());
    // The resolver also accepts an address in place of a name.
    let members = members.map(|(host, port)| (Host::Name(host.to_owned()), port));
    std::iter::once((here, own.peer.port()))
        .chain(members)
        .flat_map(|(host, peer)| {
            [peer, own.ops.port()].map(|port| Endpoint { host: host.clone(), port })
        })
        .collect()
}

/// Converts the error of a destination. The metadata of `OUTBOUND_NOT_ALLOWED` describes the missing rule, if a rule
/// can help.
#[must_use]
pub fn refusal_of(error: Error) -> Refusal {
    let reason = match &error {
        Error::NotAllowed(..) => Reason::OutboundNotAllowed,
        Error::Unreachable => Reason::DestinationUnreachable,
        Error::Refused => Reason::DestinationRefused,
        Error::NotFound => Reason::NotFound,
        Error::AlreadyExists => Reason::AlreadyExists,
        Error::Invalid(_) => Reason::InvalidArgument,
    };
    let refused = refusal(reason, error.to_string());
    let Error::NotAllowed(endpoint, Denial::NeedsRule { internal, plaintext }) = error else {
        return refused;
    };
    let refused = with(refused, "destination", endpoint);
    with(with(refused, "internal", internal), "plaintext", plaintext)
}

/// Handles `GetRemoteBuild`.
pub(crate) async fn remote_build(
    edge: &Edge,
    call: Call<GetRemoteBuildRequest>,
) -> Result<GetRemoteBuildResponse, Status> {
    let Call { message: request, context, .. } = call;
    let endpoint = request.address.parse::<Endpoint>();
    let endpoint = endpoint.map_err(|why| convert::invalid("address", why))?;
    edge.audited(&context, ServerOperation::ViewRemoteBuild, &endpoint.to_string(), "").await?;
    let connector = connector(&edge.consensus, |_| true);
    let build = rookery_outbound::remote_build(connector, &endpoint, request.plaintext).await;
    let mut build = build.map_err(|error| convert::refusal(refusal_of(error)))?;
    if build.thumbprint.parse::<Thumbprint>().is_ok_and(|it| context.registry.member(&it).is_some())
    {
        build.cluster_id.clone_from(&context.registry.cluster_id);
    }
    Ok(build)
}
