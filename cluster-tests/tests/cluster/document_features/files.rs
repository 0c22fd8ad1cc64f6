//! Attachments and bulk inserts. They share one cluster, and the scenarios that stop nodes come last.

mod attachments;
mod bulk;

use std::process::Stdio;

use anyhow::Result;
use cluster_tests::{binary, cluster::Cluster, scenario::Runner, scenarios};
use rookery_proto::database::v1::*;
use tokio::process::Command;

use super::fixture::Database;

#[tokio::test(flavor = "multi_thread")]
async fn attachments_and_bulk_inserts_survive_failures() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let (files, loads) =
        tokio::try_join!(Database::create(&cluster, "files"), Database::create(&cluster, "loads"))?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            attachments::revert_restores_the_old_file(&files),
            attachments::bad_uploads_change_nothing(&files),
            attachments::ranges_and_retries(&files),
            attachments::abandoned_attempt_keeps_the_chunks_of_its_retry(&files),
            bulk::batches_are_answered_in_order_and_applied_once(&loads),
            bulk::load_resumes_after_the_limit_is_raised(&loads),
            bulk::only_unsent_lines_may_be_edited(&loads),
            bulk::expensive_batches_are_split_and_applied_once(&loads),
            bulk::lost_access_ends_the_stream(&loads),
            attachments::killed_upload_is_invisible(&mut cluster, &files),
            bulk::killed_load_resumes_exactly(&mut cluster, &loads),
            bulk::load_waits_for_a_quorum(&mut cluster, &loads),
        ]
    );
    runner.finish()?;
    cluster.same_state().await?;
    cluster.finish().await
}

/// Prepares a command that may use any node. Arguments are separated by spaces.
fn command(cluster: &Cluster, line: &str) -> Result<Command> {
    let mut command = binary::command()?;
    command.args(line.split(' ')).env("ROOKERY_CONTEXT_FILE", &cluster.package);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}

async fn statistics(db: &Database) -> Result<GetDatabaseStatisticsResponse> {
    let request = GetDatabaseStatisticsRequest { name: db.name.clone(), ..Default::default() };
    Ok(db.client.get_database_statistics(request).await?)
}
