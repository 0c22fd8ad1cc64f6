//! Commands that a member proposes to update its own node record, authorized by its own certificate.

use rookery_authz::ServerOperation;
use rookery_base::names::NodeId;
use rookery_proto::{
    Reason,
    log::v1::{NodeRecord, Refusal, RegisterSealingKey, SetNodeAddresses, cluster_outcome},
    refusal::refusal_at,
};
use rookery_state::results::{Author, Stop};

use crate::{ApplyContext, Outcome, Registry, check, command::Command};

impl Command for RegisterSealingKey {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::sealing_key(&self.key)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// Stores the public key used to seal secrets for this node.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let node = state.the_node_itself(self.node_id)?;
        let node =
            NodeRecord { sealing_key: self.key.clone(), revision: state.entry.index, ..node };
        state.store_node(node.clone())?;
        Ok(cluster_outcome::Outcome::Node(node))
    }
}

impl Command for SetNodeAddresses {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        check::address("client_address", &self.client_address)?;
        check::address("peer_address", &self.peer_address)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// Accepts an address that is still registered for another node, because two nodes may swap their addresses.
    /// Certificates identify the nodes, so a wrong address cannot redirect their traffic.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let node = NodeRecord {
            client_address: self.client_address.clone(),
            peer_address: self.peer_address.clone(),
            revision: state.entry.index,
            ..state.the_node_itself(self.node_id)?
        };
        state.store_node(node.clone())?;
        Ok(cluster_outcome::Outcome::Node(node))
    }
}

impl ApplyContext<'_, '_> {
    /// Returns the member with this ID. Refuses the command unless the author's certificate belongs to that member.
    pub(super) fn the_node_itself(&self, id: u64) -> Result<NodeRecord, Stop> {
        let own = match self.entry.author {
            Author::Certificate(thumbprint) => {
                self.registry.is_certificate_of(NodeId(id), &thumbprint)
            }
            Author::Node(_) => false,
        };
        match self.registry.node(NodeId(id)).filter(|_| own) {
            Some(node) => Ok(NodeRecord::clone(node)),
            None => {
                let message = format!("only node {} can update its own record", NodeId(id));
                Err(refusal_at(Reason::NotAMember, "node_id", message).into())
            }
        }
    }
}
