//! A worker's hold on a subscription. Its own task renews it, because a stream does not run while its client is slow
//! to read.

use std::sync::Arc;

use rookery_base::names::{DatabaseId, Thumbprint};
use rookery_edge::{
    convert,
    database_streams::{Authorizer, NameOnly},
};
use rookery_proto::log::v1::{DatabaseCommand, RenewHold, subscription_command::Action};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tonic::Status;

use super::command;
use crate::{Services, limits};

/// A worker and its subscription.
pub(super) struct Worker {
    pub services: Arc<Services>,
    pub authorizer: Authorizer,
    /// The primary certificate of the worker.
    pub owner: Option<Thumbprint>,
    pub database_id: DatabaseId,
    pub database: String,
    pub subscription: String,
    pub id: String,
}

impl Worker {
    /// Proposes a command on behalf of the worker, and returns its log index.
    pub(super) async fn propose(&self, action: Action) -> Result<u64, Status> {
        let call = self.authorizer.authorize(NameOnly(self.database.clone())).await?;
        let command = Some(command(self.subscription.clone(), action));
        let command = DatabaseCommand { writes: Vec::new(), command };
        let change = self.services.change_database(
            call.permit,
            &call.context,
            "",
            command,
            convert::refusal,
        );
        let (_, position) = Box::pin(change).await?;
        Ok(position.map_or(0, |position| position.index))
    }

    /// Returns whether this node has a replica that has applied the entry at `index`.
    pub(super) fn can_read_locally(&self, index: u64) -> bool {
        let replica = self.services.consensus.groups.watch_replica(self.database_id);
        replica.is_some_and(|replica| replica.borrow().index >= index)
    }
}

/// Keeps a subscription held until it is dropped.
pub(super) struct Hold {
    renewal: watch::Sender<RenewHold>,
    task: JoinHandle<Result<(), Status>>,
}

impl Hold {
    /// Starts to renew the hold that the entry at `index` has opened.
    pub(super) fn start(worker: &Arc<Worker>, index: u64) -> Self {
        let renewal = RenewHold { worker: worker.id.clone(), hold: index, ..RenewHold::default() };
        let (renewal, receiver) = watch::channel(renewal);
        Self { renewal, task: tokio::spawn(renew(worker.clone(), receiver)) }
    }

    /// Makes the next renewal record that the query has no matches up to this cursor.
    pub(super) fn note_scanned(&self, query_revision: u64, cursor: &str) {
        self.renewal.send_modify(|renewal| {
            (renewal.query_revision, renewal.scan_cursor) = (query_revision, cursor.to_owned());
        });
    }

    /// Waits until a renewal fails. The hold must be dropped afterwards.
    pub(super) async fn lost(&mut self) -> Status {
        match (&mut self.task).await {
            Ok(Err(status)) => status,
            Ok(Ok(())) | Err(_) => {
                convert::internal("Could not hold the subscription", "the renewal task has ended")
            }
        }
    }

    /// Releases the hold and waits for the result. If this fails, the hold expires.
    pub(super) async fn release(self) {
        drop(self.renewal);
        drop(self.task.await);
    }
}

/// Renews the hold until the sender is dropped, then releases it.
async fn renew(worker: Arc<Worker>, mut next: watch::Receiver<RenewHold>) -> Result<(), Status> {
    loop {
        let dropped = async { while next.changed().await.is_ok() {} };
        let release = timeout(limits::SUBSCRIPTION_RENEWAL_INTERVAL, dropped).await.is_ok();
        let renewal = RenewHold { release, ..next.borrow().clone() };
        worker.propose(Action::Renew(renewal)).await?;
        if release {
            return Ok(());
        }
    }
}
