//! The state machine of a database group: it stores documents, identically on every replica.
//!
//! A command is either a batch of writes (`writes`) or one of the other `commands`. It is applied atomically: if it is
//! refused, its changes are rolled back, and only its result is stored ([`rookery_state::results`]). Every stored document is one
//! valid JSON object, kept byte for byte ([`rookery_json`]).
//!
//! Every change to a document goes through `documents`, which updates everything that depends on it: `sizes`, the list
//! of `changes`, the `history`, the `due` list and the [`indexes`]. Reads ([`requests`]) use a view of the store and
//! never change it.
//!
//! **Invariant:** apply is deterministic. It uses no clock, randomness, environment or registry: the entry contains the
//! time, and the node that proposed the command has authorized it.
//!
//! **Invariant:** the work of an entry is bounded (`cost`), and a stored document can always be deleted.
//!
//! **Invariant:** the rules in [`check()`] are part of the log format. Entries outlive builds, so the rules and limits
//! that `apply` enforces may change only with a new `Command` version.

#![forbid(unsafe_code)]

mod attachments;
pub mod backup;
mod bulk;
mod changes;
mod check;
mod commands;
mod conflicts;
mod contents;
mod context;
mod cost;
mod counters;
mod documents;
mod due;
mod failed_documents;
mod freeing;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod gaps;
mod history;
mod identifiers;
mod import;
pub mod indexes;
pub mod limits;
pub mod operations;
pub mod page_token;
mod position;
mod read;
mod records;
pub mod requests;
mod restore;
pub mod sample_data;
mod settings;
mod sizes;
pub mod statistics;
mod stored_document;
pub mod subscriptions;
mod values;
mod writes;

use rookery_proto::log::v1::{
    Applied, Command, DatabaseCommand, DatabaseOutcome, Refusal, applied, command, database_command,
};

pub(crate) use attachments::attachments_bytes;
pub use attachments::check_attachment_size;
pub use conflicts::{LatestChange, latest_change, source_id};
pub use contents::Contents;
pub use due::next_due;
pub use freeing::{Freeing, freeing};
pub use gaps::record_gap;
pub use read::{Collections, ListQuery, Page, collections, get, list, size, size_of_collection};
pub(crate) use records::after_prefix;
#[cfg(any(test, feature = "testing"))]
pub(crate) use records::collection_key;
pub use records::{collection_prefix, collection_size_key, document_key};
use rookery_authz::{Access, DatabaseOperation};
use rookery_base::names::Timestamp;
pub use rookery_state::results::Error;
use rookery_state::{
    results::{self, Author, Entry, Stop},
    storage::{Overlay, Read, Space, StateHash},
};
pub use settings::amplifies_puts;
#[cfg(any(test, feature = "testing"))]
pub(crate) use sizes::deletions_are_counted;

pub use sizes::{Size, state_bytes};
pub use stored_document::StoredDocument;

use self::{commands::typed, context::Context};

/// Returns the operation that the command's author must be authorized to perform. `None` means that only the leader of
/// the group may propose the command.
#[must_use]
pub fn operation(command: &DatabaseCommand) -> Option<DatabaseOperation> {
    typed(command).operation()
}

/// Returns the command version that all members must support before a command is proposed.
#[must_use]
pub fn since(command: &DatabaseCommand) -> u32 {
    typed(command).since()
}

/// Validates a command before it is proposed. `apply` checks the same rules again.
///
/// An empty batch or a write without an operation is refused here, but stops the node in `apply`: in the log, it can only
/// be something from a newer build that this build cannot decode.
///
/// # Errors
/// `INVALID_ARGUMENT` if a field is invalid, or `LIMIT_EXCEEDED` if it exceeds a limit. The refusal includes the field
/// path.
pub fn check(command: &DatabaseCommand) -> Result<(), Refusal> {
    validate(command).map(drop)
}

