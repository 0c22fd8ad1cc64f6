//! Databases and client certificates from a RavenDB server.
//!
//! The preview of the certificates carries each entry in its checkbox. Submitting it registers exactly what was shown,
//! and needs no second login to the server.

use askama::Template;
use axum::{http::StatusCode, response::Response};
use rookery_proto::{
    exchange::v1::{
        CertificatePreview, PreviewCertificatesRequest, RavenDbSource,
        migrate_databases_request::Source,
    },
    security::v1::{Grant, UploadCertificateRequest},
    task::v1::{TlsSettings, tls_settings::Trust},
};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::migrate;
use crate::{
    answer::{self, Answer},
    contract::Calls,
    fields::Fields,
    form::WithFiles,
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    visit::{Frame, Visit},
    words,
};

#[derive(Template)]
#[template(path = "databases/ravendb.html")]
struct DatabasesPage {
    frame: Frame,
    form: Fields,
    error: Option<FormError>,
}

#[derive(Template)]
#[template(path = "certificates/ravendb.html")]
struct CertificatesPage {
    frame: Frame,
    form: Fields,
    error: Option<FormError>,
}

#[derive(Template)]
#[template(path = "certificates/ravendb-preview.html")]
struct PreviewPage {
    frame: Frame,
    rows: Vec<PreviewRow>,
}

struct PreviewRow {
    it: CertificatePreview,
    /// The ID and name of its checkbox.
    field: String,
    /// The value of its checkbox: an [`Entry`] in JSON.
    value: String,
    clearance: &'static str,
    grants: Vec<String>,
    thumbprints: String,
}

#[derive(Template)]
#[template(path = "certificates/ravendb-result.html")]
struct ResultPage {
    frame: Frame,
    registered: Vec<String>,
    /// The certificate at which the registration stopped, and why. Empty if all were registered.
    failure: String,
}

/// What is registered for one checkbox.
#[derive(Default, Serialize, Deserialize)]
struct Entry {
    name: String,
    clearance: i32,
    grants: Vec<(String, i32)>,
    pem: String,
}

/// `GET /studio/databases/ravendb`.
pub(super) async fn databases_form(visit: Visit) -> Answer {
    let mut form = Fields::default();
    form.set("request_id", visit.frame.request_id());
    form.set("size_gib_max", 10);
    Ok(answer::page(&DatabasesPage { frame: visit.frame, form, error: None }))
}

/// `POST /studio/databases/ravendb`.
pub(super) async fn migrate_databases(visit: Visit, sent: WithFiles) -> Answer {
    let Visit { calls, frame } = visit;
    let (mut form, source) = read_source(sent);
    let Err(status) = migrate::start(&calls, &form, Source::Ravendb(source)).await else {
        return Ok(notice::done("/studio/backups/restore", Notice::MigrationStarted, ""));
    };
    let request_id = form.text("request_id");
    let error = FormError::of(&frame, &status, &request_id);
    form.set("request_id", error.request_id(&frame, &request_id));
    let page = DatabasesPage { frame, form, error: Some(error) };
    Ok(answer::page_with(answer::as_http(status.code()).0, &page))
}

/// `GET /studio/certificates/ravendb`.
pub(crate) async fn certificates_form(visit: Visit) -> Answer {
    Ok(answer::page(&CertificatesPage { frame: visit.frame, form: Fields::default(), error: None }))
}

/// `POST /studio/certificates/ravendb`.
pub(crate) async fn preview_certificates(visit: Visit, sent: WithFiles) -> Answer {
    let Visit { calls, frame } = visit;
    let (form, source) = read_source(sent);
    let request = PreviewCertificatesRequest { ravendb: Some(source) };
    match calls.exchange().preview_certificates(request).await {
        Ok(response) => {
            let entries = response.into_inner().certificates.into_iter().enumerate();
            let rows = entries.map(|(number, it)| PreviewRow::new(number, it)).collect();
            Ok(answer::page(&PreviewPage { frame, rows }))
        }
        Err(status) => {
            let error = Some(FormError::of(&frame, &status, "").unsent());
            let page = CertificatesPage { frame, form, error };
            Ok(answer::page_with(answer::as_http(status.code()).0, &page))
        }
    }
}

