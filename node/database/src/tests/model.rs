//! A simple model of a database that shares no code with the state machine.
//!
//! It has no indexes, due list or log positions. To run due work, it scans everything. It does not predict etags: a new
//! version has an empty etag until the test copies one from the real database.

use std::collections::BTreeMap;

use rookery_proto::{
    database::v1::ExpirationSettings,
    document::v1::{Document, Patch, RevisionRule, Value, patch::Change},
    log::v1::{
        DatabaseCommand, DocumentWrite,
        database_command::Command,
        document_write::{Condition, Operation},
    },
};

/// The error is the refusal's reason code.
type Outcome = Result<(), &'static str>;

#[derive(Clone, Default)]
pub(super) struct Model {
    pub now: i64,
    pub documents: BTreeMap<String, Document>,
    pub values: BTreeMap<String, Value>,
    pub counters: BTreeMap<String, BTreeMap<String, i64>>,
    /// Oldest first.
    pub histories: BTreeMap<String, Vec<Version>>,
    last_numbers: BTreeMap<String, u64>,
    rules: Vec<RevisionRule>,
    expiration: ExpirationSettings,
}

#[derive(Clone)]
pub(super) struct Version {
    pub document: Document,
    /// Whether a deletion marker follows this version.
    pub was_deleted: bool,
    replaced_unix_ms: i64,
}

impl Model {
    pub(super) fn apply(&mut self, command: DatabaseCommand) -> Outcome {
        match command.command {
            None => {
                command.writes.iter().try_for_each(|it| self.clone().test_precondition(it))?;
                let mut next = self.clone();
                command.writes.into_iter().try_for_each(|write| next.write(write))?;
                *self = next;
            }
            Some(Command::RunDue(_)) => self.run_due(),
            Some(Command::ReserveIdentifiers(it)) => {
                self.allocate(&it.prefix, it.count.into());
            }
            Some(Command::DeleteRevisions(it)) => drop(self.histories.remove(&it.id)),
            Some(Command::SetRevisionRules(it)) => self.rules = it.rules,
            Some(Command::SetExpiration(it)) => self.expiration = it.settings.unwrap(),
            Some(
                Command::SetTombstoneRetention(_)
                | Command::PutIndex(_)
                | Command::StartOperation(_)
                | Command::StepOperation(_)
                | Command::ReportOperation(_)
                | Command::CancelOperation(_)
                | Command::Subscription(_)
                | Command::StoreChunk(_)
                | Command::DiscardUpload(_)
                | Command::BulkBatch(_)
                | Command::ImportBatch(_)
                | Command::RestoreBatch(_)
                | Command::ReportFailedDocuments(_)
                | Command::MergeDocuments(_)
                | Command::AcceptSource(_)
                | Command::ResolveConflict(_)
                | Command::SetConflictRules(_)
                | Command::DeleteIndex(_)
                | Command::SetIndexState(_)
                | Command::ResetIndex(_),
            ) => {}
        }
        Ok(())
    }

    pub(super) fn size_bytes(&self) -> usize {
        let versions = self.histories.values().flatten().map(|version| &version.document);
        let documents = self.documents.values().chain(versions).map(|it| &it.json);
        let json = documents.chain(self.values.values().map(|it| &it.json));
        let others = self.counters.values().flatten().count() + self.last_numbers.len();
        json.map(|json| json.len() + 256).sum::<usize>() + others * 256
    }

    pub(super) fn run_due(&mut self) {
        let now = self.now;
        for id in self.documents.clone().keys() {
            self.expire(id);
        }
        for document in self.documents.values_mut().filter(|it| is_due(it.refresh_unix_ms, now)) {
            (document.refresh_unix_ms, document.etag) = (0, String::new());
        }
        self.values.retain(|_, value| !is_due(value.expires_unix_ms, now));
        self.trim_all();
    }

    pub(super) fn trim_all(&mut self) {
        for id in self.histories.clone().keys() {
            self.trim_at_most(id, usize::MAX);
        }
    }

