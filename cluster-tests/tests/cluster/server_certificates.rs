//! Server certificates: nodes load new files automatically, and an administrator can replace all certificates while the
//! cluster serves requests.

mod cas;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use base64::Engine as _;
use cluster_tests::{
    caller::{Caller, reason, request_id},
    cluster::{Cluster, HEAL_LIMIT},
    connection,
    identity::{Identity, node_params},
    markers,
    wait::eventually,
};
use rookery_proto::security::v1::{
    self as security, Clearance, NewServerCertificate, ReplaceServerCertificatesRequest,
    ServerCertificateReplacement, WhoAmIRequest,
    server_certificate_service_client::ServerCertificateServiceClient,
};
use tonic::{Status, transport::Channel};

use crate::membership::start_passive;

/// Maximum time for a certificate replacement to finish once nothing blocks it.
const SWAP_LIMIT: Duration = Duration::from_secs(20);

fn new_identity(name: &str) -> Result<Identity> {
    Identity::signed(name, &node_params(name)?, &rcgen::KeyPair::generate()?)
}

/// Returns a node certificate from the CA in `folder`.
fn issued(name: &str, folder: &std::path::Path) -> Result<Identity> {
    Identity::issued(name, &node_params(name)?, &folder.join("ca.crt"), &folder.join("ca.key"))
}

/// Replaces the configured certificate and key of a node.
fn write_files(folder: &std::path::Path, identity: &Identity) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    for (name, text) in [("node.crt", identity.certificate_pem()), ("node.key", identity.key_pem())]
    {
        let new = folder.join(format!("{name}.tmp"));
        std::fs::write(&new, text)?;
        std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o600))?;
        std::fs::rename(&new, folder.join(name))?;
    }
    Ok(())
}

fn pem(identity: &Identity) -> Vec<u8> {
    format!("{}{}", identity.certificate_pem(), identity.key_pem()).into_bytes()
}

fn service(caller: &Caller) -> ServerCertificateServiceClient<Channel> {
    ServerCertificateServiceClient::new(caller.channel.clone())
}

fn for_all(identity: &Identity) -> ReplaceServerCertificatesRequest {
    ReplaceServerCertificatesRequest {
        certificates: vec![for_node("", identity)],
        confirm_untrusted: true,
        request_id: request_id(),
        ..Default::default()
    }
}

fn for_node(node: &str, identity: &Identity) -> NewServerCertificate {
    NewServerCertificate { node: node.to_owned(), content: pem(identity), password: String::new() }
}

/// Starts a certificate replacement. The new private keys are encrypted with each node's sealing key, so this retries
/// until all nodes have registered theirs.
async fn replace(
    admin: &Caller,
    request: ReplaceServerCertificatesRequest,
) -> Result<security::ReplaceServerCertificatesResponse, Status> {
    let until = Instant::now() + HEAL_LIMIT;
    loop {
        match service(admin).replace_server_certificates(request.clone()).await {
            Err(status) if reason(&status) == "SEALING_KEY_MISSING" && Instant::now() < until => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            other => return other.map(tonic::Response::into_inner),
        }
    }
}

async fn status(admin: &Caller) -> Result<ServerCertificateReplacement> {
    let request = security::GetServerCertificateReplacementRequest {};
    let answer = service(admin).get_server_certificate_replacement(request).await?;
    answer.into_inner().replacement.context("there never was a replacement")
}

async fn reaches(admin: &Caller, phase: &str) -> Result<ServerCertificateReplacement> {
    eventually(&format!("a replacement that is {phase}"), SWAP_LIMIT, async || {
        let status = status(admin).await?;
        anyhow::ensure!(status.phase == phase, "{status:?}");
        Ok(status)
    })
    .await
}

/// Waits until a node presents this certificate in new handshakes.
async fn presents(cluster: &Cluster, node: usize, identity: &Identity) -> Result<()> {
    let node = &cluster.nodes[node];
    eventually(&format!("{} presents {}", node.name, identity.name), HEAL_LIMIT, async || {
        let admin = Some(&cluster.administrator);
        let channel = connection::channel(node.addresses.client, identity.leaf(), admin)?;
        Caller { channel }.security().who_am_i(WhoAmIRequest {}).await?;
        Ok(())
    })
    .await
}

