//! Offline data verification: checks that every record can be decrypted and is stored where it belongs.
//!
//! The store is opened read-only, and the write-ahead log is replayed only in memory, so nothing on disk changes. First
//! the headers of all files are authenticated. Then every record is read and opened, which also authenticates the
//! content of the files. The report contains the names of files, tables, groups and generations, but never a key or a
//! value.

use std::{
    fs::{self, File},
    io::Read as _,
    path::Path,
    sync::Arc,
};

use rocksdb::{BoundColumnFamily, DB};
use rookery_base::names::GroupId;
use rookery_crypto::{FILE_HEADER_BYTES, FileCipher, Keyring, STORE_FOLDER};
use rookery_state::storage::{Error, Read, Result, Space, Table, Verification};

use super::{
    Inner, PREFIX_BYTES, TABLES, column_family, database_options, env, family_options, file_error,
    is_key_only, place, total_order,
};
use crate::{Room, sentinel};

/// Authenticates a data folder's entire store and its sentinel, using the folder's keyring. Changes nothing.
///
/// # Errors
/// [`Error::Engine`] if the folder cannot be read at all. Errors in the data are not returned here, but listed in the
/// report.
pub fn verify(folder: &Path, keyring: &Arc<Keyring>) -> Result<Verification> {
    let mut found = Verification::default();
    if let Err(error) = sentinel::verify(folder, keyring) {
        found.fail("sentinel", error.to_string());
    }
    let store = folder.join(STORE_FOLDER);
    let cipher = FileCipher::new(Arc::clone(keyring));
    verify_headers(&store, &cipher, &mut found)?;
    match open(&store, cipher) {
        Ok(database) => {
            for table in TABLES {
                verify_table(&database, table, keyring, &mut found)?;
            }
        }
        Err(error) => found.fail(STORE_FOLDER, error.to_string()),
    }
    Ok(found)
}

/// Opens the store of a stopped node for reading. Changes nothing in the data folder.
///
/// # Errors
/// [`Error::Engine`] if the store is missing or one of its files is damaged.
pub fn open_read_only(folder: &Path, keyring: &Arc<Keyring>) -> Result<Arc<dyn Read>> {
    let store = folder.join(STORE_FOLDER);
    let database = Arc::new(open(&store, FileCipher::new(Arc::clone(keyring)))?);
    Ok(Arc::new(Inner::new(database, Arc::clone(keyring), store, Arc::new(Room::unwatched()))))
}

fn open(store: &Path, cipher: FileCipher) -> Result<DB> {
    let env = env::encrypting(cipher);
    let options = database_options(&env, false)?;
    let cache = rocksdb::Cache::new_lru_cache(super::SMALL_CACHE_BYTES);
    let families = ["default"]
        .into_iter()
        .chain(TABLES.map(Table::name))
        .map(|name| {
            Ok(rocksdb::ColumnFamilyDescriptor::new(name, family_options(name, &env, &cache)?))
        })
        .collect::<Result<Vec<_>>>()?;
    DB::open_cf_descriptors_read_only(&options, store, families, false)
        .map_err(|error| Error::Engine(format!("cannot open the store: {error}")))
}

/// Authenticates the header of every file. Skips files that have no header yet, because they are empty or were never
/// written.
fn verify_headers(store: &Path, cipher: &FileCipher, found: &mut Verification) -> Result<()> {
    let failed = |error: std::io::Error| file_error("cannot be listed", store, &error);
    for entry in fs::read_dir(store).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.unwrap_or_default();
        let mut header = Vec::with_capacity(FILE_HEADER_BYTES);
        let read = File::open(&path)
            .and_then(|file| file.take(FILE_HEADER_BYTES as u64).read_to_end(&mut header));
        found.files += 1;
        match read {
            Err(error) => found.fail(format!("{STORE_FOLDER}/{name}"), error.to_string()),
            Ok(_) if name == "LOCK" || header.iter().all(|byte| *byte == 0) => {}
            Ok(_) => {
                if let Err(error) = cipher.open(&name, &header) {
                    found.fail(format!("{STORE_FOLDER}/{name}"), error.to_string());
                }
            }
        }
    }
    Ok(())
}

fn verify_table(
    database: &DB,
    table: Table,
    keyring: &Keyring,
    found: &mut Verification,
) -> Result<()> {
    let handle = column_family(database, table.name())?;
    let begins = beginnings(database, table, found);
    verify_filters(database, &handle, table, &begins, found);
    let mut records = database.raw_iterator_cf_opt(&handle, total_order());
    let mut last = Vec::new();
    records.seek_to_first();
    loop {
        while let Some((key, sealed)) = records.item() {
            verify_record(table, key, sealed, keyring, found);
            last = key.to_vec();
            records.next();
        }
        let Err(error) = records.status() else { return Ok(()) };
        found.fail(format!("table {}", table.name()), error.to_string());
        // Skip the damaged part and continue with the next table file whose first key is after the last record.
        let Some(next) = begins.iter().find(|begin| **begin > last) else { return Ok(()) };
        last = next.clone();
        records = database.raw_iterator_cf_opt(&handle, total_order());
        records.seek(next);
    }
}

/// Returns the first key of each of the table's SST files, in ascending order.
fn beginnings(database: &DB, table: Table, found: &mut Verification) -> Vec<Vec<u8>> {
    match database.live_files() {
        Ok(files) => {
            let of = files.into_iter().filter(|file| file.column_family_name == table.name());
            let mut begins: Vec<_> = of.filter_map(|file| file.start_key).collect();
            begins.sort();
            begins
        }
        Err(error) => {
            found.fail(format!("table {}", table.name()), error.to_string());
            Vec::new()
        }
    }
}

