//! Measures the CPU time for appending, applying and writing database entries, and how much of it is spent on counting
//! documents. Documents are overwritten either with the same length (the counts do not change) or with a different
//! length (two more records are written).
//!
//! The group `loads` writes enough for flushes and compactions, and suits instruction counts. `rookery-raft` has the
//! benchmark of the log itself.

#![allow(missing_docs)] // criterion's macros create undocumented functions.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::{hint::black_box, sync::Arc, time::Duration};

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use prost::Message as _;
use rookery_base::names::GroupId;
use rookery_crypto::{Keyring, MasterKey};
use rookery_proto::log::v1::{
    BulkBatch, Command, DatabaseCommand, DocumentWrite, PutDocument, applied, command,
    database_command, document_write,
};
use rookery_state::storage::{
    Batch, Cache, Durability, Overlay, Space, StateHash, Store as _, Table,
};
use rookery_storage::Rocks;

const GROUP: GroupId = GroupId(7);
/// Number of distinct documents.
const DOCUMENTS: u64 = 1_000;
/// Approximate size of a document's text in bytes.
const BYTES: usize = 256;

/// A database on one node without Raft: its log, its state, and the store.
struct Database {
    store: Arc<Rocks>,
    hash: StateHash,
    cache: Cache,
    index: u64,
    _folder: tempfile::TempDir,
}

impl Database {
    fn open() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let keyring = Keyring::open(&data, &MasterKey::random().unwrap()).unwrap();
        let store = Rocks::open(&data, keyring).unwrap();
        store.create_key(GROUP).unwrap();
        Self {
            store,
            hash: StateHash::default(),
            cache: Cache::default(),
            index: 0,
            _folder: folder,
        }
    }

    /// Returns a command that writes one document, with `more` additional bytes.
    fn command(&self, more: usize) -> Command {
        let json = format!("{{\"text\":\"{}\"}}", "x".repeat(BYTES + more));
        let write = put(self.index % DOCUMENTS, json);
        self.envelope(DatabaseCommand { writes: vec![write], command: None })
    }

    /// Returns a command with 1,000 new documents of about 700 bytes.
    fn bulk_batch(&self) -> Command {
        let line =
            r#"{"Product":"products/77","Name":"Original Sauce","Price":13.5,"Quantity":12}"#;
        let lines = [line; 8].join(",");
        let order = |number| put(number, format!(r#"{{"Number":{number},"Lines":[{lines}]}}"#));
        let writes = (self.index * 1_000..(self.index + 1) * 1_000).map(order).collect();
        let batch = database_command::Command::BulkBatch(BulkBatch { writes, ..<_>::default() });
        self.envelope(DatabaseCommand { writes: Vec::new(), command: Some(batch) })
    }

    fn envelope(&self, body: DatabaseCommand) -> Command {
        Command {
            version: 1,
            request_id: [[0; 8], self.index.to_be_bytes()].concat(),
            author: vec![1; 32],
            at_unix_ms: 1_800_000_000_000,
            command: Some(command::Command::Database(body)),
            ..Command::default()
        }
    }

    /// Appends, syncs and applies a batch of entries, as the Raft log and state machine would.
    fn write(&mut self, entries: u64, more: impl Fn(u64) -> usize, durability: Durability) {
        self.commit(entries, |it| it.command(more(it.index / DOCUMENTS)), durability);
    }

    fn commit(&mut self, entries: u64, next: impl Fn(&Self) -> Command, durability: Durability) {
        let log = Space { table: Table::Raft, group: GROUP, generation: 0 };
        let state = Space { table: Table::State, group: GROUP, generation: 1 };
        let mut appended = Batch::default();
        let mut commands = Vec::new();
        for _ in 0..entries {
            self.index += 1;
            let command = next(self);
            appended.put(log, self.index.to_be_bytes(), command.encode_to_vec());
            commands.push((self.index, command));
        }
        self.store.write(appended, durability).unwrap();
        let mut overlay = Overlay::new(&*self.store, state, self.hash)
            .with_cache(std::mem::take(&mut self.cache));
        for (index, command) in &commands {
            let applied =
                black_box(rookery_database::apply(*index, command, &mut overlay).unwrap());
            assert!(matches!(applied.outcome, Some(applied::Outcome::Database(_))));
        }
        (self.hash, self.cache) = (overlay.hash(), overlay.take_cache());
        self.store.write(overlay.into_batch(), Durability::Buffered).unwrap();
    }
}

fn put(number: u64, json: String) -> DocumentWrite {
    let put = PutDocument {
        collection: Some("Orders".into()),
        json: json.into_bytes(),
        ..PutDocument::default()
    };
    DocumentWrite {
        id: format!("orders/{number:08}"),
        condition: None,
        operation: Some(document_write::Operation::Put(put)),
    }
}

/// Returns the CPU time of this thread, so that other programs do not affect the results.
fn on_processor() -> Duration {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(statistics.split(' ').next().unwrap().parse().unwrap())
}

fn writes(c: &mut Criterion) {
    let mut group = c.benchmark_group("writes, CPU time");
    // A sample has 64 entries, in one batch or in 64 batches. That is long enough to measure with a clock that has only
    // a few hundred ticks per second.
    for (entries, batches) in [(1, 64), (64, 1)] {
        let mut databases = [Database::open(), Database::open()];
        // The document length either stays the same or changes in each round.
        let mores: [fn(u64) -> usize; 2] = [|_| 0, |round| usize::try_from(round % 7).unwrap()];
        for (database, more) in databases.iter_mut().zip(mores) {
            for _ in 0..DOCUMENTS.div_ceil(64) {
                database.write(64, more, Durability::Buffered);
            }
        }
        for (counted, mode) in [(0, "same length"), (1, "other length")] {
            group.bench_function(format!("64 entries, {entries} per batch, {mode}"), |b| {
                b.iter_custom(|times| {
                    let mut spent = Duration::ZERO;
                    for _ in 0..times {
                        // Alternate between the two variants, so that other load on the machine affects both.
                        for (position, more) in mores.into_iter().enumerate() {
                            let before = on_processor();
                            for _ in 0..batches {
                                databases[position].write(entries, more, Durability::Buffered);
                            }
                            if position == counted {
                                spent += on_processor().saturating_sub(before);
                            }
                        }
                    }
                    spent
                });
            });
        }
    }
    group.finish();
}

fn loads(c: &mut Criterion) {
    type Next = fn(&Database) -> Command;
    let single: Next = |it| it.command((it.index % 7) as usize);
    let cases: [(&str, u64, u64, Next); 3] = [
        ("20000 puts, 1 per run", 20_000, 1, single),
        ("64000 puts, 64 per run", 1_000, 64, single),
        ("100 bulk batches of 1000", 100, 1, Database::bulk_batch),
    ];
    let mut group = c.benchmark_group("loads");
    group.sample_size(10);
    for (name, runs, entries, next) in cases {
        group.bench_function(name, |b| {
            let load = |database: &mut Database| {
                for _ in 0..runs {
                    database.commit(entries, next, Durability::Buffered);
                }
            };
            b.iter_batched_ref(Database::open, load, BatchSize::PerIteration);
        });
    }
    group.finish();
}

criterion_group!(benches, writes, loads);
criterion_main!(benches);
