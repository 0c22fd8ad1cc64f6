//! The export format (one JSON object per line) and its offline verification.
//!
//! ```text
//! {"begin":{"format":2,"cluster_id":…,"anchor_sequence":…,"anchor_hash":…,"older_sequence":…,"older_hash":…}}
//! {"record":{…}} …              the administrative records up to the anchor
//! {"checkpoint":{…}}            of the anchor, if there is one
//! {"record":{…}} …              in sequence, each followed by its checkpoint if it has one
//! {"end":{"records":…,"checkpoints":…,"sequence":…,"hash":…,…,"signature":…}}
//! ```
//!
//! Bytes are in hex. Empty fields are omitted. Unknown fields are refused, because no hash covers them.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, Read as _},
};

use rookery_base::names::Thumbprint;
use rookery_pki::tls::{self, SchemeSignature};
use rookery_proto::log::v1::{
    AuditChange, AuditCheckpoint, AuditDifference, AuditField, AuditOutcome, AuditRecord,
};
use serde::{Deserialize, Serialize};

use super::{
    Hash,
    chain::{Chain, ChainError, Start, WalkCounts},
    checkpoint::Ending,
};
use crate::limits;

/// Version of the export format.
const FORMAT: u32 = 2;

/// One line of an export.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Line {
    Begin(Begin),
    Record(Box<Record>),
    Checkpoint(Checkpoint),
    End(End),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Begin {
    format: u32,
    cluster_id: String,
    anchor_sequence: u64,
    #[serde(with = "hex::serde")]
    anchor_hash: Hash,
    older_sequence: u64,
    #[serde(with = "hex::serde")]
    older_hash: Hash,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the name of an outcome.
#[must_use]
pub fn outcome_word(number: i32) -> &'static str {
    match AuditOutcome::try_from(number) {
        Ok(AuditOutcome::Applied) => "applied",
        Ok(AuditOutcome::Refused) => "refused",
        Ok(AuditOutcome::Denied) => "denied",
        Ok(AuditOutcome::Started) => "started",
        Ok(AuditOutcome::Unspecified) | Err(_) => "",
    }
}

