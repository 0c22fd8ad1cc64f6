//! File key rotation: counts the files per key version, and rewrites them with the newest key.
//!
//! New files use the newest key. A full compaction rewrites the tables, and a flush replaces the write-ahead logs. The
//! files `MANIFEST-*`, `OPTIONS-*` and `IDENTITY` are rewritten only when the store is opened. A rotation is therefore
//! complete after the next restart, and [`Rocks::retire_file_keys`] destroys the older key when no file uses it any
//! more.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use rocksdb::{BottommostLevelCompaction, CompactOptions, WaitForCompactOptions};
use rookery_crypto::{FILE_HEADER_BYTES, FileCipher, MasterKey};
use rookery_state::storage::Result;

use super::{Rocks, TABLES, column_family, engine, file_error};

/// Number of store files per file key version. Files without a complete header (empty, or being created) are not
/// counted.
pub type FilesByKey = BTreeMap<u32, u64>;

impl Rocks {
    /// Seals the keyring with a new master key. The store's files are not rewritten.
    ///
    /// # Errors
    /// [`rookery_state::storage::Error::Engine`] if the keyring cannot be written.
    pub fn rotate_master_key(&self, master: &MasterKey) -> Result<()> {
        self.inner.keyring(self.inner.keyring.rewrap(master))
    }

    /// Creates a new file key, which is used for all files created from now on.
    ///
    /// # Errors
    /// [`rookery_state::storage::Error::Engine`] if the keyring cannot be written.
    pub fn rotate_file_key(&self) -> Result<()> {
        self.inner.keyring(self.inner.keyring.rotate_files())
    }

    /// Rewrites logs and tables with the newest key. Takes as long as reading and writing the whole store.
    ///
    /// # Errors
    /// [`rookery_state::storage::Error::Engine`] if the storage fails.
    pub fn rewrite_files(&self) -> Result<()> {
        self.flush()?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        options.set_exclusive_manual_compaction(false);
        for name in ["default"].into_iter().chain(TABLES.map(super::Table::name)) {
            let handle = column_family(&self.inner.database, name)?;
            let all: Option<&[u8]> = None;
            self.inner.database.compact_range_cf_opt(&handle, all, all, &options);
        }
        let wait = self.inner.database.wait_for_compact(&WaitForCompactOptions::default());
        wait.map_err(|error| engine(&error))
    }

    /// Cancels [`Rocks::rewrite_files`] and disables all later compactions and flushes. Call it only before the process
    /// exits. No data is lost, because all of it is in the write-ahead log.
    pub fn stop_compactions(&self) {
        self.inner.database.cancel_all_background_work(false);
    }

    /// Returns the number of files per file key version.
    ///
    /// # Errors
    /// [`rookery_state::storage::Error::Engine`] if the folder cannot be read.
    pub fn files_by_key(&self) -> Result<FilesByKey> {
        let mut found = FilesByKey::new();
        for (_, version) in versions(self.inner.database.path())? {
            *found.entry(version).or_default() += 1;
        }
        Ok(found)
    }

    /// Destroys the older file keys if no file uses them any more. Returns the number of files that still use one.
    ///
    /// # Errors
    /// Same as for [`Rocks::files_by_key`]; [`rookery_state::storage::Error::Engine`] if the keyring cannot be written.
    pub fn retire_file_keys(&self) -> Result<u64> {
        let newest = self.inner.keyring.keys().file_versions().last().unwrap_or_default();
        let older = self.files_by_key()?.range(..newest).map(|(_, files)| files).sum();
        if older == 0 {
            self.inner.keyring(self.inner.keyring.destroy_older_of_files())?;
        }
        Ok(older)
    }

    /// Returns the file key versions in the keyring, in ascending order.
    #[must_use]
    pub fn file_key_versions(&self) -> Vec<u32> {
        self.inner.keyring.keys().file_versions().collect()
    }
}

/// Removes `IDENTITY` and `OPTIONS-*` files that use an older key. RocksDB never rewrites them, but recreates them when
/// it opens the store. Nothing is lost: the content of `IDENTITY` is also in the manifest, and `OPTIONS-*` files from
/// earlier runs are never read.
pub(super) fn drop_remade(store: &Path, newest: u32) -> Result<()> {
    for (path, version) in versions(store)? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if version < newest && (name == "IDENTITY" || name.starts_with("OPTIONS-")) {
            fs::remove_file(&path)
                .map_err(|error| file_error("cannot be removed", &path, &error))?;
        }
    }
    Ok(())
}

/// Returns the store's files, each with its file key version.
fn versions(store: &Path) -> Result<Vec<(PathBuf, u32)>> {
    let failed = |error: io::Error| file_error("cannot be listed", store, &error);
    let mut found = Vec::new();
    for entry in fs::read_dir(store).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if let Some(version) = version(&path)? {
            found.push((path, version));
        }
    }
    Ok(found)
}

/// Returns the version of the file key that a file uses, or `None` if the file was deleted in the meantime or has no
/// complete header.
fn version(path: &Path) -> Result<Option<u32>> {
    let failed = |error: io::Error| file_error("cannot be read", path, &error);
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let mut header = Vec::with_capacity(FILE_HEADER_BYTES);
    file.take(FILE_HEADER_BYTES as u64).read_to_end(&mut header).map_err(failed)?;
    Ok(FileCipher::key_version(&header))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_state::storage::Read as _;

    use crate::rocks::{
        Arc,
        tests::{A, Data, put, state},
    };

    #[test]
    fn no_file_uses_the_old_key_after_rotation_and_restart() {
        let data = Data::new();
        let rocks = data.open();
        let at = state(A);
        for round in 0..20 {
            put(&rocks, at, format!("key {round}").as_bytes(), &[7; 10_000]);
            rocks.flush().unwrap();
        }
        let [old] = rocks.file_key_versions()[..] else { unreachable!("one key") };
        assert_eq!(rocks.retire_file_keys().unwrap(), 0, "there is no older one");
        rocks.rotate_file_key().unwrap();
        let before = rocks.files_by_key().unwrap();
        assert!(before[&old] >= 4, "{before:?}");
        rocks.rewrite_files().unwrap();
        let left = rocks.retire_file_keys().unwrap();
        assert!(
            left > 0 && left < before[&old],
            "{left} of {before:?}: those of the opening are left"
        );
        assert_eq!(rocks.file_key_versions().len(), 2);
        drop(rocks);
        let rocks = data.open();
        assert_eq!(rocks.retire_file_keys().unwrap(), 0, "{:?}", rocks.files_by_key());
        let versions = rocks.file_key_versions();
        assert!(versions.len() == 1 && versions[0] != old, "{versions:?}");
        drop(rocks);
        let rocks = data.open();
        assert_eq!(rocks.get(at, b"key 7").unwrap(), Some(vec![7; 10_000]));
        assert_eq!(Arc::strong_count(&rocks), 1);
    }
}
