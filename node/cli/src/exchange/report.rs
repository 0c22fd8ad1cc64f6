//! Shows what an import has left out.

use rookery_client::proto::exchange::v1::ImportDatabaseResponse;
use serde_json::{Value, json};

use super::{ordinary::with_layout, with_counts};
use crate::{Row, message, output::printable};

/// Prints the invalid documents and the warnings, and the omissions unless the result has them.
pub(super) fn print(totals: &ImportDatabaseResponse, is_for_humans: bool) {
    for problem in &totals.problems {
        message(&printable(&format!("skipped: {problem}")));
    }
    if is_for_humans {
        for same in totals.omissions.chunk_by(|a, b| a.kind == b.kind && a.reason == b.reason) {
            let ids = Vec::from_iter(same.iter().map(|it| format!("\"{}\"", it.id))).join(", ");
            message(&printable(&format!("skipped ({}): {ids}: {}", same[0].kind, same[0].reason)));
        }
    }
    for warning in &totals.warnings {
        message(&printable(&format!("warning: {warning}")));
    }
}

/// Adds the counts of an import to its result.
pub(super) fn add_to(row: Row, totals: &ImportDatabaseResponse, is_for_humans: bool) -> Row {
    let row = with_counts(with_layout(row, totals.layout.clone()), totals.imported)
        .with("revisions", totals.imported.unwrap_or_default().revisions)
        .with("truncated", totals.truncated)
        .with("skipped", totals.skipped.clone().into_iter().collect::<Value>());
    if is_for_humans {
        return row;
    }
    let omissions = totals.omissions.iter();
    let omissions = omissions.map(|it| json!({"kind": it.kind, "id": it.id, "reason": it.reason}));
    row.with("omissions", omissions.collect::<Value>()).with("warnings", totals.warnings.clone())
}
