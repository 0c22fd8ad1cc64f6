//! The Studio: the web interface for managing a cluster, on the client port of every node.
//!
//! The Studio is a client of the gRPC API. Its pages make the same calls as any other client. [`contract::Calls`]
//! passes them to the in-process gRPC router with the identity of the browser's connection, so the same handlers,
//! permission checks, limits and auditing apply. This crate has no permissions of its own: it uses neither `authz`
//! nor `consensus`.
//!
//! | file | content |
//! | --- | --- |
//! | [`contract`] | in-process calls with the connection's identity |
//! | [`visit`] | the user, their permissions and the shared page layout, or the page for users without access |
//! | [`guard`] | accepts only same-origin changes, turns every error into a page, sets the headers |
//! | [`compress`] | gzip compression, unless the compressed size could leak secrets |
//! | [`visible`] | the escaper for every `{{ … }}`: reveals characters that are hidden or change the text direction |
//! | [`log_in`], [`second_factor`] | sessions for certificates with a second factor; creating and removing one |
//! | [`answer`], [`outcome`] | pages and errors as HTTP responses; what a page says if a request failed |
//! | [`confirm`], [`prompt`], [`notice`] | the confirmation page before a change, and the notice after it |
//! | [`cookie`] | host-only cookies: the session, the notice and the selected database |
//! | [`assets`] | stylesheet, scripts and icon, embedded in the binary |
//! | [`words`] | formatting of dates, names and numbers |
//! | [`time_fields`] | times and durations in form fields |
//! | [`charts`], [`health`], [`replica_map`] | charts, problems and the picture of the cluster, for the overview |
//! | [`invisible_characters`] | document text, with invisible characters made visible |
//! | [`rights`] | the user's permissions on the server or on one database |
//! | [`schema`] | collections and fields, as suggestions |
//! | [`table`] | the table of the Documents and Query pages |
//! | [`feed`] | the live table of the Logs and Traffic pages |
//! | [`form_body`] | forms with a size limit |
//! | [`fields`] | the text fields of long forms |
//! | [`upload`], [`download`], [`slots`] | streamed files, and limits on concurrent transfers |
//! | [`areas`] | the routes and their metrics labels |
//! | [`menu`], [`selection`] | the entries of the menu; the selected database |
//! | the others | one section each: a handler reads its query or form, makes calls, and fills a template |
//!
//! **Invariant:** untrusted text reaches a page only through askama's escaping. No template marks text as safe.
//!
//! **Invariant:** pages keep no state between requests. A generated private key exists only in the response that shows it.

#![forbid(unsafe_code)]

mod answer;
mod areas;
pub mod assets;
mod audit;
mod backups;
mod certificates;
mod charts;
mod client_configuration;
mod cluster;
mod compress;
mod confirm;
mod console;
mod contract;
mod cookie;
mod databases;
mod documents;
mod download;
mod feed;
mod fields;
mod form;
mod form_body;
mod guard;
mod health;
mod indexes;
mod invisible_characters;
pub mod limits;
mod log_in;
mod logs;
mod members;
mod membership;
mod menu;
mod notice;
mod observer;
mod outcome;
mod overview;
mod prompt;
mod query;
mod refusal_page;
mod remote_build;
mod replica_map;
mod rights;
mod schema;
mod search;
mod second_factor;
mod selection;
mod settings;
mod slots;
mod table;
mod tasks;
mod time_fields;
mod traffic;
mod upload;
mod visible;
mod visit;
mod words;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    http::StatusCode,
    middleware,
    routing::{any, get, post},
};

use self::contract::Contract;
pub use self::upload::is_upload;

/// Returns the Studio routes. `contract` is the gRPC service router, including the middleware that applies to every
/// call.
pub fn router(contract: Router) -> Router {
    let contract = Contract::new(contract);
    Router::new()
        .merge(areas::routes())
        .merge(session_pages())
        .route("/studio/assets/{name}", get(assets::serve))
        .route("/studio/", any(unknown))
        .route("/studio/{*rest}", any(unknown))
        .layer(middleware::from_fn_with_state(contract.clone(), guard::guard))
        .layer(DefaultBodyLimit::max(limits::STUDIO_FORM_BYTES_MAX))
        .with_state(contract)
}

/// Returns the metrics label of a page or an asset, or `None` for a path outside the Studio.
#[must_use]
pub fn label(path: &str) -> Option<&'static str> {
    if path.starts_with("/studio/assets/") {
        return Some("studio/assets");
    }
    areas::of(path).map(|area| area.label)
}

/// Handles unknown paths.
async fn unknown() -> StatusCode {
    StatusCode::NOT_FOUND
}

fn session_pages() -> Router<Contract> {
    Router::new()
        .route(log_in::PATH, get(log_in::form).post(log_in::submit))
        .route("/studio/log-out", post(log_in::log_out))
        .route(second_factor::PATH, get(second_factor::page))
        .route("/studio/second-factor/enrol", post(second_factor::enrol))
        .route("/studio/second-factor/confirm", post(second_factor::confirm))
        .route(
            "/studio/second-factor/remove",
            get(second_factor::remove_form).post(second_factor::remove),
        )
}
