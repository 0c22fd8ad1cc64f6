//! Measures queries and index builds on the encrypted store, without Raft and the network.
//!
//! To count the instructions of one case without its preparation, run this program with `--test` and a filter under
//! `valgrind --tool=callgrind --zero-before='*start_counting*'`.

#![allow(missing_docs)] // criterion's macros create undocumented functions.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::{
    cell::{Cell, LazyCell},
    hint::black_box,
    sync::Arc,
    time::{Duration, Instant},
};

use criterion::{Criterion, criterion_group, criterion_main};
use futures::TryStreamExt as _;
use rookery_base::{
    names::{DatabaseId, GroupId},
    os::allocator::WipingAllocator,
};
use rookery_crypto::{Keyring, MasterKey};
use rookery_database::requests::Reader;
use rookery_proto::{
    document::v1::{Position, QueryDocumentsRequest},
    index::v1::{IndexDefinition, IndexField},
    log::v1::{
        Command, DatabaseCommand, DocumentWrite, PutDocument, PutIndex, RunDue, applied, command,
        database_command, document_write,
    },
};
use rookery_query::{Request, Scheduler, Snapshot};
use rookery_state::{
    results::COMMAND_VERSION,
    storage::{Durability, Overlay, Space, StateHash, Store as _, Table},
};
use rookery_storage::Rocks;
use tokio::runtime::Runtime;

#[global_allocator]
static ALLOCATOR: WipingAllocator = WipingAllocator(std::alloc::System);

const GROUP: GroupId = GroupId(7);
const SPACE: Space = Space { table: Table::State, group: GROUP, generation: 1 };
/// They fit into the block cache.
const DOCUMENTS: usize = 30_000;
/// A prime that does not divide [`DOCUMENTS`], so multiplying by it shuffles the numbers.
const SHUFFLE: usize = 7_919;
const COUNTRIES: [&str; 5] = ["Austria", "Brazil", "Canada", "Denmark", "Finland"];

/// One replica of a database with orders, and an index on `Number`.
struct Database {
    store: Arc<Rocks>,
    hash: Cell<StateHash>,
    index: Cell<u64>,
    scheduler: Arc<Scheduler>,
    runtime: Runtime,
    _folder: tempfile::TempDir,
}

impl Database {
    fn load() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let keyring = Keyring::open(&data, &MasterKey::random().unwrap()).unwrap();
        let store = Rocks::open(&data, keyring).unwrap();
        store.create_key(GROUP).unwrap();
        let database = Self {
            store,
            hash: Cell::default(),
            index: Cell::new(0),
            scheduler: Arc::new(Scheduler::new(Duration::ZERO)),
            runtime: Runtime::new().unwrap(),
            _folder: folder,
        };
        for start in (0..DOCUMENTS).step_by(1_000) {
            database.apply((start..start + 1_000).map(order).collect(), None);
        }
        database.store.compact_group(GROUP).unwrap();
        database.build_index("Number");
        database.store.flush().unwrap();
        // Fills the block cache.
        database.query("from Orders where Number >= 0 and Freight < 0", "{}");
        start_counting();
        database
    }

    /// Builds an index with a new name.
    fn build_index(&self, path: &str) {
        let definition = IndexDefinition {
            name: format!("{path}{}", self.index.get()),
            collection: "Orders".into(),
            fields: vec![IndexField { path: path.into(), text: false }],
            ..IndexDefinition::default()
        };
        let put = PutIndex { definition: Some(definition), expected_revision: None };
        self.apply(Vec::new(), Some(database_command::Command::PutIndex(put)));
        while rookery_database::next_due(&*self.store, SPACE).unwrap().is_some_and(|it| it.0 == 0) {
            self.apply(
                Vec::new(),
                Some(database_command::Command::RunDue(RunDue { is_idle: true })),
            );
        }
    }

    fn apply(&self, writes: Vec<DocumentWrite>, command: Option<database_command::Command>) {
        let index = self.index.get() + 1;
        let entry = Command {
            version: COMMAND_VERSION,
            request_id: [[0; 8], index.to_be_bytes()].concat(),
            author: vec![1; 32],
            at_unix_ms: 1_800_000_000_000,
            command: Some(command::Command::Database(DatabaseCommand { writes, command })),
            ..Command::default()
        };
        let mut state = Overlay::new(&*self.store, SPACE, self.hash.get());
        let outcome = rookery_database::apply(index, &entry, &mut state).unwrap().outcome;
        assert!(matches!(outcome, Some(applied::Outcome::Database(_))), "{outcome:?}");
        self.index.set(index);
        self.hash.set(state.hash());
        self.store.write(state.into_batch(), Durability::Buffered).unwrap();
    }

    /// Returns the number of rows.
    fn query(&self, text: &str, parameters: &str) -> usize {
        let message = QueryDocumentsRequest {
            query: text.into(),
            parameters: parameters.into(),
            ..QueryDocumentsRequest::default()
        };
        let reader = Reader { caller: None, database: DatabaseId(GROUP.0) };
        let request = Request::new(message, reader).unwrap();
        let position = Position { index: self.index.get(), registry_revision: 1 };
        let snapshot = Snapshot { read: self.store.view(), space: SPACE, position };
        let deadline = Instant::now() + Duration::from_secs(600);
        self.runtime.block_on(async {
            let mut messages = self.scheduler.start(request, snapshot, None, deadline).unwrap();
            let mut rows = 0;
            while let Some(message) = messages.try_next().await.unwrap() {
                rows += message.rows.len();
            }
            rows
        })
    }
}