/// Checks the Bloom filter of each file with a lookup, because scans do not use the filters.
fn verify_filters(
    database: &DB,
    handle: &Arc<BoundColumnFamily<'_>>,
    table: Table,
    begins: &[Vec<u8>],
    found: &mut Verification,
) {
    for begin in begins {
        if let Err(error) = database.get_pinned_cf(handle, begin) {
            found.fail(format!("table {}, point lookup", table.name()), error.to_string());
        }
    }
}

fn verify_record(
    table: Table,
    key: &[u8],
    sealed: &[u8],
    keyring: &Keyring,
    found: &mut Verification,
) {
    let Some((group, generation)) = prefix_of(key) else {
        return found.fail(format!("table {}", table.name()), "a record key is too short");
    };
    let space = Space { table, group, generation };
    if is_key_only(space, key, sealed) {
        *found.records.entry((table.name(), group)).or_default() += 1;
        return;
    }
    match keyring.keys().open(&place(space, key), sealed) {
        Ok(content) => {
            drop(zeroize::Zeroizing::new(content));
            *found.records.entry((table.name(), group)).or_default() += 1;
        }
        Err(error) => {
            let place = format!("table {}, group {group}, generation {generation}", table.name());
            found.fail(place, error.to_string());
        }
    }
}

fn prefix_of(key: &[u8]) -> Option<(GroupId, u32)> {
    let (group, rest) = key.get(..PREFIX_BYTES)?.split_first_chunk::<8>()?;
    let generation = rest.first_chunk::<4>()?;
    Some((GroupId(u64::from_be_bytes(*group)), u32::from_be_bytes(*generation)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::PathBuf;

    use super::*;
    use crate::{
        Sentinel,
        rocks::tests::{A, B, Data, put, space, state},
    };

    fn filled() -> Data {
        let data = Data::new();
        let rocks = data.open();
        let (sentinel, _) = Sentinel::open(&data.folder, &data.keyring_of(&rocks)).unwrap();
        sentinel.record_durably([]).unwrap();
        for key in 0..500_u16 {
            put(&rocks, state(A), &key.to_be_bytes(), b"a marked value");
            if key == 250 {
                rocks.flush().unwrap();
            }
        }
        put(&rocks, space(Table::Raft, B, 0), b"key", b"a marked value");
        data
    }

    fn verified(data: &Data) -> Verification {
        verify(&data.folder, &data.keyring()).unwrap()
    }

    #[test]
    fn intact_store_is_counted_and_not_modified() {
        let data = filled();
        let before = data.files();
        let found = verified(&data);
        assert_eq!((found.failures, found.listed.len()), (0, 0), "{:?}", found.listed);
        assert_eq!(found.records[&("state", A)], 500);
        assert_eq!(found.records[&("raft", B)], 1);
        assert!(found.files > 4);
        assert_eq!(data.files(), before);
    }

    #[test]
    fn a_flipped_bit_is_found_in_every_kind_of_file() {
        let data = filled();
        let good = data.files();
        let mut kinds = 0;
        for (path, content) in good.iter().filter(|(path, _)| path.starts_with(data.store())) {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let kind = ["CURRENT", "MANIFEST", ".log", ".sst"];
            if !kind.iter().any(|kind| name.contains(kind)) || content.len() <= FILE_HEADER_BYTES {
                continue;
            }
            kinds += 1;
            for at in [20, (FILE_HEADER_BYTES + content.len()) / 2] {
                let mut bad = content.clone();
                bad[at] ^= 0x10;
                fs::write(path, bad).unwrap();
                let found = verified(&data);
                assert!(found.failures > 0, "{name} at {at}");
                let listed = format!("{:?}", found.listed);
                assert!(!listed.contains("marked"), "{listed}");
            }
            fs::write(path, content).unwrap();
        }
        assert!(kinds >= 4, "{kinds}");
        assert_eq!(verified(&data).failures, 0);
    }

    #[test]
    fn misplaced_record_is_reported_with_table_and_group() {
        let data = filled();
        data.edit(|database| {
            let handle = database.cf_handle("state").unwrap();
            let mut records = database.raw_iterator_cf_opt(&handle, total_order());
            records.seek_to_first();
            let first = records.item().map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap();
            records.next();
            let (second, _) = records.item().unwrap();
            database.put_cf(&handle, second, first.1).unwrap();
        });
        let found = verified(&data);
        assert_eq!(found.failures, 1);
        assert_eq!(found.listed[0].place, format!("table state, group {A}, generation 0"));
        assert_eq!(found.records[&("state", A)], 499);
    }

    #[test]
    fn a_missing_key_and_a_torn_sentinel_are_failures() {
        let data = filled();
        data.keyring().destroy(A).unwrap();
        let found = verified(&data);
        assert_eq!(
            (found.failures, found.listed.len()),
            (500, rookery_state::limits::VERIFY_FAILURES_MAX)
        );
        for slot in 0..4 {
            let path: PathBuf = data.folder.join("sentinel").join(format!("slot{slot}"));
            fs::write(path, [7; 100]).unwrap();
        }
        let found = verified(&data);
        assert_eq!(found.failures, 501);
        assert_eq!(found.listed[0].place, "sentinel");
    }
}
