//! Node certificates from a real ACME authority: Pebble, with a DNS server that resolves every name to 127.0.0.1.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::Path,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    caller::request_id,
    cluster::Cluster,
    identity::{Identity, thumbprint},
    ports::Ports,
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use rookery_proto::{
    cluster::v1::{RemoveNodeRequest, cluster_service_client::ClusterServiceClient},
    security::v1::{
        AcmeChallenge, AcmeNodeStatus, AcmeSettings, ChangeServerCasRequest, GetAcmeStatusRequest,
        ListNotificationsRequest, RenewAcmeCertificateRequest, SetAcmeSettingsRequest,
        acme_service_client::AcmeServiceClient,
        server_certificate_service_client::ServerCertificateServiceClient,
        trust_service_client::TrustServiceClient,
    },
    task::v1::{TlsSettings, tls_settings::Trust},
};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use serde_json::json;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};
use tokio_rustls::TlsConnector;
use tonic::transport::Channel;

const LIMIT: Duration = Duration::from_secs(90);
/// A name of both n1 and n2.
const SHARED: &str = "db.rookery.test";
/// A name that the authority refuses.
const REFUSED: &str = "refused.rookery.test";
/// The command for dns-01. A node deletes its records between validation and issuance. While the file `hold` exists,
/// it stops there.
const DNS_SCRIPT: &str = r#"
folder=$(dirname "$0") node=$1 server=$2 action=$3
post() { curl -sf --noproxy '*' -d "$2" "http://$server/$1"; }
if [ "$action" = present ]; then
    post set-txt "{\"host\": \"$4\", \"value\": \"$5\"}"
else
    post clear-txt "{\"host\": \"$4\"}" || exit 1
    touch "$folder/validated-$node"
    while [ -e "$folder/hold" ]; do sleep 0.1; done
fi
"#;

#[tokio::test]
async fn nodes_get_their_certificates_from_an_acme_authority() -> Result<()> {
    let mut site = Site::start().await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            certificate_is_not_used_before_its_ca_is_added(&mut site),
            refused_name_affects_only_its_node(&mut site),
            another_node_answers_tls_alpn(&mut site),
            orders_survive_the_death_of_the_leader(&mut site),
            account_key_survives_a_new_cluster_secret(&mut site),
            certificate_stays_while_the_authority_is_down(&mut site),
        ]
    );
    runner.finish()?;
    site.cluster.finish().await
}

/// Only n1 has a listener for http-01, so it also gives the answers of the other nodes.
async fn certificate_is_not_used_before_its_ca_is_added(site: &mut Site) -> Result<()> {
    site.enable(AcmeChallenge::Http).await?;
    for node in [0, 1] {
        site.expect(node, |it| it.error.contains("is not a CA of this cluster")).await?;
        ensure!(site.issued_certificate(node).await.is_err());
    }
    let add = site.root.clone();
    let add = ChangeServerCasRequest { add, remove: String::new(), request_id: request_id() };
    eventually("the CA is added", LIMIT, async || {
        let mut client = ServerCertificateServiceClient::new(site.channel(0).await?);
        Ok(client.change_server_cas(add.clone()).await?)
    })
    .await?;
    site.renew(0).await?;
    site.renew(1).await
}

async fn refused_name_affects_only_its_node(site: &mut Site) -> Result<()> {
    site.expect(2, |it| it.error.contains(REFUSED)).await?;
    ensure!(site.issued_certificate(2).await.is_err());
    site.expect_notice(2, true).await?;
    site.cluster.nodes[2].stop().await?;
    site.cluster.nodes[2].set("tls.acme_names", &json!([name(2)]).to_string());
    site.cluster.nodes[2].start()?;
    site.expect_new_certificate(2, "").await?;
    site.expect_notice(2, false).await
}

/// The authority connects only to n2.
async fn another_node_answers_tls_alpn(site: &mut Site) -> Result<()> {
    site.enable(AcmeChallenge::TlsAlpn).await?;
    site.renew(0).await
}

async fn orders_survive_the_death_of_the_leader(site: &mut Site) -> Result<()> {
    site.enable(AcmeChallenge::Dns).await?;
    let leader = site.cluster.leader("cluster").await?;
    let follower = if leader == 2 { 0 } else { 2 }; // These two share no name.
    let folder = site.cluster.folder().to_owned();
    fs::write(folder.join("hold"), "")?;
    let old_of_leader = site.issued_certificate(leader).await?;
    let old_of_follower = site.issued_certificate(follower).await?;
    for node in [leader, follower] {
        // An order has no challenge if the authority reuses an earlier validation. Then another one is needed.
        eventually("the order is validated", LIMIT, async || {
            let state = site.status(node).await?.state;
            if state == "issued" || state == "failed" {
                site.request(node).await?;
            }
            ensure!(folder.join(format!("validated-{node}")).exists(), "it is {state}");
            Ok(())
        })
        .await?;
    }
    site.cluster.nodes[leader].kill()?;
    fs::remove_file(folder.join("hold"))?;
    site.expect_new_certificate(follower, &old_of_follower).await?;
    site.cluster.nodes[leader].start()?;
    site.expect_new_certificate(leader, &old_of_leader).await
}

