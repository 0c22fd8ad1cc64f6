//! Tells which commands free disk space, so that they are still accepted on a full disk.

use rookery_proto::log::v1::{
    DatabaseCommand, StartOperation, database_command::Command, document_write::Operation,
    start_operation::Task,
};
use rookery_state::{
    results::Error,
    storage::{Read, Space},
};

use super::{indexes, operations, records::Keyspace, settings::Settings};

/// How a command frees disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freeing {
    /// It may add data.
    No,
    /// It deletes data, which takes some space until the next compaction. Writers can send any number of these.
    Deletion,
    /// It writes next to nothing, and only administrators can send it.
    Maintenance,
}

/// Returns how a command frees disk space in this state.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn freeing(read: &dyn Read, space: Space, command: &DatabaseCommand) -> Result<Freeing, Error> {
    let state = Keyspace { read, space };
    let is_deletion = match &command.command {
        // Otherwise the index that filled the disk would fill it again.
        Some(Command::DeleteIndex(_)) => return Ok(Freeing::Maintenance),
        Some(Command::StartOperation(start)) => return Ok(of_operation(start)),
        Some(Command::StepOperation(step)) => {
            let start = operations::definition(read, space, step.id)?;
            return Ok(start.as_ref().map_or(Freeing::No, of_operation));
        }
        Some(
            Command::DeleteRevisions(_) | Command::DiscardUpload(_) | Command::CancelOperation(_),
        ) => true,
        Some(Command::RunDue(_)) => {
            !Settings::load(&state)?.0.has_index_work || indexes::is_removing(&state)?
        }
        Some(_) => false,
        None => {
            let deletes = command.writes.iter().all(|write| {
                matches!(
                    write.operation,
                    Some(
                        Operation::Delete(_)
                            | Operation::DeleteValue(_)
                            | Operation::DeleteAttachment(_)
                    )
                )
            });
            // A batch could copy more into histories than the reserve holds.
            deletes && (command.writes.len() == 1 || !Settings::load(&state)?.keeps_revisions())
        }
    };
    Ok(if is_deletion { Freeing::Deletion } else { Freeing::No })
}

fn of_operation(start: &StartOperation) -> Freeing {
    match &start.task {
        Some(Task::CompactDatabase(_)) => Freeing::Maintenance,
        Some(Task::ChangeByQuery(task)) if task.patch.is_none() => Freeing::Deletion,
        Some(_) | None => Freeing::No,
    }
}
