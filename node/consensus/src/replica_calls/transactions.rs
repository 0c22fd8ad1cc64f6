//! Summarizes the newest entries of a database's log.

use prost::Message as _;
use rookery_base::names::NodeId;
use rookery_cluster::Registry;
use rookery_proto::{
    database::v1::Transaction,
    log::v1::{Command, DatabaseCommand, applied, command, database_command, entry},
};
use rookery_raft::log_store;
use rookery_state::{
    results,
    storage::{Read, Space},
};

use crate::{Error, limits};

macro_rules! kind {
    ($($variant:ident $message:ident;)*) => {
        fn kind(command: &DatabaseCommand) -> &'static str {
            match &command.command {
                None => "Write",
                $(Some(database_command::Command::$variant(_)) => stringify!($variant),)*
            }
        }
    };
}

rookery_proto::database_commands!(kind);

/// Returns up to `limit` commands, from the index `newest` backwards.
pub(super) fn list(
    read: &dyn Read,
    space: Space,
    newest: u64,
    limit: usize,
    registry: &Registry,
) -> Result<Vec<Transaction>, Error> {
    let (mut transactions, mut total_bytes) = (Vec::new(), 0);
    for index in (0..=newest).rev() {
        if transactions.len() >= limit.min(limits::PAGE_SIZE_MAX)
            || total_bytes >= limits::INSPECTION_BYTES_MAX
        {
            break;
        }
        let stored = log_store::stored_entry(read, space.group, index);
        let Some(stored) = stored.map_err(|error| Error::Stopped(error.to_string()))? else {
            break;
        };
        let Some(entry::Payload::Command(bytes)) = stored.payload else { continue };
        total_bytes += bytes.len();
        let envelope = Command::decode(&*bytes)
            .map_err(|error| results::Error::corrupt("log entry", error))?;
        let Some(command::Command::Database(body)) = &envelope.command else { continue };
        let result = results::stored_result(read, space, &envelope.request_id)?;
        let node = registry.node_or_removed(NodeId(envelope.origin_node_id));
        transactions.push(Transaction {
            index,
            at_unix_ms: envelope.at_unix_ms,
            author: hex::encode(&envelope.author),
            node: node.map(|node| node.name.clone()).unwrap_or_default(),
            kind: kind(body).to_owned(),
            writes: u32::try_from(write_count(body)).unwrap_or(u32::MAX),
            bytes: bytes.len() as u64,
            // The message of a refusal may quote a document, so only its reason is shown.
            refusal: result.filter(|it| it.index == index).map(|it| match it.outcome {
                Some(applied::Outcome::Refusal(refusal)) => refusal.reason,
                _ => String::new(),
            }),
        });
    }
    Ok(transactions)
}

fn write_count(command: &DatabaseCommand) -> usize {
    use database_command::Command as Kind;
    match &command.command {
        Some(Kind::BulkBatch(batch)) => batch.writes.len(),
        Some(Kind::StepOperation(step)) => step.writes.len() + step.matches.len(),
        _ => command.writes.len(),
    }
}
