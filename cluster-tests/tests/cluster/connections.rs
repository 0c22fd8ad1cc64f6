//! Outbound rules and connection strings, with real nodes and a real S3 server.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    caller::request_id,
    cluster::{Cluster, START_LIMIT},
    markers,
    s3::{BUCKET, Server},
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use rookery_proto::{
    security::v1::Access,
    task::v1::{ConnectionTarget, Purpose, PutConnectionStringRequest, connection_target::Kind},
};
use tempfile::TempDir;

use super::second_factor::{Holder, client};

struct Site {
    cluster: Cluster,
    s3: Server,
    /// The files `right` and `wrong` with secrets. They are outside the cluster's folder, which is searched for them.
    secrets: TempDir,
}

impl Site {
    /// Starts nodes whose environment offers the right login, the right CA and a proxy that does not exist.
    async fn start() -> Result<Self> {
        let (s3, secrets) = (Server::s3s().await?, tempfile::tempdir()?);
        std::fs::write(secrets.path().join("right"), format!("{}\n", s3.secret))?;
        std::fs::write(secrets.path().join("wrong"), "wrong")?;
        let mut cluster = Cluster::prepare(3, &[]).await?;
        let ca = cluster.folder().join("s3.pem");
        std::fs::write(&ca, &s3.ca)?;
        let environment = [
            ("AWS_ACCESS_KEY_ID", s3.access_key_id.clone()),
            ("AWS_SECRET_ACCESS_KEY", s3.secret.clone()),
            ("SSL_CERT_FILE", ca.display().to_string()),
            ("HTTPS_PROXY", "http://127.0.0.1:1".to_owned()),
        ];
        for node in &mut cluster.nodes {
            node.environment
                .extend(environment.clone().map(|(name, value)| (name.to_owned(), value)));
            node.start()?;
        }
        cluster.ready().await?;
        let site = Self { cluster, s3, secrets };
        site.ok("db create sales --nodes n1").await?;
        Ok(site)
    }

    /// Returns the command that stores a connection string for the S3 server.
    fn put(&self, name: &str, secret: &str, options: &str) -> String {
        let (address, user) = (self.s3.address, &self.s3.access_key_id);
        let secret = self.secrets.path().join(secret);
        format!(
            "connstr put sales {name} --s3 {address}/{BUCKET}/{name} --user {user} --purpose backup \
             --secret-file {} {options}",
            secret.display()
        )
    }

    async fn ok(&self, line: &str) -> Result<String> {
        let output = self.cluster.run(0, line).await?;
        ensure!(output.code == 0, "{line}: {output:?}");
        Ok(output.stdout)
    }

    /// Runs a command that must fail with this exit code and this text. Returns its error message.
    async fn fails(&self, line: &str, code: i32, text: &str) -> Result<String> {
        let output = self.cluster.run(0, line).await?;
        ensure!(output.code == code && output.stderr.contains(text), "{line}: {output:?}");
        Ok(output.stderr)
    }

    /// Waits until a node logs in with `nightly`. A node may receive the cluster secret late.
    async fn connects(&self, node: usize) -> Result<()> {
        eventually("the node logs in", START_LIMIT, async || {
            let output = self.cluster.run(node, "connstr test sales nightly").await?;
            ensure!(output.code == 0, "{output:?}");
            Ok(())
        })
        .await
    }
}

#[tokio::test]
async fn nodes_connect_only_where_rules_and_connection_strings_allow() -> Result<()> {
    let mut site = Site::start().await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            a_rule_is_needed_and_survives_a_new_policy(&site),
            only_the_connection_string_decides(&site),
            remote_build_reveals_no_ports(&site),
            storing_a_login_needs_a_session(&mut site),
            secrets_survive_the_loss_of_a_node(&mut site),
            secrets_cannot_be_read_back(&site),
        ]
    );
    runner.finish()?;
    site.cluster.same_state().await?;
    site.cluster.finish().await
}

async fn a_rule_is_needed_and_survives_a_new_policy(site: &Site) -> Result<()> {
    site.ok(&site.put("nightly", "right", "--ca s3.pem")).await?;
    let allow = format!("cluster outbound allow {} --internal", site.s3.address);
    site.fails("connstr test sales nightly", 6, &format!("Use: rookery {allow}\n")).await?;
    site.ok(&allow).await?;
    site.ok("cert policy set --renewal same-key-same-issuer").await?;
    for node in 0..3 {
        site.connects(node).await?;
    }
    site.fails("connstr test sales nightly --purpose import", 4, "PURPOSE_NOT_ALLOWED")
        .await
        .map(drop)
}

async fn only_the_connection_string_decides(site: &Site) -> Result<()> {
    for (name, secret, trust, code, reason) in [
        ("login", "wrong", "--ca s3.pem", 8, "DESTINATION_REFUSED"),
        ("roots", "right", "--public-roots", 8, "DESTINATION_UNREACHABLE"),
        ("plain", "right", "--plaintext", 6, "OUTBOUND_NOT_ALLOWED"),
    ] {
        site.ok(&site.put(name, secret, trust)).await?;
        site.fails(&format!("connstr test sales {name}"), code, reason).await?;
        site.ok(&format!("connstr delete sales {name} --yes")).await?;
    }
    Ok(())
}

