//! Keys of the cluster's records inside its keyspace, and functions to read and write them.
//!
//! | key | value |
//! | --- | --- |
//! | `10` | `ClusterSettings`; exists once the cluster is formed |
//! | `11` thumbprint (32 bytes) | `CertificateRecord` |
//! | `12` database ID (8 bytes big endian) | `DatabaseRecord` |
//! | `13` node ID (8 bytes big endian) | `NodeRecord`; kept after removal, so that IDs and incarnations are never reused |
//! | `14` token ID | `JoinTokenRecord` |
//! | `16` thumbprint (32 bytes) | `UseRecord`; does not change the registry's revision |
//! | `17` key digest (32 bytes) | `TombstoneRecord`; never deleted |
//! | `18` `00` | `TrustRecord` with the security policy |
//! | `18` `01` node ID (8 bytes big endian) | `TrustRecord` with the well-known admins that the node declares |
//! | `19` | `CertificateReplacement`: the running one, or the last one if none is running |
//! | `1c` sequence (8 bytes big endian) | `AuditRecord` |
//! | `1d` sequence (8 bytes big endian) | `AuditCheckpoint` |
//! | `1e` | `AuditHead`; exists from the first audit record on |
//! | `1f` key ID (8 bytes big endian) | `ClusterSecretRecord` |
//! | `20` thumbprint (32 bytes) | `SecondFactorRecord` |
//! | `2a` thumbprint (32 bytes) | `AuditSigner`; never deleted |
//! | `30` task ID (8 bytes big endian) | `TaskRecord` |
//! | `31` database ID, task ID | `TaskStatusRecord` |
//! | `32` log index | `RestoreRecord` |
//! | `34` database ID (8 bytes big endian), name | `ConnectionStringRecord` |
//! | `36` inverted sequence (8 bytes big endian) | `DecisionRecord`; the newest comes first |
//! | `37` | `ObserverRecord` |
//! | `38` | `ElectionTimeoutRecord` |
//! | `39` | `LicenceRecord` |
//! | `3a` database ID (8 bytes big endian) | `LostDatabaseRecord` |
//! | `52` | `AcmeRecord` |
//! | `53` node ID (8 bytes big endian) | `AcmeNodeRecord` |
//!
//! Every component has a fixed length or comes last. `00` to `0f` are reserved for the layer above (applied position,
//! membership), `70` and `71` for [`rookery_state::results`].

use std::ops::{Bound, ControlFlow};

use prost::Message;
use rookery_proto::log::v1::{
    AcmeNodeRecord, AcmeRecord, AuditCheckpoint, AuditHead, AuditRecord, AuditSigner,
    CertificateRecord, CertificateReplacement, ClusterSecretRecord, ClusterSettings,
    ConnectionStringRecord, DatabaseRecord, DecisionRecord, ElectionTimeoutRecord, JoinTokenRecord,
    LicenceRecord, LostDatabaseRecord, NodeRecord, ObserverRecord, RestoreRecord,
    SecondFactorRecord, TaskRecord, TaskStatusRecord, TombstoneRecord, TrustRecord, UseRecord,
    trust_record,
};
use rookery_state::{
    results::Error,
    storage::{self, Overlay, Read, Space},
};

/// A kind of record: its key prefix, its name in errors, and its ID.
pub(super) trait Record: Message + Default {
    const PREFIX: u8;
    const WHAT: &'static str;
    /// Returns the part of the record's key after the prefix.
    fn id(&self) -> Vec<u8>;
}

