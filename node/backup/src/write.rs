//! Writes one backup: its file, a verification, and then its marker.

use std::{
    io::{self, BufWriter, Write as _},
    sync::Arc,
};

use rookery_base::names::DatabaseId;
use rookery_crypto::{
    BackupKey, BackupWriter, ExpectedBackup, WholeBackup, limits::BACKUP_CHUNK_BYTES,
};
use rookery_database::backup::{Items, can_continue};
use rookery_proto::{
    Reason,
    log::v1::{BackupManifest, Refusal, backup_item::Item},
    refusal::refusal,
    task::v1::BackupSummary,
};
use rookery_state::storage::{Read, Space};

use crate::{
    Chain, ChainName, Location, Marker, Owner, Repository, Result,
    chain::{file_name, marker_name},
    file::{OpenFile, damaged, decrypt, read_error, write_message},
    limits,
    store::{Writer, carried},
};

/// The fastest level that still finds repetitions between documents.
const COMPRESSION_LEVEL: i32 = 1;

/// A backup to write.
pub struct Backup<'a> {
    /// A view of the store at the index of the manifest.
    pub read: Arc<dyn Read>,
    /// The keyspace of the database.
    pub space: Space,
    /// Describes the database and the view.
    pub manifest: BackupManifest,
    /// Encrypts the file.
    pub key: &'a BackupKey,
    /// Names a new chain.
    pub owner: Owner,
    /// Whether only the owner's chains count against the limits. A database Admin then cannot displace them.
    pub has_own_limits: bool,
    /// Distinguishes the files of writers that overlap.
    pub epoch: u64,
    /// The chain to continue if that is possible. `None`: a full backup.
    pub chain: Option<ChainName>,
}

/// The last backup of a chain.
struct Predecessor {
    whole: WholeBackup,
    index: u64,
}

