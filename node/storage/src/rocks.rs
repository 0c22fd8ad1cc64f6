//! The RocksDB-backed store: sealed values in encrypted files.
//!
//! A key on disk is `group (8, big endian) ‖ generation (4, big endian) ‖ key`, so a keyspace is a contiguous range in
//! its column family. These first 12 bytes are the prefix for scans and filters. A value is sealed for its purpose,
//! group, table and complete key on disk, unless the record has no content besides its key (`key_only.rs`).
//!
//! RocksDB options and their rationale:
//! - All files are read and written through the encrypting environment. Write-ahead logs are never recycled, files are
//!   not memory-mapped, and direct I/O is off. Otherwise data could bypass the cipher, or a nonce could be used twice.
//! - If a write-ahead log is damaged, the node does not start. Only an incomplete last record is tolerated. RocksDB's
//!   default mode would silently drop everything after a flipped bit. Each log also records where the preceding log
//!   ends, so an older log that is missing or truncated is detected too. A power cut can cause the same error if the
//!   disk keeps later writes and loses earlier ones. This can only happen in the few milliseconds between creating a
//!   log and syncing the previous one. The node must then rejoin the cluster with an empty data folder. No RocksDB
//!   recovery mode detects that the newest log was truncated at a record boundary, but the sentinel does
//!   (`sentinel.rs`).
//! - All column families are flushed together, so the replicated state always matches the log position that is stored
//!   with it.
//! - No compression: the length of a compressed value would reveal something about its content.
//! - After the first failed write, nothing more is written. This includes failures of a background flush or compaction.
//!   The [`Rocks::on_failure`] callback runs, and the process exits. RocksDB's automatic recovery is off, because it
//!   could restore partial writes.
//! - Free disk space is checked before each write ([`Room`]). Automatic compaction is off while it might not fit.

use std::{
    fs::{self, OpenOptions},
    io::{self, Read as _},
    ops::{Bound, ControlFlow},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DB,
    DBCompressionType, DBPinnableSlice, DBRawIteratorWithThreadMode, DBRecoveryMode, FlushOptions,
    InfoLogger, LogLevel, Options, ReadOptions, SliceTransform, WriteBatch,
};
use rookery_base::{fault_point, names::GroupId, os};
use rookery_crypto::{
    FILE_HEADER_BYTES, FileCipher, KEYRING_FILE, Keyring, Nonces, OpenBuffer, Place, Purpose,
    SENTINEL_FOLDER, STORE_FOLDER, make_private_folder, sync_folder,
};
use rookery_state::storage::{
    Batch, Change, Claim, Cursor, Durability, Error, KeyOrder, Lookup, Read, Result, Space, Store,
    Table,
};

use super::{
    counts,
    env::{self, OwnedSnapshot},
    errors::from_crypto,
    failure_latch::FailureLatch,
    room::{Level, Room},
    sentinel,
};
use crate::limits;

mod compaction;
mod cursor;
mod files;
mod key_only;
mod pacing;
mod readers;
mod reclaim;
mod reseal;
mod vacancy;
mod verify;

pub use files::FilesByKey;
use key_only::is_key_only;
use readers::{ReaderGuard, Readers};
pub use reseal::{OldKeyUsage, Step, UnusedKeys, Walk};
pub use verify::{open_read_only, verify};

/// Length of the key prefix: group and generation.
const PREFIX_BYTES: usize = 8 + 4;
/// Block cache size for stores that no running node uses, such as those that are being created or verified.
const SMALL_CACHE_BYTES: usize = 64 * 1024 * 1024;
/// Write buffer size for each of the four column families.
const WRITE_BUFFER_BYTES: usize = 16 * 1024 * 1024;
/// Total write buffer size across all column families.
const WRITE_BUFFERS_BYTES: usize = 48 * 1024 * 1024;
/// What an empty write buffer takes, mostly for its filter.
const EMPTY_MEMTABLE_BYTES: u64 = 1024 * 1024;
/// The number of flushed files of Raft logs that starts a compaction. A file with entries of two groups overlaps all
/// entries between them, so each compaction rewrites those. Entries are rarely read, and most are soon purged.
const NEW_LOG_FILES_MAX: i32 = 16;
/// The number of flushed files that stops all writes, including those of Raft logs. RocksDB slows them down long before.
const STOP_WRITES_FILES: i32 = 64;
/// How much a compaction reads and decrypts at once. It fits into the processor's cache.
const COMPACTION_READ_BYTES: usize = 256 * 1024;
/// The size of the files in the two upper levels of the state. It doubles with each further level. A compaction
/// rewrites a whole file even if the new keys overlap only its end, as ascending IDs do.
const STATE_FILE_BYTES: u64 = 16 * 1024 * 1024;
const WAL_BYTES_MAX: u64 = 128 * 1024 * 1024;
const MANIFEST_BYTES_MAX: usize = 16 * 1024 * 1024;
const BLOOM_BITS_PER_KEY: f64 = 10.0;

