//! Buckets that the services open follow the current registry.

use rookery_base::names::DatabaseId;
use rookery_proto::{
    log::v1::{self as log, cluster_command::Command},
    security::v1::OutboundRule,
    task::v1::{
        ConnectionTarget, Purpose, PutConnectionStringRequest, S3Target, TlsSettings,
        connection_string_service_client::ConnectionStringServiceClient, connection_target::Kind,
        tls_settings::Trust,
    },
};
use rookery_services::outbound::{open_bucket, open_bucket_with_login, refusal_of};

use super::Fixture;

/// Nothing listens here, so a connection that is allowed ends as unreachable.
const CLOSED: &str = "127.0.0.1:1";

fn target(address: &str) -> S3Target {
    S3Target {
        address: address.to_owned(),
        bucket: "backups".to_owned(),
        access_key_id: "KEY".to_owned(),
        tls: Some(TlsSettings { trust: Some(Trust::PublicRoots(true)) }),
        ..S3Target::default()
    }
}

async fn allow(fixture: &Fixture, internal: bool) {
    let rule = OutboundRule { destination: "127.0.0.1:*".to_owned(), internal, plaintext: false };
    let change = log::ChangeOutboundRules { allow: vec![rule], remove: Vec::new() };
    fixture.by_node(Command::ChangeOutboundRules(change)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_from_a_request_is_subject_to_the_rules_at_every_connection() {
    let fixture = Fixture::start().await;
    let open = |address: &str, secret: &str| {
        open_bucket_with_login(&fixture.edge, "s3", &target(address), secret)
    };
    assert_eq!(open("a b:1", "secret").unwrap_err().field, "s3.address");
    assert_eq!(open(CLOSED, "").unwrap_err().reason, "SECRET_REQUIRED");
    assert_eq!(open(CLOSED, "secret").unwrap_err().reason, "OUTBOUND_NOT_ALLOWED");
    allow(&fixture, true).await;
    let own = fixture.edge.consensus.local.listen_addresses();
    for listener in [own.peer, own.ops] {
        let error = open(&listener.to_string(), "secret").unwrap().delete("a").await.unwrap_err();
        assert_eq!(refusal_of(error).reason, "OUTBOUND_NOT_ALLOWED");
    }
    let bucket = open(CLOSED, "secret").unwrap();
    assert_eq!(refusal_of(bucket.delete("a").await.unwrap_err()).reason, "DESTINATION_UNREACHABLE");
    allow(&fixture, false).await;
    assert_eq!(refusal_of(bucket.delete("a").await.unwrap_err()).reason, "OUTBOUND_NOT_ALLOWED");
}

#[tokio::test(flavor = "multi_thread")]
async fn open_bucket_stops_when_its_purpose_is_removed() {
    let fixture = Fixture::start().await;
    fixture.register_sealing_key().await;
    allow(&fixture, true).await;
    let create = log::CreateDatabase { name: "vault".to_owned(), ..Default::default() };
    fixture.by_node(Command::CreateDatabase(create)).await;
    let database = fixture.registry().databases().find(|it| it.name == "vault").unwrap().id;
    let origin = format!("https://{}", fixture.address).parse().unwrap();
    let mut client = ConnectionStringServiceClient::with_origin(fixture.as_root().await, origin);
    let mut put = PutConnectionStringRequest {
        database: "vault".to_owned(),
        name: "nightly".to_owned(),
        purposes: vec![Purpose::Import.into(), Purpose::Backup.into()],
        target: Some(ConnectionTarget { kind: Some(Kind::S3(target(CLOSED))) }),
        secret: "secret".to_owned(),
        ..Default::default()
    };
    let revision = client.put_connection_string(put.clone()).await.unwrap().into_inner().revision;
    let open = || open_bucket(&fixture.edge, DatabaseId(database), "nightly", Purpose::Backup);
    let bucket = open().unwrap();
    assert_eq!(refusal_of(bucket.delete("a").await.unwrap_err()).reason, "DESTINATION_UNREACHABLE");
    put.purposes.pop();
    put.expected_revision = revision;
    client.put_connection_string(put).await.unwrap();
    assert_eq!(refusal_of(bucket.delete("a").await.unwrap_err()).reason, "OUTBOUND_NOT_ALLOWED");
    assert_eq!(open().unwrap_err().reason, "PURPOSE_NOT_ALLOWED");
}
