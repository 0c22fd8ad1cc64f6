//! Power cuts (F12): all acknowledged writes and revocations are still present after a restart.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::request_id,
    cluster::{Cluster, HEAL_LIMIT},
    disks::{
        SMALL_RESERVE,
        file_system::{Disks, Kind},
        load::Ledger,
    },
    machine::parameter,
    wait::eventually,
};
use rookery_proto::database::v1::DeleteDatabaseRequest;
use tonic::Code;

/// Number of writers.
const WRITERS: usize = 8;
/// Number of certificates that the workload can revoke in one round.
const VICTIMS: usize = 40;
/// How long the workload runs before the power cut, in milliseconds.
const LOAD_MS: std::ops::Range<u64> = 200..900;
/// Delay between a deletion and the power cut, in milliseconds.
const DELETION_MS: std::ops::Range<u64> = 0..60;

#[tokio::test]
async fn three_nodes_on_ext4_keep_what_they_acknowledged() -> Result<()> {
    power_cuts(Kind::Ext4, 3).await
}

#[tokio::test]
async fn three_nodes_on_xfs_keep_what_they_acknowledged() -> Result<()> {
    power_cuts(Kind::Xfs, 3).await
}

#[tokio::test]
async fn one_node_on_ext4_keeps_what_it_acknowledged() -> Result<()> {
    power_cuts(Kind::Ext4, 1).await
}

#[tokio::test]
async fn one_node_on_xfs_keeps_what_it_acknowledged() -> Result<()> {
    power_cuts(Kind::Xfs, 1).await
}

async fn power_cuts(kind: Kind, count: usize) -> Result<()> {
    let rounds: u32 = parameter("POWER_CUT_ROUNDS", 2)?;
    let fault = format!("power cut of {count} node(s)");
    let Some(disks) = Disks::on_images(&fault, kind, count)? else { return Ok(()) };
    power_cut_discards_unsynced_data(&disks)?;
    let mut cluster = Cluster::prepare(count, &[SMALL_RESERVE]).await?;
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.keep_data_in(&disks.disk(number).data());
        node.start()?;
    }
    cluster.ready().await?;
    cluster.admin(0)?.create_database("ledger", count.try_into()?).await?;
    let mut ledger = Ledger::default();
    for round in 1..=rounds {
        one_cut(&disks, &mut cluster, &mut ledger, round)
            .await
            .with_context(|| format!("round {round} on {kind}"))?;
    }
    for round in 1..=rounds {
        cut_while_deleting(&disks, &mut cluster, round)
            .await
            .with_context(|| format!("deletion {round} on {kind}"))?;
        ledger.check(&mut cluster).await?;
    }
    let acknowledged = (ledger.documents.len(), ledger.revoked.len());
    println!(
        "power cuts of {count} node(s) on {kind}: {rounds} rounds, {} writes and {} revocations acknowledged, lost = 0",
        acknowledged.0, acknowledged.1
    );
    anyhow::ensure!(acknowledged.0 > 0 && acknowledged.1 > 0, "a load without acknowledgements");
    cluster.finish().await
}

async fn one_cut(
    disks: &Disks,
    cluster: &mut Cluster,
    ledger: &mut Ledger,
    round: u32,
) -> Result<()> {
    let victims = ledger.register(cluster, VICTIMS).await?;
    let everywhere = cluster.everywhere(Some(&cluster.administrator))?;
    let load = ledger.start(&everywhere, WRITERS, &format!("round{round}"), &victims);
    load.progress(20, HEAL_LIMIT).await?;
    let term = cluster.group(0, "ledger").await?.term;
    let until = Duration::from_millis(rand::random_range(LOAD_MS));
    tokio::time::sleep(until).await;
    cut(disks, cluster)?;
    ledger.finish(load).await?;
    back(disks, cluster).await?;
    cluster.leader("ledger").await?;
    // The term must have increased. A leader that reused its old term could assign the same log ID to two entries.
    let now = cluster.group(0, "ledger").await?.term;
    anyhow::ensure!(now > term, "term {term} before the cut, {now} afterwards");
    ledger.check(cluster).await?;
    cluster.same_state().await.map(drop)
}

/// Cuts the power while a database is being deleted. Afterwards, no node may be left with a database whose key was
/// destroyed. There are no other writes at the same time, because their fsync would also persist the deletion.
async fn cut_while_deleting(disks: &Disks, cluster: &mut Cluster, round: u32) -> Result<()> {
    let admin = cluster.admin(0)?;
    let doomed = format!("doomed{round}");
    admin.create_database(&doomed, cluster.nodes.len().try_into()?).await?;
    admin.put(&doomed, "a", "{}").await?;
    let name = doomed.clone();
    let request = DeleteDatabaseRequest { name, request_id: request_id(), keep_seconds: 0 };
    let deleting = tokio::spawn(async move { admin.databases().delete_database(request).await });
    tokio::time::sleep(Duration::from_millis(rand::random_range(DELETION_MS))).await;
    cut(disks, cluster)?;
    // The deletion may have succeeded or failed, because the power cut can interrupt it.
    let _outcome = deleting.await?;
    back(disks, cluster).await?;
    let admin = cluster.admin(0)?;
    // The database must either be complete or not exist.
    eventually("it is there or not", HEAL_LIMIT, async || {
        match admin.get(&doomed, "a").await {
            Ok(content) => anyhow::ensure!(content == b"{}", "{content:?}"),
            Err(status) => anyhow::ensure!(status.code() == Code::NotFound, "{status:?}"),
        }
        Ok(())
    })
    .await?;
    cluster.same_state().await.map(drop)
}

/// Cuts power to all nodes.
fn cut(disks: &Disks, cluster: &mut Cluster) -> Result<()> {
    disks.cut()?;
    for node in &mut cluster.nodes {
        // The node may have noticed the failed disk and exited.
        if node.running() {
            node.kill()?;
        }
        // Ignore log messages about the failed disk, but fail on a panic.
        anyhow::ensure!(!node.logged("panicked at"), "{} panicked", node.name);
        node.forget_log()?;
    }
    Ok(())
}

/// Restores the power and starts all nodes. They must recover automatically.
async fn back(disks: &Disks, cluster: &mut Cluster) -> Result<()> {
    disks.replay()?;
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready_within(HEAL_LIMIT).await
}

/// Checks the simulation itself: after a power cut, unsynced data must be gone, and fsynced data must be present.
fn power_cut_discards_unsynced_data(disks: &Disks) -> Result<()> {
    let point = disks.disk(0).point();
    let (kept, lost) = (point.join("fsynced"), point.join("written"));
    fs::write(&kept, [7; 100_000])?;
    fs::File::open(&kept)?.sync_all()?;
    fs::File::open(point)?.sync_all()?;
    fs::write(&lost, [7; 100_000])?;
    disks.cut()?;
    anyhow::ensure!(fs::write(point.join("after"), b"").is_err(), "a dead disk takes writes");
    disks.replay()?;
    anyhow::ensure!(fs::read(&kept)? == [7; 100_000], "the cut took what was fsynced");
    let left = fs::metadata(&lost).map_or(0, |it| it.len());
    anyhow::ensure!(left < 100_000, "the cut kept {left} bytes that were never fsynced");
    Ok(fs::remove_file(kept)?)
}
