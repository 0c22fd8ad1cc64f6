//! Export and import: formats, bad input, and imports that are interrupted. All scenarios share one cluster.

mod completeness;
mod formats;
mod interruptions;
mod ordinary;

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{cluster::Cluster, scenario::Runner, scenarios};
use rookery_proto::exchange::v1::{
    ExportDatabaseRequest, exchange_service_client::ExchangeServiceClient,
};
use serde_json::Value;

use crate::document_features::fixture::Database;

const HEADER: &str = "{\"@export\":\"jsonl\",\"version\":1}\n";

#[tokio::test(flavor = "multi_thread")]
async fn databases_are_exported_and_imported() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let runner = Runner::independent();
    scenarios!(
        runner,
        concurrently [
            formats::rookery_format_keeps_everything(&cluster),
            formats::export_shows_one_log_index(&cluster),
            formats::existing_documents_follow_the_option(&cluster),
            formats::generated_dump_is_imported(&cluster),
            formats::real_dump_is_imported(&cluster),
            completeness::dumps_keep_their_meaning(&cluster),
            completeness::losses_are_reported(&cluster),
            completeness::rookery_format_carries_definitions(&cluster),
            formats::missing_content_is_uploaded_again(&cluster),
            interruptions::split_batch_is_applied_once(&cluster),
            formats::bad_files_are_refused(&cluster),
            interruptions::export_can_be_resumed(&cluster),
            ordinary::other_formats_are_imported(&cluster),
            ordinary::public_data_sets_are_imported(&cluster),
            interruptions::truncated_import_can_be_resumed(&cluster),
            interruptions::failed_import_leaves_a_prefix(&cluster),
            interruptions::operation_shows_why_an_import_ended(&cluster),
        ]
    );
    scenarios!(runner, [interruptions::import_survives_crashes(&mut cluster)]);
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}

#[tokio::test]
async fn export_waits_for_a_reader_that_pauses() -> Result<()> {
    /// Longer than the reader of any other stream may pause.
    const PAUSE: std::time::Duration = std::time::Duration::from_secs(34);
    let cluster = Cluster::start(1).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("large", 1).await?;
    // More than the buffers of the connection hold.
    let json = format!("{{\"text\":\"{}\"}}", "x".repeat(1 << 20));
    for number in 0..12 {
        admin.put("large", &format!("d/{number}"), &json).await?;
    }
    let request = ExportDatabaseRequest { database: "large".into(), ..Default::default() };
    let mut client = ExchangeServiceClient::new(admin.channel.clone());
    let mut export = client.export_database(request).await?.into_inner();
    tokio::time::sleep(PAUSE).await;
    let mut summary = None;
    while let Some(message) = export.message().await? {
        summary = message.summary;
    }
    ensure!(summary.is_some());
    cluster.finish().await
}

fn line(id: &str, json: &str) -> String {
    format!("{{\"id\":\"{id}\",\"collection\":\"C\",\"document\":{json}}}\n")
}

/// Returns the export of a database with `count` small documents.
fn jsonl(count: usize) -> String {
    let lines: String =
        (0..count).map(|at| line(&format!("d/{at:06}"), &format!("{{\"n\":{at}.0}}"))).collect();
    format!("{HEADER}{lines}{{\"@end\":true,\"documents\":{count}}}\n")
}

/// Runs a command that must succeed, and returns its output.
async fn run(database: &Database, line: &str) -> Result<String> {
    let output = database.cli(0, line.trim_end()).await?;
    ensure!(output.code == 0, "{}: `{line}`: {}", database.name, output.stderr);
    Ok(output.stdout)
}

/// Saves a file and returns the command that imports it.
fn import_command(database: &Database, file: &[u8], options: &str) -> Result<String> {
    let name = format!("{}.in", database.name);
    fs::write(database.folder.join(&name), file)?;
    Ok(format!("db import DB {name} {options}").trim_end().to_owned())
}

/// Imports a file and checks the given members of the result.
async fn import(
    database: &Database,
    file: impl AsRef<[u8]>,
    options: &str,
    expected: Value,
) -> Result<()> {
    let line = import_command(database, file.as_ref(), &format!("-o json {options}"))?;
    let result: Value = serde_json::from_str(&run(database, &line).await?)?;
    let matches = expected
        .as_object()
        .is_some_and(|it| it.iter().all(|(name, value)| result[name] == *value));
    ensure!(matches, "`{line}`: expected {expected}, got {result}");
    Ok(())
}

/// Checks that an import fails with this exit code and text.
async fn refuse(
    database: &Database,
    file: impl AsRef<[u8]>,
    options: &str,
    code: i32,
    text: &str,
) -> Result<()> {
    let output = database.cli(0, &import_command(database, file.as_ref(), options)?).await?;
    ensure!(
        output.code == code && output.stderr.contains(text),
        "expected {code} and {text:?}, got {output:?}"
    );
    Ok(())
}
