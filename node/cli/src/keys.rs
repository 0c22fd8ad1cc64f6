//! `rookery keys`: the keys that protect the nodes' data folders. Each node has its own keys, so the commands call the
//! nodes one by one.

use clap::{ArgGroup, Args, Subcommand};
use rookery_client::{
    Client, Reason,
    proto::{
        cluster::v1::Node,
        security::v1::{self as proto, rotate_data_key_request as rotated},
    },
};

use super::{
    Column, CommandError, Result, Row, Session,
    contexts::Place,
    output::{column, time, wide},
    server::SocketOf,
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Show each node's encryption keys, rotations in progress and memory protection
    Status {
        /// Show only this node (name or ID)
        #[arg(long)]
        node: Option<String>,
    },
    /// Rotate an encryption key
    Rotate(Rotate),
}

/// Arguments for `rookery keys rotate`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("subject").required(true), group = ArgGroup::new("place").required(true))]
pub(super) struct Rotate {
    /// Switch to the master key set in the [encryption.next] section of the node's configuration
    #[arg(long, group = "subject")]
    master: bool,
    /// Rotate a database's data key; existing data is re-encrypted in the background
    #[arg(long, value_name = "NAME", group = "subject")]
    database: Option<String>,
    /// Rotate the data key for the cluster state
    #[arg(long, group = "subject")]
    cluster: bool,
    /// Rotate the storage file key; the rotation completes at the next restart
    #[arg(long, group = "subject")]
    files: bool,
    /// Rotate only on this node (name or ID)
    #[arg(long, group = "place")]
    node: Option<String>,
    /// Rotate on all nodes, one at a time
    #[arg(long, group = "place")]
    all: bool,
}

const STATUS: &[Column] = &[
    column("node"),
    column("key"),
    column("id"),
    column("older"),
    column("rotation"),
    column("resealed"),
    column("records"),
    column("details"),
    wide("group_id"),
];
const ROTATED: &[Column] =
    &[column("node"), column("key"), column("started"), column("id"), column("details")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Status { node } => status(session, node.as_deref()).await,
            Self::Rotate(rotate) => rotate.run(session).await,
        }
    }
}

/// Returns the selected nodes, each with a client that calls only that node.
async fn nodes(client: &Client, named: Option<&str>) -> Result<Vec<(Node, Client)>> {
    let all = client.topology().await?.nodes;
    let meant = |node: &Node| named.is_none_or(|it| node.name == it || node.id.to_string() == it);
    let nodes: Vec<_> = all
        .into_iter()
        .filter(meant)
        .map(|node| {
            let pinned = client.pinned(&node.client_address);
            (node, pinned)
        })
        .collect();
    if nodes.is_empty() {
        let message = format!("node {} not found", named.unwrap_or_default());
        return Err(CommandError::not_found(message));
    }
    Ok(nodes)
}

async fn status(session: &mut Session, named: Option<&str>) -> Result<()> {
    let client = session.client()?;
    let (mut rows, mut errors) = (Vec::new(), Vec::new());
    for (node, pinned) in nodes(&client, named).await? {
        match pinned.get_key_status(proto::GetKeyStatusRequest {}).await {
            Ok(status) => rows.extend(rows_of(&node.name, status)),
            Err(error) => errors.push(CommandError::from(error).context(&node.name)),
        }
    }
    session.out.list(STATUS, "key", &rows)?;
    CommandError::combine(errors).map_or(Ok(()), Err)
}

fn rows_of(node: &str, status: proto::GetKeyStatusResponse) -> Vec<Row> {
    let begin = |key: &str| Row::new().with("node", node).with("key", key);
    let mut rows = Vec::new();
    if let Some(master) = status.master_key {
        let details = match master.advice.as_str() {
            "" => format!("from {}", master.source),
            advice => format!("from {}: {advice}", master.source),
        };
        let rotation = if master.from_next { "rotated" } else { "" };
        let row = begin("master").with("id", master.id).with("older", "");
        rows.push(row.with("rotation", rotation).with("details", details));
    }
    for key in status.data_keys {
        let row =
            begin(&key.group).with("id", key.version).with("older", list(&key.older_versions));
        let row = rotation(row, key.rotation.unwrap_or_default(), "");
        rows.push(row.with("group_id", key.group_id));
    }
    if let Some(files) = status.file_key {
        let row =
            begin("files").with("id", files.version).with("older", list(&files.older_versions));
        let counted =
            format!("{} of {} files still use an older key", files.older_files, files.files);
        rows.push(rotation(row, files.rotation.unwrap_or_default(), &counted));
    }
    if let Some(memory) = status.memory {
        rows.push(begin("memory").with("details", memory_words(&memory)));
    }
    let recovery = match status.recovery {
        None => "no recovery export".to_owned(),
        Some(it) => format!(
            "exported at {} for master key {}{}",
            time(it.made_unix_ms).as_str().unwrap_or_default(),
            it.master_key_id,
            if it.current { "" } else { " (outdated: create a new export)" }
        ),
    };
    rows.push(begin("recovery").with("details", recovery));
    rows
}

