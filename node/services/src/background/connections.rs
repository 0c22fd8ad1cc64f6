//! Closes connections after a revocation or expiry, and reserves slots for members on the peer listener.

use std::{sync::Arc, time::Duration};

use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::limits;

/// Interval between checks for expired sessions. A stream may continue for up to this long after its session expires.
const SESSIONS_INTERVAL: Duration = Duration::from_millis(500);

/// Closes the connections of certificates that lost more than access to databases, as soon as the registry changes.
pub(super) async fn close_revoked(node: Arc<Background>, _: CancellationToken) {
    let (consensus, live) = (&node.consensus, &node.edge.live);
    let connections = [&live.client, &live.peer];
    let mut changes = consensus.local.registry_changes();
    let mut before = consensus.local.registry();
    while changes.changed().await.is_ok() {
        let after = consensus.local.registry();
        let lost = rookery_cluster::to_disconnect(&before, &after);
        if !lost.is_empty() {
            tracing::info!(certificates = ?lost, revision = after.revision, "permissions were revoked");
            connections.iter().for_each(|connections| connections.revoke(&lost));
        }
        before = after;
    }
}

/// Closes connections whose certificates have expired according to the leader's clock.
pub(super) async fn close_expired(node: Arc<Background>, _: CancellationToken) {
    let (consensus, connections) = (&node.consensus, &node.edge.live.client);
    loop {
        tokio::time::sleep(limits::EXPIRY_LOOK_INTERVAL).await;
        let ended = connections.expire(consensus.local.leader_time());
        if ended > 0 {
            tracing::info!(connections = ended, "certificates have expired");
        }
    }
}

/// Closes streams whose second-factor sessions have expired according to the leader's clock. Other calls need no such
/// check, because each one is authorized separately.
pub(super) async fn end_sessions(node: Arc<Background>, _: CancellationToken) {
    let (consensus, connections) = (&node.consensus, &node.edge.live.client);
    let mut ticks = interval(SESSIONS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut looked = consensus.local.leader_time();
    loop {
        ticks.tick().await;
        let now = consensus.local.leader_time();
        let ended: Vec<_> = consensus.local.registry().sessions_ended(looked, now).collect();
        if !ended.is_empty() {
            tracing::info!(certificates = ?ended, "sessions have expired");
            connections.revoke(&ended);
        }
        looked = now;
    }
}

/// Reserves slots on the peer listener for the addresses of members, so that a flood of handshakes from other
/// addresses cannot lock members out.
pub(super) async fn prefer_members(node: Arc<Background>, _: CancellationToken) {
    let (consensus, connections) = (&node.consensus, &node.edge.live.peer);
    loop {
        let names: Vec<_> =
            consensus.local.registry().nodes().map(|node| node.peer_address.clone()).collect();
        let mut addresses = Vec::new();
        for name in names {
            if let Ok(found) = tokio::net::lookup_host(name).await {
                addresses.extend(found.map(|address| address.ip()));
            }
        }
        connections.prefer(addresses);
        tokio::time::sleep(limits::PEER_ADDRESSES_INTERVAL).await;
    }
}
