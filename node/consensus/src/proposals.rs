//! Turns authorized commands into log entries, on this node or on the leader.
//!
//! A proposal is retried with the same request ID until its deadline. The state machine stores the result of each
//! request ID, so a command whose first response was lost is applied only once.

pub(super) mod backlog;
pub(super) mod budget;
pub(super) mod disk_claims;
mod due;
pub(super) mod ineffective;
mod repeated;

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::join_all;
use prost::Message as _;
use rookery_authz::{Author, DatabasePermit, Permit};
use rookery_base::names::{DatabaseId, GroupId, NodeId, RequestId, Timestamp};
use rookery_cluster::Registry;
use rookery_pki::certificates;
use rookery_proto::{
    Reason,
    log::v1::{self as log, Applied, ClusterCommand, DatabaseCommand, Proposal, applied, proposal},
    peer::v1::{
        ConfirmRequest, channel_request, channel_response, forward_request, forward_response,
    },
};
use rookery_raft::types::CommandBytes;
use subtle::ConstantTimeEq as _;
use tokio::sync::MutexGuard;

use self::{disk_claims::Claim, ineffective::Gate};
use super::{
    Consensus, Denial, Error, Group,
    peer_calls::{client_operation, decide_proposal},
    peers::forwarding,
};
use crate::limits;

/// Delay before a proposal is retried if its leader is unknown or not ready.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(25);

impl Consensus {
    /// Proposes an authorized command to the cluster group and waits until it is applied here. A revocation also waits
    /// until no node authorizes calls with an older registry.
    ///
    /// # Errors
    /// [`Error::Refused`] if the state machine refuses the command; [`Error::Timeout`] if the deadline expires, in
    /// which case the outcome is unknown.
    pub async fn propose_cluster(
        &self,
        permit: Permit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.propose_cluster_as(permit.author(), permit.revision(), request_id, command, deadline)
            .await
    }

    /// Same as [`Consensus::propose_cluster`], for a command that requires access to a database.
    ///
    /// # Errors
    /// Same as for [`Consensus::propose_cluster`].
    pub async fn propose_cluster_for_database(
        &self,
        permit: &DatabasePermit,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        self.propose_cluster_as(permit.author(), permit.revision(), request_id, command, deadline)
            .await
    }

    async fn propose_cluster_as(
        &self,
        author: Author,
        registry_revision: u64,
        request_id: RequestId,
        command: ClusterCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        // This does not check whether the permit matches the command, because `apply` authorizes the author again.
        let proposal = Proposal {
            group: GroupId::CLUSTER.0,
            request_id: request_id.as_bytes().to_vec(),
            registry_revision,
            command: Some(proposal::Command::Cluster(command)),
            origin_node_id: self.node_id().0,
        };
        let applied = self.propose(author, proposal, deadline).await?;
        // Clients must be able to read their own writes on this node too.
        let group = self.group(GroupId::CLUSTER)?;
        group.wait_applied(applied.index, deadline).await?;
        Ok(applied)
    }

    /// Proposes an authorized command to a database group and waits until the leader has applied it.
    ///
    /// # Errors
    /// Same as for [`Consensus::propose_cluster`].
    pub async fn propose_database(
        &self,
        permit: DatabasePermit,
        request_id: RequestId,
        command: DatabaseCommand,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        if permit.operation().required() < client_operation(&command)?.required() {
            return Err(Error::refused(
                Reason::DatabaseAccessDenied,
                "the request was authorized for a different operation",
            ));
        }
        let proposal = Proposal {
            group: GroupId::from(permit.database()).0,
            request_id: request_id.as_bytes().to_vec(),
            registry_revision: permit.revision(),
            command: Some(proposal::Command::Database(command)),
            origin_node_id: self.node_id().0,
        };
        let work = pin!(self.propose(permit.author(), proposal, deadline));
        self.cancel_if_deleted(permit.database(), work).await
    }