/// Makes the test harness expect these certificates from now on.
async fn now(cluster: &mut Cluster, identities: &[&Identity]) -> Result<()> {
    for (node, identity) in identities.iter().enumerate() {
        presents(cluster, node, identity).await?;
        cluster.nodes[node].identity = Identity::clone(identity);
    }
    Ok(())
}

/// Calls that are sent at a constant rate in the background.
struct Calls {
    stop: Arc<AtomicBool>,
    made: Arc<AtomicU64>,
    tasks: Vec<tokio::task::JoinHandle<Vec<Status>>>,
}

impl Calls {
    /// Starts `rate` calls per second in total, alternating between writes and reads. Each caller uses one open
    /// connection.
    fn start(callers: Vec<Caller>, database: &str, rate: u32) -> Self {
        let (stop, made) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let pause = Duration::from_secs(1) * u32::try_from(callers.len()).unwrap() / rate;
        let tasks = callers.into_iter().enumerate().map(|(number, caller)| {
            let (stop, made, database) = (stop.clone(), made.clone(), database.to_owned());
            tokio::spawn(async move {
                let mut tick = tokio::time::interval(pause);
                let mut calls = tokio::task::JoinSet::new();
                while !stop.load(Ordering::Relaxed) {
                    tick.tick().await;
                    let count = made.fetch_add(1, Ordering::Relaxed);
                    let (caller, database) = (caller.clone(), database.clone());
                    calls.spawn(async move {
                        match count % 2 {
                            0 => caller
                                .put(&database, &format!("{number}-{count}"), "{}")
                                .await
                                .map(drop),
                            _ => caller.get(&database, "first").await.map(drop),
                        }
                    });
                }
                calls.join_all().await.into_iter().filter_map(Result::err).collect()
            })
        });
        let tasks = tasks.collect();
        Self { stop, made, tasks }
    }

    async fn finish(self) -> Result<(u64, Vec<Status>)> {
        self.stop.store(true, Ordering::Relaxed);
        let mut failed = Vec::new();
        for task in self.tasks {
            failed.extend(task.await?);
        }
        Ok((self.made.load(Ordering::Relaxed), failed))
    }
}

/// Checks that no file of any node contains the private key in plain text, hex or base64.
fn key_is_nowhere(cluster: &Cluster, identity: &Identity) -> Result<()> {
    let raw = identity.key.secret_der();
    // The private scalar of a P-256 key in PKCS#8, without the public part, which is also in the certificate.
    let scalar = &raw[36..68];
    let base64 = base64::engine::general_purpose::STANDARD.encode(raw);
    let words = [hex::encode(scalar), base64[48..88].to_owned()];
    for node in &cluster.nodes {
        // The node's folder contains its data folder.
        let found = markers::search(&node.folder, &words)?;
        anyhow::ensure!(found.hits.is_empty(), "{}: {:?}", node.name, found.hits);
        contains_bytes(&node.folder, scalar)?;
    }
    Ok(())
}

