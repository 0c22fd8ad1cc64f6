//! Tasks: their definitions, the nodes that run them, and their progress (ADR 46).
//!
//! A task belongs to one database, or is server-wide and applies to all of them. It runs as one [`Instance`] for each of
//! its databases. `definitions` has the commands of clients, and `runs` those of the scheduler and the runners.
//! `feeds` has what is specific to tasks that follow the change feed.
//!
//! **Invariant:** a task has the permissions of its author, never those of its runner. Whether it may run is not stored.
//! [`Instance::obstacle`] derives that from the registry, so a revocation blocks the task in the same log entry.

mod definitions;
mod feeds;
mod runs;

use std::{ops::RangeInclusive, sync::Arc};

use imbl::OrdMap;
use rookery_authz::{
    Caller, DatabaseOperation, DatabasePermit, Denied, DeniedReason, ServerOperation, TaskRight,
};
use rookery_base::names::{DatabaseId, Thumbprint, Timestamp};
use rookery_proto::{
    Reason,
    log::v1::{DatabaseRecord, Refusal, RestoreRecord, TaskInstance, TaskRecord, TaskStatusRecord},
    refusal::refusal,
    task::v1::{Purpose, TaskState},
};
use rookery_state::storage::{Read, Space};

pub(crate) use self::definitions::check_definition;
pub use self::{feeds::check_transforms, runs::SilentSeconds};
use crate::{ApplyContext, Error, Registry, records};

/// The database ID of server-wide tasks.
pub const SERVER_WIDE: u64 = 0;

/// The tasks and restores in a registry.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Tasks {
    /// By database ID and lower-case name.
    records: OrdMap<(u64, String), Arc<TaskRecord>>,
    /// By database ID and task ID.
    statuses: OrdMap<(u64, u64), Arc<TaskStatusRecord>>,
    pub restores: OrdMap<u64, Arc<RestoreRecord>>,
}

impl Tasks {
    pub(crate) fn load(read: &dyn Read, space: Space) -> Result<Self, Error> {
        let mut tasks = Self::default();
        records::all::<TaskRecord>(read, space, |record| {
            tasks.insert(record);
            Ok(())
        })?;
        records::all::<TaskStatusRecord>(read, space, |record| {
            tasks.statuses.insert(record.instance.unwrap_or_default().key(), record.into());
            Ok(())
        })?;
        records::all::<RestoreRecord>(read, space, |record| {
            tasks.restores.insert(record.id(), record.into());
            Ok(())
        })?;
        Ok(tasks)
    }

    pub(crate) fn insert(&mut self, record: TaskRecord) {
        self.records.insert(key(record.database_id, record.name()), record.into());
    }

    /// Returns whether the data that changes without a new registry revision is the same.
    pub(crate) fn has_same_progress(&self, other: &Self) -> bool {
        self.statuses.ptr_eq(&other.statuses) && self.restores.ptr_eq(&other.restores)
    }
}

/// A task together with one of its databases.
#[derive(Debug, Clone, Copy)]
pub struct Instance<'a> {
    /// The definition.
    pub task: &'a Arc<TaskRecord>,
    /// The database.
    pub database: &'a Arc<DatabaseRecord>,
    registry: &'a Registry,
}

impl<'a> Instance<'a> {
    /// Returns the IDs of the database and the task.
    #[must_use]
    pub fn id(&self) -> TaskInstance {
        TaskInstance { database_id: self.database.id, task_id: self.task.id }
    }

    /// Returns the ID of the node that runs the task.
    #[must_use]
    pub fn runner(&self) -> Option<u64> {
        let status = self.stored_status().filter(|it| it.task_revision == self.task.revision)?;
        Some(status.runner_id).filter(|id| *id != 0)
    }

    /// Returns the progress. A change of the task has ended its assignment and its failed attempts.
    #[must_use]
    pub fn status(&self) -> Arc<TaskStatusRecord> {
        let stored = self.stored_status().cloned().unwrap_or_default();
        if stored.task_revision == self.task.revision {
            return stored;
        }
        Arc::new(TaskStatusRecord {
            instance: Some(self.id()),
            task_revision: self.task.revision,
            runner_id: 0,
            state: TaskState::Idle.into(),
            attempts: 0,
            refusals: 0,
            retry_unix_ms: 0,
            ..TaskStatusRecord::clone(&stored)
        })
    }

    /// Returns the state and its cause if the task must not run at this time.
    #[must_use]
    pub fn obstacle(&self, at: Timestamp) -> Option<(TaskState, Refusal)> {
        let waiting = |reason, why| Some((TaskState::Waiting, refusal(reason, why)));
        if let Some(obstacle) = self.registry.task_obstacle(self.task, at) {
            return Some(obstacle);
        }
        if !self.database.enabled {
            return waiting(Reason::DatabaseDisabled, "the database is disabled");
        }
        if let Some((database_id, name)) = self.task.connection_string()
            && let Err(cause) = self.registry.usable_connection_string(
                DatabaseId(database_id),
                name,
                self.task.feed().map_or(Purpose::Backup, |feed| feed.purpose()),
            )
        {
            return Some((TaskState::Waiting, cause));
        }
        if self.runner().is_none() {
            let why = "no node is assigned; the task needs a running node that has the database and, for a backup, the folder";
            return waiting(Reason::NoRunner, why);
        }
        None
    }

