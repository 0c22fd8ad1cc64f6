//! Backs up a database under write load, restores it under new names, and checks the restored databases.

mod journal;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rookery_client::{Client, Error, retry::Policy};
use rookery_proto::{
    Reason,
    backup::v1::{BackupOrigin, CancelRestoreRequest, ListRestoresRequest},
    cluster::v1::GetStatusRequest,
    database::v1::{DeleteDatabaseRequest, ListDatabasesRequest},
    operation::v1::{Operation, OperationState},
    task::v1::{BackupSummary, TaskPlacement},
};
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::journal::Journal;
use super::arena::{Arena, MEMBERS};
use crate::{
    backup_schedule::{Schedule, pinned_clients},
    wait::eventually,
};

/// Short enough that the schedule moves to another node during a fault.
const FAILOVER_SECONDS: u32 = 2;
/// Prefix of the names of restored databases.
const RESTORED: &str = "restored-";
/// After this many backups, the next one starts a new chain.
const CHAIN_BACKUPS: u64 = 4;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a round waits for its backup, and for its restore.
const ROUND_PATIENCE: Duration = Duration::from_secs(5);
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for each of the final checks. The cluster needs 15 seconds to end a restore whose node was killed.
const FINAL_LIMIT: Duration = Duration::from_secs(60);

/// What happens to the restores that are still active after the last fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unfinished {
    /// They are cancelled, which saves time.
    Cancel,
    /// The cluster must end them by itself.
    Await,
}

/// The running workload. Dropping this value stops it.
pub struct Backups {
    rounds: JoinHandle<Rounds>,
    writer: JoinHandle<Option<()>>,
    stop_rounds: DropGuard,
    stop_writer: DropGuard,
    unfinished: Unfinished,
}

impl Backups {
    /// Creates the database and its schedule, and starts to write, back up and restore.
    ///
    /// # Errors
    /// The cluster refuses the setup requests.
    pub async fn start(arena: &Arena, unfinished: Unfinished) -> Result<Self> {
        arena.cluster.admin(0)?.create_database(journal::DATABASE, MEMBERS as u32).await?;
        let patient = pinned_clients(&arena.cluster)?;
        let placement = TaskPlacement { failover_seconds: FAILOVER_SECONDS, ..Default::default() };
        let schedule = Schedule::create(&patient[0], journal::DATABASE, MEMBERS, placement).await?;
        let journal = Journal::create(&patient[0]).await?;
        let impatient = |it: &Client| it.with_policy(Policy::once()).with_timeout(CALL_TIMEOUT);
        let clients: Vec<Client> = patient.iter().map(impatient).collect();
        let (stop_rounds, stop_writer) = (CancellationToken::new(), CancellationToken::new());
        let (writing, stop) = (journal.clone().write(clients.clone()), stop_writer.clone());
        let writer = tokio::spawn(async move { stop.run_until_cancelled(writing).await });
        let rounds = Rounds { clients, schedule, journal, state: State::default() };
        Ok(Self {
            rounds: tokio::spawn(rounds.repeat(stop_rounds.clone())),
            writer,
            stop_rounds: stop_rounds.drop_guard(),
            stop_writer: stop_writer.drop_guard(),
            unfinished,
        })
    }

    /// Runs the final checks, for which the cluster must be healthy. Returns a line for the report, and the violations.
    ///
    /// # Errors
    /// A client panicked.
    pub async fn finish(self) -> Result<(String, Vec<String>)> {
        let Self { rounds, writer, stop_rounds, stop_writer, unfinished } = self;
        drop(stop_rounds);
        let mut rounds = rounds.await?;
        let State { started, written, incremental, checked, failed, .. } = &rounds.state;
        let coverage = format!(
            "backups before the final checks: {started} rounds, {written} backups ({incremental} incremental), \
             {checked} restores checked, failed restores: {failed:?}"
        );
        if let Err(why) = rounds.check_after_healing(unfinished).await {
            rounds.state.violations.push(format!("{why:#}"));
        }
        drop(stop_writer);
        writer.await?;
        Ok((coverage, rounds.state.violations))
    }
}

/// Requests backups and restores, through each node in turn.
struct Rounds {
    clients: Vec<Client>,
    schedule: Schedule,
    journal: Journal,
    state: State,
}

#[derive(Default)]
struct State {
    /// The restores that were requested and are not known to have ended, by the name of their database.
    pending: BTreeMap<String, Expectation>,
    /// Restored databases that were checked. No other database is deleted, so those of failed restores would remain.
    to_delete: BTreeSet<String>,
    started: usize,
    written: u64,
    incremental: u64,
    checked: u64,
    /// Number of restores that were started and did not finish, by reason.
    failed: BTreeMap<String, u64>,
    violations: Vec<String>,
}

struct Expectation {
    /// The last step that was committed before the backup was requested.
    step_min: usize,
    backup: BackupSummary,
}

impl Rounds {
    async fn repeat(mut self, stop: CancellationToken) -> Self {
        // Faults explain the error of a round. Violations are recorded separately.
        while stop.run_until_cancelled(self.round()).await.is_some() {
            stop.run_until_cancelled(sleep(ROUND_PAUSE)).await;
        }
        self
    }

