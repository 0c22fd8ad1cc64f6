//! Disabling, enabling and deleting a certificate.

use askama::Template;
use axum::{Form, extract::Query};
use rookery_proto::security::v1::{
    DeleteCertificateRequest, DisableCertificateRequest, EnableCertificateRequest,
};
use serde::Deserialize;

use super::{CertificateView, actions::Act, found, show::CertificateQuery};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    form_body::To,
    notice::{self, Notice},
    visit::{Frame, Visit},
    words,
};

/// The form that enables or disables a certificate.
#[derive(Debug, Deserialize)]
pub(crate) struct State {
    t: String,
    etag: String,
    to: To,
}

/// `GET /studio/certificate/disable?t=`.
pub(crate) async fn disable_form(visit: Visit, Query(document): Query<CertificateQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let c = found(&calls, &frame, &document.t).await?;
    let mut consequences = vec![
        "All nodes will reject this certificate and close its connections.".to_owned(),
        "Its clearance and database access are preserved, and apply again if you re-enable it."
            .to_owned(),
    ];
    if !c.it.secondaries.is_empty() {
        consequences.push(format!("This also disables the {} in this registration.", c.further()));
    }
    let used = match c.it.last_used_unix_ms {
        0 => "never used".to_owned(),
        at => format!("last used {}", c.relative(&at)),
    };
    consequences.push(format!("Thumbprint {}, {}, {used}.", c.it.thumbprint, c.clearance()));
    Ok(answer::page(&Confirm {
        above: vec![
            ("/studio/certificates".to_owned(), "Certificates".to_owned()),
            (c.path(""), c.it.name.clone()),
        ],
        title: format!("Disable {}", c.it.name),
        consequences,
        error: None,
        action: "/studio/certificate/state",
        is_destructive: true,
        button: "Disable this certificate".to_owned(),
        why_not: c.why_not(Act::Disable),
        back: c.path(""),
        fields: vec![("t", c.it.thumbprint), ("etag", c.it.etag), ("to", "disabled".to_owned())],
        frame,
    }))
}

/// `POST /studio/certificate/state`.
pub(crate) async fn set_state(visit: Visit, Form(form): Form<State>) -> Answer {
    let Visit { calls, frame } = visit;
    let path = format!("/studio/certificate{}", words::query(&[("t", &form.t)]));
    let (thumbprint, expected_etag, request_id) = (form.t, form.etag, String::new());
    let (notice, changed) = match form.to {
        To::Enabled => {
            let request = EnableCertificateRequest { thumbprint, expected_etag, request_id };
            let done = calls.security().enable_certificate(request).await;
            (Notice::CertificateEnabled, done.map(|it| it.into_inner().certificate))
        }
        To::Disabled => {
            let request = DisableCertificateRequest { thumbprint, expected_etag, request_id };
            let done = calls.security().disable_certificate(request).await;
            (Notice::CertificateDisabled, done.map(|it| it.into_inner().certificate))
        }
    };
    let changed = changed.map_err(ErrorPage::on(&frame))?.unwrap_or_default();
    Ok(notice::done(&path, notice, &changed.name))
}

#[derive(Template)]
#[template(path = "certificates/delete.html")]
struct DeletePage {
    frame: Frame,
    c: CertificateView,
}

/// `GET /studio/certificate/delete?t=`.
pub(crate) async fn delete_form(visit: Visit, Query(document): Query<CertificateQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let c = found(&calls, &frame, &document.t).await?;
    Ok(answer::page(&DeletePage { frame, c }))
}

/// The form that deletes a certificate.
#[derive(Debug, Deserialize)]
pub(crate) struct Delete {
    t: String,
    /// The certificate name, for the notice.
    #[serde(default)]
    name: String,
}

/// `POST /studio/certificate/delete`.
pub(crate) async fn delete(visit: Visit, Form(form): Form<Delete>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = DeleteCertificateRequest { thumbprint: form.t, request_id: String::new() };
    calls.security().delete_certificate(request).await.map_err(ErrorPage::on(&frame))?;
    Ok(notice::done("/studio/certificates", Notice::CertificateDeleted, &form.name))
}