macro_rules! records {
    ($($record:ident $prefix:literal $what:literal $this:ident => $id:expr;)*) => {
    $(
        impl Record for $record {
            const PREFIX: u8 = $prefix;
            const WHAT: &'static str = $what;
            fn id(&self) -> Vec<u8> {
                let $this = self;
                $id
            }
        }
    )*

        /// Prefix, name and full message name of every kind of record, for the audit log. The name is wrong for
        /// `AuditRecord`, which is a public message, but the audit log never decodes its own records.
        pub(super) const KINDS: &[(u8, &str, &str)] =
            &[$(($prefix, $what, concat!("rookery.log.v1.", stringify!($record))),)*];
    };
}
records! {
    ClusterSettings 0x10 "cluster settings" _this => Vec::new();
    CertificateRecord 0x11 "certificate" this => this.thumbprint.clone();
    DatabaseRecord 0x12 "database" this => this.id.to_be_bytes().to_vec();
    LostDatabaseRecord 0x3a "lost database" this => this.id.to_be_bytes().to_vec();
    NodeRecord 0x13 "node" this => this.id.to_be_bytes().to_vec();
    JoinTokenRecord 0x14 "join token" this => this.id.as_bytes().to_vec();
    UseRecord 0x16 "use" this => this.thumbprint.clone();
    TombstoneRecord 0x17 "tombstone" this => this.key_digest.clone();
    TrustRecord 0x18 "security policy" this => match &this.record {
        Some(trust_record::Record::Policy(_)) => vec![0],
        Some(trust_record::Record::WellKnownAdmins(declared)) => declaration_id(declared.node_id),
        None => Vec::new(), // No valid record has this key, so reading it fails.
    };
    CertificateReplacement 0x19 "server certificates" _this => Vec::new();
    AcmeRecord 0x52 "ACME settings" _this => Vec::new();
    AcmeNodeRecord 0x53 "ACME state of node" this => this.node_id.to_be_bytes().to_vec();
    ConnectionStringRecord 0x34 "connection string" this => connection_string_id(this.database_id, &this.name);
    DecisionRecord 0x36 "observer decision" this => decision_id(this.sequence).to_vec();
    ObserverRecord 0x37 "observer" _this => Vec::new();
    ElectionTimeoutRecord 0x38 "election timeout" _this => Vec::new();
    LicenceRecord 0x39 "licence" _this => Vec::new();
    TaskRecord 0x30 "task" this => this.id.to_be_bytes().to_vec();
    TaskStatusRecord 0x31 "task status" this => this.instance.unwrap_or_default().to_bytes();
    RestoreRecord 0x32 "restore" this => this.id().to_be_bytes().to_vec();
    // Audit log.
    AuditRecord 0x1c "audit record" this => this.sequence.to_be_bytes().to_vec();
    AuditCheckpoint 0x1d "audit checkpoint" this => this.sequence.to_be_bytes().to_vec();
    AuditHead 0x1e "audit head" _this => Vec::new();
    AuditSigner 0x2a "audit signer" this => this.thumbprint.clone();
    ClusterSecretRecord 0x1f "cluster secret" this => this.key_id.to_be_bytes().to_vec();
    SecondFactorRecord 0x20 "second factor" this => this.thumbprint.clone();
}

pub(super) fn connection_string_id(database_id: u64, name: &str) -> Vec<u8> {
    [database_id.to_be_bytes().as_slice(), name.as_bytes()].concat()
}

/// Returns the part of a key that the audit log shows before the name of the record.
pub(super) fn shown_id(key: &[u8]) -> &[u8] {
    let end = if key.first() == Some(&ConnectionStringRecord::PREFIX) { 9 } else { key.len() };
    key.get(1..end).unwrap_or_default()
}

/// Returns the ID of a decision. Later decisions have lower IDs, because scans only run forwards.
pub(super) fn decision_id(sequence: u64) -> [u8; 8] {
    (!sequence).to_be_bytes()
}

/// Returns the ID of the record that lists a node's well-known admins.
pub(super) fn declaration_id(node_id: u64) -> Vec<u8> {
    [&[1], node_id.to_be_bytes().as_slice()].concat()
}

/// Returns the node whose well-known admins are stored under a key; `None` for keys of other records.
pub(super) fn declaring_node(key: &[u8]) -> Option<u64> {
    let id = key.strip_prefix(&[TrustRecord::PREFIX, 1])?;
    id.try_into().ok().map(u64::from_be_bytes)
}

fn key<R: Record>(id: &[u8]) -> Vec<u8> {
    [&[R::PREFIX], id].concat()
}

fn decode<R: Record>(bytes: &[u8]) -> Result<R, Error> {
    R::decode(bytes).map_err(|e| Error::corrupt(R::WHAT, e))
}

pub(super) fn get<R: Record>(state: &Overlay<'_>, id: &[u8]) -> Result<Option<R>, Error> {
    state.get(&key::<R>(id))?.map(|bytes| decode(&bytes)).transpose()
}

