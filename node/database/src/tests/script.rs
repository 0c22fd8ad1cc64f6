//! A small script language for state machine tests, with a clock that the script controls.
//!
//! A line is a command or a read, optionally followed by ` => ` and the expected output. A line without an expectation
//! must not be refused. The writes of a batch are separated by `; `. The option `as=x` saves the resulting etag or
//! cursor, and `$x` refers to it. `at 5000` sets the time in milliseconds; `due` runs `RunDue` until nothing is due.
//! `trim` proposes the steps of the operation that a `rule` started, as the leader would.

use std::{collections::BTreeMap, fmt::Debug, str::FromStr};

use rookery_base::names::DatabaseId;
use rookery_proto::{
    database::v1::{CollectionLife, ExpirationSettings, GetDatabaseStatisticsRequest},
    document::v1::{self as api, ChangeKind, patch::Change},
    index::v1::{Index, IndexAction, IndexDefinition, IndexField, ListIndexesRequest},
    log::v1::{
        self as log, Command, DatabaseCommand, DatabaseOutcome, DocumentWrite, Refusal, applied,
        database_command::Command as Kind,
        document_write::{Condition, Operation},
    },
};
use rookery_state::results::{Stop, testing::space};

use super::{Database, GROUP, attachments};
use crate::{
    operations,
    records::Keyspace,
    requests::{ReadRequest, Reader, View},
};

/// Runs a script on an empty database.
pub(super) fn check(script: &str) -> Session {
    let mut session = Session::default();
    session.check(script);
    session
}

/// Joins the output for a list. An empty list is shown as `-`.
pub(super) fn join(items: impl IntoIterator<Item = String>) -> String {
    let text = Vec::from_iter(items).join(", ");
    if text.is_empty() { "-".to_owned() } else { text }
}

#[derive(Default)]
pub(super) struct Session {
    pub cluster_id: &'static str,
    pub database: Database,
    pub now: i64,
    size_bytes_max: u64,
    saved: BTreeMap<String, String>,
}