fn memory_words(memory: &proto::MemoryStatus) -> String {
    let limit = match memory.limit_bytes {
        0 => "no limit".to_owned(),
        limit => format!("limit {} KiB", limit / 1024),
    };
    let off = |off: bool| if off { "off" } else { "ON" };
    format!(
        "{} of {} KiB locked, {limit}, {} KiB needed; core dumps {}, debugger access {}",
        memory.locked_bytes / 1024,
        memory.held_bytes / 1024,
        memory.needed_bytes / 1024,
        off(memory.core_dumps_off),
        off(memory.dumpable_off)
    )
}

fn rotation(row: Row, rotation: proto::RotationStatus, otherwise: &str) -> Row {
    let details = if rotation.details.is_empty() { otherwise.to_owned() } else { rotation.details };
    row.with("rotation", rotation.phase)
        .with("resealed", rotation.resealed)
        .with("records", rotation.records)
        .with("details", details)
}

fn list(versions: &[u32]) -> String {
    versions.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

impl Rotate {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let (mut rows, mut errors) = (Vec::new(), Vec::new());
        for (node, pinned) in nodes(&client, self.node.as_deref()).await? {
            match self.on(&node.name, &pinned).await {
                Ok(row) => rows.push(row),
                // Ignore nodes without a replica of the database.
                Err(error) if self.all && error.reason() == Reason::NotHeldHere => {}
                Err(error) => errors.push(CommandError::from(error).context(&node.name)),
            }
        }
        session.out.list(ROTATED, "node", &rows)?;
        CommandError::combine(errors).map_or(Ok(()), Err)
    }

    async fn on(
        &self,
        node: &str,
        client: &Client,
    ) -> std::result::Result<Row, rookery_client::Error> {
        if self.master {
            let rotated = client.rotate_master_key(proto::RotateMasterKeyRequest {}).await?;
            let row = Row::new().with("node", node).with("key", "master").with("started", true);
            return Ok(row.with("id", rotated.id).with("details", rotated.advice));
        }
        let (subject, key) = match &self.database {
            Some(name) => (rotated::Subject::Database(name.clone()), name.as_str()),
            None if self.cluster => (rotated::Subject::Cluster(true), "cluster"),
            None => (rotated::Subject::Files(true), "files"),
        };
        let request = proto::RotateDataKeyRequest { subject: Some(subject) };
        let rotated = client.rotate_data_key(request).await?;
        let details = match rotated.started {
            true => "started; see `rookery keys status`",
            false => "a rotation is already running",
        };
        let row = Row::new().with("node", node).with("key", key);
        Ok(row.with("started", rotated.started).with("details", details))
    }
}

/// Arguments for `rookery recovery-export`.
#[derive(Debug, Args)]
pub(super) struct RecoveryExport {
    /// Output file (must not exist)
    #[arg(long, value_name = "FILE")]
    out: std::path::PathBuf,
    /// Create a new export even if one already exists
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    socket: SocketOf,
}

impl RecoveryExport {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let place = Place::take(&self.out)?;
        let exported = self.socket.connect(session)?.export_recovery(self.force).await?;
        let recovery_key = zeroize::Zeroizing::new(exported.recovery_key);
        let written = place.display();
        place.fill(&exported.content)?;
        super::message(
            "The recovery key will not be shown again. Store it separately from the file.",
        );
        let row = Row::new()
            .with("file", written)
            .with("recovery_key", recovery_key.as_str())
            .with("master_key", exported.master_key_id);
        session.out.one("file", &row)
    }
}
