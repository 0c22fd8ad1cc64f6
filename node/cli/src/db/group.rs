//! `rookery db group` and `rookery db replicas`: the nodes of a database.

use clap::{Args, Subcommand};
use rookery_client::{
    Client,
    proto::database::v1::{self as proto, MemberRole},
};

use crate::{
    Action, Column, Result, Row, Session,
    operation::{self, Follow},
    output::{column, period, wide},
    seconds,
};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Show the nodes of a database with their role, state and lag
    Show {
        /// Database name
        name: String,
    },
    /// Copy a database to a node, and make it a voter once it has caught up
    Add(Change),
    /// Remove a node from a database and destroy its copy
    Remove(Change),
    /// Promote a learner to a voter
    Promote(Change),
    /// Demote a voter to a learner, which only serves reads
    Demote(Change),
    /// Set the preferred leaders; the first healthy one takes over after 30 seconds
    Order {
        /// Database name
        name: String,
        /// Node names, best first; omit them to clear the preference
        nodes: Vec<String>,
    },
}

/// Arguments for changing nodes.
#[derive(Debug, Args)]
pub(crate) struct Change {
    /// Database name
    name: String,
    /// Node names; several nodes are changed one after the other
    #[arg(required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    follow: Follow,
}

/// Arguments for `rookery db replicas`.
#[derive(Debug, Args)]
pub(crate) struct Replicas {
    /// Database name
    name: String,
    /// Number of replicas, from 1 to 7
    replicas: u32,
    /// Replace a node that is unreachable for this long, such as 15m, or "never" [default: unchanged]
    #[arg(long, value_parser = replace_after, value_name = "DURATION")]
    replace_after: Option<u64>,
}

const MEMBERS: &[Column] = &[
    column("node"),
    column("role"),
    column("state"),
    column("lag"),
    column("preference"),
    wide("node_id"),
];

#[derive(Clone, Copy)]
enum Kind {
    Add,
    Remove,
    Role(MemberRole),
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        let (change, kind) = match self {
            Self::Show { name } => return show(session, client, name).await,
            Self::Order { name, nodes } => {
                let request_id = String::new();
                let request =
                    proto::OrderDatabaseNodesRequest { name: name.clone(), nodes, request_id };
                client.order_database_nodes(request).await?;
                return show(session, client, name).await;
            }
            Self::Add(change) => (change, Kind::Add),
            Self::Remove(change) => {
                let what = format!(
                    "the copy of database {:?} from {}",
                    change.name,
                    change.nodes.join(", ")
                );
                session.confirm(Action::Remove, &what)?;
                (change, Kind::Remove)
            }
            Self::Promote(change) => (change, Kind::Role(MemberRole::Voter)),
            Self::Demote(change) => (change, Kind::Role(MemberRole::Learner)),
        };
        let Change { name, nodes, follow } = change;
        let mut id = String::new();
        for node in nodes {
            // A database allows one change at a time, so `--no-wait` applies only to the last one.
            if !id.is_empty() {
                operation::outcome(&operation::wait(client, &name, &id).await?)?;
            }
            id = kind.start(client, name.clone(), node).await?;
        }
        follow.run(session, client, &name, &id).await
    }
}

impl Kind {
    /// Starts the change and returns the ID of its operation.
    async fn start(self, client: &Client, name: String, node: String) -> Result<String> {
        let request_id = String::new();
        Ok(match self {
            Self::Add => {
                let request = proto::AddDatabaseNodeRequest { name, node, request_id };
                client.add_database_node(request).await?.operation_id
            }
            Self::Remove => {
                let request = proto::RemoveDatabaseNodeRequest { name, node, request_id };
                client.remove_database_node(request).await?.operation_id
            }
            Self::Role(role) => {
                let role = role.into();
                let request = proto::SetDatabaseNodeRoleRequest { name, node, role, request_id };
                client.set_database_node_role(request).await?.operation_id
            }
        })
    }
}

impl Replicas {
    pub(super) async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        let request = proto::SetDatabaseReplicasRequest {
            name: self.name.clone(),
            replicas: self.replicas,
            replace_after_seconds: self.replace_after,
            request_id: String::new(),
        };
        client.set_database_replicas(request).await?;
        let row = super::record_row(record(client, self.name).await?);
        session.out.one("name", &row.only(&["name", "nodes", "replicas", "replace_after"]))
    }
}

async fn record(client: &Client, name: String) -> Result<proto::DatabaseRecord> {
    let response = client.get_database_record(proto::GetDatabaseRecordRequest { name }).await?;
    Ok(response.record.unwrap_or_default())
}

async fn show(session: &mut Session, client: &Client, name: String) -> Result<()> {
    let record = record(client, name).await?;
    let row = |member: &proto::DatabaseMember| {
        let preference = record.preferred_nodes.iter().position(|node| *node == member.node);
        Row::new()
            .with("node", member.node.clone())
            .with("node_id", member.node_id)
            .with("role", if member.role() == MemberRole::Voter { "voter" } else { "learner" })
            .with("state", member.state.clone())
            .with("lag", member.lag)
            .with("preference", preference.map(|position| position + 1))
    };
    session.out.list(MEMBERS, "node", &record.members.iter().map(row).collect::<Vec<_>>())
}

fn replace_after(text: &str) -> std::result::Result<u64, String> {
    if matches!(text, "never" | "0") { Ok(0) } else { seconds(text) }
}

/// Formats the replacement timeout as `--replace-after` accepts it.
pub(super) fn replace_after_text(seconds: u64) -> serde_json::Value {
    if seconds == 0 { "never".into() } else { period(seconds) }
}

/// Describes whether a database has all its replicas.
pub(crate) fn replication_text(under_replicated: bool) -> &'static str {
    if under_replicated { "under-replicated" } else { "ok" }
}