impl Session {
    pub(super) fn check(&mut self, script: &str) {
        for (number, line) in script.lines().map(str::trim).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let context = format!("line {number}: {line:.200}");
            match line.split_once(" => ") {
                Some((line, expected)) => {
                    let describe = |it: Refusal| format!("{} {}", it.reason, it.field);
                    assert_eq!(
                        self.run(line).unwrap_or_else(describe).trim(),
                        expected,
                        "{context}"
                    );
                }
                None => drop(self.run(line).expect(&context)),
            }
        }
    }

    /// Runs one line and returns its output.
    pub(super) fn run(&mut self, text: &str) -> Result<String, Refusal> {
        let line = self.parse(text.split("; ").next().unwrap());
        match line.word(0).as_str() {
            "at" => self.now = line.word(1).parse().unwrap(),
            "limit" => self.size_bytes_max = line.word(1).parse().unwrap(),
            "due" => self.drain(),
            "trim" => self.finish_trim(),
            "feed" => return self.feed(&line),
            "show" => return self.show(&line),
            _ => {
                let outcome = self.apply(self.command(text))?;
                self.save(
                    &line,
                    outcome.results.first().map_or(&outcome.settings_etag, |it| &it.etag),
                );
                return Ok(match line.word(0).as_str() {
                    "reserve" => outcome.first_number.to_string(),
                    "bulk" => format!("{} written, {} skipped", outcome.written, outcome.skipped),
                    "delete-revisions" => outcome.deleted_versions.to_string(),
                    word if word.starts_with("index") => {
                        let verb = if outcome.index_changed { "changed" } else { "unchanged" };
                        format!("{verb} {}", outcome.index_revision)
                    }
                    _ => join(outcome.results.iter().map(describe_result)),
                });
            }
        }
        Ok("-".to_owned())
    }

    /// Applies a command, and checks that a refusal leaves the records unchanged.
    pub(super) fn apply(&mut self, command: DatabaseCommand) -> Result<DatabaseOutcome, Refusal> {
        let before = self.records();
        let entry = Command {
            command: Some(log::command::Command::Database(command)),
            size_bytes_max: self.size_bytes_max,
            ..super::command(self.database.index, self.now, Vec::new())
        };
        match self.database.apply(&entry).outcome.unwrap() {
            applied::Outcome::Database(outcome) => Ok(outcome),
            applied::Outcome::Refusal(refusal) => {
                assert!(self.records() == before, "not rolled back: {refusal:?}");
                Err(refusal)
            }
            applied::Outcome::Cluster(_) => panic!("an outcome of another group"),
        }
    }

    pub(super) fn read<R: ReadRequest>(
        &self,
        fill: impl FnOnce(&mut R),
    ) -> Result<R::Response, Refusal> {
        let mut request = R::default();
        fill(&mut request);
        let reader = Reader { caller: None, database: DatabaseId(GROUP) };
        let view = View {
            read: &self.database.memory,
            space: space(GROUP),
            position: api::Position { index: self.database.index, registry_revision: 5 },
            node: "a",
            cluster_id: self.cluster_id,
            pause: None,
            size_bytes_max: self.size_bytes_max,
        };
        R::answer(&request.query(reader)?, reader, &view).map_err(|stop| match stop {
            Stop::Refused(refusal) => refusal,
            Stop::Failed(error) => panic!("{error}"),
        })
    }

    /// Stores a record directly, for states that would take too long to reach with commands.
    pub(super) fn set_record(&mut self, key: &[u8], value: Vec<u8>) {
        self.database.memory.batch(GROUP, |state| state.put(key, value)).unwrap();
    }

    /// Returns all records except request results.
    pub(super) fn records(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let records = self.database.memory.records.range(..vec![0x70]);
        records.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub(super) fn command(&self, text: &str) -> DatabaseCommand {
        let parts: Vec<_> = text.split("; ").map(|part| self.parse(part)).collect();
        let line = &parts[0];
        let expected_etag = line.get("if");
        let command = match line.word(0).as_str() {
            "upload" => attachments::upload(&line.word(1)),
            "discard" => Kind::DiscardUpload(log::DiscardUpload {
                content_id: attachments::content_id(&line.word(1)),
            }),
            "bulk" => {
                let mode = format!("ON_EXISTING_{}", line.word(1).to_uppercase());
                Kind::BulkBatch(log::BulkBatch {
                    writes: self.command(text.splitn(3, ' ').last().unwrap()).writes,
                    on_existing: api::OnExisting::from_str_name(&mode).unwrap().into(),
                    after: None,
                })
            }
            "run-due" => Kind::RunDue(log::RunDue { is_idle: line.word(1) == "idle" }),
            "reserve" => Kind::ReserveIdentifiers(log::ReserveIdentifiers {
                prefix: line.word(1),
                count: line.word(2).parse().unwrap(),
            }),
            "delete-revisions" => Kind::DeleteRevisions(log::DeleteRevisions { id: line.word(1) }),
            "rule" => {
                let rules = parts.iter().map(Line::rule).collect();
                Kind::SetRevisionRules(log::SetRevisionRules { rules, expected_etag })
            }
            "expiration" => {
                let life = |it: &Line| CollectionLife {
                    collection: it.get("in"),
                    seconds: it.get("life"),
                };
                let lives = parts[1..].iter().map(life).collect();
                let settings = Some(ExpirationSettings { disabled: line.has("off"), lives });
                Kind::SetExpiration(log::SetExpiration { settings, expected_etag })
            }
            "retention" => {
                let seconds = line.word(1).parse().unwrap();
                let prune_early = line.option("prune-early");
                Kind::SetTombstoneRetention(log::SetTombstoneRetention {
                    seconds,
                    expected_etag,
                    prune_early,
                })
            }
            "index" => Kind::PutIndex(log::PutIndex {
                definition: Some(line.definition()),
                expected_revision: line.option("if"),
            }),
            "subscription" => super::subscriptions::command(&line.0),
            "index-delete" => Kind::DeleteIndex(log::DeleteIndex { name: line.word(1) }),
            "index-reset" => Kind::ResetIndex(log::ResetIndex { name: line.word(1) }),
            "index-state" => {
                let action = format!("INDEX_ACTION_{}", line.word(1).to_uppercase());
                let action = IndexAction::from_str_name(&action).unwrap_or_default().into();
                Kind::SetIndexState(log::SetIndexState { name: line.word(2), action })
            }
            _ => {
                return DatabaseCommand {
                    writes: parts.iter().map(Line::write).collect(),
                    command: None,
                };
            }
        };
        DatabaseCommand { writes: Vec::new(), command: Some(command) }
    }

    fn next_due(&self) -> Option<i64> {
        crate::next_due(&self.database.memory, space(GROUP)).unwrap().map(|time| time.0)
    }

    fn drain(&mut self) {
        for _ in 0..100 {
            if self.next_due().is_none_or(|time| time > self.now) {
                return;
            }
            self.run("run-due").unwrap();
        }
        panic!("the due list does not drain");
    }

    fn finish_trim(&mut self) {
        for _ in 0..100 {
            let state = Keyspace { read: &self.database.memory, space: space(GROUP) };
            let Some(trim) = operations::active_trim(&state).unwrap() else { return };
            let step = log::StepOperation { id: trim.id, number: trim.steps, ..<_>::default() };
            let command = Some(Kind::StepOperation(step));
            self.apply(DatabaseCommand { writes: Vec::new(), command }).unwrap();
        }
        panic!("the trim does not end");
    }

    /// Reads one message of the feed. With `take=n`, the reader stops after that many changes.
    fn feed(&mut self, line: &Line) -> Result<String, Refusal> {
        let mut feed = self.read(|it: &mut api::ReadChangesRequest| {
            (it.after, it.from_start) = (line.get("after"), line.has("from-start"));
            (it.collection, it.prefix) = (line.get("in"), line.get("prefix"));
            (it.with_documents, it.stale_ok) = (line.has("documents"), line.has("stale"));
        })?;
        if let Some(count) = line.option::<usize>("take") {
            feed.changes.truncate(count);
            feed.cursor = feed.changes[count - 1].cursor.clone();
        }
        self.save(line, &feed.cursor);
        let changes = feed.changes.iter().map(|change| match change.kind() {
            ChangeKind::Put => change.id.clone(),
            ChangeKind::Deleted => format!("{} deleted", change.id),
            ChangeKind::LeftCollection => format!("{} left", change.id),
            ChangeKind::Unspecified => panic!("{change:?}"),
        });
        Ok(join(changes.chain((!feed.current).then(|| "...".to_owned()))))
    }

    fn show(&self, line: &Line) -> Result<String, Refusal> {
        let id = line.word(2);
        Ok(match line.word(1).as_str() {
            "documents" => {
                let found =
                    self.read(|it: &mut api::GetDocumentsRequest| it.ids = line.0[2..].to_vec())?;
                join(found.documents.iter().map(describe_document))
            }
            "times" => {
                let found =
                    self.read(|it: &mut api::GetDocumentRequest| it.id = id)?.document.unwrap();
                format!("created={} modified={}", found.created_unix_ms, found.modified_unix_ms)
            }
            "value" => {
                let value = self.read(|it: &mut api::GetValueRequest| it.key = id)?.value.unwrap();
                format!("{} revision={}", text(&value.json), value.revision)
            }
            "file" => attachments::read(self, &id, &line.word(3), &line.word(4))?,
            "values" => self.values(&id)?,
            "counters" => {
                let names = line.0[3..].to_vec();
                let found =
                    self.read(|it: &mut api::GetCountersRequest| (it.id, it.names) = (id, names))?;
                join(found.counters.iter().map(|(name, value)| format!("{name}={value}")))
            }
            "history" => join(self.history(&id)?.iter().map(describe_revision)),
            "diff" => {
                let diff = self.read(|it: &mut api::DiffRevisionsRequest| {
                    (it.id, it.old_etag, it.new_etag) = (id, line.word(3), line.word(4));
                })?;
                text(&diff.json_patch)
            }
            "indexes" => {
                let found = self.read(|it: &mut ListIndexesRequest| it.name = id)?;
                join(found.indexes.iter().map(describe_index))
            }
            "deleted" => self.deleted()?,
            "trimming" => {
                self.read::<api::GetRevisionSettingsRequest>(|_| ())?.trimming.to_string()
            }
            "size" => self.read::<GetDatabaseStatisticsRequest>(|_| ())?.size_bytes.to_string(),
            "count" => self.read::<GetDatabaseStatisticsRequest>(|_| ())?.documents.to_string(),
            "next-due" => join(self.next_due().map(|time| time.to_string())),
            other => panic!("cannot show {other}"),
        })
    }

    /// Returns all revisions of a document with their JSON.
    pub(super) fn history(&self, id: &str) -> Result<Vec<api::Revision>, Refusal> {
        let listed = all_pages(|token| {
            let page = self.read(|it: &mut api::ListRevisionsRequest| {
                (it.id, it.page_size, it.page_token) = (id.into(), PAGE_SIZE, token);
            })?;
            Ok((page.revisions, page.next_page_token))
        })?;
        let load = |listed: api::Revision| {
            let etag = listed.etag.clone();
            let found =
                self.read(|it: &mut api::GetRevisionRequest| (it.id, it.etag) = (id.into(), etag));
            let revision = found.unwrap().revision.unwrap();
            assert_eq!(listed, api::Revision { json: Vec::new(), ..revision.clone() });
            revision
        };
        Ok(listed.into_iter().map(load).collect())
    }

    fn values(&self, prefix: &str) -> Result<String, Refusal> {
        let values = all_pages(|token| {
            let page = self.read(|it: &mut api::ListValuesRequest| {
                (it.prefix, it.page_size, it.page_token) = (prefix.into(), PAGE_SIZE, token);
            })?;
            Ok((page.values, page.next_page_token))
        })?;
        Ok(join(values.iter().map(|it| format!("{}={}", it.key, text(&it.json)))))
    }

    fn deleted(&self) -> Result<String, Refusal> {
        let documents = all_pages(|token| {
            let page = self.read(|it: &mut api::ListDeletedDocumentsRequest| {
                (it.page_size, it.page_token) = (PAGE_SIZE, token);
            })?;
            Ok((page.documents, page.next_page_token))
        })?;
        Ok(join(documents.into_iter().map(|it| it.id)))
    }

    fn parse(&self, text: &str) -> Line {
        let expand = |word: &str| match word.split_once('$') {
            Some((start, name)) => format!("{start}{}", self.saved[name]),
            None => word.to_owned(),
        };
        Line(text.split(' ').map(expand).collect())
    }

    fn save(&mut self, line: &Line, value: &str) {
        self.saved.extend(line.option("as").map(|name| (name, value.to_owned())));
    }
}

