//! Measures the CPU time for appending, applying and writing database entries, and how much of it is spent on counting
//! documents. Documents are overwritten either with the same length (the counts do not change) or with a different
//! length (two more records are written).

#![allow(missing_docs)] // criterion's macros create undocumented functions.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::{hint::black_box, sync::Arc, time::Duration};

use criterion::{Criterion, criterion_group, criterion_main};
use prost::Message as _;
use rookery_base::names::GroupId;
use rookery_crypto::{Keyring, MasterKey};
use rookery_proto::log::v1::{
    Command, DatabaseCommand, DocumentWrite, PutDocument, command, document_write,
};
use rookery_state::storage::{Batch, Durability, Overlay, Space, StateHash, Store as _, Table};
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
        Self { store, hash: StateHash::default(), index: 0, _folder: folder }
    }

    /// Returns a command that writes one document, with `more` additional bytes.
    fn command(&self, more: usize) -> Command {
        let json = format!("{{\"text\":\"{}\"}}", "x".repeat(BYTES + more));
        let put = PutDocument {
            collection: Some("Orders".into()),
            json: json.into_bytes(),
            ..PutDocument::default()
        };
        let write = DocumentWrite {
            id: format!("orders/{}", self.index % DOCUMENTS),
            condition: None,
            operation: Some(document_write::Operation::Put(put)),
        };
        Command {
            version: 1,
            request_id: [[0; 8], self.index.to_be_bytes()].concat(),
            author: vec![1; 32],
            at_unix_ms: 1_800_000_000_000,
            command: Some(command::Command::Database(DatabaseCommand {
                writes: vec![write],
                command: None,
            })),
            ..Command::default()
        }
    }

    /// Appends, syncs and applies a batch of entries, as the Raft log and state machine would.
    fn write(&mut self, entries: u64, more: impl Fn(u64) -> usize, durability: Durability) {
        let log = Space { table: Table::Raft, group: GROUP, generation: 0 };
        let state = Space { table: Table::State, group: GROUP, generation: 1 };
        let mut appended = Batch::default();
        let mut commands = Vec::new();
        for _ in 0..entries {
            self.index += 1;
            let command = self.command(more(self.index / DOCUMENTS));
            appended.put(log, self.index.to_be_bytes(), command.encode_to_vec());
            commands.push((self.index, command));
        }
        self.store.write(appended, durability).unwrap();
        let mut overlay = Overlay::new(&*self.store, state, self.hash);
        for (index, command) in &commands {
            black_box(rookery_database::apply(*index, command, &mut overlay).unwrap());
        }
        self.hash = overlay.hash();
        self.store.write(overlay.into_batch(), Durability::Buffered).unwrap();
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

criterion_group!(benches, writes);
criterion_main!(benches);
