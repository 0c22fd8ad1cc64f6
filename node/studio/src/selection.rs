//! The selected database.
//!
//! | request | selected database |
//! | --- | --- |
//! | to a page of a database | the one in the URL's `db` parameter, never another one |
//! | to the menu entry of a database, without `db` | a redirect adds the database that a cluster page would select |
//! | to a page of the cluster | the first that the user may read: `db`, the cookie, the first enabled database |
//!
//! The links of the menu and the forms of a database have `db` in their URL, so each browser tab keeps its own
//! selection. All tabs share the cookie, which remembers the last selection.
//!
//! **Invariant:** the cookie never decides which database a form changes. Each form names its database in a field or
//! in its URL.

use axum::{
    extract::Query,
    http::{Method, StatusCode, Uri, header, request::Parts},
    response::Response,
};
use rookery_base::names::DatabaseName;
use rookery_proto::{
    database::v1::{Database, ListDatabasesRequest},
    security::v1::Explanation,
};
use serde::Deserialize;
use tonic::{Code, Status};

use super::{
    answer,
    contract::Calls,
    cookie,
    databases::is_enabled,
    limits,
    menu::Entry,
    rights::{self, Rights},
    words,
};

const COOKIE: &str = "__Host-rookery-database";
const COOKIE_SECONDS: i64 = 30 * 24 * 60 * 60;

/// The selected database, and the others that the user can switch to.
#[derive(Default)]
pub(crate) struct Selection {
    /// The name of a database that exists and that the user may read; otherwise empty.
    pub database: String,
    /// The user's permissions on that database.
    pub rights: Rights,
    /// The first databases that the user may read.
    pub choices: Vec<String>,
    /// Whether the user may read more databases than `choices`.
    pub has_more: bool,
}

impl Selection {
    /// Selects the database of a request. Also returns the user's server permissions, which come with the same call.
    pub(crate) async fn load(calls: &Calls, parts: &Parts) -> Result<(Self, Rights), Status> {
        let request = ListDatabasesRequest {
            page_size: limits::STUDIO_SWITCHER_DATABASES_MAX,
            page_token: String::new(),
        };
        let listed = calls.databases().list_databases(request).await?.into_inner();
        let names = candidates(parts, &listed.databases);
        let (database, explanations) = first_readable(calls, names).await?;
        let choices: Vec<String> = listed.databases.into_iter().map(|it| it.name).collect();
        let stored_name = choices.iter().find(|name| name.eq_ignore_ascii_case(&database)).cloned();
        let selection = Self {
            database: stored_name.unwrap_or(database),
            rights: Rights::in_scope(&explanations, "database"),
            choices,
            has_more: !listed.next_page_token.is_empty(),
        };
        Ok((selection, Rights::in_scope(&explanations, "server")))
    }

    /// Returns a redirect if the request opens a database page without naming a database. Otherwise a reload or a live
    /// update of that page could show the database of another tab.
    pub(crate) fn redirect(&self, parts: &Parts) -> Option<Response> {
        let page = parts.uri.path();
        (lacks_database(parts) && !self.database.is_empty())
            .then(|| answer::see(&format!("{page}{}", words::query(&[("db", &self.database)]))))
    }
}

/// Returns the `db` parameter of a URL; empty if it is missing.
pub(crate) fn requested(uri: &Uri) -> String {
    #[derive(Deserialize)]
    struct Parameters {
        db: String,
    }
    Query::<Parameters>::try_from_uri(uri).map(|query| query.0.db).unwrap_or_default()
}

/// Stores the database of a page in the cookie. Live updates and downloads do not change the cookie.
pub(crate) fn remember(request: &Parts, response: &mut Response) {
    let database = requested(&request.uri);
    let kind = response.headers().get(header::CONTENT_TYPE);
    let is_page = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let is_opened = request.headers.get("sec-fetch-dest").is_none_or(|it| it == "document");
    if is_page
        && is_opened
        && response.status() == StatusCode::OK
        && DatabaseName::parse(&database).is_ok()
        && cookie::read(&request.headers, COOKIE) != Some(database.as_str())
        && let Some(cookie) = cookie::write(COOKIE, &database, COOKIE_SECONDS)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
}

/// Returns whether the request opens the menu entry of a database without naming a database.
fn lacks_database(parts: &Parts) -> bool {
    let path = parts.uri.path();
    parts.method == Method::GET
        && Entry::of(path).is_some_and(|entry| entry.is_for_database() && entry.page == path)
        && requested(&parts.uri).is_empty()
}

/// Returns the names that could be selected, in order of preference.
fn candidates(parts: &Parts, databases: &[Database]) -> Vec<String> {
    let mut names = vec![requested(&parts.uri)];
    let is_for_database = Entry::of(parts.uri.path()).is_some_and(Entry::is_for_database);
    if !is_for_database || lacks_database(parts) {
        let first = databases.iter().find(|it| is_enabled(it.state)).or(databases.first());
        names.extend(cookie::read(&parts.headers, COOKIE).map(str::to_owned));
        names.extend(first.map(|it| it.name.clone()));
    }
    names.retain(|name| DatabaseName::parse(name).is_ok());
    names.dedup();
    names
}

/// Returns the first database that the user may read, or an empty name, with the user's permissions.
///
/// It uses `Explain`, because a refused call to the database would add a denial to the audit log with every page.
async fn first_readable(
    calls: &Calls,
    names: Vec<String>,
) -> Result<(String, Vec<Explanation>), Status> {
    for name in names {
        let explanations = match rights::explain(calls, &name).await {
            Ok(explanations) => explanations,
            Err(status) if status.code() == Code::NotFound => continue,
            Err(status) => return Err(status),
        };
        if explanations.iter().any(|it| it.operation == "view-database" && it.allowed) {
            return Ok((name, explanations));
        }
    }
    Ok((String::new(), rights::explain(calls, "").await?))
}
