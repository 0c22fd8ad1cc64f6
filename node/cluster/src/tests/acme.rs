//! Tests for the ACME settings, the account key and the orders of nodes.

use cluster_command::Command as C;
use rookery_base::names::Timestamp;
use rookery_proto::{
    log::v1::{
        AcmeAnswer, AcmeResult, PutAcmeAccountKey, PutAcmeOrder, PutClusterSecret,
        ReportAcmeResult, RequestAcmeRenewal, SealedFor, SetAcmeSettings,
    },
    security::v1::{AcmeChallenge, AcmeSettings},
    task::v1::{TlsSettings, tls_settings::Trust},
};

use super::*;

fn set(change: impl FnOnce(&mut AcmeSettings)) -> C {
    let mut settings = AcmeSettings {
        directory: "https://ca.example/directory".into(),
        contacts: vec!["ops@example.com".into()],
        challenge: AcmeChallenge::Http.into(),
        terms_agreed: true,
        tls: Some(TlsSettings { trust: Some(Trust::PublicRoots(true)) }),
    };
    change(&mut settings);
    C::SetAcmeSettings(SetAcmeSettings { settings: Some(settings) })
}

fn order(node_id: u64, name: &str, answered: &str) -> C {
    let answers = vec![AcmeAnswer { name: answered.into(), key_authorization: "token.key".into() }];
    C::PutAcmeOrder(PutAcmeOrder { node_id, names: vec![name.into()], answers })
}

fn answers(replica: &Replica, challenge: AcmeChallenge, at: i64) -> usize {
    replica.registry().acme_answers(challenge, Timestamp(at)).count()
}

/// Enables ACME with an account key that only node 2 can open. Returns the ID of the cluster secret.
fn enable_with_key(replica: &mut Replica) -> u64 {
    let sealed = vec![SealedFor { node_id: 2, sealed: vec![1; 81] }];
    replica.ok(Cert("n2"), C::PutClusterSecret(PutClusterSecret { replaces: 0, sealed }));
    let key_id = replica.index;
    replica.ok(Cert("root"), set(|_| {}));
    let put = PutAcmeAccountKey { expected_revision: replica.index, key_id, sealed: vec![7] };
    replica.ok(Cert("n2"), C::PutAcmeAccountKey(put.clone()));
    replica.no(Cert("n1"), C::PutAcmeAccountKey(put), "CONCURRENCY", "");
    key_id
}

#[test]
fn acme_settings_are_validated() {
    let mut replica = Replica::populated();
    let renew = |node: &str| C::RequestAcmeRenewal(RequestAcmeRenewal { node: node.into() });
    replica.no(Cert("op"), set(|_| {}), "CLEARANCE_TOO_LOW", "");
    replica.no(Cert("root"), renew(""), "FAILED_PRECONDITION", "");
    let plaintext = Some(TlsSettings { trust: Some(Trust::Plaintext(true)) });
    for (command, field) in [
        (set(|it| it.directory = "http://ca.example/directory".into()), "settings.directory"),
        (set(|it| it.directory = "https://user@ca.example/".into()), "settings.directory"),
        (set(|it| it.directory = "https:///directory".into()), "settings.directory"),
        (set(|it| it.contacts = vec!["ops".into()]), "settings.contacts[0]"),
        (set(|it| it.challenge = 9), "settings.challenge"),
        (set(|it| it.terms_agreed = false), "settings.terms_agreed"),
        (set(|it| it.tls = plaintext), "settings.tls"),
    ] {
        replica.no(Cert("root"), command, "INVALID_ARGUMENT", field);
    }
    replica.ok(Cert("root"), set(|it| it.directory = "https://127.0.0.1:14000/dir".into()));
    replica.no(Cert("op"), renew(""), "CLEARANCE_TOO_LOW", "");
    replica.no(Cert("root"), renew("n9"), "NOT_FOUND", "node");
    replica.ok(Cert("root"), renew("n2"));
    let requested = [1, 2].map(|id| replica.registry().acme_node(NodeId(id)).requested_revision);
    assert_eq!(requested, [0, replica.index]);
}

#[test]
fn no_caller_can_publish_an_acme_answer_for_another_name() {
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), set(|_| {}));
    let bank = "bank.example";
    replica.no(Cert("root"), order(1, bank, bank), "NOT_A_MEMBER", "");
    replica.no(Cert("n2"), order(1, bank, bank), "NOT_A_MEMBER", "node_id");
    replica.no(Cert("n1"), order(1, "n1.example", bank), "INVALID_ARGUMENT", "answers");
    assert_eq!(answers(&replica, AcmeChallenge::Http, NOW), 0);
}

#[test]
fn acme_order_reserves_its_names_until_it_ends() {
    let mut replica = Replica::populated();
    replica.ok(Cert("root"), set(|_| {}));
    let shared = |node_id| order(node_id, "db.example", "db.example");
    let expiry = NOW + limits::ACME_ORDER_MS;
    replica.ok(Cert("n1"), shared(1));
    replica.no(Cert("n2"), shared(2), "CONCURRENCY", "names");
    assert_eq!(answers(&replica, AcmeChallenge::Http, NOW), 1);
    assert_eq!(answers(&replica, AcmeChallenge::TlsAlpn, NOW), 0);
    assert_eq!(answers(&replica, AcmeChallenge::Http, expiry), 0);
    let names = ["db.example".to_owned()];
    assert!(!replica.registry().is_acme_name_reserved(NodeId(2), &names, Timestamp(expiry)));

    let report = ReportAcmeResult { node_id: 1, result: Some(AcmeResult::default()) };
    replica.ok(Cert("n1"), C::ReportAcmeResult(report));
    replica.ok(Cert("n3"), shared(3));
    replica.ok(Cert("root"), remove(3));
    replica.ok(Cert("n2"), shared(2));
    replica.ok(Cert("root"), C::SetAcmeSettings(SetAcmeSettings { settings: None }));
    assert_eq!(replica.registry().acme, crate::acme::Acme::default());
}

#[test]
fn acme_account_key_is_kept_only_for_the_same_authority() {
    let mut replica = Replica::populated();
    let key_id = enable_with_key(&mut replica);
    replica.ok(Cert("root"), set(|it| it.contacts.clear()));
    assert!(replica.registry().is_cluster_secret_used(key_id));
    replica.ok(Cert("root"), set(|it| it.directory = "https://other.example/".into()));
    assert!(!replica.registry().is_cluster_secret_used(key_id));
}

#[test]
fn recovery_deletes_an_unreadable_acme_account_key() {
    let mut replica = Replica::populated();
    enable_with_key(&mut replica);
    replica.ok(Node, super::recovery::recover(1));
    let record = replica.registry().acme().cloned().unwrap();
    assert!(record.settings.is_some() && record.sealed.is_empty() && record.key_id == 0);
}
