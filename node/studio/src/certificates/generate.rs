//! Generating a certificate: a form, followed by a one-time download page for the package with the private key. Cloning
//! copies the permissions from an existing certificate.

use askama::Template;
use axum::{extract::Query, http::StatusCode};
use base64::Engine as _;
use rookery_proto::security::v1::{
    Certificate, CloneCertificateRequest, CloneCertificateResponse, GenerateCertificateRequest,
    GenerateCertificateResponse,
};
use serde::Deserialize;

use super::{
    CertificateView,
    actions::Act,
    field_error::{self, FieldError},
    fields::{ACCESSES, Fields, Sheet},
    found, once,
    show::CertificateQuery,
};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    form_body::FormBody,
    limits, outcome, second_factor,
    visit::{Frame, Visit},
    words,
};

/// Default validity of a client certificate in days: five years.
const DAYS: &str = "1825";

const DAY_SECONDS: u64 = 24 * 3600;

/// Maximum validity in days.
const DAYS_MAX: u64 = limits::CERTIFICATE_LIFE_MAX.as_secs() / DAY_SECONDS;

const GENERATE: &str = "/studio/certificates/generate";

#[derive(Template)]
#[template(path = "certificates/generate.html")]
struct FormPage {
    frame: Frame,
    sheet: Sheet,
    days: String,
    request_id: String,
}

/// A package and its password, shown once.
#[derive(Template)]
#[template(path = "certificates/generated.html")]
struct PackagePage {
    frame: Frame,
    certificate: Certificate,
    file_name: String,
    /// The package in base64. It exists only on this page; the node does not store it.
    package: String,
    password: String,
    /// Whether the package includes the private key. False if the certificate was issued from a signing request.
    with_key: bool,
    /// The requested second factor, or why it could not be created.
    second_factor: Option<Result<second_factor::NewFactor, String>>,
}

impl PackagePage {
    fn new(frame: Frame, made: GenerateCertificateResponse, with_key: bool) -> Self {
        Self {
            frame,
            certificate: made.certificate.unwrap_or_default(),
            file_name: made.file_name,
            package: base64::engine::general_purpose::STANDARD.encode(&made.package),
            password: made.password,
            with_key,
            second_factor: None,
        }
    }

    /// Adds a second factor for the new certificate.
    async fn with_second_factor(mut self, calls: &Calls) -> Self {
        let made = second_factor::ask(calls, &self.certificate.thumbprint).await;
        self.second_factor = Some(made.map_err(|status| status.message().to_owned()));
        self
    }

    fn expires(&self) -> String {
        words::date(self.certificate.not_after_unix_ms)
    }
}

/// `GET /studio/certificates/generate`.
pub(crate) async fn form(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    form_page(&calls, frame, Fields::default(), DAYS, once::fresh(), None).await
}

async fn form_page(
    calls: &Calls,
    frame: Frame,
    fields: Fields,
    days: &str,
    request_id: String,
    error: Option<(StatusCode, FieldError)>,
) -> Answer {
    let mut sheet = Sheet::new(calls, &frame, fields).await?;
    let (code, error) = error.unzip();
    sheet.error = error;
    let page = FormPage { frame, sheet, days: days.to_owned(), request_id };
    Ok(answer::page_with(code.unwrap_or(StatusCode::OK), &page))
}

/// `POST /studio/certificates/generate`.
pub(crate) async fn submit(visit: Visit, FormBody(fields): FormBody<Fields>) -> Answer {
    let Visit { calls, frame } = visit;
    let (days, id) = (fields.other("days").to_owned(), fields.other(once::FIELD).to_owned());
    let lifetime_seconds = match lifetime(&days) {
        Ok(seconds) => seconds,
        Err(error) => {
            let error = Some((StatusCode::BAD_REQUEST, error));
            return form_page(&calls, frame, fields, &days, once::fresh(), error).await;
        }
    };
    let request = request(&fields, lifetime_seconds);
    let with_key = request.csr.is_empty();
    match calls.security().generate_certificate(request).await {
        Ok(made) => {
            let mut page = PackagePage::new(frame, made.into_inner(), with_key);
            if !fields.other("second-factor").is_empty() {
                page = page.with_second_factor(&calls).await;
            }
            Ok(answer::page(&page))
        }
        Err(status) => {
            if let Some(page) = once::sent_before(&frame, &status, &fields.name, GENERATE, true) {
                return Ok(page);
            }
            let error = Some((field_error::code(&status), FieldError::of(&status, &fields)));
            let response = ErrorPage::with_error(
                &frame,
                &status,
                outcome::FormError::of(&frame, &status, &id),
            );
            // Show the original error even if the form cannot be loaded.
            let id = once::again(&id, &status);
            form_page(&calls, frame, fields, &days, id, error).await.map_err(|_| response)
        }
    }
}

