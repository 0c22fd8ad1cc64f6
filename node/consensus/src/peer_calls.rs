//! The server side of calls between nodes: passes each call to its component, and authorizes forwarded calls.

use std::{sync::Arc, time::Duration};

use rookery_authz::{Author, DatabaseOperation, DeniedReason, RpcRule, ServerOperation};
use rookery_base::names::{DatabaseId, GroupId, NodeId, Thumbprint, Timestamp};
use rookery_proto::{
    Reason,
    log::v1::{Proposal, Refusal, database_command::Command, proposal},
    peer::v1::{self as peer, forward_request, forward_response},
};
use rookery_raft::{
    fence::Fence,
    handle::Raft,
    lease::ReadLease,
    peer_service::{PeerHandler, PeerRefusal},
    snapshot::SnapshotSink,
};
use rookery_storage::Level;
use tokio::time::Instant;

use super::{Consensus, Denial, Error, Fresh, queries::QueryKey};
use crate::{limits, proposals::authorization::decide_proposal};

/// The handler that the peer listener calls.
#[derive(Clone)]
pub struct PeerCalls(pub Arc<Consensus>);

#[tonic::async_trait]
impl PeerHandler for PeerCalls {
    fn raft(&self, group: GroupId) -> Option<Raft> {
        self.0.groups.find(group).map(|group| group.raft.clone())
    }

    fn fence(&self, group: GroupId) -> Option<Fence> {
        self.0.groups.find(group).map(|group| group.fence)
    }

    fn lease(&self, group: GroupId) -> Option<Arc<ReadLease>> {
        self.0.groups.find(group)?.lease.clone()
    }

    fn leased_read_index(&self, group: GroupId) -> Option<u64> {
        let group = self.0.groups.find(group)?;
        let index = self.0.groups.leased_read_index(&group)?;
        group.notices.release(index);
        Some(index)
    }

    fn is_member(&self, thumbprint: &Thumbprint) -> bool {
        self.0.peers.is_any_member(thumbprint)
    }

    fn admit(&self, thumbprint: &Thumbprint, hello: &peer::Hello) -> Result<NodeId, PeerRefusal> {
        self.0.peers.admit(thumbprint, hello)
    }

    fn still_member(&self, node: NodeId, thumbprint: &Thumbprint) -> bool {
        self.0.peers.still_member(node, thumbprint)
    }

    fn hello(&self) -> peer::Hello {
        self.0.local.identity().hello(self.0.local.ages.own())
    }

    async fn read_index(&self, group: GroupId) -> Result<u64, peer::PeerError> {
        let group = self.0.groups.group(group).map_err(|e| e.to_peer())?;
        let index = self.0.groups.lead_read_index(&group).await.map_err(|e| e.to_peer())?;
        group.notices.release(index);
        Ok(index)
    }

    async fn freshness(
        &self,
        from: NodeId,
        request: peer::FreshnessRequest,
    ) -> Result<peer::FreshnessResponse, peer::PeerError> {
        let boot = self.0.local.clock.boot();
        let level = match (request.full, request.exhausted) {
            (_, true) => Level::None,
            (true, false) => Level::Low,
            (false, false) => Level::Enough,
        };
        self.0.disk_space.full_disks.report(from, level, boot);
        let unanswered = Duration::from_millis(u64::from(request.unanswered_ms));
        self.0.handover.late_answers.report(from, unanswered, boot);
        if let Some(confirmed) = request.confirmed_unix_ms {
            self.0.freshness.cluster_time.adopt(Timestamp(confirmed), boot);
        }
        self.0.freshness.cluster_time.hear(from, Timestamp(request.wall_unix_ms), boot);
        self.0.freshness.answer_freshness(from).await.map_err(|e| e.to_peer())
    }

    async fn confirm(
        &self,
        request: peer::ConfirmRequest,
    ) -> Result<peer::ConfirmResponse, peer::PeerError> {
        let group = self.0.groups.group(GroupId(request.group)).map_err(|e| e.to_peer())?;
        let wait = if request.brief { limits::APPLY_LAG_MAX } else { limits::PEER_ANSWER_TIMEOUT };
        match group.wait_applied(request.index, Instant::now() + wait).await {
            Err(Error::Timeout) if request.brief => {}
            other => other.map_err(|e| e.to_peer())?,
        }
        Ok(peer::ConfirmResponse { applied_index: group.state.applied().0 })
    }

    fn refused(&self, thumbprint: &Thumbprint, why: &PeerRefusal) {
        tracing::debug!(%thumbprint, %why, "peer refused");
        self.0.local.note_denial(Denial {
            operation: ServerOperation::PeerCall.name().to_owned(),
            reason: DeniedReason::NotAMember.code().to_owned(),
            rule: ServerOperation::PeerCall.rule_id().to_owned(),
            actor: Some(*thumbprint),
            details: why.to_string(),
            ..Denial::default()
        });
    }

