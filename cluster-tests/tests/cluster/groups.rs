//! Databases move between nodes while a cluster grows from one node to five and shrinks to three, under load.

mod lag;
mod load;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{binary, cluster::Cluster, identity::package_entry, wait::eventually};
use rookery_client::{Client, Context};
use rookery_proto::{
    cluster::v1::GetStatusRequest,
    database::v1::{GetDatabaseRecordRequest, MemberRole},
    operation::v1::OperationState,
};

use self::load::Load;

const LIMIT: Duration = Duration::from_secs(60);
const SETTINGS: &[(&str, &str)] = &[
    ("raft.snapshot_after_entries", "40"),
    ("raft.hold_entries_ms", "500"),
    ("raft.idle_ms", "500"),
];
const SHREDDED: &str = "shredding the local replica";

#[tokio::test]
async fn cluster_grows_to_five_nodes_and_shrinks_to_three_under_load() -> Result<()> {
    let mut world = World::start().await?;
    // `sales` and `idle` have the default settings. `pinned` is moved by hand.
    for arguments in ["sales", "idle", "pinned --nodes n1"] {
        world.ok(&format!("db create {arguments}")).await?;
    }
    // Enough entries to purge the start of the log, so that new nodes need a snapshot.
    let puts = (0..50).map(|_| async {
        for _ in 0..7 {
            world.client.put("idle", "a", "", b"{}".to_vec()).await?;
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(puts).await?;
    let loads = ["sales", "pinned"].map(|database| Load::start(&world.client, database));
    world.grow().await.context("growing")?;
    world.ok("db group order idle n2 n1").await?;
    world.move_by_hand().await.context("moving by hand")?;
    world.lose_a_node().await.context("losing a node")?;
    eventually("the preferred node leads", LIMIT, async || {
        ensure!(world.cluster.group(1, "idle").await?.role == "leader");
        Ok(())
    })
    .await?;
    world.shrink().await.context("shrinking")?;
    for load in loads {
        load.finish(&world.client).await?;
    }
    world.cluster.same_state().await?;
    world.cluster.finish().await
}

#[tokio::test]
async fn node_that_restarts_during_its_removal_gets_no_substitute() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.admin(0)?.create_database("sales", 3).await?;
    cluster.nodes[2].stop().await?;
    let removal = cluster.run(0, "db group remove sales n3 --yes --no-wait").await?;
    ensure!(removal.code == 0, "{removal:?}");
    eventually("n3 has left the group", LIMIT, async || {
        let group = cluster.group(0, "sales").await?;
        ensure!(group.voters == [1, 2] && group.learners.is_empty(), "{group:?}");
        Ok(())
    })
    .await?;
    cluster.nodes[2].start()?;
    let record = eventually("the removal is done", LIMIT, async || {
        let request = GetDatabaseRecordRequest { name: "sales".into() };
        let response = cluster.admin(0)?.databases().get_database_record(request).await?;
        let record = response.into_inner().record.context("no record")?;
        ensure!(record.group_operation_id.is_empty(), "{record:?}");
        Ok(record)
    })
    .await?;
    ensure!(record.replicas == 2 && record.node_ids == [1, 2], "{record:?}");
    cluster.finish().await
}

struct World {
    cluster: Cluster,
    /// Starts with only the address of the first node.
    client: Client,
    /// The node that the command line connects to.
    entry: usize,
}

impl World {
    async fn start() -> Result<Self> {
        let mut cluster = Cluster::start_with(1, SETTINGS).await?;
        let mut anchors = package_entry(&std::fs::read(&cluster.package)?, "ca.crt")?;
        for number in 2..=5 {
            let at = cluster.add_passive(&format!("n{number}"))?;
            let node = &mut cluster.nodes[at];
            node.set("raft.idle_ms", "500");
            node.start()?;
            anchors.extend(node.identity.certificate_pem().bytes());
        }
        let (folder, admin) = (cluster.folder(), &cluster.administrator);
        let context = format!(
            "name = 'admin'\naddresses = ['{}']\ncertificate = 'a.crt'\nkey = 'a.key'\nca = 'ca.crt'",
            cluster.nodes[0].addresses.client
        );
        std::fs::write(folder.join("context.toml"), context)?;
        std::fs::write(folder.join("a.crt"), admin.certificate_pem())?;
        std::fs::write(folder.join("a.key"), admin.key_pem())?;
        std::fs::write(folder.join("ca.crt"), anchors)?;
        let client = Client::new(&Context::load(&folder.join("context.toml"))?)?;
        Ok(Self { cluster, client, entry: 0 })
    }

    async fn grow(&mut self) -> Result<()> {
        for line in ["db show sales", "cluster status"] {
            ensure!(self.ok(line).await?.contains("under-replicated"), "{line}");
        }
        self.refused("db group remove sales n1 --yes", "LAST_REPLICA").await?;
        self.refused("db group add sales n1", "ALREADY_EXISTS").await?;
        self.refused("db group add sales n9", "NOT_FOUND").await?;
        self.refused("db replicas sales 2", "number of nodes").await?;
        for node in 1..5 {
            let token = self.cluster.join_token(60).await?;
            let output = self.cluster.join(node, 0, &token).await?;
            ensure!(output.code == 0, "{output:?}");
            if node == 2 {
                self.settled("sales", &[1, 2, 3]).await?;
                self.settled("idle", &[1, 2, 3]).await?;
            }
        }
        self.cluster.ready().await?;
        ensure!(self.cluster.group(1, "idle").await?.snapshot_index > 0, "no snapshot was sent");
        ensure!(!self.ok("cluster status").await?.contains("under-replicated"));
        self.settled("pinned", &[1]).await
    }

    async fn move_by_hand(&mut self) -> Result<()> {
        self.ok("db group add pinned n4 n5").await?;
        self.ok("cluster transfer-leader n1 --group pinned").await?;
        ensure!(!self.cluster.nodes[0].logged(SHREDDED));
        self.ok("db group remove pinned n1 --yes").await?;
        self.settled("pinned", &[4, 5]).await?;
        // The founder returns without a log, and replays entries that name it as the only voter.
        self.ok("db group add pinned n1").await?;
        ensure!(self.cluster.nodes[0].logged(SHREDDED));
        self.settled("pinned", &[1, 4, 5]).await?;
        self.ok("db group demote pinned n4").await?;
        ensure!(self.ok("db group show pinned").await?.contains("learner"));
        ensure!(self.cluster.group(4, "pinned").await?.learners == [4]);
        self.refused("cluster remove n5 --yes", "NODE_IN_USE").await?;
        self.ok("db group promote pinned n4").await?;
        self.settled("pinned", &[1, 4, 5]).await
    }

    /// While n5 is down, an addition is cancelled, and it is replaced: once by hand, and once after a timeout.
    async fn lose_a_node(&mut self) -> Result<()> {
        self.ok("db create repaired --nodes n3,n4,n5").await?;
        self.settled("repaired", &[3, 4, 5]).await?;
        self.cluster.nodes[4].kill()?;
        self.refused("db group remove pinned n4 --yes", "back first: n5").await?;
        let id = self.ok("db group add sales n5 --no-wait -o name").await?;
        self.refused("db group add sales n4", "CHANGE_UNDER_WAY").await?;
        ensure!(self.ok("db group show sales").await?.contains("unreachable"));
        ensure!(self.ok("operation list sales --active -o name").await? == id);
        ensure!(self.ok(&format!("operation show sales {id} -o json")).await?.contains("catch up"));
        self.ok(&format!("operation cancel sales {id} --yes")).await?;
        let operation = self.client.wait_for_operation("sales", &id).await?;
        ensure!(operation.state() == OperationState::Cancelled, "{operation:?}");

        self.ok("db group remove repaired n5 --yes").await?;
        self.settled("repaired", &[2, 3, 4]).await?;
        self.ok("db delete repaired --yes").await?;

        self.ok("db replicas pinned 3 --replace-after 2s").await?;
        self.settled("pinned", &[1, 2, 4]).await?;
        self.ok("db replicas pinned 3 --replace-after never").await?;
        ensure!(self.ok("audit list -o json").await?.contains("the node has been replaced"));
        self.ok("db group add pinned n5 --no-wait").await?;
        self.cluster.nodes[4].start()?;
        self.settled("pinned", &[1, 2, 4, 5]).await?;
        self.ok("db replicas pinned 3").await?;
        self.settled("pinned", &[1, 4, 5]).await?;
        // n1 now has its second replica of `pinned`, which its sentinel and keyring must accept.
        self.cluster.nodes[0].kill()?;
        self.cluster.nodes[0].start()?;
        self.cluster.ready().await
    }

    /// Removes the founder, and then a leader. Both keep running for a while.
    async fn shrink(&mut self) -> Result<()> {
        self.entry = 2;
        ensure!(self.client.addresses().len() == 5, "the client did not discover the new nodes");
        self.ok("cluster remove n1 --yes").await?;
        for database in ["sales", "idle", "pinned"] {
            eventually("three voters again", LIMIT, async || {
                ensure!(self.voters(database).await?.len() == 3);
                Ok(())
            })
            .await?;
        }
        self.ok("cluster remove n2 --yes").await?;
        for database in ["sales", "idle", "pinned"] {
            self.settled(database, &[3, 4, 5]).await?;
        }
        ensure!(!self.ok("cluster status").await?.contains("under-replicated"));
        ensure!(self.client.get("idle", "a").await?.is_some(), "the idle database lost its data");
        self.cluster.nodes[0].kill()?;
        self.cluster.nodes[1].kill()
    }

    async fn settled(&self, database: &str, nodes: &[u64]) -> Result<()> {
        eventually(&format!("{database} is on {nodes:?}"), LIMIT, async || {
            let voters = self.voters(database).await?;
            ensure!(voters == nodes, "it is on {voters:?}");
            Ok(())
        })
        .await
    }

    /// Returns the nodes of a database, provided that all of them vote, agree with its record and are up to date, and
    /// no other reachable node runs the group.
    async fn voters(&self, database: &str) -> Result<Vec<u64>> {
        let request = GetDatabaseRecordRequest { name: database.into() };
        let record = self.client.get_database_record(request).await?.record.context("no record")?;
        ensure!(record.group_operation_id.is_empty(), "{record:?}");
        for member in &record.members {
            let is_current = member.lag.is_some_and(|lag| lag < 100);
            ensure!(member.role() == MemberRole::Voter && is_current, "{member:?}");
        }
        let mut holders = BTreeSet::new();
        for node in self.client.get_status(GetStatusRequest::default()).await?.nodes {
            if let Some(group) = node.groups.iter().find(|group| group.group == database) {
                ensure!(group.voters == record.node_ids && group.learners.is_empty(), "{group:?}");
                holders.insert(node.node.context("no node")?.id);
            }
        }
        ensure!(holders.iter().eq(&record.node_ids), "the group runs on {holders:?}");
        Ok(record.node_ids)
    }

    async fn run(&self, line: &str) -> Result<binary::Output> {
        let folder = self.cluster.folder();
        let address = self.cluster.nodes[self.entry].addresses.client.to_string();
        let environment = [
            ("ROOKERY_CONTEXT_FILE".to_owned(), folder.join("context.toml").display().to_string()),
            ("ROOKERY_CONFIG".to_owned(), folder.join("config").display().to_string()),
            ("ROOKERY_ADDRESS".to_owned(), address),
        ];
        binary::run(folder, &environment, &line.split(' ').collect::<Vec<_>>()).await
    }

    async fn ok(&self, line: &str) -> Result<String> {
        let output = self.run(line).await?;
        ensure!(output.code == 0, "{line}: {output:?}");
        Ok(output.stdout.trim().to_owned())
    }

    async fn refused(&self, line: &str, text: &str) -> Result<()> {
        let output = self.run(line).await?;
        ensure!(output.code != 0 && output.stderr.contains(text), "{line}: {output:?}");
        Ok(())
    }
}
