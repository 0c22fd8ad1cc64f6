//! Forced elections, and the election timeout.

use askama::Template;
use rookery_proto::cluster::v1::{
    ForceElectionRequest, GetStatusRequest, GetTopologyRequest, SetElectionTimeoutRequest,
};
use serde::Deserialize;

use crate::{
    answer::{self, Answer, ErrorPage},
    form_body::FormBody,
    members::Members,
    notice::{self, Notice},
    prompt::Prompt,
    visit::{Frame, Visit},
};

pub(super) const PATH: &str = "/studio/observer/elections";

#[derive(Template)]
#[template(path = "observer/elections.html")]
struct Page {
    frame: Frame,
    members: Members,
    /// The stored bounds; 0 if each node uses its configuration.
    min_ms: u64,
    max_ms: u64,
}

/// `GET /studio/observer/elections`.
pub(super) async fn page(visit: Visit) -> Answer {
    let Visit { calls, frame } = visit;
    let response = calls.cluster().get_status(GetStatusRequest { local_only: false }).await;
    let status = response.map_err(ErrorPage::on(&frame))?.into_inner();
    Ok(answer::page(&Page {
        frame,
        min_ms: status.election_timeout_min_ms,
        max_ms: status.election_timeout_max_ms,
        members: Members { nodes: status.nodes, seen: true },
    }))
}

#[derive(Deserialize)]
pub(super) struct ElectionForm {
    group: String,
    #[serde(default)]
    confirmed: bool,
}

/// `POST /studio/observer/elections`: makes this node a candidate.
pub(super) async fn force(visit: Visit, FormBody(form): FormBody<ElectionForm>) -> Answer {
    let Visit { calls, frame } = visit;
    if !form.confirmed {
        let prompt = Prompt {
            from: (PATH, "Elections"),
            action: PATH,
            operation: "force-election",
            title: format!("Force an election in the group “{}”", form.group),
            consequences: vec![
                "The group pauses for up to two election timeouts.",
                "This node becomes a candidate, but any voter may win. If it already leads, nothing happens.",
            ],
            button: "Force election",
            fields: vec![("group", form.group)],
        };
        return Ok(prompt.show(frame));
    }
    let topology = calls.cluster().get_topology(GetTopologyRequest {}).await;
    let nodes = topology.map_err(ErrorPage::before_change(&frame))?.into_inner().nodes;
    let response = calls.cluster().force_election(ForceElectionRequest { group: form.group }).await;
    let leader_id = response.map_err(ErrorPage::on(&frame))?.into_inner().leader_id;
    let leader = nodes.into_iter().find(|node| node.id == leader_id);
    let leader = leader.map_or_else(|| leader_id.to_string(), |node| node.name);
    Ok(notice::done(&format!("{PATH}{}", frame.db_query()), Notice::LeaderChanged, &leader))
}

#[derive(Deserialize)]
pub(super) struct TimeoutForm {
    min_ms: u64,
    max_ms: u64,
    #[serde(default)]
    request_id: String,
}

/// `POST /studio/observer/election-timeout`.
pub(super) async fn set_timeout(visit: Visit, FormBody(form): FormBody<TimeoutForm>) -> Answer {
    let Visit { calls, frame } = visit;
    let TimeoutForm { min_ms, max_ms, request_id } = form;
    let request = SetElectionTimeoutRequest { min_ms, max_ms, request_id: request_id.clone() };
    let response = calls.cluster().set_election_timeout(request).await;
    response.map_err(ErrorPage::of_form(&frame, &request_id))?;
    Ok(notice::done(&format!("{PATH}{}", frame.db_query()), Notice::ElectionTimeoutSaved, ""))
}