    fn write(&mut self, write: DocumentWrite) -> Outcome {
        self.test_precondition(&write)?;
        let mut id = write.id;
        if id.ends_with('/') {
            id = format!("{id}{}", self.allocate(&id, 1));
        }
        let old = self.documents.get(&id).cloned();
        match write.operation.unwrap() {
            Operation::Put(put) => {
                let collection = put.collection.unwrap_or(old.unwrap_or_default().collection);
                let mut document = self.document(id, collection, put.json);
                if put.expires_unix_ms != 0 {
                    document.expires_unix_ms = put.expires_unix_ms;
                }
                self.store(Document { refresh_unix_ms: put.refresh_unix_ms, ..document });
            }
            Operation::Delete(_) => self.delete(&id),
            Operation::Check(_) => {}
            Operation::LinkAttachment(_)
            | Operation::DeleteAttachment(_)
            | Operation::PutWithAttachments(_) => {
                panic!("attachments have their own random histories")
            }
            Operation::Patch(patch) => self.patch(id, patch)?,
            Operation::Revert(revert) if old.as_ref().is_some_and(|it| it.etag == revert.etag) => {}
            Operation::Revert(revert) => {
                let mut versions = self.histories.get(&id).into_iter().flatten();
                let version = versions.find(|it| it.document.etag == revert.etag);
                let Document { collection, json, expires_unix_ms, .. } =
                    version.ok_or("NOT_FOUND")?.document.clone();
                let mut document = self.document(id, collection, json);
                if self.expiration.disabled || !is_due(expires_unix_ms, self.now) {
                    document.expires_unix_ms = expires_unix_ms;
                }
                self.store(document);
            }
            Operation::PutValue(put) => {
                let value = Value {
                    json: put.json,
                    expires_unix_ms: put.expires_unix_ms,
                    ..<_>::default()
                };
                self.values.insert(id.clone(), Value { key: id, ..value });
            }
            Operation::DeleteValue(_) => drop(self.values.remove(&id)),
            Operation::SetCounter(_) if old.is_none() => {}
            Operation::SetCounter(set) => {
                let counter =
                    self.counters.entry(id).or_default().entry(set.name).or_insert(set.value);
                if !set.keep_existing {
                    *counter = set.value;
                }
            }
            Operation::AddToCounter(change) => {
                old.ok_or("NOT_FOUND")?;
                let counters = self.counters.entry(id).or_default();
                let sum = counters.remove(&change.name).unwrap_or(0) + change.add;
                counters.extend((!change.delete).then_some((change.name, sum)));
            }
        }
        Ok(())
    }

    fn test_precondition(&mut self, write: &DocumentWrite) -> Outcome {
        let etag = if matches!(
            write.operation,
            Some(Operation::PutValue(_) | Operation::DeleteValue(_))
        ) {
            let value = self.values.get(&write.id);
            value.filter(|it| !is_due(it.expires_unix_ms, self.now)).map(|it| &it.etag)
        } else {
            self.expire(&write.id);
            self.documents.get(&write.id).map(|it| &it.etag)
        };
        let holds = match &write.condition {
            None => true,
            Some(Condition::MustExist(_)) => etag.is_some(),
            Some(Condition::MustNotExist(_)) => etag.is_none(),
            Some(Condition::ExpectedEtag(expected)) => etag == Some(expected),
        };
        if holds { Ok(()) } else { Err("CONCURRENCY") }
    }

    fn patch(&mut self, id: String, patch: Patch) -> Outcome {
        let old = self.documents.get(&id);
        let mut new = match old {
            Some(old) => Document { json: patched(&old.json, patch.change)?, ..old.clone() },
            None if patch.if_missing.is_empty() => return Err("NOT_FOUND"),
            None => self.document(id, patch.collection().to_owned(), patch.if_missing),
        };
        new.collection = patch.collection.unwrap_or(new.collection);
        new.expires_unix_ms = patch.expires_unix_ms.unwrap_or(new.expires_unix_ms);
        new.refresh_unix_ms = patch.refresh_unix_ms.unwrap_or(new.refresh_unix_ms);
        if old != Some(&new) {
            self.store(new);
        }
        Ok(())
    }

