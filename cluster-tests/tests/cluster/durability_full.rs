//! Full disks (F9): writes are refused with a clear message, reads and revocations still work, and the cluster recovers
//! automatically.

use std::{
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::{Caller, reason, request_id},
    cluster::{Cluster, HEAL_LIMIT},
    disks::file_system::Disks,
    identity::Identity,
    indexes, request,
    wait::eventually,
    workload::Load,
    writes,
};
use futures::future::join_all;
use rookery_client::{Client, Context};
use rookery_proto::{
    database::v1::CompactDatabaseRequest,
    document::v1::{DeleteByQueryRequest, RevisionRule, SetRevisionSettingsRequest},
    index::v1::DeleteIndexRequest,
    operation::v1::{Operation, OperationState},
    security::v1::{Access, Clearance, LogOutRequest},
};
use tonic::Code;

use crate::second_factor::{self, Holder};

const DATABASE: &str = "sales";
/// Size of each node's file system.
const DISK_MIB: u32 = 224;
/// Size of the file that reserves disk space. A node refuses writes if its free space is below half of this size. If
/// free space drops below an eighth, the node deletes the reserve file.
const RESERVE_MIB: u64 = 64;
/// Maximum time until a node notices that its disk is full, or no longer full.
const NOTICE_LIMIT: Duration = Duration::from_secs(5);
/// Time until every node knows that another node has free space again.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
const WRITERS: usize = 4;

/// Nodes on small file systems.
struct Full {
    cluster: Cluster,
    disks: Disks,
    everywhere: Vec<Caller>,
}

impl Full {
    /// Starts the cluster. If this machine cannot mount file systems, reports the test as not run and returns `None`.
    async fn start(nodes: usize, disk_mib: u32) -> Result<Option<Self>> {
        Self::with_reserve(nodes, disk_mib, RESERVE_MIB).await
    }

    async fn with_reserve(nodes: usize, disk_mib: u32, reserve_mib: u64) -> Result<Option<Self>> {
        let Some(disks) = Disks::in_memory("a full disk", disk_mib, nodes)? else {
            return Ok(None);
        };
        let reserve = reserve_mib.to_string();
        let mut cluster = Cluster::prepare(nodes, &[("storage.reserve_mib", &reserve)]).await?;
        // On a completely full disk, the storage engine cannot save its options when compaction is paused.
        let engine = ["persist options", "failed to enable or disable compaction"];
        for part in ["is full", "leadership transfer failed"].into_iter().chain(engine) {
            cluster.expect_in_logs(part);
        }
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            node.keep_data_in(&disks.disk(at).point().join("data"));
            node.start()?;
        }
        cluster.ready().await?;
        cluster.admin(0)?.create_database(DATABASE, u32::try_from(nodes)?).await?;
        cluster.leader(DATABASE).await?;
        let everywhere = cluster.everywhere(Some(&cluster.administrator))?;
        Ok(Some(Self { cluster, disks, everywhere }))
    }

    fn filler(&self, node: usize) -> PathBuf {
        self.disks.disk(node).point().join("filler")
    }

    /// Fills a node's disk until only `free_mib` MiB are free. If `free_mib` is 0, also fills the space that the node
    /// frees by deleting its reserve file.
    fn fill(&self, node: usize, free_mib: u64) -> Result<()> {
        let mut file = File::options().append(true).create(true).open(self.filler(node))?;
        let piece = vec![0; 1024 * 1024];
        let mut before = u64::MAX;
        loop {
            let found = rustix::fs::statvfs(self.disks.disk(node).point())?;
            let free = found.f_bavail * found.f_frsize;
            let is_done = match free_mib {
                0 => free > before.saturating_add(16 << 20),
                _ => free <= free_mib << 20,
            };
            if is_done {
                return Ok(());
            }
            before = free;
            if file.write_all(&piece).is_err() {
                return Ok(());
            }
        }
    }

    fn empty(&self, node: usize) -> Result<()> {
        Ok(fs::remove_file(self.filler(node))?)
    }

    /// Waits until a node reports that its disk is full, or not full.
    async fn says_full(&self, node: usize, full: bool, limit: Duration) -> Result<()> {
        eventually("what a node says of its disk", limit, async || {
            let status = self.cluster.status(node).await?;
            anyhow::ensure!(
                status.disk_full == full,
                "node {node}: full {}, {} bytes free, reserve held {}",
                status.disk_full,
                status.disk_free_bytes,
                status.disk_reserve_held
            );
            Ok(())
        })
        .await
    }

    /// Revokes a certificate and checks that no node accepts it afterwards.
    async fn revoke(&self, victim: &Identity) -> Result<()> {
        eventually("a revocation on full disks", HEAL_LIMIT, async || {
            match self.everywhere[0].revoke(&victim.thumbprint()).await {
                Err(status) if status.code() != Code::NotFound => Err(status.into()),
                Ok(()) | Err(_) => Ok(()),
            }
        })
        .await?;
        for node in &self.cluster.nodes {
            let read = node.caller(Some(victim))?.get(DATABASE, "early").await;
            let denied = matches!(&read, Err(status) if status.code() == Code::Unauthenticated);
            anyhow::ensure!(denied, "{}: a revoked certificate read {read:?}", node.name);
        }
        Ok(())
    }

    async fn compact(&self) -> Result<Operation> {
        let client = Client::new(&Context::from_package(&fs::read(&self.cluster.package)?)?)?;
        let started =
            client.compact_database(request!(DATABASE, CompactDatabaseRequest {})).await?;
        Ok(client.wait_for_operation(DATABASE, &started.operation_id).await?)
    }

    async fn reads_everywhere(&self) -> Result<()> {
        for caller in &self.everywhere {
            let read = eventually("a read", HEAL_LIMIT, async || {
                Ok(caller.get(DATABASE, "early").await?)
            });
            anyhow::ensure!(read.await? == b"{}");
        }
        Ok(())
    }
}

