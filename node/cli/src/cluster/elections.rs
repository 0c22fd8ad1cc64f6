//! `rookery cluster elect` and `rookery cluster election-timeout`.

use std::time::Duration;

use clap::{Args, Subcommand};
use rookery_client::proto::cluster::v1 as proto;

use super::{find_node, status::name_of};
use crate::{
    Column, Result, Row, Session, duration, message,
    output::{column, printable},
};

const TIMEOUTS: &[Column] = &[
    column("node"),
    column("min_ms"),
    column("max_ms"),
    column("stored_min_ms"),
    column("stored_max_ms"),
    column("needs_restart"),
];

#[derive(Debug, Args)]
pub(crate) struct Elect {
    /// Node name or ID
    node: String,
    /// Raft group: `cluster` or a database name
    #[arg(long, default_value = "cluster")]
    group: String,
}

impl Elect {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let nodes = client.topology().await?.nodes;
        let candidate = client.pinned(&find_node(&nodes, &self.node)?.client_address);
        let request = proto::ForceElectionRequest { group: self.group.clone() };
        let elected = candidate.force_election(request).await?;
        let leader = nodes.iter().find(|node| node.id == elected.leader_id);
        let row = Row::new()
            .with("group", self.group)
            .with("leader", leader.map(|node| node.name.clone()))
            .with("leader_id", elected.leader_id)
            .with("term", elected.term);
        session.out.one("leader", &row)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Timeout {
    /// Show the stored bounds, and those that each node uses
    Show,
    /// Store bounds for all nodes; each node uses them after its next start
    Set {
        /// Shortest wait for the leader before an election, at least three heartbeats
        #[arg(value_parser = duration)]
        min: Duration,
        /// Longest such wait, at most 60s
        #[arg(value_parser = duration)]
        max: Duration,
    },
    /// Return to the bounds in the configuration of each node, after its next start
    Reset,
}

impl Timeout {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let bounds = match self {
            Self::Show => None,
            Self::Set { min, max } => Some((millis(min), millis(max))),
            Self::Reset => Some((0, 0)),
        };
        if let Some((min_ms, max_ms)) = bounds {
            let request =
                proto::SetElectionTimeoutRequest { min_ms, max_ms, request_id: String::new() };
            client.set_election_timeout(request).await?;
        }
        let status = client.get_status(proto::GetStatusRequest { local_only: false }).await?;
        let rows: Vec<Row> = status.nodes.iter().map(|node| row(&status, node)).collect();
        session.out.list(TIMEOUTS, "node", &rows)?;
        note_pending_restarts(&status);
        Ok(())
    }
}

fn row(status: &proto::GetStatusResponse, node: &proto::NodeStatus) -> Row {
    let if_set = |ms: u64| (ms != 0).then_some(ms);
    Row::new()
        .with("node", name_of(node))
        .with("min_ms", if_set(node.election_timeout_min_ms))
        .with("max_ms", if_set(node.election_timeout_max_ms))
        .with("stored_min_ms", if_set(status.election_timeout_min_ms))
        .with("stored_max_ms", if_set(status.election_timeout_max_ms))
        .with("needs_restart", node.reachable.then_some(node.election_timeout_pending))
}

/// Names the nodes that do not use the cluster's election timeout yet.
pub(super) fn note_pending_restarts(status: &proto::GetStatusResponse) {
    let pending = status.nodes.iter().filter(|node| node.election_timeout_pending);
    let names: Vec<&str> = pending.map(name_of).collect();
    if !names.is_empty() {
        let names = printable(&names.join(", "));
        message(&format!(
            "note: the election timeout has changed. Restart these nodes, one at a time: {names}"
        ));
    }
}
