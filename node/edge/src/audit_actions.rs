//! Writes to the audit log: denied calls, and administrative actions before they start.

use rookery_authz::{Denied, ServerOperation};
use rookery_base::names::RequestId;
use rookery_consensus::Denial;
use rookery_proto::log::v1::{ClusterCommand, RecordAction, cluster_command::Command};
use tonic::Status;

use crate::{
    Edge, convert,
    decision::{CallContext, DatabaseCall},
    limits,
};

impl Edge {
    /// Records an administrative action that is not itself a Raft command. Must be called before the action is
    /// performed. If this function returns an error, the action must not be performed. A retry with the same request ID
    /// creates another record, because it performs the action again.
    ///
    /// # Errors
    /// Fails if the record could not be written, or the caller is no longer permitted to perform the action.
    pub async fn audited(
        &self,
        context: &CallContext,
        operation: ServerOperation,
        target: &str,
        details: &str,
    ) -> Result<(), Status> {
        self.audited_as(context, None, operation, target, details).await
    }

    /// Same as [`Edge::audited`], for an action with a request ID. The record contains this ID.
    ///
    /// # Errors
    /// See [`Edge::audited`].
    pub async fn audited_as(
        &self,
        context: &CallContext,
        request_id: Option<RequestId>,
        operation: ServerOperation,
        target: &str,
        details: &str,
    ) -> Result<(), Status> {
        let revision = context.registry.revision;
        let decided =
            rookery_authz::decide_server(context.caller(), operation, context.at, revision);
        let permit = decided.map_err(|denied| self.denied(&denied, context, ""))?;
        let action = RecordAction {
            request_id: request_id.map_or_else(Vec::new, |id| id.as_bytes().to_vec()),
            ..recorded(operation.name(), target, details)
        };
        let command = ClusterCommand { command: Some(Command::RecordAction(action)) };
        let written = self
            .consensus
            .proposals
            .propose_cluster(permit, RequestId::random(), command, context.deadline)
            .await;
        written.map(drop).map_err(convert::status)
    }

    /// Same as [`Edge::audited`], but for a database operation.
    ///
    /// # Errors
    /// See [`Edge::audited`].
    pub async fn record_database<R: Sync>(
        &self,
        call: &DatabaseCall<R>,
        details: String,
    ) -> Result<(), Status> {
        let (permit, context) = (&call.permit, &call.context);
        let database = context.registry.database_by_id(permit.database());
        let target = format!("database {}", database.map_or("", |record| &record.name));
        let action = RecordAction {
            database_id: permit.database().0,
            ..recorded(permit.operation().name(), &target, &details)
        };
        let command = ClusterCommand { command: Some(Command::RecordAction(action)) };
        let writing = self.consensus.proposals.propose_cluster_for_database(
            permit,
            RequestId::random(),
            command,
            context.deadline,
        );
        writing.await.map(drop).map_err(convert::status)
    }

    /// Counts and records a denied call, and returns the status for the caller. `database` is the name in the request,
    /// if any.
    pub fn denied(&self, denied: &Denied, context: &CallContext, database: &str) -> Status {
        self.metrics.decided(denied.operation, denied.reason.code());
        self.consensus.local.note_denial(Denial {
            operation: denied.operation.to_owned(),
            reason: denied.reason.code().to_owned(),
            rule: denied.rule.to_owned(),
            actor: context.thumbprint(),
            database: database.chars().take(limits::AUDIT_TEXT_CHARS_MAX).collect(),
            remote: context.connection.remote.ip().to_canonical().to_string(),
            details: String::new(),
        });
        convert::denied(denied)
    }
}

fn recorded(operation: &str, target: &str, details: &str) -> RecordAction {
    // This only bounds the log entry. `apply` has lower limits, and marks the text that it truncates.
    let cut = |text: &str| -> String { text.chars().take(limits::AUDIT_LIST_CHARS_MAX).collect() };
    RecordAction {
        operation: operation.to_owned(),
        target: cut(target),
        details: cut(details),
        ..RecordAction::default()
    }
}