/// Marks the end of the preparation for callgrind.
#[inline(never)]
fn start_counting() {
    black_box("start counting");
}

/// Returns a write of about 700 bytes.
fn order(position: usize) -> DocumentWrite {
    let number = position * SHUFFLE % DOCUMENTS;
    let (company, freight) = (number * 31 % 20_000, number * 17 % 1_000);
    let country = COUNTRIES[position % COUNTRIES.len()];
    let line = |line: usize| {
        let product = (number + line * 37) % 2_000;
        format!(
            r#"{{"Product":"products/{product}","ProductName":"Bakolder Tivan","PricePerUnit":{product}.25,"Quantity":12,"Discount":0.05}}"#
        )
    };
    let lines = Vec::from_iter((0..=position % 6).map(line)).join(",");
    let json = format!(
        r#"{{"Number":{number},"Company":"companies/{company}","Employee":"employees/17","OrderedAt":"2024-01-01T00:00:17","ShippedAt":"2024-01-09T10:20:30","ShipTo":{{"Name":"Dolfan Merkisu","Line1":"Hanverto Pazol {freight}","City":"Runseka","Region":null,"PostalCode":"{company}","Country":"{country}"}},"ShipVia":"shippers/3","Freight":{freight}.75,"Lines":[{lines}]}}"#
    );
    let put = PutDocument {
        collection: Some("Orders".into()),
        json: json.into_bytes(),
        ..PutDocument::default()
    };
    DocumentWrite {
        id: format!("orders/{position:08}"),
        condition: None,
        operation: Some(document_write::Operation::Put(put)),
    }
}

fn queries(c: &mut Criterion) {
    let orders = LazyCell::new(Database::load);
    let numbers = |count: usize| (0..count).map(|it| it * SHUFFLE % (DOCUMENTS - 100));
    let mut group = c.benchmark_group("queries");
    group.sample_size(10);
    group.bench_function("1000 point queries", |b| {
        let database = &*orders;
        b.iter(|| {
            for number in numbers(1_000) {
                let parameters = format!(r#"{{"n":{number}}}"#);
                assert_eq!(database.query("from Orders where Number = $n", &parameters), 1);
            }
        });
    });
    group.bench_function("100 ranges of 100 rows", |b| {
        let database = &*orders;
        let text = "from Orders where Number >= $low and Number < $high order by Number";
        b.iter(|| {
            for low in numbers(100) {
                let parameters = format!(r#"{{"low":{low},"high":{}}}"#, low + 100);
                assert_eq!(database.query(text, &parameters), 100);
            }
        });
    });
    group.bench_function("scan with a filter", |b| {
        let database = &*orders;
        let text = "from Orders where Freight > 900 and ShipTo.Country = 'Brazil' select count()";
        b.iter(|| assert_eq!(database.query(text, "{}"), 1));
    });
    group.bench_function("back-fill", |b| {
        b.iter_custom(|times| {
            let mut spent = Duration::ZERO;
            for _ in 0..times {
                // Each build starts with the same state.
                let database = Database::load();
                let started = Instant::now();
                database.build_index("Company");
                spent += started.elapsed();
            }
            spent
        });
    });
    group.finish();
}

criterion_group!(benches, queries);
criterion_main!(benches);
