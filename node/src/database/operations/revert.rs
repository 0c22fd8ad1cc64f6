//! Returns documents to their state at a point in time.
//!
//! A step walks the IDs of documents and histories within `apply`, so concurrent writes cannot conflict with it.

use rookery_proto::log::v1::{
    DeleteDocument, DocumentRecord, DocumentWrite, HistoryRecord, Refusal, RevertDatabase,
    RevertDocument, VersionRecord, document_write::Operation,
};

use super::steps::Step;
use crate::{
    database::{
        check::{self, invalid},
        history,
        position::Position,
        records::{self, Prefix, Records},
        sizes,
    },
    limits,
    results::{Error, refusal},
};

/// The state of a document at the target time.
enum Past {
    Version(Position),
    Absent,
    /// The history does not reach back that far, or has a gap.
    Unknown,
}

pub(super) fn check(task: &RevertDatabase) -> Result<(), Refusal> {
    // A forgotten field must not delete every document.
    if task.to_unix_ms <= 0 {
        return Err(invalid("to_unix_ms", "the time to revert to is required"));
    }
    check::collection(&task.collection)
}

pub(super) fn check_time(task: &RevertDatabase, now: i64) -> Result<(), Refusal> {
    if task.to_unix_ms > now {
        return Err(invalid("to_unix_ms", "the time to revert to must not be in the future"));
    }
    Ok(())
}

pub(super) fn step(step: &mut Step<'_, '_, '_>, task: &RevertDatabase) -> Result<(), Error> {
    if step.record.cursor.is_empty() {
        step.progress.total =
            sizes::size(step.context.state.get(sizes::DOCUMENTS)?.as_deref())?.documents;
    }
    step.context.keeps_histories = true;
    let prefixes = [Prefix::Document, Prefix::History];
    let mut next_ids = Vec::new();
    for prefix in prefixes {
        next_ids.push(prefix.next_name(step.context.state, &step.record.cursor)?);
    }
    for _ in 0..limits::OPERATION_STEP_ITEMS_MAX {
        let Some(id) = next_ids.iter().flatten().min().cloned() else {
            step.finish();
            break;
        };
        if let Err(failure) = revert(step, task, &id)? {
            step.add_failure(&id, &failure);
        }
        for (prefix, next) in prefixes.into_iter().zip(&mut next_ids) {
            if next.as_ref() == Some(&id) {
                *next = prefix.next_name(step.context.state, &id)?;
            }
        }
        step.advance(id);
        if step.is_full() {
            break;
        }
    }
    Ok(())
}

fn revert(
    step: &mut Step<'_, '_, '_>,
    task: &RevertDatabase,
    id: &str,
) -> Result<Result<(), Refusal>, Error> {
    let state = &*step.context.state;
    let current: Option<DocumentRecord> = state.record(&records::document_key(id))?;
    step.spent_bytes += current.as_ref().map_or(0, |it| it.json.len());
    let head = history::head(state, id)?;
    let (collection, changed_unix_ms) = match &current {
        Some(document) => (&document.collection, document.modified_unix_ms),
        None => (&head.collection, head.deleted_unix_ms.unwrap_or_default()),
    };
    let is_selected = (task.collection.is_empty() || task.collection == *collection)
        && step.context.settings.revision_rule(collection).is_some();
    if !is_selected || changed_unix_ms <= task.to_unix_ms {
        return Ok(Ok(()));
    }
    let operation = match past(state, id, current.as_ref(), &head, task.to_unix_ms)? {
        Past::Version(position) => {
            Operation::Revert(RevertDocument { etag: step.context.etag(position) })
        }
        Past::Absent => Operation::Delete(DeleteDocument {}),
        Past::Unknown => {
            let why =
                "the version from that time is not in the history; the document was left unchanged";
            return Ok(Err(refusal("NOT_FOUND", why)));
        }
    };
    step.write(DocumentWrite { id: id.to_owned(), condition: None, operation: Some(operation) })
}

/// Finds the state at `time` of a document that has changed since.
fn past(
    state: &impl Records,
    id: &str,
    current: Option<&DocumentRecord>,
    head: &HistoryRecord,
    time: i64,
) -> Result<Past, Error> {
    let created = current.map(|document| document.created_unix_ms);
    let (newest, following) = entries_around(state, id, head, time)?;
    let creations = [created, following.and_then(|entry| entry.created_unix_ms)];
    let has_existed = creations.into_iter().flatten().any(|created| created <= time);
    Ok(match newest {
        Some(entry) if !entry.deleted && entry.replaced_unix_ms > time => {
            Past::Version(Position::from(&entry))
        }
        Some(entry) if entry.deleted && !has_existed => Past::Absent,
        Some(_) => Past::Unknown,
        None if has_existed => Past::Unknown,
        None if head.first_kept == 0 => Past::Absent,
        // Versions were trimmed. If the ID was in use before the current document, they may include the one needed.
        None => {
            let is_first_use = match created {
                Some(created) => entries_around(state, id, head, created - 1)?.0.is_none(),
                None => false,
            };
            if is_first_use { Past::Absent } else { Past::Unknown }
        }
    })
}

/// Finds the newest history entry that was written at or before `time` and the one after it, by binary search.
fn entries_around(
    state: &impl Records,
    id: &str,
    head: &HistoryRecord,
    time: i64,
) -> Result<(Option<VersionRecord>, Option<VersionRecord>), Error> {
    let (mut low, mut high) = (head.first_kept, head.next);
    let (mut newest, mut following) = (None, None);
    while low < high {
        let middle = low.midpoint(high);
        let entry = history::entry(state, id, middle)?;
        if entry.modified_unix_ms <= time {
            (low, newest) = (middle + 1, Some(entry));
        } else {
            (high, following) = (middle, Some(entry));
        }
    }
    Ok((newest, following))
}
