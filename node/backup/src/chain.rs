//! The names of chains and their files, and the markers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::Read as _,
};

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use rookery_base::names::check_task_name;
use rookery_proto::{Reason, refusal::refusal};
use serde::{Deserialize, Serialize};

use crate::{
    Repository, Result,
    file::{damaged, read_error},
    limits,
};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%S%.3fZ";

/// The database whose chains a folder holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    cluster_id: String,
    /// The ID of the database in its cluster.
    pub database_id: u64,
}

impl Location {
    /// Returns `None` if the cluster ID could not be the name of a folder.
    #[must_use]
    pub fn new(cluster_id: &str, database_id: u64) -> Option<Self> {
        check_task_name(cluster_id).ok()?;
        Some(Self { cluster_id: cluster_id.to_owned(), database_id })
    }

    /// Returns the ID of the cluster.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.cluster_id, self.database_id)
    }
}

/// What writes a chain. Only the owner deletes its chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The schedule with this task ID.
    Task(u64),
    /// The single backup with this operation ID.
    Once(u64),
}

/// The name of a chain, such as `20261227T020000.412Z-task7`. Names sort by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainName {
    /// The time of the full backup.
    pub unix_ms: i64,
    /// What writes it.
    pub owner: Owner,
}

impl ChainName {
    /// Parses a name. Returns `None` unless this is exactly how it is written.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (time, owner) = text.split_once('-')?;
        let time = TimeZone::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?;
        let owner = match owner.split_at_checked(4)? {
            ("task", id) => Owner::Task(id.parse().ok()?),
            ("once", id) => Owner::Once(id.parse().ok()?),
            _ => return None,
        };
        Some(Self { unix_ms: time.as_millisecond(), owner }).filter(|it| it.to_string() == text)
    }
}

impl fmt::Display for ChainName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = Timestamp::from_millisecond(self.unix_ms).unwrap_or_default();
        let time = time.strftime(TIME_FORMAT);
        match self.owner {
            Owner::Task(id) => write!(f, "{time}-task{id}"),
            Owner::Once(id) => write!(f, "{time}-once{id}"),
        }
    }
}

/// The content of a marker. It is not encrypted, so it has no names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// Selects the file.
    pub epoch: u64,
    /// The time of the state in the file.
    pub unix_ms: i64,
    /// The size of the file.
    pub bytes: u64,
    /// The ID of its key.
    pub key_id: String,
}

/// The files of one chain.
#[derive(Debug, Clone)]
pub struct Chain {
    /// Where it is.
    pub location: Location,
    /// Its name.
    pub name: ChainName,
    /// The sequence numbers that have a marker.
    pub marked: BTreeSet<u64>,
    /// The size of each file, markers included.
    pub(crate) files: BTreeMap<String, u64>,
}

impl Chain {
    pub(crate) fn new(location: Location, name: ChainName) -> Self {
        Self { location, name, marked: BTreeSet::new(), files: BTreeMap::new() }
    }

    /// Returns how many backups from the start have both a marker and a file.
    #[must_use]
    pub fn complete_count(&self) -> u64 {
        let has_file = |sequence: u64| {
            let prefix = format!("{sequence}-");
            self.files.range(prefix.clone()..).next().is_some_and(|it| it.0.starts_with(&prefix))
        };
        let count =
            (0..limits::CHAIN_BACKUPS_MAX).find(|it| !(self.marked.contains(it) && has_file(*it)));
        count.unwrap_or(limits::CHAIN_BACKUPS_MAX)
    }

    /// Returns whether a backup before the last one is missing, or a marker lacks its file.
    #[must_use]
    pub fn has_gap(&self) -> bool {
        self.complete_count() != self.marked.len() as u64
    }

    pub(crate) fn folder(&self) -> String {
        format!("{}/{}", self.location, self.name)
    }

    pub(crate) fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.folder())
    }
}

pub(crate) fn file_name(sequence: u64, epoch: u64) -> String {
    format!("{sequence}-{epoch}.rkb")
}

pub(crate) fn marker_name(sequence: u64) -> String {
    format!("{sequence}.json")
}

impl Repository<'_> {
    /// Returns the IDs of the clusters that have backups here, in order.
    ///
    /// # Errors
    /// All methods fail if the store cannot be read, or the work must stop.
    pub fn clusters(&self) -> Result<BTreeSet<String>> {
        let folders = self.list("")?.folders.into_iter();
        Ok(folders.filter(|name| check_task_name(name).is_ok()).collect())
    }

    /// Returns the databases of a cluster that have backups here, in order.
    pub fn locations(&self, cluster_id: &str) -> Result<BTreeSet<Location>> {
        if check_task_name(cluster_id).is_err() {
            return Ok(BTreeSet::new());
        }
        let folders = self.list(cluster_id)?.folders;
        Ok(folders.iter().filter_map(|id| Location::new(cluster_id, id.parse().ok()?)).collect())
    }

    /// Returns the chains of a database, oldest first. This includes those without any marker.
    pub fn chain_names(&self, location: &Location) -> Result<BTreeSet<ChainName>> {
        let folders = self.list(&location.to_string())?.folders;
        Ok(folders.iter().filter_map(|name| ChainName::parse(name)).collect())
    }

    /// Lists the files of a chain.
    pub fn chain(&self, location: &Location, name: ChainName) -> Result<Chain> {
        let mut chain = Chain::new(location.clone(), name);
        chain.files = self.list(&chain.folder())?.files.into_iter().collect();
        let numbers = chain.files.keys().filter_map(|it| it.strip_suffix(".json")?.parse().ok());
        chain.marked = numbers.filter(|it| *it < limits::CHAIN_BACKUPS_MAX).collect();
        Ok(chain)
    }

    /// Reads a marker.
    pub fn marker(&self, chain: &Chain, sequence: u64) -> Result<Marker> {
        let path = chain.path(&marker_name(sequence));
        let file = self.open(&path)?.ok_or_else(|| missing(&path))?;
        let mut json = Vec::new();
        let read = file.take(limits::MARKER_BYTES_MAX).read_to_end(&mut json);
        read.map_err(|error| read_error(&path, &error))?;
        let marker = serde_json::from_slice::<Marker>(&json).ok();
        let marker = marker.filter(|it| it.key_id.bytes().all(|byte| byte.is_ascii_hexdigit()));
        marker
            .filter(|it| it.key_id.len() == 16)
            .ok_or_else(|| damaged(&path, "it is not a marker"))
    }
}

pub(crate) fn missing(path: &str) -> rookery_proto::log::v1::Refusal {
    refusal(Reason::BackupIncomplete, format!("the backup file {path} is missing"))
}

/// Formats a time for messages.
pub(crate) fn time(unix_ms: i64) -> String {
    Timestamp::from_millisecond(unix_ms).map_or_else(|_| unix_ms.to_string(), |it| it.to_string())
}
