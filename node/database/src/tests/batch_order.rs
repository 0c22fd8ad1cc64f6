//! Tests the batches of an import that are sent before the previous one has its result.

use rookery_proto::{
    document::v1::OnExisting,
    log::v1::{BulkBatch, Command, DatabaseCommand, PreviousBatch, command, database_command},
};
use rookery_state::results::{
    content_hash,
    testing::{refused, request_id},
};

use super::{Database, put_write};

fn batch(id: &str) -> BulkBatch {
    let writes = vec![put_write(id, "", "{}")];
    BulkBatch { writes, on_existing: OnExisting::Fail.into(), after: None }
}

/// Returns the entry that creates `id`. `after` has the request and the document of the previous batch.
fn entry(request: u64, id: &str, after: Option<(u64, &str)>) -> Command {
    let after = after.map(|(request, id)| PreviousBatch {
        request_id: request_id(request),
        content_hash: content_hash(&batch(id)).to_vec(),
    });
    let body = database_command::Command::BulkBatch(BulkBatch { after, ..batch(id) });
    let body = DatabaseCommand { writes: Vec::new(), command: Some(body) };
    Command {
        command: Some(command::Command::Database(body)),
        ..super::command(request, 1, Vec::new())
    }
}

#[test]
fn a_batch_is_applied_only_after_the_previous_one() {
    let mut database = Database::default();
    let second = entry(2, "b", Some((1, "a")));
    let other_author = Command { author: vec![2; 32], ..second.clone() };
    for (what, entry, expected) in [
        ("too early", second.clone(), Some("CONCURRENCY")),
        ("the first", entry(1, "a", None), None),
        ("after another file", entry(2, "b", Some((1, "x"))), Some("CONCURRENCY")),
        ("after another author", other_author, Some("CONCURRENCY")),
        ("in order", second, None),
        ("repeated without the field", entry(2, "b", None), None),
        ("an existing document", entry(3, "a", Some((2, "b"))), Some("CONCURRENCY")),
        ("after a refusal", entry(4, "c", Some((3, "a"))), Some("CONCURRENCY")),
    ] {
        let applied = database.apply(&entry);
        assert_eq!(refused(&applied).map(|(reason, _)| reason), expected, "{what}");
    }
    assert!(database.get("b").is_some() && database.get("c").is_none());
}
