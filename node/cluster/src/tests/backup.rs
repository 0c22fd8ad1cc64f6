//! Tests for cluster backups, and for forming a cluster from one.

use cluster_command::Command as C;
use rookery_proto::log::v1::{
    ClusterBackupPart, ClusterBackupRecord, FormClusterFromBackup, RestoreClusterRecords,
    SecurityPolicyRecord, SetSecurityPolicy, cluster_backup_record,
};

use super::{
    recovery::{NEW_ID, recover},
    *,
};

const REBUILT_ID: &str = "22222222-2222-4222-8222-222222222222";

fn back_up(replica: &Replica) -> Vec<ClusterBackupPart> {
    let (read, id) = (Arc::new(replica.memory.clone()), replica.registry().cluster_id.clone());
    let mut backup = ClusterBackup::new(read, space(0), id, Timestamp(NOW));
    let mut parts = vec![backup.next_part().unwrap()];
    while parts.last().unwrap().summary.is_none() {
        parts.push(backup.next_part().unwrap());
    }
    parts
}

fn restore(part: &ClusterBackupPart) -> C {
    C::RestoreClusterRecords(RestoreClusterRecords { records: part.records.clone() })
}

fn finish(parts: &[ClusterBackupPart]) -> C {
    C::FormClusterFromBackup(FormClusterFromBackup {
        form: Some(FormCluster { cluster_id: REBUILT_ID.into(), ..form(&["new1"], &["x"]) }),
        backup: parts.last().unwrap().summary.clone(),
        skipped_database_ids: 100,
    })
}

/// Restores a backup as if a new leader had started again after the first few parts.
fn rebuild(parts: &[ClusterBackupPart]) -> Replica {
    let mut replica = Replica::empty();
    for part in parts[..4].iter().chain(parts) {
        replica.ok(Node, restore(part));
        assert!(!replica.registry().is_formed());
    }
    replica.ok(Node, finish(parts));
    replica
}

#[test]
fn rebuilt_cluster_has_the_permissions_but_no_nodes_or_secrets() {
    let mut old = Replica::with_session();
    let policy = SecurityPolicyRecord { renewal: 2, ..SecurityPolicyRecord::default() };
    old.ok(
        Cert("root"),
        C::SetSecurityPolicy(SetSecurityPolicy { policy: Some(policy), expected_revision: 0 }),
    );
    old.ok(Cert("root"), delete("bob"));
    let parts = back_up(&old);
    let summary = parts.last().unwrap().summary.clone().unwrap();
    assert_eq!((summary.certificates, summary.databases), (5, 2));

    let mut new = rebuild(&parts);
    let registry = new.registry();
    assert_eq!((registry.cluster_id.as_str(), registry.founding_id()), (REBUILT_ID, REBUILT_ID));
    assert_eq!(registry.policy().renewal, Renewal::SameKeySameIssuer);
    assert_eq!((registry.nodes().count(), registry.cluster_secrets().count()), (1, 0));
    assert!(registry.certificate(&thumb("n1")).is_none());
    let factor = registry.second_factor(&thumb("alice")).unwrap();
    assert!(factor.confirmed && is_lost(factor) && factor.session.is_none());
    new.ok(Cert("root"), token("t", 1_000));
    for revoked in ["n1", "bob"] {
        new.no(
            Node,
            C::JoinNode(join_inner("t", "n4", revoked)),
            "CERTIFICATE_REVOKED",
            "certificate",
        );
    }
    new.ok(Cert("op"), create("sales", &[], 0));
    assert_eq!(new.reclaim(CLUSTER_ID, 1, 103), 1);
    assert_eq!(new.grants("alice"), [(2, Access::Read), (103, Access::ReadWrite)]);
}

#[test]
fn lost_databases_survive_in_a_later_backup() {
    let mut old = Replica::populated();
    old.ok(Node, recover(1));
    let mut new = rebuild(&back_up(&old));
    let registry = new.registry();
    let lost = registry.lost_databases(DatabaseId(0));
    let origins: Vec<_> = lost.map(|it| (it.id, it.cluster_id.as_str())).collect();
    assert_eq!(origins, [(1, NEW_ID), (2, CLUSTER_ID)]);
    new.ok(Cert("op"), create("sales", &[], 0));
    // Sales survived the recovery, so its last backup may be from the first cluster.
    assert_eq!(new.reclaim(CLUSTER_ID, 1, 203), 1);
}

#[test]
fn large_registry_is_split_into_parts_of_bounded_size() {
    let mut old = Replica::populated();
    old.memory.batch(0, |state| {
        let model: CertificateRecord = records::require(state, thumb("alice").as_bytes()).unwrap();
        for number in 0..300_u32 {
            let thumbprint = Thumbprint::of(&number.to_be_bytes()).as_bytes().to_vec();
            let note = "n".repeat(1_000);
            records::put(state, &CertificateRecord { thumbprint, note, ..model.clone() }).unwrap();
        }
    });
    let parts = back_up(&old);
    assert!(parts.iter().all(|part| part.encoded_len() < 2 * limits::BACKUP_PART_BYTES));
    // The 6 clients of the old cluster, and the node and the administrator of the new one.
    assert_eq!(rebuild(&parts).registry().certificates(None).count(), 300 + 6 + 2);
}

#[test]
fn only_a_forming_node_restores_and_only_valid_records() {
    let parts = back_up(&Replica::populated());
    let mut formed = Replica::populated();
    formed.no(Cert("n1"), restore(&parts[0]), "ALREADY_FORMED", "");
    formed.no(Node, finish(&parts), "ALREADY_FORMED", "");

    let mut new = Replica::empty();
    new.no(Cert("root"), restore(&parts[0]), "CLEARANCE_TOO_LOW", "");
    new.no(Node, restore(&parts[3]), "INVALID_ARGUMENT", "records");
    new.no(Node, finish(&parts), "INVALID_ARGUMENT", "backup");
    new.ok(Node, restore(&parts[0]));
    for kind in [None, Some(cluster_backup_record::Kind::Certificate(CertificateRecord::default()))]
    {
        let mut part = parts[3].clone();
        part.records.push(ClusterBackupRecord { kind });
        new.no(Node, restore(&part), "INVALID_ARGUMENT", "records");
    }
    new.no(Node, form_command(form(&["new1"], &["x"])), "FAILED_PRECONDITION", "");
}
