//! The loss of most or all nodes. The tests follow docs/recovery.md, and run each of its commands.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Instant, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    authenticator,
    binary::Output,
    caller::Decision,
    cluster::{Cluster, START_LIMIT},
    node::{Addresses, Node},
    wait::eventually,
};
use serde_json::Value;

use super::{documents::blocks, shell};

/// The exit code for an unavailable cluster.
const UNAVAILABLE: i32 = 8;
/// The options that open the data folder of a node from its own folder.
const FOLDER: &str = "--data data --master-key master.key";
/// The value of `--nodes` in the guide.
const EXAMPLE_NODES: &str =
    "n1=n1.example:7443:7444,n2=n2.example:7443:7444,n3=n3.example:7443:7444";

/// The blocks of commands in the guide, in order.
#[derive(Clone, Copy)]
enum Block {
    BackUp,
    Export,
    NewCluster,
    Check,
    Rebuild,
    Rescue,
    Forget,
}

#[tokio::test]
async fn one_surviving_node_becomes_a_cluster_that_grows_again() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.expect_in_logs("failed to record denials"); // The old node has no leader.
    let desk = Desk::open(&cluster, &cluster.nodes[0].folder).await?;
    desk.run("db create sales").await?;
    desk.run("db create solo --nodes n3").await?;
    desk.run("cert generate alice --clearance user --db sales:rw --db solo:r").await?;
    desk.run("cert generate bob --clearance user --db sales:r").await?;
    let secret = desk.set_up_second_factor(&mut cluster, "bob").await?;
    let kept = desk.text(r#"doc put sales kept '{"state":"replicated"}'"#, "etag").await?;
    cluster.join_token(600).await?;
    cluster.same_state().await?;
    cluster.nodes[0].kill()?;
    let lost = write_without_n1(&cluster).await?;
    cluster.nodes[1].kill()?;
    cluster.nodes[2].kill()?;

    export_changes_nothing(&desk).await?;
    recover(&desk).await?;
    cluster.nodes[0].start()?;
    cluster.ready().await?;

    let alice = "--context-file alice.zip";
    ensure!(desk.run(&format!("{alice} doc get sales kept")).await?.contains("replicated"));
    desk.exits(5, &format!("{alice} doc get sales lost")).await?;
    let watch = format!("{alice} doc watch sales --until-current --after");
    desk.run(&format!("{alice} doc put sales new '{{}}'")).await?;
    ensure!(desk.run(&format!("{watch} {kept}")).await?.contains("\"new\""));
    let refused = desk.exits(6, &format!("{watch} {lost}")).await?;
    ensure!(refused.stderr.contains("CHANGES_PRUNED"), "{refused:?}");
    let login = desk.log_in("bob", &secret).await?;
    ensure!(login.code == 0, "{login:?}");

    let shown = desk.follow(Block::Check, &[]).await?;
    ensure!(shown.contains("solo") && shown.contains("recover-cluster"), "{shown}");
    desk.run("audit verify").await?;
    ensure!(desk.run("cluster join-token list -o name").await?.trim().is_empty());
    let solo = desk.run("db list --lost -o name").await?;
    desk.follow(Block::Forget, &[("481516234", solo.trim())]).await?;
    ensure!(desk.run("db list --lost -o name").await?.trim().is_empty());

    cluster.nodes[1].start()?;
    grow(&mut cluster).await?;
    old_node_is_refused(&cluster, &desk).await?;
    cluster.nodes[1].kill()?;
    cluster.same_state().await?;
    cluster.finish().await
}

/// Stores a document that only n2 and n3 have, and returns its etag.
async fn write_without_n1(cluster: &Cluster) -> Result<String> {
    let admin = cluster.admin(1)?;
    eventually("a write without n1", START_LIMIT, async || {
        Ok(admin.put("sales", "lost", "{}").await?)
    })
    .await
}

async fn export_changes_nothing(desk: &Desk) -> Result<()> {
    let before = files(&desk.0.join("data"))?;
    desk.follow(Block::Export, &[]).await?;
    ensure!(fs::metadata(desk.0.join("sales.rookery"))?.len() > 0);
    desk.run(&format!("recover export sales {FOLDER} --out sales.jsonl")).await?;
    let lines = fs::read_to_string(desk.0.join("sales.jsonl"))?;
    ensure!(lines.contains("replicated"), "{lines}");
    desk.exits(9, &format!("recover export solo {FOLDER} --out solo.jsonl")).await?;
    desk.exits(5, &format!("recover export unknown {FOLDER} --out unknown.jsonl")).await?;
    ensure!(files(&desk.0.join("data"))? == before, "an export changed the data folder");
    Ok(())
}

/// Returns the size and the modification time of each file in a folder and its subfolders.
fn files(folder: &Path) -> Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            found.extend(files(&entry.path())?);
        } else {
            found.insert(entry.path(), (metadata.len(), metadata.modified()?));
        }
    }
    Ok(found)
}