const TABLES: [Table; 3] = [Table::Node, Table::Raft, Table::State];

/// The encrypted store of a node's data folder.
pub struct Rocks {
    inner: Arc<Inner>,
    _threads: [Watch; 2],
}

struct Inner {
    database: Arc<DB>,
    keyring: Arc<Keyring>,
    /// The RocksDB folder, for use in messages.
    path: PathBuf,
    room: Arc<Room>,
    failing: FailureLatch,
    /// Writes take this lock in shared mode. Key rotations briefly take it exclusively (`reseal.rs`).
    gate: RwLock<()>,
    readers: Readers,
    reclaims: reclaim::Requests,
    /// Held by a manual compaction.
    compacting: Mutex<()>,
    /// Bytes of the large writes that `pacing` has not seen yet.
    large_bytes: AtomicUsize,
}

impl Rocks {
    /// Opens the store in a data folder with its keyring. Creates the store if it does not exist.
    ///
    /// Blocks while the write-ahead log is replayed.
    ///
    /// # Errors
    /// [`Error::Folder`] if the folder is not private, is in use, or has lost parts of its data. [`Error::Engine`] if a
    /// file is damaged (the message names the file and the failed check) or the file system fails.
    pub fn open(folder: &Path, keyring: Arc<Keyring>) -> Result<Arc<Self>> {
        Self::open_within(folder, keyring, Arc::new(Room::unwatched()), SMALL_CACHE_BYTES)
    }

    /// Same as [`Rocks::open`], but with a block cache of the given size. Also checks the free space before each write
    /// and a few times per second.
    ///
    /// # Errors
    /// Same as for [`Rocks::open`].
    pub fn open_within(
        folder: &Path,
        keyring: Arc<Keyring>,
        room: Arc<Room>,
        cache_bytes: usize,
    ) -> Result<Arc<Self>> {
        make_private_folder(folder).map_err(from_crypto)?;
        let store = folder.join(STORE_FOLDER);
        let env = env::encrypting(FileCipher::new(Arc::clone(&keyring)));
        if !exists(&store)? {
            create(folder, &store, &keyring, &env)?;
        }
        make_private_folder(&store).map_err(from_crypto)?;
        empty_unwritten_log(&store)?;
        files::drop_remade(&store, keyring.keys().file_versions().last().unwrap_or_default())?;
        let database = Arc::new(open_database(&store, &env, false, cache_bytes)?);
        let inner = Inner::new(database, keyring, store, room);
        reclaim::resume(&inner)?;
        let inner = Arc::new(inner);
        let (mut compacts, mut pacing) = (true, pacing::Pacing::default());
        let threads = [
            Watch::start("store-watch", &inner, move |inner| {
                watch(inner, &mut compacts);
                let large_bytes = inner.large_bytes.swap(0, Ordering::Relaxed);
                if compacts && inner.failing.why().is_none() {
                    pacing.update(inner, large_bytes);
                }
            })?,
            Watch::start("store-reclaim", &inner, |inner| {
                reclaim::run_next(inner, Instant::now());
            })?,
        ];
        Ok(Arc::new(Self { inner, _threads: threads }))
    }

    /// Sets the callback for the first failed write, flush, compaction, or keyring change. It is called once, on
    /// another thread, or immediately if a failure has already occurred. The process must then exit, because the
    /// on-disk state is unknown.
    pub fn on_failure(&self, callback: impl FnOnce(&str) + Send + 'static) {
        self.inner.failing.on_failure(callback);
    }

    /// Flushes the memtables to SST files, so that little of the write-ahead log has to be replayed at the next
    /// startup.
    ///
    /// # Errors
    /// [`Error::Engine`] if the flush fails.
    pub fn flush(&self) -> Result<()> {
        self.inner.flush()?.map_err(|error| self.inner.fail(&error))
    }

    /// Returns true if the storage has failed, e.g. in a flush or a compaction.
    #[cfg(test)]
    fn has_failed(&self) -> bool {
        self.inner.failing.why().is_some()
    }

    /// Compacts a keyspace, which removes deleted records from the SST files.
    ///
    /// # Errors
    /// [`Error::Engine`] if the column family is missing.
    pub fn compact(&self, space: Space) -> Result<()> {
        let handle = column_family(&self.inner.database, space.table.name())?;
        let prefix = prefix(space);
        let end = after_prefix(&prefix);
        self.inner.database.compact_range_cf(&handle, Some(prefix.as_slice()), end.as_deref());
        Ok(())
    }
}

fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(|error| file_error("cannot be accessed", path, &error))
}

fn file_error(what: &str, path: &Path, error: &io::Error) -> Error {
    Error::Engine(format!("{} {what}: {error}", path.display()))
}

