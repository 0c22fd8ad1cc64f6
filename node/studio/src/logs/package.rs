//! The download of the debug package.

use askama::Template;
use futures::TryStreamExt as _;
use rookery_proto::monitoring::v1::CollectPackageRequest;
use serde::Deserialize;

use crate::{
    answer::{self, Answer, ErrorPage},
    download,
    form_body::FormBody,
    visit::{Frame, Visit},
};

#[derive(Template)]
#[template(path = "logs/package.html")]
struct Page {
    frame: Frame,
}

/// `GET /studio/logs/package`.
pub(super) async fn page(visit: Visit) -> Answer {
    Ok(answer::page(&Page { frame: visit.frame }))
}

#[derive(Deserialize)]
pub(super) struct Form {
    #[serde(default)]
    with_names: bool,
}

/// `POST /studio/logs/package`.
pub(super) async fn download(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let request = CollectPackageRequest { nodes: Vec::new(), with_names: form.with_names };
    let response = visit.calls.debug().collect_package(request).await;
    let parts = response.map_err(ErrorPage::before_change(&visit.frame))?.into_inner();
    Ok(download::stream("rookery-debug.zip", parts.map_ok(|part| part.data)))
}
