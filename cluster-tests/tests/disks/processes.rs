//! Processes that are paused while requests wait in their sockets (F2), run out of file descriptors (F4), or have
//! folders and keys that other users can access (F22).

use std::{
    fs::{self, File},
    os::unix::fs::{FileExt as _, PermissionsExt as _},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::{Caller, put_request},
    cluster::{Cluster, FAILOVER_LIMIT, HEAL_LIMIT},
    connection::{self, Tls},
    identity::Identity,
    machine::{missing, not_run, run},
    wait::eventually,
};
use rookery_proto::{
    document::v1::GetDocumentRequest,
    security::v1::{Access, Clearance, UploadCertificateRequest, WhoAmIRequest},
};
use tonic::Code;

use crate::errors::lead;

/// Number of waiting requests of each kind.
const WAITING: usize = 20;

#[tokio::test]
async fn paused_leader_returns_no_stale_data_after_resuming() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for part in ["call failed:", "not fresh"] {
        cluster.expect_in_logs(part);
    }
    cluster.admin(0)?.create_database("ledger", 3).await?;
    lead(&mut cluster, 0).await?;
    let user = cluster.register("user", Clearance::User, &[("ledger", Access::ReadWrite)]).await?;
    let (admin, caller) = (cluster.admin(0)?, cluster.nodes[0].caller(Some(&user))?);
    admin.put("ledger", "value", "{\"version\":1}").await?;
    // Open both connections before the node is paused.
    caller.get("ledger", "value").await?;
    admin.get("ledger", "value").await?;
    cluster.nodes[0].pause()?;
    let mut waiting = Vec::new();
    for number in 0..WAITING {
        for (who, caller) in [("admin", admin.clone()), ("user", caller.clone())] {
            waiting.push((who, "read", tokio::spawn(read(caller.clone()))));
            waiting.push((who, "write", tokio::spawn(write(caller, who, number))));
        }
    }
    // Wait until the requests are in the socket buffers of the paused process. Then the other nodes continue without
    // it.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let others = cluster.admin(1)?;
    eventually("another leader takes writes", 2 * FAILOVER_LIMIT, async || {
        others.put("ledger", "value", "{\"version\":2}").await.context("the write")
    })
    .await?;
    eventually("the revocation", HEAL_LIMIT, async || {
        match others.revoke(&user.thumbprint()).await {
            Err(status) if status.code() == Code::NotFound => Ok(()), // An earlier attempt succeeded.
            outcome => outcome.context("revoking"),
        }
    })
    .await?;
    cluster.nodes[0].resume()?;
    let mut reported = std::collections::BTreeMap::new();
    for (who, what, task) in waiting {
        let outcome = task.await?;
        let stale = match (who, what, &outcome) {
            ("user", _, Ok(_)) => true,
            ("admin", "read", Ok(json)) => json != b"{\"version\":2}",
            _ => false,
        };
        let outcome = outcome.map_or_else(|code| format!("{code:?}"), |_| "Ok".to_owned());
        *reported.entry(format!("{who} {what}: {outcome}")).or_insert(0) += 1;
        anyhow::ensure!(!stale, "a {what} of {who} that had waited was answered {outcome}");
    }
    println!("requests that waited in the socket of a paused leader: {reported:?}");
    cluster.ready_within(HEAL_LIMIT).await?;
    let stored = cluster_tests::workload::read_all(&cluster.admin(0)?, "ledger", "user/").await?;
    anyhow::ensure!(stored.is_empty(), "writes of the revoked certificate: {stored:?}");
    cluster.same_state().await?;
    cluster.finish().await
}

async fn read(caller: Caller) -> Result<Vec<u8>, Code> {
    let request =
        GetDocumentRequest { database: "ledger".into(), id: "value".into(), stale_ok: false };
    let mut request = tonic::Request::new(request);
    request.set_timeout(Duration::from_secs(20));
    let answer = caller.documents().get_document(request).await;
    let answer = answer.map_err(|status| status.code())?.into_inner();
    Ok(answer.document.map(|document| document.json).unwrap_or_default())
}

async fn write(caller: Caller, who: &str, number: usize) -> Result<Vec<u8>, Code> {
    let mut request = tonic::Request::new(put_request("ledger", &format!("{who}/{number}"), "{}"));
    request.set_timeout(Duration::from_secs(20));
    let answer = caller.documents().put_document(request).await;
    answer.map(|_| Vec::new()).map_err(|status| status.code())
}

