//! Tests for the recovery from one node, and for lost databases.

use cluster_command::Command as C;
use rookery_proto::{
    config::v1::ClientConfiguration,
    log::v1::{
        ChangeDatabaseGroup, ForgetLostDatabase, GroupFence, RecoverCluster,
        SetClientConfiguration, SurvivingDatabase, group_change,
    },
};

use super::*;
use crate::audit_view::AuditView;

pub(super) const NEW_ID: &str = "11111111-1111-4111-8111-111111111111";
const SALES: DatabaseId = DatabaseId(1);
const STOCK: DatabaseId = DatabaseId(2);
const FENCE: GroupFence = GroupFence { term: 9, node_id: 1, index: 5_000 };

/// Returns the recovery from a node that holds Sales, but not stock.
pub(super) fn recover(node_id: u64) -> C {
    C::RecoverCluster(RecoverCluster {
        cluster_id: NEW_ID.into(),
        node_id,
        databases: vec![SurvivingDatabase { id: SALES.0, fence: Some(FENCE) }],
        skipped_database_ids: 100,
    })
}

impl Replica {
    /// Does what the end of a restore does.
    pub(super) fn reclaim(&mut self, cluster_id: &str, origin: u64, database: u64) -> usize {
        self.index += 1;
        let entry = Entry {
            index: self.index,
            at: Timestamp(NOW),
            author: Author::Node("test"),
            version: 1,
        };
        let mut registry = self.cluster.working.lock();
        let grants = self.memory.batch(0, |overlay| {
            let mut state = ApplyContext {
                entry: &entry,
                registry: &mut registry,
                overlay,
                actor: None,
                changed: false,
                retention: Default::default(),
                renews: false,
            };
            let grants = state.reclaim_lost_database(cluster_id, origin, DatabaseId(database));
            state.finish().unwrap();
            grants.unwrap()
        });
        drop(registry);
        self.cluster.publish();
        self.check_records();
        grants
    }
}

#[test]
fn survivor_becomes_the_only_member_and_old_nodes_cannot_return() {
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), token("t", 1_000));
    let kind = group_change::Kind::Demote.into();
    let demote = ChangeDatabaseGroup { name: "sales".into(), node: "n1".into(), kind };
    replica.ok(Cert("op"), C::ChangeDatabaseGroup(demote));
    for author in ["root", "n1"] {
        replica.no(Cert(author), recover(1), "CLEARANCE_TOO_LOW", "");
    }
    replica.no(Node, recover(9), "NOT_FOUND", "node_id");
    replica.ok(Node, recover(1));

    let registry = replica.registry();
    assert_eq!((registry.cluster_id.as_str(), registry.founding_id()), (NEW_ID, CLUSTER_ID));
    assert_eq!(registry.former_cluster_ids.to_vec(), [CLUSTER_ID]);
    assert_eq!(registry.nodes().map(|node| node.id).collect::<Vec<_>>(), [1]);
    assert!(registry.certificate(&thumb("n2")).is_none());
    let sales = registry.database_by_id(SALES).unwrap();
    assert_eq!((sales.node_ids.clone(), sales.fence), (vec![1], Some(FENCE)));
    assert!(sales.change().is_none() && sales.is_under_replicated());
    assert!(registry.was_deleted(STOCK));
    assert_eq!(registry.lost_database(STOCK).unwrap().cluster_id, CLUSTER_ID);
    assert_eq!(registry.next_database_id, 103);

    replica.no(Node, join("t", "n4"), "JOIN_TOKEN_REFUSED", "");
    replica.ok(Cert("root"), token("u", 1_000));
    replica.no(
        Node,
        C::JoinNode(join_inner("u", "n4", "n2")),
        "CERTIFICATE_REVOKED",
        "certificate",
    );
    replica.ok(Node, join("u", "n4"));
}