fn request(fields: &Fields, lifetime_seconds: u64) -> GenerateCertificateRequest {
    GenerateCertificateRequest {
        name: fields.name.clone(),
        clearance: fields.clearance().into(),
        grants: fields.grants(),
        lifetime_seconds,
        password: fields.other("password").to_owned(),
        request_id: fields.other(once::FIELD).to_owned(),
        note: fields.note.clone(),
        owner: fields.owner.clone(),
        csr: fields.other("csr").trim().as_bytes().to_vec(),
        pfx_compat: !fields.other("compat").is_empty(),
        ..GenerateCertificateRequest::default()
    }
}

/// Converts a number of days to seconds. Rejects 0, which the API would treat as the five-year default.
fn lifetime(days: &str) -> Result<u64, FieldError> {
    let days = days.trim().parse::<u64>().ok().filter(|days| (1..=DAYS_MAX).contains(days));
    let seconds = days.map(|days| days.saturating_mul(DAY_SECONDS));
    seconds.ok_or_else(|| {
        FieldError::at("days", format!("must be a whole number from 1 to {DAYS_MAX}."))
    })
}

#[derive(Template)]
#[template(path = "certificates/clone.html")]
struct ClonePage {
    frame: Frame,
    c: CertificateView,
    name: String,
    days: String,
    request_id: String,
    error: Option<FieldError>,
}

impl ClonePage {
    fn has_error(&self, id: &str) -> bool {
        self.error.as_ref().is_some_and(|error| error.id == id)
    }
}

/// `GET /studio/certificate/clone?t=`.
pub(crate) async fn clone_form(visit: Visit, Query(document): Query<CertificateQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let c = found(&calls, &frame, &document.t).await?;
    let (name, days) = (format!("{} (copy)", c.it.name), DAYS.to_owned());
    let request_id = once::fresh();
    Ok(answer::page(&ClonePage { frame, c, name, days, request_id, error: None }))
}

/// The fields of the clone form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CloneFields {
    t: String,
    name: String,
    days: String,
    password: String,
    request_id: String,
}

/// `POST /studio/certificate/clone`.
pub(crate) async fn clone_submit(visit: Visit, FormBody(fields): FormBody<CloneFields>) -> Answer {
    let Visit { calls, frame } = visit;
    let (code, error, request_id) = match lifetime(&fields.days) {
        Ok(lifetime_seconds) => {
            let request = CloneCertificateRequest {
                thumbprint: fields.t.clone(),
                name: fields.name.clone(),
                lifetime_seconds,
                password: fields.password.clone(),
                request_id: fields.request_id.clone(),
            };
            match calls.security().clone_certificate(request).await {
                Ok(made) => {
                    let made = generated(made.into_inner());
                    return Ok(answer::page(&PackagePage::new(frame, made, true)));
                }
                Err(status) => {
                    let form = format!("/studio/certificate/clone?t={}", fields.t);
                    let sent = once::sent_before(&frame, &status, &fields.name, &form, true);
                    if let Some(page) = sent {
                        return Ok(page);
                    }
                    let error = FieldError::of(&status, &Fields::default());
                    let id = once::again(&fields.request_id, &status);
                    (field_error::code(&status), error, id)
                }
            }
        }
        Err(error) => (StatusCode::BAD_REQUEST, error, once::fresh()),
    };
    let c = found(&calls, &frame, &fields.t).await?;
    let CloneFields { name, days, .. } = fields;
    let page = ClonePage { frame, c, name, days, request_id, error: Some(error) };
    Ok(answer::page_with(code, &page))
}

/// Converts a clone response to a generate response, because both are shown on the same page.
fn generated(made: CloneCertificateResponse) -> GenerateCertificateResponse {
    let CloneCertificateResponse { certificate, package, password, file_name } = made;
    GenerateCertificateResponse { certificate, package, password, file_name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_is_validated_before_the_call() {
        assert_eq!(DAYS_MAX, 7300);
        for (days, seconds) in
            [("1", Some(86_400)), (" 30 ", Some(2_592_000)), ("7300", Some(630_720_000))]
        {
            assert_eq!(lifetime(days).ok(), seconds, "{days}");
        }
        for days in ["0", "7301", "36500", "-1", "1.5", "", "x", "99999999999999999999"] {
            assert_eq!(lifetime(days).map_err(|it| it.id), Err("days"), "{days}");
        }
    }
}
