//! Command versions, which let nodes with different builds run in one cluster.
//!
//! Each member records the highest version that it supports. The lowest of these is the cluster version. Leaders write
//! it into every entry, and refuse commands that need a higher one.
//!
//! **Invariant:** the cluster version never decreases. A node cannot declare, or join with, a version below the cluster
//! version.

use rookery_authz::ServerOperation;
use rookery_proto::{
    Reason,
    log::v1::{DeclareCommandVersion, NodeRecord, Refusal},
    refusal::{refusal, refusal_at, with},
};
use rookery_state::results::FIRST_COMMAND_VERSION;

use super::{ApplyContext, Outcome, Registry, command::Command, done};

/// Returns the highest command version that a node supports.
#[must_use]
pub fn supported_version(node: &NodeRecord) -> u32 {
    node.command_version.max(FIRST_COMMAND_VERSION)
}

impl Registry {
    /// Returns the highest command version that all members support.
    #[must_use]
    pub fn command_version(&self) -> u32 {
        self.nodes().map(|node| supported_version(node)).min().unwrap_or(FIRST_COMMAND_VERSION)
    }

    /// Checks that all members support a command version.
    ///
    /// # Errors
    /// `FEATURE_NOT_READY`, with the names of the nodes that need an upgrade.
    pub fn require_version(&self, version: u32) -> Result<(), Refusal> {
        let behind = self.nodes().filter(|node| supported_version(node) < version);
        let names: Vec<&str> = behind.map(|node| node.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let names = names.join(", ");
        let message = format!(
            "this feature is not available yet, because some nodes run an older version of Rookery; upgrade {names}"
        );
        Err(with(refusal(Reason::FeatureNotReady, message), "nodes", names))
    }

    /// Refuses a node that could not apply the entries of this cluster.
    pub(super) fn check_compatible(&self, node: &NodeRecord) -> Result<(), Refusal> {
        let (supported, required) = (supported_version(node), self.command_version());
        if supported >= required {
            return Ok(());
        }
        let message = format!(
            "node {} supports command version {supported}, but the cluster uses version {required}; upgrade the node",
            node.name
        );
        Err(refusal_at(Reason::NodeTooOld, "command_version", message))
    }
}

impl Command for DeclareCommandVersion {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let node = NodeRecord {
            command_version: self.command_version,
            revision: state.entry.index,
            ..state.the_node_itself(self.node_id)?
        };
        state.registry.check_compatible(&node)?;
        state.store_node(node)?;
        Ok(done())
    }
}
