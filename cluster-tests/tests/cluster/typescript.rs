//! The TypeScript library: its unit tests, its guide, and what the conformance suite does not cover.

use anyhow::{Context as _, Result};
use cluster_tests::cluster::Cluster;
use tokio::process::Command;

async fn run(arguments: &[&str]) -> Result<()> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/typescript/run");
    let output =
        Command::new(script).args(arguments).kill_on_drop(true).output().await.context(script)?;
    anyhow::ensure!(
        output.status.success(),
        "run {} ended with {}\n{}{}",
        arguments.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[tokio::test]
async fn installed_package_passes_its_tests_and_runs_its_guide() -> Result<()> {
    run(&["prepare"]).await?;
    run(&["unit"]).await?;
    let cluster = Cluster::start(1).await?;
    run(&["cluster", &cluster.package.display().to_string()]).await?;
    cluster.finish().await
}
