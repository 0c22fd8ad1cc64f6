//! Returns documents to their state at a point in time.
//!
//! A step walks the IDs of documents and histories within `apply`, so concurrent writes cannot conflict with it.

use rookery_proto::{
    Reason,
    log::v1::{
        DeleteDocument, DocumentRecord, DocumentWrite, HistoryRecord, Refusal, RevertDatabase,
        RevertDocument, VersionRecord, document_write::Operation,
    },
    refusal::refusal,
};
use rookery_state::results::Error;

use super::steps::Step;
use crate::{
    check::{self, invalid},
    context::Context,
    documents, history, limits,
    position::Position,
    records::{self, Prefix, Records},
    sizes,
};

/// The state of a document at the target time.
enum Past {
    Version(Position),
    /// The document did not exist, or its version has expired since.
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
    let head = history::head(state, id)?;
    let (collection, changed_unix_ms) = match &current {
        Some(document) => (&document.collection, history::stored_unix_ms(document)),
        None => (&head.collection, head.deleted_unix_ms.unwrap_or_default()),
    };
    if changed_unix_ms <= task.to_unix_ms {
        return Ok(Ok(()));
    }
    let has_rule = |collection: &str| step.context.settings.revision_rule(collection).is_some();
    let is_selected = |collection: &str| {
        (task.collection.is_empty() || task.collection == collection) && has_rule(collection)
    };
    // A writer must not be able to hide a change by moving the document to another collection.
    let (newest, following) = entries_around(state, id, &head, task.to_unix_ms)?;
    let version = newest.filter(|it| !it.deleted && it.replaced_unix_ms > task.to_unix_ms);
    let oldest = version.as_ref().or(following.as_ref());
    if !is_selected(collection) && !oldest.is_some_and(|it| is_selected(&it.collection)) {
        return Ok(Ok(()));
    }
    if current.is_some() && !has_rule(collection) {
        let why = "the document was moved to a collection without revisions, so a revert would lose its current \
                   version; it was left unchanged. Revert this document on its own";
        return Ok(Err(refusal(Reason::Concurrency, why)));
    }
    let operation = match past(step.context, current.as_ref(), version, following, task.to_unix_ms)
    {
        Past::Version(position) => {
            Operation::Revert(RevertDocument { etag: step.context.etag(position) })
        }
        Past::Absent => Operation::Delete(DeleteDocument {}),
        Past::Unknown => {
            let why =
                "the version from that time is not in the history; the document was left unchanged";
            return Ok(Err(refusal(Reason::NotFound, why)));
        }
    };
    step.write(DocumentWrite { id: id.to_owned(), condition: None, operation: Some(operation) })
}

/// Returns the state at `time` of a document that has changed since. `version` is the one that was current then, and
/// `following` is the first history entry after that time.
fn past(
    context: &Context<'_, '_>,
    current: Option<&DocumentRecord>,
    version: Option<VersionRecord>,
    following: Option<VersionRecord>,
    time: i64,
) -> Past {
    if let Some(version) = version {
        let has_expired = documents::has_expired(context, version.expires_unix_ms);
        return if has_expired { Past::Absent } else { Past::Version(Position::from(&version)) };
    }
    // A missing record proves nothing. The document was absent only if a later version says so.
    let gaps = [
        current.map(|it| (it.absent_since_unix_ms, it.created_unix_ms)),
        following.map(|it| (it.absent_since_unix_ms, it.created_unix_ms)),
    ];
    let mut gaps = gaps.into_iter().flatten();
    let was_absent = gaps.any(|(from, to)| from.is_some_and(|from| (from..to).contains(&time)));
    if was_absent { Past::Absent } else { Past::Unknown }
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
        if entry.stored_unix_ms <= time {
            (low, newest) = (middle + 1, Some(entry));
        } else {
            (high, following) = (middle, Some(entry));
        }
    }
    Ok((newest, following))
}
