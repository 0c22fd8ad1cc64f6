//! Restores and verifies chains on the node that received the call.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use rookery_authz::{Permit, ServerOperation};
use rookery_backup::{Batch, ChainName, Plan, Repository, Selection};
use rookery_base::{
    cpu::{self, Account, Owner},
    names::{DatabaseId, DatabaseName, RequestId},
};
use rookery_cluster::Registry;
use rookery_consensus::{Error, Fresh};
use rookery_crypto::BackupKey;
use rookery_database::operations::set_state;
use rookery_edge::{convert, decision::CallContext};
use rookery_proto::{
    Reason,
    backup::v1::{BackupOrigin, BackupSelection, Restore},
    log::v1::{
        BackupItem, BeginRestore, ClusterCommand, CreateDatabase, DatabaseCommand,
        OperationProgress, Refusal, ReportRestore, RestoreBatch, RestoreRecord, RestoredSettings,
        applied, backup_item::Item, cluster_command::Command, database_command,
    },
    operation::v1::{Operation, OperationState},
    refusal::{refusal, refusal_at},
};
use tokio::{
    sync::SemaphorePermit,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use zeroize::Zeroizing;

use super::{Place, Supervision, parse_key, refusal_of, supervision, worker::Waiter};
use crate::{Services, limits, propose_renamed, request_id, unexpected_outcome};

/// Checks the headers of a chain, and starts to restore it. Without `create`, it only verifies the chain.
pub(super) async fn start(
    services: &Arc<Services>,
    permit: Permit,
    context: &CallContext,
    id: &str,
    selection: Option<BackupSelection>,
    mut create: Option<CreateDatabase>,
) -> Result<Restore, Status> {
    let id = request_id(id)?;
    if let Some(earlier) = find(&context.registry, id) {
        let name = create.as_ref().map(|it| &it.name);
        let is_same = match name {
            Some(name) => earlier.database_id != 0 && (name.is_empty() || *name == earlier.name),
            None => earlier.database_id == 0,
        };
        if !is_same {
            let why = "this request ID was used for another restore or verification; use a new one";
            return Err(convert::refusal(refusal_at(Reason::RequestIdReused, "request_id", why)));
        }
        return Ok(shown(&earlier));
    }
    if let Some(create) = create.as_ref().filter(|it| !it.name.is_empty()) {
        let name =
            DatabaseName::parse(&create.name).map_err(|why| convert::invalid("new_name", why))?;
        if context.registry.database(&name).is_some() {
            let why = format!("database {name} already exists, and a restore never replaces one");
            return Err(convert::refusal(refusal_at(Reason::AlreadyExists, "new_name", why)));
        }
    }
    let (place, key, plan) = plan(services, context, selection.unwrap_or_default()).await?;
    if let Some(create) = create.as_mut().filter(|it| it.name.is_empty()) {
        create.name.clone_from(&plan.manifest.database_name);
    }
    let (run, record) =
        Run::begin(services, permit, context, id, create, plan.origin(), plan.bytes()).await?;
    tokio::spawn(async move {
        let settings = plan.manifest.settings.clone();
        run.complete(run.load(place, key, plan), settings).await;
    });
    Ok(shown(&record))
}

/// Returns the restore that a request has started.
pub(crate) fn find(registry: &Registry, id: RequestId) -> Option<Arc<RestoreRecord>> {
    let id = hex::encode(id.as_bytes());
    registry.restores().find(|it| it.request_id == id).cloned()
}

/// Selects and checks the files.
async fn plan(
    services: &Arc<Services>,
    context: &CallContext,
    request: BackupSelection,
) -> Result<(Place, BackupKey, Plan), Status> {
    let key = parse_key("selection.key", &Zeroizing::new(request.key)).map_err(convert::refusal)?;
    let malformed = || convert::invalid("selection.chain", "is not the name of a chain");
    let chain = Some(&request.chain).filter(|it| !it.is_empty());
    let selection = Selection {
        cluster_id: request.cluster_id,
        database_id: request.database_id,
        chain: chain.map(|it| ChainName::parse(it).ok_or_else(malformed)).transpose()?,
        until_unix_ms: Some(request.until_unix_ms).filter(|it| *it != 0),
        accept_older: request.accept_older,
    };
    let place = Place::of_source(services, context, "selection.source", request.source)?;
    let (registry, same_place) = (context.registry.clone(), place.clone());
    let plan = move |repository: &Repository<'_>| {
        let plan = repository.plan(&selection, &key)?;
        let checked =
            plan.manifest.settings.iter().try_for_each(rookery_cluster::check_restored_settings);
        checked.map_err(|cause| Batch::refused(&plan.origin().chain, &cause))?;
        require_newest(&registry, &same_place, &selection, &plan)?;
        Ok((key, plan))
    };
    let supervision = supervision(services, context, ServerOperation::RestoreDatabase)?;
    let (key, plan) = supervision.run(place.clone(), plan).await.map_err(convert::refusal)?;
    Ok((place, key, plan))
}

