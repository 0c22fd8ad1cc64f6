//! Administration of this node's keys: status, rotation, and the recovery export.
//!
//! No function returns a key, except [`NodeKeys::export`], whose recovery key decrypts the data folder without the
//! master key. The next master key is configured in `[encryption.next]`, which is read again for each rotation.
//! Requests never contain a key or a key file path.

use rookery_base::{
    clock::{Clock as _, SystemClock},
    config::{self, Config, Encryption, MasterKeySource as Configured},
    names::{GroupId, Timestamp},
};
use rookery_crypto::{
    KeyId, Keyring, MasterKey, MasterKeySource, PassphraseSource, RecoveryKey, SealingKey,
    memory::Protection,
};
use rookery_edge::{convert, own_certificate::OwnCertificate};
use rookery_state::storage::{self, Batch, Durability, Read as _, Space, Store as _, Table};
use rookery_storage::{Phase, Progress, Rocks, Rotation, Sentinel, Subject};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Weak},
};
use tonic::{Code, Status};

use parking_lot::Mutex;
use rookery_proto::{
    Reason,
    security::v1::{
        DataKeyStatus, FileKeyStatus, GetKeyStatusResponse, MasterKeyStatus, MemoryStatus,
        RecoveryStatus, RotateMasterKeyResponse, RotationStatus,
    },
};
use zeroize::Zeroizing;

/// Keyspace that records the last recovery export.
const SPACE: Space = Space { table: Table::Node, group: GroupId::CLUSTER, generation: 0 };
const EXPORTED_KEY: &[u8] = b"recovery export";

/// An error from a key operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No next master key is configured, or the configuration cannot be read.
    #[error("{0}")]
    Configuration(String),
    /// The next master key is already in use.
    #[error(
        "the next master key ({0}) is already in use; set its source in [encryption] and delete [encryption.next]"
    )]
    SameKey(KeyId),
    /// A recovery export has already been created.
    #[error("a recovery export of this node already exists; use --force to create another one")]
    Exported,
    /// The keyring or a key source failed.
    #[error(transparent)]
    Crypto(#[from] rookery_crypto::Error),
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
}

/// The components that [`NodeKeys`] needs.
pub struct Parts {
    /// The configuration that the node was started with.
    pub config: Arc<Config>,
    /// The store.
    pub store: Arc<Rocks>,
    /// The keyring.
    pub keyring: Arc<Keyring>,
    /// Whether the keyring was opened with the next master key.
    pub by_next: bool,
    /// The key for decrypting secrets that were encrypted for this node.
    pub sealing: Arc<SealingKey>,
    /// The sentinel file, which detects a truncated log.
    pub sentinel: Arc<Sentinel>,
    /// The node's certificates.
    pub own: Arc<OwnCertificate>,
}

/// The keys of this node.
pub struct NodeKeys {
    node: String,
    folder: PathBuf,
    config: Arc<Config>,
    store: Arc<Rocks>,
    keyring: Arc<Keyring>,
    /// The source of the current master key. Locked while the key is rotated.
    source: Mutex<MasterKeySource>,
    rotation: Rotation,
}

impl NodeKeys {
    /// Sets up key administration and resumes unfinished rotations.
    ///
    /// # Errors
    /// Fails if the rotation thread cannot be started, or the configuration names no master key.
    pub fn start(parts: Parts) -> Result<Arc<Self>, Error> {
        let Parts { config, store, keyring, by_next, sealing, sentinel, own } = parts;
        log_locked_memory();
        let (current, next) = sources(&config.encryption)?;
        let folder = config.node.data.clone();
        let source = if by_next { next.unwrap_or(current) } else { current };
        let others = {
            let (folder, keyring) = (folder.clone(), keyring.clone());
            // Use a weak reference. `OwnCertificate` holds the consensus layer, which this closure must not keep alive.
            let own: Weak<OwnCertificate> = Arc::downgrade(&own);
            Box::new(move || -> storage::Result<()> {
                let failed =
                    |error: rookery_crypto::Error| storage::Error::Folder(error.to_string());
                sealing.reseal(&folder, &keyring).map_err(failed)?;
                own.upgrade().map_or(Ok(()), |own| own.reseal()).map_err(failed)?;
                sentinel.reseal()
            })
        };
        let rotation = Rotation::start(store.clone(), others)?;
        let (node, source) = (config.node.name.clone(), Mutex::new(source));
        Ok(Arc::new(Self { node, folder, config, store, keyring, source, rotation }))
    }

