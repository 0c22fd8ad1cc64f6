//! Finds the values that are document IDs. An ID can have any form, so the candidates are looked up.

use std::collections::BTreeSet;

use rookery_proto::document::v1::QueryDocumentsRequest;

use super::Cell;
use crate::{contract::Calls, databases::PATIENCE, limits};

/// Returns the content of a JSON string that could be an ID; otherwise an empty string.
pub(super) fn candidate(json: &str) -> String {
    if !json.starts_with('"') || json.len() > limits::DOCUMENT_ID_BYTES_MAX + 2 {
        return String::new();
    }
    let text: String = serde_json::from_str(json).unwrap_or_default();
    if text.contains('/') || !text.contains(' ') { text } else { String::new() }
}

/// Clears the IDs of documents that do not exist. If the lookup fails, the page has no links.
pub(super) async fn keep_existing(calls: &Calls, database: &str, cells: Vec<&mut Cell>) {
    let existing: BTreeSet<String> = match lookup(database, &cells) {
        Some(request) => {
            let rows = super::all_rows(calls, request, PATIENCE).await.unwrap_or_default();
            rows.into_iter().map(|row| row.id).collect()
        }
        None => BTreeSet::new(),
    };
    for cell in cells {
        if !existing.contains(&cell.id) {
            cell.id.clear();
        }
    }
}

fn lookup(database: &str, cells: &[&mut Cell]) -> Option<QueryDocumentsRequest> {
    let ids: BTreeSet<&str> = cells.iter().map(|cell| cell.id.as_str()).collect();
    let mut ids: Vec<&str> = ids.into_iter().filter(|id| !id.is_empty()).collect();
    // If there are too many, those with a slash are the most likely IDs.
    ids.sort_by_key(|id| !id.contains('/'));
    ids.truncate(limits::STUDIO_LINKED_IDS_MAX);
    (!ids.is_empty()).then(|| QueryDocumentsRequest {
        database: database.to_owned(),
        query: "from @all_docs where id() in $ids select id()".to_owned(),
        parameters: serde_json::json!({ "ids": ids }).to_string().into_bytes(),
        ..QueryDocumentsRequest::default()
    })
}