/// Runs the recovery four times: unconfirmed, interrupted, to its end, and once more.
async fn recover(desk: &Desk) -> Result<()> {
    let command = format!("recover new-cluster {FOLDER}");
    let unconfirmed = desk.exits(2, &command).await?;
    ensure!(unconfirmed.stderr.contains("database solo: LOST"), "{unconfirmed:?}");
    let fault = "export FAILPOINTS='store-write-before=return(kill)'";
    let killed = shell(&desk.0, &format!("{fault}; rookery {command} --yes")).await?;
    ensure!(killed.code != 0, "{killed:?}");
    let shown = desk.follow(Block::NewCluster, &[]).await?;
    ensure!(shown.contains("former_cluster_id") && shown.contains("solo"), "{shown}");
    let again = desk.exits(0, &command).await?;
    ensure!(again.stderr.contains("Nothing to do"), "{again:?}");
    Ok(())
}

/// Adds a node, and waits until it serves the recovered database.
async fn grow(cluster: &mut Cluster) -> Result<()> {
    let new = cluster.add_passive("n4")?;
    cluster.nodes[new].start()?;
    let token = cluster.join_token(600).await?;
    let cluster = &*cluster;
    eventually("n4 joins", START_LIMIT, async || {
        let joined = cluster.join(new, 0, &token).await?;
        ensure!(joined.code == 0, "{joined:?}");
        Ok(())
    })
    .await?;
    eventually("n4 has a replica", START_LIMIT, async || {
        let voters = cluster.group(new, "sales").await?.voters;
        ensure!(voters.len() == 2, "the voters are {voters:?}");
        cluster.admin(new)?.get("sales", "kept").await?;
        Ok(())
    })
    .await
}