    /// Returns the state, and its cause unless the task is idle or running.
    #[must_use]
    pub fn state(&self, at: Timestamp) -> (TaskState, Refusal) {
        self.obstacle(at).unwrap_or_else(|| {
            let status = self.status();
            let is_well = matches!(status.state(), TaskState::Idle | TaskState::Running);
            let error = status.errors.first().filter(|_| !is_well).cloned().unwrap_or_default();
            (
                status.state(),
                Refusal { reason: error.reason, message: error.message, ..Refusal::default() },
            )
        })
    }

    /// Returns whether the last failure allows another attempt now.
    #[must_use]
    pub fn may_attempt(&self, at: Timestamp) -> bool {
        let status = self.status();
        let has_new_rules = status.state() == TaskState::Waiting
            && status.policy_revision != self.registry.policy().revision;
        status.state() != TaskState::Failed && (has_new_rules || status.retry_unix_ms <= at.0)
    }

    fn stored_status(&self) -> Option<&'a Arc<TaskStatusRecord>> {
        self.registry.tasks.statuses.get(&self.id().key())
    }
}

impl Registry {
    /// Returns the task with this name, ignoring case.
    #[must_use]
    pub fn task(&self, database_id: u64, name: &str) -> Option<&Arc<TaskRecord>> {
        self.tasks.records.get(&key(database_id, name))
    }

    /// Returns the tasks of a database, or the [`SERVER_WIDE`] ones, ordered by name.
    pub fn tasks_of(&self, database_id: u64) -> impl Iterator<Item = &Arc<TaskRecord>> {
        let from = self.tasks.records.range(key(database_id, "")..);
        from.map(|(_, task)| task).take_while(move |task| task.database_id == database_id)
    }

    /// Returns all tasks.
    pub fn all_tasks(&self) -> impl Iterator<Item = &Arc<TaskRecord>> {
        self.tasks.records.values()
    }

    /// Returns the instances on a database: its own tasks, then the server-wide ones.
    pub fn instances_of<'a>(
        &'a self,
        database: &'a Arc<DatabaseRecord>,
    ) -> impl Iterator<Item = Instance<'a>> {
        let tasks = self.tasks_of(database.id).chain(self.tasks_of(SERVER_WIDE));
        tasks.map(move |task| Instance { task, database, registry: self })
    }

    /// Returns the instances on all databases that are not deleted.
    pub fn instances(&self) -> impl Iterator<Item = Instance<'_>> {
        let databases = self.databases().take_while(|_| !self.tasks.records.is_empty());
        databases.filter(|it| it.deletion.is_none()).flat_map(|it| self.instances_of(it))
    }

    /// Returns one instance.
    #[must_use]
    pub fn instance(&self, id: TaskInstance) -> Option<Instance<'_>> {
        let database = self.database_by_id(DatabaseId(id.database_id))?;
        self.instances_of(database).find(|it| it.task.id == id.task_id)
    }

    /// Returns the state and its cause if a task must not run on any database.
    #[must_use]
    pub fn task_obstacle(&self, task: &TaskRecord, at: Timestamp) -> Option<(TaskState, Refusal)> {
        if task.disabled {
            return Some((TaskState::Disabled, Refusal::default()));
        }
        let Ok(author) = Thumbprint::from_bytes(&task.author) else {
            let why = "the task was restored or recovered without its author; save it again, and give a schedule its key";
            return Some((TaskState::Blocked, refusal(Reason::NoAuthor, why)));
        };
        let database = DatabaseId(task.database_id);
        let denied = self.decide_task(author, task_right(task), database, at).err()?;
        Some((TaskState::Blocked, Refusal::from(&denied)))
    }

    /// Decides whether work may continue in the name of `author`. If that certificate has expired, a renewed one is
    /// sufficient.
    ///
    /// # Errors
    /// The denial that a call would get.
    pub fn decide_task(
        &self,
        author: Thumbprint,
        right: TaskRight,
        database: DatabaseId,
        at: Timestamp,
    ) -> Result<(), Denied> {
        self.decide_as(author, |caller| {
            rookery_authz::decide_task(caller, right, database, at, self.revision)
        })
    }

    /// Same as [`Self::decide_task`], for a write of an import that a node reads itself.
    ///
    /// # Errors
    /// The denial that a call would get.
    pub fn decide_import_write(
        &self,
        author: Thumbprint,
        kind: TaskRight,
        write: DatabaseOperation,
        database: DatabaseId,
        at: Timestamp,
    ) -> Result<DatabasePermit, Denied> {
        self.decide_as(author, |caller| {
            rookery_authz::decide_import_write(caller, kind, write, database, at, self.revision)
        })
    }

    fn decide_as<T>(
        &self,
        author: Thumbprint,
        decide: impl Fn(Caller<'_>) -> Result<T, Denied>,
    ) -> Result<T, Denied> {
        let decide = |thumbprint| decide(self.caller(Some(thumbprint)));
        decide(author).or_else(|denied| {
            let is_expired = denied.reason == DeniedReason::CertificateExpired;
            let expired = self.certificate_details(&author).filter(|_| is_expired);
            let renewed = expired.and_then(|certificate| {
                self.entry(certificate).find_map(|it| decide(it.registration.thumbprint).ok())
            });
            renewed.ok_or(denied)
        })
    }

    /// Returns the enabled tasks that run in the name of a certificate's entry.
    pub fn tasks_by(&self, author: &Thumbprint) -> impl Iterator<Item = &Arc<TaskRecord>> {
        let primary = self.primary(author);
        self.all_tasks().filter(move |task| !task.disabled && task.author == primary.as_bytes())
    }

    /// Returns the tasks that use a connection string, even if they are disabled.
    pub fn tasks_using<'a>(
        &'a self,
        database_id: u64,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<TaskRecord>> {
        let tasks = self.tasks_of(database_id).chain(self.tasks_of(SERVER_WIDE));
        tasks.filter(move |task| task.connection_string() == Some((database_id, name)))
    }

    /// Returns a name for a task that is unique in the cluster, such as `sales/nightly` or `*/nightly`.
    #[must_use]
    pub fn task_label(&self, task: &TaskRecord) -> String {
        match task.database_id {
            SERVER_WIDE => format!("*/{}", task.name()),
            id => format!("{}/{}", self.database_label(DatabaseId(id)), task.name()),
        }
    }
}

