//! Indexes: their state and progress, their definitions, and the actions on them.
//!
//! | file | content |
//! | --- | --- |
//! | [`show`] | the list, and the page of one index |
//! | [`edit`] | the form that creates or changes a definition |
//! | [`actions`] | stop, start, disable, enable, reset, delete |

mod actions;
mod edit;
mod show;

use axum::{Router, routing::get};
use rookery_proto::index::v1::{
    Index, IndexDefinition, IndexField, IndexState, ListIndexesRequest,
};
use serde::Deserialize;
use tonic::Status;

use super::{
    contract::{Calls, Contract},
    words,
};

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/indexes", get(show::list))
        .route("/studio/indexes/create", get(edit::create_form))
        .route("/studio/index", get(show::details))
        .route("/studio/index/edit", get(edit::form).post(edit::submit))
        .route("/studio/index/action", get(actions::confirm).post(actions::submit))
}

/// Returns the path of an index's page, or of the list if `name` is empty.
pub(crate) fn path(database: &str, name: &str) -> String {
    let page = if name.is_empty() { "/studio/indexes" } else { "/studio/index" };
    format!("{page}{}", words::query(&[("db", database), ("name", name)]))
}

/// Returns the path of the form for a new index. A non-empty JSON `definition` pre-fills the form.
pub(crate) fn create_path(database: &str, definition: &str) -> String {
    let query = words::query(&[("db", database), ("definition", definition)]);
    format!("/studio/indexes/create{query}")
}

/// The URL parameters of the index pages.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    db: String,
    name: String,
    definition: String,
    /// Skips counting the entries. The script sets it when it polls for progress.
    poll: bool,
}

/// Returns all indexes, without counting their entries.
async fn load_all(calls: &Calls, database: &str) -> Result<Vec<Index>, Status> {
    let request = ListIndexesRequest { database: database.to_owned(), ..Default::default() };
    Ok(calls.indexes().list_indexes(request).await?.into_inner().indexes)
}

/// Returns the index that commands on this name apply to: the replacement, if there is one.
async fn load_latest(calls: &Calls, database: &str, name: &str) -> Result<Index, Status> {
    let mut indexes = load_all(calls, database).await?.into_iter();
    let latest = indexes.rfind(|it| name_of(it) == name && it.state() != IndexState::Removing);
    latest.ok_or_else(not_found)
}

fn not_found() -> Status {
    Status::not_found("This index does not exist. It may have been deleted.")
}

fn name_of(index: &Index) -> &str {
    index.definition.as_ref().map_or("", |definition| &definition.name)
}

/// An index definition that can be read from the JSON in a query summary.
#[derive(Default, Clone, Deserialize)]
#[serde(default)]
pub(crate) struct Definition {
    pub name: String,
    pub collection: String,
    fields: Vec<Field>,
    group_by: Vec<String>,
    sum: Vec<String>,
    unique: bool,
}

#[derive(Default, Clone, Deserialize)]
#[serde(default)]
struct Field {
    path: String,
    text: bool,
}

impl Definition {
    fn of(index: &Index) -> Self {
        let IndexDefinition { name, collection, fields, group_by, sum, unique } =
            index.definition.clone().unwrap_or_default();
        let fields = fields.into_iter().map(|IndexField { path, text }| Field { path, text });
        Self { name, collection, fields: fields.collect(), group_by, sum, unique }
    }

    fn message(&self) -> IndexDefinition {
        let Self { name, collection, fields, group_by, sum, unique } = self.clone();
        let fields = fields.into_iter().map(|Field { path, text }| IndexField { path, text });
        IndexDefinition { name, collection, fields: fields.collect(), group_by, sum, unique }
    }

    /// Describes the fields, or the keys and sums, in one line.
    pub(crate) fn outline(&self) -> String {
        let fields = self.fields.iter().map(|Field { path, text }| match text {
            true => format!("{path} (full text)"),
            false => path.clone(),
        });
        let sums = self.sum.iter().map(|path| format!("sum({path})"));
        let parts: Vec<String> = fields.chain(self.group_by.iter().cloned()).chain(sums).collect();
        let prefix = if self.group_by.is_empty() { "" } else { "group by " };
        format!("{prefix}{}", parts.join(", "))
    }
}
