//! The trait that every cluster group command implements.

use rookery_authz::{DatabaseOperation, ServerOperation};
use rookery_base::names::DatabaseId;
use rookery_proto::log::v1::{ClusterCommand, Refusal, cluster_command};
use rookery_state::results::FIRST_COMMAND_VERSION;

use super::{ApplyContext, Outcome, Registry};

/// The kind of author that a command requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Authority {
    /// A registered certificate that may perform the command's operation.
    Clearance,
    /// A registered certificate that may perform this operation on this database. [`Command::operation`] is not used.
    Database(DatabaseOperation, DatabaseId),
    /// A node with a valid join token.
    Token,
    /// The node that forms or recovers the cluster.
    Setup,
}

/// The kind of audit record that an applied command produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trace {
    /// An administrative record, which refusals and denials cannot displace from the log.
    Administrative,
    /// A routine record, for commands that clients can cause in large numbers.
    Routine,
    /// No audit record. Used for commands that write to the audit log themselves, record certificate usage or expiry
    /// notices, or reseal an existing secret.
    None,
}

/// A cluster group command.
pub(super) trait Command {
    /// Returns the operation that the author must be allowed to perform. For certificate commands this is only a
    /// minimum: `certificates_rules` also checks the target.
    fn operation(&self) -> ServerOperation;

    /// Returns the kind of author that the command requires.
    fn authority(&self) -> Authority {
        Authority::Clearance
    }

    /// Returns the command version that introduced the command (see [`super::versions`]).
    fn since(&self) -> u32 {
        FIRST_COMMAND_VERSION
    }

    /// Validates the fields without the registry. These rules are part of the log format.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a field is invalid, or `LIMIT_EXCEEDED` if it exceeds a limit. The refusal includes the
    /// field path.
    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    /// Returns whether the command may revoke permissions. If so, the response is delayed until no node uses an older
    /// registry. `true` is always safe. `before` may be older than the registry at the command's log position.
    fn revokes(&self, _before: &Registry) -> bool {
        true
    }

    /// Returns the kind of audit record that the command produces.
    fn trace(&self) -> Trace {
        Trace::Administrative
    }

    /// Applies the command. All checks come before the first write, because a refusal must not change the state.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome;
}

macro_rules! typed {
    ($($variant:ident $message:ident;)*) => {
        /// Extracts the command from its envelope. Returns `None` if this build does not recognize it.
        pub(super) fn typed(command: &ClusterCommand) -> Option<&dyn Command> {
            use cluster_command::Command as C;
            Some(match command.command.as_ref()? {
                $(C::$variant(command) => command,)*
            })
        }
    };
}

rookery_proto::cluster_commands!(typed);