/// Returns the permission that the author of a task needs.
#[must_use]
pub fn task_right(task: &TaskRecord) -> TaskRight {
    if let Some(rules) = feeds::Rules::of(task.kind()) {
        return TaskRight::Server(rules.put);
    }
    match task.database_id {
        SERVER_WIDE => TaskRight::Server(ServerOperation::ConfigureServerWideTasks),
        _ => TaskRight::Database(DatabaseOperation::ConfigureBackup),
    }
}

/// Returns a task that is blocked until someone saves it again with its key.
pub(crate) fn without_author(task: TaskRecord, revision: u64) -> TaskRecord {
    TaskRecord { key: None, author: Vec::new(), revision, ..task }
}

impl ApplyContext<'_, '_> {
    pub(crate) fn store_task(&mut self, record: TaskRecord) -> Result<(), Error> {
        self.changed = true;
        records::put(self.overlay, &record)?;
        self.registry.tasks.insert(record);
        Ok(())
    }

    fn store_status(&mut self, record: TaskStatusRecord) -> Result<(), Error> {
        records::put(self.overlay, &record)?;
        let key = record.instance.unwrap_or_default().key();
        self.registry.tasks.statuses.insert(key, record.into());
        Ok(())
    }

    fn forget_task(&mut self, task: &TaskRecord) -> Result<(), Error> {
        self.changed = true;
        records::delete::<TaskRecord>(self.overlay, &task.id.to_be_bytes())?;
        self.registry.tasks.records.remove(&key(task.database_id, task.name()));
        let id = task.database_id;
        let databases = if id == SERVER_WIDE { 0..=u64::MAX } else { id..=id };
        self.forget_statuses(databases, |task_id| task_id == task.id)
    }

    /// Deletes the tasks of a database that is being destroyed.
    pub(crate) fn forget_tasks_of(&mut self, database_id: u64) -> Result<(), Error> {
        let tasks = Vec::from_iter(self.registry.tasks_of(database_id).cloned());
        tasks.iter().try_for_each(|task| self.forget_task(task))?;
        self.forget_statuses(database_id..=database_id, |_| true)
    }

    fn forget_statuses(
        &mut self,
        databases: RangeInclusive<u64>,
        is_of_task: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let range = (*databases.start(), 0)..=(*databases.end(), u64::MAX);
        let keys = self.registry.tasks.statuses.range(range).map(|(key, _)| *key);
        for (database_id, task_id) in Vec::from_iter(keys.filter(|(_, id)| is_of_task(*id))) {
            let id = TaskInstance { database_id, task_id };
            records::delete::<TaskStatusRecord>(self.overlay, &id.to_bytes())?;
            self.registry.tasks.statuses.remove(&id.key());
        }
        Ok(())
    }
}

fn key(database_id: u64, name: &str) -> (u64, String) {
    (database_id, name.to_ascii_lowercase())
}

/// Truncates the message of an error.
pub(crate) fn shorten(text: &str) -> String {
    text.chars().take(crate::limits::TASK_MESSAGE_CHARS_MAX).collect()
}
