//! Well-known admins, renewed certificates, and usage tracking.

use rookery_base::names::Thumbprint;
use rookery_pki::tls::{TlsIdentity, testing::identity};
use rookery_proto::{
    admin::v1::{self as owner},
    cluster::v1 as cluster,
    log::v1::{self as log, cluster_command::Command},
    security::v1::{self as security, Clearance},
};
use rookery_services::admin;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use super::{Client, Fixture, reason};

async fn declare(fixture: &Fixture, thumbprints: &[Thumbprint]) {
    let thumbprints = thumbprints.iter().map(|it| it.as_bytes().to_vec()).collect();
    let declare = log::DeclareWellKnownAdmins { node_id: 1, thumbprints };
    fixture.by_node(Command::DeclareWellKnownAdmins(declare)).await;
}

async fn topology(client: &Client) -> Result<(), Status> {
    client.cluster().get_topology(cluster::GetTopologyRequest {}).await.map(drop)
}

/// Returns a client certificate for `key` that was issued by `ca` and is valid between these years.
fn issued(ca: &str, key: &rcgen::KeyPair, from: i32, to: i32) -> TlsIdentity {
    let mut issuer = rcgen::CertificateParams::new(Vec::new()).unwrap();
    issuer.distinguished_name.push(rcgen::DnType::CommonName, ca);
    let issuer = rcgen::Issuer::new(issuer, rcgen::KeyPair::generate().unwrap());
    let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
    params.not_before = rcgen::date_time_ymd(from, 1, 1);
    params.not_after = rcgen::date_time_ymd(to, 1, 1);
    let certificate = params.signed_by(key, &issuer).unwrap();
    TlsIdentity::new(vec![certificate.der().clone()], Zeroizing::new(key.serialize_der())).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn validity_dates_apply_to_well_known_admins() {
    let fixture = Fixture::start().await;
    let key = rcgen::KeyPair::generate().unwrap();
    let expired = issued("CA", &key, 2000, 2001);
    let good = identity("breakglass");
    let (past, present) =
        (fixture.connect(Some(&expired)).await, fixture.connect(Some(&good)).await);
    assert_eq!(reason(&topology(&present).await.unwrap_err()), "CERTIFICATE_UNKNOWN");
    let mut both = [expired.thumbprint(), good.thumbprint()];
    both.sort();
    declare(&fixture, &both).await;
    topology(&present).await.unwrap();
    assert_eq!(reason(&topology(&past).await.unwrap_err()), "CERTIFICATE_EXPIRED");
    // A well-known admin has all permissions of a Cluster Admin, although it is not registered.
    let me = present.security().who_am_i(security::WhoAmIRequest {}).await.unwrap().into_inner();
    assert!(me.well_known && !me.registered && !me.cluster_id.is_empty());
    assert_eq!((me.clearance(), me.state.as_str()), (Clearance::ClusterAdmin, "valid"));
    declare(&fixture, &[]).await;
    assert_eq!(reason(&topology(&present).await.unwrap_err()), "CERTIFICATE_UNKNOWN");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_certificate_is_registered_by_its_first_call_or_not_at_all() {
    let fixture = Fixture::start().await;
    let key = rcgen::KeyPair::generate().unwrap();
    let old = issued("CA", &key, 2020, 2060);
    fixture.register(&old, Clearance::Operator, &[]).await;
    let new = issued("CA", &key, 2021, 2061);
    let client = fixture.connect(Some(&new)).await;
    assert_eq!(reason(&topology(&client).await.unwrap_err()), "CERTIFICATE_UNKNOWN");
    let policy = log::SecurityPolicyRecord { renewal: 2, ..Default::default() };
    let set = log::SetSecurityPolicy { policy: Some(policy), expected_revision: 0 };
    fixture.by_node(Command::SetSecurityPolicy(set)).await;
    // The next call on the same connection works.
    topology(&client).await.unwrap();
    let registry = fixture.registry();
    assert_eq!(registry.certificate(&new.thumbprint()).unwrap().clearance.title(), "Operator");
    let before = registry.revision;
    for stranger in [issued("another CA", &key, 2020, 2080), identity("stranger")] {
        let client = fixture.connect(Some(&stranger)).await;
        assert_eq!(reason(&topology(&client).await.unwrap_err()), "CERTIFICATE_UNKNOWN");
    }
    assert_eq!(fixture.registry().revision, before, "strangers write nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn use_is_recorded_once_a_minute_and_only_for_accepted_certificates() {
    let fixture = Fixture::start().await;
    let (user, stranger) = (identity("user"), identity("stranger"));
    fixture.register(&user, Clearance::User, &[]).await;
    let (client, unknown) =
        (fixture.connect(Some(&user)).await, fixture.connect(Some(&stranger)).await);
    topology(&client).await.unwrap();
    topology(&unknown).await.unwrap_err();
    let waiting = format!("{:?}", fixture.edge.recognition);
    assert!(waiting.contains(&user.thumbprint().short()), "{waiting}");
    assert!(!waiting.contains(&stranger.thumbprint().short()), "{waiting}");
    // A denied call also counts as a use, because the caller has proven that it has the key.
    let second = identity("second");
    fixture.register(&second, Clearance::User, &[]).await;
    let client = fixture.connect(Some(&second)).await;
    let list = security::ListCertificatesRequest::default();
    assert_eq!(
        client.security().list_certificates(list).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    let waiting = format!("{:?}", fixture.edge.recognition);
    assert!(waiting.contains(&second.thumbprint().short()), "{waiting}");
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_socket_validates_registrations() {
    let fixture = Fixture::start().await;
    let service = admin::Service::new(&fixture.services);
    let trust = |der: &[u8], name: &str, clearance: i32| {
        let (certificate, name) = (der.to_vec(), name.to_owned());
        let request =
            owner::TrustCertificateRequest { certificate, name, clearance, grants: vec![] };
        service.trust_certificate(request)
    };
    let admin = i32::from(Clearance::ClusterAdmin);
    let new = identity("back");
    for (der, name, clearance, field) in [
        (new.certificate_der().as_ref(), "", admin, "name"),
        (new.certificate_der().as_ref(), "back", 0, "clearance"),
        (
            new.certificate_der().as_ref(),
            "back",
            i32::from(Clearance::ClusterNode),
            "put.clearance",
        ),
        (b"nothing".as_slice(), "back", admin, "certificate"),
        (fixture.server.certificate_der().as_ref(), "back", admin, "certificate"),
    ] {
        let refused = trust(der, name, clearance).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{field}: {refused:?}");
        assert!(
            refused.message().starts_with(field)
                || refused.message().contains("nodes cannot be added"),
            "{field}: {refused:?}"
        );
    }
    trust(new.certificate_der(), "back", admin).await.unwrap();
    topology(&fixture.connect(Some(&new)).await).await.unwrap();
    let passive = admin::Service::new(&Fixture::passive().await.services);
    let (certificate, name) = (new.certificate_der().to_vec(), "later".to_owned());
    let request =
        owner::TrustCertificateRequest { certificate, name, clearance: admin, grants: vec![] };
    let refused = passive.trust_certificate(request).await.unwrap_err();
    assert_eq!(reason(&refused), "NOT_FORMED");
}
