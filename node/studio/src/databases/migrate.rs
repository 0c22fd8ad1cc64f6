//! New databases with the content that they have in another cluster.

use askama::Template;
use rookery_proto::{
    exchange::v1::{ClusterSource, MigrateDatabasesRequest, migrate_databases_request::Source},
    task::v1::{TlsSettings, tls_settings::Trust},
};
use tonic::Status;

use crate::{
    answer::{self, Answer},
    contract::Calls,
    fields::Fields,
    form::WithFiles,
    notice::{self, Notice},
    outcome::FormError,
    visit::{Frame, Visit},
};

#[derive(Template)]
#[template(path = "databases/migrate.html")]
struct Page {
    frame: Frame,
    form: Fields,
    error: Option<FormError>,
}

/// `GET /studio/databases/migrate`.
pub(super) async fn form(visit: Visit) -> Answer {
    let mut form = Fields::default();
    form.set("request_id", visit.frame.request_id());
    form.set("size_gib_max", 10);
    Ok(answer::page(&Page { frame: visit.frame, form, error: None }))
}

/// `POST /studio/databases/migrate`.
pub(super) async fn submit(visit: Visit, sent: WithFiles) -> Answer {
    let (Visit { calls, frame }, WithFiles { fields, files }) = (visit, sent);
    let mut form = Fields(fields);
    let file = |name: &str| files.get(name).map(|it| it.to_vec()).unwrap_or_default();
    let source = ClusterSource {
        address: form.text("address"),
        tls: Some(TlsSettings { trust: Some(Trust::Ca(file("ca"))) }),
        certificate: file("certificate"),
        key: file("key"),
    };
    let Err(status) = start(&calls, &form, Source::Cluster(source)).await else {
        return Ok(notice::done("/studio/backups/restore", Notice::MigrationStarted, ""));
    };
    let request_id = form.text("request_id");
    let error = FormError::of(&frame, &status, &request_id);
    form.set("request_id", error.request_id(&frame, &request_id));
    let page = Page { frame, form, error: Some(error) };
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}

/// Starts the migration that a form describes.
pub(super) async fn start(calls: &Calls, form: &Fields, source: Source) -> Result<(), Status> {
    let names = form.get("databases").split([',', ' ']).filter(|name| !name.is_empty());
    let databases: Vec<String> = names.map(str::to_owned).collect();
    let size_bytes_max = match form.get("size_gib_max") {
        "" => None,
        _ => Some(form.number::<u64>("size_gib_max")?.saturating_mul(1 << 30)),
    };
    let request = MigrateDatabasesRequest {
        source: Some(source),
        databases,
        new_name: form.text("new_name"),
        nodes: Vec::new(),
        replicas: form.number("replicas")?,
        size_bytes_max,
        request_id: form.text("request_id"),
    };
    calls.exchange().migrate_databases(request).await.map(drop)
}