/// `POST /studio/certificates/ravendb/register`.
pub(crate) async fn register_certificates(
    visit: Visit,
    FormBody(form): FormBody<Fields>,
) -> Answer {
    let Visit { calls, frame } = visit;
    let mut registered = Vec::new();
    for (field, value) in &form.0 {
        if !field.starts_with("entry-") {
            continue;
        }
        // The service refuses an empty entry.
        let is_small = value.len() <= crate::limits::UPLOAD_BYTES_MAX;
        let entry = is_small.then(|| serde_json::from_str::<Entry>(value).ok());
        let entry = entry.flatten().unwrap_or_default();
        let name = entry.name.clone();
        if let Err(status) = upload(&calls, entry).await {
            let failure = format!("{name}: {} ({})", status.message(), answer::reason(&status));
            return Ok(result(answer::as_http(status.code()).0, frame, registered, failure));
        }
        registered.push(name);
    }
    Ok(result(StatusCode::OK, frame, registered, String::new()))
}

fn result(code: StatusCode, frame: Frame, registered: Vec<String>, failure: String) -> Response {
    answer::page_with(code, &ResultPage { frame, registered, failure })
}

async fn upload(calls: &Calls, entry: Entry) -> Result<(), Status> {
    let grants = entry.grants.into_iter().map(|(database, access)| Grant { database, access });
    let request = UploadCertificateRequest {
        name: entry.name,
        clearance: entry.clearance,
        grants: grants.collect(),
        certificate: entry.pem.into_bytes(),
        ..UploadCertificateRequest::default()
    };
    calls.security().upload_certificate(request).await.map(drop)
}

/// Returns the fields that may be shown again, and the source.
fn read_source(mut sent: WithFiles) -> (Fields, RavenDbSource) {
    let password = sent.take("password");
    let WithFiles { fields, files } = sent;
    let form = Fields(fields);
    let file = |name: &str| files.get(name).map(|it| it.to_vec()).unwrap_or_default();
    let trust = if form.is_checked("plaintext") {
        Trust::Plaintext(true)
    } else if files.contains_key("ca") {
        Trust::Ca(file("ca"))
    } else if form.get("pin").is_empty() {
        Trust::PublicRoots(true)
    } else {
        Trust::Pin(form.text("pin"))
    };
    let source = RavenDbSource {
        address: form.text("address"),
        tls: Some(TlsSettings { trust: Some(trust) }),
        certificate: file("file"),
        key: file("key"),
        password,
        skip_invalid: form.is_checked("skip_invalid"),
        keep_metadata: form.is_checked("keep_metadata"),
    };
    (form, source)
}

impl PreviewRow {
    fn new(number: usize, it: CertificatePreview) -> Self {
        let entry = Entry {
            name: it.name.clone(),
            clearance: it.clearance,
            grants: it.grants.iter().map(|grant| (grant.database.clone(), grant.access)).collect(),
            pem: it.pem.clone(),
        };
        let grant = |grant: &Grant| format!("{} · {}", grant.database, words::access(grant.access));
        let thumbprints =
            Vec::from_iter(it.thumbprints.iter().map(|it| words::short(it))).join(" ");
        Self {
            field: format!("entry-{number:04}"),
            value: serde_json::to_string(&entry).unwrap_or_default(),
            clearance: words::clearance(it.clearance),
            grants: it.grants.iter().map(grant).collect(),
            thumbprints,
            it,
        }
    }

    /// Returns whether the checkbox starts checked. Administrators must be selected one by one.
    fn is_user(&self) -> bool {
        self.it.clearance() == rookery_proto::security::v1::Clearance::User
    }
}
