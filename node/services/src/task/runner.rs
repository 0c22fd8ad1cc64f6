//! Runs the tasks that are assigned to this node, and reports their results.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rookery_backup::{ChainName, Owner, Schedule};
use rookery_base::names::{DatabaseId, Thumbprint, Timestamp};
use rookery_cluster::{Instance, task_right};
use rookery_consensus::{Error, Fresh};
use rookery_proto::{
    Reason,
    log::v1::{
        Refusal, ReportTask, TaskInstance, TaskRecord, TaskStatusRecord, TaskSucceeded,
        cluster_command::Command, report_task::Event,
    },
    refusal::refusal,
    task::v1::TaskError,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{feed, next_run, schedule, scheduler};
use crate::{
    Services,
    background::Background,
    backup::{Job, Place, Supervision, parse_key},
    cluster_secret::Secrets,
    limits,
    operation::UserShare,
    outbound::unopened,
};

/// How long a node that stops tries to give its tasks back.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run_regularly(node: Arc<Background>, stop: CancellationToken) {
    let mut runner = Runner::default();
    let rounds = async {
        loop {
            runner.start_due(&node.services).await;
            sleep(limits::TASK_POLL_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(rounds).await;
    drop(runner);
    let stopping = BTreeMap::from([(node.consensus.local.node_id().0, u32::MAX)]);
    let release = async {
        while scheduler::assign(&node.consensus, stopping.clone()).await.unwrap_or(false) {}
    };
    drop(timeout(RELEASE_TIMEOUT, release).await); // Otherwise the tasks move after their failover time.
}

#[derive(Default)]
struct Runner {
    attempts: JoinSet<()>,
    running: BTreeMap<(u64, u64), tokio::task::Id>,
    /// When each instance is due.
    due: BTreeMap<(u64, u64), (Basis, Option<i64>)>,
}

/// The revision of a task and the time of its last success, from which its next run was computed.
type Basis = (u64, i64);

impl Runner {
    async fn start_due(&mut self, services: &Arc<Services>) {
        while let Some(joined) = self.attempts.try_join_next_with_id() {
            let ended = joined.map_or_else(|error| error.id(), |(id, ())| id);
            self.running.retain(|_, id| *id != ended);
        }
        let consensus = &services.consensus;
        if consensus.local.registry().all_tasks().next().is_none() {
            return;
        }
        let Ok(Fresh { registry, at }) =
            consensus.freshness.fresh(Instant::now() + limits::FRESHNESS_WAIT).await
        else {
            return;
        };
        if !consensus.freshness.is_time_confirmed() {
            return;
        }
        let mut known = std::mem::take(&mut self.due);
        for instance in
            registry.instances().filter(|it| it.runner() == Some(consensus.local.node_id().0))
        {
            let (key, status) = (instance.id().key(), instance.status());
            let basis = (instance.task.revision, status.any_unix_ms);
            let due = known.remove(&key).filter(|(old, _)| *old == basis).map_or_else(
                || Some(next_run(&schedule(instance.task)?, &instance, at)?.unix_ms),
                |(_, due)| due,
            );
            self.due.insert(key, (basis, due));
            let is_due = instance.task.feed().is_some()
                || status.request > status.served_request
                || due.is_some_and(|due| due <= at.0);
            if is_due
                && !self.running.contains_key(&key)
                && instance.may_attempt(at)
                && instance.obstacle(at).is_none()
            {
                let attempt = Attempt::new(services, &instance);
                self.running.extend(attempt.map(|it| (key, self.attempts.spawn(it.run()).id())));
            }
        }
    }
}

/// One attempt to make the backup that is due, or to follow the change feed.
#[derive(Clone)]
pub(super) struct Attempt {
    pub supervision: Supervision,
    pub id: TaskInstance,
    pub epoch: u64,
    pub task: Arc<TaskRecord>,
}

impl Attempt {
    fn new(services: &Arc<Services>, instance: &Instance<'_>) -> Option<Self> {
        let (id, epoch, task) = (instance.id(), instance.status().epoch, instance.task.clone());
        let check = move |fresh: &Fresh| {
            let instance = fresh
                .registry
                .instance(id)
                .filter(|it| it.runner().is_some() && it.status().epoch == epoch);
            let stale =
                || refusal(Reason::StaleEpoch, "the task was changed, or assigned to another node");
            instance.ok_or_else(stale)?.obstacle(fresh.at).map_or(Ok(()), |(_, cause)| Err(cause))
        };
        // A node that is cut off stops well before the leader replaces it.
        let patience = Duration::from_secs(instance.failover_seconds().into()) / 3;
        let supervision =
            Supervision::new(services, Thumbprint::from_bytes(&task.author).ok()?, patience, check);
        Some(Self { supervision, id, epoch, task })
    }

    async fn run(self) {
        if self.task.feed().is_some() {
            return feed::run(&self).await;
        }
        let services = &self.supervision.services;
        let queue = async {
            let (right, database) = (task_right(&self.task), DatabaseId(self.id.database_id));
            let author = self.supervision.author;
            // A Database Admin can change the target of a connection string, even if an Operator's schedule uses it.
            let share = self.task.connection_string().map(|_| &services.user_share);
            let share = share.or_else(|| UserShare::of(services, author));
            let turn = services.backup_queue.turn(author, right, database, share).await;
            (turn, services.heavy_operations.acquire().await)
        };
        // The permission is checked once the wait is over. Thousands of instances may be waiting.
        let turn = queue.await;
        let Ok(fresh) = self.supervision.authorize().await else { return };
        if self.report(Event::Started(true)).await.is_err() {
            return;
        }
        let result = self.back_up(&fresh).await;
        drop(turn);
        let (task, database) = (self.id.task_id, self.id.database_id);
        let event = match result {
            Ok(success) => {
                let backup = success.backup.clone().unwrap_or_default();
                tracing::info!(
                    task,
                    database,
                    chain = backup.chain,
                    sequence = backup.sequence,
                    "backup written"
                );
                Event::Succeeded(success)
            }
            Err(cause) if cause.reason == Reason::StaleEpoch => return,
            Err(cause) => {
                tracing::warn!(task, database, reason = cause.reason, "a scheduled backup failed");
                Event::Failed(task_error(cause))
            }
        };
        self.report_end(event).await;
    }

    /// Repeats a report until it is stored, or until the task has another runner.
    pub(super) async fn report_end(&self, event: Event) {
        while self.report(event.clone()).await.is_err_and(|error| !is_stale(&error)) {
            sleep(limits::FRESHNESS_WAIT).await;
        }
    }

    async fn back_up(&self, fresh: &Fresh) -> Result<TaskSucceeded, Refusal> {
        let services = &self.supervision.services;
        let malformed = || refusal(Reason::InvalidArgument, "the task is malformed; save it again");
        let instance = fresh.registry.instance(self.id).ok_or_else(malformed)?;
        let (definition, status) = (self.task.backup().ok_or_else(malformed)?, instance.status());
        let schedule = Schedule::parse(definition)?;
        let is_full = status.full_request > status.served_request
            || next_run(&schedule, &instance, fresh.at)
                .is_some_and(|run| run.full && run.unix_ms <= fresh.at.0);
        let key = Secrets::new(&services.consensus, &services.node.sealing)
            .open_backup_key(&fresh.registry, instance.task);
        let connections = DatabaseId(self.task.connection_string().unwrap_or_default().0);
        let job = Job {
            supervision: self.supervision.clone(),
            right: task_right(&self.task),
            database: DatabaseId(self.id.database_id),
            place: Place::of_destination(
                services,
                connections,
                self.task.place().ok_or_else(malformed)?,
            )?,
            key: parse_key("key", &key.map_err(unopened)?)?,
            owner: Owner::Task(self.id.task_id),
            epoch: self.epoch,
            chain: last_chain(&status).filter(|_| !is_full),
            keep: Some((definition.keep_chains, definition.keep_days)),
        };
        let began = Instant::now();
        let written = job.run(|_, _| ()).await?;
        let ended = Timestamp(
            fresh.at.0.saturating_add(began.elapsed().as_millis().try_into().unwrap_or(0)),
        );
        // A full backup that was due during an incremental one follows it.
        let overlapped = schedule
            .after(fresh.at.0)
            .take_while(|run| run.unix_ms <= ended.0)
            .take(limits::SKIPPED_RUNS_MAX);
        Ok(TaskSucceeded {
            skipped_runs: overlapped.filter(|run| !run.full || written.backup.sequence == 0).count()
                as u64,
            backup: Some(written.backup),
            request: status.request,
            warning: written.warning.map(task_error),
        })
    }

    pub(super) async fn report(&self, event: Event) -> Result<(), Error> {
        let report = ReportTask { instance: Some(self.id), epoch: self.epoch, event: Some(event) };
        scheduler::propose(&self.supervision.services.consensus, Command::ReportTask(report)).await
    }
}

fn last_chain(status: &TaskStatusRecord) -> Option<ChainName> {
    ChainName::parse(&status.last_backup.as_ref()?.chain)
}

pub(super) fn task_error(cause: Refusal) -> TaskError {
    let message =
        cause.message.chars().take(rookery_cluster::limits::TASK_MESSAGE_CHARS_MAX).collect();
    TaskError { reason: cause.reason, message, ..TaskError::default() }
}

/// Returns whether a report can never succeed.
fn is_stale(error: &Error) -> bool {
    matches!(error, Error::Refused(it) if it.reason == Reason::StaleEpoch)
        || matches!(error, Error::Denied(_))
}
