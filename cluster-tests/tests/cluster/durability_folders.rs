//! A node refuses a rolled-back data folder as soon as one peer reports the rollback, and keeps refusing it after a
//! restart. The node can rejoin with a new folder.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::request_id,
    cluster::{Cluster, HEAL_LIMIT},
    disks::damage,
    logs,
    wait::eventually,
    workload::Load,
};
use rookery_proto::cluster::v1::RemoveNodeRequest;

const DATABASE: &str = "ledger";
const WRITERS: usize = 4;
const REFUSAL_LIMIT: Duration = Duration::from_secs(10);

/// Simulates restoring a snapshot of a running virtual machine. The node does not restart between the copy and the
/// rollback, so peers can detect it only from the folder's tick counter, which increases while the node runs.
#[tokio::test]
async fn rolled_back_folder_is_permanently_refused_and_its_node_must_rejoin() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for part in ["older copy", "this node is stopping"] {
        cluster.expect_in_logs(part);
    }
    cluster.admin(0)?.create_database(DATABASE, 3).await?;
    cluster.leader(DATABASE).await?;
    let everywhere = cluster.everywhere(Some(&cluster.administrator))?;
    let load = Load::start(&everywhere, DATABASE, WRITERS);
    load.progress(50, HEAL_LIMIT).await?;

    // Pause the node to get a consistent copy of its folder.
    let victim = 2;
    let copy = cluster.folder().join("copy");
    cluster.nodes[victim].pause()?;
    damage::copy(&cluster.nodes[victim].data(), &copy)?;
    cluster.nodes[victim].resume()?;
    load.progress(50, HEAL_LIMIT).await?;
    tokio::time::sleep(Duration::from_secs(3)).await; // Let the peers record a newer folder age.
    cluster.nodes[victim].kill()?;
    fs::remove_dir_all(cluster.nodes[victim].data())?;
    damage::copy(&copy, &cluster.nodes[victim].data())?;

    // Stop one of the two peers, to check that a single peer is enough to detect the rollback.
    cluster.nodes[0].kill()?;
    let refused = refuse(&mut cluster, victim).await?;
    anyhow::ensure!(refused.contains("node 2 has seen a newer state of it (start"), "{refused}");
    cluster.nodes[1].kill()?;
    let alone = refuse(&mut cluster, victim).await.context("a second start, without peers")?;
    anyhow::ensure!(alone.contains("rolled back to an older copy"), "{alone}");
    for at in [0, 1] {
        cluster.nodes[at].start()?;
    }
    cluster.ready_within(HEAL_LIMIT).await?;
    load.progress(50, HEAL_LIMIT).await?;

    // Recover the node: remove it from the cluster, wipe its folder, and join with a new ID.
    let admin = cluster.admin(0)?;
    eventually("the removal", HEAL_LIMIT, async || {
        let remove = RemoveNodeRequest { node_id: 3, request_id: request_id() };
        Ok(admin.cluster().remove_node(remove).await.map(drop)?)
    })
    .await?;
    cluster.nodes[victim].wipe()?;
    let joined = cluster.add_passive("n4")?;
    cluster.nodes[joined].start()?;
    let token = cluster.join_token(600).await?;
    let output = cluster.join(joined, 0, &token).await?;
    anyhow::ensure!(output.code == 0, "{}", output.stderr);
    anyhow::ensure!(output.stdout.contains('4'), "{}", output.stdout);
    cluster.ready_within(HEAL_LIMIT).await?;
    let written = load.finish().await?;
    for at in [0, 1, joined] {
        written.check(&cluster.admin(at)?, DATABASE).await.with_context(|| format!("node {at}"))?;
    }
    cluster.same_state().await?;
    cluster.finish().await
}

/// Starts the node and waits until it exits. Returns the log line with the reason.
async fn refuse(cluster: &mut Cluster, node: usize) -> Result<String> {
    let node = &mut cluster.nodes[node];
    node.start()?;
    let status = node.wait_exit(REFUSAL_LIMIT).await?;
    anyhow::ensure!(status.code().is_some_and(|code| code != 0), "{status}");
    let words = logs::tail(&node.log(), 1);
    for part in ["cluster remove", "delete the data folder", "rejoin with a join token"] {
        anyhow::ensure!(words.contains(part), "its last words are: {words}");
    }
    Ok(words)
}
