//! Monitors the free disk space in the data folder, and keeps a reserve in case the disk fills up.
//!
//! A failed write stops the node, so the free space is checked before each write. The reserve is the file
//! `<data>/reserve`, which has no content and only occupies disk space. With a reserve of R bytes:
//!
//! | free | level | allowed writes |
//! | --- | --- | --- |
//! | R/2 and more | [`Level::Enough`] | everything |
//! | less | [`Level::Low`] | votes, heartbeats, revocations, writes that free space |
//! | less than R/8 | `Low`; the reserve is released | the same, with R more bytes of free space |
//! | less than R/8 again | [`Level::None`] | votes and heartbeats |
//!
//! What the storage engine has yet to flush counts as used. Compactions and the changes of committed entries may borrow
//! the reserve down to R/4.
//!
//! The reserve is restored as soon as there is enough space. To prevent flapping, returning to a higher level requires
//! an extra R/8 bytes of free space. No restart is needed.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Instant,
};

use parking_lot::Mutex;
use rookery_crypto::sync_folder;
use rookery_state::storage::{Claim, Error, Result};

use crate::limits;

/// Name of the file that reserves disk space for revocations.
pub const RESERVE_FILE: &str = "reserve";

/// The writes that are allowed with the current free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Votes and heartbeats only, because the reserved disk space is used up.
    None,
    /// Votes and heartbeats, plus revocations and writes that free space.
    Low,
    /// Everything.
    Enough,
}

impl Level {
    fn of(number: u8) -> Self {
        match number {
            0 => Self::None,
            1 => Self::Low,
            _ => Self::Enough,
        }
    }
}

/// The result of [`Room::measure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Look {
    /// The writes that are allowed.
    pub level: Level,
    /// Free bytes that this process can use.
    pub free_bytes: u64,
    /// True if the reserve file is allocated.
    pub reserve_held: bool,
}

/// Returns the free space of the file system that holds a folder, in bytes.
pub type Probe = Box<dyn Fn(&Path) -> io::Result<u64> + Send + Sync>;

/// The free space monitor for one data folder.
pub struct Room {
    folder: PathBuf,
    /// Size of the disk space reserve in bytes (R in the module documentation). 0 disables the checks.
    reserve_bytes: u64,
    /// True if the reserve file is allocated. Locked while the file is changed.
    held: Mutex<bool>,
    level: AtomicU8,
    free_bytes: AtomicU64,
    /// When [`Room::borrow`] last needed the reserve.
    borrowed_at: Mutex<Option<Instant>>,
    /// The size of the next flush, which can start at any time and cannot be cancelled.
    unflushed_bytes: AtomicU64,
    /// The sum of all [`Claim`]s.
    claimed_bytes: Arc<AtomicU64>,
    probe: Probe,
}

impl Room {
    /// Returns a `Room` that always allows all writes, for folders whose free space is not checked.
    #[must_use]
    pub fn unwatched() -> Self {
        Self {
            folder: PathBuf::new(),
            reserve_bytes: 0,
            held: Mutex::new(false),
            level: AtomicU8::new(Level::Enough as u8),
            free_bytes: AtomicU64::new(u64::MAX),
            borrowed_at: Mutex::new(None),
            unflushed_bytes: AtomicU64::new(0),
            claimed_bytes: Arc::default(),
            probe: Box::new(|_| Ok(u64::MAX)),
        }
    }

    /// Checks the file system of an existing data folder, and allocates the reserve if there is enough space.
    ///
    /// # Errors
    /// [`Error::Engine`] if the file system fails.
    pub fn open(folder: &Path, reserve_bytes: u64, probe: Probe) -> Result<Self> {
        let path = folder.join(RESERVE_FILE);
        let held = is_allocated(&path, reserve_bytes).map_err(|error| failed(&path, &error))?;
        if !held {
            remove(&path).map_err(|error| failed(&path, &error))?;
        }
        let room = Self {
            folder: folder.to_owned(),
            reserve_bytes,
            held: Mutex::new(held),
            level: AtomicU8::new(Level::Enough as u8),
            free_bytes: AtomicU64::new(0),
            borrowed_at: Mutex::new(None),
            unflushed_bytes: AtomicU64::new(0),
            claimed_bytes: Arc::default(),
            probe,
        };
        room.measure()?;
        Ok(room)
    }

