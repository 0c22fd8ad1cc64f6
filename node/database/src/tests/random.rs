//! Runs random histories of all commands, and compares the database with the model after each step.
//!
//! A failed run prints its seed and its script. `HISTORY_SEED=<number>` repeats it.

use std::collections::{BTreeMap, BTreeSet};

use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use rookery_proto::document::v1::{
    Document, ListDocumentsRequest, ListValuesRequest, ReadChangesRequest,
};

use super::{
    backups::{Chain, assert_same},
    model::Model,
    script::{Session, join},
};

const IDS: [&str; 3] = ["a", "ab", "b"];

#[test]
fn random_histories_match_the_model() {
    let first: u64 = std::env::var("HISTORY_SEED")
        .map_or_else(|_| rand::random::<u32>().into(), |it| it.parse().unwrap());
    for seed in first..first + 30 {
        println!("HISTORY_SEED={seed}");
        let mut generator = Generator(StdRng::seed_from_u64(seed));
        let mut run = Run::default();
        let mut followers =
            ["", "c", "d"].map(|collection| Follower { collection, ..<_>::default() });
        let mut chain = Chain::default();
        for _ in 0..120 {
            if generator.below(5) == 0 {
                run.advance(generator.pick(&[1_000, 10_000, 30_000]));
            }
            run.step(&generator.line(&run.model));
            if let Some(follower) = followers.get_mut(generator.below(8)) {
                follower.follow(&run, generator.pick(&[1, 2, usize::MAX]));
            }
            if generator.below(6) == 0 {
                chain.back_up(&run.session);
            }
            if generator.below(30) == 0 {
                run.step("run-due");
                chain.back_up(&run.session);
                assert_same(&run.session, &chain.restore(run.model.now), &IDS);
            }
        }
        run.delete_everything();
        followers.iter_mut().for_each(|follower| follower.follow(&run, usize::MAX));
    }
}

#[derive(Default)]
struct Run {
    session: Session,
    model: Model,
    etags: BTreeSet<String>,
}

impl Run {
    fn advance(&mut self, ms: i64) {
        self.model.now += ms;
        println!("at {}", self.model.now);
        self.session.check(&format!("at {}", self.model.now));
    }

    fn step(&mut self, line: &str) {
        println!("{line}");
        if line == "run-due" {
            self.session.check("trim");
        }
        let command = self.session.command(line);
        let mut alternative = self.model.clone();
        let refusal = self.session.apply(command.clone()).err().map(|it| it.reason);
        assert_eq!(refusal.as_deref(), self.model.apply(command).err());
        if line == "run-due" {
            self.session.check("due");
            // Due work runs in any order. An expiry purges a history only after the versions from other collections
            // are trimmed, so trimming first is also correct.
            alternative.trim_all();
            alternative.run_due();
            if self.session.run("show size") == Ok(alternative.size_bytes().to_string()) {
                self.model = alternative;
            }
        }
        self.compare_documents_and_values();
        self.compare_histories();
        assert!(crate::deletions_are_counted(&self.session.records()));
        for id in self.model.documents.keys() {
            let counters = self.model.counters.get(id).into_iter().flatten();
            let counters = join(counters.map(|(name, value)| format!("{name}={value}")));
            self.session.check(&format!("show counters {id} => {counters}"));
        }
        self.session.check(&format!("show size => {}", self.model.size_bytes()));
    }

    fn compare_documents_and_values(&mut self) {
        let documents = self.session.read::<ListDocumentsRequest>(|_| ()).unwrap().documents;
        for (expected, actual) in self.model.documents.values_mut().zip(&documents) {
            if expected.etag.is_empty() {
                assert!(self.etags.insert(actual.etag.clone()), "reused etag: {actual:?}");
                (expected.etag, expected.revision) = (actual.etag.clone(), actual.revision);
            }
        }
        assert_eq!(documents, Vec::from_iter(self.model.documents.values().cloned()));
        let values = self.session.read::<ListValuesRequest>(|_| ()).unwrap().values;
        for (expected, actual) in self.model.values.values_mut().zip(&values) {
            if expected.etag.is_empty() {
                assert!(self.etags.insert(actual.etag.clone()), "reused etag: {actual:?}");
                (expected.etag, expected.revision) = (actual.etag.clone(), actual.revision);
            }
        }
        assert_eq!(values, Vec::from_iter(self.model.values.values().cloned()));
    }

    fn compare_histories(&mut self) {
        let Model { documents, histories, .. } = &self.model;
        for id in IDS {
            // `None` is a deletion marker.
            let mut expected = Vec::new();
            for version in histories.get(id).into_iter().flatten() {
                let Document { etag, collection, json, .. } = &version.document;
                expected.push(Some((etag, collection, json)));
                expected.extend(version.was_deleted.then_some(None));
            }
            let history = self.session.history(id).unwrap_or_default();
            let old = history.iter().rev().filter(|it| !it.current);
            let actual =
                old.map(|it| (!it.deleted).then_some((&it.etag, &it.collection, &it.json)));
            assert_eq!(Vec::from_iter(actual), expected, "history of {id}");
        }
        let deleted = histories.keys().filter(|id| !documents.contains_key(*id));
        self.session.check(&format!("show deleted => {}", join(deleted.cloned())));
    }

