//! Starts a complete node, bootstraps it over its admin socket, calls it, stops it, and starts it again.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use hyper_util::rt::TokioIo;
use rookery::server;
use rookery_edge::listener;
use rookery_pki::tls::{TlsIdentity, testing::identity};
use rookery_proto::{
    admin::v1::{self as admin, admin_service_client::AdminServiceClient},
    audit::v1 as audit,
    database::v1::CreateDatabaseRequest,
    document::v1 as document,
    security::v1 as security,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tonic_types::StatusExt as _;

use super::{
    Client, connect,
    fixture::{Site, free_address, write_private},
    reason,
};

impl Site {
    async fn run(&self) -> Run {
        let stop = CancellationToken::new();
        let (config, stopped) = (self.config.clone(), stop.clone());
        let task = tokio::spawn(async move {
            server::run(config, async move { stopped.cancelled().await }).await
        });
        let socket = self.config.admin_socket();
        let began = Instant::now();
        while UnixStream::connect(&socket).await.is_err() {
            assert!(!task.is_finished(), "{:?}", task.await);
            assert!(began.elapsed() < Duration::from_secs(20), "no admin socket");
            sleep(Duration::from_millis(20)).await;
        }
        Run { stop, task }
    }

    async fn admin(&self) -> AdminServiceClient<Channel> {
        let socket = self.config.admin_socket();
        let connector = tower::service_fn(move |_| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://admin.sock");
        AdminServiceClient::new(endpoint.connect_with_connector(connector).await.unwrap())
    }

    async fn connect(&self, who: &TlsIdentity) -> Client {
        connect(self.config.listen.client, &self.node, Some(who), &[b"h2"]).await
    }

    async fn page(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.config.listen.ops).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: ops\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).await.unwrap();
        page
    }

    async fn ready(&self) {
        let began = Instant::now();
        while !self.page("/readyz").await.starts_with("HTTP/1.1 200") {
            assert!(began.elapsed() < Duration::from_secs(20), "{}", self.page("/readyz").await);
            sleep(Duration::from_millis(50)).await;
        }
    }
}

