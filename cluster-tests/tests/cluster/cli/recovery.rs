//! The loss of most or all nodes. The tests follow docs/backup.md.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use anyhow::{Result, ensure};
use cluster_tests::{
    caller::Decision,
    cluster::{Cluster, START_LIMIT},
    node::{Addresses, Node},
    wait::eventually,
};
use serde_json::Value;

use super::{
    guide::{Block, Desk, NO_RUNS},
    shell,
};

/// The options that open the data folder of a node from its own folder.
const FOLDER: &str = "--data data --master-key master.key";
/// The value of `--nodes` in the guide.
const EXAMPLE_NODES: &str =
    "n1=n1.example:7443:7444,n2=n2.example:7443:7444,n3=n3.example:7443:7444";

/// Stores every kind of content, for the full backup.
const FILL: &str = r#"revisions set sales --versions 5
expiration set sales --collection Sessions=1h
index put sales ByTotal --collection Orders --field total
doc put sales orders/ '{"total":1.50}' --collection Orders
doc put sales gone '{}' --collection Orders
attachment put sales orders/1 pki/ca/ca.crt
counter add sales orders/1 views 7
value put sales lock '"held"'"#;
/// Changes every kind of content, for the incremental backup.
const CHANGE: &str = r#"doc patch sales orders/1 '{"total":2.50}'
doc put sales orders/ '{"total":99}' --collection Orders
doc delete sales gone
attachment put sales orders/2 pki/admin/admin.crt
counter add sales orders/1 views 1
value put sales other 2"#;
/// Reads every kind of content.
const READ: &str = "doc list sales
doc get sales orders/1
doc get sales orders/2
doc revisions sales orders/1
doc revisions sales gone
doc query sales 'from Orders where total > 50'
counter get sales orders/1
value list sales
index list sales
revisions show sales
expiration show sales";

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
pub(super) fn files(folder: &Path) -> Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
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
async fn cluster_is_rebuilt_from_backups_alone_and_old_packages_work() -> Result<()> {
    let (mut cluster, _) = Cluster::start_with_folder(3, "nightly").await?;
    let desk = Desk::open(&cluster, cluster.folder()).await?;
    desk.run("db create sales").await?;
    desk.run_all(FILL).await?;
    desk.run("cert generate alice --clearance operator").await?;
    desk.run("cert generate bob --clearance user --db sales:admin").await?;
    desk.run("cert generate carol --clearance operator").await?;
    desk.run("cert delete carol --yes").await?;
    let secret = desk.set_up_second_factor(&mut cluster, "alice").await?;
    desk.run("cert policy set --renewal same-key-same-issuer").await?;
    desk.run("client-config set --requests-per-unit 4321").await?;
    cluster.same_state().await?;
    desk.run("cluster outbound allow s3.example:443").await?;
    desk.follow(Block::SetUp, &NO_RUNS).await?;
    desk.run_all(CHANGE).await?;
    desk.run("backup now sales --schedule nightly").await?;
    let before = content(&desk).await?;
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

    desk.follow(Block::RestoreLost, &[]).await?;
    let after = content(&desk).await?;
    ensure!(after == before, "restored:\n{after:#?}\nbacked up:\n{before:#?}");
    desk.run("attachment get sales orders/1 ca.crt --out restored.crt").await?;
    ensure!(fs::read(desk.0.join("restored.crt"))? == fs::read(desk.0.join("pki/ca/ca.crt"))?);
    let id = desk.text("--context-file bob.zip doc put sales orders/ '{}'", "id").await?;
    ensure!(id == "orders/3", "the sequence continues with {id}");
    ensure!(desk.run("db list --lost -o name").await?.trim().is_empty());
    ensure!(desk.run("cluster outbound list").await?.contains("s3.example"));
    desk.run("backup now sales --schedule nightly").await?;
    cluster.finish().await
}

/// Returns what the commands of [`READ`] show to an old client, without what a restore renews.
async fn content(desk: &Desk) -> Result<Vec<Value>> {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.retain(|name, _| !["etag", "revision", "version"].contains(&name.as_str()));
                fields.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let mut content = Vec::new();
    for command in READ.lines() {
        content.push(desk.json(&format!("--context-file bob.zip {command}")).await?);
    }
    content.iter_mut().for_each(strip);
    Ok(content)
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
    }
    cluster.start_sharing("nightly").await.map(drop)
}
