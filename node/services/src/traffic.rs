//! The traffic service: a live stream of the calls that the nodes serve.

use std::sync::Arc;

use rookery_authz::{Permit, ServerOperation};
use rookery_base::names::DatabaseName;
use rookery_cluster::Registry;
use rookery_edge::{convert, decision::Call};
use rookery_proto::{
    monitoring::v1::{
        Cursor, NodeProgress, TrafficCall, WatchTrafficRequest, WatchTrafficResponse,
    },
    peer::v1::{DiagnosticAnswer, diagnostic_call::Call as NodeCall},
};
use tonic::Status;

use crate::{
    Services,
    contract::Answers,
    diagnostics::{
        Nodes,
        feed::{self, Feed},
        filter_text,
        stream::{self, Record},
    },
    monitoring::{entry, name_of},
    parse,
};

service! {
    /// The traffic service.
}

impl Service {
    pub(crate) async fn watch_traffic(
        &self,
        call: Call<WatchTrafficRequest>,
    ) -> Result<Answers<WatchTrafficResponse>, Status> {
        let (mut request, registry) = (call.message.clone(), &call.context.registry);
        Filter::parse(&request, registry)?;
        if !request.database.is_empty() {
            request.database = registered_name(&request.database, registry)?;
        }
        let nodes = Nodes::parse(&std::mem::take(&mut request.nodes), registry)?;
        let after = std::mem::take(&mut request.after);
        let record = Record {
            operation: ServerOperation::WatchTraffic,
            target: nodes.audit_target(),
            details: String::new(),
        };
        stream::open(&self.0, call, record, move |sink| feed::follow(request, nodes, after, sink))
            .await
    }
}

/// Returns the name of a database as the registry spells it.
fn registered_name(name: &str, registry: &Registry) -> Result<String, Status> {
    let parsed = DatabaseName::parse(name).map_err(|why| convert::invalid("database", why))?;
    let record = registry.database(&parsed).ok_or_else(|| convert::not_found("database", name))?;
    Ok(record.name.clone())
}

impl Feed for WatchTrafficRequest {
    type Item = TrafficCall;
    type Response = WatchTrafficResponse;

    fn follows(&self) -> bool {
        true
    }

    fn call(&self, after: Option<Cursor>) -> NodeCall {
        NodeCall::Traffic(Self { after: Vec::from_iter(after), ..self.clone() })
    }

    fn items(page: DiagnosticAnswer, node: &str, registry: &Registry) -> Vec<TrafficCall> {
        let mut calls = page.calls;
        for call in &mut calls {
            call.node = node.to_owned();
            call.name = name_of(&call.thumbprint, registry);
        }
        calls
    }

    fn time(call: &TrafficCall) -> i64 {
        call.at_unix_ms
    }

    fn response(calls: Vec<TrafficCall>, nodes: Vec<NodeProgress>) -> WatchTrafficResponse {
        WatchTrafficResponse { calls, nodes }
    }
}

/// Returns a page of this node's calls, and keeps it recording.
pub(crate) fn read_here(
    services: &Services,
    permit: &Permit,
    request: &WatchTrafficRequest,
) -> Result<DiagnosticAnswer, Status> {
    let filter = Filter::parse(request, &services.consensus.local.registry())?;
    let unread = services.metrics.traffic.read(permit, feed::position(&request.after));
    let select = |call: &TrafficCall| filter.matches(call).then(|| call.clone());
    let (calls, answer) = feed::page(&unread, select);
    Ok(DiagnosticAnswer { calls, ..answer })
}

/// A validated filter for calls. Empty fields match all calls.
struct Filter {
    thumbprints: Vec<String>,
    database: String,
    rpc: String,
    errors_only: bool,
    duration_us_min: u64,
}

impl Filter {
    fn parse(request: &WatchTrafficRequest, registry: &Registry) -> Result<Self, Status> {
        let certificates = match request.thumbprint.as_str() {
            "" => Vec::new(),
            text => entry(&parse::thumbprint(text)?, registry),
        };
        Ok(Self {
            thumbprints: certificates.iter().map(ToString::to_string).collect(),
            database: request.database.clone(),
            rpc: filter_text("rpc", &request.rpc)?,
            errors_only: request.errors_only,
            duration_us_min: request.duration_ms_min.saturating_mul(1_000),
        })
    }

    fn matches(&self, call: &TrafficCall) -> bool {
        (self.thumbprints.is_empty() || self.thumbprints.contains(&call.thumbprint))
            && (self.database.is_empty() || self.database == call.database)
            && (!self.errors_only || call.code != "OK")
            && call.duration_us >= self.duration_us_min
            && call.rpc.to_lowercase().contains(&self.rpc)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn call_matches_if_all_filter_fields_match() {
        let call = TrafficCall {
            thumbprint: "ab".repeat(32),
            rpc: "rookery.document.v1.DocumentService/GetDocument".to_owned(),
            database: "sales".to_owned(),
            code: "OK".to_owned(),
            duration_us: 5_000,
            ..TrafficCall::default()
        };
        let check = |change: fn(&mut WatchTrafficRequest), expected: bool| {
            let mut request = WatchTrafficRequest::default();
            change(&mut request);
            let filter = Filter::parse(&request, &Registry::default()).unwrap();
            assert_eq!(filter.matches(&call), expected, "{request:?}");
        };
        check(|_| {}, true);
        check(|it| it.thumbprint = "AB".repeat(32), true);
        check(|it| it.thumbprint = "cd".repeat(32), false);
        check(|it| it.database = "sales".to_owned(), true);
        check(|it| it.database = "stock".to_owned(), false);
        check(|it| it.rpc = "getDOC".to_owned(), true);
        check(|it| it.rpc = "Put".to_owned(), false);
        check(|it| it.errors_only = true, false);
        check(|it| it.duration_ms_min = 5, true);
        check(|it| it.duration_ms_min = u64::MAX, false);
    }
}
