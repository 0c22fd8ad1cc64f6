//! Subscriptions: a query, a position in the change list, and the worker that may advance it.
//!
//! The query is only stored here. The node that serves the worker evaluates it, and renews the worker's hold. A hold
//! that is not renewed ends through the due list.
//!
//! **Invariant:** only the worker that opened the subscription last can acknowledge. This depends on the order of the
//! log, not on clocks.

use std::ops::ControlFlow;

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_base::names::Thumbprint;
use rookery_proto::{
    Reason,
    document::v1::ConsumeMode,
    log::v1::{
        AcknowledgeBatch, CreateSubscription, DatabaseOutcome, OpenSubscription, Refusal,
        RenewHold, SubscriptionCommand, SubscriptionRecord, UpdateSubscription,
        subscription_command::Action,
    },
    refusal::{refusal, refusal_at},
};
use rookery_state::results::{Error, Stop};
use uuid::Uuid;

use super::{
    check::{self, invalid, over_limit},
    commands::Command,
    context::Context,
    due,
    position::{Cursor, Position},
    records::{self, Prefix, Records as _},
};
use crate::limits;

impl Command for SubscriptionCommand {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(match self.action {
            Some(Action::Open(_) | Action::Acknowledge(_) | Action::Renew(_)) => {
                DatabaseOperation::ConsumeSubscription
            }
            Some(Action::Create(_) | Action::Update(_) | Action::Delete(_)) | None => {
                DatabaseOperation::ManageSubscription
            }
        })
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        match action(self)? {
            Action::Create(create) if create.from_start && !create.after.is_empty() => {
                Err(invalid("after", "a cursor cannot be combined with from_start"))
            }
            Action::Create(create) => {
                check_query(&create.query).and(check::etag("after", &create.after))
            }
            Action::Update(update) => update.query.as_deref().map_or(Ok(()), check_query),
            Action::Delete(_) => Ok(()),
            Action::Open(open) => {
                ConsumeMode::try_from(open.mode)
                    .map_err(|_| invalid("mode", "this mode is not supported"))?;
                check::name(
                    "node",
                    "node name",
                    &open.node,
                    limits::SUBSCRIPTION_WORKER_BYTES_MAX,
                )?;
                check_worker(&open.worker)
            }
            Action::Acknowledge(batch) => {
                check_worker(&batch.worker).and(check::etag("acknowledge", &batch.cursor))
            }
            Action::Renew(renewal) => {
                check_worker(&renewal.worker).and(check::etag("scan_cursor", &renewal.scan_cursor))
            }
        }
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let old: Option<SubscriptionRecord> = context.state.record(&key(&self.name))?;
        let held_until = old.as_ref().and_then(|record| record.held_until_unix_ms);
        let new = match (action(self)?, old) {
            (Action::Create(command), None) => Some(create(context, command)?),
            (Action::Create(_), Some(_)) => {
                let why = "a subscription with this name already exists; update it, or choose another name";
                return Err(refusal_at(Reason::AlreadyExists, "name", why).into());
            }
            (_, None) => return Err(not_found().into()),
            (Action::Delete(_), Some(_)) => None,
            (Action::Update(command), Some(old)) => Some(update(context, command, old)),
            (Action::Open(command), Some(old)) => Some(open(context, command, old)?),
            (Action::Acknowledge(command), Some(old)) => Some(acknowledge(context, command, old)?),
            (Action::Renew(command), Some(old)) => Some(renew(context, command, old)?),
        };
        store(context, &self.name, held_until, new.as_ref())?;
        Ok(DatabaseOutcome::default())
    }
}