/// Like [`check()`], but returns the cost of the validation.
fn validate(command: &DatabaseCommand) -> Result<usize, Refusal> {
    if command.command.is_some() && !command.writes.is_empty() {
        return Err(check::invalid("writes", "writes cannot be combined with another command"));
    }
    let input_cost = typed(command).input_cost();
    if input_cost > limits::INPUT_COST_MAX {
        return Err(cost::exceeded());
    }
    typed(command).check().map(|()| input_cost)
}

/// Applies the entry at `index` to the state of its database.
///
/// # Errors
/// Returns an [`Error`] only if the failure is fatal. A refused command is reported in the outcome instead.
pub fn apply(index: u64, command: &Command, state: &mut Overlay<'_>) -> Result<Applied, Error> {
    let Some(command::Command::Database(body)) = &command.command else {
        return Err(Error::UnknownCommand { index, what: "database command" });
    };
    // `check` keeps empty batches out of the log, so this is a command that only a newer build can decode.
    if body.command.is_none() && body.writes.is_empty() {
        return Err(Error::UnknownCommand { index, what: "database command" });
    }
    for write in &body.writes {
        writes::known(index, write)?;
    }
    // A writer who keeps the results at their limit must not lock out the Admin.
    let is_administrative = operation(body).is_some_and(|it| it.required() == Access::Admin);
    let results_bytes_max = results::bytes_max(command.size_bytes_max)
        .saturating_mul(if is_administrative { 2 } else { 1 });
    results::once(
        index,
        command,
        state,
        command.registry_revision,
        results_bytes_max,
        |entry, state| {
            bulk::check_order(state, command, body)?;
            let input_cost = validate(body)?;
            // This replaces the caller's savepoint for panic recovery. So far, the entry has at most evicted old results.
            state.mark();
            let outcome = run(entry, body, input_cost, command.size_bytes_max, state);
            if outcome.is_err() {
                state.undo();
            } else {
                due::raise_floors(state, index)?;
            }
            Ok((applied::Outcome::Database(outcome?), command.registry_revision))
        },
    )
}

/// Returns the outcome of a valid command if it would change nothing as the entry at `index`. Writes nothing.
///
/// # Errors
/// Fails if a record cannot be read.
pub fn idle_outcome(
    read: &dyn Read,
    space: Space,
    index: u64,
    at: Timestamp,
    command: &DatabaseCommand,
) -> Result<Option<applied::Outcome>, Error> {
    let entry = Entry { index, at, author: Author::Node(""), version: results::COMMAND_VERSION };
    let mut state = Overlay::new(read, space, StateHash::default());
    match run(&entry, command, 0, 0, &mut state) {
        Ok(_) if state.hash() != StateHash::default() => Ok(None),
        Ok(outcome) => Ok(Some(applied::Outcome::Database(outcome))),
        Err(Stop::Refused(refusal)) => Ok(Some(applied::Outcome::Refusal(refusal))),
        Err(Stop::Failed(error)) => Err(error),
    }
}

fn run(
    entry: &Entry<'_>,
    command: &DatabaseCommand,
    input_cost: usize,
    size_bytes_max: u64,
    state: &mut Overlay<'_>,
) -> Result<DatabaseOutcome, Stop> {
    let mut context = Context::new(entry, state)?;
    context.size_bytes_max = size_bytes_max;
    context.count(input_cost);
    let outcome = typed(command).apply(&mut context)?;
    // An index build stops itself at the size limit. Refusing its entry would block all due items.
    let is_exempt = matches!(command.command, Some(database_command::Command::RunDue(_)));
    let sizes = std::mem::take(&mut context.sizes);
    let new_deletions = sizes.deletions;
    sizes.write(context.state, if is_exempt { 0 } else { size_bytes_max })?;
    // The steps of an operation have written their sizes themselves.
    if new_deletions > 0
        || matches!(command.command, Some(database_command::Command::StepOperation(_)))
    {
        due::prune_excess(&mut context, new_deletions)?;
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests;