    async fn audit_hash(
        &self,
        request: peer::AuditHashRequest,
    ) -> Result<peer::AuditHashResponse, peer::PeerError> {
        let hash = self.0.audit.audit_hash(request.sequence).map_err(|e| e.to_peer())?;
        Ok(peer::AuditHashResponse { hash: hash.unwrap_or_default() })
    }

    async fn forward(&self, from: NodeId, request: peer::ForwardRequest) -> peer::ForwardResponse {
        use forward_response::Result as Answer;
        if self.0.local.registry().node(from).is_none() {
            return peer::ForwardResponse {
                result: Some(Answer::Error(Error::NotLeader.to_peer())),
            };
        }
        let author = Thumbprint::from_bytes(&request.author).ok();
        let answer = match self.0.serve_forward(from, request).await {
            Ok(answer) => answer,
            Err(Error::Refused(refusal)) => Answer::Refused(*refusal),
            Err(Error::Denied(denied)) => {
                self.0.local.note_denial(Denial {
                    operation: denied.operation.to_owned(),
                    reason: denied.reason.code().to_owned(),
                    rule: denied.rule.to_owned(),
                    actor: author,
                    details: format!("forwarded by node {from}"),
                    ..Denial::default()
                });
                Answer::Refused(Refusal::from(denied.as_ref()))
            }
            Err(error) => Answer::Error(error.to_peer()),
        };
        peer::ForwardResponse { result: Some(answer) }
    }

    async fn status(&self) -> peer::StatusResponse {
        peer::StatusResponse {
            status: Some(self.0.status.status_local()),
            members: self.0.peers.vouch(),
        }
    }

    async fn load(&self) -> Result<peer::LoadResponse, peer::PeerError> {
        self.0.rebalancer.own_load().await.map_err(|e| e.to_peer())
    }

    async fn yield_leadership(
        &self,
        from: NodeId,
        request: peer::YieldRequest,
    ) -> Result<(), peer::PeerError> {
        self.0.rebalancer.yield_for_balance(from, request).await.map_err(|e| e.to_peer())
    }

    fn folder_age(&self, from: NodeId, request: &peer::FolderAgeRequest) {
        let Some(member) = self.0.peers.known_member(from) else { return };
        if let Err(seen) = self.0.local.ages.hear(from, &member.incarnation, request.age.as_ref()) {
            // A slow channel can deliver an outdated folder age, so a mismatch here does not prove a rollback. The age
            // in the next Hello is authoritative.
            tracing::debug!(peer = %from, %seen, "a peer reported an outdated data folder age");
        }
    }

    fn heard_leader(&self, node: NodeId) {
        self.0.peers.last_appends.note(node);
    }

    fn refuses_pre_vote(&self, group: GroupId, candidate: NodeId) -> bool {
        self.0.groups.refuses_pre_vote(group, candidate)
    }

    fn takes_entries(&self, group: GroupId, commands: bool) -> bool {
        self.0.disk_space.takes_entries(group, commands)
    }

    fn snapshot_sink(&self, group: GroupId) -> Option<SnapshotSink> {
        let running = self.0.groups.find(group)?;
        if !self.0.disk_space.takes_entries(group, true) {
            return None;
        }
        match SnapshotSink::begin(&running.state) {
            Ok(sink) => Some(sink),
            Err(error) => {
                tracing::error!(%group, %error, "failed to receive a snapshot");
                None
            }
        }
    }

    fn probe(
        &self,
        thumbprint: &Thumbprint,
        request: peer::ProbeRequest,
    ) -> Result<peer::ProbeResponse, tonic::Status> {
        self.0.peers.answer_probe(thumbprint, &request)
    }
}