#[tokio::test]
async fn node_survives_running_out_of_file_descriptors() -> Result<()> {
    if let Some(why) = missing(&["prlimit"], &[]) {
        not_run("no free files", &why);
        return Ok(());
    }
    let mut cluster = Cluster::prepare(1, &[]).await?;
    cluster.expect_in_logs("Too many open files");
    cluster.expect_in_logs("the open file limit is 8192,");
    let node = &mut cluster.nodes[0];
    node.launcher = vec!["prlimit".into(), "--nofile=512:8192".into()];
    node.start()?;
    cluster.ready().await?;
    cluster.admin(0)?.create_database("ledger", 1).await?;
    let admin = cluster.admin(0)?;
    admin.put("ledger", "a", "{}").await?;
    let pid = cluster.nodes[0].pid().context("a process")?;
    let limits = fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let files = limits.lines().find(|line| line.starts_with("Max open files"));
    let soft = files.and_then(|line| line.split_whitespace().nth(3));
    anyhow::ensure!(soft == Some("8192"), "the soft limit was not raised: {files:?}");
    let open = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    run("prlimit", &[&format!("--pid={pid}"), &format!("--nofile={}:", open + 4)])?;
    let address = cluster.nodes[0].addresses.client;
    let mut held = Vec::new();
    for _ in 0..64 {
        held.push(tokio::net::TcpStream::connect(address).await?);
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    for number in 0..20 {
        admin.put("ledger", &format!("{number}"), "{}").await.context("the open connection")?;
    }
    let busy = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    anyhow::ensure!(busy >= open + 3, "{busy} files are open, of {} allowed", open + 4);
    drop(held);
    let fresh = cluster.admin(0)?;
    eventually("a new connection", HEAL_LIMIT, async || {
        fresh.security().who_am_i(WhoAmIRequest {}).await.map(drop).context("who")
    })
    .await?;
    anyhow::ensure!(cluster.nodes[0].running());
    run("prlimit", &[&format!("--pid={pid}"), "--nofile=8192:"])?;
    idle_connections_leave_files_for_the_store(&mut cluster).await.context("idle connections")?;
    cluster.finish().await
}

/// Open file limit for the node. 1,024 is a common system default.
const FEW_FILES: usize = 1_024;

/// Opens more connections than the node's open file limit allows. The clients are unregistered and send nothing.
async fn idle_connections_leave_files_for_the_store(cluster: &mut Cluster) -> Result<()> {
    cluster.expect_in_logs("the open file limit is 1024,");
    let node = &mut cluster.nodes[0];
    anyhow::ensure!(node.stop().await? == 0);
    node.launcher = vec!["prlimit".into(), format!("--nofile={FEW_FILES}:{FEW_FILES}")];
    node.start()?;
    cluster.ready().await?;
    let node = &cluster.nodes[0];
    let pid = node.pid().context("a process")?;
    let config = Tls::default().config(node.certificate(), Some(&Identity::new("stranger")?))?;
    let (address, config) = (node.addresses.client, Arc::new(config));
    let mut idle = Vec::new();
    for number in 0..FEW_FILES + 100 {
        // The node may close a connection immediately, because too many are already open from the same address.
        idle.extend(connection::connect(address, config.clone()).await.ok());
        if number % 100 == 99 {
            let client = cluster.admin(0)?; // Uses a new connection.
            client.put("ledger", &format!("flooded/{number}"), "{}").await.context("a write")?;
            let open = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
            anyhow::ensure!(open < FEW_FILES * 3 / 4, "{open} files are open");
        }
    }
    anyhow::ensure!(idle.len() > FEW_FILES / 2, "only {} connections were made", idle.len());
    // The node must also close the remaining connections, because they are idle.
    eventually("idle connections are closed", HEAL_LIMIT, async || {
        let open = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
        anyhow::ensure!(open < 200, "{open} files are open");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn folders_and_keys_that_others_may_read_are_refused() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.admin(0)?.create_database("ledger", 1).await?;
    anyhow::ensure!(cluster.nodes[0].stop().await? == 0);
    let node = &mut cluster.nodes[0];
    for (file, mode) in [
        ("data", 0o755),
        ("data", 0o701),
        ("data/store", 0o755),
        ("master.key", 0o644),
        ("master.key", 0o640),
        ("node.key", 0o644),
    ] {
        let path = node.folder.join(file);
        let before = fs::metadata(&path)?.permissions();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
        let start = tokio::time::timeout(
            Duration::from_secs(10),
            node.run(&["start", "--config", "rookery.toml"]),
        );
        let output = start.await.map_err(|_| anyhow::anyhow!("{file} {mode:o}: it runs"))??;
        fs::set_permissions(&path, before)?;
        let reported = output.stderr.lines().last().unwrap_or_default().to_owned();
        println!("{file} {mode:o}: {reported}");
        anyhow::ensure!(output.code != 0, "{file} {mode:o}: it ended with 0");
        let name = path.file_name().context("a name")?.to_string_lossy().into_owned();
        anyhow::ensure!(reported.contains(&name), "{file} {mode:o}: {reported}");
    }
    node.start()?;
    cluster.ready().await?;
    // A second process on the same folder must be refused, and the first one must keep running.
    let second = cluster.nodes[0].run(&["start", "--config", "rookery.toml"]).await?;
    anyhow::ensure!(second.code != 0, "a second process started on the same folder");
    cluster.admin(0)?.put("ledger", "a", "{}").await?;
    cluster.finish().await
}

#[tokio::test]
async fn node_memory_cannot_be_dumped_or_read() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    let pid = cluster.nodes[0].pid().context("a process")?;
    let limits = fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let core = limits.lines().find(|line| line.starts_with("Max core file size"));
    let core = core.context("a limit of core files")?;
    anyhow::ensure!(core.split_whitespace().filter(|word| *word == "0").count() == 2, "{core}");
    // Only root may read the node's memory.
    match missing(&["setpriv", "cat"], &[]) {
        Some(why) => not_run("reading a node's memory as another user", &why),
        None => {
            let arguments = ["--reuid=65534", "--regid=65534", "--clear-groups", "cat"];
            for file in ["mem", "maps", "environ"] {
                let path = format!("/proc/{pid}/{file}");
                let read = run("setpriv", &[&arguments[..], &[&path]].concat());
                let reported = read.err().map(|error| error.to_string()).unwrap_or_default();
                anyhow::ensure!(reported.contains("ermission denied"), "{path}: {reported}");
            }
        }
    }
    match missing(&[], &[]) {
        Some(why) => not_run("searching a node's memory for secrets", &why),
        None => used_secrets_are_wiped(&cluster, pid).await.context("secrets in memory")?,
    }
    // A crash must not leave a core dump.
    let node = &mut cluster.nodes[0];
    run("sh", &["-c", &format!("kill -s ABRT {pid}")])?;
    let status = node.wait_exit(Duration::from_secs(10)).await?;
    anyhow::ensure!(status.code().is_none(), "SIGABRT ended it with {status}");
    for folder in [node.folder.clone(), node.data()] {
        for entry in fs::read_dir(&folder)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            anyhow::ensure!(!name.starts_with("core"), "{name} in {}", folder.display());
        }
    }
    node.start()?;
    cluster.ready().await?;
    cluster.finish().await
}

/// Checks that the password of an uploaded file is no longer in the node's memory after the call, including library
/// buffers.
async fn used_secrets_are_wiped(cluster: &Cluster, pid: u32) -> Result<()> {
    const PASSWORD: &str = "correct-horse-battery-staple-52839";
    let admin = cluster.admin(0)?;
    let upload = UploadCertificateRequest {
        name: "somebody".into(),
        certificate: vec![0x30; 2_000],
        password: PASSWORD.into(),
        ..UploadCertificateRequest::default()
    };
    let refused = admin.security().upload_certificate(upload).await;
    anyhow::ensure!(refused.is_err(), "an unreadable file was accepted");
    drop(admin); // The buffers of a connection are wiped when it closes.
    eventually("the password is wiped", HEAL_LIMIT, async || {
        let found = count_in_memory(pid, PASSWORD.as_bytes())?;
        anyhow::ensure!(found == 0, "the password is in {found} places");
        Ok(())
    })
    .await
}

/// Counts the occurrences of `wanted` in the writable memory of a process.
fn count_in_memory(pid: u32, wanted: &[u8]) -> Result<usize> {
    let memory = File::open(format!("/proc/{pid}/mem"))?;
    let mut found = 0;
    for line in fs::read_to_string(format!("/proc/{pid}/maps"))?.lines() {
        let mut fields = line.split_whitespace();
        let (range, mode) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
        if !mode.starts_with("rw") {
            continue;
        }
        let (start, end) = range.split_once('-').context("a range")?;
        let (start, end) = (u64::from_str_radix(start, 16)?, u64::from_str_radix(end, 16)?);
        let mut region = vec![0; usize::try_from(end - start)?];
        if memory.read_exact_at(&mut region, start).is_ok() {
            found += memchr::memmem::find_iter(&region, wanted).count();
        }
    }
    Ok(found)
}
