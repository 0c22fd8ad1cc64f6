//! Purge: deletes the expired certificates that the user may delete.

use askama::Template;
use rookery_proto::security::v1::{
    CertificateState, ListCertificatesRequest, PurgeCertificatesRequest, PurgeCertificatesResponse,
};

use super::CertificateView;
use crate::{
    answer::{self, Answer, ErrorPage},
    visit::{Frame, Visit},
};

/// Maximum number of expired certificates that the page lists.
const SHOWN_MAX: u32 = 200;

#[derive(Template)]
#[template(path = "certificates/purge.html")]
struct PurgePage {
    frame: Frame,
    expired: Vec<CertificateView>,
    more: bool,
    done: Option<PurgeCertificatesResponse>,
}

/// `GET /studio/certificates/purge`.
pub(crate) async fn form(visit: Visit) -> Answer {
    page(visit, None).await
}

/// `POST /studio/certificates/purge`.
pub(crate) async fn purge(visit: Visit) -> Answer {
    let request = PurgeCertificatesRequest { limit: 0, request_id: String::new() };
    let done = visit
        .calls
        .security()
        .purge_certificates(request)
        .await
        .map_err(ErrorPage::on(&visit.frame))?;
    let response = page(visit, Some(done.into_inner())).await;
    // The purge succeeded, so redirect instead of showing an error if the result page fails to load.
    response.or_else(|_| Ok(answer::see("/studio/certificates")))
}

async fn page(visit: Visit, done: Option<PurgeCertificatesResponse>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ListCertificatesRequest {
        page_size: SHOWN_MAX,
        state: CertificateState::Expired.into(),
        ..ListCertificatesRequest::default()
    };
    let found = calls
        .security()
        .list_certificates(request)
        .await
        .map_err(ErrorPage::on(&frame))?
        .into_inner();
    let more = !found.next_page_token.is_empty();
    let expired =
        found.certificates.into_iter().map(|it| CertificateView::new(it, &frame)).collect();
    Ok(answer::page(&PurgePage { frame, expired, more, done }))
}
