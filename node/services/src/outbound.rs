//! Connects the registry to the `outbound` crate: the policy for a connection, and the refusal for a failed one.

use std::{net::Ipv4Addr, sync::Arc};

use rookery_authz::ServerOperation;
use rookery_base::{
    config::host_and_port,
    destination::{Endpoint, Host},
    names::Thumbprint,
};
use rookery_cluster::Registry;
use rookery_consensus::Consensus;
use rookery_edge::{Edge, convert, decision::Call};
use rookery_outbound::{Connector, Denial, Error, Policy};
use rookery_proto::{
    Reason,
    cluster::v1::{GetRemoteBuildRequest, GetRemoteBuildResponse},
    log::v1::Refusal,
    refusal::{refusal, with},
};
use tonic::Status;

/// Returns a connector that needs no outbound rule. Only for addresses that a Cluster Admin has set.
#[must_use]
pub fn connector_without_rules(consensus: &Arc<Consensus>) -> Connector {
    let consensus = Arc::clone(consensus);
    Connector::new(move || {
        Some(Policy::without_rules(listeners(&consensus, &consensus.local.registry())))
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
    members
        .map(|(host, port)| (Host::Name(host.to_owned()), port)) // The resolver also accepts addresses.
        .chain([(here, own.peer.port())])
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
