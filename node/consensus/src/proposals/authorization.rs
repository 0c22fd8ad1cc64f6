//! Authorizes a proposal again: on the leader that it was forwarded to, and before a retry.

use rookery_authz::{DatabaseOperation, ServerOperation, TaskRight};
use rookery_base::names::{DatabaseId, GroupId, NodeId, Thumbprint};
use rookery_proto::{
    Reason,
    log::v1::{DatabaseCommand, Proposal, database_command::Command, proposal},
};

use crate::{Error, Fresh};

/// Authorizes a forwarded proposal as if its author had called this node.
///
/// **Invariant:** a node cannot propose member-only commands on behalf of another node. The author of such a command
/// must be a certificate of `from`, the node that sent the proposal.
pub(crate) fn decide_proposal(
    fresh: &Fresh,
    from: NodeId,
    author: &Thumbprint,
    proposal: &Proposal,
) -> Result<Result<(), ()>, Error> {
    let caller = fresh.registry.caller(Some(*author));
    let revision = fresh.registry.revision;
    match &proposal.command {
        // If the command type is missing, the command comes from a newer version that this build cannot decode.
        Some(proposal::Command::Cluster(command))
            if proposal.group == GroupId::CLUSTER.0 && command.command.is_some() =>
        {
            if let Some((operation, id)) = rookery_cluster::database_operation(command) {
                let _permit =
                    rookery_authz::decide_database(caller, operation, id, fresh.at, revision)?;
                return Ok(Ok(()));
            }
            let operation = rookery_cluster::operation(command);
            decide_server_command(fresh, from, author, operation).map(Ok)
        }
        Some(proposal::Command::Database(command)) if proposal.group != GroupId::CLUSTER.0 => {
            if matches!(
                command.command,
                Some(Command::ReportOperation(_) | Command::ReportFailedDocuments(_))
            ) {
                return decide_server_command(fresh, from, author, ServerOperation::PeerCall)
                    .map(Ok);
            }
            let id = DatabaseId(proposal.group);
            if matches!(command.command, Some(Command::RestoreBatch(_))) {
                decide_server_command(fresh, from, author, ServerOperation::PeerCall)?;
                return decide_restore_batch(fresh, from, id).map(Ok);
            }
            if !proposal.import_kind.is_empty() {
                return decide_import(fresh, author, &proposal.import_kind, command, id).map(Ok);
            }
            let operation = client_operation(command)?;
            let _permit =
                rookery_authz::decide_database(caller, operation, id, fresh.at, revision)?;
            if let Some(kind) = rookery_database::operations::kind(command) {
                fresh.decide_task(*author, kind, id)?;
            }
            Ok(Ok(()))
        }
        Some(_) | None => Ok(Err(())),
    }
}

/// Allows a batch only from the node that restores this database, and only while the author of the restore may do so. The
/// author cannot propose it, because a restore may outlast a second-factor session.
pub(crate) fn decide_restore_batch(
    fresh: &Fresh,
    from: NodeId,
    database: DatabaseId,
) -> Result<(), Error> {
    let registry = &fresh.registry;
    let record = registry.database_by_id(database);
    if record.is_none() && !registry.was_deleted(database) {
        return Err(Error::NotLeader); // This node has not applied the start of the restore yet.
    }
    let restore = record.and_then(|it| registry.restore(it.restore_id));
    let restore = restore.filter(|it| it.runner_id == from.0).ok_or_else(|| {
        Error::refused(
            Reason::OperationCancelled,
            "the database is not being restored by this node",
        )
    })?;
    registry.decide_restore(restore, fresh.at).map_err(|refusal| Error::Refused(refusal.into()))
}

