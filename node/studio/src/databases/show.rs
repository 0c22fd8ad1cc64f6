//! The database details page, limited to what the user may see.

use askama::Template;
use axum::{extract::Query, http::StatusCode};
use rookery_proto::{
    database::v1::{
        CollectionStatistics, Database, DatabaseRecord, GetDatabaseRecordRequest,
        GetDatabaseRequest, GetDatabaseStatisticsRequest, GetDatabaseStatisticsResponse,
    },
    security::v1::{Certificate, Clearance, ListCertificatesRequest},
};
use serde::Deserialize;
use tonic::Status;

use super::{Replica, counted, is_enabled, nodes, replicas};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    invisible_characters::{self, Piece},
    outcome::FormError,
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

/// Maximum number of certificates in the page's access list.
const HOLDERS_MAX: u32 = 200;
/// Collections per page.
const COLLECTIONS_MAX: u32 = 50;

/// Selects a database and a page of its collections.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DatabaseQuery {
    /// The database name.
    pub db: String,
    /// The page token for the collection list.
    pub page: String,
}

#[derive(Template)]
#[template(path = "databases/show.html")]
struct Show {
    frame: Frame,
    it: Database,
    /// The full database record, loaded only for Operators and above.
    record: Option<DatabaseRecord>,
    rights: Rights,
    enabled: bool,
    created: String,
    counted: Option<Result<Totals, String>>,
    replicas: Vec<Replica>,
    /// The User certificates with access to the database; `None` if the caller may not list certificates.
    holders: Option<Vec<Holder>>,
    more_holders: bool,
    error: Option<FormError>,
}

impl Show {
    fn disable(&self) -> String {
        format!("/studio/database/disable{}", words::query(&[("db", &self.it.name)]))
    }

    fn grant(&self) -> String {
        format!("/studio/database/grant{}", words::query(&[("db", &self.it.name)]))
    }
}

/// The number of documents, the size, and the collections.
struct Totals {
    documents: String,
    /// The singular or plural of "document".
    called: String,
    bytes: String,
    /// The current usage and the size limit, formatted for display.
    limit: String,
    applied: String,
    node: String,
    collections: Vec<Collection>,
    first: bool,
    next: String,
}

struct Collection {
    name: Vec<Piece>,
    /// The link to the collection's documents; empty for the row that counts documents without a collection.
    path: String,
    documents: String,
    bytes: String,
}

impl Totals {
    fn of(answer: GetDatabaseStatisticsResponse, query: &DatabaseQuery) -> Self {
        let collection = |it: CollectionStatistics| {
            let pairs = [("db", query.db.as_str()), ("collection", &it.name)];
            let path = format!("/studio/documents{}", words::query(&pairs));
            Collection {
                path: if it.name.is_empty() { String::new() } else { path },
                name: invisible_characters::pieces(&it.name, 128),
                documents: words::count(it.documents),
                bytes: words::bytes(it.bytes),
            }
        };
        let next = match answer.next_page_token.as_str() {
            "" => String::new(),
            token => {
                let pairs = [("db", query.db.as_str()), ("page", token)];
                format!("/studio/database{}", words::query(&pairs))
            }
        };
        Self {
            documents: words::count(answer.documents),
            called: words::plural(answer.documents, "document"),
            bytes: words::bytes(answer.bytes),
            limit: match answer.size_bytes_max {
                0 => "none".to_owned(),
                most => {
                    format!("{} of {} used", words::bytes(answer.size_bytes), words::bytes(most))
                }
            },
            applied: words::count(answer.applied_index),
            node: answer.node,
            collections: answer.collections.into_iter().map(collection).collect(),
            first: query.page.is_empty(),
            next,
        }
    }
}

/// A User certificate with access to the database.
struct Holder {
    thumbprint: String,
    name: String,
    access: &'static str,
    etag: String,
    state: String,
}

impl Holder {
    fn of(it: Certificate, database: &str) -> Option<Self> {
        let grant = it.grants.iter().find(|grant| grant.database.eq_ignore_ascii_case(database))?;
        let access = words::access(grant.access);
        Some(Self {
            access,
            thumbprint: it.thumbprint,
            name: it.name,
            etag: it.etag,
            state: it.state,
        })
    }

