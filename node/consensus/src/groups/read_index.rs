//! Linearizable reads: a database's leader uses its lease, and all other concurrent reads share one read index.
//!
//! The read index (Raft thesis, section 6.4) is requested once per round. All reads that arrived before the round began
//! share its response. A read that arrives during a round waits for the next one, because the index must be taken after
//! the read began.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use openraft::ReadPolicy;
use rookery_base::names::{GroupId, NodeId};
use rookery_raft::types::LogId;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use crate::{Error, Group, Groups, limits};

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
pub(crate) struct ReadRounds {
    waiting: mpsc::Sender<Waiter>,
    /// How many rounds have started. A read index under the lease counts as one.
    pub(super) rounds: Arc<AtomicU64>,
}

impl ReadRounds {
    /// Starts the task that requests the index with `ask`, one round at a time.
    pub(super) fn start<F, Fut>(ask: F) -> Self
    where
        F: Fn() -> Fut + Send + 'static,
        Fut: Future<Output = Result<u64, Error>> + Send,
    {
        let (waiting, mut incoming) = mpsc::channel::<Waiter>(limits::READS_WAITING_MAX);
        let rounds = Arc::new(AtomicU64::new(0));
        let started = rounds.clone();
        tokio::spawn(async move {
            let mut round = Vec::new();
            while incoming.recv_many(&mut round, limits::READS_WAITING_MAX).await > 0 {
                started.fetch_add(1, Ordering::Relaxed);
                let answer = ask().await.map_err(Shared::from);
                for waiter in round.drain(..) {
                    // The reader may have given up.
                    drop(waiter.send(answer.clone()));
                }
            }
        });
        Self { waiting, rounds }
    }

    /// Returns the index that must be applied before serving a read that starts now.
    ///
    /// # Errors
    /// Fails if the read index request fails, or with [`Error::Timeout`] if the deadline expires.
    async fn index(&self, deadline: Instant) -> Result<u64, Error> {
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
        timeout_at(deadline, request).await.map_err(|_| Error::Timeout)?
    }
}

impl Groups {
    /// Waits until this node has applied every entry that any client could have seen when the call began.
    ///
    /// # Errors
    /// [`Error::NoLeader`] or [`Error::NoQuorum`] if no leader can confirm the read index; [`Error::Timeout`] if the
    /// deadline expires.
    pub(crate) async fn linearize(&self, group: &Group, deadline: Instant) -> Result<(), Error> {
        let index = self.wait_for_read_index(group, deadline).await?;
        group.wait_applied(index, deadline).await
    }

    /// Returns a read index. Retries while the group has no leader.
    pub(crate) async fn wait_for_read_index(
        &self,
        group: &Group,
        deadline: Instant,
    ) -> Result<u64, Error> {
        loop {
            group.check_not_retired()?;
            if let Some(index) = self.leased_read_index(group) {
                return Ok(index);
            }
            match group.reads.index(deadline).await {
                Ok(index) => return Ok(index),
                Err(error) if error.is_transient() => {
                    let pause = std::time::Duration::from_millis(20);
                    if Instant::now() + pause >= deadline {
                        return Err(error);
                    }
                    tokio::time::sleep(pause).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the read index of a database if this node holds its lease.
    pub(crate) fn leased_read_index(&self, group: &Group) -> Option<u64> {
        if !self.local.config.raft.lease_reads || group.is_founding.load(Ordering::Relaxed) {
            return None;
        }
        let index = group.lease.as_ref()?.read_index(&group.raft, &group.state)?;
        group.reads.rounds.fetch_add(1, Ordering::Relaxed);
        Some(index)
    }

    /// Waits until this node's registry contains everything that was committed when the call began.
    ///
    /// # Errors
    /// [`Error::NoLeader`] or [`Error::NoQuorum`] if no leader can confirm the read index; [`Error::Timeout`] if the
    /// deadline expires.
    pub(crate) async fn linearize_cluster(&self, deadline: Instant) -> Result<(), Error> {
        let group = self.group(GroupId::CLUSTER)?;
        self.linearize(&group, deadline).await
    }

    /// Returns a read index: from openraft if this node leads the group, otherwise from the leader.
    pub(super) async fn ask_read_index(&self, id: GroupId) -> Result<u64, Error> {
        let group = self.group(id)?;
        match group.leader() {
            Some(leader) if leader == self.local.node_id() => self.lead_read_index(&group).await,
            Some(leader) => self.remote_read_index(id, leader).await,
            None => Err(Error::NoLeader),
        }
    }

    /// Returns the read index of a group that this node leads, confirmed by a quorum.
    pub(crate) async fn lead_read_index(&self, group: &Group) -> Result<u64, Error> {
        use openraft::errors::{LinearizableReadError, RaftError};
        if group.is_founding.load(Ordering::Relaxed) {
            return Err(Error::NotLeader);
        }
        let round = group.confirmations.begin();
        let request = group.raft.get_read_linearizer(ReadPolicy::ReadIndex);
        let deadline = Instant::now() + self.local.config.raft.leader_lease();
        let read_id: LogId = match timeout_at(deadline, request).await {
            Err(_) => Err(Error::NoQuorum),
            Ok(Ok(linearizer)) => Ok(*linearizer.read_log_id().log_id()),
            Ok(Err(RaftError::Fatal(e))) => Err(Error::Stopped(e.to_string())),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                Err(Error::NotLeader)
            }
            Ok(Err(RaftError::APIError(_))) => Err(Error::NoQuorum),
        }?;
        // This waits only if openraft has counted a response to an append from before the read.
        match timeout_at(deadline, group.confirmations.wait(&group.raft, read_id, round)).await {
            Ok(true) => Ok(read_id.index),
            Ok(false) => Err(Error::NotLeader),
            Err(_) => Err(Error::NoQuorum),
        }
    }

    async fn remote_read_index(&self, id: GroupId, leader: NodeId) -> Result<u64, Error> {
        use rookery_proto::peer::v1::{ReadIndexRequest, channel_request, channel_response};
        let body = channel_request::Body::ReadIndex(ReadIndexRequest { group: id.0 });
        let answer = self.peers.ask_peer(leader, body, crate::limits::PEER_ANSWER_TIMEOUT).await?;
        let channel_response::Body::ReadIndex(answer) = answer else {
            return Err(Error::unexpected_answer());
        };
        Ok(answer.index)
    }
}
