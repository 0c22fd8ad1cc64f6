//! Fuzzes JSON validation, database commands, record keys and page tokens.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

mod attachments;
mod conflicts;
pub mod indexes;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use rookery_base::{
    fuzzing::{Input, push_piece},
    names::{CollectionName, DatabaseId, DocumentId, Thumbprint},
};
use rookery_proto::{
    database::v1::{CollectionLife, ExpirationSettings},
    document::v1::{
        AddToCounter, CheckWrite, DeleteValue, Document, Patch, Position, PutValue,
        ReadChangesRequest, RevisionRule, patch::Change,
    },
    log::v1::{
        Applied, Command, DatabaseCommand, DeleteDocument, DeleteRevisions, DocumentResult,
        DocumentWrite, PutDocument, ReserveIdentifiers, RevertDocument, RunDue, SetExpiration,
        SetRevisionRules, SetTombstoneRetention, applied, command,
        database_command::Command as Kind,
        document_write::{Condition, Operation},
    },
};
use rookery_state::{
    fuzzing::{Replica, stops},
    results::Error,
    storage::StateHash,
};

use crate::{
    ListQuery, Size, limits,
    requests::{ReadRequest as _, Reader, View},
};

const GROUP: u64 = 7;
const NOW: i64 = 1_750_000_000_000;
/// One-byte document IDs are mapped to these, so that generated commands often hit the same documents.
const IDS: [&str; 4] = ["a", "ab", "b", "é"];

// ---- documents ----

/// Checks that an accepted document is one JSON object, and that an independent parser accepts it too.
pub fn document(bytes: &[u8]) -> bool {
    let theirs = serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(bytes);
    match rookery_json::validate(bytes) {
        Ok(()) => {
            assert!(bytes.len() <= limits::DOCUMENT_BYTES_MAX);
            let object = theirs.expect("only we accept it");
            assert!(
                depth(&serde_json::Value::Object(object))
                    <= rookery_json::limits::DOCUMENT_DEPTH_MAX
            );
            true
        }
        Err(error) => {
            assert!(error.offset <= bytes.len(), "an offset outside of the document");
            assert!(error.to_string().len() < 1_000, "the error message is too long");
            assert_eq!(
                rookery_json::validate(bytes),
                Err(error),
                "validation is not deterministic"
            );
            false
        }
    }
}