    fn allocate(&mut self, prefix: &str, count: u64) -> u64 {
        let last = self.last_numbers.entry(prefix.to_owned()).or_default();
        *last += count;
        *last
    }

    fn document(&self, id: String, collection: String, json: Vec<u8>) -> Document {
        let life = self.expiration.lives.iter().find(|life| life.collection == collection);
        let expires_unix_ms = life.map_or(0, |life| self.now + 1000 * life.seconds as i64);
        Document { id, collection, json, expires_unix_ms, ..Document::default() }
    }

    fn store(&mut self, mut new: Document) {
        new.created_unix_ms = self.documents.get(&new.id).map_or(self.now, |it| it.created_unix_ms);
        (new.modified_unix_ms, new.etag) = (self.now, String::new());
        match self.documents.insert(new.id.clone(), new.clone()) {
            Some(old) => self.keep(old, false),
            None => self.trim(&new.id),
        }
    }

    fn expire(&mut self, id: &str) {
        let is_expired =
            self.documents.get(id).is_some_and(|it| is_due(it.expires_unix_ms, self.now));
        if is_expired && !self.expiration.disabled {
            self.delete(id);
        }
    }

    fn delete(&mut self, id: &str) {
        let Some(old) = self.documents.remove(id) else { return };
        self.counters.remove(id);
        match self.rule(&old.collection) {
            Some(rule) if rule.purge_on_delete => {
                let is_own = |it: &Version| it.document.collection == old.collection;
                self.histories.retain(|key, versions| key != id || !versions.iter().all(is_own));
                self.trim(id);
            }
            Some(_) => self.keep(old, true),
            None => self.trim(id),
        }
    }

    fn keep(&mut self, document: Document, was_deleted: bool) {
        if self.rule(&document.collection).is_some() {
            let id = document.id.clone();
            let version = Version { document, was_deleted, replaced_unix_ms: self.now };
            self.histories.entry(id.clone()).or_default().push(version);
            self.trim(&id);
        }
    }

    fn trim(&mut self, id: &str) {
        self.trim_at_most(id, crate::limits::TRIMMED_PER_WRITE_MAX);
    }

    fn trim_at_most(&mut self, id: &str, count_max: usize) {
        let Some(mut versions) = self.histories.remove(id) else { return };
        let exceeds_rule = |(index, version): &(usize, &Version)| {
            self.rule(&version.document.collection).is_some_and(|rule| {
                let age_ms = self.now - version.replaced_unix_ms;
                versions.len() - index > rule.versions_max as usize
                    || is_due(1000 * rule.age_max_seconds as i64, age_ms)
            })
        };
        let count = versions.iter().enumerate().take(count_max).take_while(exceeds_rule).count();
        versions.drain(..count);
        if !versions.is_empty() {
            self.histories.insert(id.to_owned(), versions);
        }
    }

    fn rule(&self, collection: &str) -> Option<RevisionRule> {
        let rules =
            self.rules.iter().filter(|it| ["", collection].contains(&it.collection.as_str()));
        rules.max_by_key(|it| it.collection.len()).filter(|it| !it.disabled).cloned()
    }
}

fn is_due(unix_ms: i64, now: i64) -> bool {
    (1..=now).contains(&unix_ms)
}

fn patched(json: &[u8], change: Option<Change>) -> Result<Vec<u8>, &'static str> {
    let mut value = serde_json::from_slice(json).unwrap();
    match change {
        None => {}
        Some(Change::MergePatch(text)) => {
            json_patch::merge(&mut value, &serde_json::from_slice(&text).unwrap())
        }
        Some(Change::JsonPatch(text)) => {
            let patch: json_patch::Patch = serde_json::from_slice(&text).unwrap();
            json_patch::patch(&mut value, &patch).map_err(|_| "PATCH_FAILED")?;
        }
    }
    Ok(serde_json::to_vec(&value).unwrap())
}