impl Consensus {
    /// Serves a client's call that another node forwarded. The client is authorized again on this node, by its
    /// thumbprint.
    async fn serve_forward(
        &self,
        from: NodeId,
        request: peer::ForwardRequest,
    ) -> Result<forward_response::Result, Error> {
        let malformed =
            || Error::refused(Reason::InvalidArgument, "the forwarded call is malformed");
        let author = Thumbprint::from_bytes(&request.author).map_err(|_| malformed())?;
        let left = Duration::from_millis(u64::from(request.deadline_ms)).min(limits::DEADLINE_MAX);
        let deadline = Instant::now() + left;
        let fresh = self.freshness.fresh(deadline).await?;
        match request.call.ok_or_else(malformed)? {
            forward_request::Call::Propose(mut proposal) => {
                proposal.origin_node_id = from.0;
                decide_proposal(&fresh, from, &author, &proposal)?.map_err(|()| malformed())?;
                if needs_enabled_database(&proposal) {
                    enabled(&fresh, GroupId(proposal.group))?;
                }
                Box::pin(self.proposals.require_running_import(
                    &fresh.registry,
                    from,
                    &author,
                    &proposal,
                    deadline,
                ))
                .await?;
                let applied = self
                    .proposals
                    .propose_here(Author::Certificate(author), proposal, deadline)
                    .await?;
                Ok(forward_response::Result::Applied(applied))
            }
            forward_request::Call::Read(read) => {
                let database = GroupId(read.group).database().ok_or_else(malformed)?;
                let RpcRule::Database(operation) =
                    rookery_authz::rule_of(&read.rpc).ok_or_else(malformed)?
                else {
                    return Err(malformed());
                };
                let permit = decide_read(&fresh, author, operation, database)?;
                let bytes = self.reads.serve_forwarded_read(&permit, &read, deadline).await?;
                Ok(forward_response::Result::Read(bytes))
            }
            forward_request::Call::Query(step) => {
                let key = QueryKey { node: from, author, group: step.group, id: step.id };
                // Cancelling needs no permission, because the client may have just lost access.
                if matches!(step.action, Some(peer::query_step::Action::Cancel(_))) {
                    self.reads.queries.forwarded.close(key);
                    return Ok(forward_response::Result::Read(Vec::new()));
                }
                let database = GroupId(step.group).database().ok_or_else(malformed)?;
                let permit =
                    decide_read(&fresh, author, DatabaseOperation::QueryDocuments, database)?;
                let message =
                    Box::pin(self.reads.serve_forwarded_query(&permit, key, step, deadline));
                message.await.map(forward_response::Result::Read)
            }
            forward_request::Call::Replica(call) => {
                let database = GroupId(call.group).database().ok_or_else(malformed)?;
                let action = call.action.ok_or_else(malformed)?;
                enabled(&fresh, GroupId(call.group))?;
                let answer =
                    Box::pin(self.reads.serve_replica(&fresh, author, database, action, deadline))
                        .await?;
                Ok(forward_response::Result::Read(prost::Message::encode_to_vec(&answer)))
            }
            forward_request::Call::Export(step) => {
                let key = QueryKey { node: from, author, group: step.group, id: step.id };
                let database = GroupId(step.group).database().ok_or_else(malformed)?;
                let permit = decide_export(&fresh, author, database);
                let message =
                    Box::pin(self.reads.serve_forwarded_export(permit, key, step, deadline));
                message.await.map(forward_response::Result::Read)
            }
            forward_request::Call::Diagnostic(call) => {
                let call = call.call.ok_or_else(malformed)?;
                let answer = Box::pin(self.peers.serve_diagnostic(&fresh, author, call));
                answer.await.map(forward_response::Result::Read)
            }
            forward_request::Call::Lead(call) => {
                self.leader_calls.serve_leader(&fresh, from, author, &call, deadline).await?;
                Ok(forward_response::Result::Led(peer::LeaderAnswer {}))
            }
            forward_request::Call::Local(call) => {
                let call = call.call.ok_or_else(malformed)?;
                self.peers.serve_local(&fresh, author, call).map(forward_response::Result::Local)
            }
        }
    }
}

/// Authorizes a forwarded read or query as if its author had called this node.
fn decide_read(
    fresh: &Fresh,
    author: Thumbprint,
    operation: DatabaseOperation,
    database: DatabaseId,
) -> Result<rookery_authz::DatabasePermit, Error> {
    let caller = fresh.registry.caller(Some(author));
    let permit = rookery_authz::decide_database(
        caller,
        operation,
        database,
        fresh.at,
        fresh.registry.revision,
    )?;
    if !operation.serves_while_disabled() {
        enabled(fresh, GroupId::from(database))?;
    }
    Ok(permit)
}

fn needs_enabled_database(proposal: &Proposal) -> bool {
    let Some(proposal::Command::Database(command)) = &proposal.command else { return false };
    !matches!(
        command.command,
        Some(Command::CancelOperation(_) | Command::ReportOperation(_) | Command::RestoreBatch(_))
    )
}

fn decide_export(
    fresh: &Fresh,
    author: Thumbprint,
    database: DatabaseId,
) -> Result<rookery_authz::DatabasePermit, Error> {
    let (caller, revision) = (fresh.registry.caller(Some(author)), fresh.registry.revision);
    let _permit =
        rookery_authz::decide_server(caller, ServerOperation::ExportDatabase, fresh.at, revision)?;
    decide_read(fresh, author, DatabaseOperation::ListDocuments, database)
}

/// Refuses forwarded calls to a disabled or deleted database.
fn enabled(fresh: &Fresh, group: GroupId) -> Result<(), Error> {
    let Some(id) = group.database() else { return Ok(()) };
    match fresh.registry.database_by_id(id) {
        Some(record) if record.enabled => Ok(()),
        Some(_) => Err(Error::refused(Reason::DatabaseDisabled, "the database is disabled")),
        None if fresh.registry.was_deleted(id) => {
            Err(Error::refused(Reason::NotFound, "the database was deleted"))
        }
        // The database is new, and this node has not applied its creation yet. The other node retries.
        None => Err(Error::NotLeader),
    }
}
