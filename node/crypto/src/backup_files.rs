//! The files of backup keys, and the encryption of cluster backups.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use rookery_base::{names::DatabaseId, os::secret_file};

use crate::{
    BackupKey, BackupReader, BackupWriter, Error, ExpectedBackup, Result, SecretKey, limits, master,
};

/// The database in the header of a cluster backup. No database has this ID, so the kinds of backup cannot be confused.
const CLUSTER: DatabaseId = DatabaseId(0);
/// Enough to recognize a key that was saved as text.
const KEY_FILE_BYTES_MAX: usize = 128;

/// Reads a backup key: a secret file with 32 raw bytes.
///
/// # Errors
/// [`Error::Folder`] if the file cannot be read, is open to other users, or has another length.
pub fn read_backup_key(path: &Path) -> Result<SecretKey> {
    let refuse = |why: String| Error::Folder(format!("the backup key {} {why}", path.display()));
    let content =
        secret_file::open(path).and_then(|file| secret_file::read(file, KEY_FILE_BYTES_MAX));
    let content = content.map_err(|why| refuse(format!("{why}; {}", why.advice())))?;
    master::raw(&content).map_err(refuse)
}

/// Begins a cluster backup.
///
/// # Errors
/// Same as for [`BackupWriter::full`].
pub fn cluster_backup_writer<W: Write>(out: W, key: &BackupKey) -> io::Result<BackupWriter<W>> {
    BackupWriter::full(out, key, CLUSTER, limits::BACKUP_CHUNK_BYTES)
}

/// Opens a cluster backup.
///
/// # Errors
/// Same as for [`BackupReader::open`].
pub fn cluster_backup_reader<R: Read>(input: R, key: &BackupKey) -> io::Result<BackupReader<R>> {
    BackupReader::open(input, key, ExpectedBackup::Full(CLUSTER))
}