/// Creates the store under a temporary name and renames it, so that an incomplete store never has the final name.
fn create(folder: &Path, store: &Path, keyring: &Keyring, env: &rocksdb::Env) -> Result<()> {
    match sentinel::newest(folder, keyring)? {
        Some(sentinel) if sentinel.sequence > sentinel::FIRST_SEQUENCE => {
            return Err(Error::Folder(format!(
                "{} is missing, but the files in `{SENTINEL_FOLDER}/` show that this node has stored data before. \
                 Restore it from a copy, or delete the whole data folder and rejoin the cluster",
                store.display()
            )));
        }
        Some(_) => {}
        None => sentinel::create(folder, keyring)?,
    }
    let aside = store.with_extension("new");
    if exists(&aside)? {
        fs::remove_dir_all(&aside)
            .map_err(|error| file_error("cannot be removed", &aside, &error))?;
    }
    make_private_folder(&aside).map_err(from_crypto)?;
    drop(open_database(&aside, env, true, SMALL_CACHE_BYTES)?);
    sync_folder(&aside).map_err(from_crypto)?;
    fs::rename(&aside, store).map_err(|error| file_error("cannot be renamed", &aside, &error))?;
    sync_folder(folder).map_err(from_crypto)?;
    Ok(())
}

fn open_database(store: &Path, env: &rocksdb::Env, create: bool, cache_bytes: usize) -> Result<DB> {
    let options = database_options(env, create)?;
    // Unlike in the LRU cache, a lookup takes no lock and updates no list. An entry size of 0 lets RocksDB choose it.
    let cache = Cache::new_hyper_clock_cache(cache_bytes, 0);
    let families = ["default"].into_iter().chain(TABLES.map(Table::name));
    let families = families
        .map(|name| Ok(ColumnFamilyDescriptor::new(name, family_options(name, env, &cache)?)))
        .collect::<Result<Vec<_>>>()?;
    DB::open_cf_descriptors(&options, store, families).map_err(|error| {
        let text = error.to_string();
        if text.contains("lock") && text.contains("LOCK") {
            return Error::Folder(format!("{} is in use by another process", store.display()));
        }
        Error::Engine(format!("the store in {} cannot be opened: {text}", store.display()))
    })
}

/// Returns the maximum number of SST files that RocksDB keeps open: its share of the process's open file limit.
fn table_files_max() -> i32 {
    let limit = os::open_files_limit().map_or(u64::MAX, |limit| limit.soft);
    i32::try_from(limits::table_files_max(limit)).unwrap_or(i32::MAX)
}

fn database_options(env: &rocksdb::Env, create: bool) -> Result<Options> {
    // The binding has no methods for these two options.
    let mut options = Options::default()
        .get_options_from_string("track_and_verify_wals=true;max_bgerror_resume_count=0")
        .map_err(|error| Error::Engine(error.to_string()))?;
    options.set_env(env);
    options.create_if_missing(create);
    options.create_missing_column_families(create);
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_atomic_flush(true);
    options.set_recycle_log_file_num(0);
    options.set_manual_wal_flush(false);
    options.set_allow_mmap_reads(false);
    options.set_allow_mmap_writes(false);
    options.set_use_direct_reads(false);
    options.set_use_direct_io_for_flush_and_compaction(false);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_db_write_buffer_size(WRITE_BUFFERS_BYTES);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    options.set_max_open_files(table_files_max());
    options.set_max_background_jobs(1 + i32::from(limits::CONCURRENT_COMPACTIONS_MAX));
    options.set_compaction_readahead_size(COMPACTION_READ_BYTES);
    options.set_bytes_per_sync(1024 * 1024);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, log));
    Ok(options)
}

fn family_options(name: &str, env: &rocksdb::Env, cache: &Cache) -> Result<Options> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    // A large file's whole index or filter does not fit in a cache shard, so every lookup would decrypt it again.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    // Makes each large value start a new block. Otherwise reading a small record in the same block would also decrypt
    // the large value, and the block might be too large for the cache. The binding has no method for this option.
    let mut options = options
        .get_options_from_string("block_based_table_factory={block_size_deviation=99}")
        .map_err(|error| Error::Engine(error.to_string()))?;
    options.set_env(env);
    options.set_prefix_extractor(SliceTransform::create_fixed_prefix(PREFIX_BYTES));
    // Speeds up lookups of keys that do not exist. These are common, because each write looks up the result of its
    // request ID, and most request IDs are new.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.05);
    options.set_compression_type(DBCompressionType::None);
    options.set_bottommost_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_write_buffer_number(3);
    options.set_level_zero_stop_writes_trigger(STOP_WRITES_FILES);
    if name == Table::State.name() {
        options.set_target_file_size_base(STATE_FILE_BYTES);
        options.set_target_file_size_multiplier(2);
    }
    if name == Table::Raft.name() {
        options.set_level_zero_file_num_compaction_trigger(NEW_LOG_FILES_MAX);
        options.set_level_zero_slowdown_writes_trigger(2 * NEW_LOG_FILES_MAX);
    }
    Ok(options)
}

