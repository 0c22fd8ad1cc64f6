//! Live node data for administrators: open connections on both listeners, and metrics for the last hour.

use std::sync::Arc;

use rookery_authz::Permit;
use rookery_base::names::{DatabaseId, Thumbprint};
use rookery_consensus::peers::node_calls::{self, Local};
use rookery_proto::{
    monitoring::v1::{Connection as ConnectionMessage, Sample},
    peer::v1::{LocalConnections, LocalConnectionsAnswer},
};

use crate::{
    connections::{Connection, Connections},
    limits,
    listener::Surface,
    metrics::Metrics,
};

/// The connections and metrics of this node.
pub struct Live {
    /// The connections of the client listener.
    pub client: Arc<Connections>,
    /// The connections of the peer listener.
    pub peer: Arc<Connections>,
    /// Metrics, including those for the last hour.
    pub metrics: Arc<Metrics>,
}

impl Local for Live {
    fn connections(&self, _: &Permit, request: &LocalConnections) -> LocalConnectionsAnswer {
        let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
        let limit = limit.min(limits::PAGE_SIZE_MAX + 1); // One extra item reveals if there is a next page.
        let Ok(whose) = node_calls::thumbprints(&request.thumbprints) else {
            return LocalConnectionsAnswer::default();
        };
        let mut total = 0;
        let mut connections = Vec::new();
        for (surface, open) in [(Surface::Client, &self.client), (Surface::Peer, &self.peer)] {
            let (page, all) = open.list(&whose, request.after, limit);
            total += all;
            connections.extend(page.iter().map(|connection| shown(connection, surface)));
        }
        connections.sort_unstable_by_key(|connection| connection.id);
        connections.truncate(limit);
        LocalConnectionsAnswer { connections, total: total as u64 }
    }

    fn cut(&self, _: &Permit, whose: &[Thumbprint], only: Option<u64>) -> u64 {
        let cut = self.client.cut(whose, only) + self.peer.cut(whose, only);
        if cut > 0 {
            tracing::info!(certificates = ?whose, connections = cut, "connections closed by an administrator");
        }
        cut as u64
    }

    fn samples(&self, _: &Permit, database: Option<DatabaseId>) -> Vec<Sample> {
        let samples = self.metrics.history.samples();
        match database {
            Some(id) => self.metrics.databases.samples(id, samples),
            None => samples,
        }
    }
}

fn shown(connection: &Connection, surface: Surface) -> ConnectionMessage {
    let thumbprint = connection.certificate.as_ref().map(|it| it.thumbprint.to_string());
    let remote =
        std::net::SocketAddr::new(connection.remote.ip().to_canonical(), connection.remote.port());
    ConnectionMessage {
        id: connection.id,
        thumbprint: thumbprint.unwrap_or_default(),
        remote_address: remote.to_string(),
        surface: surface.name().to_owned(),
        opened_unix_ms: connection.opened.0,
        last_call_unix_ms: connection.last_call().map_or(0, |at| at.0),
        calls: connection.calls(),
        closing: connection.ending().reason().map_or_else(String::new, |it| it.words().to_owned()),
        ..ConnectionMessage::default()
    }
}