    /// Takes a backup and restores it. Succeeds if the restored database was checked. This method is cancel safe.
    async fn round(&mut self) -> Result<()> {
        self.state.started += 1;
        let client = self.clients[self.state.started % MEMBERS].clone();
        let name = format!("{RESTORED}{}", self.state.started);
        let step_min = self.journal.committed();
        let full = self.state.written.is_multiple_of(CHAIN_BACKUPS);
        let backup = self.schedule.run(&client, full, ROUND_PATIENCE).await?;
        self.state.written += 1;
        self.state.incremental += u64::from(backup.sequence > 0);
        let request = self.schedule.restore_request(&backup, &name);
        self.state.pending.insert(name.clone(), Expectation { step_min, backup });
        if let Err(error) = client.start_restore(request).await {
            if let Some(failure) = error.failure() {
                self.state.check_reason(&name, &failure.reason, &failure.message);
            }
            return Err(error.into());
        }
        let began = Instant::now();
        while self.state.pending.contains_key(&name) {
            ensure!(began.elapsed() < ROUND_PATIENCE, "the restore of {name} has not ended");
            sleep(POLL_INTERVAL).await;
            self.check_ended(&client).await?;
        }
        let is_checked = self.state.to_delete.contains(&name);
        ensure!(is_checked, "the restore of {name} failed: {:?}", self.state.failed);
        self.delete_checked(&client).await
    }

    /// Checks the pending restores that have ended, including those of earlier rounds. Returns the IDs of the active ones.
    async fn check_ended(&mut self, client: &Client) -> Result<Vec<String>> {
        let mut active = Vec::new();
        let restores = client.list_restores(ListRestoresRequest::default()).await?.restores;
        for restore in restores {
            let operation = restore.operation.unwrap_or_default();
            if operation.ended_unix_ms == 0 {
                active.push(operation.id);
            } else if self.state.pending.contains_key(&operation.database) {
                self.check(client, operation, restore.origin.unwrap_or_default()).await?;
            }
        }
        Ok(active)
    }

    async fn check(
        &mut self,
        client: &Client,
        ended: Operation,
        origin: BackupOrigin,
    ) -> Result<()> {
        let is_done = ended.state() == OperationState::Done;
        let Operation { database: name, reason, message, .. } = ended;
        if !is_done {
            self.state.pending.remove(&name);
            self.state.check_reason(&name, &reason, &message);
            *self.state.failed.entry(reason).or_default() += 1;
            return Ok(());
        }
        let found = journal::read(client, &name).await?;
        let Expectation { step_min, backup } =
            self.state.pending.remove(&name).context("the restore is not pending")?;
        // A runner may have written a newer backup and failed before it reported the log index.
        let is_reported = origin.chain == backup.chain && origin.files == backup.sequence + 1;
        if let Err(why) = self.journal.check(&found, step_min, is_reported.then_some(backup.index))
        {
            self.state.violations.push(format!("{name}, from {origin:?}: {why:#}"));
        }
        self.state.checked += 1;
        self.state.to_delete.insert(name);
        Ok(())
    }

    async fn delete_checked(&mut self, client: &Client) -> Result<()> {
        while let Some(name) = self.state.to_delete.first().cloned() {
            let request = DeleteDatabaseRequest { name: name.clone(), ..Default::default() };
            match client.delete_database(request).await {
                Ok(_) | Err(Error::NotFound(_)) => self.state.to_delete.remove(&name),
                Err(error) => return Err(error.into()),
            };
        }
        Ok(())
    }

    /// Checks that a backup and a restore succeed, and that no restore leaves a database behind.
    async fn check_after_healing(&mut self, unfinished: Unfinished) -> Result<()> {
        let what = "a backup and a restore after the last fault";
        eventually(what, FINAL_LIMIT, async || self.round().await).await?;
        let clients = self.clients.clone();
        eventually("no restore has left a database behind", FINAL_LIMIT, async || {
            let active = self.check_ended(&clients[0]).await?;
            if unfinished == Unfinished::Cancel {
                for id in &active {
                    let request = CancelRestoreRequest { id: id.clone(), ..Default::default() };
                    clients[0].cancel_restore(request).await?;
                }
            }
            ensure!(active.is_empty(), "the restores {active:?} are still active");
            self.delete_checked(&clients[0]).await?;
            for client in &clients {
                let left = restored_databases(client).await?;
                ensure!(left.is_empty(), "{left:?} still exist");
            }
            Ok(())
        })
        .await
    }
}

impl State {
    /// Records a violation if a restore has failed because of its files. No fault touches them.
    fn check_reason(&mut self, name: &str, reason: &str, message: &str) {
        if matches!(Reason::parse(reason), Some(Reason::BackupDamaged | Reason::BackupKeyWrong)) {
            self.violations.push(format!("{name}: {reason}: {message}"));
        }
    }
}

/// Returns the restored databases that a node lists, or of which it has a replica.
async fn restored_databases(client: &Client) -> Result<BTreeSet<String>> {
    let listed = client.list_databases(ListDatabasesRequest::default()).await?.databases;
    let nodes = client.get_status(GetStatusRequest { local_only: true }).await?.nodes;
    let held = nodes.into_iter().flat_map(|node| node.groups).map(|it| it.group);
    let names = listed.into_iter().map(|it| it.name).chain(held);
    Ok(names.filter(|name| name.starts_with(RESTORED)).collect())
}