/// Forwards RocksDB log messages at warning level or above. Messages at lower levels contain record keys.
fn log(level: LogLevel, line: &str) {
    let line = line.trim_end().escape_debug();
    match level {
        LogLevel::Error | LogLevel::Fatal => tracing::error!(target: "rocksdb", "{line}"),
        LogLevel::Warn => tracing::warn!(target: "rocksdb", "{line}"),
        LogLevel::Debug | LogLevel::Info | LogLevel::Header => {}
    }
}

/// Truncates the newest write-ahead log to length 0 if the machine crashed between its creation and its first sync.
///
/// Such a log has an incomplete or all-zero header, and it never contained synced data.
fn empty_unwritten_log(store: &Path) -> Result<()> {
    let Some(path) = newest_log(store)? else { return Ok(()) };
    let failed = |error: io::Error| file_error("cannot be checked", &path, &error);
    let file = OpenOptions::new().read(true).write(true).open(&path).map_err(failed)?;
    if file.metadata().map_err(failed)?.len() == 0 {
        return Ok(());
    }
    let mut header = Vec::with_capacity(FILE_HEADER_BYTES);
    (&file).take(FILE_HEADER_BYTES as u64).read_to_end(&mut header).map_err(failed)?;
    if header.len() == FILE_HEADER_BYTES && header.iter().any(|byte| *byte != 0) {
        return Ok(());
    }
    tracing::warn!(path = %path.display(), "the newest write-ahead log was never written; treating it as empty");
    file.set_len(0).and_then(|()| file.sync_all()).map_err(failed)
}

fn newest_log(store: &Path) -> Result<Option<PathBuf>> {
    let failed = |error: io::Error| file_error("cannot be listed", store, &error);
    let mut newest = None;
    for entry in fs::read_dir(store).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let number = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
        if let Some(number) = number
            && newest.as_ref().is_none_or(|(highest, _)| *highest < number)
        {
            newest = Some((number, path));
        }
    }
    Ok(newest.map(|(_, path)| path))
}

fn column_family<'a>(database: &'a DB, name: &str) -> Result<Arc<BoundColumnFamily<'a>>> {
    database
        .cf_handle(name)
        .ok_or_else(|| Error::Engine(format!("the store has no column family {name}")))
}

fn prefix(space: Space) -> [u8; PREFIX_BYTES] {
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..8].copy_from_slice(&space.group.0.to_be_bytes());
    prefix[8..].copy_from_slice(&space.generation.to_be_bytes());
    prefix
}

/// Returns the generation from a key's prefix, or `None` if the key belongs to another group.
fn generation_of(key: &[u8], group: GroupId) -> Option<u32> {
    let (of, rest) = key.split_first_chunk::<8>()?;
    let (generation, _) = rest.split_first_chunk::<4>()?;
    (u64::from_be_bytes(*of) == group.0).then(|| u32::from_be_bytes(*generation))
}

/// Returns the options for iterators that cross key prefix boundaries.
fn total_order() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    options
}

fn full_key(space: Space, key: &[u8]) -> Vec<u8> {
    [prefix(space).as_slice(), key].concat()
}

/// Returns the first key after all keys with this prefix, or `None` if no such key exists.
fn after_prefix(prefix: &[u8; PREFIX_BYTES]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

fn place<'a>(space: Space, full_key: &'a [u8]) -> Place<'a> {
    Place {
        purpose: Purpose::Record,
        group: space.group,
        table: space.table.number(),
        key: full_key,
    }
}

/// Returns the message for operators: what failed, why, and what to do.
pub(crate) fn write_failure(path: &Path, error: &impl std::fmt::Display) -> String {
    let error = error.to_string();
    let what_to_do = match error.to_ascii_lowercase().contains("no space") {
        true => "free up disk space",
        false => "check the disk and file system",
    };
    format!("{} cannot be written: {error}; {what_to_do}, then restart the node", path.display())
}

const BACKGROUND_ERRORS: &str = "rocksdb.background-errors";