/// Small, so that every list exercises its page tokens.
const PAGE_SIZE: u32 = 2;

fn all_pages<T>(
    read: impl Fn(String) -> Result<(Vec<T>, String), Refusal>,
) -> Result<Vec<T>, Refusal> {
    let (mut all, mut token) = (Vec::new(), String::new());
    loop {
        let (items, next) = read(token)?;
        assert!(items.len() <= PAGE_SIZE as usize);
        all.extend(items);
        if next.is_empty() {
            return Ok(all);
        }
        token = next;
    }
}

/// The words of a line, or of one write in a batch.
struct Line(Vec<String>);

impl Line {
    fn word(&self, index: usize) -> String {
        self.0.get(index).cloned().unwrap_or_default()
    }

    fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|word| word == flag)
    }

    fn option<T: FromStr<Err: Debug>>(&self, name: &str) -> Option<T> {
        let value = self.0.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        value.map(|value| value.parse().unwrap())
    }

    fn get<T: FromStr<Err: Debug> + Default>(&self, name: &str) -> T {
        self.option(name).unwrap_or_default()
    }

    fn rule(&self) -> api::RevisionRule {
        api::RevisionRule {
            collection: self.get("in"),
            disabled: self.has("off"),
            versions_max: self.get("versions"),
            age_max_seconds: self.get("age"),
            purge_on_delete: self.has("purge"),
        }
    }

    /// Paths are separated by commas, and `~` marks a text field.
    fn definition(&self) -> IndexDefinition {
        let list = |name: &str| -> Vec<String> {
            self.get::<String>(name).split_terminator(',').map(str::to_owned).collect()
        };
        let field =
            |path: String| IndexField { text: path.starts_with('~'), path: path.replace('~', "") };
        IndexDefinition {
            name: self.word(1),
            collection: self.get("in"),
            fields: list("fields").into_iter().map(field).collect(),
            group_by: list("group"),
            sum: list("sum"),
            unique: self.has("unique"),
        }
    }

    fn write(&self) -> DocumentWrite {
        let condition = self.option::<String>("if").map(|text| match text.as_str() {
            "absent" => Condition::MustNotExist(true),
            "exists" => Condition::MustExist(true),
            _ => Condition::ExpectedEtag(text),
        });
        DocumentWrite { id: self.word(1), condition, operation: Some(self.operation()) }
    }

    fn operation(&self) -> Operation {
        let (json, collection) = (self.word(2).into_bytes(), self.option("in"));
        let (expires_unix_ms, refresh_unix_ms) = (self.get("expires"), self.get("refresh"));
        match self.word(0).as_str() {
            "put" => Operation::Put(log::PutDocument {
                collection,
                json,
                expires_unix_ms,
                refresh_unix_ms,
            }),
            "attach" => Operation::LinkAttachment(attachments::link(&self.word(2), &self.word(3))),
            "detach" => Operation::DeleteAttachment(log::DeleteAttachment { name: self.word(2) }),
            "put-with" => attachments::put_with(&self.0[2..]),
            "delete" => Operation::Delete(log::DeleteDocument {}),
            "check" => Operation::Check(api::CheckWrite {}),
            "patch" => Operation::Patch(api::Patch {
                change: match json.first() {
                    Some(b'[') => Some(Change::JsonPatch(json)),
                    Some(b'{') => Some(Change::MergePatch(json)),
                    _ => None,
                },
                if_missing: self.get::<String>("if-missing").into(),
                collection,
                expires_unix_ms: self.option("expires"),
                refresh_unix_ms: self.option("refresh"),
            }),
            "revert" => Operation::Revert(log::RevertDocument { etag: self.word(2) }),
            "put-value" => Operation::PutValue(api::PutValue { json, expires_unix_ms }),
            "delete-value" => Operation::DeleteValue(api::DeleteValue {}),
            "counter" if self.option::<i64>("set").is_some() => {
                Operation::SetCounter(log::SetCounter {
                    name: self.word(2),
                    value: self.get("set"),
                    keep_existing: self.has("keep"),
                })
            }
            "counter" => Operation::AddToCounter(api::AddToCounter {
                name: self.word(2),
                add: self.get("add"),
                delete: self.has("delete"),
            }),
            other => panic!("unknown command {other}"),
        }
    }
}