fn create(
    context: &Context<'_, '_>,
    command: &CreateSubscription,
) -> Result<SubscriptionRecord, Stop> {
    let mut count = 0;
    context.state.each(&key(""), &[], |_, _| {
        count += 1;
        Ok(ControlFlow::Continue(()))
    })?;
    let max = limits::SUBSCRIPTIONS_MAX;
    if count >= max {
        let why = format!("a database cannot have more than {max} subscriptions; delete one first");
        return Err(over_limit("name", why).into());
    }
    let start = match command.after.as_str() {
        "" => Position::end_of(if command.from_start { 0 } else { context.index }).encode(),
        cursor => position(context, "after", cursor)?,
    };
    Ok(SubscriptionRecord {
        query: command.query.clone(),
        query_revision: context.index,
        acknowledged: start.clone(),
        scanned: start,
        ..SubscriptionRecord::default()
    })
}

fn update(
    context: &Context<'_, '_>,
    command: &UpdateSubscription,
    mut record: SubscriptionRecord,
) -> SubscriptionRecord {
    if let Some(query) = command.query.clone().filter(|query| *query != record.query) {
        (record.query, record.query_revision) = (query, context.index);
        // The new query may match documents that the old one has skipped.
        record.scanned.clone_from(&record.acknowledged);
    }
    record.disabled = command.disabled.unwrap_or(record.disabled);
    if record.disabled {
        (record.hold, record.held_until_unix_ms) = (0, None);
    }
    record
}

fn open(
    context: &Context<'_, '_>,
    command: &OpenSubscription,
    record: SubscriptionRecord,
) -> Result<SubscriptionRecord, Refusal> {
    if record.disabled {
        return Err(disabled());
    }
    if record.worker != command.worker {
        let is_held = record.held_until_unix_ms.is_some_and(|until| until > context.now);
        match command.mode() {
            ConsumeMode::Resume => return Err(taken()),
            ConsumeMode::Unspecified | ConsumeMode::Wait if is_held => {
                let why =
                    "another worker holds this subscription; wait for it to stop, or take over";
                return Err(refusal(Reason::SubscriptionInUse, why));
            }
            ConsumeMode::Unspecified | ConsumeMode::Wait | ConsumeMode::TakeOver => {}
        }
    }
    Ok(SubscriptionRecord {
        worker: command.worker.clone(),
        worker_node: command.node.clone(),
        hold: context.index,
        held_until_unix_ms: Some(context.now.saturating_add(limits::SUBSCRIPTION_HOLD_MS)),
        ..record
    })
}

fn acknowledge(
    context: &Context<'_, '_>,
    command: &AcknowledgeBatch,
    mut record: SubscriptionRecord,
) -> Result<SubscriptionRecord, Refusal> {
    if record.worker != command.worker {
        return Err(taken());
    }
    let acknowledged = position(context, "acknowledge", &command.cursor)?;
    if acknowledged < record.acknowledged {
        let why = "a later cursor has already been acknowledged; use the cursor of the last batch";
        return Err(invalid("acknowledge", why));
    }
    // A repeated acknowledgement changes nothing, so that it needs no log entry.
    if acknowledged == record.acknowledged {
        return Ok(record);
    }
    record.scanned = record.scanned.max(acknowledged.clone());
    Ok(SubscriptionRecord { acknowledged, acknowledged_unix_ms: context.now, ..record })
}

/// Extends or releases a hold. An expired hold can be extended as long as no other worker has opened the subscription.
fn renew(
    context: &Context<'_, '_>,
    command: &RenewHold,
    mut record: SubscriptionRecord,
) -> Result<SubscriptionRecord, Refusal> {
    if record.worker != command.worker {
        return Err(taken());
    }
    if record.disabled {
        return Err(disabled());
    }
    if record.hold != command.hold {
        let why = "this stream no longer holds the subscription; open a new one, and give each worker its own ID";
        return Err(refusal(Reason::SubscriptionInterrupted, why));
    }
    if command.query_revision == record.query_revision && !command.scan_cursor.is_empty() {
        let scanned = position(context, "scan_cursor", &command.scan_cursor)?;
        record.scanned = record.scanned.max(scanned);
    }
    if command.release {
        (record.hold, record.held_until_unix_ms) = (0, None);
    } else {
        record.held_until_unix_ms = Some(context.now.saturating_add(limits::SUBSCRIPTION_HOLD_MS));
    }
    Ok(record)
}