/// A thread that repeats a step a few times per second, until the store is dropped.
struct Watch {
    end: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

const WATCH_INTERVAL: Duration = Duration::from_millis(200);

impl Watch {
    fn start(
        name: &str,
        inner: &Arc<Inner>,
        mut step: impl FnMut(&Inner) + Send + 'static,
    ) -> Result<Self> {
        let (inner, (end, ended)) = (Arc::downgrade(inner), mpsc::channel());
        let repeat = move || {
            while ended.recv_timeout(WATCH_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
                let Some(inner) = inner.upgrade() else { return };
                step(&inner);
            }
        };
        let thread =
            thread::Builder::new().name(name.to_owned()).spawn(repeat).map_err(|error| {
                Error::Engine(format!("cannot start the store monitor thread: {error}"))
            })?;
        Ok(Self { end: Some(end), thread: Some(thread) })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.end = None;
        // This may run on the watcher thread itself, if that thread drops the last reference to the store. A thread
        // must not join itself.
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != thread::current().id()
        {
            // Ignore the result, because there is no way to handle a panic in the watcher thread here.
            let _ = thread.join();
        }
    }
}

/// Checks the free space, and looks for failed background jobs. `compacts` says whether automatic compaction is on.
fn watch(inner: &Inner, compacts: &mut bool) {
    inner.count_unflushed();
    match inner.room.measure() {
        Ok(look) => {
            let enough = look.level == Level::Enough
                && reclaim::fits_automatic_compaction(inner, look.free_bytes);
            if *compacts != enough {
                inner.compact_by_itself(enough);
                *compacts = enough;
            }
        }
        Err(error) => {
            let _told = inner.fail(&error); // There is no caller to return it to.
        }
    }
    inner.check_background();
}

fn engine(error: &rocksdb::Error) -> Error {
    Error::Engine(error.to_string())
}

/// Converts the error for a record that cannot be opened.
fn unreadable(space: Space, error: rookery_crypto::Error) -> Error {
    if let rookery_crypto::Error::NotAuthentic(why) = error {
        return Error::Corrupt { space, why };
    }
    from_crypto(error)
}

impl Inner {
    fn new(database: Arc<DB>, keyring: Arc<Keyring>, path: PathBuf, room: Arc<Room>) -> Self {
        Self {
            database,
            keyring,
            path,
            room,
            failing: FailureLatch::default(),
            gate: RwLock::new(()),
            readers: Readers::default(),
            reclaims: reclaim::Requests::default(),
            compacting: Mutex::new(()),
            large_bytes: AtomicUsize::new(0),
        }
    }

    fn open(&self, space: Space, full_key: &[u8], sealed: &[u8]) -> Result<Vec<u8>> {
        if is_key_only(space, full_key, sealed) {
            return Ok(sealed.to_vec());
        }
        let content = self.keyring.keys().open(&place(space, full_key), sealed);
        content.map_err(|error| unreadable(space, error))
    }

