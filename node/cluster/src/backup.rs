//! Cluster backups: the records that belong to no database and no node, and the commands that restore them (ADR 48).
//!
//! A backup carries whole records, so new fields need no code here. A new kind of record needs a case in
//! `ClusterBackupRecord`, a row in [`SECTIONS`] and an arm in [`insert`].
//!
//! **Invariant:** all records are restored before the cluster is formed, so no call is authorized with a part of them.

use std::{ops::ControlFlow, sync::Arc};

use rookery_authz::ServerOperation;
use rookery_base::names::Timestamp;
use rookery_proto::{
    config::v1::ClientConfiguration,
    log::v1::{
        CertificateRecord, ClusterBackupPart, ClusterBackupRecord, ClusterBackupSummary,
        ClusterSettings, DatabaseRecord, FormCluster, FormClusterFromBackup, Refusal,
        RestoreClusterRecords, SecurityPolicyRecord, TaskRecord, TombstoneRecord, TrustRecord,
        cluster_backup_record::Kind, trust_record,
    },
};
use rookery_state::{
    results::Error,
    storage::{Read, Space},
};

use crate::{
    ApplyContext, Outcome, Registry, check,
    command::{Authority, Command, Trace},
    done, limits,
    lost_databases::lost_record,
    nodes,
    records::{self, Record},
    recovery::refuse_certificates,
    second_factor::without_secret,
    tasks::{SERVER_WIDE, without_author},
};

/// Reads the next records of one kind.
type Section = fn(&mut ClusterBackup) -> Result<Vec<Kind>, Error>;

/// The content of a backup, in order. The settings must come first.
const SECTIONS: &[Section] = &[
    |backup| backup.take(|record| Some(Kind::Settings(record))),
    |backup| {
        backup.take(|record: TrustRecord| match record.record? {
            trust_record::Record::Policy(policy) => Some(Kind::Policy(policy)),
            trust_record::Record::WellKnownAdmins(_) => None, // Each node declares its own.
        })
    },
    |backup| backup.take(|record| Some(Kind::Tombstone(record))),
    |backup| {
        let at_unix_ms = backup.summary.created_unix_ms;
        backup.take(|record: CertificateRecord| match record.node_id {
            0 => Some(Kind::Certificate(record)),
            // The old nodes must not join the new cluster.
            _ => {
                Some(Kind::Tombstone(TombstoneRecord { key_digest: record.key_digest, at_unix_ms }))
            }
        })
    },
    |backup| backup.take(|record| without_secret(record).map(Kind::SecondFactor)),
    |backup| backup.take(|record| Some(Kind::Licence(record))),
    |backup| {
        backup.take(|task: TaskRecord| {
            (task.database_id == SERVER_WIDE).then(|| Kind::Task(without_author(task, 0)))
        })
    },
    |backup| backup.take(|record| Some(Kind::LostDatabase(record))),
    |backup| {
        let cluster_id = backup.summary.cluster_id.clone();
        backup.take(|record: DatabaseRecord| {
            Some(Kind::LostDatabase(lost_record(&cluster_id, &record)))
        })
    },
];

/// Produces the parts of a backup from a view of the cluster group's state.
pub struct ClusterBackup {
    read: Arc<dyn Read>,
    space: Space,
    summary: ClusterBackupSummary,
    /// The position in [`SECTIONS`].
    section: usize,
    /// The ID of the section's next record.
    next_id: Vec<u8>,
}

impl ClusterBackup {
    /// Starts the backup of a cluster.
    #[must_use]
    pub fn new(read: Arc<dyn Read>, space: Space, cluster_id: String, at: Timestamp) -> Self {
        let summary =
            ClusterBackupSummary { cluster_id, created_unix_ms: at.0, ..Default::default() };
        Self { read, space, summary, section: 0, next_id: Vec::new() }
    }

    /// Returns the next part. The last one has a summary.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn next_part(&mut self) -> Result<ClusterBackupPart, Error> {
        let Some(section) = SECTIONS.get(self.section) else {
            return Ok(ClusterBackupPart {
                records: Vec::new(),
                summary: Some(self.summary.clone()),
            });
        };
        let mut records = Vec::new();
        for kind in section(self)? {
            self.summary.certificates += u64::from(matches!(kind, Kind::Certificate(_)));
            self.summary.databases += u64::from(matches!(kind, Kind::LostDatabase(_)));
            records.push(ClusterBackupRecord { kind: Some(kind) });
        }
        Ok(ClusterBackupPart { records, summary: None })
    }

    /// Converts the next records of type `R`, and moves to the next section after the last one.
    fn take<R: Record>(&mut self, convert: impl Fn(R) -> Option<Kind>) -> Result<Vec<Kind>, Error> {
        let (mut kinds, mut bytes, mut next_id) = (Vec::new(), 0, None);
        records::from::<R>(&*self.read, self.space, &self.next_id, |record, size| {
            if bytes >= limits::BACKUP_PART_BYTES {
                next_id = Some(record.id());
                return ControlFlow::Break(());
            }
            bytes += size;
            kinds.extend(convert(record));
            ControlFlow::Continue(())
        })?;
        self.section += usize::from(next_id.is_none());
        self.next_id = next_id.unwrap_or_default();
        Ok(kinds)
    }
}

