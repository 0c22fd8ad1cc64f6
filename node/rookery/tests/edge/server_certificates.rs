//! Certificate replacements that are refused before anything is written to the log.

use rookery_pki::{
    certificates::{certificate_pem, pem},
    tls::testing::certificate,
};
use rookery_proto::security::v1 as security;
use tonic::Code;

use super::{Client, Fixture, reason};

fn replace() -> security::ReplaceServerCertificatesRequest {
    let (der, key) = certificate(&["n1.example".to_owned()]);
    let content = format!("{}{}", certificate_pem(&der), pem("PRIVATE KEY", &key).expose());
    let new = security::NewServerCertificate {
        content: content.into_bytes(),
        ..security::NewServerCertificate::default()
    };
    security::ReplaceServerCertificatesRequest {
        certificates: vec![new],
        confirm_untrusted: true,
        ..Default::default()
    }
}

async fn is_under_way(client: &Client) -> bool {
    let request = security::GetServerCertificateReplacementRequest {};
    let mut client = client.server_certificates();
    let answer = client.get_server_certificate_replacement(request).await.unwrap();
    answer.into_inner().replacement.is_some()
}

/// The node has not registered a sealing key, so its new private key cannot be encrypted for it. The replacement must
/// not start.
#[tokio::test(flavor = "multi_thread")]
async fn replacement_is_refused_if_a_node_has_no_sealing_key() {
    let fixture = Fixture::start().await;
    let client = fixture.as_root().await;
    let revision = fixture.registry().revision;
    let refused = client.server_certificates().replace_server_certificates(replace()).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
    assert_eq!(reason(&refused), "SEALING_KEY_MISSING");
    assert!(refused.message().contains("n1"), "{refused:?}");
    assert!(!is_under_way(&client).await);
    assert_eq!(fixture.registry().revision, revision);

    fixture.register_sealing_key().await;
    client.server_certificates().replace_server_certificates(replace()).await.unwrap();
    assert!(is_under_way(&client).await);
}