    fn open_into<'b>(
        &self,
        space: Space,
        full_key: &[u8],
        sealed: &[u8],
        buffer: &'b mut OpenBuffer,
    ) -> Result<&'b [u8]> {
        if is_key_only(space, full_key, sealed) {
            return Ok(buffer.copy(sealed));
        }
        let content = self.keyring.keys().open_into(&place(space, full_key), sealed, buffer);
        content.map_err(|error| unreadable(space, error))
    }

    /// Records a failed write, reports it, and returns the error.
    fn fail(&self, error: &impl std::fmt::Display) -> Error {
        self.fail_with(&self.path, error)
    }

    fn fail_with(&self, path: &Path, error: &impl std::fmt::Display) -> Error {
        let why = write_failure(path, error);
        self.failing.fail(&why);
        Error::Engine(why)
    }

    /// Converts the result of a keyring change. A failed keyring write counts as a storage failure, like any other
    /// failed write.
    fn keyring<T>(&self, changed: rookery_crypto::Result<T>) -> Result<T> {
        changed.map_err(|error| {
            if let rookery_crypto::Error::Io { source, .. } = &error {
                return self.fail_with(&self.path.with_file_name(KEYRING_FILE), source);
            }
            from_crypto(error)
        })
    }

    /// Checks whether a RocksDB background job has failed, and reports the failure.
    fn check_background(&self) {
        let errors = self.database.property_int_value(BACKGROUND_ERRORS);
        if errors.ok().flatten().is_some_and(|errors| errors > 0) {
            let error = "a background flush or compaction failed; see the preceding log lines for the cause";
            let _told = self.fail(&error); // There is no caller to return it to.
        }
    }

    /// Switches automatic compaction on or off. A compaction temporarily needs more disk space, so it is off while
    /// space is low.
    fn compact_by_itself(&self, wanted: bool) {
        let value = if wanted { "false" } else { "true" };
        for table in TABLES {
            let set = column_family(&self.database, table.name()).and_then(|handle| {
                let options = [("disable_auto_compactions", value)];
                let set = self.database.set_options_cf(&handle, &options);
                set.map_err(|error| engine(&error))
            });
            if let Err(error) = set {
                tracing::warn!(table = table.name(), %error, "failed to enable or disable compaction");
            }
        }
    }

    fn check_working(&self) -> Result<()> {
        match self.failing.why() {
            Some(why) => {
                Err(Error::Engine(format!("writes are disabled after an earlier failure: {why}")))
            }
            None => Ok(()),
        }
    }

    fn flush(&self) -> Result<std::result::Result<(), rocksdb::Error>> {
        let mut handles = vec![column_family(&self.database, "default")?];
        for table in TABLES {
            handles.push(column_family(&self.database, table.name())?);
        }
        let handles: Vec<_> = handles.iter().collect();
        let flushed = self.database.flush_cfs_opt(&handles, &FlushOptions::default());
        self.count_unflushed();
        Ok(flushed)
    }

    /// Returns a numeric property of a table, or 0 if it is not available.
    fn property(&self, table: Table, name: &str) -> u64 {
        let handle = column_family(&self.database, table.name()).ok();
        handle.and_then(|it| self.database.property_int_value_cf(&it, name).ok()?).unwrap_or(0)
    }

    fn count_unflushed(&self) {
        let bytes = |table| self.property(table, "rocksdb.cur-size-all-mem-tables");
        let sizes = TABLES.map(|table| bytes(table).saturating_sub(EMPTY_MEMTABLE_BYTES));
        self.room.set_unflushed(sizes.iter().sum());
    }

    /// Writes a batch. The caller holds the gate.
    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        self.room.make_room(batch.size_in_bytes())?;
        fault_point!("store-write-before").map_err(|error| self.fail(&error))?;
        counts::WRITES.add();
        if batch.size_in_bytes() >= pacing::LARGE_WRITE_BYTES_MIN {
            self.large_bytes.fetch_add(batch.size_in_bytes(), Ordering::Relaxed);
        }
        self.database.write(batch).map_err(|error| self.fail(&error))?;
        // The write and the sync are separate steps, because a write with the sync option would block all other writes
        // until the sync is complete.
        if durability == Durability::Synced {
            counts::SYNCS.add();
            let began = Instant::now();
            self.database.flush_wal(true).map_err(|error| self.fail(&error))?;
            counts::SYNC_SECONDS.observe(began.elapsed().as_secs_f64());
        }
        fault_point!("store-write-after").map_err(|error| self.fail(&error))
    }

    fn engine_batch(&self, batch: &Batch) -> Result<WriteBatch> {
        let keys = self.keyring.keys();
        let mut nonces = Nonces::draw(key_only::sealed_count(batch)).map_err(from_crypto)?;
        let mut out = WriteBatch::with_capacity_bytes(batch.changes.iter().map(engine_bytes).sum());
        let [node, raft, state] = TABLES.map(|table| column_family(&self.database, table.name()));
        let (node, raft, state) = (node?, raft?, state?);
        let family = |space: &Space| match space.table {
            Table::Node => &node,
            Table::Raft => &raft,
            Table::State => &state,
        };
        for change in &batch.changes {
            match change {
                Change::Put(space, key, value) => {
                    let full_key = full_key(*space, key);
                    if is_key_only(*space, &full_key, value) {
                        out.put_cf(family(space), &full_key, value);
                        continue;
                    }
                    let place = place(*space, &full_key);
                    let sealed =
                        keys.seal_in_batch(&mut nonces, &place, value).map_err(from_crypto)?;
                    out.put_cf(family(space), &full_key, sealed);
                }
                Change::Delete(space, key) => {
                    out.delete_cf(family(space), full_key(*space, key));
                }
                Change::DeleteRange(space, from, to) => {
                    let from = full_key(*space, from);
                    let to = match to {
                        Some(to) => full_key(*space, to),
                        None => after_prefix(&prefix(*space)).ok_or_else(|| {
                            Error::Engine(
                                "cannot delete the key range: its upper bound cannot be determined"
                                    .to_owned(),
                            )
                        })?,
                    };
                    // RocksDB returns an error for a range that ends before it begins. Here such a range is valid and
                    // empty.
                    if from < to {
                        out.delete_range_cf(family(space), from, to);
                    }
                }
            }
        }
        Ok(out)
    }
}

/// Estimates the size of a change in a write batch, so that the batch is allocated only once.
fn engine_bytes(change: &Change) -> usize {
    const FRAMING_BYTES: usize = 8;
    let payload = match change {
        Change::Put(_, key, value) => key.len() + value.len() + rookery_crypto::SEAL_OVERHEAD_BYTES,
        Change::Delete(_, key) | Change::DeleteRange(_, key, _) => key.len(),
    };
    FRAMING_BYTES + PREFIX_BYTES + payload
}

/// The source of a read: the newest data, or a snapshot.
trait Source: Send + Sync {
    fn inner(&self) -> &Inner;

    fn pinned(
        &self,
        handle: &Arc<BoundColumnFamily<'_>>,
        key: &[u8],
    ) -> std::result::Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>;

    fn iterator<'a>(
        &'a self,
        handle: &Arc<BoundColumnFamily<'a>>,
        options: ReadOptions,
    ) -> DBRawIteratorWithThreadMode<'a, DB>;
}

impl Source for Inner {
    fn inner(&self) -> &Inner {
        self
    }

