//! Chooses the election timeout when a node starts. openraft cannot change it while a group runs.
//!
//! Nodes may use different timeouts for a while. This is safe, because read leases have a fixed length, and do not
//! rely on these timeouts.

use std::sync::Arc;

use rookery_base::{
    config::{self, Config},
    names::GroupId,
};
use rookery_proto::log::v1::ElectionTimeoutRecord;
use rookery_raft::{applied::GroupState, identity::Identity};

use crate::{Error, LocalNode, Parts, error::stopped};

impl LocalNode {
    /// Returns the shortest stored election timeout that this node would use, in milliseconds.
    #[must_use]
    pub fn shortest_election_timeout_ms(&self) -> u64 {
        shortest_ms(&self.config.raft)
    }

    /// Returns whether the cluster's election timeout differs from the one that this node uses.
    pub(crate) fn is_election_timeout_pending(&self) -> bool {
        let wanted = self.registry().election_timeout.unwrap_or(self.configured_timeout);
        wanted != bounds(&self.config.raft)
    }
}

/// Returns the configuration with the election timeout from this node's copy of the cluster state.
pub(super) fn effective_config(parts: &Parts, identity: &Identity) -> Result<Arc<Config>, Error> {
    let mut config = Config::clone(&parts.config);
    if identity.is_member() && parts.store.has_key(GroupId::CLUSTER) {
        let state = GroupState::open(parts.store.clone(), GroupId::CLUSTER).map_err(stopped)?;
        if let Some(stored) =
            state.read(rookery_cluster::stored_election_timeout).map_err(stopped)?
        {
            adopt(&mut config.raft, stored);
        }
    }
    Ok(Arc::new(config))
}

fn adopt(times: &mut config::Raft, stored: ElectionTimeoutRecord) {
    if stored.min_ms < shortest_ms(times) {
        tracing::warn!(
            min_ms = stored.min_ms,
            heartbeat_ms = times.heartbeat_ms,
            "the cluster's election timeout is shorter than three heartbeats of this node, so the node uses the one in \
             its configuration. Lower raft.heartbeat_ms, or run `rookery cluster election-timeout set`"
        );
        return;
    }
    times.election_timeout_min_ms = stored.min_ms;
    times.election_timeout_max_ms = stored.max_ms;
}

/// With three heartbeats, one lost message does not start an election.
fn shortest_ms(times: &config::Raft) -> u64 {
    times.heartbeat_ms.saturating_mul(3)
}

pub(super) fn bounds(times: &config::Raft) -> ElectionTimeoutRecord {
    ElectionTimeoutRecord {
        min_ms: times.election_timeout_min_ms,
        max_ms: times.election_timeout_max_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_timeout_is_ignored_if_it_is_shorter_than_three_heartbeats() {
        let configured = config::Raft { heartbeat_ms: 200, ..config::Raft::default() };
        for (min_ms, is_used) in [(599, false), (600, true)] {
            let (mut times, stored) =
                (configured.clone(), ElectionTimeoutRecord { min_ms, max_ms: 900 });
            adopt(&mut times, stored);
            assert_eq!(bounds(&times), if is_used { stored } else { bounds(&configured) });
        }
    }
}
