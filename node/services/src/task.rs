//! The task service. `scheduler` assigns tasks to nodes, and `runner` runs those of this node.
//!
//! `feed` runs the tasks that follow the change feed: `replication` and `etl`.

mod etl;
mod failures;
mod feed;
mod feed_calls;
mod replication;
pub(crate) mod runner;
pub(crate) mod scheduler;

use std::sync::Arc;

use prost::Message as _;
use rookery_authz::{Access, Clearance, DatabaseOperation, DatabasePermit, ServerOperation};
use rookery_backup::Schedule;
use rookery_base::{
    cpu,
    names::{DatabaseId, NodeId, RequestId, Timestamp},
};
use rookery_cluster::{Instance, Registry, SERVER_WIDE};
use rookery_database::page_token::Binding;
use rookery_edge::{
    convert,
    decision::{Call, CallContext, DatabaseCall},
};
use rookery_proto::{
    log::v1::{
        self as log, ClusterCommand, TaskDefinition, TaskInstance, TaskRecord,
        cluster_command::Command, task_definition::Feed,
    },
    task::v1::{
        DeleteBackupScheduleRequest, DeleteBackupScheduleResponse, DeleteServerWideBackupRequest,
        DeleteServerWideBackupResponse, ListClusterTasksRequest, ListClusterTasksResponse,
        ListTasksRequest, ListTasksResponse, PutBackupScheduleRequest, PutBackupScheduleResponse,
        PutServerWideBackupRequest, PutServerWideBackupResponse, RunBackupScheduleRequest,
        RunBackupScheduleResponse, SetTaskStateRequest, SetTaskStateResponse, Task, TaskKind,
        TaskRun, TaskState,
    },
};
use tonic::Status;
use zeroize::Zeroizing;

use crate::{
    Services, backup::parse_key, cluster_secret::Secrets, limits, outcome, page_size, page_start,
    propose, request_id, unexpected_outcome,
};

service! {
    /// Defines, lists and switches tasks.
}

impl Service {
    pub(crate) async fn list_tasks(
        &self,
        call: DatabaseCall<ListTasksRequest>,
    ) -> Result<ListTasksResponse, Status> {
        let (context, database) = (&call.context, call.permit.database());
        let record = context.registry.database_by_id(database).ok_or_else(unexpected_outcome)?;
        let caller = context.registration();
        let is_admin = caller.and_then(|it| it.access(database)) == Some(Access::Admin);
        let is_operator = caller.is_some_and(|it| it.clearance != Clearance::User);
        cpu::heavy_step().await;
        let tasks = context.registry.instances_of(record).map(|instance| {
            let server_wide = instance.task.database_id == SERVER_WIDE;
            if is_operator || (is_admin && !server_wide) {
                return shown(&context.registry, &instance, context.at);
            }
            // Destinations and errors can contain hosts, and the names of files and of other databases.
            let (state, cause) = instance.state(context.at);
            Task {
                database: record.name.clone(),
                name: instance.task.name().to_owned(),
                kind: instance.task.kind().into(),
                state: state.into(),
                reason: cause.reason,
                server_wide,
                last_backup: instance.status().last_backup.clone().filter(|_| is_admin),
                ..Task::default()
            }
        });
        Ok(ListTasksResponse { tasks: tasks.collect() })
    }

    pub(crate) async fn list_cluster_tasks(
        &self,
        call: Call<ListClusterTasksRequest>,
    ) -> Result<ListClusterTasksResponse, Status> {
        let Call { message: request, context, .. } = call;
        let (registry, size) = (&*context.registry, page_size(request.page_size)?);
        let binding = Binding::new(context.thumbprint(), "tasks");
        let after = page_start(&binding, &request.page_token)?.unwrap_or_default();
        cpu::heavy_step().await;
        let definitions = registry
            .tasks_of(SERVER_WIDE)
            .map(|it| TaskInstance { database_id: SERVER_WIDE, task_id: it.id });
        let instances =
            registry.instances().take_while(|_| !request.server_wide_only).map(|it| it.id());
        let mut ids =
            Vec::from_iter(definitions.chain(instances).filter(|id| id.to_bytes() > after));
        ids.sort_by_key(|id| id.key());
        let (mut page, mut bytes) = (ListClusterTasksResponse::default(), 0);
        for (count, id) in (1..).zip(&ids) {
            let task = find(registry, *id, context.at);
            bytes += task.as_ref().map_or(0, |task| task.encoded_len());
            page.tasks.extend(task);
            if count < ids.len() && (count == size || bytes > limits::PAGE_BYTES_MAX) {
                page.next_page_token = binding.encode(&id.to_bytes());
                break;
            }
        }
        Ok(page)
    }

