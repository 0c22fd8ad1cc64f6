//! Data folders and backups of released versions stay readable (ADR 70). The scripts are in `cluster-tests/upgrades`.

use std::path::Path;

use anyhow::{Context as _, Result};
use tokio::process::Command;

/// Runs one part of `check_samples.py` with the binary under test.
async fn check(part: &str) -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrades/check_samples.py");
    let mut command = Command::new("python3");
    command.arg("-B").arg(script).arg(cluster_tests::binary::path()?).arg(part);
    let output = command.kill_on_drop(true).output().await.context("running python3")?;
    anyhow::ensure!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[tokio::test]
async fn data_folders_of_released_versions_keep_their_content() -> Result<()> {
    check("folder").await
}

#[tokio::test]
async fn backups_of_released_versions_are_restored() -> Result<()> {
    check("backups").await
}
