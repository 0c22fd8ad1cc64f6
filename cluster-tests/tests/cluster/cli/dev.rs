//! `rookery dev` survives the loss of a node.

use std::{path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{binary, wait::eventually};
use rustix::process::{Pid, Signal, kill_process};

use super::{COMMAND_LIMIT, shell, shell_command};

#[tokio::test]
async fn playground_keeps_running_without_a_node_and_restarts_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let line =
        format!("exec '{}' dev --data data -o jsonl > out 2> err", binary::path()?.display());
    let mut command = shell_command(folder.path(), &line)?;
    // Killing the playground would leave its nodes running, so it is always stopped with a signal.
    let mut playground = command.stdout(Stdio::null()).spawn()?;
    let pid = playground.id().context("no PID")?.into();
    let outcome = lose_and_restart_a_node(folder.path(), pid).await;
    signal(pid, Signal::INT)?;
    let status = tokio::time::timeout(COMMAND_LIMIT, playground.wait()).await??;
    outcome?;
    ensure!(status.success(), "{status}");
    Ok(())
}

async fn lose_and_restart_a_node(folder: &Path, playground: u64) -> Result<()> {
    succeeds(folder, "grep 'cluster is ready' err && grep 'https://localhost:[0-9]*/studio' err")
        .await?;
    succeeds(folder, "test -f data/admin/admin.pfx && test -f data/admin/password.txt").await?;
    succeeds(folder, "rookery db create sales").await?;
    succeeds(folder, "rookery cluster outbound list | grep localhost").await?;
    let nodes = std::fs::read_to_string(folder.join("out"))?;
    let first: serde_json::Value = serde_json::from_str(nodes.lines().next().context("no node")?)?;
    signal(first["pid"].as_u64().context("no PID")?, Signal::KILL)?;
    succeeds(folder, &format!("grep 'Node n1 exited.*kill -USR1 {playground}' err")).await?;
    succeeds(folder, "rookery doc put sales a '{}'").await?;
    signal(playground, Signal::USR1)?;
    succeeds(folder, "rookery cluster status").await
}

async fn succeeds(folder: &Path, line: &str) -> Result<()> {
    eventually(line, COMMAND_LIMIT, async || {
        let output = shell(folder, line).await?;
        ensure!(output.code == 0, "{output:?}");
        Ok(())
    })
    .await
}

fn signal(pid: u64, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid.try_into()?).context("not a PID")?, signal)?)
}