/// Returns a record that must exist according to the registry.
pub(super) fn require<R: Record>(state: &Overlay<'_>, id: &[u8]) -> Result<R, Error> {
    get(state, id)?.ok_or_else(|| Error::corrupt(R::WHAT, "it is missing"))
}

pub(super) fn put<R: Record>(state: &mut Overlay<'_>, record: &R) -> Result<(), Error> {
    Ok(state.put(&key::<R>(&record.id()), record.encode_to_vec())?)
}

/// Returns the key and the value under which [`put`] stores a record.
pub(super) fn encode<R: Record>(record: &R) -> (Vec<u8>, Vec<u8>) {
    (key::<R>(&record.id()), record.encode_to_vec())
}

pub(super) fn delete<R: Record>(state: &mut Overlay<'_>, id: &[u8]) -> Result<(), Error> {
    state.delete(&key::<R>(id))?;
    Ok(())
}

/// Returns the first record of type `R` whose ID is at least `id`, taking pending changes into account.
pub(super) fn first_pending<R: Record>(state: &Overlay<'_>, id: &[u8]) -> Result<Option<R>, Error> {
    let mut first = None;
    let to = [R::PREFIX + 1];
    state.scan(&key::<R>(id), Bound::Excluded(&to), &mut |stored, bytes| {
        first = Some(decode_under::<R>(stored, &bytes));
        ControlFlow::Break(())
    })?;
    first.transpose()
}

/// Returns a record from a store.
pub(super) fn find<R: Record>(
    read: &dyn Read,
    space: Space,
    id: &[u8],
) -> Result<Option<R>, Error> {
    read.get(space, &key::<R>(id))?.map(|bytes| decode(&bytes)).transpose()
}

/// Visits the records of type `R` in key order, starting at `id`, until `visit` returns `Break`.
pub(super) fn from<R: Record>(
    read: &dyn Read,
    space: Space,
    id: &[u8],
    mut visit: impl FnMut(R, usize) -> ControlFlow<()>,
) -> Result<(), Error> {
    let mut failed = None;
    let to = [R::PREFIX + 1];
    read.scan(
        space,
        &key::<R>(id),
        Bound::Excluded(&to),
        &mut |stored, bytes| match decode_under::<R>(stored, &bytes) {
            Ok(record) => visit(record, bytes.len()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        },
    )?;
    failed.map_or(Ok(()), Err)
}

fn decode_under<R: Record>(stored: &[u8], bytes: &[u8]) -> Result<R, Error> {
    let record = decode::<R>(bytes)?;
    if key::<R>(&record.id()) == stored {
        return Ok(record);
    }
    Err(Error::corrupt(R::WHAT, "it is stored under the wrong key"))
}

pub(super) fn settings(read: &dyn Read, space: Space) -> Result<Option<ClusterSettings>, Error> {
    read.get(space, &key::<ClusterSettings>(&[]))?.map(|bytes| decode(&bytes)).transpose()
}

/// Visits all stored records of type `R` in key order.
pub(super) fn all<R: Record>(
    read: &dyn Read,
    space: Space,
    visit: impl FnMut(R) -> Result<(), Error>,
) -> Result<(), Error> {
    collect(visit, |from, to, each| read.scan(space, from, to, each))
}

/// Visits all records of type `R`, taking pending changes into account.
pub(super) fn all_pending<R: Record>(
    state: &Overlay<'_>,
    visit: impl FnMut(R) -> Result<(), Error>,
) -> Result<(), Error> {
    collect(visit, |from, to, each| state.scan(from, to, each))
}

fn collect<R: Record>(
    mut visit: impl FnMut(R) -> Result<(), Error>,
    scan: impl FnOnce(
        &[u8],
        Bound<&[u8]>,
        &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
    ) -> storage::Result<()>,
) -> Result<(), Error> {
    let mut failed = None;
    scan(&[R::PREFIX], Bound::Excluded(&[R::PREFIX + 1]), &mut |stored, bytes| {
        let visited = decode_under::<R>(stored, &bytes).and_then(&mut visit);
        match visited {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    failed.map_or(Ok(()), Err)
}
