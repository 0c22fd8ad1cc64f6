//! Wrong wall clocks: they delete nothing, are reported, and do not revive expired certificates.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    caller::{reason, request_id},
    chaos::clocks::Clocks,
    cluster::{Cluster, HEAL_LIMIT},
    identity::Identity,
    machine,
    wait::eventually,
    writes::{self, now_unix_ms},
};
use rookery_proto::security::v1::{Clearance, PurgeCertificatesRequest};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::document_features::fixture::Database;

const DAY_SECONDS: i64 = 24 * 3600;
const WRONG_CLOCK: &str = "clock differs from the cluster time";
const DISAGREEMENT: &str = "the clocks of the nodes disagree";

/// Starts a cluster whose clocks can be set. Returns `None` if this machine cannot do that.
async fn start(nodes: usize) -> Result<Option<(Cluster, Clocks)>> {
    let mut cluster = Cluster::prepare(nodes, &[]).await?;
    let clocks = match Clocks::new(&cluster.folder().join("clocks")) {
        Ok(clocks) => clocks,
        Err(why) => {
            machine::not_run("clock jumps", &format!("{why:#}"));
            return Ok(None);
        }
    };
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.launcher = clocks.launcher(&index.to_string())?;
        node.start()?;
    }
    cluster.ready().await?;
    cluster.expect_in_logs(WRONG_CLOCK);
    Ok(Some((cluster, clocks)))
}

async fn wait_for_metric(cluster: &Cluster, node: usize, start: &str) -> Result<()> {
    eventually(start, HEAL_LIMIT, async || {
        let mut stream = TcpStream::connect(cluster.nodes[node].addresses.ops).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        ensure!(page.lines().any(|line| line.starts_with(start)), "{page}");
        Ok(())
    })
    .await
}

async fn wait_for_log(cluster: &Cluster, node: usize, part: &str) -> Result<()> {
    eventually(part, HEAL_LIMIT, async || {
        ensure!(cluster.nodes[node].logged(part));
        Ok(())
    })
    .await
}

/// Stores a document that expires after this time, and waits until only `kept` is left.
async fn only_the_due_document_expires(db: &Database, node: usize, seconds: i64) -> Result<()> {
    db.write(writes::put_expiring("due", now_unix_ms() + seconds * 1000)).await?;
    eventually("the due document expires", HEAL_LIMIT * 2, async || {
        ensure!(db.client.get(&db.name, "due").await?.is_none());
        Ok(())
    })
    .await?;
    let ids = db.local_ids(node).await?;
    ensure!(ids.iter().any(|id| id == "kept"), "a document expired early");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_clock_deletes_nothing_while_another_node_is_down() -> Result<()> {
    let Some((mut cluster, clocks)) = start(3).await? else { return Ok(()) };
    cluster.expect_in_logs(DISAGREEMENT);
    let db = Database::create(&cluster, "sessions").await?;
    db.write(writes::put_expiring("kept", now_unix_ms() + 5 * DAY_SECONDS * 1000)).await?;
    let skewed = cluster.leader("cluster").await?;
    let (right, down) = ((skewed + 1) % 3, (skewed + 2) % 3);

    clocks.set(&skewed.to_string(), 2_595_000)?; // 30 days
    wait_for_log(&cluster, skewed, WRONG_CLOCK).await?;
    wait_for_metric(&cluster, skewed, "rookery_clock_offset_seconds 259").await?;
    ensure!(!cluster.nodes[right].logged(WRONG_CLOCK));
    cluster.nodes[down].kill()?;
    // The leader forgets the third clock after 10 seconds.
    only_the_due_document_expires(&db, right, 13).await?;

    // After a restart of both nodes, nothing shows which clock is right.
    cluster.nodes[skewed].kill()?;
    cluster.nodes[right].kill()?;
    cluster.nodes[skewed].start()?;
    cluster.nodes[right].start()?;
    wait_for_log(&cluster, right, DISAGREEMENT).await?;
    wait_for_metric(&cluster, right, "rookery_time_confirmed 0").await?;
    let admin = cluster.admin(right)?;
    eventually("writes are refused, and reads are served", HEAL_LIMIT, async || {
        let put = admin.put(&db.name, "kept", "{}").await.err();
        ensure!(put.as_ref().is_some_and(|it| reason(it) == "TIME_UNCONFIRMED"), "{put:?}");
        let request = PurgeCertificatesRequest { request_id: request_id(), ..Default::default() };
        let purge = admin.security().purge_certificates(request).await.err();
        ensure!(purge.as_ref().is_some_and(|it| reason(it) == "TIME_UNCONFIRMED"), "{purge:?}");
        Ok(admin.get(&db.name, "kept").await?)
    })
    .await?;

    clocks.set(&skewed.to_string(), 0)?;
    wait_for_metric(&cluster, right, "rookery_time_confirmed 1").await?;
    only_the_due_document_expires(&db, right, 0).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_stays_expired_when_all_clocks_go_back() -> Result<()> {
    let Some((mut cluster, clocks)) = start(1).await? else { return Ok(()) };
    cluster.expect_in_logs("the cluster time has jumped");
    cluster.expect_in_logs("log_time_floor");
    let admin = cluster.admin(0)?;
    let mut users = Vec::new();
    for (name, seconds) in [("first", 3600), ("second", 7200)] {
        let user = Identity::expiring(name, Duration::from_secs(seconds))?;
        admin.register(&user, Clearance::User, &[]).await?;
        users.push(user);
    }
    // The first expiry has new audit records to sign, and the second one has none.
    for (user, seconds) in users.iter().zip([3600, 7200]) {
        cluster.nodes[0].forget_log()?;
        clocks.set("0", seconds)?;
        wait_for_log(&cluster, 0, "recorded the cluster time").await.context(user.name.clone())?;
    }
    cluster.nodes[0].stop().await?;
    clocks.set("0", -7200)?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    for user in &users {
        let caller = cluster.nodes[0].caller(Some(user))?;
        let refusal = caller.get("any", "a").await.err();
        let is_expired = refusal.as_ref().is_some_and(|it| reason(it) == "CERTIFICATE_EXPIRED");
        ensure!(is_expired, "{refusal:?}");
    }
    wait_for_log(&cluster, 0, "log_time_floor").await?;
    // The checkpoint is four hours ahead of the clock, but it must not expire documents.
    let admin = cluster.admin(0)?;
    admin.create_database("sessions", 1).await?;
    let expiring = |id, seconds: i64| writes::put_expiring(id, now_unix_ms() + seconds * 1000);
    admin.batch("sessions", vec![expiring("kept", 3600), expiring("due", -7199)]).await?;
    eventually("the due document expires", HEAL_LIMIT, async || {
        let error = admin.get("sessions", "due").await.err();
        ensure!(error.is_some_and(|it| it.code() == tonic::Code::NotFound));
        Ok(())
    })
    .await?;
    admin.get("sessions", "kept").await?;
    cluster.finish().await
}
