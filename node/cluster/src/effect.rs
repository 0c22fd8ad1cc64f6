//! Predicts the effect of a command on a registry before the command is in the log.
//!
//! The leader uses these predictions to respond early to no-op commands, to limit how many commands are written, and to
//! decide which commands it still writes when the disk is full. `apply` does not rely on them.

use rookery_authz::{Clearance, DatabaseOperation, ServerOperation};
use rookery_base::names::{DatabaseId, DatabaseName, NodeId, Thumbprint};
use rookery_proto::log::v1::{
    ClusterCommand, Refusal, SecondFactorRecord, cluster_command, cluster_outcome,
};
use rookery_proto::task::v1::TaskAction;

use super::{Registry, done, second_factor, takes_rights_away};

/// Returns the response to a second-factor command that would change nothing and therefore needs no log entry. Returns
/// `None` for all other commands.
///
/// # Errors
/// If the command is certain to be refused, returns the same refusal as `apply` would.
pub fn idle_answer(
    registry: &Registry,
    author: &Thumbprint,
    command: &ClusterCommand,
) -> Result<Option<cluster_outcome::Outcome>, Refusal> {
    use cluster_command::Command as C;
    // Any registered certificate may send these commands, so they could fill the log.
    #[allow(clippy::wildcard_enum_match_arm)]
    match &command.command {
        Some(C::EndSession(end)) => {
            let record = registry.second_factor(author).ok_or_else(second_factor::not_enrolled)?;
            Ok((!second_factor::is_session_of(record, end)).then(done))
        }
        Some(C::RemoveSecondFactor(remove)) => {
            let record = factor(registry, &remove.thumbprint);
            record.map(|_| None).ok_or_else(second_factor::not_enrolled)
        }
        Some(C::EnrolSecondFactor(enrol)) => {
            let confirmed =
                factor(registry, &enrol.thumbprint).is_some_and(|record| record.confirmed);
            if confirmed { Err(second_factor::enrolled_already()) } else { Ok(None) }
        }
        _ => Ok(None),
    }
}

/// Returns whether a command requires no clearance: it affects only its author's own certificate, or it records an
/// action of a database Admin. Such commands are rate-limited, and their audit records are not administrative.
#[must_use]
pub fn is_unprivileged(registry: &Registry, author: &Thumbprint, command: &ClusterCommand) -> bool {
    use cluster_command::Command as C;
    let own = |bytes: &[u8]| {
        Thumbprint::from_bytes(bytes)
            .is_ok_and(|target| registry.primary(&target) == registry.primary(author))
    };
    // All other commands require a clearance.
    #[allow(clippy::wildcard_enum_match_arm)]
    match &command.command {
        Some(C::EndSession(_)) => true,
        Some(C::RecordAction(action)) => {
            action.database_id != 0 && !is_administrative(registry, Some(author), command)
        }
        Some(C::SetClientConfiguration(_)) => !is_administrative(registry, Some(author), command),
        Some(
            C::PutConnectionString(_)
            | C::DeleteConnectionString(_)
            | C::PutTask(_)
            | C::DeleteTask(_)
            | C::RunTask(_),
        ) => !is_administrative(registry, Some(author), command),
        Some(C::EnrolSecondFactor(enrol)) => own(&enrol.thumbprint),
        Some(C::RemoveSecondFactor(remove)) => own(&remove.thumbprint),
        _ => false,
    }
}

/// Returns whether a command revokes existing permissions or frees space, and may therefore use the reserved disk space.
#[must_use]
pub fn revokes(registry: &Registry, author: Option<&Thumbprint>, command: &ClusterCommand) -> bool {
    use cluster_command::Command as C;
    let database = |name: &str| registry.database(&DatabaseName::parse(name).ok()?);
    let certificate = |bytes: &[u8]| registry.certificate(&Thumbprint::from_bytes(bytes).ok()?);
    // Commands that are not listed here fall back to `Command::revokes`.
    #[allow(clippy::wildcard_enum_match_arm)]
    match &command.command {
        Some(C::EndSession(end)) => author
            .and_then(|author| registry.second_factor(author))
            .is_some_and(|record| second_factor::is_session_of(record, end)),
        Some(C::RemoveSecondFactor(remove)) => factor(registry, &remove.thumbprint).is_some(),
        // Administrators must still be able to log in. Wrong codes must still be counted; otherwise an attacker could
        // guess without limit.
        Some(C::OpenSession(open)) => factor(registry, &open.thumbprint).is_some(),
        Some(C::NoteWrongCode(note)) => factor(registry, &note.thumbprint).is_some(),
        Some(C::SetCertificateState(set)) => {
            set.disabled && certificate(&set.thumbprint).is_some_and(|it| !it.disabled)
        }
        Some(C::DeleteCertificate(delete)) => certificate(&delete.thumbprint).is_some(),
        Some(C::SetDatabaseState(set)) => {
            !set.enabled && database(&set.name).is_some_and(|it| it.enabled)
        }
        Some(C::DeleteDatabase(delete)) => database(&delete.name).is_some(),
        Some(C::DestroyDeletedDatabase(destroy)) => registry.kept_database(destroy.id).is_ok(),
        Some(C::PutConnectionString(_) | C::PutTask(_)) => false,
        Some(C::DeleteTask(delete)) => registry.task(delete.database_id, &delete.name).is_some(),
        Some(C::SetTaskState(set)) => {
            set.action() == TaskAction::Disable
                && registry.task(set.database_id, &set.name).is_some_and(|it| !it.disabled)
        }
        Some(C::CancelRestore(cancel)) => {
            registry.restore(cancel.id).is_some_and(|it| it.is_active())
        }
        Some(C::DeleteConnectionString(delete)) => {
            registry.connection_string(DatabaseId(delete.database_id), &delete.name).is_some()
        }
        // These records precede database commands that free space.
        Some(C::RecordAction(action)) => [
            DatabaseOperation::DeleteIndex.name(),
            DatabaseOperation::DeleteByQuery.name(),
            DatabaseOperation::DeleteRevisions.name(),
            DatabaseOperation::KillOperation.name(),
            ServerOperation::CompactDatabase.name(),
        ]
        .contains(&action.operation.as_str()),
        Some(C::RemoveNode(remove)) => registry.node(NodeId(remove.node_id)).is_some(),
        // A renewal does not count as a revocation: it adds permissions, and any holder of a registered key can trigger
        // one.
        Some(C::RenewCertificate(_)) => false,
        _ => takes_rights_away(registry, command),
    }
}

/// Returns whether the author is a member, or has at least Operator clearance. For log-ins and wrong codes, the holder
/// of the certificate counts as the author.
#[must_use]
pub fn is_administrative(
    registry: &Registry,
    author: Option<&Thumbprint>,
    command: &ClusterCommand,
) -> bool {
    use cluster_command::Command as C;
    // A node proposes these commands on behalf of the certificate holder.
    #[allow(clippy::wildcard_enum_match_arm)]
    let who = match &command.command {
        Some(C::OpenSession(open)) => Thumbprint::from_bytes(&open.thumbprint).ok(),
        Some(C::NoteWrongCode(note)) => Thumbprint::from_bytes(&note.thumbprint).ok(),
        _ => author.copied(),
    };
    let who = who.and_then(|who| registry.identity(&who));
    who.is_some_and(|who| who.is_member() || who.clearance.covers(Clearance::Operator))
}

fn factor<'r>(registry: &'r Registry, thumbprint: &[u8]) -> Option<&'r SecondFactorRecord> {
    registry.second_factor(&Thumbprint::from_bytes(thumbprint).ok()?).map(|record| &**record)
}