#[test]
fn audit_chain_continues_and_records_the_recovery() {
    let mut replica = Replica::populated();
    replica.ok(Node, recover(1));
    let head = audit_head(&replica.memory, space(0)).unwrap().unwrap();
    let (last, registry) = (head.sequence, replica.cluster.registry());
    let view = AuditView::new(Arc::new(replica.memory), space(0), registry, head);
    assert_eq!(view.walk().outcome.unwrap().records, last);
    let record = view.after(last - 1).unwrap().remove(0);
    assert!(record.administrative && record.operation == "recover-cluster", "{record:?}");
    let mut fields = record.changes.iter().flat_map(|change| &change.fields);
    assert!(fields.any(|field| field.before == CLUSTER_ID && field.after == NEW_ID));
}

#[test]
fn second_factors_stay_required_even_if_the_survivor_lacks_their_secret() {
    for (survivor, lacks_secret) in [(1, false), (4, true)] {
        let mut replica = Replica::with_session();
        replica.ok(Cert("root"), token("t", 1_000));
        replica.ok(Node, join("t", "n4"));
        replica.ok(Node, recover(survivor));
        let registry = replica.registry();
        assert_eq!(is_lost(registry.second_factor(&thumb("alice")).unwrap()), lacks_secret);
        assert!(registry.certificate(&thumb("alice")).unwrap().second_factor.is_some());
        let must_rotate = registry.current_cluster_secret().map(|secret| secret.leaver_knew);
        assert_eq!(must_rotate, (!lacks_secret).then_some(true));
    }
}

#[test]
fn restored_database_gets_the_grants_that_were_not_revoked() {
    let mut replica = Replica::populated();
    replica.ok(Cert("op"), grant("bob", &[("stock", 3)]));
    replica.ok(Cert("op"), put("carol", USER, &[("stock", 3)]));
    replica.ok(Cert("op"), limit("stock", 777));
    let configuration = Some(ClientConfiguration { requests_per_unit_max: 30, ..<_>::default() });
    let set =
        SetClientConfiguration { database_id: STOCK.0, configuration, expected_revision: None };
    replica.ok(Cert("op"), C::SetClientConfiguration(set));
    replica.ok(Node, recover(1));
    replica.ok(Cert("op"), grant("bob", &[]));
    replica.ok(Cert("op"), delete("carol"));
    replica.ok(Cert("op"), create("stock", &[], 0));
    assert_eq!(replica.grants("alice"), [(1, Access::ReadWrite), (2, Access::Read)]);

    assert_eq!(replica.reclaim("another cluster", STOCK.0, 103), 0);
    assert_eq!(replica.reclaim(CLUSTER_ID, SALES.0, 103), 0);
    assert_eq!(replica.reclaim(CLUSTER_ID, STOCK.0, 103), 1);
    assert_eq!(replica.grants("alice"), [(1, Access::ReadWrite), (103, Access::Read)]);
    assert!(replica.grants("bob").is_empty());
    let registry = replica.registry();
    assert_eq!(registry.database_by_id(DatabaseId(103)).unwrap().size_bytes_max, 777);
    assert_eq!(registry.database_client_configuration(DatabaseId(103)).requests_per_unit_max, 30);
    assert!(registry.lost_database(STOCK).is_none());
}

#[test]
fn forgetting_a_lost_database_deletes_its_grants() {
    let forget = |id: DatabaseId| C::ForgetLostDatabase(ForgetLostDatabase { id: id.0 });
    let mut replica = Replica::populated();
    replica.ok(Node, recover(1));
    replica.no(Cert("alice"), forget(STOCK), "CLEARANCE_TOO_LOW", "");
    replica.no(Cert("op"), forget(SALES), "NOT_FOUND", "id");
    replica.ok(Cert("op"), forget(STOCK));
    assert_eq!(replica.grants("alice"), [(1, Access::ReadWrite)]);
    assert_eq!(replica.registry().lost_databases(DatabaseId(0)).count(), 0);
}
