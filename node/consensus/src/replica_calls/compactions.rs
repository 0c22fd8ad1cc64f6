//! Runs this node's manual compactions, one at a time.
//!
//! A compaction can outlast any call, so the leader polls for it. Results are kept by operation, which lets a new leader
//! continue polling. After a restart of this node, the next poll starts the compaction again.

use std::{collections::VecDeque, sync::Arc};

use rookery_base::names::GroupId;
use rookery_proto::Reason;
use rookery_state::storage::{self, Compacted, Store};
use tokio::{sync::Mutex, task::spawn_blocking, time::timeout};

use crate::{Error, limits};

struct Finished {
    group: GroupId,
    operation: u64,
    result: storage::Result<Option<Compacted>>,
}

/// The latest results, newest first. A running compaction holds the lock.
#[derive(Default)]
pub(super) struct Compactions(Arc<Mutex<VecDeque<Finished>>>);

impl Compactions {
    /// Starts the compaction for an operation if necessary, after `prepare`. Returns `None` until it has ended.
    pub(super) async fn poll(
        &self,
        store: &Arc<dyn Store>,
        group: GroupId,
        operation: u64,
        prepare: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Option<Compacted>, Error> {
        let Ok(mut results) =
            timeout(limits::COMPACTION_POLL_WAIT, self.0.clone().lock_owned()).await
        else {
            return Ok(None);
        };
        if let Some(finished) =
            results.iter().find(|it| (it.group, it.operation) == (group, operation))
        {
            return match &finished.result {
                Ok(Some(sizes)) => Ok(Some(*sizes)),
                Ok(None) => Err(Error::refused(
                    Reason::DiskFull,
                    "there is not enough disk space to rewrite the files of the database; free up space and retry",
                )),
                Err(_) => Err(Error::refused(
                    Reason::StorageFailed,
                    "the compaction failed; see the log of the node",
                )),
            };
        }
        let store = store.clone();
        let compact = move || {
            let result = store.compact_group(group);
            if let Err(error) = &result {
                tracing::error!(%group, %error, "compaction failed");
            }
            results.push_front(Finished { group, operation, result });
            results.truncate(limits::COMPACTION_RESULTS_MAX);
        };
        drop(tokio::spawn(async move {
            prepare.await;
            drop(spawn_blocking(compact));
        }));
        Ok(None)
    }
}