async fn remote_build_reveals_no_ports(site: &Site) -> Result<()> {
    let command = |address: &str| format!("cluster remote-build {address}");
    let other = &site.cluster.nodes[1];
    site.fails(&command("no-such-host.invalid:443"), 6, "OUTBOUND_NOT_ALLOWED").await?;
    site.ok("cluster outbound allow 0.0.0.0/0:* --internal --plaintext").await?;
    let own_ops = site.cluster.nodes[0].addresses.ops.to_string();
    for address in [other.addresses.peer.to_string(), own_ops, "169.254.169.254:80".to_owned()] {
        site.fails(&command(&address), 6, "OUTBOUND_NOT_ALLOWED").await?;
    }
    let closed =
        site.fails(&command("127.0.0.1:1 --plaintext"), 8, "DESTINATION_UNREACHABLE").await?;
    site.fails(&command(&format!("{} --plaintext", site.s3.address)), 8, &closed).await?;

    let s3 = identify(site, site.s3.address, "").await?;
    ensure!(s3["thumbprint"] == site.s3.thumbprint && s3["cluster_id"] == "", "{s3}");
    let node = identify(site, other.addresses.client, "Rookery").await?;
    ensure!(
        node["thumbprint"] == other.identity.thumbprint() && node["cluster_id"] != "",
        "{node}"
    );
    Ok(())
}

/// Waits until the remote build names this product. A request can time out on a busy machine.
async fn identify(site: &Site, address: SocketAddr, product: &str) -> Result<serde_json::Value> {
    eventually("the server is identified", START_LIMIT, async || {
        let json = site.ok(&format!("cluster remote-build {address} -o json")).await?;
        let build: serde_json::Value = serde_json::from_str(&json)?;
        ensure!(build["product"] == product, "{build}");
        Ok(build)
    })
    .await
}

async fn storing_a_login_needs_a_session(site: &mut Site) -> Result<()> {
    let alice = Holder::enrolled(&mut site.cluster, "alice", 0).await?;
    let (cluster, thumbprint) = (&site.cluster, alice.identity.thumbprint());
    cluster.admin(0)?.set_grants(&thumbprint, &[("sales", Access::Admin)]).await?;
    let session = alice.confirm(cluster, 0, &alice.code(0)?).await?;
    let put = PutConnectionStringRequest {
        database: "sales".to_owned(),
        name: "alice".to_owned(),
        purposes: vec![Purpose::Backup.into()],
        target: Some(ConnectionTarget { kind: Some(Kind::S3(site.s3.target("alice"))) }),
        secret: "secret".to_owned(),
        expected_revision: 0,
        request_id: request_id(),
    };
    for (session, expected) in [(None, Some("SECOND_FACTOR_REQUIRED")), (Some(&session), None)] {
        eventually("the node decides", START_LIMIT, async || {
            let client = client(cluster, &alice.identity, 0, session)?;
            let error = client.put_connection_string(put.clone()).await.err();
            ensure!(error.as_ref().map(|it| it.reason()) == expected, "{error:?}");
            Ok(())
        })
        .await?;
    }
    site.ok("connstr delete sales alice --yes").await.map(drop)
}

async fn secrets_survive_the_loss_of_a_node(site: &mut Site) -> Result<()> {
    let options = format!("--ca s3.pem -o json --request-id {}", request_id());
    let put = site.put("weekly", "right", &options);
    let first = site.cluster.run(2, &put).await?;
    ensure!(first.code == 0, "{first:?}");
    // The node that is lost should be the leader, but the scenario is valid without that.
    site.cluster.run(0, "cluster transfer-leader n3").await?;
    site.cluster.nodes[2].kill()?;
    site.cluster.leader("cluster").await?;
    ensure!(site.ok(&put).await? == first.stdout, "the retry has another result");

    let site = &*site;
    let removed = eventually("the node is removed", START_LIMIT, async || {
        site.ok("cluster remove n3 --yes").await
    });
    let removed = removed.await?;
    ensure!(removed.contains("sales/nightly,sales/weekly"), "{removed}");
    eventually("the cluster secret is replaced", START_LIMIT, async || {
        let nodes = &site.cluster.nodes;
        ensure!(nodes.iter().any(|it| it.logged("the cluster secret was replaced")), "not logged");
        Ok(())
    })
    .await?;
    for node in 0..2 {
        site.connects(node).await?;
    }
    let stored: serde_json::Value = serde_json::from_str(&first.stdout)?;
    let revision = stored["revision"].as_u64().context("a revision")?;
    site.ok(&site.put("weekly", "right", &format!("--ca s3.pem --revision {revision}"))).await?;
    let exposed = site.ok("connstr list sales --exposed -o name").await?;
    ensure!(exposed == "nightly\n", "{exposed}");
    Ok(())
}

async fn secrets_cannot_be_read_back(site: &Site) -> Result<()> {
    let listed = site.ok("connstr list sales -o json").await?;
    ensure!(
        listed.contains(&site.s3.access_key_id) && !listed.contains(&site.s3.secret),
        "{listed}"
    );
    site.ok("audit export --out audit.jsonl").await?;
    let audit = std::fs::read_to_string(site.cluster.folder().join("audit.jsonl"))?;
    for operation in ["put-connection-string", "test-connection", "view-remote-build"] {
        ensure!(audit.contains(operation), "the audit log lacks {operation}");
    }
    let found = markers::search(site.cluster.folder(), std::slice::from_ref(&site.s3.secret))?;
    ensure!(found.hits.is_empty(), "{:?}", found.hits);
    Ok(())
}
