//! What the log, traffic and debug services share: they ask each node for data that only this node has.
//!
//! Every node, including the one that received the call, answers in [`serve`] after it has authorized the caller.

pub(crate) mod feed;
pub(crate) mod stream;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use rookery_authz::Permit;
use rookery_base::names::NodeId;
use rookery_cluster::Registry;
use rookery_edge::convert;
use rookery_proto::{
    monitoring::v1::NodeAnswer,
    peer::v1::{DiagnosticAnswer, diagnostic_call::Call},
};
use tokio::time::Instant;
use tonic::Status;

use crate::{Services, limits};

/// Makes this node answer diagnostic calls.
pub(crate) fn install(services: &Arc<Services>) {
    // A strong reference would be a cycle, and would keep the store open.
    let weak = Arc::downgrade(services);
    services.consensus.peers.serve_diagnostics_with(Box::new(
        move |permit: &Permit, call: Call| {
            let services = weak.upgrade()?;
            serve(&services, permit, call).ok()
        },
    ));
}

/// Answers a call with the data of this node. Validates the call again, because it may come from another node.
fn serve(services: &Services, permit: &Permit, call: Call) -> Result<DiagnosticAnswer, Status> {
    match call {
        Call::Logs(request) => crate::log::read_here(&request),
        Call::LogLevels(_) => Ok(crate::log::levels_here(services)),
        Call::SetLogLevel(request) => crate::log::set_level_here(services, &request),
        Call::Traffic(request) => crate::traffic::read_here(services, permit, &request),
        Call::Process(_) => Ok(crate::debug::process_here()),
        Call::DebugPackage(request) => Ok(crate::debug::files_here(services, request.with_names)),
    }
}

/// The IDs of the nodes that a request names. Empty: all members, including those that join later.
#[derive(Default)]
pub(crate) struct Nodes(BTreeSet<u64>);

impl Nodes {
    pub(crate) fn parse(names: &[String], registry: &Registry) -> Result<Self, Status> {
        let mut ids = BTreeSet::new();
        for name in names {
            let node = registry.node_by_name(name);
            ids.insert(node.ok_or_else(|| convert::not_found("node", name))?.id);
        }
        Ok(Self(ids))
    }

    /// Returns an entry for each selected member, sorted by ID.
    pub(crate) fn members(&self, registry: &Registry) -> Vec<NodeAnswer> {
        let members = registry.nodes().filter(|it| self.0.is_empty() || self.0.contains(&it.id));
        let entries = members.map(|node| NodeAnswer {
            node_id: node.id,
            node: node.name.clone(),
            ..NodeAnswer::default()
        });
        entries.collect()
    }

    /// Returns the target for an audit record.
    pub(crate) fn audit_target(&self) -> String {
        if self.0.is_empty() {
            return "all nodes".to_owned();
        }
        self.0.iter().map(|id| format!("node {id}")).collect::<Vec<_>>().join(", ")
    }
}

impl Services {
    /// Sends a call to several nodes at once. The answer of a node that does not respond is empty.
    pub(crate) async fn diagnose_all(
        &self,
        permit: &Permit,
        mut nodes: Vec<NodeAnswer>,
        call: Call,
        timeout: Duration,
    ) -> Vec<(NodeAnswer, DiagnosticAnswer)> {
        let mut calls = Vec::new();
        for node in &mut nodes {
            calls.push(self.diagnose(permit, node, call.clone(), timeout));
        }
        let answers = join_all(calls).await;
        nodes.into_iter().zip(answers).collect()
    }

    /// Sends a call to one node, and notes in `node` whether it has responded. If not, the answer is empty.
    async fn diagnose(
        &self,
        permit: &Permit,
        node: &mut NodeAnswer,
        call: Call,
        timeout: Duration,
    ) -> DiagnosticAnswer {
        let (id, deadline) = (NodeId(node.node_id), Instant::now() + timeout);
        let answer = self.consensus.peers.diagnose(permit, id, call, deadline).await;
        node.answered = answer.is_ok();
        node.why = answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
        answer.unwrap_or_default()
    }
}

/// Validates the text of a filter, and returns it in lower case.
pub(crate) fn filter_text(field: &str, text: &str) -> Result<String, Status> {
    let max = limits::DIAGNOSTIC_FILTER_BYTES_MAX;
    if text.len() > max {
        return Err(convert::invalid(field, format!("must not be longer than {max} bytes")));
    }
    Ok(text.to_lowercase())
}
