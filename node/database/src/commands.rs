//! The commands of a database group. Each one is implemented in the module for its feature.

use rookery_authz::DatabaseOperation;
use rookery_proto::log::v1::{DatabaseCommand, DatabaseOutcome, Refusal, database_command};
use rookery_state::results::{FIRST_COMMAND_VERSION, Stop};

use super::context::Context;

pub(super) trait Command {
    /// Returns the operation to authorize, or `None` if only the leader may propose the command.
    fn operation(&self) -> Option<DatabaseOperation>;

    /// Returns the command version that introduced the command.
    fn since(&self) -> u32 {
        FIRST_COMMAND_VERSION
    }

    /// Returns the cost of receiving and validating the command, which may be invalid. Commands that are always small
    /// need no price.
    fn input_cost(&self) -> usize {
        0
    }

    /// Validates the fields without reading the state.
    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    /// Changes the state. If it returns a refusal, the caller rolls back the changes.
    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop>;
}

pub(super) fn typed(command: &DatabaseCommand) -> &dyn Command {
    use database_command::Command as Kind;
    match &command.command {
        None => &command.writes,
        Some(Kind::RunDue(command)) => command,
        Some(Kind::ReserveIdentifiers(command)) => command,
        Some(Kind::DeleteRevisions(command)) => command,
        Some(Kind::SetRevisionRules(command)) => command,
        Some(Kind::SetExpiration(command)) => command,
        Some(Kind::SetTombstoneRetention(command)) => command,
        Some(Kind::PutIndex(command)) => command,
        Some(Kind::DeleteIndex(command)) => command,
        Some(Kind::SetIndexState(command)) => command,
        Some(Kind::ResetIndex(command)) => command,
        Some(Kind::MergeDocuments(command)) => command,
        Some(Kind::AcceptSource(command)) => command,
        Some(Kind::ResolveConflict(command)) => command,
        Some(Kind::SetConflictRules(command)) => command,
        Some(Kind::StartOperation(command)) => command,
        Some(Kind::StepOperation(command)) => command,
        Some(Kind::ReportOperation(command)) => command,
        Some(Kind::CancelOperation(command)) => command,
        Some(Kind::Subscription(command)) => command,
        Some(Kind::StoreChunk(command)) => command,
        Some(Kind::DiscardUpload(command)) => command,
        Some(Kind::BulkBatch(command)) => command,
        Some(Kind::ImportBatch(command)) => command,
        Some(Kind::RestoreBatch(command)) => command,
        Some(Kind::ReportFailedDocuments(command)) => command,
    }
}
