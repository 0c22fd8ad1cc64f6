//! What a database stores, its compaction, and sample data.

use askama::Template;
use axum::extract::Query;
use rookery_proto::database::v1::{
    CompactDatabaseRequest, CreateSampleDataRequest, GetStorageStatisticsRequest, ReplicaSize,
    StoredItems,
};
use serde::Deserialize;

use super::{operations, show::DatabaseQuery};
use crate::{
    answer::{self, Answer, ErrorPage},
    form_body::FormBody,
    visit::{Frame, Visit},
    words,
};

#[derive(Template)]
#[template(path = "databases/storage.html")]
struct Page {
    frame: Frame,
    db: String,
    /// Label, count and size.
    items: Vec<(&'static str, String, String)>,
    replicas: Vec<ReplicaSize>,
}

impl Page {
    fn size(&self, replica: &ReplicaSize) -> String {
        words::bytes(replica.disk_bytes)
    }
}

/// `GET /studio/database/storage?db=`.
pub(super) async fn page(visit: Visit, Query(document): Query<DatabaseQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = GetStorageStatisticsRequest { database: document.db.clone() };
    let response = calls.databases().get_storage_statistics(request).await;
    let statistics = response.map_err(ErrorPage::on(&frame))?.into_inner();
    let row = |label: &'static str, items: Option<StoredItems>| {
        let StoredItems { count, bytes, is_partial } = items.unwrap_or_default();
        let more = if is_partial { "+" } else { "" };
        let size = if bytes == 0 { words::NONE.to_owned() } else { words::bytes(bytes) + more };
        (label, words::count(count) + more, size)
    };
    let items = vec![
        row("Old versions", statistics.old_versions),
        row("Attachments", statistics.attachments),
        row("Unfinished uploads", statistics.uploads),
        row("Tombstones", statistics.tombstones),
        row("Compare-exchange values", statistics.values),
    ];
    Ok(answer::page(&Page { frame, db: document.db, items, replicas: statistics.replicas }))
}

/// A form that starts an operation.
#[derive(Deserialize)]
pub(super) struct Form {
    db: String,
    #[serde(default)]
    request_id: String,
}

/// `POST /studio/database/compact`.
pub(super) async fn compact(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let (database, request_id) = (form.db.clone(), form.request_id.clone());
    let request = CompactDatabaseRequest { database, request_id };
    let response = visit.calls.databases().compact_database(request).await;
    let response = response.map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    Ok(answer::see(&operations::path(&form.db, &response.get_ref().operation_id)))
}

/// `POST /studio/database/sample-data`.
pub(super) async fn sample_data(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let (database, request_id) = (form.db.clone(), form.request_id.clone());
    let request = CreateSampleDataRequest { database, scale: 1, request_id };
    let response = visit.calls.databases().create_sample_data(request).await;
    let response = response.map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    Ok(answer::see(&operations::path(&form.db, &response.get_ref().operation_id)))
}