/// Checks that the running n2 is refused, and that it names the way out, like every node without a majority.
async fn old_node_is_refused(cluster: &Cluster, desk: &Desk) -> Result<()> {
    let old = &cluster.nodes[1];
    let caller = cluster.nodes[0].caller(Some(&old.identity))?;
    let denials = format!("audit list --outcome denied --actor {}", old.identity.thumbprint());
    eventually("n1 refuses n2", START_LIMIT, async || {
        let decision = Decision::of(&caller.get("sales", "kept").await);
        ensure!(matches!(decision, Decision::Unauthenticated(_)), "{decision}");
        let admin = cluster.run(0, &denials).await?;
        ensure!(admin.stdout.contains("NOT_A_MEMBER"), "{admin:?}");
        Ok(())
    })
    .await?;
    let status = format!("rookery cluster status --address {} --timeout 3s", old.addresses.client);
    eventually("n2 names the way out", START_LIMIT, async || {
        let status = shell(&desk.0, &status).await?;
        ensure!(status.stderr.contains("recover new-cluster"), "{status:?}");
        Ok(())
    })
    .await?;
    eventually("n2 logs the way out", START_LIMIT, async || {
        ensure!(old.logged("recover new-cluster"), "its log does not name the command");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn cluster_is_rebuilt_from_its_backup_and_old_packages_work() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let desk = Desk::open(&cluster, cluster.folder()).await?;
    desk.run("db create sales").await?;
    desk.run("cert generate alice --clearance operator").await?;
    desk.run("cert generate bob --clearance user --db sales:rw").await?;
    desk.run("cert generate carol --clearance operator").await?;
    desk.run("cert delete carol --yes").await?;
    let secret = desk.set_up_second_factor(&mut cluster, "alice").await?;
    desk.run("cert policy set --renewal same-key-same-issuer").await?;
    desk.run("client-config set --requests-per-unit 4321").await?;
    cluster.same_state().await?;
    desk.follow(Block::BackUp, &[]).await?;
    ensure!(desk.run("audit list --operation back-up-cluster").await?.contains("back-up-cluster"));
    let backup = fs::read(desk.0.join("cluster.backup"))?;
    ensure!(!backup.windows(5).any(|bytes| bytes == b"alice"), "the backup is not encrypted");

    for node in &mut cluster.nodes {
        node.kill()?;
        fs::remove_dir_all(&node.folder)?;
    }
    rebuild(&mut cluster, &desk).await?;

    ensure!(desk.run("cert policy show").await?.contains("same-key-same-issuer"));
    ensure!(desk.run("client-config show").await?.contains("4321"));
    let lost = desk.json("db list --lost").await?;
    ensure!(lost[0]["name"] == "sales" && lost[0]["grants"] == 1, "{lost}");
    desk.run("--context-file bob.zip db list").await?;
    desk.exits(3, "--context-file carol.zip db list").await?;

    desk.exits(4, "--context-file alice.zip db list").await?;
    let login = desk.log_in("alice", &secret).await?;
    ensure!(login.stderr.contains("SECOND_FACTOR_LOST"), "{login:?}");
    desk.follow(Block::Rescue, &[]).await?;
    cluster.same_state().await?;
    desk.run("--context-file alice.zip db list").await?;
    cluster.finish().await
}

/// Replaces the nodes by new ones at the same addresses, and waits until they serve the old administrator.
async fn rebuild(cluster: &mut Cluster, desk: &Desk) -> Result<()> {
    let member = |node: &Node| {
        let Addresses { client, peer, ops } = node.addresses;
        format!("{}={client}:{}:{}", node.name, peer.port(), ops.port())
    };
    let members: Vec<String> = cluster.nodes.iter().map(member).collect();
    let nodes = format!("{} --listen 127.0.0.1", members.join(","));
    let init = format!("init --from-cluster-backup cluster.backup --out refused --nodes {nodes}");
    desk.run("backup key --out other.key").await?;
    desk.exits(9, &format!("{init} --key-file other.key --ca pki/ca")).await?;
    let untrusted = desk.exits(2, &format!("{init} --key-file backup.key")).await?;
    ensure!(untrusted.stderr.contains("--confirm-untrusted"), "{untrusted:?}");
    desk.follow(Block::Rebuild, &[(EXAMPLE_NODES, nodes.as_str())]).await?;
    for node in &mut cluster.nodes {
        let folder = desk.0.join("rebuilt").join(&node.name);
        *node = Node::prepared(&node.name, &folder, node.addresses)?;
        node.start()?;
    }
    cluster.ready().await
}

/// The folder in which an operator runs commands, as the first Cluster Admin by default.
struct Desk(PathBuf);

impl Desk {
    async fn open(cluster: &Cluster, folder: &Path) -> Result<Self> {
        let desk = Self(folder.to_owned());
        desk.run(&format!("context import {}", cluster.package.display())).await?;
        Ok(desk)
    }

    /// Runs the commands of a block with the given replacements, and returns their output. The caller starts the nodes.
    async fn follow(&self, block: Block, replacements: &[(&str, &str)]) -> Result<String> {
        let blocks = blocks("docs/recovery.md")?;
        ensure!(blocks.len() == Block::Forget as usize + 1, "the guide has other blocks");
        let mut shown = String::new();
        for line in blocks[block as usize].iter().filter(|it| !it.starts_with("rookery start ")) {
            let command = line.split(" #").next().and_then(|it| it.strip_prefix("rookery "));
            let mut command =
                command.with_context(|| format!("`{line}` is no command"))?.to_owned();
            for &(example, real) in replacements {
                command = command.replace(example, real);
            }
            shown.push_str(&self.run(&format!("{command} --yes")).await?);
        }
        Ok(shown)
    }

    /// Gives a certificate an active second factor, and returns its secret. Afterwards n1 has the cluster secret.
    async fn set_up_second_factor(&self, cluster: &mut Cluster, name: &str) -> Result<String> {
        let secret = self.text(&format!("second-factor enrol {name}"), "secret").await?;
        cluster.same_state().await?;
        let (n1, code) = (cluster.nodes[0].addresses.client, authenticator::code(&secret, 0)?);
        self.run(&format!("--context-file {name}.zip --address {n1} second-factor confirm {code}"))
            .await?;
        Ok(secret)
    }

    /// Tries to log in with the next code, because the current one may be used.
    async fn log_in(&self, name: &str, secret: &str) -> Result<Output> {
        let code = authenticator::code(secret, 1)?;
        let login = format!("rookery --context-file {name}.zip second-factor login --code-stdin");
        self.when_available(&format!("echo {code} | {login}")).await
    }

    /// Runs a command, and returns a text field of its result.
    async fn text(&self, command: &str, field: &str) -> Result<String> {
        let result = self.json(command).await?;
        Ok(result[field].as_str().with_context(|| format!("no {field} in {result}"))?.to_owned())
    }

    async fn json(&self, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{command} -o json")).await?)?)
    }

    /// Runs a command that must succeed, and returns its output.
    async fn run(&self, command: &str) -> Result<String> {
        Ok(self.exits(0, command).await?.stdout)
    }

    async fn exits(&self, code: i32, command: &str) -> Result<Output> {
        let output = self.when_available(&format!("rookery {command}")).await?;
        ensure!(output.code == code, "`{command}` did not exit with {code}: {output:?}");
        Ok(output)
    }

    /// Repeats a line while the cluster is unavailable, such as during an election.
    async fn when_available(&self, line: &str) -> Result<Output> {
        let start = Instant::now();
        loop {
            let output = shell(&self.0, line).await?;
            if output.code != UNAVAILABLE || start.elapsed() > START_LIMIT {
                return Ok(output);
            }
        }
    }
}
