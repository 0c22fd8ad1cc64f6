//! Verifies a cluster backup, and copies it to the folders of the nodes that will restore it.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use rookery_base::config::FormationBackup;
use rookery_client::proto::log::v1::{
    ClusterBackupPart, ClusterBackupSummary, cluster_backup_record::Kind,
};
use rookery_crypto::{BackupKey, BackupReader, SecretKey};

use crate::{
    CommandError, Result,
    backup::read_key,
    contexts::write_private,
    output::{printable, time},
    partial_file::PartialFile,
};

/// A cluster backup that was authenticated to its end.
pub(crate) struct Backup {
    path: PathBuf,
    key: BackupKey,
    summary: ClusterBackupSummary,
    /// The CAs that the clients of the old cluster trust, in DER.
    pub(super) server_cas: Vec<Vec<u8>>,
}

/// Returns the names of the backup and its key in the folder of a node.
pub(super) fn files() -> FormationBackup {
    FormationBackup { file: "restore.backup".into(), key_file: "restore.key".into() }
}

impl Backup {
    pub(super) fn verify(path: &Path, key_file: &Path) -> Result<Self> {
        let key = BackupKey::given(read_key(key_file)?);
        let (mut reader, mut server_cas) = (open(path, &key)?, Vec::new());
        loop {
            let part = ClusterBackupPart::read_from(&mut reader).map_err(|e| unusable(path, &e))?;
            for record in part.records {
                let unknown = || unusable(path, &"it is from a newer version of Rookery");
                if let Kind::Settings(settings) = record.kind.ok_or_else(unknown)? {
                    server_cas = settings.server_cas;
                }
            }
            if let Some(summary) = part.summary {
                return Ok(Self { path: path.to_owned(), key, summary, server_cas });
            }
        }
    }

    pub(super) fn description(&self) -> String {
        format!(
            "The backup of cluster {} from {} has {} certificates and lists {} databases. Certificates that were \
             revoked since then become valid again.",
            printable(&self.summary.cluster_id),
            time(self.summary.created_unix_ms).as_str().unwrap_or_default(),
            self.summary.certificates,
            self.summary.databases
        )
    }

    /// Writes a copy with a key of its own. The real key must not reach the nodes, because it opens other backups too.
    pub(super) fn copy_to(&self, folder: &Path) -> Result<()> {
        let (names, key) = (files(), SecretKey::random());
        let key = key.map_err(|e| CommandError::unexpected(e.to_string()))?;
        write_private(&folder.join(names.key_file), key.expose())?;
        let path = folder.join(names.file);
        let failed = |error: io::Error| CommandError::file(&path, &error);
        let _ = fs::remove_file(&path); // An interrupted run may have left a copy with another key.
        let partial = PartialFile::create(&path)?;
        let mut writer =
            rookery_crypto::cluster_backup_writer(&partial.file, &BackupKey::given(key))
                .map_err(failed)?;
        io::copy(&mut open(&self.path, &self.key)?, &mut writer).map_err(failed)?;
        writer.finish().map_err(failed)?;
        partial.publish()
    }
}

fn open(path: &Path, key: &BackupKey) -> Result<BackupReader<File>> {
    let file = File::open(path).map_err(|e| CommandError::file(path, &e))?;
    rookery_crypto::cluster_backup_reader(file, key).map_err(|e| unusable(path, &e))
}

fn unusable(path: &Path, why: &dyn std::fmt::Display) -> CommandError {
    CommandError::check(format!("cannot use {} as a cluster backup: {why}", path.display()))
}
