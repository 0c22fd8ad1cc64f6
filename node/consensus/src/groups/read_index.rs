//! Linearizable reads: concurrent reads share one read index.
//!
//! The read index (Raft thesis, section 6.4) is requested once per round. All reads that arrived before the round began
//! share its response. A read that arrives during a round waits for the next one, because the index must be taken after
//! the read began.

use std::time::Instant;

use tokio::sync::{mpsc, oneshot};

use crate::{Error, limits};

type Waiter = oneshot::Sender<Result<u64, Shared>>;

/// The error from a read index request, cloned for each read that was waiting for it.
#[derive(Debug, Clone)]
enum Shared {
    NoLeader,
    NoQuorum,
    NotLeader,
    Timeout,
    Stopped(String),
}

impl From<Error> for Shared {
    fn from(error: Error) -> Self {
        match error {
            Error::NoLeader => Self::NoLeader,
            Error::NoQuorum => Self::NoQuorum,
            Error::NotLeader => Self::NotLeader,
            Error::Timeout => Self::Timeout,
            Error::Refused(_)
            | Error::Denied(_)
            | Error::Stale
            | Error::StaleOnFullDisk
            | Error::NotMember(_)
            | Error::Stopped(_)
            | Error::Storage(_) => Self::Stopped(error.to_string()),
        }
    }
}

impl From<Shared> for Error {
    fn from(error: Shared) -> Self {
        match error {
            Shared::NoLeader => Self::NoLeader,
            Shared::NoQuorum => Self::NoQuorum,
            Shared::NotLeader => Self::NotLeader,
            Shared::Timeout => Self::Timeout,
            Shared::Stopped(why) => Self::Stopped(why),
        }
    }
}

/// Batches a group's concurrent reads into rounds that each share one read index request.
#[derive(Debug, Clone)]
pub struct ReadRounds {
    waiting: mpsc::Sender<Waiter>,
}

impl ReadRounds {
    /// Starts the task that requests the index with `ask`, one round at a time.
    pub fn start<F, Fut>(ask: F) -> Self
    where
        F: Fn() -> Fut + Send + 'static,
        Fut: Future<Output = Result<u64, Error>> + Send,
    {
        let (waiting, mut incoming) = mpsc::channel::<Waiter>(limits::READS_WAITING_MAX);
        tokio::spawn(async move {
            let mut round = Vec::new();
            while incoming.recv_many(&mut round, limits::READS_WAITING_MAX).await > 0 {
                let answer = ask().await.map_err(Shared::from);
                for waiter in round.drain(..) {
                    // The reader may have given up.
                    drop(waiter.send(answer.clone()));
                }
            }
        });
        Self { waiting }
    }

    /// Returns the index that must be applied before serving a read that starts now.
    ///
    /// # Errors
    /// Fails if the read index request fails, or with [`Error::Timeout`] if the deadline expires.
    pub async fn index(&self, deadline: Instant) -> Result<u64, Error> {
        let (sender, receiver) = oneshot::channel();
        let request = async {
            self.waiting
                .send(sender)
                .await
                .map_err(|_| Error::Stopped("the group was shut down".to_owned()))?;
            receiver
                .await
                .map_err(|_| Error::Stopped("the group was shut down".to_owned()))?
                .map_err(Error::from)
        };
        tokio::time::timeout_at(deadline.into(), request).await.map_err(|_| Error::Timeout)?
    }
}
