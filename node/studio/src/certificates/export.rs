//! Exports the nodes' public certificates for upload to another cluster.

use askama::Template;
use axum::{
    Form,
    http::{HeaderValue, header},
    response::IntoResponse as _,
};
use rookery_proto::security::v1::ExportServerCertificatesRequest;
use serde::Deserialize;

use crate::{
    answer::{self, Answer, ErrorPage},
    visit::{Frame, Visit},
};

#[derive(Template)]
#[template(path = "certificates/export.html")]
struct ExportPage {
    frame: Frame,
}

/// `GET /studio/certificates/export`.
pub(crate) async fn form(visit: Visit) -> Answer {
    Ok(answer::page(&ExportPage { frame: visit.frame }))
}

/// The export file format.
#[derive(Debug, Deserialize)]
pub(crate) struct ExportForm {
    #[serde(default)]
    format: String,
}

/// `POST /studio/certificates/export`: returns the file.
pub(crate) async fn file(visit: Visit, Form(requested): Form<ExportForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ExportServerCertificatesRequest { password: String::new() };
    let exported = calls
        .security()
        .export_server_certificates(request)
        .await
        .map_err(ErrorPage::on(&frame))?
        .into_inner();
    let (content, kind, ending) = match requested.format.as_str() {
        "pem" => (exported.pem.into_bytes(), "application/x-pem-file", "pem"),
        _ => (exported.pfx, "application/x-pkcs12", "pfx"),
    };
    let mut response = content.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    let name = format!("attachment; filename=\"cluster-server-certificates.{ending}\"");
    if let Ok(name) = HeaderValue::from_str(&name) {
        headers.insert(header::CONTENT_DISPOSITION, name);
    }
    Ok(response)
}