/// Refuses a chain that ends before the last backup of a schedule. The files alone cannot show that newer ones are gone.
fn require_newest(
    registry: &Registry,
    place: &Place,
    selection: &Selection,
    plan: &Plan,
) -> Result<(), Refusal> {
    let origin = plan.origin();
    let database = registry.database_by_id(DatabaseId(origin.database_id));
    let instances = database.into_iter().flat_map(|it| registry.instances_of(it));
    let written_here = instances.filter(|it| place.is_destination_of(registry, it.task));
    let missing = written_here.filter_map(|it| it.status().last_backup.clone()).find(|last| {
        last.cluster_id == origin.cluster_id
            && (selection.chain.is_none() || last.chain == origin.chain)
            && origin.unix_ms < last.unix_ms
            && last.unix_ms <= selection.until_unix_ms.unwrap_or(i64::MAX)
    });
    let Some(last) = missing.filter(|_| !selection.accept_older) else { return Ok(()) };
    let why = format!(
        "a schedule has written backup {} of the chain {}, but this node does not find it; if the folder is not \
         shared, use the node that wrote it",
        last.sequence, last.chain
    );
    Err(refusal(Reason::BackupIncomplete, why))
}

/// A restore or a migration that this node runs.
#[derive(Clone)]
pub(crate) struct Run {
    pub supervision: Supervision,
    id: u64,
    /// `None` in a verification.
    database: Option<DatabaseId>,
    pub progress: Arc<Mutex<OperationProgress>>,
}

impl Run {
    /// Records the start, and creates the database. `bytes` is the size of the input, or 0 if it is unknown.
    pub(crate) async fn begin(
        services: &Arc<Services>,
        permit: Permit,
        context: &CallContext,
        id: RequestId,
        create: Option<CreateDatabase>,
        origin: BackupOrigin,
        bytes: u64,
    ) -> Result<(Self, Arc<RestoreRecord>), Status> {
        let begin = BeginRestore {
            create,
            runner_id: services.consensus.local.node_id().0,
            run: rand::random(),
            request_id: hex::encode(id.as_bytes()),
            origin: Some(origin),
            bytes,
        };
        let rename = |field: String| if field == "name" { "new_name".to_owned() } else { field };
        propose_renamed(services, permit, context, id, Command::BeginRestore(begin), rename)
            .await?;
        let record =
            find(&services.consensus.local.registry(), id).ok_or_else(unexpected_outcome)?;
        let (id, author) = (record.id(), context.thumbprint().ok_or_else(unexpected_outcome)?);
        let check = move |fresh: &Fresh| {
            let record = fresh.registry.restore(id).map(|it| &**it);
            fresh.registry.decide_restore(record.unwrap_or(&RestoreRecord::default()), fresh.at)
        };
        let progress = record.operation.clone().and_then(|it| it.progress).unwrap_or_default();
        let run = Self {
            supervision: Supervision::new(services, author, limits::WORK_PATIENCE, check),
            id,
            database: Some(DatabaseId(record.database_id)).filter(|it| it.0 != 0),
            progress: Arc::new(Mutex::new(progress)),
        };
        Ok((run, record))
    }

    /// Runs `work` and reports its progress. The last report enables the database with `settings`, or deletes it.
    pub(crate) async fn complete(
        &self,
        work: impl Future<Output = Result<(), Refusal>>,
        settings: Option<RestoredSettings>,
    ) {
        let result = tokio::select! {
            result = work => result,
            () = self.keep_reporting() => return,
        };
        let result = match result {
            Ok(()) => self.end(OperationState::Done, &Refusal::default(), settings).await,
            Err(cause) => Err(cause),
        };
        // If this fails too, the cluster leader ends the restore.
        if let Err(cause) = result {
            tracing::info!(id = self.id, reason = cause.reason, "a restore did not finish");
            drop(self.end(OperationState::Failed, &cause, None).await);
        }
    }

