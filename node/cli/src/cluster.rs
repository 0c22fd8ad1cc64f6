//! `rookery cluster`: nodes, groups, joining and leaving.

mod elections;
mod observer;
mod outbound;
pub(super) mod status;

use std::time::Duration;

use clap::Subcommand;
use rookery_client::{Client, proto::cluster::v1 as proto};

use super::{
    Action, Column, CommandError, Result, Row, Session, duration,
    output::{column, time, wide},
    server,
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Show the state of all nodes and Raft groups (exits with code 8 if a node or replica is down)
    Status {
        /// Refresh until interrupted
        #[arg(long)]
        watch: bool,
        /// Refresh interval
        #[arg(long, value_parser = duration, default_value = "2s")]
        interval: Duration,
        /// Show only the connected node
        #[arg(long)]
        local: bool,
    },
    /// List the nodes and their addresses
    Nodes,
    /// Create a new single-node cluster on this node (same as `rookery bootstrap`)
    Bootstrap(server::Bootstrap),
    /// Manage join tokens
    #[command(subcommand)]
    JoinToken(JoinToken),
    /// Manage the destinations outside the cluster to which nodes may connect
    #[command(subcommand)]
    Outbound(outbound::Verb),
    /// Show the product and the certificate of another server
    RemoteBuild(outbound::RemoteBuild),
    /// Remove a node and revoke its certificate
    Remove {
        /// Node name or ID
        node: String,
    },
    /// Promote a learner to a voter in the cluster group
    Promote {
        /// Node name or ID
        node: String,
    },
    /// Demote a voter to a learner in the cluster group
    Demote {
        /// Node name or ID
        node: String,
    },
    /// Transfer Raft group leadership to a node
    TransferLeader {
        /// Node name or ID
        node: String,
        /// Raft group: `cluster` or a database name
        #[arg(long, default_value = "cluster")]
        group: String,
    },
    /// Start an election with a node as the candidate; the group pauses until it has a leader again
    Elect(elections::Elect),
    /// Show or change the election timeout of all nodes
    #[command(subcommand)]
    ElectionTimeout(elections::Timeout),
    /// Show why replicas and tasks have moved, or suspend these decisions
    #[command(subcommand)]
    Observer(observer::Verb),
    /// Create a snapshot of a Raft group on the connected node
    Snapshot {
        /// Raft group: `cluster` or a database name
        #[arg(long, default_value = "cluster")]
        group: String,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum JoinToken {
    /// Create a single-use join token; it is shown only once
    Create {
        /// Token lifetime, at most 7d
        #[arg(long, value_parser = duration, default_value = "1h", value_name = "TIME")]
        ttl: Duration,
    },
    /// List active join tokens
    List,
    /// Revoke a join token
    Revoke {
        /// Token ID
        id: String,
    },
}

const NODES: &[Column] = &[
    column("id"),
    column("name"),
    column("role"),
    column("client_address"),
    wide("peer_address"),
    wide("thumbprint"),
];
const TOKENS: &[Column] = &[column("id"), column("created"), column("expires"), wide("created_by")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Status { watch, interval, local } => {
                status::run(session, watch, interval, local).await
            }
            Self::Nodes => {
                let topology = session.client()?.topology().await?;
                let rows: Vec<Row> = topology.nodes.iter().map(node_row).collect();
                session.out.list(NODES, "name", &rows)
            }
            Self::Bootstrap(bootstrap) => bootstrap.run(session).await,
            Self::JoinToken(verb) => verb.run(session).await,
            Self::Outbound(verb) => verb.run(session).await,
            Self::RemoteBuild(remote) => remote.run(session).await,
            Self::Remove { node } => {
                let client = session.client()?;
                let (node_id, name) = node_of(&client, &node).await?;
                let what = format!("node {name} from the cluster and revoke its certificate");
                session.confirm(Action::Remove, &what)?;
                let request = proto::RemoveNodeRequest { node_id, request_id: String::new() };
                let exposed = client.remove_node(request).await?.exposed_connection_strings;
                if !exposed.is_empty() {
                    super::message(
                        "warning: the node may know the secrets of connection strings. Replace them; \
                         `rookery connstr list DATABASE --exposed` shows which ones remain",
                    );
                }
                let row =
                    Row::new().with("node_id", node_id).with("name", name).with("removed", true);
                session.out.one("name", &row.with("exposed_connection_strings", exposed))
            }
            Self::Promote { node } => {
                let client = session.client()?;
                let (node_id, name) = node_of(&client, &node).await?;
                client
                    .promote_node(proto::PromoteNodeRequest { node_id, request_id: String::new() })
                    .await?;
                done(session, "promoted", node_id, &name)
            }
            Self::Demote { node } => {
                let client = session.client()?;
                let (node_id, name) = node_of(&client, &node).await?;
                client
                    .demote_node(proto::DemoteNodeRequest { node_id, request_id: String::new() })
                    .await?;
                done(session, "demoted", node_id, &name)
            }
            Self::TransferLeader { node, group } => {
                let client = session.client()?;
                let (node_id, name) = node_of(&client, &node).await?;
                client
                    .transfer_leader(proto::TransferLeaderRequest { group: group.clone(), node_id })
                    .await?;
                let row =
                    Row::new().with("group", group).with("node_id", node_id).with("name", name);
                session.out.one("name", &row)
            }
            Self::Elect(elect) => elect.run(session).await,
            Self::ElectionTimeout(verb) => verb.run(session).await,
            Self::Observer(verb) => verb.run(session).await,
            Self::Snapshot { group } => {
                let request = proto::TriggerSnapshotRequest { group: group.clone() };
                let made = session.client()?.trigger_snapshot(request).await?;
                let row =
                    Row::new().with("group", group).with("snapshot_index", made.snapshot_index);
                session.out.one("snapshot_index", &row)
            }
        }
    }
}

