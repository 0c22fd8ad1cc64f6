//! Commands that a node proposes on its own behalf, with its own certificate.
//!
//! A node is authorized like any other author: its certificate must belong to a current member. This node, the leader
//! and `apply` each check this. Therefore a removed node cannot write any more, and no node can write on behalf of
//! another.

use rookery_authz::ServerOperation;
use rookery_base::names::RequestId;
use rookery_proto::log::v1::{Applied, ClusterCommand};
use tokio::time::Instant;

use crate::{Error, Proposals};

impl Proposals {
    /// Proposes a command to the cluster group on this node's own behalf, and waits until it is applied here.
    ///
    /// # Errors
    /// [`Error::Denied`] if this node is not a member; otherwise the same as for [`Self::propose_cluster`].
    pub async fn propose_as_member(
        &self,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.propose_as_member_under(RequestId::random(), command, deadline).await
    }

    /// Like [`Self::propose_as_member`], but with a given request ID. A retry with the same ID is applied only
    /// once.
    ///
    /// # Errors
    /// Same as for [`Self::propose_as_member`].
    pub(crate) async fn propose_as_member_under(
        &self,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        let fresh = self.freshness.fresh(deadline).await?;
        let own = fresh.registry.caller(Some(self.local.thumbprint()));
        let revision = fresh.registry.revision;
        let permit =
            rookery_authz::decide_server(own, ServerOperation::PeerCall, fresh.at, revision)?;
        self.propose_cluster(permit, request_id, command, deadline).await
    }
}
