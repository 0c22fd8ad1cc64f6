//! The command line against one running cluster: every command, the commands in the documentation, and longer sessions.
//!
//! Sessions are golden files with the input, the output, and the exit code:
//!
//! ```text
//! # a comment
//! $ rookery doc get sales nothing        input; run by sh in a folder that contains admin.zip
//! there is …                             standard output
//! 2> error: …                            standard error
//! [exit 5]                               exit code, unless 0
//! ```
//!
//! Values that differ between runs are masked: thumbprints, UUIDs, times, addresses, log indexes. `UPDATE_EXPECT=1`
//! updates the golden files.

mod backups;
mod clearances;
mod commands;
mod console;
mod dev;
mod documents;
mod feeds;
mod guide;
mod queries;
mod ravendb;
mod recovery;
mod snmp;
mod sql;
mod terminal;
mod transfers;

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use cluster_tests::{binary, cluster::Cluster, golden, scenario::Runner, scenarios};
use tokio::process::Command;

const COMMAND_LIMIT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn command_line_matches_the_session_scripts() -> Result<()> {
    let (mut cluster, _) = Cluster::start_with_folder(3, "nightly").await?;
    // Nodes log a warning when a local administration command is used.
    cluster.expect_in_logs("over the admin socket");
    let runner = Runner::in_order();
    for name in ["first-steps", "certificates", "documents", "cluster", "writes", "history"] {
        runner.run(name, check_session(&cluster, name)).await;
    }
    scenarios!(runner, [every_command_runs(&mut cluster), documented_commands_run(&mut cluster)]);
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}

async fn check_session(cluster: &Cluster, name: &str) -> Result<()> {
    let folder = desk(cluster, name)?;
    let file = format!("sessions/{name}.session");
    let script = std::fs::read_to_string(golden::path(&file))?;
    golden::check(&file, &play(cluster, &folder, &script).await?);
    Ok(())
}

async fn every_command_runs(cluster: &mut Cluster) -> Result<()> {
    let problems = commands::check(cluster).await?;
    anyhow::ensure!(problems.is_empty(), "{}", problems.join("\n\n"));
    cluster.same_state().await.map(drop)
}

async fn documented_commands_run(cluster: &mut Cluster) -> Result<()> {
    let problems = documents::check(cluster).await?;
    anyhow::ensure!(problems.is_empty(), "{}", problems.join("\n\n"));
    Ok(())
}

/// Creates a working folder that contains the administrator's package.
fn desk(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let folder = cluster.folder().join(name);
    std::fs::create_dir(&folder)?;
    std::fs::copy(&cluster.package, folder.join("admin.zip"))?;
    Ok(folder)
}

/// Runs each command of a script, and returns the script with the current output.
async fn play(cluster: &Cluster, folder: &Path, script: &str) -> Result<String> {
    let mut played = String::new();
    for line in script.lines() {
        if line.starts_with('#') || (line.is_empty() && !played.ends_with("\n\n")) {
            writeln!(played, "{line}")?;
        }
        let Some(command) = line.strip_prefix("$ ") else { continue };
        writeln!(played, "{line}")?;
        let binary::Output { code, stdout, stderr } = shell(folder, command).await?;
        for line in mask(cluster, folder, &stdout).lines() {
            writeln!(played, "{}", mask_positions(&revisionless(line.trim_end())))?;
        }
        for line in mask(cluster, folder, &stderr).lines() {
            writeln!(played, "{}", format!("2> {line}").trim_end())?;
        }
        if code != 0 {
            writeln!(played, "[exit {code}]")?;
        }
    }
    Ok(played)
}

/// Runs a command line in a folder. The CLI saves its contexts in the same folder.
async fn shell(folder: &Path, line: &str) -> Result<binary::Output> {
    let output = tokio::time::timeout(COMMAND_LIMIT, shell_command(folder, line)?.output())
        .await
        .with_context(|| format!("{line:?} did not end"))??;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(binary::Output {
        code: output.status.code().unwrap_or(-1),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    })
}

fn shell_command(folder: &Path, line: &str) -> Result<Command> {
    let binary = binary::path()?;
    let bin = binary.parent().context("the binary has no parent folder")?;
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
    // Define `rookery` as a shell function, because the binary under test may have a different name.
    let function = format!("rookery() {{ '{}' \"$@\"; }}\n{line}", binary.display());
    let mut command = Command::new("sh");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ROOKERY_") {
            command.env_remove(name);
        }
    }
    command
        .args(["-c", &function])
        .current_dir(folder)
        .env("PATH", path)
        .env("ROOKERY_CONFIG", folder.join("config"))
        .env("NO_COLOR", "1")
        .env("LC_ALL", "C.UTF-8")
        .env("COLUMNS", "200")
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true);
    Ok(command)
}

/// Substitutes placeholders for values that differ between runs.
fn mask(cluster: &Cluster, folder: &Path, text: &str) -> String {
    let mut text = text.replace(&folder.display().to_string(), "[folder]");
    for node in &cluster.nodes {
        for (address, kind) in [
            (node.addresses.client, "client"),
            (node.addresses.peer, "peer"),
            (node.addresses.ops, "ops"),
        ] {
            text = text.replace(&address.to_string(), &format!("[{}:{kind}]", node.name));
        }
    }
    let mut masked = String::new();
    let mut word = String::new();
    for c in text.chars().chain(['\n']) {
        if c.is_ascii_alphanumeric() || matches!(c, '-' | ':' | '.' | '+' | '_') {
            word.push(c);
            continue;
        }
        masked.push_str(&masked_word(&word));
        masked.push(c);
        word.clear();
    }
    masked.truncate(masked.len() - 1);
    masked
}

/// Masks log indexes and sizes that include them, because they depend on elections.
fn revisionless(line: &str) -> String {
    for field in ["revision ", "applied_index ", "results_size "] {
        match line.split_once(field) {
            Some((name, _)) if !name.contains(' ') => return format!("{name}{field}[index]"),
            Some(_) | None => {}
        }
    }
    line.to_owned()
}

/// Masks the fields of a JSON line that contain a log position.
fn mask_positions(line: &str) -> String {
    let mut line = line.to_owned();
    for field in ["etag", "cursor", "index", "revision"] {
        let key = format!("\"{field}\":");
        let Some((before, rest)) = line.split_once(&key) else { continue };
        let (value, after) = rest.split_at(rest.find([',', '}']).unwrap_or(rest.len()));
        if value != "\"\"" {
            line = format!("{before}{key}[{field}]{after}");
        }
    }
    line
}

fn masked_word(word: &str) -> String {
    let bare = word.trim_end_matches(['.', ':']);
    let hex = bare.bytes().all(|b| b.is_ascii_hexdigit());
    let dashes = bare.bytes().filter(|b| *b == b'-').count();
    let year = bare.get(..3).is_some_and(|start| start == "202" || start == "203");
    let kind = match bare.len() {
        64 if hex => "[thumbprint]",
        40 if hex => "[sha1]",
        32 if hex => "[hex]",
        12 if hex => "[short]",
        36 if dashes == 4 => "[uuid]",
        16.. if year && bare.contains('T') && dashes >= 2 => "[time]",
        _ => return word.to_owned(),
    };
    format!("{kind}{}", &word[bare.len()..])
}