/// Returns the outcome with this name.
#[must_use]
pub fn outcome_of(word: &str) -> Option<AuditOutcome> {
    use AuditOutcome::{Applied, Denied, Refused, Started};
    [Applied, Refused, Denied, Started].into_iter().find(|it| outcome_word(*it as i32) == word)
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Record {
    sequence: u64,
    at_unix_ms: i64,
    outcome: String,
    operation: String,
    #[serde(skip_serializing_if = "is_default")]
    target: String,
    #[serde(skip_serializing_if = "is_default", with = "hex::serde")]
    actor: Vec<u8>,
    #[serde(skip_serializing_if = "is_default")]
    actor_name: String,
    node_id: u64,
    index: u64,
    #[serde(skip_serializing_if = "is_default", with = "hex::serde")]
    request_id: Vec<u8>,
    #[serde(skip_serializing_if = "is_default")]
    reason: String,
    #[serde(skip_serializing_if = "is_default")]
    rule: String,
    #[serde(skip_serializing_if = "is_default")]
    database: String,
    #[serde(skip_serializing_if = "is_default")]
    remote: String,
    count: u64,
    #[serde(skip_serializing_if = "is_default")]
    first_unix_ms: i64,
    #[serde(skip_serializing_if = "is_default")]
    last_unix_ms: i64,
    #[serde(skip_serializing_if = "is_default")]
    asked: Vec<Field>,
    #[serde(skip_serializing_if = "is_default")]
    changes: Vec<Change>,
    #[serde(skip_serializing_if = "is_default")]
    changes_left_out: u64,
    #[serde(skip_serializing_if = "is_default")]
    details: String,
    #[serde(skip_serializing_if = "is_default")]
    administrative: bool,
    administrative_sequence: u64,
    #[serde(with = "hex::serde")]
    administrative_hash: Vec<u8>,
    #[serde(with = "hex::serde")]
    previous: Vec<u8>,
    #[serde(with = "hex::serde")]
    hash: Vec<u8>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Field {
    name: String,
    value: String,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    record: String,
    fields: Vec<Difference>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Difference {
    name: String,
    before: String,
    after: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Checkpoint {
    sequence: u64,
    #[serde(with = "hex::serde")]
    hash: Vec<u8>,
    at_unix_ms: i64,
    node_id: u64,
    #[serde(with = "hex::serde")]
    thumbprint: Vec<u8>,
    scheme: u32,
    #[serde(with = "hex::serde")]
    signature: Vec<u8>,
    index: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct End {
    records: u64,
    older: u64,
    checkpoints: u64,
    sequence: u64,
    #[serde(with = "hex::serde")]
    hash: Hash,
    at_unix_ms: i64,
    node_id: u64,
    #[serde(with = "hex::serde")]
    thumbprint: [u8; 32],
    scheme: u32,
    #[serde(with = "hex::serde")]
    signature: Vec<u8>,
}

impl From<&AuditRecord> for Record {
    fn from(record: &AuditRecord) -> Self {
        let request_fields = record.asked.iter();
        let request_fields =
            request_fields.map(|it| Field { name: it.name.clone(), value: it.value.clone() });
        let fields = |change: &AuditChange| {
            let fields = change.fields.iter().map(|it| Difference {
                name: it.name.clone(),
                before: it.before.clone(),
                after: it.after.clone(),
            });
            fields.collect()
        };
        let changes = record.changes.iter();
        let changes =
            changes.map(|it| Change { record: it.record.clone(), fields: fields(it) }).collect();
        Self {
            sequence: record.sequence,
            at_unix_ms: record.at_unix_ms,
            outcome: outcome_word(record.outcome).to_owned(),
            operation: record.operation.clone(),
            target: record.target.clone(),
            actor: record.actor.clone(),
            actor_name: record.actor_name.clone(),
            node_id: record.node_id,
            index: record.index,
            request_id: record.request_id.clone(),
            reason: record.reason.clone(),
            rule: record.rule.clone(),
            database: record.database.clone(),
            remote: record.remote.clone(),
            count: record.count,
            first_unix_ms: record.first_unix_ms,
            last_unix_ms: record.last_unix_ms,
            asked: request_fields.collect(),
            changes,
            changes_left_out: record.changes_left_out,
            details: record.details.clone(),
            administrative: record.administrative,
            administrative_sequence: record.administrative_sequence,
            administrative_hash: record.administrative_hash.clone(),
            previous: record.previous.clone(),
            hash: record.hash.clone(),
        }
    }
}

impl From<Record> for AuditRecord {
    fn from(line: Record) -> Self {
        let differences = |fields: Vec<Difference>| {
            let fields = fields.into_iter().map(|it| AuditDifference {
                name: it.name,
                before: it.before,
                after: it.after,
            });
            fields.collect()
        };
        let request_fields = line.asked.into_iter();
        let changes = line.changes.into_iter();
        Self {
            sequence: line.sequence,
            at_unix_ms: line.at_unix_ms,
            // Map an unknown outcome to 0. The record then fails hash verification.
            outcome: outcome_of(&line.outcome).map_or(0, |it| it as i32),
            operation: line.operation,
            target: line.target,
            actor: line.actor,
            actor_name: line.actor_name,
            node_id: line.node_id,
            index: line.index,
            request_id: line.request_id,
            reason: line.reason,
            rule: line.rule,
            database: line.database,
            remote: line.remote,
            count: line.count,
            first_unix_ms: line.first_unix_ms,
            last_unix_ms: line.last_unix_ms,
            asked: request_fields.map(|it| AuditField { name: it.name, value: it.value }).collect(),
            changes: changes
                .map(|it| AuditChange { record: it.record, fields: differences(it.fields) })
                .collect(),
            changes_left_out: line.changes_left_out,
            details: line.details,
            administrative: line.administrative,
            administrative_sequence: line.administrative_sequence,
            administrative_hash: line.administrative_hash,
            previous: line.previous,
            hash: line.hash,
        }
    }
}

impl From<&AuditCheckpoint> for Checkpoint {
    fn from(checkpoint: &AuditCheckpoint) -> Self {
        Self {
            sequence: checkpoint.sequence,
            hash: checkpoint.hash.clone(),
            at_unix_ms: checkpoint.at_unix_ms,
            node_id: checkpoint.node_id,
            thumbprint: checkpoint.thumbprint.clone(),
            scheme: checkpoint.scheme,
            signature: checkpoint.signature.clone(),
            index: checkpoint.index,
        }
    }
}

impl From<Checkpoint> for AuditCheckpoint {
    fn from(line: Checkpoint) -> Self {
        Self {
            sequence: line.sequence,
            hash: line.hash,
            at_unix_ms: line.at_unix_ms,
            node_id: line.node_id,
            thumbprint: line.thumbprint,
            scheme: line.scheme,
            signature: line.signature,
            index: line.index,
        }
    }
}

fn write(line: &Line, to: &mut Vec<u8>) {
    // Serializing plain structs into memory cannot fail.
    if serde_json::to_writer(&mut *to, line).is_ok() {
        to.push(b'\n');
    }
}

/// Writes the first line of an export.
pub fn begin(cluster_id: &str, start: Start, to: &mut Vec<u8>) {
    let begin = Begin {
        format: FORMAT,
        cluster_id: cluster_id.to_owned(),
        anchor_sequence: start.anchor,
        anchor_hash: start.hash,
        older_sequence: start.older_anchor,
        older_hash: start.older_hash,
    };
    write(&Line::Begin(begin), to);
}

/// Writes a record line.
pub fn record(record: &AuditRecord, to: &mut Vec<u8>) {
    write(&Line::Record(Box::new(record.into())), to);
}

/// Writes a checkpoint line.
pub fn checkpoint(checkpoint: &AuditCheckpoint, to: &mut Vec<u8>) {
    write(&Line::Checkpoint(checkpoint.into()), to);
}

/// Writes the last line of an export.
pub fn end(ending: &Ending, signed: SchemeSignature, to: &mut Vec<u8>) {
    let end = End {
        records: ending.records,
        older: ending.older,
        checkpoints: ending.checkpoints,
        sequence: ending.sequence,
        hash: ending.hash,
        at_unix_ms: ending.at_unix_ms,
        node_id: ending.node_id,
        thumbprint: *ending.thumbprint.as_bytes(),
        scheme: signed.scheme,
        signature: signed.signature,
    };
    write(&Line::End(end), to);
}

/// The result of a successful verification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verification {
    /// Cluster ID.
    pub cluster_id: String,
    /// Sequence number of the anchor; 0 if no record was pruned.
    pub anchor_sequence: u64,
    /// Sequence number of the last record.
    pub sequence: u64,
    /// Hash of the last record.
    pub hash: Hash,
    /// Counts of verified records and checkpoints.
    pub walked: WalkCounts,
    /// Whether the signature of the last line was checked.
    pub ending_checked: bool,
}

/// Verifies an export. Checks a signature only if `certificates` contains the signer's certificate.
///
/// # Errors
/// [`Verify::ChainError`] if the export fails verification; [`Verify::Read`] if it cannot be read.
pub fn verify(
    from: impl BufRead,
    certificates: &BTreeMap<Thumbprint, Vec<u8>>,
) -> Result<Verification, Verify> {
    let mut lines = Lines { from, number: 0 };
    let Some(Line::Begin(begin)) = lines.next()? else {
        return Err(ChainError::at(0, "the first line is not an export header").into());
    };
    if begin.format != FORMAT {
        let why = format!(
            "unsupported export format {}; this version reads format {FORMAT}",
            begin.format
        );
        return Err(ChainError::at(0, why).into());
    }
    let start = Start {
        anchor: begin.anchor_sequence,
        hash: begin.anchor_hash,
        older_anchor: begin.older_sequence,
        older_hash: begin.older_hash,
    };
    let mut chain = Chain::new(&begin.cluster_id, start)?;
    loop {
        match lines.next()? {
            Some(Line::Record(record)) => chain.record(&(*record).into())?,
            Some(Line::Checkpoint(checkpoint)) => {
                let signer = Thumbprint::from_bytes(&checkpoint.thumbprint).ok();
                let certificate = signer.and_then(|signer| certificates.get(&signer));
                chain.checkpoint(&checkpoint.into(), certificate.map(Vec::as_slice))?;
            }
            Some(Line::End(end)) => {
                if lines.next()?.is_some() {
                    return Err(
                        ChainError::at(0, "unexpected data after the end of the export").into()
                    );
                }
                return Ok(ended(&chain, &begin, &end, certificates)?);
            }
            Some(Line::Begin(_)) => {
                return Err(ChainError::at(0, "unexpected second export header").into());
            }
            None => {
                let why = "is missing, along with any later records: the export is truncated";
                return Err(ChainError::at(chain.head().0 + 1, why).into());
            }
        }
    }
}

fn ended(
    chain: &Chain,
    begin: &Begin,
    end: &End,
    certificates: &BTreeMap<Thumbprint, Vec<u8>>,
) -> Result<Verification, ChainError> {
    let walked = chain.end(end.sequence, &end.hash)?;
    let claimed = (end.records, end.older, end.checkpoints);
    if claimed != (walked.records, walked.older, walked.checkpoints) {
        let why = format!(
            "the last line declares {} records, {} older records and {} checkpoints, but the export contains {}, {} \
             and {}",
            end.records,
            end.older,
            end.checkpoints,
            walked.records,
            walked.older,
            walked.checkpoints
        );
        return Err(ChainError::at(0, why));
    }
    let ending = Ending {
        cluster_id: begin.cluster_id.clone(),
        anchor_sequence: begin.anchor_sequence,
        older_anchor: begin.older_sequence,
        records: end.records,
        older: end.older,
        checkpoints: end.checkpoints,
        sequence: end.sequence,
        hash: end.hash,
        at_unix_ms: end.at_unix_ms,
        node_id: end.node_id,
        thumbprint: thumbprint(&end.thumbprint)?,
    };
    let certificate = certificates.get(&ending.thumbprint);
    let signed = SchemeSignature { scheme: end.scheme, signature: end.signature.clone() };
    if certificate.is_some_and(|it| !tls::is_signed(it, &ending.message(), &signed)) {
        let why = format!("the last line is not signed by node {}", ending.node_id);
        return Err(ChainError::at(0, why));
    }
    Ok(Verification {
        cluster_id: ending.cluster_id,
        anchor_sequence: ending.anchor_sequence,
        sequence: ending.sequence,
        hash: ending.hash,
        walked,
        ending_checked: certificate.is_some(),
    })
}

fn thumbprint(bytes: &[u8]) -> Result<Thumbprint, ChainError> {
    Thumbprint::from_bytes(bytes).map_err(|why| ChainError::at(0, why.to_string()))
}

/// The reason why an export could not be verified.
#[derive(Debug, thiserror::Error)]
pub enum Verify {
    /// The export failed verification.
    #[error(transparent)]
    ChainError(#[from] ChainError),
    /// The export cannot be read.
    #[error("cannot read the export: {0}")]
    Read(#[from] io::Error),
}

struct Lines<R> {
    from: R,
    number: u64,
}

impl<R: BufRead> Lines<R> {
    fn next(&mut self) -> Result<Option<Line>, Verify> {
        let mut bytes = Vec::new();
        let bound = limits::AUDIT_LINE_BYTES_MAX as u64;
        self.from.by_ref().take(bound).read_until(b'\n', &mut bytes)?;
        if bytes.is_empty() {
            return Ok(None);
        }
        self.number += 1;
        let malformed = |why: String| ChainError::at(0, format!("line {} {why}", self.number));
        if bytes.pop() != Some(b'\n') {
            return Err(malformed(format!("is truncated or longer than {bound} bytes")).into());
        }
        let line = serde_json::from_slice(&bytes);
        Ok(Some(line.map_err(|error| malformed(format!("is malformed: {error}")))?))
    }
}