fn describe_result(result: &log::DocumentResult) -> String {
    let id = &result.id;
    match (result.deleted, result.unchanged, result.counter) {
        (false, false, 0) => id.clone(),
        (false, false, counter) => format!("{id} {counter}"),
        (true, false, 0) => format!("{id} deleted"),
        (false, true, 0) => format!("{id} unchanged"),
        _ => panic!("inconsistent result: {result:?}"),
    }
}

fn describe_document(document: &api::Document) -> String {
    let api::Document { collection, expires_unix_ms, refresh_unix_ms, .. } = document;
    let words = [
        Some(text(&document.json)),
        (!collection.is_empty()).then(|| format!("in={collection}")),
        (*expires_unix_ms != 0).then(|| format!("expires={expires_unix_ms}")),
        (*refresh_unix_ms != 0).then(|| format!("refresh={refresh_unix_ms}")),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(" ")
}

fn describe_index(index: &Index) -> String {
    let mut words =
        vec![format!("{} {:?}", index.definition.as_ref().unwrap().name, index.state())];
    words.extend(index.replacement.then(|| "replacement".to_owned()));
    let counts = [
        ("entries", index.entries),
        ("left", index.documents_left),
        ("large", index.large_documents),
    ];
    words
        .extend(counts.iter().filter(|it| it.1 > 0).map(|(name, count)| format!("{name}={count}")));
    words.extend(index.large_document_ids.iter().cloned());
    words.extend(index.duplicates.iter().map(|it| format!("{}={}", it.first_id, it.second_id)));
    words.join(" ")
}

fn describe_revision(revision: &api::Revision) -> String {
    if revision.deleted && revision.author == "expiration" {
        return "expired".to_owned();
    }
    assert_eq!(revision.author, "01".repeat(32));
    match (revision.deleted, revision.current) {
        (true, _) => "deleted".to_owned(),
        (false, true) => format!("current {}", text(&revision.json)),
        (false, false) => text(&revision.json),
    }
}

fn text(json: &[u8]) -> String {
    String::from_utf8(json.to_vec()).unwrap()
}