    /// Encrypts the keyring with the next master key from the configuration. Blocks the thread, for up to 30 seconds if
    /// the key comes from a command.
    ///
    /// # Errors
    /// [`Error::Configuration`], [`Error::SameKey`] or [`Error::Crypto`] if the next key cannot be used. The current
    /// master key then stays in use. [`Error::Storage`] if the keyring cannot be written. The file on disk may then
    /// need either key, so both must stay configured.
    pub fn rotate_master(&self) -> Result<RotateMasterKeyResponse, Error> {
        let mut source = self.source.lock();
        let config = self.configured()?;
        let (current, next) = sources(&config.encryption)?;
        let next = next.ok_or_else(|| {
            let why = "no next master key is configured; set a key source in [encryption.next] (no restart needed)";
            Error::Configuration(why.to_owned())
        })?;
        let former = self.keyring.master_key_id();
        let master = MasterKey::load_next(&next, &self.folder)?;
        if master.id() == former {
            return Err(Error::SameKey(former));
        }
        self.store.rotate_master_key(&master)?;
        tracing::warn!(%former, master_key = %master.id(), source = %next, "the master key was rotated");
        *source = next.clone();
        Ok(RotateMasterKeyResponse {
            node: self.node.clone(),
            former_id: former.to_string(),
            id: master.id().to_string(),
            source: next.to_string(),
            advice: settle_advice(&next, &current),
        })
    }

    /// Creates a new data key and starts to re-encrypt all data with it. Returns false if a rotation is already running.
    ///
    /// # Errors
    /// [`Error::Storage`] if this node has no key for the group, or the keyring cannot be written.
    pub fn rotate(&self, subject: Subject) -> Result<bool, Error> {
        Ok(self.rotation.rotate(subject)?)
    }

    /// Returns whether this node has a key for a group.
    #[must_use]
    pub fn holds(&self, group: GroupId) -> bool {
        self.store.has_key(group)
    }

    /// Returns the status of all keys.
    ///
    /// # Errors
    /// [`Error::Storage`] if the store cannot be read.
    pub fn status(&self, name: impl Fn(GroupId) -> String) -> Result<GetKeyStatusResponse, Error> {
        let progress = self.rotation.progress();
        let keys = self.keyring.keys();
        let data_key = |group: GroupId| {
            let (version, older_versions) = newest(keys.versions(group).collect());
            let rotation = Some(rotation(progress.get(&Subject::Group(group))));
            DataKeyStatus {
                group: name(group),
                group_id: group.0,
                version,
                older_versions,
                rotation,
            }
        };
        let data_keys = keys.groups().map(data_key).collect();
        Ok(GetKeyStatusResponse {
            node: self.node.clone(),
            master_key: Some(self.master_key_status()),
            data_keys,
            file_key: Some(self.file_key_status(&progress)?),
            memory: Some(memory_status()),
            recovery: self.recovery_status()?,
        })
    }

    /// Creates a recovery export, which opens this node's data folder without its master key. Returns the content of
    /// the file, the recovery key for the file, and the ID of the current master key.
    ///
    /// # Errors
    /// [`Error::Exported`] if an export has already been created and `force` is false; [`Error::Crypto`] if the export
    /// cannot be created; [`Error::Storage`] if the store cannot be read or written.
    pub fn export(&self, force: bool) -> Result<(Vec<u8>, Zeroizing<String>, KeyId), Error> {
        let _no_rotation = self.source.lock();
        if !force && self.exported()?.is_some() {
            return Err(Error::Exported);
        }
        let key = RecoveryKey::random()?;
        let content = self.keyring.export(&key)?;
        let master = self.keyring.master_key_id();
        let at = SystemClock.wall().0.to_be_bytes();
        let mut note = Batch::default();
        note.put(SPACE, EXPORTED_KEY, [at.as_slice(), master.to_string().as_bytes()].concat());
        self.store.write(note, Durability::Synced)?;
        Ok((content, key.expose_text(), master))
    }

    /// Returns the time of the last export and the ID of its master key.
    ///
    /// # Errors
    /// [`Error::Storage`] if the store cannot be read.
    pub fn exported(&self) -> Result<Option<(Timestamp, String)>, Error> {
        let Some(note) = self.store.get(SPACE, EXPORTED_KEY)? else { return Ok(None) };
        let parsed = note.split_first_chunk::<8>().map(|(at, master)| {
            (Timestamp(i64::from_be_bytes(*at)), String::from_utf8_lossy(master).into_owned())
        });
        Ok(parsed)
    }

    /// Reads the configuration file again.
    fn configured(&self) -> Result<Config, Error> {
        let again = self.config.loaded_from.as_ref().map(|from| from.again());
        let failed = |error: config::Error| Error::Configuration(error.to_string());
        again.unwrap_or_else(|| Ok(Config::clone(&self.config))).map_err(failed)
    }

    fn master_key_status(&self) -> MasterKeyStatus {
        let source = self.source.lock().clone();
        let configured = self.configured().and_then(|config| sources(&config.encryption));
        let (from_next, advice) = match &configured {
            Ok((current, _)) if *current == source => (false, String::new()),
            Ok((current, _)) => (true, settle_advice(&source, current)),
            Err(error) => (false, error.to_string()),
        };
        let id = self.keyring.master_key_id().to_string();
        MasterKeyStatus { id, source: source.to_string(), from_next, advice }
    }