async fn account_key_survives_a_new_cluster_secret(site: &mut Site) -> Result<()> {
    site.cluster.nodes[2].stop().await?;
    let remove = RemoveNodeRequest { node_id: 3, request_id: request_id() };
    eventually("n3 is removed", LIMIT, async || {
        let mut client = ClusterServiceClient::new(site.channel(0).await?);
        Ok(client.remove_node(remove.clone()).await?)
    })
    .await?;
    eventually("the old cluster secret is deleted", LIMIT, async || {
        let mut nodes = site.cluster.nodes.iter();
        ensure!(nodes.any(|node| node.logged("the cluster secret was replaced")));
        Ok(())
    })
    .await?;
    let wildcard = json!([name(1), "*.apps.rookery.test"]).to_string();
    let old = site.issued_certificate(1).await?;
    site.cluster.nodes[1].stop().await?;
    site.cluster.nodes[1].set("tls.acme_names", &wildcard);
    site.cluster.nodes[1].start()?;
    site.expect_new_certificate(1, &old).await
}

async fn certificate_stays_while_the_authority_is_down(site: &mut Site) -> Result<()> {
    site.authority.kill().await?;
    let old = site.issued_certificate(0).await?;
    eventually("the renewal is requested", LIMIT, async || site.request(0).await).await?;
    let status = site.expect(0, |it| it.error.contains("cannot be reached")).await?;
    let now_ms = time::OffsetDateTime::now_utc().unix_timestamp() * 1_000;
    ensure!(status.next_order_unix_ms > now_ms + 30 * 60_000, "{status:?}");
    ensure!(status.thumbprint == old && site.issued_certificate(0).await? == old, "{status:?}");
    Ok(())
}

/// A cluster and its authority.
struct Site {
    cluster: Cluster,
    settings: AcmeSettings,
    /// The root certificate of the authority, in PEM.
    root: Vec<u8>,
    authority: Child,
    _dns: Child,
    _ports: Ports,
}

