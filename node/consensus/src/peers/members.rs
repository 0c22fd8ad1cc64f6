//! The current members that this node knows directly, from its registry or from its join response.
//!
//! A node that has just joined replays the cluster's log from the beginning. Until it has applied its own registration,
//! its registry is outdated: it contains certificates that were replaced and members that were removed. Until then, the
//! node uses only the members in its join response.

use std::collections::BTreeMap;

use rookery_base::names::{NodeId, Thumbprint};
use rookery_cluster::Registry;
use rookery_proto::log::v1::NodeRecord;
use rookery_raft::{identity::Identity, types::Member};

/// The current members, excluding those that were only introduced by other members (`introductions`).
pub(crate) enum Members<'a> {
    /// The registry, if it is at least as new as this node's own registration.
    Registry(&'a Registry),
    /// The founders of a cluster that is not formed yet, or the members in the join response.
    Told(&'a BTreeMap<NodeId, Member>),
}

impl<'a> Members<'a> {
    pub(crate) fn new(registry: &'a Registry, identity: &'a Identity) -> Self {
        let me = identity.node_id;
        if registry.node(me).is_some() || registry.is_removed(me) {
            return Self::Registry(registry);
        }
        Self::Told(&identity.peers)
    }

    /// Returns the certificates, addresses and data folder of a member.
    pub(crate) fn get(&self, id: NodeId) -> Option<Member> {
        match self {
            Self::Registry(registry) => member_of(registry, id),
            Self::Told(peers) => peers.get(&id).cloned(),
        }
    }

    pub(crate) fn contains(&self, id: NodeId) -> bool {
        match self {
            Self::Registry(registry) => registry.node(id).is_some(),
            Self::Told(peers) => peers.contains_key(&id),
        }
    }

    /// Returns whether a certificate belongs to a member.
    pub(crate) fn is_certificate_of(&self, id: NodeId, thumbprint: &Thumbprint) -> bool {
        match self {
            Self::Registry(registry) => registry.is_certificate_of(id, thumbprint),
            Self::Told(peers) => peers.get(&id).is_some_and(|it| it.has(thumbprint.as_bytes())),
        }
    }

    /// Returns whether a certificate belongs to any member.
    pub(crate) fn is_certificate_of_any(&self, thumbprint: &Thumbprint) -> bool {
        match self {
            Self::Registry(registry) => registry.member(thumbprint).is_some(),
            Self::Told(peers) => peers.values().any(|it| it.has(thumbprint.as_bytes())),
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<NodeId, Member> {
        match self {
            Self::Registry(registry) => {
                let ids = registry.nodes().map(|record| NodeId(record.id));
                ids.filter_map(|id| Some((id, member_of(registry, id)?))).collect()
            }
            Self::Told(peers) => (*peers).clone(),
        }
    }
}

/// Converts a node's registry record to a [`Member`].
pub(crate) fn member_of(registry: &Registry, id: NodeId) -> Option<Member> {
    registry.node(id).map(|record| member(record))
}

pub(crate) fn member(record: &NodeRecord) -> Member {
    Member {
        name: record.name.clone(),
        peer_address: record.peer_address.clone(),
        client_address: record.client_address.clone(),
        thumbprint: record.thumbprint.clone(),
        incarnation: record.incarnation.clone(),
        other_thumbprints: record.other_thumbprints.clone(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_base::names::Incarnation;
    use rookery_cluster::Cluster;
    use rookery_pki::tls::testing::identity;
    use rookery_proto::log::v1::{
        ClusterCommand, Command, CreateJoinToken, FormCluster, JoinNode, NodeRecord,
        PutCertificate, applied, cluster_command::Command as C, command,
    };
    use rookery_state::results::testing::{Memory, space};

    use super::*;

    /// A replica of the cluster group that applies the log entry by entry.
    struct Replica {
        cluster: Cluster,
        memory: Memory,
        index: u64,
    }

    impl Replica {
        fn apply(&mut self, author: Option<Thumbprint>, command: C) {
            self.index += 1;
            let (index, cluster) = (self.index, &self.cluster);
            let command = Command {
                version: 1,
                request_id: [[0; 8], index.to_be_bytes()].concat(),
                author: author.map_or_else(Vec::new, |it| it.as_bytes().to_vec()),
                internal_reason: if author.is_none() { "test".into() } else { String::new() },
                at_unix_ms: 1_750_000_000_000,
                command: Some(command::Command::Cluster(ClusterCommand { command: Some(command) })),
                ..Command::default()
            };
            let applied = self
                .memory
                .batch(space(0).group.0, |state| cluster.apply(index, &command, state).unwrap());
            let refused = matches!(applied.outcome, Some(applied::Outcome::Refusal(_)));
            assert!(!refused, "{applied:?}");
            self.cluster.publish();
        }

        fn check(&self, identity: &Identity, node: u64, has: &Thumbprint, has_not: &Thumbprint) {
            let registry = self.cluster.registry();
            let (members, id) = (Members::new(&registry, identity), NodeId(node));
            assert!(members.contains(id) && members.is_certificate_of(id, has));
            assert!(members.get(id).unwrap().has(has.as_bytes()));
            assert!(members.all()[&id].has(has.as_bytes()) && members.is_certificate_of_any(has));
            assert!(!members.is_certificate_of(id, has_not));
            assert!(!members.is_certificate_of_any(has_not));
        }
    }

    fn record(name: &str, incarnation: u8) -> NodeRecord {
        NodeRecord {
            name: name.into(),
            client_address: format!("{name}.example:7443"),
            peer_address: format!("{name}.example:7444"),
            incarnation: vec![incarnation; 16],
            ..NodeRecord::default()
        }
    }

    #[test]
    fn node_uses_the_join_response_until_its_registration_is_applied() {
        let [old, new, gone, joining, root] =
            ["old", "new", "gone", "joining", "root"].map(identity);
        let root_der = root.certificate_der().to_vec();
        let mut replica =
            Replica { cluster: Cluster::unformed(), memory: Memory::default(), index: 0 };
        // Before this node joined, node 1 replaced its certificate and node 2 was removed.
        let announced = Member {
            name: "n1".into(),
            peer_address: "n1.example:7444".into(),
            client_address: "n1.example:7443".into(),
            thumbprint: new.thumbprint().as_bytes().to_vec(),
            incarnation: vec![1; 16],
            other_thumbprints: Vec::new(),
        };
        let me = Identity {
            cluster_id: "0f0e0d0c-0b0a-4908-8706-050403020100".into(),
            node_id: NodeId(3),
            incarnation: Incarnation::from_bytes(&[3; 16]).unwrap(),
            peers: BTreeMap::from([(NodeId(1), announced)]),
        };
        let (now, before) = (new.thumbprint(), old.thumbprint());
        replica.check(&me, 1, &now, &before);

        // The start of the log still contains the original certificates and node 2.
        let form = FormCluster {
            server_cas: Vec::new(),
            cluster_id: me.cluster_id.clone(),
            database_id_offset: 0,
            nodes: vec![record("n1", 1), record("n2", 2)],
            node_certificates: [&old, &gone].map(|it| it.certificate_der().to_vec()).to_vec(),
            administrators: vec![PutCertificate {
                der: root_der,
                name: "root".into(),
                clearance: 3,
                ..PutCertificate::default()
            }],
        };
        replica.apply(None, C::FormCluster(form));
        replica.check(&me, 1, &now, &before);
        replica.check(&me, 1, &now, &gone.thumbprint());
        let registry = replica.cluster.registry();
        assert!(!Members::new(&registry, &me).contains(NodeId(2)));

        // Once the node has applied its own registration, it uses only the registry.
        let token = CreateJoinToken {
            id: "t".into(),
            secret_digest: vec![7; 32],
            expires_unix_ms: 1_750_000_001_000,
        };
        replica.apply(Some(root.thumbprint()), C::CreateJoinToken(token));
        let join = JoinNode {
            token_id: "t".into(),
            secret_digest: vec![7; 32],
            name: "n3".into(),
            client_address: "n3.example:7443".into(),
            peer_address: "n3.example:7444".into(),
            incarnation: vec![3; 16],
            certificate: joining.certificate_der().to_vec(),
            ..JoinNode::default()
        };
        replica.apply(None, C::JoinNode(join));
        replica.check(&me, 1, &before, &now);
        replica.check(&me, 2, &gone.thumbprint(), &now);
    }
}
