//! The Documents page: the collections, the filter and the table.

use askama::Template;
use axum::{
    extract::Query,
    http::{HeaderMap, StatusCode},
};
use rookery_proto::database::v1::{CollectionStatistics, GetDatabaseStatisticsRequest};
use tonic::Request;

use super::pages::PageRequest;
use crate::{
    answer::{self, Answer},
    contract::Calls,
    databases::PATIENCE,
    query,
    rights::Rights,
    table::Table,
    visit::{Frame, Visit},
    words,
};

/// Maximum number of collections that the page lists.
const COLLECTIONS_MAX: u32 = 12;

#[derive(Template)]
#[template(path = "documents/list.html")]
struct List {
    frame: Frame,
    rights: Rights,
    request: PageRequest,
    counted: Option<Totals>,
    results: Option<Table>,
    error: Option<String>,
}

impl List {
    fn deleted(&self) -> String {
        super::restore::deleted_path(&self.request.db, "")
    }

    fn next(&self) -> String {
        self.results.as_ref().map(|table| self.request.next(&table.next())).unwrap_or_default()
    }

    fn as_query(&self) -> String {
        query::path(&self.request.db, &self.request.query())
    }

    /// Returns the page that opens after the selected documents are deleted.
    fn return_path(&self) -> String {
        self.request.first()
    }
}

/// The number of documents, the size, and the collections (`documents/collections.html`).
pub(super) struct Totals {
    pub documents: String,
    pub bytes: String,
    /// The first collections, and the selected one.
    pub collections: Vec<Collection>,
    /// The link to the page without a collection.
    pub unfiltered: String,
    /// The link to the list of all collections; empty if `collections` has them all.
    pub more: String,
}

/// A link to a collection.
pub(super) struct Collection {
    pub name: String,
    pub documents: String,
    /// Empty for documents without a collection, because a query cannot select them.
    pub path: String,
}

/// `GET /studio/documents`.
pub(crate) async fn page(
    visit: Visit,
    headers: HeaderMap,
    Query(request): Query<PageRequest>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let request = request.normalized();
    let (results, counted, error) = (None, None, None);
    let mut page = List { frame, rights: Rights::none(), request, counted, results, error };
    if page.request.db.is_empty() {
        return Ok(answer::page(&page));
    }
    let rights = Rights::on(&calls, &page.frame, &page.request.db).await?;
    let request = &page.request;
    let has_query_text = !request.filter.is_empty() || !request.sort.is_empty();
    let loading = async {
        if has_query_text && query::is_from_another_site(&headers) {
            return Ok(None);
        }
        Table::load(&calls, request.request(), request.view()).await.map(Some)
    };
    let (loaded, counted) =
        tokio::join!(loading, Totals::load(&calls, &rights, request, "/studio/documents"));
    (page.rights, page.counted) = (rights, counted);
    let mut code = StatusCode::OK;
    match loaded {
        Ok(results) => page.results = results,
        Err(status) => {
            code = answer::as_http(status.code()).0;
            page.error = Some(answer::field(&status).1);
        }
    }
    Ok(answer::page_with(code, &page))
}

impl Totals {
    /// Returns the statistics with links to `page`, or `None` if the user may not see them or the call fails or takes
    /// too long. Pages work without them.
    pub(super) async fn load(
        calls: &Calls,
        rights: &Rights,
        selected: &PageRequest,
        page: &str,
    ) -> Option<Self> {
        if !rights.may("view-statistics") {
            return None;
        }
        let mut request = Request::new(GetDatabaseStatisticsRequest {
            name: selected.db.clone(),
            page_size: COLLECTIONS_MAX,
            page_token: String::new(),
            stale_ok: false,
        });
        request.set_timeout(PATIENCE);
        let response = calls.databases().get_database_statistics(request).await.ok()?.into_inner();
        let path = |name: &str| {
            format!("{page}{}", words::query(&[("db", selected.db.as_str()), ("collection", name)]))
        };
        let collection = |it: CollectionStatistics| Collection {
            path: if it.name.is_empty() { String::new() } else { path(&it.name) },
            documents: words::count(it.documents),
            name: it.name,
        };
        let mut collections: Vec<_> = response.collections.into_iter().map(collection).collect();
        let name = &selected.collection;
        if !name.is_empty() && !collections.iter().any(|it| it.name == *name) {
            let documents = String::new();
            collections.push(Collection { name: name.clone(), documents, path: path(name) });
        }
        let has_more = !response.next_page_token.is_empty();
        Some(Self {
            documents: words::count(response.documents),
            bytes: words::bytes(response.bytes),
            collections,
            unfiltered: path(""),
            more: if has_more { crate::databases::path(&selected.db) } else { String::new() },
        })
    }
}
