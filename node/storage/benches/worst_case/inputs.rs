//! Builds the documents and commands of the scenarios.

use rookery_proto::{
    document::v1::{Patch, patch::Change},
    index::v1::{IndexDefinition, IndexField},
    log::v1::{
        DatabaseCommand, DeleteDocument, DocumentWrite, PutDocument, PutIndex,
        database_command::Command, document_write::Operation,
    },
};

pub(crate) const COLLECTION: &str = "c";
/// The expiry time of all documents. Scenarios start before it.
pub(crate) const EXPIRY_UNIX_MS: i64 = 2_000;

/// Returns a size or count. It is much smaller in a debug build.
pub(crate) fn scaled(count: usize) -> usize {
    if cfg!(debug_assertions) { count.div_ceil(200) } else { count }
}

/// Joins `count` (scaled) items with commas.
pub(crate) fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..scaled(count)).map(item)).join(",")
}

/// Returns different numbers in an unpredictable order.
pub(crate) fn shuffled(number: usize) -> u32 {
    (number as u32).wrapping_mul(2_654_435_761)
}

/// Returns a document with one field, `v`.
pub(crate) fn document(value: &str) -> String {
    format!(r#"{{"v":{value}}}"#)
}

/// Returns a string with `count` (scaled) copies of a text.
pub(crate) fn string(text: &str, count: usize) -> String {
    format!(r#""{}""#, text.repeat(scaled(count)))
}

/// Returns an object with nearly the most members. `first` is the number from which their names are derived.
pub(crate) fn wide_object(first: usize) -> String {
    format!("{{{}}}", list(99_000, |n| format!(r#""{:x}":0"#, shuffled(first + n))))
}

pub(crate) fn id(number: usize) -> String {
    format!("{:08x}", shuffled(number))
}

pub(crate) fn other(command: Command) -> DatabaseCommand {
    DatabaseCommand { writes: Vec::new(), command: Some(command) }
}

pub(crate) fn write(id: String, operation: Operation) -> DocumentWrite {
    DocumentWrite { id, condition: None, operation: Some(operation) }
}

pub(crate) fn batch(writes: impl IntoIterator<Item = DocumentWrite>) -> DatabaseCommand {
    DatabaseCommand { writes: writes.into_iter().collect(), command: None }
}

/// Returns a batch with the same operation for the first `count` IDs.
pub(crate) fn each(count: usize, operation: &Operation) -> DatabaseCommand {
    batch((0..count).map(|number| write(id(number), operation.clone())))
}

pub(crate) fn put_document(json: &str) -> PutDocument {
    PutDocument {
        collection: Some(COLLECTION.into()),
        json: json.into(),
        expires_unix_ms: EXPIRY_UNIX_MS,
        ..PutDocument::default()
    }
}

pub(crate) fn put(json: &str) -> Operation {
    Operation::Put(put_document(json))
}

pub(crate) fn delete() -> Operation {
    Operation::Delete(DeleteDocument::default())
}

/// Returns a JSON Patch or a merge patch, depending on the first character.
pub(crate) fn patch(json: &str) -> Patch {
    let change = if json.starts_with('[') { Change::JsonPatch } else { Change::MergePatch };
    Patch { change: Some(change(json.into())), ..Patch::default() }
}

/// Returns an index. `~` marks a text field. If there are sums, the paths are the keys of its groups.
pub(crate) fn index(number: usize, paths: &[&str], sums: &[&str]) -> DatabaseCommand {
    let field =
        |path: &&str| IndexField { text: path.starts_with('~'), path: path.replace('~', "") };
    let texts = |paths: &[&str]| Vec::from_iter(paths.iter().map(|path| (*path).to_owned()));
    let mut definition = IndexDefinition {
        name: format!("i{number}"),
        collection: COLLECTION.into(),
        sum: texts(sums),
        ..IndexDefinition::default()
    };
    if sums.is_empty() {
        definition.fields = paths.iter().map(field).collect();
    } else {
        definition.group_by = texts(paths);
    }
    other(Command::PutIndex(PutIndex { definition: Some(definition), ..PutIndex::default() }))
}