fn depth(value: &serde_json::Value) -> usize {
    use serde_json::Value;
    let deepest = |values: &mut dyn Iterator<Item = &Value>| values.map(depth).max().unwrap_or(0);
    match value {
        Value::Array(values) => 1 + deepest(&mut values.iter()),
        Value::Object(members) => 1 + deepest(&mut members.values()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

pub fn document_seeds() -> Vec<Vec<u8>> {
    [
        r#"{"name":"Ada","born":1815,"tags":["a","b"],"x":{"y":[null,true,false,-1.5e-3]}}"#,
        r#"{"":"\u00e9\ud83d\ude00\n","a":{"a":{"a":1}},"b":[]}"#,
        r#"{"a":12345678901234567890123,"b":-0}"#,
        "{}",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

// ---- commands ----

/// Checks database log entries: replicas agree, a refusal changes nothing, and the stored documents match the replies.
pub fn commands(bytes: &[u8]) -> bool {
    let (replies, _) = replies(bytes);
    let mut outcomes = replies.iter().map(|applied| applied.outcome.as_ref());
    outcomes.any(|outcome| matches!(outcome, Some(applied::Outcome::Database(_))))
}

/// Returns the replies to the entries, and the hash of the resulting state.
pub fn replies(bytes: &[u8]) -> (Vec<Applied>, StateHash) {
    let mut input = Input::new(bytes);
    let mut step_by_step = Replica::new(GROUP);
    let mut entries = Vec::new();
    while !input.is_empty() && entries.len() < 16 {
        let raw = input.byte();
        let Some(command) = entry(raw, input.piece(), entries.len()) else { continue };
        assert_eq!(Command::decode(command.encode_to_vec().as_slice()).as_ref(), Ok(&command));
        let index = entries.len() as u64 + 1;
        let before = step_by_step.clone();
        match step_by_step.batch(|state| crate::apply(index, &command, state)) {
            Ok(applied) => {
                check_applied(index, &command, &applied, &before, &step_by_step);
                entries.push((command, applied));
            }
            Err(error) => {
                assert!(stops(&error), "a command stops the node: {error}");
                break;
            }
        }
    }
    step_by_step.check();
    check_reads(&step_by_step, entries.len() as u64);
    check_due_list_drains(step_by_step.clone(), entries.len());
    let mut at_once = Replica::new(GROUP);
    let replies = at_once.batch(|state| {
        let commands = (1..).zip(&entries);
        commands.map(|(index, (command, _))| crate::apply(index, command, state)).collect()
    });
    let replies: Vec<_> = replies.map_err(|error: Error| error.to_string()).unwrap();
    assert!(replies.iter().eq(entries.iter().map(|(_, applied)| applied)), "replies differ");
    assert_eq!(at_once.hash, step_by_step.hash, "replicas differ");
    (entries.into_iter().map(|(_, applied)| applied).collect(), step_by_step.hash)
}

/// Builds one entry from a command, or from the bytes of a whole log entry.
fn entry(raw: u8, bytes: &[u8], place: usize) -> Option<Command> {
    if raw == u8::MAX {
        return Command::decode(bytes).ok();
    }
    let mut batch = DatabaseCommand::decode(bytes).ok()?;
    for write in &mut batch.writes {
        if let [one] = write.id.as_bytes() {
            write.id = IDS[usize::from(*one) % IDS.len()].to_owned();
        }
    }
    let request = [u8::try_from(place).unwrap_or_default() & !(raw >> 7); 16];
    Some(Command {
        version: 1,
        request_id: request.to_vec(),
        author: vec![raw & 1; 32],
        at_unix_ms: NOW + i64::from(raw) * 3_600_000,
        registry_revision: 5,
        command: Some(command::Command::Database(batch)),
        ..Command::default()
    })
}

fn check_applied(
    index: u64,
    command: &Command,
    applied: &Applied,
    before: &Replica,
    after: &Replica,
) {
    let Some(command::Command::Database(body)) = &command.command else {
        panic!("a command of another group was applied")
    };
    let data = |replica: &Replica| {
        let mut records = replica.memory.records(replica.space);
        records.retain(|key, _| key.first().is_some_and(|kind| *kind < 0x70));
        records
    };
    assert!(crate::deletions_are_counted(&data(after)), "the number of deletions is wrong");
    match applied.outcome.as_ref().expect("an outcome") {
        applied::Outcome::Refusal(refusal) => {
            assert_eq!(data(before), data(after), "a refusal changed something");
            assert!(!refusal.reason.is_empty() && refusal.message.len() < 4_096);
            // These are envelope fields, cursors, or the etag of a revert, which is invalid if it names a deletion.
            // Merged versions are also compared with the index and the time of the entry.
            let needs_entry = [
                "request_id",
                "author",
                "to_unix_ms",
                "after",
                "acknowledge",
                "scan_cursor",
                ".etag",
                ".vector",
                ".modified_unix_ms",
            ]
            .iter()
            .any(|it| refusal.field.ends_with(it));
            if refusal.reason == "INVALID_ARGUMENT" && !needs_entry {
                assert_eq!(crate::check(body).as_ref(), Err(refusal), "refused only when applied");
            }
        }
        applied::Outcome::Database(_) if applied.index != index => {
            assert_eq!(data(before), data(after), "a retry changed something");
        }
        applied::Outcome::Database(outcome) => {
            assert_eq!(crate::check(body), Ok(()), "an invalid command was applied");
            assert_eq!(outcome.results.len(), body.writes.len());
            for (write, result) in body.writes.iter().zip(&outcome.results) {
                check_result(write, result, before, after);
            }
        }
        applied::Outcome::Cluster(_) => panic!("an outcome of another group"),
    }
}

/// Checks that the stored document matches a write and its result.
fn check_result(write: &DocumentWrite, result: &DocumentResult, before: &Replica, after: &Replica) {
    let id = &result.id;
    match write.operation.as_ref().expect("an operation") {
        Operation::Put(put) => {
            let stored = get(after, id).expect("a put stores a document");
            assert_eq!((&stored.json, &stored.etag), (&put.json, &result.etag));
            assert!(put.collection.as_ref().is_none_or(|name| *name == stored.collection));
            assert!(*id == write.id || get(before, id).is_none(), "a generated ID was in use");
        }
        Operation::Patch(_)
        | Operation::Revert(_)
        | Operation::LinkAttachment(_)
        | Operation::DeleteAttachment(_)
        | Operation::PutWithAttachments(_) => {
            assert_eq!(get(after, id).expect("the document exists").etag, result.etag);
            assert_eq!(get(before, id) == get(after, id), result.unchanged);
        }
        Operation::Delete(_) | Operation::Check(_) => {
            assert_eq!(get(after, id).unwrap_or_default().etag, result.etag);
        }
        Operation::PutValue(_)
        | Operation::DeleteValue(_)
        | Operation::AddToCounter(_)
        | Operation::SetCounter(_) => {}
    }
}

fn get(replica: &Replica, id: &str) -> Option<Document> {
    crate::get(&replica.memory, replica.space, &DocumentId::parse(id).unwrap()).unwrap()
}

/// Checks that single reads, lists, sizes and the change feed all describe the same valid documents.
fn check_reads(replica: &Replica, index: u64) {
    let list = |collection| {
        let query = ListQuery { collection, page_size: 1_000, ..ListQuery::default() };
        crate::list(&replica.memory, replica.space, &query).unwrap()
    };
    let crate::Page { documents, next_after: None } = list(None) else { return };
    for document in &documents {
        assert_eq!(rookery_json::validate(&document.json), Ok(()));
        assert_eq!(get(replica, &document.id).as_ref(), Some(document));
    }
    let collections: BTreeSet<_> = documents.iter().map(|it| &it.collection).collect();
    for name in collections.into_iter().filter(|name| !name.is_empty()) {
        let listed = list(Some(CollectionName::parse(name).unwrap())).documents;
        let expected = documents.iter().filter(|it| it.collection == *name);
        assert!(listed.iter().eq(expected), "a collection lists the wrong documents");
    }
    check_sizes(replica, &documents);

    let reader = Reader { caller: None, database: DatabaseId(GROUP) };
    let position = Position { index, registry_revision: 5 };
    let view = View {
        read: &replica.memory,
        space: replica.space,
        position,
        node: "",
        cluster_id: "",
        pause: None,
        size_bytes_max: 0,
    };
    let request = ReadChangesRequest { from_start: true, with_documents: true, ..<_>::default() };
    let feed = ReadChangesRequest::answer(&request.query(reader).unwrap(), reader, &view).unwrap();
    let mut copy: Vec<_> = feed.changes.into_iter().filter_map(|it| it.document).collect();
    copy.sort_by(|a, b| a.id.cmp(&b.id));
    assert!(!feed.current || copy == documents, "the feed differs from the documents");
}

/// Checks that `RunDue` finishes all scheduled work, even in a full database. Otherwise the leader would propose it
/// forever.
fn check_due_list_drains(mut replica: Replica, entries: usize) {
    for place in entries..entries + 64 {
        if crate::next_due(&replica.memory, replica.space).unwrap().is_none() {
            return replica.check();
        }
        let command =
            entry(0, &other(Kind::RunDue(RunDue::default())).encode_to_vec(), place).unwrap();
        let command = Command { at_unix_ms: i64::MAX, size_bytes_max: 1, ..command };
        replica.batch(|state| crate::apply(place as u64 + 1, &command, state)).unwrap();
    }
    panic!("the due list does not drain");
}

/// Checks the stored sizes of the database and of each collection against a recount.
fn check_sizes(replica: &Replica, documents: &[Document]) {
    let (read, space) = (&replica.memory, replica.space);
    let mut sizes: BTreeMap<String, Size> = BTreeMap::new();
    let mut all = Size::default();
    for Document { collection, json, .. } in documents {
        for size in [sizes.entry(collection.clone()).or_default(), &mut all] {
            size.documents += 1;
            size.bytes += json.len() as u64;
        }
    }
    assert_eq!(crate::size(read, space).unwrap(), all);
    let counted = crate::collections(read, space, None, 1_000).unwrap();
    assert!(counted.sizes.into_iter().eq(sizes), "a collection has the wrong count");
}

pub fn command_seeds() -> Vec<Vec<u8>> {
    let once = |write| DocumentWrite { condition: Some(Condition::MustNotExist(true)), ..write };
    let mut raw = vec![u8::MAX];
    let whole = entry(0, &batch([put("a", "c", "{}")]).encode_to_vec(), 1);
    push_piece(&mut raw, &whole.unwrap().encode_to_vec());
    let reserve = ReserveIdentifiers { prefix: "o/".into(), count: 3 };
    vec![
        seed(&[
            batch([put("a", "", "{}")]),
            batch([put("a", "people", r#"{"x":1}"#)]),
            batch([delete("a")]),
        ]),
        seed(&[
            batch([once(put("a", "c", "{}")), put("b", "c", "{}")]),
            batch([once(put("a", "d", "{}"))]),
        ]),
        seed(&[batch([delete("none"), put("b", "d", "{}")]), batch([])]),
        raw,
        seed(&[
            batch([put("o/", "", "{}"), put("o/1", "", "{}")]),
            other(Kind::ReserveIdentifiers(reserve)),
            batch([put("o/", "", "{}"), once(write("o/3", Operation::Check(CheckWrite {})))]),
        ]),
        revisions_seed(),
        expiration_seed(),
        operations_seed(),
        attachments::seed(),
        conflicts::seed(),
    ]
}

fn revisions_seed() -> Vec<u8> {
    let rules = |versions_max| {
        let rule = RevisionRule { versions_max, age_max_seconds: 20_000, ..<_>::default() };
        other(Kind::SetRevisionRules(SetRevisionRules { rules: vec![rule], ..<_>::default() }))
    };
    let patch =
        |change| write("ab", Operation::Patch(Patch { change: Some(change), ..<_>::default() }));
    seed(&[
        batch([put("ab", "c", r#"{"x":[1]}"#)]),
        rules(3),
        batch([patch(Change::JsonPatch(r#"[{"op":"copy","from":"/x","path":"/y"}]"#.into()))]),
        batch([patch(Change::MergePatch(r#"{"x":null}"#.into()))]),
        batch([delete("ab")]),
        batch([write("ab", Operation::Revert(RevertDocument { etag: "7-1-0".into() }))]),
        rules(1),
        other(Kind::RunDue(RunDue::default())),
        other(Kind::DeleteRevisions(DeleteRevisions { id: "ab".into() })),
    ])
}

fn operations_seed() -> Vec<u8> {
    use rookery_proto::log::v1::{self as log, start_operation::Task};
    let start = |task| {
        other(Kind::StartOperation(log::StartOperation {
            kind: "k".into(),
            task,
            ..<_>::default()
        }))
    };
    let step = |id| {
        let matches = [("ab", "7-2-0"), ("cd", "7-1-0")].map(|(id, etag)| log::QueryMatch {
            id: id.into(),
            etag: etag.into(),
            conflicts: 0,
        });
        other(Kind::StepOperation(log::StepOperation {
            id,
            matches: matches.into(),
            ..<_>::default()
        }))
    };
    let rules = |versions_max| {
        let rules = vec![RevisionRule { versions_max, ..<_>::default() }];
        other(Kind::SetRevisionRules(SetRevisionRules { rules, ..<_>::default() }))
    };
    let patch = Patch { change: Some(Change::MergePatch(r#"{"x":1}"#.into())), ..<_>::default() };
    let revert = log::RevertDatabase { to_unix_ms: NOW + 3_600_000, ..<_>::default() };
    seed(&[
        rules(3),
        batch([put("ab", "c", "{}"), put("cd", "c", "{}")]),
        start(Some(Task::ChangeByQuery(log::ChangeByQuery {
            patch: Some(patch),
            ..<_>::default()
        }))),
        step(3),
        start(Some(Task::RevertDatabase(revert))),
        step(5),
        rules(1),
        step(7),
        start(None),
        other(Kind::ReportOperation(log::ReportOperation { id: 9, run: 1, ..<_>::default() })),
        other(Kind::CancelOperation(log::CancelOperation { id: 9, kind: "k".into() })),
    ])
}

fn expiration_seed() -> Vec<u8> {
    let lives = vec![CollectionLife { collection: "c".into(), seconds: 5_000 }];
    let settings = Some(ExpirationSettings { disabled: false, lives });
    let value = Operation::PutValue(PutValue { json: "1".into(), expires_unix_ms: NOW });
    let counter =
        Operation::AddToCounter(AddToCounter { name: "n".into(), add: -2, delete: false });
    let refresh = Patch { if_missing: "{}".into(), refresh_unix_ms: Some(NOW), ..<_>::default() };
    seed(&[
        other(Kind::SetExpiration(SetExpiration { settings, ..<_>::default() })),
        other(Kind::SetTombstoneRetention(SetTombstoneRetention { seconds: 60, ..<_>::default() })),
        batch([
            put("a", "c", "{}"),
            write("a", counter),
            write("a", value.clone()),
            write("b", value),
        ]),
        batch([
            write("b", Operation::Patch(refresh)),
            write("b", Operation::DeleteValue(DeleteValue {})),
        ]),
        other(Kind::RunDue(RunDue::default())),
        other(Kind::RunDue(RunDue::default())),
    ])
}

/// Encodes commands as entries that are an hour apart.
fn seed(commands: &[DatabaseCommand]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (command, mode) in commands.iter().zip(0_u8..) {
        bytes.push(mode);
        push_piece(&mut bytes, &command.encode_to_vec());
    }
    bytes
}

fn batch<const N: usize>(writes: [DocumentWrite; N]) -> DatabaseCommand {
    DatabaseCommand { writes: writes.into(), command: None }
}

fn other(command: Kind) -> DatabaseCommand {
    DatabaseCommand { writes: Vec::new(), command: Some(command) }
}

fn write(id: &str, operation: Operation) -> DocumentWrite {
    DocumentWrite { id: id.to_owned(), condition: None, operation: Some(operation) }
}

fn put(id: &str, collection: &str, json: &str) -> DocumentWrite {
    let put =
        PutDocument { collection: Some(collection.into()), json: json.into(), ..<_>::default() };
    write(id, Operation::Put(put))
}

fn delete(id: &str) -> DocumentWrite {
    write(id, Operation::Delete(DeleteDocument {}))
}

// ---- keys ----

/// Checks that two documents never share a key, and that the key ranges of collections do not overlap.
pub fn record_keys(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let mut seen = BTreeMap::new();
    let mut prefixes = BTreeMap::new();
    while !input.is_empty() {
        let (collection, id) = (input.piece(), input.piece());
        let (Ok(collection), Ok(id)) = (std::str::from_utf8(collection), std::str::from_utf8(id))
        else {
            return false;
        };
        let (Ok(collection), Ok(id)) = (CollectionName::parse(collection), DocumentId::parse(id))
        else {
            continue;
        };
        let (collection, id) = (collection.as_str().to_owned(), id.as_str().to_owned());
        for (key, owner) in [
            (crate::document_key(&id), (String::new(), id.clone())),
            (crate::collection_key(&collection, &id), (format!("of {collection}"), id.clone())),
        ] {
            assert!(key.len() <= limits::STATE_KEY_BYTES_MAX);
            let known = seen.entry(key).or_insert_with(|| owner.clone());
            assert_eq!(*known, owner, "two owners of one key");
        }
        prefixes.insert(collection.clone(), crate::collection_prefix(&collection));
    }
    for (collection, prefix) in &prefixes {
        let to = crate::after_prefix(prefix).expect("there are keys behind every collection");
        for (key, (owner, _)) in &seen {
            let within = key >= prefix && *key < to;
            assert_eq!(within, *owner == format!("of {collection}"), "{key:?} and {prefix:?}");
        }
    }
    seen.len() > 2
}

pub fn key_seeds() -> Vec<Vec<u8>> {
    let seed = |pairs: &[(&str, &str)]| {
        let mut bytes = Vec::new();
        for (collection, id) in pairs {
            push_piece(&mut bytes, collection.as_bytes());
            push_piece(&mut bytes, id.as_bytes());
        }
        bytes
    };
    vec![
        seed(&[("a", "bc"), ("ab", "c"), ("abc", ""), ("", "abc")]),
        seed(&[("people", "x/y"), ("people2", "é"), ("peopl", "e")]),
    ]
}

// ---- page tokens ----

/// Checks that a page token is accepted only for the query that it was created for, and stays inside the range of the query.
pub fn page_token(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let (mode, prefix, given) = (input.byte(), input.piece(), input.rest());
    let (Ok(prefix), Ok(text)) = (std::str::from_utf8(prefix), std::str::from_utf8(given)) else {
        return false;
    };
    let mut continued = false;
    let caller = (mode & 1 == 1).then(|| Thumbprint::of(b"caller"));
    let database = DatabaseId(u64::from(mode >> 4));
    let query = ListQuery { prefix: prefix.to_owned(), ids_only: mode & 2 == 2, ..<_>::default() };
    // The text is used first as a whole token, then as the position in a valid token.
    let forged = crate::page_token::encode(caller, database, &query, text);
    for token in [text, forged.as_str()] {
        let Ok(after) = crate::page_token::decode(caller, database, &query, token) else {
            continue;
        };
        continued = true;
        assert!(after.as_str().starts_with(prefix), "a token points outside its query");
        let again = crate::page_token::encode(caller, database, &query, after.as_str());
        assert_eq!(again, token, "two tokens for the same position");
        for (caller, database, query) in [
            (Some(Thumbprint::of(b"another")), database, query.clone()),
            (caller, DatabaseId(database.0 + 1), query.clone()),
            (caller, database, ListQuery { ids_only: !query.ids_only, ..query.clone() }),
            (caller, database, ListQuery { prefix: format!("{prefix}x"), ..query.clone() }),
        ] {
            let taken = crate::page_token::decode(caller, database, &query, token);
            assert!(taken.is_err(), "a token for another query is accepted");
        }
    }
    continued
}

pub fn token_seeds() -> Vec<Vec<u8>> {
    let seed = |mode: u8, prefix: &str, rest: &str| {
        let mut bytes = vec![mode];
        push_piece(&mut bytes, prefix.as_bytes());
        bytes.extend_from_slice(rest.as_bytes());
        bytes
    };
    let query = ListQuery { prefix: "a".to_owned(), ..ListQuery::default() };
    let token = crate::page_token::encode(None, DatabaseId(1), &query, "abc");
    vec![seed(0x10, "a", &token), seed(0x13, "a", "abc"), seed(0, "", "x")]
}