#[tokio::test]
async fn one_full_disk_blocks_nothing_and_all_full_disks_block_only_writes() -> Result<()> {
    let Some(mut full) = Full::start(3, DISK_MIB).await? else { return Ok(()) };
    let grants = [(DATABASE, Access::Read)];
    let mut victims = Vec::new();
    for number in 0..4 {
        let name = format!("victim-{number}");
        victims.push(full.cluster.register(&name, Clearance::User, &grants).await?);
    }
    full.everywhere[0].put(DATABASE, "early", "{}").await?;
    let holder = Holder::enrolled(&mut full.cluster, "holder", 0).await?;
    let session = holder.confirm(&full.cluster, 0, &holder.code(0)?).await?;
    let load = Load::start(&full.everywhere, DATABASE, WRITERS);
    load.progress(50, HEAL_LIMIT).await?;

    // First fill a follower's disk, then the leader's. The other nodes must keep working.
    for role in ["follower", "leader"] {
        let leader = full.cluster.leader(DATABASE).await?;
        let node = if role == "leader" { leader } else { (leader + 1) % 3 };
        full.fill(node, 20)?;
        full.says_full(node, true, NOTICE_LIMIT).await.context(role)?;
        eventually("another leader", HEAL_LIMIT, async || {
            for group in ["cluster", DATABASE] {
                let group = full.cluster.group(node, group).await?;
                anyhow::ensure!(group.role != "leader", "{} is led by the full node", group.group);
            }
            Ok(())
        })
        .await?;
        load.progress(50, HEAL_LIMIT).await.with_context(|| format!("a full {role}"))?;
        full.reads_everywhere().await.with_context(|| format!("a full {role}"))?;
        full.revoke(&victims.pop().context("a victim")?).await.context(role)?;
        full.empty(node)?;
        full.says_full(node, false, NOTICE_LIMIT).await.context(role)?;
        full.cluster.ready_within(HEAL_LIMIT).await?;
        // Wait for the other nodes to learn that the disk has free space again. They find out when they next poll the
        // leader.
        tokio::time::sleep(HEARD_WITHIN).await;
    }
    let written = load.finish().await?;
    full.cluster.same_state().await?;
    for caller in &full.everywhere {
        written.check(caller, DATABASE).await?;
    }

    full.everywhere[0].put_index(DATABASE, &indexes::definition("ByN", "Items", &["n"])).await?;

    // Fill all disks completely. Each node must release its reserved disk space so that a revocation can still succeed.
    for node in 0..3 {
        full.fill(node, 0)?;
    }
    for node in 0..3 {
        full.says_full(node, true, NOTICE_LIMIT).await?;
        eventually("the reserve is given up", NOTICE_LIMIT, async || {
            let status = full.cluster.status(node).await?;
            anyhow::ensure!(!status.disk_reserve_held, "the reserve of node {node} is held");
            Ok(())
        })
        .await?;
    }
    for caller in &full.everywhere {
        let refused = caller.put(DATABASE, "late", "{}").await;
        let status = refused.err().context("a write was taken on a full disk")?;
        anyhow::ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
        anyhow::ensure!(reason(&status) == "DISK_FULL", "{status:?}");
        anyhow::ensure!(status.message().contains("Free up disk space"), "{status:?}");
    }
    full.reads_everywhere().await.context("all full")?;
    let delete = request!(DATABASE, DeleteIndexRequest { name: "ByN" });
    full.everywhere[0].indexes().delete_index(delete).await.context("deleting an index")?;
    full.revoke(&victims.pop().context("a victim")?).await.context("all full")?;
    // A node must also start on a full disk.
    full.cluster.nodes[2].kill()?;
    full.cluster.nodes[2].start()?;
    full.cluster.ready_within(HEAL_LIMIT).await.context("a start on a full disk")?;
    full.reads_everywhere().await.context("after a start on a full disk")?;

    // Only administrators may use the last part of the reserved disk space.
    for node in 0..3 {
        full.fill(node, 20)?;
        eventually("the last part of the reserve", NOTICE_LIMIT, async || {
            let free = full.cluster.status(node).await?.disk_free_bytes >> 20;
            anyhow::ensure!(free < RESERVE_MIB / 2, "{free} MiB are free on node {node}");
            Ok(())
        })
        .await?;
    }
    let log_out = LogOutRequest { request_id: request_id() };
    let user = second_factor::client(&full.cluster, &holder.identity, 0, Some(&session))?;
    let refused = user.log_out(log_out).await.err().context("a User took the last part")?;
    anyhow::ensure!(refused.reason() == "DISK_FULL", "{refused:?}");
    full.revoke(&victims.pop().context("a victim")?).await.context("the last part")?;

    for node in 0..3 {
        full.empty(node)?;
    }
    eventually("a write once there is room", HEAL_LIMIT, async || {
        Ok(full.everywhere[0].put(DATABASE, "late", "{}").await.map(drop)?)
    })
    .await?;
    for node in 0..3 {
        full.says_full(node, false, NOTICE_LIMIT).await?;
        eventually("the reserve is restored", NOTICE_LIMIT, async || {
            let status = full.cluster.status(node).await?;
            anyhow::ensure!(status.disk_reserve_held, "the reserve of node {node} is not there");
            Ok(())
        })
        .await?;
    }
    full.cluster.same_state().await?;
    full.cluster.finish().await
}