/// Allows a write without a second-factor session, but only one that an import from a folder, a bucket or SQL makes.
/// The leader also calls [`crate::Proposals::require_running_import`].
fn decide_import(
    fresh: &Fresh,
    author: &Thumbprint,
    kind: &str,
    command: &DatabaseCommand,
    database: DatabaseId,
) -> Result<(), Error> {
    const KINDS: [TaskRight; 2] = [
        TaskRight::Server(ServerOperation::ImportFromElsewhere),
        TaskRight::Database(DatabaseOperation::MigrateSql),
    ];
    let has_items = matches!(command.command, Some(Command::ImportBatch(_)))
        && kind == ServerOperation::ImportFromElsewhere.name();
    let is_write = has_items
        || matches!(command.command, Some(Command::BulkBatch(_) | Command::StoreChunk(_)));
    let Some(kind) = KINDS.into_iter().find(|it| is_write && it.name() == kind) else {
        return Err(Error::refused(Reason::InvalidArgument, "no import proposes this command"));
    };
    let write = if has_items { client_operation(command)? } else { DatabaseOperation::BatchWrite };
    let _permit = fresh.registry.decide_import_write(*author, kind, write, database, fresh.at)?;
    Ok(())
}

fn decide_server_command(
    fresh: &Fresh,
    from: NodeId,
    author: &Thumbprint,
    operation: ServerOperation,
) -> Result<(), Error> {
    let caller = fresh.registry.caller(Some(*author));
    let _permit =
        rookery_authz::decide_server(caller, operation, fresh.at, fresh.registry.revision)?;
    if operation == ServerOperation::PeerCall && !fresh.registry.is_certificate_of(from, author) {
        return Err(Error::refused(
            Reason::NotAMember,
            "a node cannot write on behalf of another node",
        ));
    }
    Ok(())
}

/// Returns the operation that a client needs for a command. Refuses commands that only the leader may propose.
pub(super) fn client_operation(command: &DatabaseCommand) -> Result<DatabaseOperation, Error> {
    rookery_database::operation(command).ok_or_else(|| {
        Error::refused(
            Reason::InvalidArgument,
            "only the leader of the database can propose this command",
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rookery_base::names::Timestamp;
    use rookery_proto::log::v1::{BulkBatch, RunDue, StartOperation, database_command};

    use super::*;

    #[test]
    fn leader_commands_cannot_be_forwarded() {
        let command = Some(database_command::Command::RunDue(RunDue::default()));
        let command = proposal::Command::Database(DatabaseCommand { writes: Vec::new(), command });
        let proposal = Proposal { group: 1, command: Some(command), ..Proposal::default() };
        let fresh = Fresh { registry: Arc::default(), at: Timestamp(0) };
        let decision = decide_proposal(&fresh, NodeId(2), &Thumbprint::of(b"n2"), &proposal);
        assert!(
            matches!(decision, Err(Error::Refused(it)) if it.message.contains("only the leader"))
        );
    }

    #[test]
    fn only_writes_of_imports_are_decided_without_a_session() {
        let batch = Command::BulkBatch(BulkBatch::default());
        for (kind, command, is_decided) in [
            ("migrate-sql", Some(batch.clone()), true),
            ("import-database", Some(batch.clone()), false),
            ("batch-write", Some(batch), false),
            ("migrate-sql", Some(Command::StartOperation(StartOperation::default())), false),
            ("migrate-sql", None, false),
            ("migrate-sql", Some(Command::ImportBatch(<_>::default())), false),
            ("import-from-elsewhere", Some(Command::ImportBatch(<_>::default())), true),
        ] {
            let command = DatabaseCommand { writes: Vec::new(), command };
            let command = Some(proposal::Command::Database(command));
            let proposal =
                Proposal { group: 1, command, import_kind: kind.to_owned(), ..Proposal::default() };
            let fresh = Fresh { registry: Arc::default(), at: Timestamp(0) };
            // The author is unknown, so a decision is a denial.
            let error = decide_proposal(&fresh, NodeId(2), &Thumbprint::of(b"a"), &proposal).err();
            assert_eq!(error.map(|it| matches!(it, Error::Denied(_))), Some(is_decided), "{kind}");
        }
    }
}
