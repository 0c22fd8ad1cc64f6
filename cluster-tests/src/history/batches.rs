//! Checks that batches are atomic: listing a group shows either all writes of a batch or none.
//!
//! There are two checks. The first one trusts the server's revisions: a list reads all documents at one log position,
//! so each document must be in the state that it had at the highest revision in the list. The second one uses only
//! values and times. The list is inconsistent if it shows one document as written by a batch, and another document from
//! the same batch in an older state.
//!
//! Other checkers verify that single documents are linearizable. All writes of a batch have the same log position, and
//! a list reads all documents at one log position. Together, this makes batches serializable in the order of the log.

use std::collections::BTreeMap;

use super::{
    judge::{VIOLATIONS_MAX, Violation},
    operation::{Change, Key, Kind, Moment, Observation, Operation, Outcome, Revision, Value},
    recorder::History,
    timeline::{Step, Timeline},
    witness::Log,
};

/// Name of this check.
pub const NAME: &str = "batches";

/// A document of a group, with its writes in log order.
struct Member<'a> {
    key: Key,
    log: Log<'a>,
}

/// Checks every listing of every group.
#[must_use]
pub fn check(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut lists = vec![Vec::new(); history.groups.len()];
    for operation in &history.operations {
        if let Kind::List(group) = operation.kind
            && let Some(lists) = lists.get_mut(group.0 as usize)
        {
            lists.push(operation);
        }
    }
    let requests = requests(history);
    for (group, lists) in history.groups.iter().zip(&lists) {
        // Skip documents whose writes cannot be ordered. The witness check reports those.
        let members: Vec<_> = group
            .iter()
            .filter_map(|key| {
                let steps = timeline.keys.get(key.0 as usize)?;
                Some(Member { key: *key, log: Log::new(steps).ok()? })
            })
            .collect();
        if members.len() < group.len() {
            continue;
        }
        for list in lists {
            let Outcome::Listed { seen, .. } = &list.outcome else { continue };
            let fractured = by_revisions(history, &members, list, seen)
                .or_else(|| by_times(history, &requests, group, list, seen));
            violations.extend(fractured);
            if violations.len() >= VIOLATIONS_MAX {
                return violations;
            }
        }
    }
    violations
}

/// Checks that each document is in the state that it had at the highest revision in the list.
fn by_revisions(
    history: &History,
    members: &[Member<'_>],
    list: &Operation,
    seen: &[Option<Observation>],
) -> Option<Violation> {
    let cut = seen.iter().flatten().map(|seen| seen.revision).max()?;
    for (member, seen) in members.iter().zip(seen) {
        let stood = member.log.at(cut);
        let expected = stood.filter(|(_, placed)| placed.state.is_some()).map(|(at, _)| at);
        let shown = seen.map(|seen| seen.revision);
        let may_be_gone = shown.is_none() && member.log.may_be_deleted(list.ret);
        if expected != shown && !may_be_gone {
            let what = format!(
                "the list shows revision {} of the group, but this document is {} instead of {}",
                cut.0,
                name(shown),
                name(expected)
            );
            let writer: Vec<&Step> = stood.iter().map(|(_, placed)| placed.step).collect();
            let mut operations = Step::show(history, &writer);
            operations.push(list.clone());
            return Some(Violation::at(NAME, history, member.key, what, operations));
        }
    }
    None
}

fn name(revision: Option<Revision>) -> String {
    revision.map_or("nothing".to_owned(), |revision| revision.0.to_string())
}

/// Returns a map from each value to the operation that wrote it.
fn requests(history: &History) -> BTreeMap<Value, &Operation> {
    let originals = history.operations.iter().filter(|operation| !operation.repeated);
    let values = originals.flat_map(|operation| {
        operation.writes().iter().filter_map(move |write| match write.change {
            Change::Put(value) => Some((value, operation)),
            Change::Delete => None,
        })
    });
    values.collect()
}

/// Checks pairs of documents in the list by values and times only. The list is inconsistent if a batch wrote both A and
/// B, and A shows the batch's value while B still shows a write that completed before the batch started.
fn by_times(
    history: &History,
    requests: &BTreeMap<Value, &Operation>,
    group: &[Key],
    list: &Operation,
    seen: &[Option<Observation>],
) -> Option<Violation> {
    let writers: Vec<Option<&Operation>> =
        seen.iter().map(|seen| requests.get(&(*seen)?.value).copied()).collect();
    for newer in writers.iter().flatten().filter(|writer| writer.writes().len() > 1) {
        for ((key, older), seen) in group.iter().zip(&writers).zip(seen) {
            let wrote = newer.writes().iter().find(|write| write.key == *key);
            let Some(wrote) = wrote.filter(|write| write.change.state() != seen.map(|s| s.value))
            else {
                continue;
            };
            // A missing document proves nothing: it may have been deleted after the batch.
            let ended = match (older, seen) {
                (Some(older), _) => older.ret,
                (None, _) => Moment::NEVER,
            };
            if ended < newer.call {
                let what = format!(
                    "the list shows a partial batch: this document should be {:?}",
                    wrote.change
                );
                let operations = older.iter().copied().chain([*newer, list]).cloned().collect();
                return Some(Violation::at(NAME, history, *key, what, operations));
            }
        }
    }
    None
}
