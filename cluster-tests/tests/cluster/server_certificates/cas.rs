//! Changing the CA: clients are locked out only after a confirmation, and new packages can always connect.

use std::path::PathBuf;

use cluster_tests::binary::{self, Output};

use super::*;

/// The commands with which a company creates its CA, an intermediate CA and a server certificate.
const CORPORATE_PKI: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90'
    $new -keyout ca.key -out ca.crt -subj /CN=Corp
    $new -CA ca.crt -CAkey ca.key -keyout sub.key -out sub.crt -subj /CN=Sub
    $new -CA sub.crt -CAkey sub.key -keyout s.key -out s.crt -subj /CN=db -addext basicConstraints=CA:FALSE \\
        -addext extendedKeyUsage=serverAuth -addext subjectAltName=IP:127.0.0.1
    cat sub.crt >> s.crt";
const REPLACE: &str = "cert server replace --cert s.crt --key s.key";

/// An administrator's machine, with the imported package and the files of [`CORPORATE_PKI`].
struct Desk(PathBuf);

impl Desk {
    async fn new(cluster: &Cluster) -> Result<Self> {
        let desk = Self(cluster.folder().join("desk"));
        std::fs::create_dir(&desk.0)?;
        let mut shell = tokio::process::Command::new("sh");
        let made = shell.args(["-ec", CORPORATE_PKI]).current_dir(&desk.0).output().await?;
        anyhow::ensure!(made.status.success(), "{made:?}");
        desk.expect(0, &format!("context import {}", cluster.package.display())).await?;
        Ok(desk)
    }

    async fn expect(&self, code: i32, line: &str) -> Result<Output> {
        let store = [("ROOKERY_CONFIG".to_owned(), self.0.join("store").display().to_string())];
        let output = binary::run(&self.0, &store, &line.split(' ').collect::<Vec<_>>()).await?;
        anyhow::ensure!(output.code == code, "`{line}` must exit with {code}: {output:?}");
        Ok(output)
    }

    /// Checks that the context which `selection` names can connect to every node.
    async fn connects(&self, cluster: &Cluster, selection: &str) -> Result<()> {
        for node in &cluster.nodes {
            let line = format!("whoami {selection} --address {}", node.addresses.client);
            eventually(&line, HEAL_LIMIT, async || self.expect(0, &line).await).await?;
        }
        Ok(())
    }