    pub(crate) async fn set_task_state(
        &self,
        call: Call<SetTaskStateRequest>,
    ) -> Result<SetTaskStateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let database_id = match request.database.as_str() {
            "" => SERVER_WIDE, // `apply` requires a Cluster Admin.
            name => {
                self.0.database_permit(&context, name, DatabaseOperation::ListTasks)?.database().0
            }
        };
        let set = log::SetTaskState { database_id, name: request.name, action: request.action };
        propose(
            &self.0,
            permit,
            &context,
            request_id(&request.request_id)?,
            Command::SetTaskState(set),
        )
        .await?;
        Ok(SetTaskStateResponse {})
    }

    pub(crate) async fn put_backup_schedule(
        &self,
        call: DatabaseCall<PutBackupScheduleRequest>,
    ) -> Result<PutBackupScheduleResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let (id, database_id) = (request_id(&request.request_id)?, permit.database().0);
        let definition = TaskDefinition {
            name: request.name.clone(),
            placement: request.placement,
            backup: request.schedule,
            feed: None,
        };
        let put = log::PutTask {
            database_id,
            definition: Some(definition),
            expected_revision: request.expected_revision,
            ..log::PutTask::default()
        };
        let put = self.with_key(&context, id, put, request.key).await?;
        self.0.propose_for_database(&permit, &context, id, put).await?;
        Ok(PutBackupScheduleResponse { task: self.saved(&context, database_id, &request.name) })
    }

    pub(crate) async fn delete_backup_schedule(
        &self,
        call: DatabaseCall<DeleteBackupScheduleRequest>,
    ) -> Result<DeleteBackupScheduleResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let delete = log::DeleteTask {
            database_id: permit.database().0,
            name: request.name,
            kind: TaskKind::Backup.into(),
        };
        let id = request_id(&request.request_id)?;
        self.0.propose_for_database(&permit, &context, id, Command::DeleteTask(delete)).await?;
        Ok(DeleteBackupScheduleResponse {})
    }

    pub(crate) async fn run_backup_schedule(
        &self,
        call: DatabaseCall<RunBackupScheduleRequest>,
    ) -> Result<RunBackupScheduleResponse, Status> {
        if call.message.server_wide {
            let _permit = call.also(&self.0, ServerOperation::ConfigureServerWideTasks).await?;
        }
        let Call { message: request, permit, context, .. } = call;
        let RunBackupScheduleRequest { name, full, server_wide, request_id: id, .. } = request;
        let run = Command::RunTask(log::RunTask {
            database_id: permit.database().0,
            name,
            full,
            server_wide,
        });
        let request = self.0.propose_for_database(&permit, &context, request_id(&id)?, run).await?;
        Ok(RunBackupScheduleResponse { request })
    }

    pub(crate) async fn put_server_wide_backup(
        &self,
        call: Call<PutServerWideBackupRequest>,
    ) -> Result<PutServerWideBackupResponse, Status> {
        let Call { message: mut request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let destination = request.schedule.as_mut().and_then(|it| it.destination.as_mut());
        let connection_database_id =
            match destination.map(|it| std::mem::take(&mut it.connection_database)) {
                Some(name) if !name.is_empty() => {
                    self.0
                        .database_permit(&context, &name, DatabaseOperation::ViewConnectionStrings)?
                        .database()
                        .0
                }
                Some(_) | None => 0,
            };
        let definition = TaskDefinition {
            name: request.name.clone(),
            placement: request.placement,
            backup: request.schedule,
            feed: None,
        };
        let put = log::PutTask {
            database_id: SERVER_WIDE,
            definition: Some(definition),
            key: None,
            connection_database_id,
            expected_revision: request.expected_revision,
        };
        let put = self.with_key(&context, id, put, request.key).await?;
        propose(&self.0, permit, &context, id, put).await?;
        Ok(PutServerWideBackupResponse { task: self.saved(&context, SERVER_WIDE, &request.name) })
    }

    pub(crate) async fn delete_server_wide_backup(
        &self,
        call: Call<DeleteServerWideBackupRequest>,
    ) -> Result<DeleteServerWideBackupResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let delete = Command::DeleteTask(log::DeleteTask {
            database_id: SERVER_WIDE,
            name: request.name,
            kind: TaskKind::Backup.into(),
        });
        propose(&self.0, permit, &context, request_id(&request.request_id)?, delete).await?;
        Ok(DeleteServerWideBackupResponse {})
    }

    /// Validates a schedule, and adds its key in sealed form.
    async fn with_key(
        &self,
        context: &CallContext,
        id: RequestId,
        mut put: log::PutTask,
        key: Vec<u8>,
    ) -> Result<Command, Status> {
        let key = Zeroizing::new(key);
        let command = ClusterCommand { command: Some(Command::PutTask(put.clone())) };
        rookery_cluster::check(&command).map_err(convert::refusal)?;
        let definition = put.definition.clone().unwrap_or_default();
        cpu::heavy_step().await; // An expression that matches no date is searched for centuries.
        Schedule::parse(&definition.backup.unwrap_or_default()).map_err(convert::refusal)?;
        if !key.is_empty() {
            let key_id = parse_key("key", &key).map_err(convert::refusal)?.id().to_string();
            let secret = Secrets::new(&self.0.consensus, &self.0.node.sealing)
                .current(context.deadline)
                .await?;
            put.key = Some(Secrets::seal_backup_key(
                &secret,
                (put.database_id, &definition.name),
                &key,
                key_id,
                id,
            )?);
        }
        Ok(Command::PutTask(put))
    }

    fn saved(&self, context: &CallContext, database_id: u64, name: &str) -> Option<Task> {
        let registry = self.0.consensus.local.registry();
        let task_id = registry.task(database_id, name)?.id;
        find(&registry, TaskInstance { database_id, task_id }, context.at)
    }
}

