//! Lists and closes a certificate's open connections.

use rookery_proto::monitoring::v1::{
    CloseConnectionsRequest, Connection, ListConnectionsRequest, NodeAnswer,
};
use serde::Deserialize;
use tonic::Status;

use super::{CertificateView, actions::Act};
use crate::{contract::Calls, visit::Frame, words};

/// Maximum number of connections on the page. The oldest ones on each node come first.
const ROWS_MAX: u32 = 50;

/// The open connections of a certificate.
pub(super) struct Open {
    /// The connections that the page lists.
    pub rows: Vec<Connection>,
    /// The total number of connections.
    pub total: u64,
    /// Nodes that did not respond, with the reason.
    pub silent: Vec<String>,
    /// Why the user may not close connections; `None` if they may.
    pub why_not: Option<String>,
    now: i64,
}

impl Open {
    /// Loads the connections. Returns `None` if the user may not see them.
    pub(super) async fn of(
        calls: &Calls,
        frame: &Frame,
        c: &CertificateView,
    ) -> Result<Option<Self>, Status> {
        if !frame.may("view-connections") {
            return Ok(None);
        }
        let request = ListConnectionsRequest {
            thumbprint: c.it.thumbprint.clone(),
            page_size: ROWS_MAX,
            ..ListConnectionsRequest::default()
        };
        let found = calls.monitoring().list_connections(request).await?.into_inner();
        Ok(Some(Self {
            total: found.nodes.iter().map(|node| node.connections).sum(),
            silent: found.nodes.iter().filter(|node| !node.answered).map(named).collect(),
            rows: found.connections,
            why_not: c.why_not(Act::Cut),
            now: frame.now(),
        }))
    }

    /// Returns why the user cannot close all connections; `None` if they can.
    #[must_use]
    pub(super) fn why_not_all(&self) -> Option<&str> {
        self.why_not.as_deref().or((self.total == 0).then_some("No open connections."))
    }

    /// Formats a timestamp relative to now.
    #[must_use]
    pub(super) fn relative(&self, unix_ms: &i64) -> String {
        words::relative(*unix_ms, self.now)
    }

    /// Formats a number with thousands separators.
    #[must_use]
    pub(super) fn count(&self, number: &u64) -> String {
        words::count(*number)
    }
}

fn named(node: &NodeAnswer) -> String {
    format!("{}: {}", node.node, node.why)
}

/// The connections to close: either all that use a certificate, or a single connection on one node.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Cut {
    /// The certificate thumbprint.
    pub t: String,
    node: String,
    id: u64,
}

impl Cut {
    /// Closes the connections.
    pub(crate) async fn done(self, calls: &Calls) -> Result<ClosedConnections, Status> {
        let request = CloseConnectionsRequest {
            thumbprint: self.t,
            node: self.node,
            connection_id: self.id,
            request_id: String::new(),
        };
        let response = calls.monitoring().close_connections(request).await?.into_inner();
        let cut = response.nodes.iter().filter(|node| node.connections > 0);
        Ok(ClosedConnections {
            count: response.nodes.iter().map(|node| node.connections).sum(),
            by_node: cut.map(|node| format!("{} on {}", node.connections, node.node)).collect(),
            silent: response.nodes.iter().filter(|node| !node.answered).map(named).collect(),
            note: response.note,
        })
    }
}

/// The closed connections.
pub(crate) struct ClosedConnections {
    /// The number of closed connections on all nodes.
    pub count: u64,
    /// Per-node counts, for nodes that closed at least one connection.
    pub by_node: Vec<String>,
    /// Nodes that did not respond.
    pub silent: Vec<String>,
    /// The effect on the certificate holder, in one sentence.
    pub note: String,
}
