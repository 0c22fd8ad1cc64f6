//! `rookery audit`: reads, exports and verifies the audit log.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, BufReader, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use rookery_audit::lines::{self, Verification, Verify};
use rookery_base::names::Thumbprint;
use rookery_client::{
    Client, Error,
    proto::{audit::v1 as proto, log::v1::AuditRecord},
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::{Value, json};

use super::{
    Column, CommandError, Result, Row, Session,
    cluster::{node_name, node_of},
    duration,
    output::{Format, column, time, wide},
};

/// Records per page.
const PAGE_SIZE: u32 = 500;
/// Delay before reopening a stream that the node has closed.
const TAIL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List audit records, newest first
    List {
        #[command(flatten)]
        filter: FilterArgs,
        /// List the oldest records first
        #[arg(long)]
        oldest_first: bool,
        /// Maximum number of records
        #[arg(long, default_value_t = 100, value_name = "N")]
        limit: usize,
    },
    /// Follow new audit records, one JSON object per line
    Tail {
        #[command(flatten)]
        filter: FilterArgs,
        /// Start after the record with this sequence number [default: now]
        #[arg(long, value_name = "SEQUENCE")]
        after: Option<u64>,
    },
    /// Verify the hash chain in the audit log or an exported file (exits with code 9 if verification fails)
    Verify {
        /// Exported file to verify offline
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Node certificates (PEM) used to verify the export's signatures
        #[arg(long, value_name = "FILE", requires = "file")]
        certs: Vec<PathBuf>,
    },
    /// Export the audit log as JSON lines, for archiving and offline verification
    Export {
        /// Output file (must not exist), created with mode 0600 [default: stdout]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(super) struct FilterArgs {
    /// Show only records newer than this duration, such as 30m or 7d
    #[arg(long, value_parser = duration, value_name = "AGE")]
    since: Option<Duration>,
    /// Show only records older than this duration, such as 1h
    #[arg(long, value_parser = duration, value_name = "AGE")]
    until: Option<Duration>,
    /// Filter by actor: part of the name, or a thumbprint prefix (at least 8 digits)
    #[arg(long, default_value = "", hide_default_value = true)]
    actor: String,
    /// Filter by operation, such as create-database
    #[arg(long, default_value = "", hide_default_value = true)]
    operation: String,
    /// Filter by target (substring)
    #[arg(long, default_value = "", hide_default_value = true)]
    target: String,
    /// Filter by outcome
    #[arg(long, value_parser = ["applied", "refused", "denied", "started"])]
    outcome: Option<String>,
    /// Filter by the node that received the request: its name or ID
    #[arg(long)]
    node: Option<String>,
    /// Filter by request ID
    // clap merges this with the global option of the same name, so both must have the same type.
    #[arg(long, value_name = "UUID")]
    request_id: Option<uuid::Uuid>,
}

impl FilterArgs {
    async fn message(&self, session: &mut Session) -> Result<proto::Filter> {
        let node_id = match &self.node {
            None => 0,
            // An ID needs no lookup, so that it also finds the records of a removed node.
            Some(node) => match node.parse::<u64>() {
                Ok(id) => id,
                Err(_) => node_of(&session.client()?, node).await?.0,
            },
        };
        let outcome = self.outcome.as_deref().and_then(lines::outcome_of);
        Ok(proto::Filter {
            from_unix_ms: self.since.map_or(0, ago),
            to_unix_ms: self.until.map_or(0, ago),
            actor: self.actor.clone(),
            operation: self.operation.clone(),
            target: self.target.clone(),
            outcome: outcome.map_or(0, |it| it as i32),
            node_id,
            request_id: self.request_id.map_or_else(String::new, |id| id.to_string()),
        })
    }
}

/// Returns the current time minus `age`, according to the local clock.
fn ago(age: Duration) -> i64 {
    let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    jiff::Timestamp::now().as_millisecond().saturating_sub(age)
}

const COLUMNS: &[Column] = &[
    column("sequence"),
    column("time"),
    column("outcome"),
    column("operation"),
    column("target"),
    column("actor_name"),
    column("reason"),
    column("count"),
    wide("actor"),
    wide("node"),
    wide("rule"),
    wide("database"),
    wide("remote"),
    wide("request_id"),
    wide("changes"),
    wide("details"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::List { filter, oldest_first, limit } => {
                let filter = filter.message(session).await?;
                list(session, filter, oldest_first, limit).await
            }
            Self::Tail { filter, after } => {
                let filter = filter.message(session).await?;
                tail(session, filter, after).await
            }
            Self::Verify { file: Some(file), certs } => verify_file(session, &file, &certs),
            Self::Verify { file: None, .. } => verify(session).await,
            Self::Export { out } => export(session, out.as_deref()).await,
        }
    }
}