    /// Returns the level as of the last check.
    #[must_use]
    pub fn level(&self) -> Level {
        Level::of(self.level.load(Ordering::Acquire))
    }

    /// Returns the free space in bytes as of the last check.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of free bytes below which only revocations and writes that free space are allowed.
    #[must_use]
    pub fn needed_bytes(&self) -> u64 {
        self.reserve_bytes / 2
    }

    /// Returns true if the reserve file is allocated, or if none is configured.
    #[must_use]
    pub fn reserve_held(&self) -> bool {
        self.reserve_bytes == 0 || *self.held.lock()
    }

    /// Checks the free space, releases or restores the reserve, and logs any level change.
    ///
    /// # Errors
    /// [`Error::Engine`] if the file system fails.
    pub fn measure(&self) -> Result<Look> {
        self.look_for(0)
    }

    /// Same as [`Room::measure`], but also releases the reserve if fewer than `wanted` bytes are free.
    fn look_for(&self, wanted: u64) -> Result<Look> {
        if self.reserve_bytes == 0 {
            let level = Level::Enough;
            return Ok(Look { level, free_bytes: u64::MAX, reserve_held: false });
        }
        let mut held = self.held.lock();
        let mut free = self.free()?;
        let margin = self.reserve_bytes / 8;
        if *held && free < margin.max(wanted) {
            remove(&self.path()).map_err(|error| failed(&self.path(), &error))?;
            *held = false;
            free = self.free()?;
            tracing::warn!(
                free_bytes = free,
                reserve_bytes = self.reserve_bytes,
                "the data folder's file system is full: releasing the disk reserve for revocations"
            );
        } else if !*held
            && !self.is_borrowed()
            && free >= self.reserve_bytes + self.needed_bytes() + margin
        {
            match allocate(&self.path(), self.reserve_bytes) {
                Ok(()) => {
                    *held = true;
                    tracing::info!(reserve_bytes = self.reserve_bytes, "disk reserve allocated");
                }
                // Another process has used the space in the meantime. The next check tries again.
                Err(error) => {
                    tracing::warn!(%error, "the disk reserve cannot be restored yet");
                    remove(&self.path()).map_err(|error| failed(&self.path(), &error))?;
                }
            }
            free = self.free()?;
        }
        let level = self.judge(free, *held);
        self.free_bytes.store(free, Ordering::Relaxed);
        let before = Level::of(self.level.swap(level as u8, Ordering::AcqRel));
        drop(held);
        self.tell(before, level, free);
        Ok(Look { level, free_bytes: free, reserve_held: self.reserve_held() })
    }