/// Ends a hold that was not renewed in time. Returns the size of the record.
pub(super) fn expire_hold(context: &mut Context<'_, '_>, name: &str) -> Result<usize, Error> {
    let mut record: SubscriptionRecord =
        context.state.record(&key(name))?.ok_or_else(|| records::missing("subscription"))?;
    let held_until = record.held_until_unix_ms.take();
    store(context, name, held_until, Some(&record))?;
    Ok(record.encoded_len())
}

/// Writes or deletes a subscription, and moves its due item from `held_until`.
fn store(
    context: &mut Context<'_, '_>,
    name: &str,
    held_until: Option<i64>,
    record: Option<&SubscriptionRecord>,
) -> Result<(), Error> {
    if let Some(record) = record {
        context.state.put(&key(name), record.encode_to_vec())?;
    } else {
        context.state.delete(&key(name))?;
    }
    let new = record.and_then(|record| record.held_until_unix_ms);
    due::Kind::Hold.reschedule(context.state, name, held_until, new)
}

/// Converts a cursor to an encoded position. Encoded positions compare in log order.
fn position(context: &Context<'_, '_>, field: &str, cursor: &str) -> Result<Vec<u8>, Refusal> {
    match Cursor::parse(context.state.database(), cursor) {
        Some(cursor) if cursor.after.index < context.index => Ok(cursor.after.encode()),
        Some(_) => Err(invalid(field, "the cursor is ahead of the database's log")),
        None => Err(invalid(field, "the cursor is malformed or belongs to a different database")),
    }
}

pub(super) fn key(name: &str) -> Vec<u8> {
    Prefix::Subscription.key(name)
}

fn action(command: &SubscriptionCommand) -> Result<&Action, Refusal> {
    command.action.as_ref().ok_or_else(|| invalid("action", "the action is missing"))
}

pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    check::name("name", "name", name, limits::SUBSCRIPTION_NAME_BYTES_MAX)?;
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Err(invalid(
            "name",
            "the name may contain only ASCII letters, digits, `-`, `_` and `.`",
        ));
    }
    Ok(())
}

fn check_query(query: &str) -> Result<(), Refusal> {
    let max = limits::SUBSCRIPTION_QUERY_BYTES_MAX;
    if query.len() > max {
        return Err(over_limit("query", format!("the query must not be longer than {max} bytes")));
    }
    Ok(())
}

/// Returns the worker ID to use in commands. It includes the primary certificate, because every reader can list UUIDs.
#[must_use]
pub fn worker_id(uuid: Uuid, owner: Option<Thumbprint>) -> String {
    owner.map_or_else(|| uuid.to_string(), |owner| format!("{uuid}.{owner}"))
}

/// Returns the part of a worker ID that the client chose.
#[must_use]
pub fn worker_uuid(id: &str) -> &str {
    id.split_once('.').map_or(id, |(uuid, _)| uuid)
}

fn check_worker(worker: &str) -> Result<(), Refusal> {
    check::name("worker", "worker ID", worker, limits::SUBSCRIPTION_WORKER_BYTES_MAX)
}

pub(super) fn not_found() -> Refusal {
    refusal(Reason::NotFound, "no subscription with this name exists in the database")
}

/// Returns the error for a worker that has been replaced.
#[must_use]
pub fn taken() -> Refusal {
    let why =
        "another worker has taken over this subscription and receives the unacknowledged documents";
    refusal(Reason::SubscriptionTaken, why)
}

/// Returns the error for a worker of a disabled subscription.
#[must_use]
pub fn disabled() -> Refusal {
    refusal(Reason::SubscriptionDisabled, "this subscription is disabled; enable it to continue")
}