impl Backup<'_> {
    /// Returns where the chains of the database are.
    ///
    /// # Errors
    /// The cluster ID is malformed.
    pub fn location(&self) -> Result<Location> {
        let location = Location::new(&self.manifest.cluster_id, self.manifest.database_id);
        location.ok_or_else(|| refusal(Reason::Internal, "the cluster ID is malformed"))
    }

    /// Writes and verifies the backup. `on_documents` receives the number of documents and deletions so far.
    ///
    /// # Errors
    /// The store cannot be used or has no room, the database cannot be read, or the work must stop.
    pub fn write(
        mut self,
        repository: &Repository<'_>,
        on_documents: &dyn Fn(u64),
    ) -> Result<BackupSummary> {
        self.manifest.unix_ms = self.time_after_earlier_backups(repository)?;
        let (chain, predecessor) = match self.continuation(repository)? {
            Some((chain, predecessor)) => (chain, Some(predecessor)),
            None => {
                if self.counted_chains(repository)?.len() >= limits::CHAINS_MAX {
                    let why = format!(
                        "the database already has {} chains there; delete old ones",
                        limits::CHAINS_MAX
                    );
                    return Err(refusal(Reason::DestinationFull, why));
                }
                let name = ChainName { unix_ms: self.manifest.unix_ms, owner: self.owner };
                (Chain::new(self.location()?, name), None)
            }
        };
        let sequence = chain.marked.len() as u64;
        let name = file_name(sequence, self.epoch);
        let path = chain.path(&name);
        let written = self.write_file(repository, &path, predecessor.as_ref(), on_documents);
        let (marker, documents) = written.inspect_err(|_| {
            repository.pace.pause();
            drop(repository.store.delete(&path)); // Otherwise a later run deletes it.
            repository.store.delete_folder(&chain.folder());
        })?;
        rookery_base::fault_point!("backup-marker-before").map_err(|error| unreadable(&error))?;
        let json = serde_json::to_vec(&marker).map_err(|error| unreadable(&error))?;
        let marker_path = chain.path(&marker_name(sequence));
        if !repository.waiting(|| repository.store.put_if_absent(&marker_path, &json))? {
            return Err(refusal(Reason::Concurrency, "another node has continued the chain"));
        }
        // Only now can the writers of these files no longer mark them.
        let prefix = format!("{sequence}-");
        for leftover in chain.files.keys().filter(|it| it.starts_with(&prefix) && **it != name) {
            drop(repository.delete(&chain.path(leftover))); // The backup is done in any case.
        }
        let BackupManifest { cluster_id, database_id, index, unix_ms, .. } = self.manifest;
        let (chain, bytes) = (chain.name.to_string(), marker.bytes);
        Ok(BackupSummary {
            chain,
            sequence,
            unix_ms,
            index,
            bytes,
            documents,
            cluster_id,
            database_id,
        })
    }

    /// Restores select the newest backup by its time, but the clock of this node may be behind that of the last writer.
    fn time_after_earlier_backups(&self, repository: &Repository<'_>) -> Result<i64> {
        let now = self.manifest.unix_ms;
        let until = now.saturating_add(limits::TIME_LEAD_MS_MAX);
        match repository.newest_chain(&self.location()?, until) {
            Ok((newest, _)) => Ok(now.max(newest.saturating_add(1))),
            Err(error) if is_about_files(&error) => Ok(now),
            Err(error) => Err(error),
        }
    }

    /// Returns the chain to continue, as the store has it. Another node may have written it, or may have another folder
    /// under the same name.
    fn continuation(&self, repository: &Repository<'_>) -> Result<Option<(Chain, Predecessor)>> {
        let Some(name) = self.chain else { return Ok(None) };
        let chain = repository.chain(&self.location()?, name)?;
        let count = chain.complete_count();
        if chain.has_gap() || !(1..limits::CHAIN_BACKUPS_MAX).contains(&count) {
            return Ok(None);
        }
        let expected = ExpectedBackup::Numbered(DatabaseId(self.manifest.database_id), count - 1);
        let last = repository.marker(&chain, count - 1).and_then(|marker| {
            OpenFile::open(repository, &chain, (count - 1, &marker), self.key, expected)
        });
        let last = match last {
            Ok(last) => last,
            Err(error) if is_about_files(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let index = last.manifest.index;
        let is_earlier = index <= self.manifest.index;
        let can_continue =
            can_continue(&*self.read, self.space, index).map_err(|e| unreadable(&e))?;
        let predecessor = Predecessor { index, whole: last.into_predecessor() };
        Ok((is_earlier && can_continue).then_some((chain, predecessor)))
    }

    fn write_file(
        &self,
        repository: &Repository<'_>,
        path: &str,
        predecessor: Option<&Predecessor>,
        on_documents: &dyn Fn(u64),
    ) -> Result<(Marker, u64)> {
        let limit = self.limit(repository)?;
        let upload = repository.waiting(|| repository.store.create(path))?;
        let mut file = Writer { repository: *repository, upload, bytes: 0, limit };
        let encoded = self.encode(&mut file, predecessor, on_documents);
        let (whole, documents) =
            encoded.map_err(|e| carried(&e).unwrap_or_else(|| unreadable(&e)))?;
        let Writer { upload, bytes, .. } = file;
        repository.waiting(|| upload.finish())?;
        let (epoch, unix_ms, key_id) =
            (self.epoch, self.manifest.unix_ms, self.key.id().to_string());
        let marker = Marker { epoch, unix_ms, bytes, key_id };
        let expected = ExpectedBackup::Numbered(whole.header().database, whole.header().sequence);
        let mut stored = decrypt(repository, path, &marker, self.key, expected)?;
        io::copy(&mut stored, &mut io::sink()).map_err(|error| read_error(path, &error))?;
        if stored.finish().ok() != Some(whole) {
            return Err(damaged(path, "it is not the file that was written"));
        }
        Ok((marker, documents))
    }

    fn encode(
        &self,
        file: &mut Writer<'_>,
        predecessor: Option<&Predecessor>,
        on_documents: &dyn Fn(u64),
    ) -> io::Result<(WholeBackup, u64)> {
        let repository = file.repository;
        let file = BufWriter::with_capacity(limits::WRITE_BYTES, file);
        let database = DatabaseId(self.manifest.database_id);
        let encrypted = match predecessor {
            Some(last) => BackupWriter::after(file, self.key, &last.whole, BACKUP_CHUNK_BYTES)?,
            None => BackupWriter::full(file, self.key, database, BACKUP_CHUNK_BYTES)?,
        };
        let mut out = zstd::stream::write::Encoder::new(encrypted, COMPRESSION_LEVEL)?;
        write_message(&mut out, &self.manifest)?;
        let since = predecessor.map(|last| last.index);
        let mut items =
            Items::new(self.read.clone(), self.space, since).map_err(io::Error::other)?;
        let mut documents = 0;
        while let Some(step) = items.step().map_err(io::Error::other)? {
            for item in &step {
                documents +=
                    u64::from(matches!(item.item, Some(Item::Document(_) | Item::Deletion(_))));
                write_message(&mut out, item)?;
            }
            on_documents(documents);
            repository.waiting(|| Ok(())).map_err(Repository::io_error)?;
        }
        let (mut file, whole) = out.finish()?.finish()?;
        file.flush().map(|()| (whole, documents))
    }

    /// Returns the chains that count against the limits of this backup.
    fn counted_chains(&self, repository: &Repository<'_>) -> Result<Vec<ChainName>> {
        let all = repository.chain_names(&self.location()?)?.into_iter();
        Ok(all.filter(|name| !self.has_own_limits || name.owner == self.owner).collect())
    }

    /// Returns how many bytes the database may still add to the store, and the error beyond that.
    fn limit(&self, repository: &Repository<'_>) -> Result<Option<(u64, Refusal)>> {
        let Some(max) = repository.store.database_bytes_max() else { return Ok(None) };
        let (location, mut left) = (self.location()?, max);
        for name in self.counted_chains(repository)? {
            let chain = repository.chain(&location, name)?;
            left = chain.files.values().fold(left, |left, bytes| left.saturating_sub(*bytes));
        }
        let why = format!(
            "the backups of this database would exceed the {} GiB that the folder allows; keep fewer of them, or ask \
             an Operator to raise the limit",
            max >> 30
        );
        Ok(Some((left, refusal(Reason::DestinationFull, why))))
    }
}

/// Returns whether an error concerns the files of one chain, and not the store or the work as a whole.
pub(crate) fn is_about_files(error: &Refusal) -> bool {
    matches!(
        error.reason(),
        Some(Reason::BackupDamaged | Reason::BackupIncomplete | Reason::BackupKeyWrong)
    )
}

fn unreadable(error: &dyn std::error::Error) -> Refusal {
    refusal(Reason::Internal, format!("the backup could not be made: {error}"))
}
