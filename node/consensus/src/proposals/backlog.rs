//! Limits how much unapplied work one certificate can put into the log of a database.
//!
//! The cost of an entry is unknown until it is applied, and a committed entry must be applied even if its author is
//! revoked. Each entry therefore takes a part of its author's window, according to the cost of the author's recent
//! entries. The window is small, so other writers of the database and its readers do not wait for long.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rookery_authz::Author;
use rookery_base::{
    cpu::{Account, Owner},
    names::{GroupId, Thumbprint},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use crate::{
    Error, Group, Proposals,
    limits::{self, UNAPPLIED_ENTRIES_MAX},
};
use rookery_proto::log::v1::Proposal;

/// Unused windows are removed when there are this many.
const WINDOWS_KEPT: usize = 256;

/// The windows of the certificates that write to the databases which this node leads.
#[derive(Default)]
pub(crate) struct Backlogs(parking_lot::Mutex<BTreeMap<(GroupId, Thumbprint), Arc<Window>>>);

impl Backlogs {
    fn window(&self, group: GroupId, author: Thumbprint) -> Arc<Window> {
        let mut windows = self.0.lock();
        if windows.len() >= WINDOWS_KEPT && !windows.contains_key(&(group, author)) {
            windows.retain(|_, it| Arc::strong_count(it) > 1 || Arc::strong_count(&it.free) > 1);
        }
        let new = || Arc::new(Window::new(Account::of(Owner::Certificate(author))));
        windows.entry((group, author)).or_insert_with(new).clone()
    }
}

struct Window {
    account: Arc<Account>,
    /// Only the first waiting entry computes its weight, so that it uses the newest cost.
    queue: tokio::sync::Mutex<()>,
    free: Arc<Semaphore>,
}

impl Window {
    fn new(account: Arc<Account>) -> Self {
        let free = Arc::new(Semaphore::new(UNAPPLIED_ENTRIES_MAX as usize));
        Self { account, queue: tokio::sync::Mutex::new(()), free }
    }

    fn try_enter(&self) -> Option<OwnedSemaphorePermit> {
        let _first = self.queue.try_lock().ok()?;
        self.free.clone().try_acquire_many_owned(weight(self.account.entry_cost())).ok()
    }

    async fn enter(&self) -> Option<OwnedSemaphorePermit> {
        let _first = self.queue.lock().await;
        self.free.clone().acquire_many_owned(weight(self.account.entry_cost())).await.ok()
    }
}

/// Returns how many places of a window an entry of this cost takes.
fn weight(cost: Duration) -> u32 {
    let places = cost.as_nanos() / (limits::UNAPPLIED_TIME_MAX / UNAPPLIED_ENTRIES_MAX).as_nanos();
    u32::try_from(places).unwrap_or(u32::MAX).clamp(1, UNAPPLIED_ENTRIES_MAX)
}

/// The part of a window that one entry takes.
pub(super) struct Place {
    permit: Option<OwnedSemaphorePermit>,
    group: Arc<Group>,
    /// Whether the entry may be in the log without having been applied.
    pub(super) is_pending: bool,
}

impl Drop for Place {
    /// A cancelled call must not free its place, because its entry is applied anyway.
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if self.is_pending {
            let (permit, group) = (self.permit.take(), self.group.clone());
            runtime.spawn(async move {
                let index = group.metrics().last_log_index.unwrap_or(0);
                drop(group.wait_applied(index, Instant::now() + limits::UNAPPLIED_GRACE).await);
                drop(permit);
            });
        }
    }
}

impl Proposals {
    /// Waits until the author may add another entry to a database. Returns `None` if the limit does not apply.
    pub(super) async fn enter_backlog(
        &self,
        group: &Arc<Group>,
        author: Author,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Option<Place>, Error> {
        let Some(certificate) = author.thumbprint().filter(|_| group.id != GroupId::CLUSTER) else {
            return Ok(None);
        };
        let window = self.backlogs.window(group.id, certificate);
        let mut permit = window.try_enter();
        if permit.is_none() {
            // On full disks, the entries ahead of this one may never commit.
            self.disk_space.check_room(group, author, proposal)?;
            let entered = timeout_at(deadline, Box::pin(window.enter())).await;
            permit = entered.map_err(|_| Error::Timeout)?;
            // The author may have lost the permission while waiting. The caller's retry reports why.
            let decided = Box::pin(self.decide_again(author, proposal, deadline)).await;
            decided.map_err(|_| Error::NotLeader)?;
        }
        Ok(Some(Place { permit, group: group.clone(), is_pending: false }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_entries_shrink_the_window_of_their_author() {
        let backlogs = Backlogs::default();
        let fill = |name: &[u8], cost: Duration| {
            let window = backlogs.window(GroupId(1), Thumbprint::of(name));
            window.account.charge_entry(cost);
            std::iter::from_fn(|| window.try_enter()).collect::<Vec<_>>()
        };
        let slow = fill(b"slow", 1_000 * limits::UNAPPLIED_TIME_MAX);
        let fast = fill(b"fast", Duration::ZERO);
        assert_eq!((slow.len(), fast.len()), (1, UNAPPLIED_ENTRIES_MAX as usize));
        assert_eq!(weight(limits::UNAPPLIED_TIME_MAX / 4), UNAPPLIED_ENTRIES_MAX / 4);
    }
}