#[tokio::test]
async fn small_puts_that_move_large_documents_into_histories_do_not_stop_the_node() -> Result<()> {
    // Together, the old versions are larger than the free space and the reserve.
    const DOCUMENTS: usize = 32;
    let Some(full) = Full::start(1, 768).await? else { return Ok(()) };
    let (caller, json) = (&full.everywhere[0], format!(r#"{{"a":"{}"}}"#, "x".repeat(4_000_000)));
    let ids = Vec::from_iter((0..DOCUMENTS).map(|number| number.to_string()));
    for id in &ids {
        caller.put(DATABASE, id, &json).await?;
    }
    let rules = [RevisionRule { versions_max: 1, ..Default::default() }];
    let settings = request!(DATABASE, SetRevisionSettingsRequest { rules: rules });
    caller.revisions().set_revision_settings(settings).await?;
    // Otherwise a compaction in the background could use or free space.
    anyhow::ensure!(full.compact().await?.state() == OperationState::Done);
    full.fill(0, RESERVE_MIB / 2 + 4)?;
    eventually("the node notices", NOTICE_LIMIT, async || {
        anyhow::ensure!(full.cluster.status(0).await?.disk_free_bytes >> 20 < RESERVE_MIB);
        Ok(())
    })
    .await?;

    let outcomes = join_all(ids.iter().map(|id| caller.put(DATABASE, id, "{}"))).await;
    anyhow::ensure!(outcomes.iter().any(Result::is_ok) && outcomes.iter().any(Result::is_err));
    for status in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
        anyhow::ensure!(reason(status) == "DISK_FULL", "{status:?}");
    }
    full.empty(0)?;
    full.says_full(0, false, NOTICE_LIMIT).await?;
    full.cluster.finish().await
}

fn document(bytes: usize) -> String {
    format!(r#"{{"a":"{}"}}"#, "x".repeat(bytes))
}

#[tokio::test]
async fn deleting_documents_and_compacting_frees_a_full_disk() -> Result<()> {
    let Some(full) = Full::start(1, 400).await? else { return Ok(()) };
    let (caller, json) = (&full.everywhere[0], document(1 << 20));
    for number in 0..40 {
        caller.batch(DATABASE, vec![writes::put_in(&number.to_string(), "Items", &json)]).await?;
    }
    anyhow::ensure!(full.compact().await?.state() == OperationState::Done);

    // With 36 MiB free, of which 16 are for revocations, there is no room for a copy of 40 MiB.
    full.fill(0, 0)?;
    full.says_full(0, true, NOTICE_LIMIT).await?;
    eventually("the reserve is given up", NOTICE_LIMIT, async || {
        anyhow::ensure!(!full.cluster.status(0).await?.disk_reserve_held);
        Ok(())
    })
    .await?;
    full.fill(0, 36)?;
    let ended = full.compact().await?;
    anyhow::ensure!(
        (ended.state(), &*ended.reason) == (OperationState::Failed, "DISK_FULL"),
        "{ended:?}"
    );

    // Now the disk is as full as when the node first refuses writes.
    full.empty(0)?;
    full.says_full(0, false, NOTICE_LIMIT).await?;
    full.fill(0, RESERVE_MIB / 2 - 4)?;
    full.says_full(0, true, NOTICE_LIMIT).await?;
    let refused = caller.put(DATABASE, "late", "{}").await.err().context("a put was accepted")?;
    anyhow::ensure!(reason(&refused) == "DISK_FULL", "{refused:?}");
    caller.batch(DATABASE, vec![writes::delete("0"), writes::delete("1")]).await?;
    let client = Client::new(&Context::from_package(&fs::read(&full.cluster.package)?)?)?;
    let delete = request!(DATABASE, DeleteByQueryRequest { query: "from Items" });
    let id = client.delete_by_query(delete).await?.operation_id;
    anyhow::ensure!(client.wait_for_operation(DATABASE, &id).await?.changed == 38);
    let ended = full.compact().await?;
    anyhow::ensure!(ended.state() == OperationState::Done, "{ended:?}");
    full.says_full(0, false, NOTICE_LIMIT).await?;
    caller.put(DATABASE, "late", "{}").await?;
    full.cluster.finish().await
}

#[tokio::test]
async fn a_follower_without_room_for_a_committed_entry_waits_and_catches_up() -> Result<()> {
    // The old versions are written twice, which is more than the follower's free space and its reserve.
    const DOCUMENTS: usize = 4;
    let Some(mut full) = Full::with_reserve(3, DISK_MIB, 16).await? else { return Ok(()) };
    let (caller, json) = (&full.everywhere[0], document(4_000_000));
    for number in 0..DOCUMENTS {
        caller.put(DATABASE, &number.to_string(), &json).await?;
    }
    let rules = [RevisionRule { versions_max: 1, ..Default::default() }];
    let settings = request!(DATABASE, SetRevisionSettingsRequest { rules: rules });
    caller.revisions().set_revision_settings(settings).await?;
    // Otherwise a compaction in the background could use or free space.
    anyhow::ensure!(full.compact().await?.state() == OperationState::Done);
    let leader = full.cluster.leader(DATABASE).await?;
    let follower = (leader + 1) % 3;
    full.fill(follower, 12)?;

    let puts = (0..DOCUMENTS).map(|number| writes::put(&number.to_string(), "{}")).collect();
    full.everywhere[leader].batch(DATABASE, puts).await?;
    full.says_full(follower, true, HEAL_LIMIT).await?;
    anyhow::ensure!(full.everywhere[follower].get(DATABASE, "0").await? == b"{}");
    anyhow::ensure!(full.cluster.nodes[follower].logged("this replica waits for free space"));
    full.empty(follower)?;
    full.says_full(follower, false, HEAL_LIMIT).await?;
    full.cluster.same_state().await?;
    full.cluster.finish().await
}