async fn list(
    session: &mut Session,
    filter: proto::Filter,
    oldest_first: bool,
    limit: usize,
) -> Result<()> {
    let client = session.client()?;
    let mut request = proto::ListRecordsRequest {
        filter: Some(filter),
        oldest_first,
        page_size: PAGE_SIZE.min(u32::try_from(limit).unwrap_or(PAGE_SIZE)),
        page_token: String::new(),
    };
    let is_wide = session.out.format == Format::Wide;
    let nodes = if is_wide { client.topology().await?.nodes } else { Vec::new() };
    let named_row = |record: &AuditRecord| {
        if is_wide && record.node_id != 0 {
            return row(record).with("node", node_name(&nodes, record.node_id));
        }
        row(record)
    };
    let mut rows = Vec::new();
    loop {
        let page = client.list_records(request.clone()).await?;
        rows.extend(page.records.iter().map(named_row));
        if rows.len() >= limit || page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    rows.truncate(limit);
    session.out.list(COLUMNS, "sequence", &rows)
}

/// Follows the log until interrupted. If a node shuts down and closes the stream, the command continues on another
/// node.
async fn tail(session: &mut Session, filter: proto::Filter, after: Option<u64>) -> Result<()> {
    let client = session.client()?;
    let mut request =
        proto::TailRecordsRequest { filter: Some(filter), after_sequence: after.unwrap_or(0) };
    loop {
        match follow(session, &client, &mut request).await {
            Ok(()) | Err(FollowError::Again) => tokio::time::sleep(TAIL_PAUSE).await,
            Err(FollowError::Failed(failed)) => return Err(failed),
        }
    }
}

enum FollowError {
    Again,
    Failed(CommandError),
}

impl<E: Into<CommandError>> From<E> for FollowError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

async fn follow(
    session: &mut Session,
    client: &Client,
    request: &mut proto::TailRecordsRequest,
) -> std::result::Result<(), FollowError> {
    let mut records = client.tail_records(request.clone()).await?;
    loop {
        let batch = match records.message().await {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(()),
            Err(status) => {
                let error = Error::from(&status);
                let again = matches!(error, Error::Unavailable(_));
                return Err(if again { FollowError::Again } else { error.into() });
            }
        };
        for record in &batch.records {
            session.out.line(&line(record))?;
            request.after_sequence = record.sequence;
        }
    }
}

/// Formats a record as one JSON object, because a stream cannot be printed as a table.
fn line(record: &AuditRecord) -> String {
    let mut bytes = Vec::new();
    lines::record(record, &mut bytes);
    String::from_utf8_lossy(&bytes).trim_end().to_owned()
}

async fn verify(session: &mut Session) -> Result<()> {
    let client = session.client()?;
    let found = client.verify(proto::VerifyRequest {}).await?;
    let peers: Vec<String> = found
        .peers
        .iter()
        .map(|peer| {
            let word = match (peer.reachable, peer.equal) {
                (false, _) => "unreachable",
                (true, true) => "equal",
                (true, false) => "differs",
            };
            format!("{}: {word}", peer.name)
        })
        .collect();
    let mut row = Row::new()
        .with("intact", found.intact)
        .with("bad_sequence", found.bad_sequence)
        .with("why", found.why.clone())
        .with("node_id", found.node_id)
        .with("first_sequence", found.first_sequence)
        .with("last_sequence", found.last_sequence)
        .with("sealed_sequence", found.sealed_sequence)
        .with("records", found.records)
        .with("older_records", found.older_records)
        .with("checkpoints", found.checkpoints)
        .with("signatures_not_checked", found.checkpoints_without_certificate)
        .with("head_hash", hex::encode(&found.head_hash))
        .with("peers", peers);
    if session.out.is_table()
        && let Ok(topology) = client.topology().await
    {
        row = row.with("node", node_name(&topology.nodes, found.node_id));
    }
    session.out.outcome("intact", &row, &["intact"])?;
    if found.intact { Ok(()) } else { Err(CommandError::check(found.why)) }
}

fn verify_file(session: &mut Session, file: &Path, certs: &[PathBuf]) -> Result<()> {
    let mut certificates = BTreeMap::new();
    for path in certs {
        certificates.extend(certificates_in(path)?);
    }
    let opened = File::open(file).map_err(|error| CommandError::file(file, &error))?;
    match lines::verify(BufReader::new(opened), &certificates) {
        Ok(verified) => {
            if verified.walked.unchecked > 0 {
                super::message(&format!(
                    "warning: {} signatures were not checked, because their certificates are missing. Pass all current \
                     and previous node certificates with --certs",
                    verified.walked.unchecked
                ));
            }
            session.out.outcome("intact", &verified_row(&verified), &["intact"])
        }
        Err(Verify::Read(error)) => Err(CommandError::file(file, &error)),
        Err(Verify::ChainError(problem)) => {
            let row = Row::new()
                .with("intact", false)
                .with("bad_sequence", problem.sequence)
                .with("why", problem.why.clone());
            session.out.one("intact", &row)?;
            Err(CommandError::check(problem.to_string()))
        }
    }
}

fn verified_row(verified: &Verification) -> Row {
    Row::new()
        .with("intact", true)
        .with("cluster_id", verified.cluster_id.clone())
        .with("first_sequence", verified.anchor_sequence + 1)
        .with("last_sequence", verified.sequence)
        .with("head_hash", hex::encode(verified.hash))
        .with("records", verified.walked.records)
        .with("older_records", verified.walked.older)
        .with("checkpoints", verified.walked.checkpoints)
        .with("signatures_not_checked", verified.walked.unchecked)
        .with("sealed_sequence", verified.walked.sealed)
        .with("ending_checked", verified.ending_checked)
}

fn certificates_in(path: &Path) -> Result<Vec<(Thumbprint, Vec<u8>)>> {
    let pem = std::fs::read(path).map_err(|error| CommandError::file(path, &error))?;
    let found = CertificateDer::pem_slice_iter(&pem).collect::<std::result::Result<Vec<_>, _>>();
    let bad = |why: String| CommandError::usage(format!("{}: {why}", path.display()));
    let found = found.map_err(|error| bad(error.to_string()))?;
    if found.is_empty() {
        return Err(bad("no PEM certificate found".to_owned()));
    }
    Ok(found.into_iter().map(|der| (Thumbprint::of(&der), der.to_vec())).collect())
}

async fn export(session: &mut Session, out: Option<&Path>) -> Result<()> {
    let request = proto::ExportRequest { request_id: String::new() };
    let mut answer = session.client()?.export_audit(request).await?;
    let mut file = out.map(new_file).transpose()?;
    let mut bytes = 0;
    while let Some(part) = answer.message().await.map_err(|status| Error::from(&status))? {
        bytes += part.lines.len();
        match (&mut file, out) {
            (Some(file), Some(path)) => {
                file.write_all(&part.lines).map_err(|error| CommandError::file(path, &error))?;
            }
            (None, _) | (_, None) => session.out.bytes(&part.lines)?,
        }
    }
    let (Some(file), Some(path)) = (file, out) else { return Ok(()) };
    file.sync_all().map_err(|error| CommandError::file(path, &error))?;
    let row = Row::new().with("file", path.display().to_string()).with("bytes", bytes);
    session.out.one("file", &row)
}

pub(super) fn new_file(path: &Path) -> Result<File> {
    let opened: io::Result<File> =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    opened.map_err(|error| CommandError::file(path, &error))
}

fn row(record: &AuditRecord) -> Row {
    let request_id = uuid::Uuid::from_slice(&record.request_id);
    Row::new()
        .with("sequence", record.sequence)
        .with("time", time(record.at_unix_ms))
        .with("outcome", lines::outcome_word(record.outcome))
        .with("operation", record.operation.clone())
        .with("target", record.target.clone())
        .with("actor_name", record.actor_name.clone())
        .with("actor", hex::encode(&record.actor))
        .with("reason", record.reason.clone())
        .with("rule", record.rule.clone())
        .with("count", record.count)
        .with("node_id", record.node_id)
        .with("database", record.database.clone())
        .with("remote", record.remote.clone())
        .with("request_id", request_id.map_or_else(|_| String::new(), |id| id.to_string()))
        .with("index", record.index)
        .with("asked", request_fields(record))
        .with("changes", changes(record))
        .with("changes_left_out", record.changes_left_out)
        .with("details", record.details.clone())
        .with("first", time(record.first_unix_ms))
        .with("last", time(record.last_unix_ms))
        .with("hash", hex::encode(&record.hash))
}

fn request_fields(record: &AuditRecord) -> Value {
    let fields = record.asked.iter().map(|it| (it.name.clone(), Value::from(it.value.clone())));
    fields.collect::<serde_json::Map<_, _>>().into()
}

/// Returns changes such as `[{"record": "database 3 sales", "fields": {"enabled": {"before": "true", "after": ""}}}]`.
fn changes(record: &AuditRecord) -> Value {
    let changes = record.changes.iter().map(|change| {
        let fields = change.fields.iter().map(|field| {
            (field.name.clone(), json!({ "before": field.before, "after": field.after }))
        });
        let fields: serde_json::Map<_, _> = fields.collect();
        json!({ "record": change.record, "fields": fields })
    });
    changes.collect::<Vec<_>>().into()
}
