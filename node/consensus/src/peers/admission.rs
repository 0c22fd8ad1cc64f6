//! Decides which peers may connect to this node.

use rookery_base::names::{NodeId, Thumbprint};
use rookery_proto::peer::v1 as peer;
use rookery_raft::{peer_service::PeerRefusal, types::Member};

use super::{Peers, members::Members};

impl Peers {
    /// Checks a peer's certificate and Hello, and returns its node ID.
    ///
    /// Refuses removed nodes, nodes from other clusters, and data folders that were wiped or rolled back.
    pub(crate) fn admit(
        &self,
        thumbprint: &Thumbprint,
        hello: &peer::Hello,
    ) -> Result<NodeId, PeerRefusal> {
        let identity = self.local.identity();
        if !identity.is_member() {
            return Err(PeerRefusal::NotFormed);
        }
        if hello.cluster_id != identity.cluster_id {
            return Err(PeerRefusal::OtherCluster);
        }
        let id = NodeId(hello.node_id);
        let member = self.known_member(id).ok_or(PeerRefusal::NotAMember)?;
        if !member.has(thumbprint.as_bytes()) {
            return Err(match self.is_any_member(thumbprint) {
                true => PeerRefusal::OtherNode,
                false => PeerRefusal::NotAMember,
            });
        }
        if member.incarnation != hello.incarnation {
            return Err(PeerRefusal::OtherIncarnation);
        }
        let heard = self.local.ages.hear(id, &hello.incarnation, hello.age.as_ref());
        heard.map_err(PeerRefusal::RolledBack)?;
        self.presence.note_process(id, hello.age.as_ref());
        self.note_address(id, &member, &hello.peer_address);
        Ok(id)
    }

    pub(crate) fn still_member(&self, node: NodeId, thumbprint: &Thumbprint) -> bool {
        let (registry, identity) = (self.local.cluster.registry(), self.local.identity.load());
        let members = Members::new(&registry, &identity);
        if members.contains(node) {
            return members.is_certificate_of(node, thumbprint);
        }
        let vouched = self.introductions.find(node).filter(|_| !registry.is_removed(node));
        vouched.is_some_and(|member| member.has(thumbprint.as_bytes()))
    }

    /// Returns whether a certificate belongs to a current member, including members that were introduced by others
    /// (`introductions`).
    #[must_use]
    pub fn is_any_member(&self, thumbprint: &Thumbprint) -> bool {
        let (registry, identity) = (self.local.cluster.registry(), self.local.identity.load());
        let members = Members::new(&registry, &identity);
        let known =
            members.is_certificate_of_any(thumbprint) || self.introductions.holds(thumbprint);
        if !known {
            self.introductions.wanted.notify_one();
        }
        known
    }

    /// Returns a current member with its certificates and data folder.
    pub(crate) fn known_member(&self, id: NodeId) -> Option<Member> {
        let (registry, identity) = (self.local.cluster.registry(), self.local.identity.load());
        let member = Members::new(&registry, &identity).get(id);
        member.or_else(|| self.introductions.find(id).filter(|_| !registry.is_removed(id)))
    }

    /// Tells a node with an empty data folder whether the cluster is already formed. Before formation, every node in
    /// the formation file gets a response. Afterwards only current members get one, because a node in the file may have
    /// been removed.
    pub(crate) fn answer_probe(
        &self,
        thumbprint: &Thumbprint,
        request: &peer::ProbeRequest,
    ) -> Result<peer::ProbeResponse, tonic::Status> {
        let refused = || {
            tonic::Status::permission_denied("this certificate does not belong to a cluster member")
        };
        let (identity, registry) = (self.local.identity(), self.local.cluster.registry());
        let in_formation = self.local.formation.as_ref().is_some_and(|formation| {
            !registry.is_formed()
                && formation.cluster_id == request.cluster_id
                && formation.nodes.iter().any(|node| node.thumbprint == *thumbprint)
        });
        let member =
            identity.cluster_id == request.cluster_id && registry.member(thumbprint).is_some();
        if !in_formation && !member {
            return Err(refused());
        }
        let known =
            identity.peers.iter().find(|(_, member)| member.has(thumbprint.as_bytes())).map(
                |(id, member)| match self.known_member(*id) {
                    Some(member) => member.incarnation,
                    None => member.incarnation.clone(),
                },
            );
        Ok(peer::ProbeResponse {
            formed: identity.is_member(),
            incarnation: identity.incarnation.as_bytes().to_vec(),
            known_incarnation: known.unwrap_or_default(),
        })
    }
}