    fn pinned(
        &self,
        handle: &Arc<BoundColumnFamily<'_>>,
        key: &[u8],
    ) -> std::result::Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.database.get_pinned_cf(handle, key)
    }

    fn iterator<'a>(
        &'a self,
        handle: &Arc<BoundColumnFamily<'a>>,
        options: ReadOptions,
    ) -> DBRawIteratorWithThreadMode<'a, DB> {
        self.database.raw_iterator_cf_opt(handle, options)
    }
}

impl Source for Rocks {
    fn inner(&self) -> &Inner {
        &self.inner
    }

    fn pinned(
        &self,
        handle: &Arc<BoundColumnFamily<'_>>,
        key: &[u8],
    ) -> std::result::Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.inner.database.get_pinned_cf(handle, key)
    }

    fn iterator<'a>(
        &'a self,
        handle: &Arc<BoundColumnFamily<'a>>,
        options: ReadOptions,
    ) -> DBRawIteratorWithThreadMode<'a, DB> {
        self.inner.database.raw_iterator_cf_opt(handle, options)
    }
}

/// A consistent view of the data. The database stays open as long as a view exists.
struct View {
    inner: Arc<Inner>,
    snapshot: OwnedSnapshot,
    reader: u64,
}

impl Drop for View {
    fn drop(&mut self) {
        self.inner.readers.leave(self.reader);
    }
}

impl Source for View {
    fn inner(&self) -> &Inner {
        &self.inner
    }

    fn pinned(
        &self,
        handle: &Arc<BoundColumnFamily<'_>>,
        key: &[u8],
    ) -> std::result::Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.snapshot.snapshot().get_pinned_cf(handle, key)
    }

    fn iterator<'a>(
        &'a self,
        handle: &Arc<BoundColumnFamily<'a>>,
        options: ReadOptions,
    ) -> DBRawIteratorWithThreadMode<'a, DB> {
        self.snapshot.snapshot().raw_iterator_cf_opt(handle, options)
    }
}

fn get(source: &impl Source, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>> {
    counts::READS.add();
    let inner = source.inner();
    let _reading = ReaderGuard::begin(&inner.readers);
    let handle = column_family(&inner.database, space.table.name())?;
    let full_key = full_key(space, key);
    let sealed = source.pinned(&handle, &full_key).map_err(|error| engine(&error))?;
    sealed.map(|sealed| inner.open(space, &full_key, &sealed)).transpose()
}

/// Visits the complete keys and the sealed values of a range.
fn scan_sealed(
    source: &impl Source,
    space: Space,
    from: &[u8],
    to: Bound<&[u8]>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>>,
) -> Result<()> {
    let inner = source.inner();
    let _reading = ReaderGuard::begin(&inner.readers);
    let handle = column_family(&inner.database, space.table.name())?;
    let prefix = prefix(space);
    let mut options = ReadOptions::default();
    options.set_prefix_same_as_start(true);
    let end = match to {
        Bound::Excluded(to) => Some(full_key(space, to)),
        Bound::Included(to) => Some([prefix.as_slice(), to, &[0]].concat()),
        Bound::Unbounded => after_prefix(&prefix),
    };
    let from = full_key(space, from);
    if end.as_ref().is_some_and(|end| *end <= from) {
        return Ok(());
    }
    if let Some(end) = end {
        options.set_iterate_upper_bound(end);
    }
    let mut iterator = source.iterator(&handle, options);
    iterator.seek(&from);
    while let Some((full_key, sealed)) = iterator.item() {
        // Defensive check: the iterator bounds should already exclude keys from other keyspaces.
        if !full_key.starts_with(&prefix) {
            break;
        }
        if visit(full_key, sealed)?.is_break() {
            return Ok(());
        }
        iterator.next();
    }
    iterator.status().map_err(|error| engine(&error))
}

fn scan_descending(
    source: &impl Source,
    space: Space,
    from: &[u8],
    to: &[u8],
    visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
) -> Result<()> {
    if to <= from {
        return Ok(());
    }
    let inner = source.inner();
    let _reading = ReaderGuard::begin(&inner.readers);
    let handle = column_family(&inner.database, space.table.name())?;
    let prefix = prefix(space);
    // RocksDB cannot seek to the end of a range in prefix mode.
    let mut options = total_order();
    options.set_iterate_lower_bound(full_key(space, from));
    options.set_iterate_upper_bound(full_key(space, to));
    let mut iterator = source.iterator(&handle, options);
    iterator.seek_to_last();
    while let Some((full_key, sealed)) = iterator.item() {
        let Some(key) = full_key.strip_prefix(prefix.as_slice()) else { break };
        if visit(key, inner.open(space, full_key, sealed)?).is_break() {
            return Ok(());
        }
        iterator.prev();
    }
    iterator.status().map_err(|error| engine(&error))
}

fn last(source: &impl Source, space: Space) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
    let inner = source.inner();
    let _reading = ReaderGuard::begin(&inner.readers);
    let handle = column_family(&inner.database, space.table.name())?;
    let prefix = prefix(space);
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    options.set_iterate_lower_bound(prefix.as_slice());
    if let Some(end) = after_prefix(&prefix) {
        options.set_iterate_upper_bound(end);
    }
    let mut iterator = source.iterator(&handle, options);
    iterator.seek_to_last();
    let Some((full_key, sealed)) = iterator.item() else {
        return iterator.status().map(|()| None).map_err(|error| engine(&error));
    };
    let Some(key) = full_key.strip_prefix(prefix.as_slice()) else { return Ok(None) };
    Ok(Some((key.to_vec(), inner.open(space, full_key, sealed)?)))
}