    fn path(&self) -> String {
        format!("/studio/certificate{}", words::query(&[("t", &self.thumbprint)]))
    }
}

/// `GET /studio/database?db=`.
pub(crate) async fn page(visit: Visit, Query(query): Query<DatabaseQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let it = found(&calls, &query).await.map_err(ErrorPage::on(&frame))?;
    shown(&calls, frame, query, it, None).await
}

/// Renders the page with the error from a failed change. If the page cannot be loaded, renders only the error, because
/// the user must see the outcome.
pub(super) async fn after_change(
    visit: Visit,
    db: &str,
    status: &Status,
    error: FormError,
) -> Answer {
    let Visit { calls, frame } = visit;
    let query = DatabaseQuery { db: db.to_owned(), page: String::new() };
    if let Ok(it) = found(&calls, &query).await {
        let failure = (error.clone(), answer::as_http(status.code()).0);
        if let Ok(page) = shown(&calls, frame.clone(), query, it, Some(failure)).await {
            return Ok(page);
        }
    }
    Err(ErrorPage::with_error(&frame, status, error))
}

pub(super) async fn found(calls: &Calls, query: &DatabaseQuery) -> Result<Database, Status> {
    let request = GetDatabaseRequest { name: query.db.clone() };
    let found = calls.databases().get_database(request).await?;
    Ok(found.into_inner().database.unwrap_or_default())
}

async fn shown(
    calls: &Calls,
    frame: Frame,
    query: DatabaseQuery,
    it: Database,
    error: Option<(FormError, StatusCode)>,
) -> Answer {
    let rights = Rights::on(calls, &frame, &it.name).await?;
    let enabled = is_enabled(it.state);
    let (counted, record, status, holders) = tokio::join!(
        count(calls, &rights, enabled, &query),
        record(calls, &frame, &it.name),
        nodes(calls, &frame),
        holders(calls, &frame, &it.name),
    );
    let (holders, more_holders) = holders?;
    let (error, code) = match error {
        Some((error, code)) => (Some(error), code),
        None => (None, StatusCode::OK),
    };
    let page = Show {
        enabled,
        created: words::date(it.created_unix_ms),
        replicas: replicas(&status, &it.name),
        record,
        rights,
        counted,
        holders,
        more_holders,
        error,
        it,
        frame,
    };
    Ok(answer::page_with(code, &page))
}

/// Returns the statistics, or why they are not available. Returns `None` if the user may not see them.
async fn count(
    calls: &Calls,
    rights: &Rights,
    enabled: bool,
    query: &DatabaseQuery,
) -> Option<Result<Totals, String>> {
    if !rights.may("view-statistics") {
        return None;
    }
    if !enabled {
        return Some(Err("Not available while the database is disabled.".to_owned()));
    }
    let request = GetDatabaseStatisticsRequest {
        name: query.db.clone(),
        page_size: COLLECTIONS_MAX,
        page_token: query.page.clone(),
        stale_ok: false,
    };
    let counted = counted(calls, request).await;
    Some(counted.map(|it| Totals::of(it, query)).map_err(|status| answer::field(&status).1))
}

async fn record(calls: &Calls, frame: &Frame, name: &str) -> Option<DatabaseRecord> {
    if !frame.may("view-database-record") {
        return None;
    }
    let request = GetDatabaseRecordRequest { name: name.to_owned() };
    calls.databases().get_database_record(request).await.ok()?.into_inner().record
}

/// Returns the User certificates with access to the database, and whether the list was truncated. The list is `None` if
/// the caller may not view certificates.
async fn holders(
    calls: &Calls,
    frame: &Frame,
    database: &str,
) -> Result<(Option<Vec<Holder>>, bool), Box<ErrorPage>> {
    if !frame.may("list-certificates") {
        return Ok((None, false));
    }
    let request = ListCertificatesRequest {
        page_size: HOLDERS_MAX,
        database: database.to_owned(),
        clearance: Clearance::User.into(),
        ..ListCertificatesRequest::default()
    };
    let found = calls.security().list_certificates(request).await.map_err(ErrorPage::on(frame))?;
    let found = found.into_inner();
    let more = !found.next_page_token.is_empty();
    let holders = found.certificates.into_iter().filter_map(|it| Holder::of(it, database));
    Ok((Some(holders.collect()), more))
}