    /// Replaces the server certificates with the corporate one, and waits until all nodes present it.
    async fn replace(&self, cluster: &mut Cluster, line: &str) -> Result<()> {
        let admin = cluster.admin(0)?;
        status(&admin).await.err().context("a refused replacement was started")?;
        // Retries until all nodes have registered their sealing keys.
        eventually(line, HEAL_LIMIT, async || self.expect(0, line).await).await?;
        reaches(&admin, "finished").await?;
        let corporate = Identity::read("corporate", &self.0.join("s.crt"), &self.0.join("s.key"))?;
        now(cluster, &vec![&corporate; cluster.nodes.len()]).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_changes_without_locking_out_updated_clients() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let desk = Desk::new(&cluster).await?;
    let old = desk.expect(0, "cert server ca list -o name").await?.stdout.trim().to_owned();
    let generated = desk.expect(0, "cert generate early --clearance user").await?.stdout;
    let fields: Vec<_> = generated.lines().filter_map(|line| line.split(' ').next()).collect();
    anyhow::ensure!(fields.len() == 7 && fields[5..] == ["package", "password"], "{generated}");
    desk.expect(0, "context import early.zip").await?;
    let admin = cluster.admin(0)?;
    let refused = replace(
        &admin,
        ReplaceServerCertificatesRequest {
            confirm_untrusted: false,
            ..for_all(&issued("corporate", &desk.0)?)
        },
    );
    let refused = refused.await.err().context("another CA was accepted")?;
    anyhow::ensure!(reason(&refused) == "ISSUER_NOT_TRUSTED", "{refused:?}");

    desk.expect(0, "cert server ca add ca.crt").await?;
    let stale = desk.expect(6, REPLACE).await?;
    anyhow::ensure!(stale.stderr.contains("rookery context update"), "{stale:?}");
    let used = desk.expect(6, &format!("cert server ca remove {old}")).await?;
    anyhow::ensure!(used.stderr.contains("SERVER_CA_IN_USE"), "{used:?}");
    desk.expect(0, "context update").await?;
    desk.expect(0, "context update --context early").await?;
    desk.expect(0, "cert generate between --clearance user").await?;
    desk.connects(&cluster, "--context-file between.zip").await?;
    desk.replace(&mut cluster, REPLACE).await?;
    for selection in ["--context admin", "--context early", "--context-file between.zip"] {
        desk.connects(&cluster, selection).await?;
    }

    let short = &old[..12];
    let listed = desk.expect(0, "cert server ca list").await?.stdout;
    anyhow::ensure!(listed.contains(short) && !listed.contains(&old), "{listed}");
    desk.expect(0, &format!("cert server ca remove {short}")).await?;
    desk.expect(5, &format!("cert server ca remove {old}")).await?;
    desk.expect(0, "context update").await?;
    let trusted = std::fs::read(desk.0.join("store/contexts/admin/ca.crt"))?;
    anyhow::ensure!(trusted == std::fs::read(desk.0.join("ca.crt"))?, "more than the new CA");

    // A new node has a self-signed certificate. The update adds its address and pins its certificate.
    let fourth = start_passive(&mut cluster, "n4").await?;
    let token = cluster.join_token(60).await?;
    let joined = cluster.join(fourth, 0, &token).await?;
    anyhow::ensure!(joined.code == 0, "{joined:?}");
    cluster.ready().await?;
    desk.expect(0, "context update").await?;
    let shown = desk.expect(0, "context show").await?.stdout;
    anyhow::ensure!(shown.contains(&cluster.nodes[fourth].addresses.client.to_string()), "{shown}");
    desk.connects(&cluster, "--context admin").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn new_packages_and_the_rescue_work_after_a_confirmed_lockout() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.expect_in_logs("registered over the admin socket");
    let desk = Desk::new(&cluster).await?;
    desk.expect(6, REPLACE).await?;
    desk.replace(&mut cluster, &format!("{REPLACE} --confirm-untrusted")).await?;
    let locked_out = desk.expect(3, "whoami").await?;
    anyhow::ensure!(locked_out.stderr.contains("context update --ca"), "{locked_out:?}");
    let config = cluster.nodes[0].configuration();
    let generate = "admin generate rescue --clearance cluster-admin --out rescue.zip --config";
    desk.expect(0, &format!("{generate} {}", config.display())).await?;
    desk.expect(0, "cert generate late --clearance user --context-file rescue.zip").await?;
    desk.connects(&cluster, "--context-file late.zip").await?;
    desk.expect(0, "context update --ca ca.crt").await?;
    desk.connects(&cluster, "--context admin").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn files_from_another_ca_are_ignored_until_the_ca_is_added() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.expect_in_logs("cannot load the server certificate from its source");
    let desk = Desk::new(&cluster).await?;
    let corporate = issued("corporate", &desk.0)?;
    write_files(&cluster.nodes[0].folder, &corporate)?;
    let refused = desk.expect(6, "cert server reload").await?;
    anyhow::ensure!(refused.stderr.contains("is not a CA of this cluster"), "{refused:?}");
    desk.connects(&cluster, "--context admin").await?;
    let admin = cluster.admin(0)?;
    let add = std::fs::read(desk.0.join("ca.crt"))?;
    service(&admin)
        .change_server_cas(security::ChangeServerCasRequest { add, ..Default::default() })
        .await?;
    service(&admin).reload_server_certificate(security::ReloadServerCertificateRequest {}).await?;
    now(&mut cluster, &[&corporate]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_ca_is_reported() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.expect_in_logs("a CA of the server certificates is expiring");
    let desk = Desk::new(&cluster).await?;
    let expiring = Identity::expiring("soon", Duration::from_secs(24 * 3600))?;
    std::fs::write(desk.0.join("soon.crt"), expiring.certificate_pem())?;
    desk.expect(0, "cert server ca add soon.crt").await?;
    let listed = desk.expect(9, "cert server ca list").await?;
    anyhow::ensure!(listed.stderr.contains("CN=soon is expiring"), "{listed:?}");
    cluster.nodes[0].stop().await?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    eventually("the warning", HEAL_LIMIT, async || {
        let logged = cluster.nodes[0].logged("a CA of the server certificates is expiring");
        logged.then_some(()).context("it is not in the log")
    })
    .await?;
    cluster.finish().await
}