    fn file_key_status(
        &self,
        progress: &BTreeMap<Subject, Progress>,
    ) -> Result<FileKeyStatus, Error> {
        let (version, older_versions) = newest(self.store.file_key_versions());
        let files = self.store.files_by_key()?;
        Ok(FileKeyStatus {
            version,
            older_versions,
            files: files.values().sum(),
            older_files: files.range(..version).map(|(_, files)| files).sum(),
            rotation: Some(rotation(progress.get(&Subject::Files))),
        })
    }

    fn recovery_status(&self) -> Result<Option<RecoveryStatus>, Error> {
        let current = self.keyring.master_key_id().to_string();
        Ok(self.exported()?.map(|(at, master_key_id)| RecoveryStatus {
            made_unix_ms: at.0,
            current: master_key_id == current,
            master_key_id,
        }))
    }
}

/// Returns the sources of the current and the next master key.
///
/// # Errors
/// [`Error::Configuration`] if no master key is configured.
pub fn sources(
    encryption: &Encryption,
) -> Result<(MasterKeySource, Option<MasterKeySource>), Error> {
    let current = encryption.source().map(source).ok_or_else(|| {
        let why = "no master key is configured; set a key source in [encryption]";
        Error::Configuration(why.to_owned())
    })?;
    Ok((current, encryption.next.as_ref().and_then(|next| next.source()).map(source)))
}

fn source(configured: Configured<'_>) -> MasterKeySource {
    let passphrase = MasterKeySource::Passphrase;
    match configured {
        Configured::File(path) => MasterKeySource::File(path.to_owned()),
        Configured::Env(name) => MasterKeySource::Environment(name.to_owned()),
        Configured::Exec(words) => MasterKeySource::Command(words.to_vec()),
        Configured::PassphraseFile(path) => passphrase(PassphraseSource::File(path.to_owned())),
        Configured::PassphraseExec(words) => passphrase(PassphraseSource::Command(words.to_vec())),
        Configured::PassphrasePrompt => passphrase(PassphraseSource::Prompt),
    }
}

/// Returns instructions for the steps that the administrator must still take after a master key rotation.
fn settle_advice(in_use: &MasterKeySource, configured: &MasterKeySource) -> String {
    format!(
        "next: in [encryption], replace {configured} with {in_use}, and delete [encryption.next]. Keep the old key \
         only for older copies of the data folder"
    )
}

/// Returns the newest version, which encrypts new data, and the older versions.
fn newest(mut versions: Vec<u32>) -> (u32, Vec<u32>) {
    (versions.pop().unwrap_or_default(), versions)
}

fn rotation(progress: Option<&Progress>) -> RotationStatus {
    let Some(progress) = progress else { return RotationStatus::default() };
    let (phase, details) = match &progress.phase {
        Phase::Queued => ("queued", String::new()),
        Phase::Resealing => ("resealing", String::new()),
        Phase::Waiting(readers) => ("waiting", format!("for {readers} earlier reads to finish")),
        Phase::NextStart(files) => {
            ("next-start", format!("{files} files will be rewritten at the next restart"))
        }
        Phase::Done => ("done", String::new()),
        Phase::Stopped(why) => ("stopped", why.clone()),
    };
    let (records, resealed) = (progress.records, progress.resealed);
    RotationStatus { phase: phase.to_owned(), records, resealed, details }
}

fn memory_status() -> MemoryStatus {
    let now = Protection::now();
    MemoryStatus {
        held_bytes: now.held_bytes,
        locked_bytes: now.locked_bytes,
        limit_bytes: now.limit_bytes.unwrap_or_default(),
        needed_bytes: now.needed_bytes(),
        core_dumps_off: now.core_dumps_off,
        dumpable_off: now.dumpable_off,
    }
}

/// Logs at startup how much memory is locked and what limit is needed.
fn log_locked_memory() {
    let now = Protection::now();
    if now.all_locked() {
        tracing::info!(
            core_dumps_off = now.core_dumps_off,
            dumpable_off = now.dumpable_off,
            "{now}"
        );
    } else {
        tracing::warn!(
            "{now}: the rest may be swapped to disk; raise the limit (ulimit -l, LimitMEMLOCK)"
        );
    }
}

/// Converts an error for the caller. The message may contain local file names, but never a key.
pub fn status(error: &Error) -> Status {
    let reason = match error {
        Error::Configuration(_) => Reason::NoNextMasterKey,
        Error::SameKey(_) => Reason::SameMasterKey,
        Error::Exported => Reason::AlreadyExported,
        Error::Storage(storage::Error::NoKey(_)) => Reason::NotHeldHere,
        Error::Crypto(_) => Reason::MasterKeySource,
        Error::Storage(error) => return convert::internal("The key operation failed", error),
    };
    convert::Answer::new(Code::FailedPrecondition, reason, sentence(&error.to_string())).status()
}

/// Turns an error message into a complete sentence.
fn sentence(words: &str) -> String {
    let mut letters = words.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).chain(['.']).collect()
}