fn contains_bytes(folder: &std::path::Path, bytes: &[u8]) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            contains_bytes(&path, bytes)?;
        } else if path.is_file() {
            let content = std::fs::read(&path).unwrap_or_default(); // It may have been deleted.
            let found = memchr::memmem::find(&content, bytes).is_some();
            anyhow::ensure!(!found, "{} holds the key", path.display());
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_under_load_fails_no_request_and_every_node_presents_the_new_certificate()
-> Result<()> {
    // The search for keys reads every file, including the disk reserve.
    let mut cluster = Cluster::start_with(3, &[("storage.reserve_mib", "16")]).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    admin.put("sales", "first", "{}").await?;
    fill_log(&mut cluster).await?;
    let old: Vec<Identity> = cluster.nodes.iter().map(|node| node.identity.clone()).collect();
    let calls = Calls::start(cluster.everywhere(Some(&cluster.administrator))?, "sales", 200);
    tokio::time::sleep(Duration::from_millis(500)).await;

    // First install a separate certificate on each node, then one shared certificate on all nodes.
    let own = ["n1", "n2", "n3"].map(|name| new_identity(name).unwrap());
    let shared = new_identity("all nodes")?;
    let request = ReplaceServerCertificatesRequest {
        certificates: own.iter().map(|identity| for_node(&identity.name, identity)).collect(),
        confirm_untrusted: true,
        request_id: request_id(),
        ..Default::default()
    };
    let answer = replace(&admin, request.clone()).await?;
    anyhow::ensure!(!answer.unchanged);
    let finished = reaches(&admin, "finished").await?;
    anyhow::ensure!(finished.swap_reason == "all nodes confirmed", "{finished:?}");
    now(&mut cluster, &[&own[0], &own[1], &own[2]]).await?;
    // A client that missed the response retries: the certificates are already in use, so nothing changes.
    anyhow::ensure!(replace(&admin, request).await?.unchanged, "it was done twice");
    replace(&admin, for_all(&shared)).await?;
    reaches(&admin, "finished").await?;
    now(&mut cluster, &[&shared, &shared, &shared]).await?;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let (made, failed) = calls.finish().await?;
    anyhow::ensure!(failed.is_empty(), "{} of {made} calls failed: {:?}", failed.len(), failed[0]);
    anyhow::ensure!(made >= 300, "only {made} calls were made");

    // The nodes must use only the new certificate, and the old ones must be revoked.
    let known = service(&admin)
        .list_server_certificates(security::ListServerCertificatesRequest {})
        .await?
        .into_inner()
        .certificates;
    anyhow::ensure!(known.len() == 3, "{known:?}");
    anyhow::ensure!(known.iter().all(|it| it.thumbprint == shared.thumbprint() && it.in_force));
    for identity in &old {
        let stranger = cluster.nodes[0].caller(Some(identity))?;
        let who = stranger.security().who_am_i(WhoAmIRequest {}).await?.into_inner();
        anyhow::ensure!(!who.registered, "an old node certificate is still registered");
    }
    for identity in own.iter().chain([&shared]) {
        key_is_nowhere(&cluster, identity)?;
    }
    // The health check must expect the certificate that the node presents, not the one in its configuration.
    for node in &cluster.nodes {
        let health = node.run(&["health"]).await?;
        anyhow::ensure!(health.code == 0, "{}: {health:?}", node.name);
    }
    // Restart all nodes. They must use the certificates in their data folders and reconnect.
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    // Add a new node. It replays the log from the start, including entries with node certificates that have since been
    // revoked.
    let fourth = start_passive(&mut cluster, "n4").await?;
    let token = cluster.join_token(60).await?;
    let output = cluster.join(fourth, 0, &token).await?;
    anyhow::ensure!(output.code == 0, "{output:?}");
    cluster.ready_within(HEAL_LIMIT).await?;
    let group = cluster.group(fourth, "cluster").await?;
    anyhow::ensure!(group.snapshot_index == 0, "it did not replay the log: {group:?}");
    cluster.same_state().await?;
    cluster.finish().await
}

/// Writes more than 512 entries, the maximum per append, to the cluster group's log. A new node then replays the log in
/// several steps, and its state is outdated between them.
async fn fill_log(cluster: &mut Cluster) -> Result<()> {
    let renamed = cluster.register("renamed", Clearance::User, &[]).await?;
    let admin = cluster.admin(0)?;
    for round in 0..18 {
        let edits = (0..30).map(|number| {
            let request = security::EditCertificateRequest {
                thumbprint: renamed.thumbprint(),
                name: format!("renamed {round} {number}"),
                request_id: request_id(),
                ..Default::default()
            };
            let mut security = admin.security();
            async move { security.edit_certificate(request).await }
        });
        futures::future::try_join_all(edits).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_down_paused_or_killed_completes_the_rotation_when_it_returns() -> Result<()>
{
    let mut cluster = Cluster::start(3).await?;
    let down = new_identity("with a node down")?;
    // All sealing keys must be known before the first node is stopped.
    eventually("sealing keys", HEAL_LIMIT, async || {
        for node in &cluster.nodes {
            anyhow::ensure!(node.logged("registered this node's sealing key"), "{}", node.name);
        }
        Ok(())
    })
    .await?;

    cluster.nodes[2].kill()?;
    let admin = cluster.admin(0)?;
    replace(&admin, for_all(&down)).await?;
    eventually("two nodes confirm", SWAP_LIMIT, async || {
        let status = status(&admin).await?;
        let installed = status.nodes.iter().filter(|node| node.installed_unix_ms != 0).count();
        anyhow::ensure!(installed == 2 && status.phase == "installing", "{status:?}");
        Ok(())
    })
    .await?;
    cluster.nodes[2].start()?;
    reaches(&admin, "finished").await?;
    now(&mut cluster, &[&down, &down, &down]).await?;

    let paused = new_identity("with a node paused")?;
    let admin = cluster.admin(0)?;
    cluster.nodes[1].pause()?;
    let request = ReplaceServerCertificatesRequest { immediately: true, ..for_all(&paused) };
    replace(&admin, request).await?;
    // The other nodes must switch without the paused node. When it resumes, they must still accept it.
    presents(&cluster, 0, &paused).await?;
    presents(&cluster, 2, &paused).await?;
    cluster.nodes[1].resume()?;
    reaches(&admin, "finished").await?;
    now(&mut cluster, &[&paused, &paused, &paused]).await?;

    for (number, wait_ms) in [0, 60, 150, 300].into_iter().enumerate() {
        let new = new_identity(&format!("with a node killed after {wait_ms} ms"))?;
        let victim = number % 3;
        let admin = cluster.admin((victim + 1) % 3)?;
        replace(&admin, for_all(&new)).await?;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        cluster.nodes[victim].kill()?;
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.nodes[victim].start()?;
        reaches(&admin, "finished").await.with_context(|| format!("killed after {wait_ms} ms"))?;
        now(&mut cluster, &[&new, &new, &new]).await?;
    }
    cluster.ready().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_survives_the_loss_of_the_leader_that_started_it() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for wait_ms in [0, 120] {
        let new = new_identity(&format!("with the leader killed after {wait_ms} ms"))?;
        let leader = cluster.leader("cluster").await?;
        let admin = cluster.admin((leader + 1) % 3)?;
        replace(&admin, for_all(&new)).await?;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        cluster.nodes[leader].kill()?;
        // The other nodes must elect a new leader, which continues the replacement and waits for the stopped node.
        eventually("another leader takes it up", HEAL_LIMIT, async || {
            let status = status(&admin).await?;
            let others = status.nodes.iter().filter(|node| node.node_id != leader as u64 + 1);
            let all = others.clone().all(|node| node.installed_unix_ms != 0);
            anyhow::ensure!(others.count() == 2 && all, "{status:?}");
            Ok(())
        })
        .await?;
        cluster.nodes[leader].start()?;
        let finished = reaches(&admin, "finished").await?;
        let all = finished.nodes.iter().all(|node| node.swapped_unix_ms != 0);
        anyhow::ensure!(all && finished.nodes.len() == 3, "{finished:?}");
        now(&mut cluster, &[&new, &new, &new]).await?;
        key_is_nowhere(&cluster, &new)?;
    }
    cluster.ready().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn future_certificates_are_activated_when_they_become_valid() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    let mut params = node_params("later")?;
    params.not_before = time::OffsetDateTime::now_utc() + Duration::from_secs(6);
    let later = Identity::signed("later", &params, &rcgen::KeyPair::generate()?)?;
    // Even an immediate replacement must wait until the certificate is valid.
    let request = ReplaceServerCertificatesRequest { immediately: true, ..for_all(&later) };
    replace(&admin, request).await?;
    let wall_ms = || time::OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000;
    let begins = i128::from(status(&admin).await?.not_before_unix_ms);
    anyhow::ensure!(begins > wall_ms() + 2_000, "it was to begin at {begins}");
    let (mut waits, mut installed) = (0, false);
    loop {
        let status = status(&admin).await?;
        let requested_at = wall_ms(); // Read the clock after the status, so that this time is later.
        if status.phase != "installing" {
            anyhow::ensure!(
                requested_at >= begins,
                "at {requested_at}, before {begins}: {status:?}"
            );
            break;
        }
        anyhow::ensure!(requested_at < begins + 5_000, "it does not begin: {status:?}");
        installed = status.nodes.iter().all(|node| node.installed_unix_ms != 0);
        let swapped = status.nodes.iter().any(|node| node.swapped_unix_ms != 0);
        anyhow::ensure!(!swapped, "{status:?}");
        waits += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    anyhow::ensure!(installed && waits > 10, "it was installed only when it began");
    let finished = reaches(&admin, "finished").await?;
    for node in &finished.nodes {
        anyhow::ensure!(i128::from(node.swapped_unix_ms) >= begins, "{finished:?}");
    }
    now(&mut cluster, &[&later, &later, &later]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_is_validated_aborted_superseded_and_never_runs_twice() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    let elsewhere = Identity::signed(
        "another host",
        &cluster_tests::identity::client_params("elsewhere"),
        &rcgen::KeyPair::generate()?,
    )?;
    let expect = async |request: ReplaceServerCertificatesRequest, expected: &str| -> Result<()> {
        let refused = replace(&admin, request).await.err().context("it was started")?;
        anyhow::ensure!(reason(&refused) == expected, "{refused:?}, expected {expected}");
        Ok(())
    };
    let good = new_identity("good")?;
    let thief = new_identity("thief")?;
    expect(for_all(&good.stolen_by(&thief)), "INVALID_ARGUMENT").await?;
    expect(for_all(&elsewhere), "INVALID_ARGUMENT").await?; // Lacks the serverAuth usage.
    let mut params = node_params("no host")?;
    params.subject_alt_names.clear();
    let uncovered = Identity::signed("no host", &params, &rcgen::KeyPair::generate()?)?;
    expect(for_all(&uncovered), "HOSTS_NOT_COVERED").await?;
    let mut params = node_params("expired")?;
    params.not_after = params.not_before + Duration::from_secs(60);
    let expired = Identity::signed("expired", &params, &rcgen::KeyPair::generate()?)?;
    expect(for_all(&expired), "INVALID_ARGUMENT").await?;
    let one = ReplaceServerCertificatesRequest {
        certificates: vec![for_node("n1", &good)],
        ..for_all(&good)
    };
    expect(one, "INVALID_ARGUMENT").await?;
    anyhow::ensure!(status(&admin).await.is_err(), "something was started");

    // A valid certificate is accepted. Repeating the replacement changes nothing.
    let waited = replace(&admin, for_all(&good)).await?;
    anyhow::ensure!(!waited.unchanged);
    reaches(&admin, "finished").await?;
    now(&mut cluster, &[&good, &good, &good]).await?;
    let admin = cluster.admin(0)?;
    let same = replace(&admin, for_all(&good)).await?;
    anyhow::ensure!(same.unchanged && same.replacement.is_none(), "{same:?}");

    // While a node is down, a replacement cannot finish, so a second one must be refused.
    cluster.nodes[2].kill()?;
    let second = new_identity("second")?;
    replace(&admin, for_all(&second)).await?;
    let third = new_identity("third")?;
    let refused = replace(&admin, for_all(&third)).await.err().context("two at once")?;
    anyhow::ensure!(reason(&refused) == "REPLACEMENT_RUNNING", "{refused:?}");
    let abort = security::AbortServerCertificateReplacementRequest { request_id: request_id() };
    service(&admin).abort_server_certificate_replacement(abort).await?;
    anyhow::ensure!(status(&admin).await?.phase == "aborted");
    let abort = security::AbortServerCertificateReplacementRequest { request_id: request_id() };
    let again = service(&admin).abort_server_certificate_replacement(abort).await;
    anyhow::ensure!(reason(&again.err().context("aborted twice")?) == "NOT_FOUND");
    let stranger = cluster.nodes[0].caller(Some(&second))?;
    let who = stranger.security().who_am_i(WhoAmIRequest {}).await?.into_inner();
    anyhow::ensure!(!who.registered, "the certificate of an aborted replacement is trusted");

    replace(&admin, for_all(&second)).await?;
    let request = ReplaceServerCertificatesRequest {
        supersede: true,
        force: true,
        certificates: vec![for_node("", &uncovered)],
        ..for_all(&third)
    };
    replace(&admin, request).await?;
    cluster.nodes[2].start()?;
    let finished = reaches(&admin, "finished").await?;
    anyhow::ensure!(finished.forced && finished.nodes[0].thumbprint == uncovered.thumbprint());
    now(&mut cluster, &[&uncovered, &uncovered, &uncovered]).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn valid_files_are_reloaded_with_open_connections_and_invalid_ones_ignored() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.expect_in_logs("cannot load the server certificate from its source");
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    admin.put("sales", "first", "{}").await?;
    let calls = Calls::start(cluster.everywhere(Some(&cluster.administrator))?, "sales", 100);
    let folder = cluster.nodes[0].folder.clone();
    let ca = cluster.folder().join("pki/ca");
    let new = issued("n1 renewed", &ca)?;
    let began = Instant::now();
    write_files(&folder, &new)?;
    presents(&cluster, 0, &new).await?;
    anyhow::ensure!(began.elapsed() < Duration::from_secs(3), "it took {:?}", began.elapsed());
    let old = std::mem::replace(&mut cluster.nodes[0].identity, new.clone());
    eventually("the old certificate is retired", HEAL_LIMIT, async || {
        let caller = cluster.nodes[0].caller(Some(&old))?;
        let who = caller.security().who_am_i(WhoAmIRequest {}).await?.into_inner();
        anyhow::ensure!(!who.registered, "it is still registered");
        Ok(())
    })
    .await?;

    std::fs::write(folder.join("node.crt"), "no certificate")?;
    eventually("the broken file is complained of", HEAL_LIMIT, async || {
        let reported =
            cluster.nodes[0].logged("cannot load the server certificate from its source");
        anyhow::ensure!(reported, "nothing in the log");
        Ok(())
    })
    .await?;
    presents(&cluster, 0, &new).await?;
    let admin = cluster.admin(0)?;
    let reload = security::ReloadServerCertificateRequest {};
    let refused = service(&admin).reload_server_certificate(reload).await;
    anyhow::ensure!(
        reason(&refused.err().context("a broken file was taken")?) == "CERTIFICATE_SOURCE"
    );
    let (made, failed) = calls.finish().await?;
    anyhow::ensure!(failed.is_empty(), "{} of {made} calls failed: {:?}", failed.len(), failed[0]);

    // After a restart, the node must still use its previous certificate. It must also load new certificate files once
    // they are valid.
    cluster.nodes[0].kill()?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    presents(&cluster, 0, &new).await?;
    let newer = issued("n1 once more", &ca)?;
    write_files(&folder, &newer)?;
    presents(&cluster, 0, &newer).await?;
    cluster.nodes[0].identity = newer;
    cluster.ready().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_an_expired_certificate_refuses_clients_until_it_is_replaced() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.expect_in_logs("this node's certificate has EXPIRED");
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    admin.put("sales", "first", "{}").await?;
    let mut params = node_params("short")?;
    params.not_after = time::OffsetDateTime::now_utc() + Duration::from_secs(8);
    let short = Identity::signed("short", &params, &rcgen::KeyPair::generate()?)?;
    replace(&admin, for_all(&short)).await?;
    reaches(&admin, "finished").await?;
    now(&mut cluster, &[&short, &short, &short]).await?;
    let admin = cluster.admin(0)?;
    admin.get("sales", "first").await?;
    let reported = eventually("it expires", Duration::from_secs(15), async || {
        admin.get("sales", "first").await.err().context("it is served")
    })
    .await?;
    anyhow::ensure!(reason(&reported) == "SERVER_CERTIFICATE_EXPIRED", "{reported:?}");
    let health = cluster.nodes[0].run(&["health"]).await?;
    anyhow::ensure!(
        health.code == 8 && health.stdout.contains("SERVER_CERTIFICATE_EXPIRED"),
        "{health:?}"
    );
    // All three certificates have expired. The nodes must still start, connect to each other, and agree on new
    // certificates.
    cluster.nodes[1].kill()?;
    cluster.nodes[1].start()?;
    cluster.ready().await?;
    let good = new_identity("good")?;
    let admin = cluster.admin(0)?;
    replace(&admin, for_all(&good)).await?;
    reaches(&admin, "finished").await?;
    now(&mut cluster, &[&good, &good, &good]).await?;
    cluster.admin(1)?.get("sales", "first").await?;
    cluster.finish().await
}

/// Revokes a node's previous certificate as soon as the node has reported its switch, and checks that it is refused.
async fn revoke(cluster: &Cluster, stolen: &Identity) -> Result<()> {
    let admin = cluster.admin(0)?;
    eventually("the revocation", SWAP_LIMIT, async || {
        let request = security::RevokeServerCertificateRequest {
            thumbprint: stolen.thumbprint(),
            request_id: request_id(),
        };
        Ok(service(&admin).revoke_server_certificate(request).await?)
    })
    .await?;
    for node in &cluster.nodes[..2] {
        let thief = node.caller(Some(stolen))?;
        let refused = thief.get("sales", "first").await.err().context("the thief can read")?;
        anyhow::ensure!(reason(&refused) == "CERTIFICATE_UNKNOWN", "{refused:?}");
        let channel = connection::channel(node.addresses.peer, node.certificate(), Some(stolen))?;
        let mut peer =
            rookery_proto::peer::v1::peer_service_client::PeerServiceClient::new(channel);
        let probed = peer.probe(rookery_proto::peer::v1::ProbeRequest::default()).await;
        anyhow::ensure!(probed.is_err(), "the peer listener of {} accepts the thief", node.name);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stolen_certificates_are_revoked_while_a_node_is_down_and_that_node_returns() -> Result<()>
{
    let mut cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    admin.put("sales", "first", "{}").await?;
    eventually("sealing keys", HEAL_LIMIT, async || {
        let all =
            cluster.nodes.iter().all(|node| node.logged("registered this node's sealing key"));
        all.then_some(()).context("one is missing")
    })
    .await?;
    cluster.nodes[2].kill()?;
    let stolen: Vec<Identity> = cluster.nodes.iter().map(|node| node.identity.clone()).collect();
    let ca = cluster.folder().join("pki/ca");

    // The first node gets new files, and then all nodes get new certificates through the log.
    let renewed = issued("renewed", &ca)?;
    write_files(&cluster.nodes[0].folder, &renewed)?;
    now(&mut cluster, &[&renewed]).await?;
    revoke(&cluster, &stolen[0]).await?;
    let new = issued("new", &ca)?;
    let request = ReplaceServerCertificatesRequest { immediately: true, ..for_all(&new) };
    replace(&cluster.admin(0)?, request).await?;
    now(&mut cluster, &[&new, &new]).await?;
    revoke(&cluster, &stolen[1]).await?;

    // The third node knows both other nodes only by revoked certificates. Their keys must survive a restart.
    for node in &mut cluster.nodes[..2] {
        node.kill()?;
        node.start()?;
    }
    cluster.ready().await?;
    cluster.nodes[2].start()?;
    reaches(&cluster.admin(0)?, "finished").await?;
    now(&mut cluster, &[&new, &new, &new]).await?;
    cluster.ready().await?;
    cluster.admin(2)?.get("sales", "first").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_signatures_are_still_checked_after_a_replacement() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    let admin = cluster.admin(0)?;
    let verify = async || {
        anyhow::Ok(
            admin.audit().verify(rookery_proto::audit::v1::VerifyRequest {}).await?.into_inner(),
        )
    };
    eventually("a checkpoint", Duration::from_secs(90), async || {
        (verify().await?.checkpoints > 0).then_some(()).context("the log has no checkpoint")
    })
    .await?;
    let new = new_identity("new")?;
    replace(&admin, for_all(&new)).await?;
    reaches(&admin, "finished").await?;
    let verified = verify().await?;
    anyhow::ensure!(
        verified.intact && verified.checkpoints_without_certificate == 0,
        "{verified:?}"
    );
    now(&mut cluster, &[&new]).await?;
    cluster.finish().await
}
