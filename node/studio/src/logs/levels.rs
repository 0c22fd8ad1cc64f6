//! The log levels of the nodes, and temporary changes to them.

use askama::Template;
use rookery_proto::monitoring::v1::{
    ListLogLevelsRequest, LogLevelChange, NodeLogLevels, SetLogLevelRequest,
};
use serde::Deserialize;
use tonic::Status;

use super::LEVELS;
use crate::{
    answer::{self, Answer, ErrorPage},
    form_body::FormBody,
    notice::{self, Notice},
    time_fields,
    visit::{Frame, Visit},
    words,
};

pub(super) const PATH: &str = "/studio/logs/levels";

#[derive(Template)]
#[template(path = "logs/levels.html")]
struct Page {
    frame: Frame,
    nodes: Vec<NodeLogLevels>,
    targets: Vec<String>,
}

impl Page {
    fn ends(&self, change: &LogLevelChange) -> String {
        let left_ms = i64::try_from(change.left_seconds.saturating_mul(1_000)).unwrap_or(i64::MAX);
        words::relative(self.frame.now().saturating_add(left_ms), self.frame.now())
    }
}

/// `GET /studio/logs/levels`.
pub(super) async fn page(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    let response = calls.logs().list_log_levels(ListLogLevelsRequest {}).await;
    let levels = response.map_err(ErrorPage::on(&frame))?.into_inner();
    Ok(answer::page(&Page { frame, nodes: levels.nodes, targets: levels.targets }))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Form {
    node: String,
    target: String,
    level: String,
    duration: String,
    request_id: String,
}

/// `POST /studio/logs/levels`.
pub(super) async fn submit(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let Visit { calls, frame } = visit;
    let Form { node, target, level, duration, request_id } = form;
    let Some(seconds) = time_fields::parse_duration(&duration) else {
        let why = "The duration must be a whole number with a unit, such as “10 minutes”.";
        return Err(ErrorPage::before_change(&frame)(Status::invalid_argument(why)));
    };
    let seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
    let request = SetLogLevelRequest { target, level, node, seconds, request_id };
    let response = calls.logs().set_log_level(request).await;
    let nodes = response.map_err(ErrorPage::on(&frame))?.into_inner().nodes;
    let silent = nodes.into_iter().filter_map(|it| it.node).filter(|node| !node.answered);
    let silent = silent.map(|node| node.node).collect::<Vec<_>>().join(", ");
    let notice = if silent.is_empty() { Notice::LogLevelSet } else { Notice::LogLevelUnconfirmed };
    Ok(notice::done(&format!("{PATH}{}", frame.db_query()), notice, &silent))
}