impl Services {
    /// Validates a command of the cluster group that needs access to a database, and proposes it. Returns its log index.
    pub(crate) async fn propose_for_database(
        &self,
        permit: &DatabasePermit,
        context: &CallContext,
        id: RequestId,
        command: Command,
    ) -> Result<u64, Status> {
        let command = ClusterCommand { command: Some(command) };
        rookery_cluster::check(&command).map_err(convert::refusal)?;
        let proposing = self.consensus.proposals.propose_cluster_for_database(
            permit,
            id,
            command,
            context.deadline,
        );
        let applied = proposing.await.map_err(convert::status)?;
        let index = applied.index;
        outcome(applied).map(|_| index)
    }

    /// Returns the tasks that have become blocked since a call was authorized.
    pub(crate) fn blocked_tasks(&self, context: &CallContext) -> Vec<String> {
        let (before, now) = (&context.registry, self.consensus.local.registry());
        let is_blocked = |registry: &Registry, task: &TaskRecord| {
            matches!(registry.task_obstacle(task, context.at), Some((TaskState::Blocked, _)))
        };
        let blocked =
            now.all_tasks().filter(|task| is_blocked(&now, task) && !is_blocked(before, task));
        blocked.take(limits::BLOCKED_TASKS_LISTED_MAX).map(|task| now.task_label(task)).collect()
    }
}

/// Returns an instance, or the definition of a server-wide task.
fn find(registry: &Registry, id: TaskInstance, now: Timestamp) -> Option<Task> {
    if id.database_id != SERVER_WIDE {
        return registry.instance(id).map(|instance| shown(registry, &instance, now));
    }
    let task = registry.tasks_of(SERVER_WIDE).find(|task| task.id == id.task_id)?;
    let (state, cause) =
        registry.task_obstacle(task, now).unwrap_or((TaskState::Idle, log::Refusal::default()));
    let runs = schedule(task)
        .into_iter()
        .flat_map(|it| Vec::from_iter(it.after(now.0).take(limits::TASK_RUNS_SHOWN)));
    let next_runs = runs.collect();
    Some(Task {
        state: state.into(),
        reason: cause.reason,
        message: cause.message,
        next_runs,
        ..definition(registry, task)
    })
}