    pub(super) async fn propose(
        &self,
        author: Author,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        // An older leader could not even decode the command, so the version is checked before it is forwarded.
        self.check_version(&proposal)?;
        let mut sent = false;
        let mut tries = 0;
        loop {
            let decided = match tries {
                0 => Ok(()),
                _ => Box::pin(self.decide_again(author, &proposal, deadline)).await,
            };
            let tried = match decided {
                Ok(()) => self.try_propose(author, &proposal, deadline, &mut sent).await,
                // The registry may be fresh at the next attempt.
                Err(Error::Stale | Error::StaleOnFullDisk) => Err(Error::NoLeader),
                // If a previous attempt was sent, it may have been applied. Returning a denial would then be
                // misleading.
                Err(denied) => return Err(if sent { Error::Timeout } else { denied }),
            };
            let error = match tried {
                Ok(applied) => return answer(applied),
                Err(error) => error,
            };
            // Once an attempt has been sent, the command may be in the log, even if a later attempt fails.
            let settled = !matches!(error, Error::Stale | Error::Stopped(_));
            let error = if settled || tries == 0 || !sent { error } else { Error::Timeout };
            tries += 1;
            let again = error.is_transient() || (sent && matches!(error, Error::Timeout));
            if !again {
                return Err(error);
            }
            if Instant::now() + RETRY_PAUSE >= deadline {
                return Err(if sent { Error::Timeout } else { error });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Authorizes a write again before a retry, because its author may have lost the permission since the first
    /// attempt. Cluster group commands are authorized again when they are applied.
    async fn decide_again(
        &self,
        author: Author,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(), Error> {
        let Author::Certificate(author) = author else { return Ok(()) };
        if proposal.group == GroupId::CLUSTER.0 {
            return Ok(());
        }
        let fresh = self.fresh(deadline).await?;
        decide_proposal(&fresh, self.node_id(), &author, proposal)?
            .map_err(|()| Error::unexpected_answer())
    }

    async fn try_propose(
        &self,
        author: Author,
        proposal: &Proposal,
        deadline: Instant,
        sent: &mut bool,
    ) -> Result<Applied, Error> {
        let group = GroupId(proposal.group);
        let leader = self.leader_of_group(group)?;
        if leader == self.node_id() {
            *sent = true;
            return self.propose_here(author, proposal.clone(), deadline).await;
        }
        let replica = self.serving_group(group);
        if let Some(group) = &replica {
            group.note_use();
        }
        let author = forwarding::client(author)?;
        *sent = true;
        let call = forward_request::Call::Propose(proposal.clone());
        let given = self.forward_to_leader(group, leader, author, call, deadline).await;
        if replica.is_none() {
            self.groups.note_forwarded(group, leader, given.is_ok());
        }
        let forward_response::Result::Applied(applied) = given? else {
            return Err(Error::unexpected_answer());
        };
        Ok(applied)
    }

    /// Returns the leader of a group. If the group does not run on this node, returns one of its members, rotating
    /// through them on retries.
    pub(super) fn leader_of_group(&self, id: GroupId) -> Result<NodeId, Error> {
        if let Some(group) = self.serving_group(id) {
            return group.leader().ok_or(Error::NoLeader);
        }
        if let Some(leader) = self.groups.leader_hint(id) {
            return Ok(leader);
        }
        let registry = self.registry();
        let holders = id
            .database()
            .and_then(|id| registry.database_by_id(id).cloned())
            .ok_or(Error::NoLeader)?;
        // A member that is not the leader returns an error, and the retry goes to the next member.
        let turn = usize::try_from(self.clock.boot().as_millis() / RETRY_PAUSE.as_millis())
            .unwrap_or_default();
        let count = holders.node_ids.len().max(1);
        holders.node_ids.get(turn % count).map(|id| NodeId(*id)).ok_or(Error::NoLeader)
    }

    /// Proposes a command locally. openraft returns an error if this node is not the group's leader.
    pub(super) async fn propose_here(
        &self,
        author: Author,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        let group = self.group(GroupId(proposal.group))?;
        group.note_use();
        self.check_version(&proposal)?;
        self.check_time(&proposal)?;
        if let Some(applied) = self.repeated_batch(&group, author, &proposal)? {
            return Ok(applied);
        }
        if proposal.encoded_len() > limits::LIGHT_MESSAGE_BYTES_MAX {
            rookery_base::cpu::heavy_step().await;
        }
        check(&proposal)?;
        let _only_removal = self.serialize_removal(&group, &proposal, deadline).await?;
        let passed = match self.check_nodes(&group, &proposal, deadline).await {
            Ok(()) => self.gate(&group, author, &proposal, deadline).await,
            Err(error) => Err(error),
        };
        let token = match passed {
            Ok(Gate::Answered(applied)) => return Ok(*applied),
            Ok(Gate::Open(token)) => token,
            Err(error) => {
                self.note_refusal(author, &proposal, &error);
                return Err(error);
            }
        };
        let written = self.propose_checked(&group, author, proposal, deadline).await;
        self.settle(token, &written);
        written
    }

    /// Refuses a command that a member could not apply because it runs an older build.
    fn check_version(&self, proposal: &Proposal) -> Result<(), Error> {
        let version = match &proposal.command {
            Some(proposal::Command::Cluster(command)) => rookery_cluster::since(command),
            Some(proposal::Command::Database(command)) => rookery_database::since(command),
            None => return Ok(()),
        };
        self.registry()
            .require_version(version)
            .map_err(|refusal| Error::Refused(Box::new(refusal)))
    }

    async fn propose_checked(
        &self,
        group: &Arc<Group>,
        author: Author,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<Applied, Error> {
        let mut place = self.enter_backlog(group, author, &proposal, deadline).await?;
        let claim = self.claim_disk_space(group, author, &proposal, deadline).await?;
        self.check_room(group, author, &proposal)?;
        let before = self.registry();
        let revoking = match &proposal.command {
            Some(proposal::Command::Cluster(command)) => {
                rookery_cluster::takes_rights_away(&before, command)
            }
            Some(proposal::Command::Database(_)) | None => false,
        };
        let mut set_pending =
            |is_pending| place.iter_mut().for_each(|it| it.is_pending = is_pending);
        set_pending(true);
        let written = self.write_entry(group, author, proposal, claim, deadline).await;
        set_pending(matches!(written, Err(Error::Timeout)));
        let (applied, term) = written?;
        if matches!(applied.outcome, Some(applied::Outcome::Refusal(_))) {
            return Ok(applied);
        }
        if revoking {
            self.wait_revoked(&before, applied.index, term, deadline).await?;
        } else if group.id == GroupId::CLUSTER {
            self.wait_known(applied.index, term, deadline).await;
        }
        Ok(applied)
    }

    /// Writes a command to the log. Returns its outcome and the term of the entry.
    async fn write_entry(
        &self,
        group: &Arc<Group>,
        author: Author,
        proposal: Proposal,
        claim: Option<Claim>,
        deadline: Instant,
    ) -> Result<(Applied, u64), Error> {
        use openraft::errors::{ClientWriteError, RaftError};
        self.renew_lease(group).await?;
        let command = self.stamp(author, proposal);
        let bytes = CommandBytes(Bytes::from(command.encode_to_vec()));
        let written = if let Some(claim) = claim {
            let raft = group.raft.clone();
            claim
                .hold_during(Box::pin(async move { raft.client_write(bytes).await }), deadline)
                .await
        } else {
            tokio::time::timeout_at(deadline.into(), group.raft.client_write(bytes)).await.ok()
        };
        match written.ok_or(Error::Timeout)? {
            Ok(response) => match response.data.0 {
                Some(applied) => Ok((*applied, response.log_id.leader_id.term)),
                None => Err(Error::Stopped(
                    "a log entry was applied but returned no response".to_owned(),
                )),
            },
            Err(RaftError::Fatal(e)) => Err(Error::Stopped(e.to_string())),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(Error::NotLeader),
            Err(RaftError::APIError(_)) => Err(Error::NoQuorum),
        }
    }

    /// Adds the cluster's time, its command version and the database size limit to the command. `apply` uses only these
    /// values, so that all replicas get the same result.
    fn stamp(&self, author: Author, proposal: Proposal) -> log::Command {
        let registry = self.registry();
        let database = registry.database_by_id(DatabaseId(proposal.group));
        let (author, internal_reason) = match author {
            Author::Certificate(thumbprint) => (thumbprint.as_bytes().to_vec(), String::new()),
            Author::Internal(reason) => (Vec::new(), reason.to_owned()),
            Author::Anonymous => (Vec::new(), String::new()),
        };
        let mut at = Timestamp(self.entry_time());
        if GroupId(proposal.group) == GroupId::CLUSTER {
            at = self.cluster_time.floored(at);
        }
        log::Command {
            version: registry.command_version(),
            request_id: proposal.request_id,
            author,
            internal_reason,
            at_unix_ms: at.0,
            registry_revision: proposal.registry_revision,
            origin_node_id: proposal.origin_node_id,
            size_bytes_max: database.map_or(0, |record| record.size_bytes_max),
            command: proposal.command.map(|command| match command {
                proposal::Command::Cluster(command) => log::command::Command::Cluster(command),
                proposal::Command::Database(command) => log::command::Command::Database(command),
            }),
        }
    }

    /// Records a denial in the audit log for a command that was refused before it reached the Raft log.
    fn note_refusal(&self, author: Author, proposal: &Proposal, error: &Error) {
        let (Error::Refused(refusal), Some(proposal::Command::Cluster(command))) =
            (error, &proposal.command)
        else {
            return;
        };
        let operation = rookery_cluster::operation(command);
        let (name, rule) = match rookery_cluster::database_operation(command) {
            Some((operation, _)) => (operation.name(), operation.rule_id()),
            None => (operation.name(), operation.rule_id()),
        };
        self.note_denial(Denial {
            operation: name.to_owned(),
            reason: refusal.reason.clone(),
            rule: rule.to_owned(),
            actor: author.thumbprint(),
            details: refusal.message.clone(),
            ..Denial::default()
        });
    }

    /// Makes the removal of a node wait until all earlier ones are applied. Two removals that are checked at the same
    /// time would each count the other's node as a voter that stays. Returns `None` for other commands.
    async fn serialize_removal(
        &self,
        group: &Group,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Option<MutexGuard<'_, ()>>, Error> {
        let Some(proposal::Command::Cluster(ClusterCommand {
            command: Some(log::cluster_command::Command::RemoveNode(_)),
        })) = &proposal.command
        else {
            return Ok(None);
        };
        let guard = tokio::time::timeout_at(deadline.into(), self.node_removal.lock()).await;
        let guard = guard.map_err(|_| Error::Timeout)?;
        // The log can hold a removal from an earlier leader, or from a caller that has given up.
        let last_index = group.metrics().last_log_index.unwrap_or(0);
        let until = deadline.min(Instant::now() + limits::GROUP_STEP_TIMEOUT);
        // A new leader may have truncated these entries. The caller retries there.
        group.wait_applied(last_index, until).await.map_err(|_| Error::NotLeader)?;
        Ok(Some(guard))
    }

    /// Checks a command that adds or removes a node before it reaches the log. `apply` cannot check whether other nodes
    /// are reachable, but checks join tokens again.
    async fn check_nodes(
        &self,
        group: &Group,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<(), Error> {
        use log::cluster_command::Command;
        let Some(proposal::Command::Cluster(command)) = &proposal.command else { return Ok(()) };
        if let Some(Command::JoinNode(join)) = &command.command {
            self.check_token(group, join, deadline).await?;
        }
        if let Some(Command::RemoveNode(remove)) = &command.command
            && !self.registry().is_removed(NodeId(remove.node_id))
        {
            self.check_removal(NodeId(remove.node_id)).await?;
        }
        Ok(())
    }

    /// Refuses a join request with an invalid token or an unsuitable certificate. Anybody can send such a request, so
    /// it is checked before it reaches the log.
    async fn check_token(
        &self,
        group: &Group,
        join: &log::JoinNode,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.linearize_cluster(deadline).await?;
        let joined = rookery_base::names::Thumbprint::of(&join.certificate);
        if self.registry().members_of(&joined).any(|node| node.incarnation == join.incarnation) {
            return Ok(()); // A node is retrying after a lost response.
        }
        let tokens = group.state.read(rookery_cluster::join_tokens)?;
        let now = self.leader_time().0; // This time is fresh, because the call was just authorized.
        let valid = tokens.iter().any(|token| {
            token.id == join.token_id
                && bool::from(token.secret_digest.ct_eq(&join.secret_digest))
                && now <= token.expires_unix_ms
        });
        if valid {
            let unfit = |e: certificates::InputError| {
                Error::refused(Reason::InvalidArgument, format!("the node's certificate {e}"))
            };
            let parsed = certificates::parse(&join.certificate).map_err(unfit)?;
            return certificates::check_registrable(
                &parsed,
                certificates::Usage::Node,
                Timestamp(now),
            )
            .map_err(unfit);
        }
        let why = "the join token is invalid, expired or already used; ask an administrator for a new one";
        Err(Error::refused(Reason::JoinTokenRefused, why))
    }

    /// Refuses to remove a node unless the remaining reachable nodes form a majority of the voters in each of its
    /// groups. This is necessary because a removed node is disconnected immediately.
    async fn check_removal(&self, leaving: NodeId) -> Result<(), Error> {
        let nodes = self.status_all().await;
        let up: BTreeSet<u64> = nodes
            .iter()
            .filter(|status| status.reachable)
            .filter_map(|status| status.node.as_ref().map(|node| node.id))
            .filter(|id| *id != leaving.0)
            .collect();
        let groups = nodes.iter().flat_map(|status| &status.groups);
        // Replicas that are joining or have left report outdated voters, so use the most advanced one of each group.
        let mut groups: Vec<_> = groups.collect();
        groups.sort_by_key(|it| std::cmp::Reverse((it.group_id, it.term, it.last_log_index)));
        groups.dedup_by_key(|group| group.group_id);
        for group in groups.iter().rev().filter(|group| group.voters.contains(&leaving.0)) {
            let staying = group.voters.iter().filter(|id| up.contains(id)).count();
            if staying <= group.voters.len() / 2 {
                let otherwise = if GroupId(group.group_id) == GroupId::CLUSTER {
                    "demote the node (`rookery cluster demote`)"
                } else {
                    "move the database off the node (`rookery db group`)"
                };
                let why = format!(
                    "without node {leaving}, group `{}` would lose its quorum (only {staying} of {} voters online): \
                     bring any offline nodes back first, or {otherwise}",
                    group.group,
                    group.voters.len()
                );
                return Err(Error::refused(Reason::NodeInUse, why));
            }
        }
        Ok(())
    }

    /// Waits until no node can authorize calls with a registry older than `index` (step 5 of `freshness`).
    ///
    /// `term` is the term of the entry. If this node has not recorded its leadership in that term, either it has not
    /// yet noticed that it is the leader, or another leader wrote the entry. In both cases, this node does not know
    /// which leases have been granted, so it waits until every possible lease has expired.
    pub(super) async fn wait_revoked(
        &self,
        before: &Registry,
        index: u64,
        term: u64,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.promises.lead(term, self.clock.boot());
        let me = self.node_id();
        let after = self.registry();
        let nodes: BTreeSet<NodeId> = before
            .all_nodes()
            .chain(after.all_nodes())
            .map(|record| NodeId(record.id))
            .filter(|id| *id != me)
            .collect();
        let waits = nodes.into_iter().map(|node| self.wait_confirmed(node, index));
        tokio::time::timeout_at(deadline.into(), join_all(waits))
            .await
            .map_err(|_| Error::Timeout)?;
        Ok(())
    }

    /// Waits for the other nodes to apply a change that revokes nothing, so that the client sees it on any node. A node
    /// that does not respond may still decide with its older registry until its lease expires. The wait is limited,
    /// because security does not depend on it. Revocations use `wait_revoked`.
    async fn wait_known(&self, index: u64, term: u64, deadline: Instant) {
        self.promises.lead(term, self.clock.boot());
        let me = self.node_id();
        let registry = self.registry();
        let others = registry.nodes().map(|record| NodeId(record.id)).filter(|id| *id != me);
        let waits = others.map(|node| async move {
            let body =
                channel_request::Body::Confirm(ConfirmRequest { index, ..Default::default() });
            if self.ask_peer(node, body, limits::GRANT_KNOWN_WAIT).await.is_err() {
                self.wait_confirmed(node, index).await;
            }
        });
        let until = deadline.min(Instant::now() + limits::GRANT_LEASE_WAIT);
        drop(tokio::time::timeout_at(until.into(), join_all(waits)).await);
    }

    /// Waits until `node` has applied `index`, or until every freshness lease granted to it has expired.
    async fn wait_confirmed(&self, node: NodeId, index: u64) {
        let over = self.promises.over(node, self.lease());
        loop {
            let left = over.saturating_sub(self.clock.boot());
            if left.is_zero() {
                return;
            }
            let body =
                channel_request::Body::Confirm(ConfirmRequest { index, ..Default::default() });
            match self.ask_peer(node, body, left).await {
                Ok(channel_response::Body::Confirm(answer)) if answer.applied_index >= index => {
                    return;
                }
                Ok(_) | Err(_) => {}
            }
            let left = over.saturating_sub(self.clock.boot());
            tokio::time::sleep(left.min(Duration::from_millis(20))).await;
        }
    }

    /// Sends a call to a peer and waits up to `timeout` for the response.
    pub(super) async fn ask_peer(
        &self,
        node: NodeId,
        body: channel_request::Body,
        timeout: Duration,
    ) -> Result<channel_response::Body, Error> {
        self.ask_peer_until(node, body, Instant::now() + timeout).await
    }

    pub(super) async fn ask_peer_until(
        &self,
        node: NodeId,
        body: channel_request::Body,
        deadline: Instant,
    ) -> Result<channel_response::Body, Error> {
        let channel = self.channels()?.peer(node).ok_or(Error::NoLeader)?;
        Ok(channel.call(body, deadline.into()).await?)
    }
}

/// Validates a proposal. A command that `apply` cannot process must never reach a log, because it would stop every
/// node.
fn check(proposal: &Proposal) -> Result<(), Error> {
    let checked = match &proposal.command {
        Some(proposal::Command::Cluster(command)) => rookery_cluster::check(command),
        Some(proposal::Command::Database(command)) => rookery_database::check(command),
        None => return Err(Error::refused(Reason::InvalidArgument, "the command is missing")),
    };
    checked.map_err(|refusal| Error::Refused(Box::new(refusal)))
}

pub(super) fn answer(applied: Applied) -> Result<Applied, Error> {
    match applied.outcome {
        Some(applied::Outcome::Refusal(refusal)) => Err(Error::Refused(Box::new(refusal))),
        Some(applied::Outcome::Cluster(_) | applied::Outcome::Database(_)) => Ok(applied),
        None => Err(Error::Stopped("a log entry was applied but returned no result".to_owned())),
    }
}
