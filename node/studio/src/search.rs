//! The search box of the header. It finds documents, databases, certificates and pages that the user may open.

use askama::Template;
use axum::extract::Query;
use rookery_proto::{document::v1::ListDocumentsRequest, security::v1::ListCertificatesRequest};
use serde::Deserialize;
use tonic::{Code, Request, Status};

use super::{
    answer::{self, Answer},
    contract::Calls,
    databases::{self, PATIENCE},
    documents, limits, overview,
    visit::{Frame, Visit},
    words,
};

/// Maximum number of results of each kind.
const FOUND_MAX: u32 = limits::STUDIO_SEARCH_RESULTS_MAX;

/// The parameters of a search.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Search {
    find: String,
    /// Whether to open the result if it is unambiguous.
    jump: bool,
}

/// A link to something that was found.
struct Hit {
    name: String,
    /// What it is, and where.
    kind: String,
    path: String,
}

#[derive(Template)]
#[template(path = "search.html")]
struct Page {
    frame: Frame,
    text: String,
    hits: Vec<Hit>,
    /// A sentence for each kind that could not be searched.
    failures: Vec<String>,
}

/// `GET /studio/search?find=&jump=`.
pub(crate) async fn page(visit: Visit, Query(search): Query<Search>) -> Answer {
    let Visit { calls, frame } = visit;
    let text = search.find.trim();
    let (mut hits, mut failures) = (find_pages(&frame, text), Vec::new());
    if !text.is_empty() {
        let found = tokio::join!(
            find_databases(&calls, text),
            find_documents(&calls, &frame, text),
            find_certificates(&calls, &frame, text),
        );
        let kinds = [("Databases", found.0), ("Documents", found.1), ("Certificates", found.2)];
        for (kind, result) in kinds {
            match result {
                Ok(more) => hits.extend(more),
                // The text cannot be a name of this kind, for example because it is too long.
                Err(status) if status.code() == Code::InvalidArgument => {}
                Err(status) => {
                    failures.push(format!("{kind} were not searched. {}", status.message()));
                }
            }
        }
    }
    let is_exact = |hit: &Hit| hit.name.eq_ignore_ascii_case(text);
    hits.sort_by_key(|hit| !is_exact(hit));
    let is_unambiguous = hits.len() == 1 || hits.iter().filter(|hit| is_exact(hit)).count() == 1;
    if search.jump
        && is_unambiguous
        && failures.is_empty()
        && let Some(hit) = hits.first()
    {
        return Ok(answer::see(&hit.path));
    }
    Ok(answer::page(&Page { frame, text: text.to_owned(), hits, failures }))
}

fn contains(name: &str, text: &str) -> bool {
    name.to_ascii_lowercase().contains(&text.to_ascii_lowercase())
}

fn find_pages(frame: &Frame, text: &str) -> Vec<Hit> {
    let mut hits = Vec::new();
    for section in frame.menu().sections {
        let kind = format!("{} page", section.title);
        let links = section.links.into_iter();
        let found = links.filter(|link| link.why_not.is_none() && contains(&link.title, text));
        hits.extend(found.map(|link| Hit {
            name: link.title,
            kind: kind.clone(),
            path: link.path,
        }));
    }
    hits
}

async fn find_databases(calls: &Calls, text: &str) -> Result<Vec<Hit>, Status> {
    let (mut all, _) = overview::databases(calls).await?;
    all.retain(|it| contains(&it.name, text));
    all.sort_by_key(|it| it.name.len()); // An exact match must not be cut off.
    let hits = all.into_iter().take(FOUND_MAX as usize).map(|it| Hit {
        path: databases::path(&it.name),
        kind: "Database".to_owned(),
        name: it.name,
    });
    Ok(hits.collect())
}

/// Finds documents of the selected database by the beginning of their ID.
async fn find_documents(calls: &Calls, frame: &Frame, text: &str) -> Result<Vec<Hit>, Status> {
    let database = frame.selected_database();
    if !frame.rights_on(database).is_some_and(|rights| rights.may("list-documents")) {
        return Ok(Vec::new());
    }
    let mut request = Request::new(ListDocumentsRequest {
        database: database.to_owned(),
        prefix: text.to_owned(),
        page_size: FOUND_MAX,
        ids_only: true,
        ..ListDocumentsRequest::default()
    });
    request.set_timeout(2 * PATIENCE);
    let found = calls.documents().list_documents(request).await?.into_inner();
    let hits = found.documents.into_iter().map(|it| Hit {
        path: documents::path(database, &it.id),
        kind: format!("Document in {database}"),
        name: it.id,
    });
    Ok(hits.collect())
}

/// Finds certificates by a part of their name, or by the first eight or more digits of their thumbprint.
async fn find_certificates(calls: &Calls, frame: &Frame, text: &str) -> Result<Vec<Hit>, Status> {
    if !frame.may("list-certificates") {
        return Ok(Vec::new());
    }
    let mut request =
        ListCertificatesRequest { page_size: FOUND_MAX, ..ListCertificatesRequest::default() };
    match crate::certificates::thumbprint_prefix(text) {
        Some(digits) => request.thumbprint_prefix = digits,
        None => request.name_contains = text.to_owned(),
    }
    let found = calls.security().list_certificates(request).await?.into_inner();
    let hits = found.certificates.into_iter().map(|it| Hit {
        path: format!("/studio/certificate{}", words::query(&[("t", &it.thumbprint)])),
        kind: format!("Certificate {}", words::short(&it.thumbprint)),
        name: it.name,
    });
    Ok(hits.collect())
}
