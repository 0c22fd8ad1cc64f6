//! Proposes `RunDue` entries when the due list of a database has work, such as expired documents.
//!
//! Each replica has its own task, so a stuck group does not delay the others. The task sleeps until an entry is applied
//! or the next item is due. This also covers failover, because every new leader starts its term with an entry.

use std::{sync::Arc, time::Duration};

use rookery_authz::Author;
use rookery_base::{
    jobs::ShutdownPolicy,
    names::{DatabaseId, GroupId, RequestId, Timestamp},
};
use rookery_proto::{
    Reason,
    log::v1::{DatabaseCommand, Proposal, RunDue, database_command, proposal},
};
use tokio::time::{Instant, sleep, timeout};

use super::answer;
use crate::{Error, Group, Proposals, limits};

/// The time of a database's next due item, cached by applied index.
#[derive(Default)]
struct NextDue {
    index: u64,
    time: Option<Timestamp>,
}

impl NextDue {
    async fn get(&mut self, group: &Group) -> Result<Option<Timestamp>, Error> {
        let (index, _) = group.state.applied();
        if index != self.index {
            let state = group.state.clone();
            let reading =
                tokio::task::spawn_blocking(move || state.read(rookery_database::next_due));
            self.time = reading.await.map_err(|error| Error::Stopped(error.to_string()))??;
            self.index = index;
        }
        Ok(self.time)
    }
}

impl Proposals {
    /// Starts the task for a database group. It ends when the group is deleted.
    pub(crate) fn start_due_task(self: &Arc<Self>, id: GroupId) {
        let this = self.clone();
        let task = async move { this.watch_due(id).await };
        self.local.jobs.spawn("due list", ShutdownPolicy::Drop, task);
    }

    async fn watch_due(&self, id: GroupId) {
        let mut next = NextDue::default();
        // If this node leaves the database and rejoins it, the new replica has its own task.
        let replica = self.groups.find(id).as_ref().map(Arc::downgrade).unwrap_or_default();
        loop {
            sleep(limits::DUE_CHECK_INTERVAL).await;
            let Some(group) = replica.upgrade().filter(|it| !it.state.is_retired()) else { return };
            let mut applied = group.state.subscribe();
            let result = self.run_due(&group, &mut next).await;
            drop(group); // `applied` closes only when the last reference to a deleted group is gone.
            match result {
                Ok(None) => drop(applied.changed().await),
                Ok(Some(wait)) => {
                    let wait =
                        wait.min(limits::DUE_SLEEP_MAX).saturating_sub(limits::DUE_CHECK_INTERVAL);
                    drop(timeout(wait, applied.changed()).await);
                }
                Err(error) if is_temporary(&error) => {
                    tracing::debug!(group = %id, %error, "due items are waiting");
                    sleep(limits::DUE_CHECK_INTERVAL).await;
                }
                Err(error) => {
                    tracing::warn!(group = %id, %error, "failed to process due items; will retry");
                    sleep(limits::DUE_SLEEP_MAX).await;
                }
            }
        }
    }

    /// Processes all items that are due now. Returns the time until the next item, or `None` if there is no item or
    /// this node is not the leader.
    async fn run_due(&self, group: &Group, next: &mut NextDue) -> Result<Option<Duration>, Error> {
        let started = self.freshness.entry_time();
        let (mut last_index, mut consecutive) = (0, 0);
        while group.is_leader() {
            let Some(Timestamp(due)) = next.get(group).await? else { break };
            // Use the clock that timestamps the entry. With any other clock, `apply` might find nothing to do. Items
            // that become due during this round wait for the next round, so that they share an entry.
            let now = self.freshness.entry_time();
            if due > started.min(now) {
                let wait_ms = u64::try_from(due.saturating_sub(now)).unwrap_or(0);
                return Ok(Some(Duration::from_millis(wait_ms)));
            }
            let is_idle = consecutive >= limits::IDLE_DUE_ENTRIES_MIN;
            let index = self.propose_due(group, is_idle).await?;
            consecutive = if index == last_index + 1 { consecutive + 1 } else { 1 };
            last_index = index;
        }
        Ok(None)
    }

    /// Proposes one entry and waits until its changes are readable. Returns its index.
    async fn propose_due(&self, group: &Group, is_idle: bool) -> Result<u64, Error> {
        let deadline = Instant::now() + limits::DUE_PROPOSAL_TIMEOUT;
        let registry = self.freshness.fresh(deadline).await?.registry;
        if !registry.database_by_id(DatabaseId(group.id.0)).is_some_and(|record| record.enabled) {
            return Err(Error::refused(Reason::DatabaseDisabled, "the database is disabled"));
        }
        let command = Some(database_command::Command::RunDue(RunDue { is_idle }));
        let proposal = Proposal {
            group: group.id.0,
            request_id: RequestId::random().as_bytes().to_vec(),
            registry_revision: registry.revision,
            command: Some(proposal::Command::Database(DatabaseCommand {
                writes: Vec::new(),
                command,
            })),
            origin_node_id: self.local.node_id().0,
            import_kind: String::new(),
        };
        // Boxed to keep the tasks of idle databases small.
        let proposing =
            Box::pin(self.propose_here(Author::Internal("expiration"), proposal, deadline));
        let applied = answer(proposing.await?)?;
        group.wait_applied(applied.index, deadline).await?;
        Ok(applied.index)
    }
}

/// Returns whether an error is expected during normal operation.
fn is_temporary(error: &Error) -> bool {
    if let Error::Refused(refusal) = error {
        return matches!(
            refusal.reason(),
            Some(Reason::DatabaseDisabled | Reason::DiskFull | Reason::TimeUnconfirmed)
        );
    }
    !matches!(error, Error::Storage(_) | Error::Stopped(_))
}
