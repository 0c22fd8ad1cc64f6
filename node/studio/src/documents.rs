//! Documents: listing, viewing and editing, with optimistic concurrency control.
//!
//! | file | content |
//! | --- | --- |
//! | [`pages`] | the parameters of the list, its query, and its links to the next and previous page |
//! | [`list`] | the collections with their counts, the filter and the table |
//! | [`schema`], [`fields`] | the Schema page, and the statistics of its sample |
//! | [`show`] | one document: text, metadata, forms |
//! | [`related`] | the documents whose IDs are values of a document |
//! | [`change`] | create, change, delete; conflicts with changes by others |
//! | [`compare`] | the fields that differ in an edit conflict |
//! | [`version`] | the current etag, for the notice about changes by others |
//! | [`history`], [`diff`] | old versions and the lines that differ between them |
//! | [`restore`] | restoring a version, deleting a history, the list of deleted documents |
//! | [`attachments`] | the files of a document |
//! | [`counters`] | the counters of a document |
//! | [`layout`] | pretty-printing and minifying JSON |

mod attachments;
pub(crate) mod change;
mod compare;
mod counters;
mod diff;
mod fields;
mod history;
pub(crate) mod layout;
pub(crate) mod list;
mod pages;
mod related;
mod restore;
mod schema;
pub(crate) mod show;
mod version;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    routing::{get, post},
};
use serde::Deserialize;

use super::{
    contract::Contract,
    databases,
    invisible_characters::{self, Piece},
    upload,
    visit::Frame,
    words,
};
use crate::{limits, table};

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/documents", get(list::page))
        .route("/studio/documents/create", get(show::create_form))
        .route(schema::PATH, get(schema::page))
        .route("/studio/documents/preview", get(table::preview::fragment))
        .route("/studio/documents/export", post(table::selected::export))
        .route("/studio/documents/delete", post(table::selected::delete))
        .route("/studio/document", get(show::page).post(change::put))
        .route("/studio/document/download", get(show::download))
        .route("/studio/document/delete", post(change::delete))
        .route("/studio/document/version", get(version::poll))
        .route("/studio/document/history", get(history::page))
        .route("/studio/document/history/download", get(history::download))
        .route(
            "/studio/document/history/delete",
            get(restore::delete_history_form).post(restore::delete_history),
        )
        .route("/studio/document/restore", get(restore::form).post(restore::submit))
        .route("/studio/documents/deleted", get(restore::deleted))
        .route(
            upload::ATTACHMENTS_PATH,
            get(attachments::page).post(attachments::submit).layer(DefaultBodyLimit::disable()),
        )
        .route("/studio/document/attachments/download", get(attachments::download))
        .route(
            "/studio/document/attachments/delete",
            get(attachments::delete_form).post(attachments::delete),
        )
        .route("/studio/document/counters", get(counters::page).post(counters::add))
        .route(
            "/studio/document/counters/delete",
            get(counters::delete_form).post(counters::delete),
        )
}

/// Selects a document.
#[derive(Debug, Deserialize)]
pub(crate) struct DocumentQuery {
    db: String,
    id: String,
}

impl DocumentQuery {
    /// Returns the path of one of the document's pages, such as `/history`.
    fn path(&self, suffix: &str) -> String {
        self.path_with(suffix, &[])
    }

    fn path_with(&self, suffix: &str, parameters: &[(&str, &str)]) -> String {
        let document = [("db", self.db.as_str()), ("id", self.id.as_str())];
        format!("/studio/document{suffix}{}", words::query(&[&document[..], parameters].concat()))
    }

    fn attachment_path(&self, action: &str, name: &str) -> String {
        self.path_with(&format!("/attachments/{action}"), &[("name", name)])
    }

    fn list(&self) -> String {
        format!("/studio/documents{}", words::query(&[("db", &self.db)]))
    }

    fn title(&self) -> Vec<Piece> {
        invisible_characters::pieces(&self.id, limits::DOCUMENT_ID_BYTES_MAX)
    }

    fn breadcrumbs(&self, suffix: &str) -> Vec<(String, String)> {
        vec![
            (databases::path(&self.db), self.db.clone()),
            (self.list(), "Documents".to_owned()),
            (self.path(suffix), self.id.clone()),
        ]
    }

    /// Returns the hidden fields for a confirmation page.
    fn fields<const N: usize>(
        &self,
        frame: &Frame,
        extra: [(&'static str, String); N],
    ) -> Vec<(&'static str, String)> {
        let common =
            [("db", self.db.clone()), ("id", self.id.clone()), ("request_id", frame.request_id())];
        common.into_iter().chain(extra).collect()
    }
}

/// Returns the path of a document's details page.
pub(crate) fn path(database: &str, id: &str) -> String {
    format!("/studio/document{}", words::query(&[("db", database), ("id", id)]))
}