macro_rules! read_through_source {
    ($($name:ident),*) => {$(
        impl Read for $name {
            fn get(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>> {
                get(self, space, key)
            }

            fn ascending(&self, space: Space) -> Lookup<'_> {
                let mut cursor = cursor::StoreCursor::new(self, space, KeyOrder::Ascending);
                Box::new(move |key| Ok(cursor.get(key)?.map(<[u8]>::to_vec)))
            }

            fn cursor(&self, space: Space, order: KeyOrder) -> Box<dyn Cursor + '_> {
                Box::new(cursor::StoreCursor::new(self, space, order))
            }

            fn scan(
                &self,
                space: Space,
                from: &[u8],
                to: Bound<&[u8]>,
                visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
            ) -> Result<()> {
                scan_sealed(self, space, from, to, |full_key, sealed| {
                    let value = Source::inner(self).open(space, full_key, sealed)?;
                    Ok(visit(&full_key[PREFIX_BYTES..], value))
                })
            }

            fn scan_borrowed(
                &self,
                space: Space,
                from: &[u8],
                to: Bound<&[u8]>,
                visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
            ) -> Result<()> {
                let (inner, mut buffer) = (Source::inner(self), OpenBuffer::default());
                scan_sealed(self, space, from, to, |full_key, sealed| {
                    let value = inner.open_into(space, full_key, sealed, &mut buffer)?;
                    Ok(visit(&full_key[PREFIX_BYTES..], value))
                })
            }

            fn scan_descending(
                &self,
                space: Space,
                from: &[u8],
                to: &[u8],
                visit: &mut dyn FnMut(&[u8], Vec<u8>) -> ControlFlow<()>,
            ) -> Result<()> {
                scan_descending(self, space, from, to, visit)
            }

            fn is_vacant(&self, space: Space, from: &[u8], to: &[u8]) -> Result<bool> {
                vacancy::is_vacant(self, space, from, to)
            }

            fn last(&self, space: Space) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
                last(self, space)
            }
        }
    )*};
}
read_through_source!(Inner, Rocks, View);

impl Store for Rocks {
    fn write(&self, batch: Batch, durability: Durability) -> Result<()> {
        self.inner.check_working()?;
        let _among_others = self.inner.gate.read();
        self.inner.write(self.inner.engine_batch(&batch)?, durability)?;
        reclaim::note_deleted_ranges(&self.inner, &batch.changes);
        Ok(())
    }

    fn claim_space(&self, batch: &Batch) -> Result<Option<Claim>> {
        match batch.changes.iter().map(engine_bytes).sum() {
            0..=limits::UNCLAIMED_WRITE_BYTES_MAX => Ok(Some(Claim::default())),
            bytes => self.inner.room.claim(bytes),
        }
    }

    fn view(&self) -> Arc<dyn Read> {
        let inner = Arc::clone(&self.inner);
        let reader = inner.readers.enter();
        let snapshot = OwnedSnapshot::new(Arc::clone(&inner.database));
        Arc::new(View { inner, snapshot, reader })
    }

    fn has_key(&self, group: GroupId) -> bool {
        self.inner.keyring.keys().has(group)
    }

    fn clear_group(&self, group: GroupId) -> Result<()> {
        if group == GroupId::CLUSTER {
            return Err(Error::Folder("cannot clear the cluster group's records".to_owned()));
        }
        reclaim::clear_group(&self.inner, group)
    }

    fn disk_bytes(&self, group: GroupId) -> Result<u64> {
        compaction::disk_bytes(&self.inner, group)
    }

    fn compact_group(&self, group: GroupId) -> Result<Option<rookery_state::storage::Compacted>> {
        compaction::compact_group(&self.inner, group)
    }

    fn reclaim_state(&self, group: GroupId) {
        let state = compaction::KeyRange::of_group(Table::State, group);
        reclaim::request(&self.inner, reclaim::Subject::Shrunk(group), vec![state]);
    }

    fn create_key(&self, group: GroupId) -> Result<()> {
        self.inner.keyring(self.inner.keyring.create(group))
    }

    fn destroy_key(&self, group: GroupId) -> Result<()> {
        self.inner.keyring(self.inner.keyring.destroy(group))
    }
}

#[cfg(test)]
mod tests;
