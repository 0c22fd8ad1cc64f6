//! Commands that a member proposes to update its own node record, authorized by its own certificate.

use rookery_proto::log::v1::{NodeRecord, Refusal, RegisterSealingKey, cluster_outcome};

use crate::{
    authz::ServerOperation,
    cluster::{ApplyContext, Outcome, Registry, check, command::Command},
    names::NodeId,
    results::{Author, Stop, refusal_at},
};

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
                Err(refusal_at("NOT_A_MEMBER", "node_id", message).into())
            }
        }
    }
}
