//! A node starts from secrets and volumes as Kubernetes provides them, and `config check` agrees with the start.

use std::path::Path;

use anyhow::Result;
use cluster_tests::{
    binary,
    cluster::Cluster,
    machine::{missing, not_run},
};
use tokio::process::Command;

/// Turns a node's folder into a secret volume, and `data` into an empty volume, both with `fsGroup: 65532`.
const MOUNT: &str = "
    chmod 755 . .. ../..
    files=$(ls); mkdir ..v1; mv $files ..v1; ln -s ..v1 ..data
    for file in $files; do ln -s ..data/$file $file; done
    chgrp 65532 ..v1/*; chmod 755 ..v1; chmod 440 ..v1/*
    mkdir -p data/lost+found; chgrp 65532 data; chmod 2775 data";
/// What Kubernetes does each time it mounts the volume.
const MOUNT_AGAIN: &str =
    "chgrp -R 65532 data; chmod -R g+rwX data; find data -type d -exec chmod g+s {} +";
/// Runs a program as the pod's user. Root opens it, because that user cannot enter the build folder.
const AS_POD_USER: &str =
    r#"exec setpriv --reuid=65532 --regid=65532 --clear-groups /proc/self/fd/9 "$@" 9<"$0""#;

async fn shell(folder: &Path, script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output().await?;
    anyhow::ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

#[tokio::test]
async fn node_starts_and_restarts_from_kubernetes_volumes() -> Result<()> {
    if let Some(why) = missing(&["setpriv"], &[]) {
        not_run("starting from Kubernetes volumes", &why);
        return Ok(());
    }
    for data in ["data", "data/rookery"] {
        let mut cluster = Cluster::prepare(1, &[("node.data", data)]).await?;
        let folder = cluster.nodes[0].folder.clone();
        cluster.nodes[0].launcher = ["sh", "-c", AS_POD_USER].map(str::to_owned).to_vec();
        for (round, script) in [MOUNT, MOUNT_AGAIN].into_iter().enumerate() {
            shell(&folder, script).await?;
            let node = &mut cluster.nodes[0];
            let mut check = binary::launched(&node.launcher)?;
            check.args(["config", "check"]).envs(node.environment.clone()).current_dir(&folder);
            let checked = check.output().await?;
            anyhow::ensure!(checked.status.success(), "{data}, start {round}: {checked:?}");
            node.start()?;
            cluster.ready().await?;
            cluster.admin(0)?.create_database(&format!("start-{round}"), 1).await?;
            anyhow::ensure!(cluster.nodes[0].stop().await? == 0);
        }
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test]
async fn config_check_fails_with_the_same_reason_as_the_start() -> Result<()> {
    let long = format!("sed -i 's/^data = .*/data = \"{}\"/' rookery.toml", "d".repeat(120));
    let rows = [
        ("chmod 640 master.key", "accessible to other users"),
        ("echo short > master.key", "32 raw bytes"),
        ("cp ../ca/ca.key node.key", "KeyMismatch"),
        ("echo text > ca.crt", "no certificate was found"),
        ("mkdir -m 755 data", "chmod 0700"),
        ("sed -i 's|^data = .*|data = \"no/where\"|' rookery.toml", "No such file"),
        (&long, "too long for the admin socket"),
    ];
    for (damage, reason) in rows {
        let cluster = Cluster::prepare(1, &[]).await?;
        let node = &cluster.nodes[0];
        anyhow::ensure!(node.run(&["config", "check"]).await?.code == 0);
        anyhow::ensure!(!node.data().exists(), "the check created the data folder");
        shell(&node.folder, damage).await?;
        let (check, start) = (node.run(&["config", "check"]).await?, node.run(&["start"]).await?);
        anyhow::ensure!(check.code == 9 && check.stderr.contains(reason), "{damage}: {check:?}");
        anyhow::ensure!(start.code != 0 && start.stderr.contains(reason), "{damage}: {start:?}");
    }
    // The master key is valid, but belongs to another data folder.
    let mut cluster = Cluster::start(1).await?;
    shell(&cluster.nodes[0].folder, "head -c 32 /dev/urandom > master.key").await?;
    let check = cluster.nodes[0].run(&["config", "check"]).await?;
    anyhow::ensure!(check.code == 9 && check.stderr.contains("master key"), "{check:?}");
    cluster.ready().await?;
    cluster.finish().await
}