impl Command for RestoreClusterRecords {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn authority(&self) -> Authority {
        Authority::Setup
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    /// The audit chain begins when the cluster is formed.
    fn trace(&self) -> Trace {
        Trace::None
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        nodes::not_formed(state)?;
        refuse_certificates(state)?;
        let first = self.records.first().and_then(|record| record.kind.as_ref());
        if state.registry.revision == 0 && !matches!(first, Some(Kind::Settings(_))) {
            return Err(
                check::invalid("records", "the backup does not begin with its settings").into()
            );
        }
        // A copy, because a refusal must change nothing.
        let mut registry = state.registry.clone();
        let mut writes = Vec::new();
        for record in &self.records {
            let unknown =
                || check::invalid("records", "the backup is from a newer version of Rookery");
            let kind = record.kind.clone().ok_or_else(unknown)?;
            let write = insert(&mut registry, kind, state.entry.index);
            writes.push(write.map_err(|why| check::invalid("records", why))?);
        }
        for (key, value) in writes {
            state.overlay.put(&key, value)?;
        }
        *state.registry = registry;
        state.changed = true;
        Ok(done())
    }
}

/// Adds a record of a backup to the registry, and returns its key and value. Its revisions become `revision`, because
/// they were positions in another log.
fn insert(registry: &mut Registry, kind: Kind, revision: u64) -> Result<(Vec<u8>, Vec<u8>), Error> {
    match kind {
        Kind::Settings(record) => {
            let client_configuration =
                record.client_configuration.map(|it| ClientConfiguration { revision, ..it });
            // A cluster without an ID is not formed.
            let record =
                ClusterSettings { cluster_id: String::new(), client_configuration, ..record };
            registry.set_settings(record.clone());
            Ok(records::encode(&record))
        }
        Kind::Policy(policy) => {
            let policy = trust_record::Record::Policy(SecurityPolicyRecord { revision, ..policy });
            let record = TrustRecord { record: Some(policy) };
            registry.trust.set(record.clone())?;
            Ok(records::encode(&record))
        }
        Kind::Certificate(record) => {
            let record = CertificateRecord { revision, ..record };
            registry.set_certificate(record.clone())?;
            Ok(records::encode(&record))
        }
        Kind::Tombstone(record) => {
            registry.trust.set_tombstone(&record)?;
            Ok(records::encode(&record))
        }
        Kind::SecondFactor(record) => {
            registry.set_second_factor(record.clone())?;
            Ok(records::encode(&record))
        }
        Kind::Licence(record) => {
            registry.licence = Arc::new(record.clone());
            Ok(records::encode(&record))
        }
        Kind::Task(record) => {
            let record = TaskRecord {
                database_id: SERVER_WIDE,
                disabled: true,
                ..without_author(record, revision)
            };
            registry.tasks.insert(record.clone());
            Ok(records::encode(&record))
        }
        Kind::LostDatabase(record) => {
            registry.set_lost_database(record.clone());
            Ok(records::encode(&record))
        }
    }
}

impl Command for FormClusterFromBackup {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn authority(&self) -> Authority {
        Authority::Setup
    }

    fn check(&self) -> Result<(), Refusal> {
        fields(self)?.0.check()
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        nodes::not_formed(state)?;
        refuse_certificates(state)?;
        let (form, backup) = fields(self)?;
        let Some(mut settings) = records::get::<ClusterSettings>(state.overlay, &[])? else {
            return Err(check::invalid("backup", "no records were restored").into());
        };
        let outcome = nodes::register_founders(state, form)?;
        settings.cluster_id.clone_from(&form.cluster_id);
        settings.founding_cluster_id.clear();
        settings.former_cluster_ids.push(backup.cluster_id.clone());
        settings.next_node_id = state.settings()?.next_node_id;
        settings.next_database_id =
            settings.next_database_id.saturating_add(self.skipped_database_ids.into());
        settings.server_cas.retain(|der| !form.server_cas.contains(der));
        settings.server_cas = [form.server_cas.as_slice(), &settings.server_cas].concat();
        settings.server_cas.truncate(limits::SERVER_CAS_MAX);
        state.store_settings(settings)?;
        Ok(outcome)
    }
}

fn fields(
    command: &FormClusterFromBackup,
) -> Result<(&FormCluster, &ClusterBackupSummary), Refusal> {
    let both = command.form.as_ref().zip(command.backup.as_ref());
    both.ok_or_else(|| {
        check::invalid("form", "the formation and the summary of the backup are required")
    })
}