    /// Releases the reserved disk space if there is not enough free space for a write of this size. Call it before each
    /// write.
    ///
    /// # Errors
    /// Same as for [`Room::measure`].
    pub fn make_room(&self, bytes: usize) -> Result<()> {
        if self.reserve_bytes == 0 {
            return Ok(());
        }
        // A write never needs more than twice its size on disk, including the overhead of sealing, keys and log frames.
        let wanted = (bytes as u64).saturating_mul(2).max(self.reserve_bytes / 8);
        let free = self.free()?;
        // Fast writes must not outrun the periodic check of the level.
        if free < wanted || (free < self.needed_bytes() && self.level() == Level::Enough) {
            self.look_for(wanted)?;
        }
        self.unflushed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn set_unflushed(&self, bytes: u64) {
        self.unflushed_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets space aside for a write of this size, or returns `None` if it does not fit. The level then stays low for a
    /// moment.
    pub(crate) fn claim(&self, bytes: usize) -> Result<Option<Claim>> {
        let bytes = (bytes as u64).saturating_mul(2);
        let others = self.claimed_bytes.fetch_add(bytes, Ordering::Relaxed);
        let claim = Claim::new(self.claimed_bytes.clone(), bytes);
        Ok(self.borrow(others.saturating_add(bytes))?.then_some(claim))
    }

    /// Returns whether half of the reserve is used. The rest is for administrators.
    #[must_use]
    pub fn is_half_of_reserve_used(&self) -> bool {
        !self.reserve_held() && self.free_bytes() < self.needed_bytes()
    }

    /// Returns whether only the last quarter of the reserve is left, which databases never use.
    #[must_use]
    pub fn is_last_quarter_reached(&self) -> bool {
        !self.reserve_held() && self.free_bytes() < self.reserve_bytes / 4
    }

    /// Returns whether `bytes` can be written without reaching [`Level::Low`].
    pub(crate) fn can_spare(&self, bytes: u64) -> Result<bool> {
        Ok(self.free()? >= bytes.saturating_add(self.needed_bytes()))
    }

    /// Returns whether `bytes` can be written if all but a quarter of the reserve is used. If they need the reserve, it
    /// is released for [`limits::RESERVE_LOAN`].
    pub(crate) fn borrow(&self, bytes: u64) -> Result<bool> {
        let wanted = bytes.saturating_add(self.reserve_bytes / 4);
        if self.reserve_bytes == 0 || self.free()? >= wanted {
            return Ok(true);
        }
        *self.borrowed_at.lock() = Some(Instant::now());
        Ok(self.look_for(wanted)?.free_bytes >= wanted)
    }

    fn is_borrowed(&self) -> bool {
        self.borrowed_at.lock().is_some_and(|at| at.elapsed() < limits::RESERVE_LOAN)
    }

    fn judge(&self, free: u64, held: bool) -> Level {
        let margin = self.reserve_bytes / 8;
        let before = self.level();
        if !held {
            // To prevent flapping, require extra free space before returning to a higher level.
            let least = if before == Level::None { 2 * margin } else { margin };
            return if free >= least { Level::Low } else { Level::None };
        }
        let back = if before == Level::Enough { 0 } else { margin };
        if free >= self.needed_bytes() + back { Level::Enough } else { Level::Low }
    }

    fn tell(&self, before: Level, level: Level, free: u64) {
        let (free_mib, needed_mib) = (free >> 20, self.needed_bytes() >> 20);
        match level {
            _ if before == level => {}
            Level::Enough => {
                tracing::info!(free_mib, "disk space is available again: accepting writes")
            }
            Level::Low => tracing::warn!(
                free_mib,
                needed_mib,
                folder = %self.folder.display(),
                "the data folder's file system is full: writes are refused until space is freed; reads and \
                 revocations still work"
            ),
            Level::None => tracing::error!(
                free_mib,
                folder = %self.folder.display(),
                "the data folder's file system is full, including the reserved space: revocations are now refused"
            ),
        }
    }

    fn path(&self) -> PathBuf {
        self.folder.join(RESERVE_FILE)
    }

    fn free(&self) -> Result<u64> {
        let unflushed = self.unflushed_bytes.load(Ordering::Relaxed);
        (self.probe)(&self.folder).map(|free| free.saturating_sub(unflushed)).map_err(|error| {
            Error::Engine(format!(
                "cannot determine the free space of {}: {error}",
                self.folder.display()
            ))
        })
    }
}

fn failed(path: &Path, error: &io::Error) -> Error {
    Error::Engine(format!("cannot update the reserve file {}: {error}", path.display()))
}

/// Returns the number of bytes available to non-root users.
///
/// # Errors
/// The file system fails.
pub fn free_bytes(folder: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(folder)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Returns true if all blocks of the reserve file are allocated.
fn is_allocated(path: &Path, bytes: u64) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(found) => Ok(found.is_file() && found.len() == bytes && found.blocks() * 512 >= bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
        Ok(()) => {}
        // If the file system does not support preallocation, fill the file with zeros.
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => fill(&file, bytes)?,
        Err(error) => return Err(error.into()),
    }
    file.sync_all()?;
    let folder = path.parent().unwrap_or(Path::new("."));
    sync_folder(folder).map_err(io::Error::other)
}

fn fill(file: &File, bytes: u64) -> io::Result<()> {
    let mut file = file;
    io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut file).map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const MIB: u64 = 1024 * 1024;
    const RESERVE: u64 = 16 * MIB;

    /// Returns a `Room` in a simulated file system of `size` bytes, of which other files use `used`.
    fn room(folder: &Path, size: u64, used: &Arc<AtomicU64>) -> Room {
        let used = used.clone();
        let probe = move |folder: &Path| {
            let reserve = fs::metadata(folder.join(RESERVE_FILE)).map_or(0, |found| found.len());
            Ok(size.saturating_sub(reserve).saturating_sub(used.load(Ordering::Relaxed)))
        };
        Room::open(folder, RESERVE, Box::new(probe)).unwrap()
    }

    #[test]
    fn reserve_is_released_when_needed_and_restored() {
        let folder = tempfile::tempdir().unwrap();
        let used = Arc::new(AtomicU64::new(0));
        let room = room(folder.path(), 100 * MIB, &used);
        // MiB that other files use, the expected level, and whether the reserve is expected to exist.
        let steps = [
            (0, Level::Enough, true),
            (75, Level::Enough, true),
            (77, Level::Low, true), // 7 MiB free, 8 needed
            (75, Level::Low, true), // moving back up needs 2 MiB more
            (74, Level::Enough, true),
            (83, Level::Low, false), // 1 MiB free: the reserve is released
            (82, Level::Low, false),
            (98, Level::Low, false),
            (99, Level::None, false), // the reserve is used up too
            (97, Level::None, false),
            (96, Level::Low, false),
            (75, Level::Low, false), // 25 MiB free: not enough to restore the reserve
            (74, Level::Enough, true),
        ];
        for (step, (mib, level, held)) in steps.into_iter().enumerate() {
            used.store(mib * MIB, Ordering::Relaxed);
            let look = room.measure().unwrap();
            assert_eq!((look.level, look.reserve_held), (level, held), "step {step}: {mib} MiB");
            assert_eq!(folder.path().join(RESERVE_FILE).exists(), held, "step {step}");
        }
    }

    #[test]
    fn reserve_is_released_before_a_write_that_would_not_fit() {
        let folder = tempfile::tempdir().unwrap();
        let used = Arc::new(AtomicU64::new(0));
        let room = room(folder.path(), 100 * MIB, &used);
        used.store(83 * MIB, Ordering::Relaxed);
        room.make_room(1).unwrap();
        assert!(!room.reserve_held());
        assert_eq!(room.level(), Level::Low);
    }

    #[test]
    fn claims_borrow_the_reserve_but_never_its_last_quarter() {
        let folder = tempfile::tempdir().unwrap();
        let room = room(folder.path(), 100 * MIB, &Arc::new(AtomicU64::new(0)));
        let first = room.claim(30 << 20).unwrap();
        assert!(first.is_some() && room.level() == Level::Enough);
        assert!(room.claim(19 << 20).unwrap().is_none());
        assert_eq!(room.level(), Level::Low);
        assert!(room.claim(18 << 20).unwrap().is_some());
        room.set_unflushed(MIB);
        assert!(room.claim(18 << 20).unwrap().is_none());
        drop(first);
        assert!(room.claim(47 << 20).unwrap().is_some());
    }

    #[test]
    fn sparse_reserve_file_is_recreated() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(RESERVE_FILE);
        File::create(&path).unwrap().set_len(RESERVE).unwrap();
        let room = Room::open(folder.path(), RESERVE, Box::new(free_bytes)).unwrap();
        assert!(room.reserve_held());
        assert!(fs::metadata(&path).unwrap().blocks() * 512 >= RESERVE);
    }

    #[test]
    fn reserve_is_released_for_a_write_that_would_not_fit() {
        let folder = tempfile::tempdir().unwrap();
        let room = Room::open(folder.path(), 1 << 20, Box::new(|_| Ok(2 << 20))).unwrap();
        room.make_room(1 << 19).unwrap();
        assert_eq!((room.reserve_held(), room.level()), (true, Level::Enough));
        room.make_room(2 << 20).unwrap();
        assert_eq!((room.reserve_held(), room.level()), (false, Level::Low));
    }
}
