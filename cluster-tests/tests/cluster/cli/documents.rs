//! Runs the commands of the tour and of the guides to documents, nodes and keys, exactly as documented.
//!
//! The test runs every fenced block that contains a line starting with `rookery`, line by line and in order. Each line
//! must succeed. The test also does what a reader would do: it starts the nodes, confirms prompts, and enters codes.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use cluster_tests::{authenticator, binary, cluster::Cluster};

use super::{desk, shell};

/// Runs all commands and returns the ones that failed.
pub(super) async fn check(cluster: &mut Cluster) -> Result<Vec<String>> {
    let folder = desk(cluster, "readme")?;
    let mut reader = Reader::default();
    let mut problems = Vec::new();
    // The tour uses the context of `rookery dev`. The setup of a real cluster starts without one.
    problems.extend(reader.run(&folder, "rookery context import admin.zip --name dev").await?);
    for line in blocks("docs/getting-started.md")?.concat() {
        problems.extend(reader.run(&folder, &line).await?);
    }
    for line in blocks("docs/nodes.md")?.concat() {
        if line.starts_with("rookery init --out") {
            fs::remove_dir_all(folder.join("config"))?;
        }
        if line.starts_with("rookery start") {
            // The nodes are already running, but not at the addresses used in the documentation.
            fs::copy(&cluster.package, folder.join("pki/admin/admin.zip"))?;
            continue;
        }
        if line.starts_with("rookery join") {
            continue; // The documented address is only an example. The `membership` tests cover joining.
        }
        problems.extend(reader.run(&folder, &line).await?);
    }
    for line in blocks("docs/documents.md")?.concat() {
        problems.extend(reader.run(&folder, &line).await?);
    }
    for line in blocks("docs/databases.md")?.concat() {
        problems.extend(reader.run(&folder, &line).await?);
    }
    let mut administration = blocks("docs/keys.md")?;
    administration.extend(blocks("docs/second-factors.md")?);
    administration.extend(blocks("docs/health.md")?);
    for (number, block) in administration.iter().enumerate() {
        problems.extend(operations(cluster, number, block).await?);
    }
    Ok(problems)
}

/// Runs a block as a new administrator, in the folder of the last node.
async fn operations(cluster: &mut Cluster, number: usize, block: &[String]) -> Result<Vec<String>> {
    let desk = desk(cluster, &format!("operations-{number}"))?;
    let name = format!("reader-{number}");
    let generate = format!(
        "rookery --context-file admin.zip cert generate {name} --clearance cluster-admin --out {name}.zip"
    );
    let made = shell(&desk, &generate).await?;
    anyhow::ensure!(made.code == 0, "{made:?}");
    let last = cluster.nodes.len() - 1;
    let folder = cluster.nodes[last].folder.clone();
    // Delete the CLI contexts saved by the previous block.
    let contexts = folder.join("config");
    if contexts.exists() {
        fs::remove_dir_all(&contexts)?;
    }
    let import = format!("rookery context import {}/{name}.zip", desk.display());
    let mut reader = Reader::default();
    let mut problems = Vec::from_iter(reader.run(&folder, &import).await?);
    for line in block {
        if line.starts_with("rookery recover ") && cluster.nodes[last].running() {
            cluster.nodes[last].stop().await?;
        }
        problems.extend(reader.run(&folder, line).await?);
    }
    if !cluster.nodes[last].running() {
        // The documented commands have changed the node's master key.
        fs::rename(folder.join("new.key"), folder.join("master.key"))?;
        cluster.nodes[last].start()?;
        cluster.ready().await?;
    }
    Ok(problems)
}

/// Returns the lines of each fenced block that contains `rookery` commands.
pub(super) fn blocks(file: &str) -> Result<Vec<Vec<String>>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("the repository")?;
    let text = fs::read_to_string(root.join(file)).with_context(|| file.to_owned())?;
    let fenced = text.split("\n```").skip(1).step_by(2);
    let lines = fenced.map(|block| {
        let lines = block.lines().skip(1); // The first line is the language.
        lines.filter(|line| !line.trim().is_empty()).map(str::to_owned).collect::<Vec<_>>()
    });
    let blocks: Vec<_> =
        lines.filter(|block| block.iter().any(|line| line.starts_with("rookery "))).collect();
    anyhow::ensure!(!blocks.is_empty(), "{file} has no commands");
    Ok(blocks)
}

/// Provides the recovery key through the environment, so that the command does not ask for it.
const RECOVERY_KEY: &str = "export ROOKERY_RECOVERY_KEY_FILE=recovery.key";

/// A user at a terminal, who remembers output that is shown only once and answers prompts.
#[derive(Default)]
struct Reader {
    /// Second-factor secret.
    secret: String,
    codes: i64,
}

impl Reader {
    /// Runs a line, and returns a description of the problem if it fails.
    async fn run(&mut self, folder: &Path, line: &str) -> Result<Option<String>> {
        let line = match line {
            _ if line.contains("123456") => line.replace("123456", &self.code()?),
            _ if line.contains(" --recovery ") => format!("{RECOVERY_KEY}; {line}"),
            _ => line.to_owned(),
        };
        let mut output = shell(folder, &line).await?;
        let command = line.split(" #").next().unwrap_or_default().trim_end();
        if output.stderr.contains("confirmation requires a terminal") {
            output = shell(folder, &format!("{command} --yes")).await?;
        } else if output.stderr.contains("cannot prompt for a code without a terminal") {
            let code = self.code()?;
            output = shell(folder, &format!("echo {code} | {command} --code-stdin")).await?;
        }
        self.remember(folder, &output)?;
        Ok((output.code != 0).then(|| format!("`{line}` of a document failed: {output:?}")))
    }

    fn remember(&mut self, folder: &Path, output: &binary::Output) -> Result<()> {
        for line in output.stdout.lines() {
            match line.split_once(' ').map(|(field, value)| (field, value.trim())) {
                Some(("secret", secret)) => secret.clone_into(&mut self.secret),
                Some(("recovery_key", key)) => fs::write(folder.join("recovery.key"), key)?,
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    /// Returns an unused one-time code. Nodes also accept the code for the next time step.
    fn code(&mut self) -> Result<String> {
        self.codes += 1;
        authenticator::code(&self.secret, self.codes - 1)
    }
}