    /// Deletes all data, and checks that no orphan records remain.
    fn delete_everything(&mut self) {
        for id in self.model.documents.clone().keys() {
            self.step(&format!("delete {id}"));
        }
        for id in self.model.histories.clone().keys() {
            self.step(&format!("delete-revisions {id}"));
        }
        self.step(&IDS.map(|key| format!("delete-value {key}")).join("; "));
        // Ends a running trim, so that its record expires too.
        self.step("run-due");
        self.advance(14 * 24 * 3_600_000);
        self.step("run-due");
        // The ID sequence and its size, the pruned position and time, the settings, and the list of operations.
        let permanent: [&[u8]; 6] =
            [b"\x17o/", b"\x12\x01", b"\x15", b"\x15\x00", b"\x1a", b"\x1c"];
        for key in self.session.records().keys() {
            assert!(permanent.contains(&key.as_slice()), "orphan record {}", hex::encode(key));
        }
    }
}

/// A copy of the database or of one collection, built from the change feed.
#[derive(Default)]
struct Follower {
    collection: &'static str,
    cursor: String,
    documents: BTreeMap<String, Document>,
}

impl Follower {
    /// Applies at most `changes_max` changes. If that is enough to catch up, compares the copy with the model.
    fn follow(&mut self, run: &Run, changes_max: usize) {
        let feed = run.session.read(|it: &mut ReadChangesRequest| {
            (it.after, it.from_start) = (self.cursor.clone(), self.cursor.is_empty());
            (it.collection, it.with_documents) = (self.collection.into(), true);
        });
        let Ok(feed) = feed.inspect_err(|it| assert_eq!(it.reason, "CHANGES_PRUNED")) else {
            assert!(!self.cursor.is_empty(), "a read from the start was refused");
            *self = Self { collection: self.collection, ..Self::default() };
            return self.follow(run, changes_max);
        };
        for change in feed.changes.iter().take(changes_max).cloned() {
            self.cursor = change.cursor;
            match change.document {
                Some(document) => self.documents.insert(change.id, document),
                None => self.documents.remove(&change.id),
            };
        }
        if feed.changes.len() <= changes_max {
            assert!(feed.current);
            self.cursor = feed.cursor;
            let mut expected = run.model.documents.clone();
            expected.retain(|_, it| ["", &it.collection].contains(&self.collection));
            assert_eq!(self.documents, expected, "copy of {:?}", self.collection);
        }
    }
}

/// Generates valid script lines that often refer to the same documents.
struct Generator(StdRng);

impl Generator {
    fn line(&mut self, model: &Model) -> String {
        match self.below(30) {
            0..4 => "run-due".to_owned(),
            4..6 => format!("rule {}; rule in=c {}", self.rule(), self.rule()),
            6 => format!("expiration {}", self.pick(&["on", "off", "on; in=d life=20"])),
            7 => format!("retention {}", self.pick(&[60, 90])),
            8 => self.pick(&["reserve o/ 3", "put o/ {} in=d"]).to_owned(),
            9 => format!("delete-revisions {}", self.pick(&IDS)),
            _ => {
                let ids = IDS.iter().cycle().skip(self.below(3)).take(self.pick(&[1, 1, 2, 3]));
                Vec::from_iter(ids.map(|id| self.write(model, id))).join("; ")
            }
        }
    }

    fn rule(&mut self) -> String {
        let option = self.pick(&["", "", "age=30", "purge", "off"]);
        format!("versions={} {option}", self.pick(&[1, 2, 2]))
    }

    fn write(&mut self, model: &Model, id: &str) -> String {
        let versions = model.histories.get(id).into_iter().flatten().map(|it| &it.document);
        let mut etags =
            Vec::from_iter(versions.chain(model.documents.get(id)).map(|it| it.etag.as_str()));
        etags.push(model.values.get(id).map_or("7-0-0", |it| &it.etag));
        let etag = self.pick(&etags);
        let condition = format!("if={}", self.pick(&["absent", "exists", etag]));
        let json = self.pick(&["{}", r#"{"n":1}"#, r#"{"n":22}"#]);
        let mut write = match self.below(14) {
            0..4 => format!("put {id} {json}"),
            4 => format!("patch {id} {json} if-missing={{}}"),
            5 => format!("patch {id} {}", self.pick(&["", r#"[{"op":"remove","path":"/n"}]"#])),
            6..8 => format!("delete {id}"),
            8 => format!("revert {id} {etag}"),
            9 => format!("put-value {id} {json}"),
            10 => format!("delete-value {id}"),
            11 => return format!("check {id} {condition}"),
            _ => {
                return format!(
                    "counter {id} {}",
                    self.pick(&["n add=2", "m add=-1", "n delete", "n set=7", "m set=3 keep"])
                );
            }
        };
        let times = [0, 1, model.now + 10_000, model.now + 40_000];
        for (one_in, option) in [
            (5, condition),
            (2, format!("in={}", self.pick(&["", "c", "d"]))),
            (3, format!("expires={}", self.pick(&times))),
            (4, format!("refresh={}", self.pick(&times))),
        ] {
            if self.below(one_in) == 0 {
                write = format!("{write} {option}");
            }
        }
        write
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn below(&mut self, end: usize) -> usize {
        self.0.next_u32() as usize % end
    }
}
