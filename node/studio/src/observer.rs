//! The observer's decisions, and suspending and resuming it.

mod elections;

use askama::Template;
use axum::{
    Router,
    extract::Query,
    routing::{get, post},
};
use rookery_proto::cluster::v1::{
    Decision, ListDecisionsRequest, ResumeObserverRequest, SuspendObserverRequest,
};
use serde::Deserialize;

use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Contract,
    form_body::FormBody,
    limits,
    notice::{self, Notice},
    prompt::{EmptyForm, Prompt},
    visit::{Frame, Visit},
    words,
};

const PATH: &str = "/studio/observer";
const SUSPEND: &str = "/studio/observer/suspend";

/// Returns the routes for this section.
pub(crate) fn routes() -> Router<Contract> {
    Router::new()
        .route(PATH, get(page))
        .route(SUSPEND, post(suspend))
        .route("/studio/observer/resume", post(resume))
        .route(elections::PATH, get(elections::page).post(elections::force))
        .route("/studio/observer/election-timeout", post(elections::set_timeout))
}

#[derive(Template)]
#[template(path = "observer/decisions.html")]
struct Page {
    frame: Frame,
    suspended: bool,
    decisions: Vec<Decision>,
    is_first: bool,
    /// The query string of the next page; empty on the last one.
    next: String,
}

fn time(decision: &Decision) -> String {
    words::moment(decision.at_unix_ms)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PageRequest {
    page: String,
}

/// `GET /studio/observer`.
async fn page(visit: Visit, Query(query): Query<PageRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    let is_first = query.page.is_empty();
    let request =
        ListDecisionsRequest { page_size: limits::STUDIO_DECISION_ROWS, page_token: query.page };
    let response = calls.observer().list_decisions(request).await;
    let found = response.map_err(ErrorPage::on(&frame))?.into_inner();
    let next = words::query(&[("page", &found.next_page_token)]);
    let (suspended, decisions) = (found.suspended, found.decisions);
    Ok(answer::page(&Page { frame, suspended, decisions, is_first, next }))
}

/// `POST /studio/observer/suspend`.
async fn suspend(visit: Visit, FormBody(form): FormBody<EmptyForm>) -> Answer {
    let Visit { calls, frame } = visit;
    if !form.confirmed {
        let prompt = Prompt {
            from: (PATH, "Observer"),
            action: SUSPEND,
            operation: "suspend-observer",
            title: "Suspend the observer".to_owned(),
            consequences: vec![
                "Lost replicas are not replaced until you resume it. There is no time limit.",
                "Changes that have already started continue, and leaders are still elected.",
            ],
            button: "Suspend observer",
            fields: Vec::new(),
        };
        return Ok(prompt.show(frame));
    }
    let request = SuspendObserverRequest { request_id: form.request_id.clone() };
    let response = calls.observer().suspend_observer(request).await;
    response.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    Ok(notice::done(frame.area(), Notice::ObserverSuspended, ""))
}

/// `POST /studio/observer/resume`.
async fn resume(visit: Visit, FormBody(form): FormBody<EmptyForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let request = ResumeObserverRequest { request_id: form.request_id.clone() };
    let response = calls.observer().resume_observer(request).await;
    response.map_err(ErrorPage::of_form(&frame, &form.request_id))?;
    Ok(notice::done(frame.area(), Notice::ObserverResumed, ""))
}
