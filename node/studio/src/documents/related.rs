//! Finds the documents whose IDs are values of a document. Values are looked up, so that `and/or` does not become a link.

use std::collections::BTreeSet;

use rookery_base::names::DocumentId;
use rookery_proto::document::v1::{Document, GetDocumentsRequest};

use super::layout;
use crate::{contract::Calls, limits};

/// Returns the IDs of the related documents. Errors yield an empty list, because the page works without links.
pub(super) async fn ids(calls: &Calls, database: &str, document: &Document) -> Vec<String> {
    if document.json.len() > limits::STUDIO_EDITED_BYTES_MAX {
        return Vec::new();
    }
    let mut ids = candidates(&String::from_utf8_lossy(&document.json));
    ids.retain(|id| *id != document.id);
    if ids.is_empty() {
        return ids;
    }
    let request = GetDocumentsRequest { database: database.to_owned(), ids, stale_ok: false };
    let response = calls.documents().get_documents(request).await;
    let found = response.map(|it| it.into_inner().documents).unwrap_or_default();
    found.into_iter().map(|it| it.id).collect()
}

/// Returns the distinct values that could be IDs. Those with a slash come first, because they are the most likely.
fn candidates(json: &str) -> Vec<String> {
    let mut values: Vec<String> = layout::string_values(json).filter(|it| may_be_id(it)).collect();
    values.sort_by_key(|value| !value.contains('/'));
    let mut seen = BTreeSet::new();
    let distinct = values.into_iter().filter(|value| seen.insert(value.clone()));
    distinct.take(limits::STUDIO_RELATED_IDS_MAX).collect()
}

/// Excludes sentences, and the values that would make the whole lookup fail as malformed.
fn may_be_id(value: &str) -> bool {
    (value.contains('/') || !value.contains(' ')) && DocumentId::parse(value).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_distinct_values_and_their_number_is_bounded() {
        let json =
            r#"{"a/0":"x","b":["a\/1",{"c":"a/1"},1e999,"","two words","\u0000"],"d":"a/b c"}"#;
        assert_eq!(candidates(json), ["a/1", "a/b c", "x"]);
        let many: Vec<String> = (0..500).map(|number| format!("a/{number}")).collect();
        let found = candidates(&serde_json::to_string(&many).unwrap());
        assert_eq!(found, many[..limits::STUDIO_RELATED_IDS_MAX]);
    }
}