struct Run {
    stop: CancellationToken,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Run {
    async fn stopped(self) {
        let began = Instant::now();
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    }
}

async fn get(client: &Client) -> Result<Vec<u8>, tonic::Status> {
    let request =
        document::GetDocumentRequest { database: "sales".into(), id: "1".into(), stale_ok: false };
    let response = client.documents().get_document(request).await?.into_inner();
    Ok(response.document.unwrap().json)
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrapped_node_keeps_its_data_across_a_restart() {
    let site = Site::new();
    let root = identity("root");
    let run = site.run().await;
    let mode = fs::metadata(site.config.admin_socket()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(site.page("/livez").await.contains("alive"));
    assert!(site.page("/readyz").await.contains("passive"));

    let mut admin = site.admin().await;
    let state = admin.get_node_state(admin::GetNodeStateRequest {}).await.unwrap().into_inner();
    assert_eq!((state.state.as_str(), state.node_name.as_str()), ("passive", "n1"));
    assert!(!state.reason.is_empty());
    let itself = admin::BootstrapRequest {
        admin_certificate: site.node.certificate_der().to_vec(),
        admin_name: "root".into(),
    };
    assert_eq!(admin.bootstrap(itself).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    let bootstrap = admin::BootstrapRequest {
        admin_certificate: root.certificate_der().to_vec(),
        admin_name: "root".into(),
    };
    let formed = admin.bootstrap(bootstrap.clone()).await.unwrap().into_inner();
    assert_eq!((formed.node_id, formed.admin_thumbprint), (1, root.thumbprint().to_string()));
    assert!(admin.bootstrap(bootstrap).await.is_err(), "only once");

    site.ready().await;
    let client = site.connect(&root).await;
    let create = CreateDatabaseRequest { name: "sales".into(), ..Default::default() };
    client.databases().create_database(create).await.unwrap();
    let put = document::PutDocumentRequest {
        database: "sales".into(),
        id: "1".into(),
        json: b"{\"total\": 42}".to_vec(),
        ..Default::default()
    };
    let etag = client.documents().put_document(put).await.unwrap().into_inner().etag;
    assert_eq!(get(&client).await.unwrap(), b"{\"total\": 42}");
    let leader =
        format!("rookery_leader{{group=\"database {}\"}} 1", etag.split('-').next().unwrap());
    assert!(site.page("/metrics").await.contains(&leader));

    let revoke = async |thumbprint: &str| {
        let request =
            admin::RevokeCertificateRequest { thumbprint: thumbprint.into(), force: false };
        site.admin().await.revoke_certificate(request).await.map(|it| it.into_inner().thumbprint)
    };
    let trust = admin::TrustCertificateRequest {
        certificate: identity("ann").certificate_der().to_vec(),
        name: "ann".into(),
        clearance: security::Clearance::User.into(),
        ..Default::default()
    };
    let ann = admin.trust_certificate(trust).await.unwrap().into_inner().thumbprint;
    assert_eq!(revoke(&ann[..7]).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    assert_eq!(revoke(&ann[..8]).await.unwrap(), ann);
    assert_eq!(revoke(&ann[..8]).await.unwrap_err().code(), tonic::Code::NotFound);

    let second = server::run(site.config.clone(), std::future::pending()).await;
    assert!(format!("{:#}", second.unwrap_err()).contains("cannot listen on"));
    repeated_commands_leave_no_trail(&client).await;
    run.stopped().await;
    assert!(!site.config.admin_socket().exists());

    let run = site.run().await;
    site.ready().await;
    assert_eq!(get(&site.connect(&root).await).await.unwrap(), b"{\"total\": 42}");
    run.stopped().await;
    drop(site.folder);
}

/// Checks that repeated refused commands do not fill the log, and that they are rate-limited.
async fn repeated_commands_leave_no_trail(client: &Client) {
    let head = async || {
        let request = audit::ListRecordsRequest { page_size: 1, ..Default::default() };
        let listed = client.audit().list_records(request).await.unwrap().into_inner();
        listed.records[0].sequence
    };
    let before = head().await;
    for _ in 0..100 {
        let refused = client.second_factors().log_out(security::LogOutRequest::default()).await;
        assert_eq!(reason(&refused.unwrap_err()), "SECOND_FACTOR_NOT_ENROLLED");
        let refused = client.second_factors().remove(security::RemoveRequest::default()).await;
        assert_eq!(reason(&refused.unwrap_err()), "SECOND_FACTOR_NOT_ENROLLED");
    }
    // Denials of the same kind are merged into one record per second.
    assert!(head().await - before <= 40);

    let mut refusals = 0;
    loop {
        let again = CreateDatabaseRequest { name: "sales".into(), ..Default::default() };
        let refused = client.databases().create_database(again).await.unwrap_err();
        if reason(&refused) == "TOO_MANY_REFUSED" {
            assert!(refused.get_error_details().retry_info().is_some());
            break;
        }
        assert_eq!(reason(&refused), "ALREADY_EXISTS");
        refusals += 1;
        assert!(refusals < 2 * rookery_consensus::limits::INEFFECTIVE_COMMANDS_BURST);
    }
    assert!(refusals >= rookery_consensus::limits::INEFFECTIVE_COMMANDS_BURST);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_does_not_start_if_a_prerequisite_is_missing() {
    let refused = async |change: &dyn Fn(&mut Site), expected: &str| {
        let mut site = Site::new();
        change(&mut site);
        let error = server::run(site.config.clone(), std::future::pending()).await.unwrap_err();
        assert!(format!("{error:#}").contains(expected), "{error:#}");
    };
    let open_key = |site: &mut Site| {
        fs::set_permissions(&site.config.tls.key, fs::Permissions::from_mode(0o644)).unwrap();
    };
    refused(&open_key, "node.key").await;
    let short_master = |site: &mut Site| {
        let path = site.config.encryption.master_key_file.clone().unwrap();
        write_private(&path, &[7; 31]);
    };
    refused(&short_master, "master").await;
    let open_data = |site: &mut Site| {
        fs::create_dir(&site.config.node.data).unwrap();
        let open = fs::Permissions::from_mode(0o755);
        fs::set_permissions(&site.config.node.data, open).unwrap();
    };
    refused(&open_data, "0700").await;
    let taken = listener::bind(free_address()).unwrap();
    let address = taken.local_addr().unwrap();
    let taken_port = |site: &mut Site| site.config.listen.peer = address;
    refused(&taken_port, "listen.peer").await;
}
