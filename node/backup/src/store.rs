//! The interface of folders and buckets, and the pacing of all access to them.

use std::io::{self, Read, Write};

use rookery_proto::log::v1::Refusal;

use crate::Result;

/// A place for files. Names are relative paths with `/` between their parts.
pub trait Store {
    /// Starts to write a file, which replaces one with the same name.
    ///
    /// # Errors
    /// All methods fail with a `DESTINATION_…` reason if the store cannot be used.
    fn create(&self, name: &str) -> Result<Box<dyn Upload + '_>>;

    /// Stores a small file atomically and durably. Returns false if it exists.
    fn put_if_absent(&self, name: &str, content: &[u8]) -> Result<bool>;

    /// Opens a file, if it exists. Errors of the reader come from [`Repository::io_error`].
    fn open(&self, name: &str) -> Result<Option<Box<dyn Read + '_>>>;

    /// Lists one folder. A folder that does not exist is empty.
    fn list(&self, folder: &str) -> Result<Listing>;

    /// Deletes a file, if it exists.
    fn delete(&self, name: &str) -> Result<()>;

    /// Deletes an empty folder, if the store has folders.
    fn delete_folder(&self, _name: &str) {}

    /// Returns the maximum size of the backups of one database, in bytes.
    fn database_bytes_max(&self) -> Option<u64> {
        None
    }
}

/// A file that is being written. If it is dropped, a part of it may remain.
pub trait Upload {
    /// Appends bytes.
    ///
    /// # Errors
    /// As for [`Store::create`].
    fn write(&mut self, bytes: &[u8]) -> Result<()>;

    /// Completes the file durably.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// The entries of a folder, in any order.
#[derive(Debug, Default)]
pub struct Listing {
    /// The names of its files, and their sizes in bytes.
    pub files: Vec<(String, u64)>,
    /// The names of its folders.
    pub folders: Vec<String>,
}

/// Divides long work into steps, between which it can wait or be stopped.
pub trait Pace {
    /// Ends a step. The thread is about to wait.
    fn pause(&self);

    /// Begins a step.
    ///
    /// # Errors
    /// Why the work must stop.
    fn resume(&self) -> Result<()>;
}

/// The pace of a command that has the machine to itself.
pub struct Unpaced;

impl Pace for Unpaced {
    fn pause(&self) {}

    fn resume(&self) -> Result<()> {
        Ok(())
    }
}

/// The backups in one store.
#[derive(Clone, Copy)]
pub struct Repository<'a> {
    /// The files.
    pub store: &'a dyn Store,
    /// Is paused during each access to the store.
    pub pace: &'a dyn Pace,
}

/// A refusal inside an [`io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
struct Carried(Refusal);

impl<'a> Repository<'a> {
    /// Wraps a refusal, so that it can pass through readers and writers.
    #[must_use]
    pub fn io_error(refusal: Refusal) -> io::Error {
        io::Error::other(Carried(refusal))
    }

    /// Runs `wait` between two steps.
    ///
    /// # Errors
    /// The error of `wait`, or why the work must stop.
    pub fn waiting<T>(&self, wait: impl FnOnce() -> Result<T>) -> Result<T> {
        self.pace.pause();
        let result = wait();
        self.pace.resume().and(result)
    }

    pub(crate) fn list(&self, folder: &str) -> Result<Listing> {
        self.waiting(|| self.store.list(folder))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<()> {
        self.waiting(|| self.store.delete(name))
    }

    pub(crate) fn open(&self, name: &str) -> Result<Option<Reader<'a>>> {
        let file = self.waiting(|| self.store.open(name))?;
        Ok(file.map(|file| Reader { repository: *self, file, bytes: 0 }))
    }
}

/// Returns the refusal that [`Repository::io_error`] has wrapped.
pub(crate) fn carried(error: &io::Error) -> Option<Refusal> {
    Some(error.get_ref()?.downcast_ref::<Carried>()?.0.clone())
}

/// Reads a file between steps.
pub(crate) struct Reader<'a> {
    repository: Repository<'a>,
    file: Box<dyn Read + 'a>,
    pub bytes: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.repository.waiting(|| Ok(self.file.read(buffer)));
        read.map_err(Repository::io_error)?.inspect(|count| self.bytes += *count as u64)
    }
}

/// Writes a file between steps, up to a size.
pub(crate) struct Writer<'a> {
    pub repository: Repository<'a>,
    pub upload: Box<dyn Upload + 'a>,
    pub bytes: u64,
    /// The maximum size, and the error beyond it.
    pub limit: Option<(u64, Refusal)>,
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        let written = match &self.limit {
            Some((max, refusal)) if self.bytes > *max => Err(refusal.clone()),
            _ => self.repository.waiting(|| self.upload.write(bytes)),
        };
        written.map(|()| bytes.len()).map_err(Repository::io_error)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
