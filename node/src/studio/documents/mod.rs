//! Documents: listing, viewing and editing, with optimistic concurrency control.
//!
//! | file | content |
//! | --- | --- |
//! | [`pages`] | the query parameters for a list, and its links to the next and previous page |
//! | [`list`] | the table, the collections with their counts, the export of the displayed rows |
//! | [`columns`] | the columns of the table |
//! | [`show`] | one document: text, metadata, forms |
//! | [`change`] | create, change, delete; conflicts with changes by others |
//! | [`compare`] | the differences between two versions |
//! | [`layout`] | pretty-printing and minifying JSON |
//!
//! Future features: queries will replace the list filters, a document's revisions belong below its metadata, and
//! indexes belong on the database page.

pub mod change;
mod columns;
mod compare;
mod layout;
pub mod list;
mod pages;
pub mod show;

use super::contract::Contract;
use super::words;
use axum::{
    Router,
    routing::{get, post},
};

/// Returns the routes for this section.
pub fn routes() -> Router<Contract> {
    Router::new()
        .route("/studio/documents", get(list::page))
        .route("/studio/documents/create", get(show::create_form))
        .route("/studio/documents/export", get(list::export))
        .route("/studio/document", get(show::page).post(change::put))
        .route("/studio/document/download", get(show::download))
        .route("/studio/document/delete", post(change::delete))
}

/// Returns the path of a document's details page.
fn path(database: &str, id: &str) -> String {
    at("/studio/document", database, id)
}

fn at(path: &str, database: &str, id: &str) -> String {
    format!("{path}{}", words::query(&[("db", database), ("id", id)]))
}