impl Site {
    async fn start() -> Result<Self> {
        let mut cluster = Cluster::prepare(3, &[]).await?;
        cluster.expect_in_logs("cannot obtain a certificate from the ACME authority");
        cluster.expect_in_logs("does not contain the host of advertise.client");
        let folder = cluster.folder().to_owned();
        let mut ports = Ports::claim()?;
        let (dns, dns_api, http) = (ports.take()?, ports.take()?, ports.take()?);
        let (directory, api) = (ports.take()?, ports.take()?);
        let server = Identity::new("pebble")?;
        fs::write(folder.join("pebble.crt"), server.certificate_pem())?;
        fs::write(folder.join("pebble.key"), server.key_pem())?;
        fs::write(folder.join("dns.sh"), DNS_SCRIPT)?;
        let configuration = json!({ "pebble": {
            "listenAddress": directory.to_string(),
            "managementListenAddress": api.to_string(),
            "certificate": "pebble.crt",
            "privateKey": "pebble.key",
            "httpPort": http.port(),
            "tlsPort": cluster.nodes[1].addresses.client.port(),
            "domainBlocklist": [REFUSED],
        }});
        fs::write(folder.join("pebble.json"), configuration.to_string())?;
        let unused = "-http01= -https01= -tlsalpn01= -defaultIPv6=";
        let line = format!("pebble-challtestsrv -dns01 {dns} -management {dns_api} {unused}");
        let _dns = spawn(&folder, &line)?;
        let authority = spawn(&folder, &format!("pebble -config pebble.json -dnsserver {dns}"))?;
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            let names = json!([name(at), if at == 2 { REFUSED } else { SHARED }]);
            let script = folder.join("dns.sh");
            let command = json!(["sh", script, at.to_string(), dns_api.to_string()]);
            node.set("advertise.client", &format!("{}:{}", name(at), node.addresses.client.port()));
            node.set("tls.acme_names", &names.to_string());
            node.set("tls.acme_dns_exec", &command.to_string());
            if at == 0 {
                node.set("listen.acme", &http.to_string());
            }
            node.start()?;
        }
        cluster.ready().await?;
        let root = root_certificate(api, [directory, dns, dns_api]).await?;
        let settings = AcmeSettings {
            directory: format!("https://{directory}/dir"),
            contacts: vec!["ops@example.com".into()],
            terms_agreed: true,
            tls: Some(TlsSettings { trust: Some(Trust::Pin(server.thumbprint())) }),
            ..AcmeSettings::default()
        };
        Ok(Self { cluster, settings, root, authority, _dns, _ports: ports })
    }

    async fn enable(&mut self, challenge: AcmeChallenge) -> Result<()> {
        let settings = Some(AcmeSettings { challenge: challenge.into(), ..self.settings.clone() });
        let request = SetAcmeSettingsRequest { settings, request_id: request_id() };
        eventually("the settings are stored", LIMIT, async || {
            AcmeServiceClient::new(self.channel(0).await?)
                .set_acme_settings(request.clone())
                .await?;
            Ok(())
        })
        .await
    }

    async fn renew(&mut self, node: usize) -> Result<()> {
        let old = self.issued_certificate(node).await.unwrap_or_default();
        eventually("the renewal is requested", LIMIT, async || self.request(node).await).await?;
        self.expect_new_certificate(node, &old).await
    }

    async fn expect_new_certificate(&mut self, node: usize, old: &str) -> Result<()> {
        let status = self.expect(node, |it| it.state == "issued" && it.thumbprint != old).await?;
        ensure!(self.issued_certificate(node).await? == status.thumbprint, "{status:?}");
        Ok(())
    }

    /// Waits for the result of an order. Repeats an order that has failed in another way, such as by an election.
    async fn expect(
        &mut self,
        node: usize,
        is_expected: impl Fn(&AcmeNodeStatus) -> bool,
    ) -> Result<AcmeNodeStatus> {
        eventually("the order has the expected result", LIMIT, async || {
            let status = self.status(node).await?;
            let has_failed = status.state == "failed";
            if (has_failed || status.state == "issued") && is_expected(&status) {
                return Ok(status);
            }
            if has_failed {
                self.request(node).await?;
            }
            anyhow::bail!("{status:?}")
        })
        .await
    }

    /// Waits until the notifications report a failed order of a node, or no longer do.
    async fn expect_notice(&mut self, node: usize, is_reported: bool) -> Result<()> {
        let name = self.cluster.nodes[node].name.clone();
        eventually("the notifications match the last order", LIMIT, async || {
            let mut client = TrustServiceClient::new(self.channel(node).await?);
            let response = client.list_notifications(ListNotificationsRequest::default()).await?;
            let all = response.into_inner().notifications;
            let found =
                all.iter().any(|it| it.kind == "ACME_ORDER_FAILED" && it.name.contains(&name));
            ensure!(found == is_reported, "{all:?}");
            Ok(())
        })
        .await
    }

    async fn request(&mut self, at: usize) -> Result<()> {
        let before = self.status(at).await?;
        let mut client = AcmeServiceClient::new(self.channel(at).await?);
        let node = self.cluster.nodes[at].name.clone();
        let request = RenewAcmeCertificateRequest { node, request_id: request_id() };
        client.renew_acme_certificate(request).await?;
        // Otherwise the next status could still show the previous order, and cause a second request.
        while !self.status(at).await.is_ok_and(|status| status != before) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Asks a node for its own status, which also shows that it serves clients.
    async fn status(&mut self, node: usize) -> Result<AcmeNodeStatus> {
        let mut client = AcmeServiceClient::new(self.channel(node).await?);
        let all = client.get_acme_status(GetAcmeStatusRequest {}).await?.into_inner().nodes;
        all.into_iter().nth(node).context("the node has no status")
    }

    async fn channel(&mut self, node: usize) -> Result<Channel> {
        let _ = self.issued_certificate(node).await; // The node may still have its first certificate.
        Ok(self.cluster.admin(node)?.channel)
    }

    /// Verifies a node like a client that trusts only the authority, and returns the thumbprint of its certificate.
    /// Later calls expect that certificate.
    async fn issued_certificate(&mut self, node: usize) -> Result<String> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&self.root)?)?;
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let tcp = TcpStream::connect(self.cluster.nodes[node].addresses.client).await?;
        let connector = TlsConnector::from(Arc::new(config));
        let stream = connector.connect(ServerName::try_from(name(node))?, tcp).await?;
        let chain = stream.get_ref().1.peer_certificates().context("no certificate")?;
        self.cluster.nodes[node].identity.chain = chain.to_vec();
        Ok(thumbprint(&chain[0]))
    }
}

fn name(node: usize) -> String {
    format!("n{}.rookery.test", node + 1)
}

/// Starts a program of the Debian package `pebble`. It is killed on drop.
fn spawn(folder: &Path, line: &str) -> Result<Child> {
    let (program, arguments) = line.split_once(' ').context("no arguments")?;
    let log = File::create(folder.join(format!("{program}.log")))?;
    Command::new(program)
        .args(arguments.split(' '))
        .envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")])
        .env("PEBBLE_AUTHZREUSE", "0")
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("starting {program}; `./dev test` installs it"))
}

/// Waits until the authority and its DNS server listen, and returns the root certificate.
async fn root_certificate(api: SocketAddr, others: [SocketAddr; 3]) -> Result<Vec<u8>> {
    eventually("the authority has started", LIMIT, async || {
        for address in others {
            TcpStream::connect(address).await?;
        }
        let url = format!("https://{api}/roots/0");
        let output = Command::new("curl").args(["-sfk", "--noproxy", "*", &url]).output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(output.stdout)
    })
    .await
}