fn definition(registry: &Registry, task: &TaskRecord) -> Task {
    let mut backup = task.backup().cloned();
    if let Some(destination) = backup.as_mut().and_then(|it| it.destination.as_mut())
        && task.connection_database_id != 0
    {
        destination.connection_database =
            registry.database_label(DatabaseId(task.connection_database_id));
    }
    let mut shown = Task {
        id: task.id,
        name: task.name().to_owned(),
        kind: task.kind().into(),
        author: hex::encode(&task.author),
        revision: task.revision,
        server_wide: task.database_id == SERVER_WIDE,
        placement: task.placement().cloned(),
        backup,
        key_id: task.key.as_ref().map(|key| key.key_id.clone()).unwrap_or_default(),
        ..Task::default()
    };
    match task.feed().cloned() {
        Some(Feed::Replication(replication)) => shown.replication = Some(replication),
        Some(Feed::Etl(etl)) => shown.etl = Some(etl),
        Some(Feed::SqlEtl(etl)) => shown.sql_etl = Some(etl),
        None => {}
    }
    shown
}

pub(crate) fn shown(registry: &Registry, instance: &Instance<'_>, now: Timestamp) -> Task {
    let (status, (state, cause)) = (instance.status(), instance.state(now));
    let mut next_runs = Vec::new();
    // The expressions of a restored task have never been checked.
    if !instance.task.disabled
        && !instance.task.author.is_empty()
        && let Some(schedule) = schedule(instance.task)
    {
        next_runs.extend(next_run(&schedule, instance, now));
        let after = next_runs.first().map_or(now.0, |run| run.unix_ms.max(now.0));
        next_runs.extend(schedule.after(after).take(limits::TASK_RUNS_SHOWN - 1));
    }
    let runner = instance.runner().and_then(|id| registry.node(NodeId(id)));
    let progress = status.progress.clone().unwrap_or_default();
    Task {
        position: progress.position,
        changes_behind: progress.changes_behind,
        failed_documents: progress.failed_documents,
        attachments_not_sent: progress.attachments_not_sent,
        database: instance.database.name.clone(),
        state: state.into(),
        reason: cause.reason,
        message: cause.message,
        runner: runner.map(|node| node.name.clone()).unwrap_or_default(),
        epoch: status.epoch,
        overdue: state != TaskState::Running
            && next_runs.first().is_some_and(|run| run.unix_ms < now.0 - limits::BACKUP_OVERDUE_MS),
        next_runs,
        errors: status.errors.clone(),
        last_backup: status.last_backup.clone(),
        skipped_runs: status.skipped_runs,
        served_request: status.served_request,
        ..definition(registry, instance.task)
    }
}

/// Returns whether a task needs attention. This stays true during its retries, until one succeeds.
pub(crate) fn is_failing(instance: &Instance<'_>, at: Timestamp) -> bool {
    let (state, _) = instance.state(at);
    matches!(state, TaskState::Retrying | TaskState::Failed | TaskState::Blocked)
        || (state != TaskState::Disabled && instance.status().attempts > 0)
}

/// Returns the next backup of an enabled schedule. It is in the past if it was missed.
pub(crate) fn next_backup(instance: &Instance<'_>, now: Timestamp) -> Option<TaskRun> {
    // The expressions of a restored task have never been checked.
    if instance.task.disabled || instance.task.author.is_empty() {
        return None;
    }
    next_run(&schedule(instance.task)?, instance, now)
}

fn schedule(task: &TaskRecord) -> Option<Schedule> {
    Schedule::parse(task.backup()?).ok()
}

/// Returns the next run that the schedule of an instance asks for.
fn next_run(schedule: &Schedule, instance: &Instance<'_>, now: Timestamp) -> Option<TaskRun> {
    let status = instance.status();
    let start = instance.task.scheduled_unix_ms.max(instance.database.created_unix_ms);
    schedule.next(status.full_unix_ms.max(start), status.any_unix_ms.max(start), now.0)
}