    /// Waits until this node can run another heavy operation.
    pub(crate) async fn wait_for_slot(&self) -> Result<Option<SemaphorePermit<'_>>, Refusal> {
        let why =
            "the node is running other heavy operations; this one starts when one of them ends";
        set_state(
            &mut self.progress.lock(),
            OperationState::Waiting,
            Reason::NodeBusy.as_str(),
            why,
        );
        let slot = tokio::select! {
            slot = self.supervision.services.heavy_operations.acquire() => slot,
            cause = self.supervision.denied() => return Err(cause),
        };
        set_state(&mut self.progress.lock(), OperationState::Running, "", "");
        Ok(slot.ok())
    }

    async fn load(&self, place: Place, key: BackupKey, plan: Plan) -> Result<(), Refusal> {
        let _slot = self.wait_for_slot().await?;
        let this = self.clone();
        let load = move |repository: &Repository<'_>, waiter: &Waiter| {
            let mut loader = Loader { run: &this, repository, waiter, in_flight: VecDeque::new() };
            plan.read(repository, &key, &mut |batch| loader.push(batch))?;
            loader.finish()
        };
        self.supervision.run_with_waiter(place, load).await
    }

    /// Reports the progress until the cluster has ended the restore.
    async fn keep_reporting(&self) {
        loop {
            sleep(limits::OPERATION_REPORT_INTERVAL).await;
            if matches!(self.report(None).await, Err(Error::Refused(it)) if it.reason == Reason::OperationCancelled)
            {
                return;
            }
        }
    }

    async fn end(
        &self,
        state: OperationState,
        cause: &Refusal,
        settings: Option<RestoredSettings>,
    ) -> Result<(), Refusal> {
        let message: String =
            cause.message.chars().take(limits::AUDIT_TEXT_CHARS_MAX * 2).collect();
        set_state(&mut self.progress.lock(), state, &cause.reason, &message);
        patiently(|| self.report(settings.clone())).await
    }

    async fn report(&self, settings: Option<RestoredSettings>) -> Result<(), Error> {
        let report =
            ReportRestore { id: self.id, progress: Some(self.progress.lock().clone()), settings };
        let command = ClusterCommand { command: Some(Command::ReportRestore(report)) };
        let deadline = Instant::now() + limits::OPERATION_REPORT_TIMEOUT;
        self.supervision
            .services
            .consensus
            .proposals
            .propose_as_member(command, deadline)
            .await
            .map(drop)
    }

    /// Stores items, in parts if they exceed a work limit.
    pub(crate) async fn store(
        &self,
        database: DatabaseId,
        items: Vec<BackupItem>,
    ) -> Result<Stored, Refusal> {
        let consensus = &self.supervision.services.consensus;
        let local_source =
            rookery_database::source_id(&consensus.local.registry().cluster_id, database);
        let (mut parts, mut stored) = (vec![items.as_slice()], Stored::default());
        while let Some(part) = parts.pop() {
            let id = RequestId::random();
            let propose = || {
                let batch =
                    RestoreBatch { items: part.to_vec(), local_source: local_source.clone() };
                consensus.operations.restore_batch(
                    database,
                    id,
                    batch,
                    Instant::now() + limits::DEADLINE_DEFAULT,
                )
            };
            match patiently(propose).await {
                Ok(applied) => {
                    if let Some(applied::Outcome::Database(outcome)) = &applied.outcome {
                        stored.has_index_work = outcome.has_index_work;
                        stored.skipped += u64::from(outcome.skipped);
                    }
                }
                Err(cause) if cause.reason == Reason::LimitExceeded && part.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
                Err(cause) => return Err(cause),
            }
        }
        Ok(stored)
    }
}

/// The result of [`Run::store`].
#[derive(Default)]
pub(crate) struct Stored {
    /// Whether an index is still being built.
    pub has_index_work: bool,
    /// The number of counters or imported items that the database has left out.
    pub skipped: u64,
}

/// Passes the batches of the reading thread to the database.
struct Loader<'a> {
    run: &'a Run,
    repository: &'a Repository<'a>,
    waiter: &'a Waiter,
    in_flight: VecDeque<AbortOnDropHandle<Result<bool, Refusal>>>,
}