fn done(session: &mut Session, what: &'static str, node_id: u64, name: &str) -> Result<()> {
    session
        .out
        .one("name", &Row::new().with("node_id", node_id).with("name", name).with(what, true))
}

impl JoinToken {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        match self {
            Self::Create { ttl } => {
                let request = proto::CreateJoinTokenRequest {
                    lifetime_seconds: ttl.as_secs().max(1),
                    request_id: String::new(),
                };
                let made = client.create_join_token(request).await?;
                let row = Row::new()
                    .with("token", made.token)
                    .with("id", made.id)
                    .with("expires", time(made.expires_unix_ms));
                session.out.one("token", &row)
            }
            Self::List => {
                let tokens = client.list_join_tokens(proto::ListJoinTokensRequest {}).await?.tokens;
                let row = |token: proto::JoinToken| {
                    Row::new()
                        .with("id", token.id)
                        .with("created", time(token.created_unix_ms))
                        .with("expires", time(token.expires_unix_ms))
                        .with("created_by", token.created_by)
                };
                let rows: Vec<Row> = tokens.into_iter().map(row).collect();
                session.out.list(TOKENS, "id", &rows)
            }
            Self::Revoke { id } => {
                let request =
                    proto::RevokeJoinTokenRequest { id: id.clone(), request_id: String::new() };
                client.revoke_join_token(request).await?;
                session.out.one("id", &Row::new().with("id", id).with("revoked", true))
            }
        }
    }
}

/// Returns the ID and the name of a node.
pub(super) async fn node_of(client: &Client, text: &str) -> Result<(u64, String)> {
    let nodes = client.topology().await?.nodes;
    find_node(&nodes, text).map(|node| (node.id, node.name.clone()))
}

/// Returns the name of a node. A node that is not among `nodes`, such as a removed one, has only its ID.
pub(super) fn node_name<'a>(nodes: impl IntoIterator<Item = &'a proto::Node>, id: u64) -> String {
    let node = nodes.into_iter().find(|node| node.id == id);
    node.map_or_else(|| format!("node {id}"), |node| node.name.clone())
}

/// Finds a node by ID or name.
fn find_node<'a>(nodes: &'a [proto::Node], text: &str) -> Result<&'a proto::Node> {
    let id = text.parse::<u64>().ok();
    nodes
        .iter()
        .find(|node| node.name.eq_ignore_ascii_case(text) || Some(node.id) == id)
        .ok_or_else(|| {
            CommandError::not_found(format!("node {text} not found; see `rookery cluster nodes`"))
        })
}

pub(super) fn node_row(node: &proto::Node) -> Row {
    Row::new()
        .with("id", node.id)
        .with("name", node.name.clone())
        .with("role", node.role.clone())
        .with("client_address", node.client_address.clone())
        .with("peer_address", node.peer_address.clone())
        .with("thumbprint", node.thumbprint.clone())
}
