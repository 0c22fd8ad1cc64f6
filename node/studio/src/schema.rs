//! The names that the query and index pages suggest: collections, and the fields of sampled documents.

use std::collections::BTreeSet;

use axum::{extract::Query, http::header, response::IntoResponse as _};
use rookery_proto::{
    database::v1::{CollectionStatistics, GetDatabaseStatisticsRequest},
    document::v1::ListDocumentsRequest,
};
use serde::Deserialize;
use serde_json::Value;
use tonic::Request;

use super::{
    answer::{Answer, ErrorPage},
    contract::Calls,
    databases::PATIENCE,
    visit::Visit,
};
use crate::limits;

/// The words that need backticks when they are used as names.
pub(crate) const RESERVED: &str = "from where group order select include limit offset as and or not in all between asc ascending \
                            desc descending true false null";

/// Returns the first collections of a database. Errors yield an empty list, because pages work without suggestions.
pub(crate) async fn collections(calls: &Calls, database: &str) -> Vec<CollectionStatistics> {
    let mut request = Request::new(GetDatabaseStatisticsRequest {
        name: database.to_owned(),
        page_size: limits::STUDIO_SUGGESTED_NAMES_MAX,
        ..GetDatabaseStatisticsRequest::default()
    });
    request.set_timeout(PATIENCE);
    let response = calls.databases().get_database_statistics(request).await;
    let mut collections = response.map(|it| it.into_inner().collections).unwrap_or_default();
    collections.retain(|collection| !collection.name.is_empty());
    collections
}

/// Selects a collection, or all documents.
#[derive(Deserialize)]
pub(crate) struct Source {
    db: String,
    #[serde(default)]
    collection: String,
}

/// `GET /studio/query/fields`: the paths in the first documents of a collection, as a JSON array.
pub(crate) async fn fields(visit: Visit, Query(source): Query<Source>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ListDocumentsRequest {
        database: source.db,
        collection: source.collection,
        page_size: limits::STUDIO_SAMPLED_DOCUMENTS_MAX,
        ..ListDocumentsRequest::default()
    };
    let sample = calls.documents().list_documents(request).await.map_err(ErrorPage::on(&frame))?;
    let mut paths = BTreeSet::new();
    let mut bytes_left = limits::STUDIO_SAMPLED_BYTES_MAX;
    for document in sample.into_inner().documents {
        if let Some(left) = bytes_left.checked_sub(document.json.len()) {
            bytes_left = left;
            add_paths(&serde_json::from_slice(&document.json).unwrap_or_default(), "", &mut paths);
        }
    }
    let body = Value::from_iter(paths).to_string();
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Adds `path` and the paths below it. The length limit also bounds the recursion.
fn add_paths(value: &Value, path: &str, paths: &mut BTreeSet<String>) {
    if path.len() > limits::INDEX_PATH_BYTES_MAX
        || paths.len() >= limits::STUDIO_SUGGESTED_FIELDS_MAX
    {
        return;
    }
    if let Value::Array(elements) = value {
        let path = format!("{path}[]");
        return elements.iter().for_each(|element| add_paths(element, &path, paths));
    }
    let dot = if path.is_empty() { "" } else { "." };
    if !path.is_empty() {
        paths.insert(path.to_owned());
    }
    for (name, member) in value.as_object().into_iter().flatten() {
        add_paths(member, &format!("{path}{dot}{}", quote(name)), paths);
    }
}

/// Writes a name as it must appear in a query.
pub(crate) fn quote(name: &str) -> String {
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_plain = name.starts_with(is_letter)
        && name.chars().all(|c| is_letter(c) || c.is_ascii_digit())
        && !RESERVED.split(' ').any(|word| word.eq_ignore_ascii_case(name));
    if is_plain { name.to_owned() } else { format!("`{}`", name.replace('`', "``")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_use_the_query_syntax() {
        let document =
            serde_json::json!({ "Order": { "a`b": 1 }, "l": [{ "é1": 1 }, { "1": [2] }] });
        let mut paths = BTreeSet::new();
        add_paths(&document, "", &mut paths);
        let expected = ["`Order`", "`Order`.`a``b`", "l[]", "l[].`1`[]", "l[].é1"];
        assert_eq!(Vec::from_iter(paths), expected);
    }
}