impl Loader<'_> {
    fn push(&mut self, batch: Batch) -> Result<(), Refusal> {
        let Batch { items, may_overtake, file, bytes_read } = batch;
        let is_document = |it: &&BackupItem| matches!(it.item, Some(Item::Document(_)));
        let documents = items.iter().filter(is_document).count() as u64;
        match self.run.database {
            Some(database) => {
                self.drain(if may_overtake { limits::BULK_BATCHES_IN_FLIGHT_MAX - 1 } else { 0 })?;
                self.send(database, items, file);
            }
            None => items
                .into_iter()
                .try_for_each(check)
                .map_err(|cause| Batch::refused(&file, &cause))?,
        }
        let mut progress = self.run.progress.lock();
        progress.examined = bytes_read;
        *progress.counts.entry("documents read".to_owned()).or_default() += documents;
        Ok(())
    }

    /// Waits for all batches, and then builds the indexes. Unique ones must be ready before the first client writes.
    fn finish(mut self) -> Result<(), Refusal> {
        while self.drain(0)?
            && let Some(database) = self.run.database
        {
            self.send(database, Vec::new(), String::new());
        }
        let mut progress = self.run.progress.lock();
        progress.examined = progress.total;
        Ok(())
    }

    fn send(&mut self, database: DatabaseId, items: Vec<BackupItem>, file: String) {
        let account = Account::of(Owner::Certificate(self.run.supervision.author));
        let run = self.run.clone();
        let store = async move {
            let stored = run.store(database, items).await.map(|it| it.has_index_work);
            stored.map_err(|it| if is_about_content(&it) { Batch::refused(&file, &it) } else { it })
        };
        let task = cpu::begin_call(Some(account), store);
        self.in_flight
            .push_back(AbortOnDropHandle::new(self.waiter.runtime.spawn(cpu::metered(task))));
    }

    /// Waits until at most `left` batches are in flight. Returns whether the last one has left index work.
    fn drain(&mut self, left: usize) -> Result<bool, Refusal> {
        let mut has_index_work = false;
        while self.in_flight.len() > left
            && let Some(task) = self.in_flight.pop_front()
        {
            let failed = |_| {
                Err(refusal(Reason::Internal, "a batch failed unexpectedly; see the node's log"))
            };
            let joined = async { task.await.unwrap_or_else(failed) };
            has_index_work = self.repository.waiting(|| self.waiter.wait(joined))?;
        }
        Ok(has_index_work)
    }
}

/// Validates an item as the leader would.
fn check(item: BackupItem) -> Result<(), Refusal> {
    let batch = RestoreBatch {
        items: vec![item],
        local_source: rookery_database::source_id("", DatabaseId(0)),
    };
    let command = Some(database_command::Command::RestoreBatch(batch));
    rookery_database::check(&DatabaseCommand { writes: Vec::new(), command })
}

fn is_about_content(cause: &Refusal) -> bool {
    matches!(
        cause.reason(),
        Some(
            Reason::InvalidArgument
                | Reason::LimitExceeded
                | Reason::AlreadyExists
                | Reason::AttachmentMismatch
                | Reason::RequestIdReused
                | Reason::UniqueViolation
        )
    )
}

/// Repeats a proposal while its group has no leader or no confirmed time.
async fn patiently<T, F: Future<Output = Result<T, Error>>>(
    propose: impl Fn() -> F,
) -> Result<T, Refusal> {
    let deadline = Instant::now() + limits::WORK_PATIENCE;
    loop {
        let cause = match propose().await {
            Ok(outcome) => return Ok(outcome),
            Err(error) => refusal_of(error),
        };
        let is_temporary = matches!(
            cause.reason(),
            Some(Reason::NoQuorum | Reason::AuthorizationStale | Reason::TimeUnconfirmed)
        );
        if !is_temporary || Instant::now() >= deadline {
            return Err(cause);
        }
        sleep(limits::WORK_CHECK_INTERVAL).await;
    }
}

/// Converts a record to what Operators see.
pub(crate) fn shown(record: &RestoreRecord) -> Restore {
    let operation = record.operation.clone().unwrap_or_default();
    let progress = operation.progress.unwrap_or_default();
    let origin = record.origin.clone().unwrap_or_default();
    let (verb, source) = match (origin.server.as_str(), operation.dry_run) {
        ("", true) => ("verify", origin.chain.as_str()),
        ("", false) => ("restore", origin.chain.as_str()),
        (server, _) => ("migrate", server),
    };
    let operation = Operation {
        id: operation.id.to_string(),
        kind: operation.kind,
        database: record.name.clone(),
        state: progress.state,
        examined: progress.examined,
        total: progress.total.max(progress.examined),
        started_by: hex::encode(operation.author),
        started_unix_ms: operation.started_unix_ms,
        ended_unix_ms: operation.ended_unix_ms,
        reason: progress.reason,
        message: progress.message,
        unit: operation.unit,
        runner: operation.runner,
        counts: progress.counts,
        failures: progress.failures,
        description: format!("{verb} {} from {source}", origin.database_name),
        dry_run: operation.dry_run,
        ..Operation::default()
    };
    Restore { operation: Some(operation), origin: Some(origin) }
}
