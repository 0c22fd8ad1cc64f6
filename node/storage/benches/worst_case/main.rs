//! Lists the most expensive accepted input of each database command and read, with its CPU time (ADR 39).
//!
//! An entry is decoded, applied and written to an encrypted store, as on a replica. The program fails if anything takes
//! half a second. A debug build uses small inputs, and only shows that the scenarios work.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, clippy::print_stderr)]

mod inputs;
mod scenarios;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use prost::Message as _;
use rookery_base::{
    names::{DatabaseId, GroupId},
    os::{allocator::WipingAllocator, thread_time},
};
use rookery_crypto::{Keyring, MasterKey};
use rookery_database::requests::{ReadRequest, Reader, View};
use rookery_proto::{
    document::v1::Position,
    log::v1::{
        Command, DatabaseCommand, DatabaseOutcome, Refusal, RunDue, applied, command,
        database_command,
    },
};
use rookery_state::{
    results::COMMAND_VERSION,
    storage::{Durability, Overlay, Space, StateHash, Store as _, Table},
};
use rookery_storage::Rocks;

#[global_allocator]
static ALLOCATOR: WipingAllocator = WipingAllocator(std::alloc::System);

const GROUP: GroupId = GroupId(7);
const SPACE: Space = Space { table: Table::State, group: GROUP, generation: 1 };
const TIME_MAX: Duration = Duration::from_millis(500);

/// The longest time of each input.
type Times = BTreeMap<String, Duration>;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let has_flag = |flag: &str| arguments.iter().any(|argument| argument == flag);
    // This is how nextest finds the scenarios, which it runs as tests.
    if has_flag("--list") {
        for (name, _) in scenarios::ALL.iter().filter(|_| !has_flag("--ignored")) {
            println!("{name}: test");
        }
        return ExitCode::SUCCESS;
    }
    let filter = arguments.iter().find(|it| !it.starts_with('-')).cloned().unwrap_or_default();
    let (mut times, mut has_failed) = (Times::new(), false);
    for (name, scenario) in scenarios::ALL.iter().filter(|(name, _)| name.contains(&filter)) {
        eprintln!("running {name}");
        // The other scenarios are still worth listing.
        has_failed |= catch_unwind(AssertUnwindSafe(|| scenario(&mut times))).is_err();
    }
    let mut rows = Vec::from_iter(times.into_iter().map(|(input, time)| (time, input)));
    rows.sort();
    for (time, input) in rows.iter().rev() {
        println!("{:>6} ms  {input}", time.as_millis());
    }
    let is_too_slow = !cfg!(debug_assertions) && rows.iter().any(|(time, _)| *time >= TIME_MAX);
    ExitCode::from(u8::from(is_too_slow || has_failed))
}

/// One replica of a database, without Raft.
struct Replica<'t> {
    store: Arc<Rocks>,
    hash: StateHash,
    index: u64,
    now_unix_ms: i64,
    times: &'t mut Times,
    _folder: tempfile::TempDir,
}

impl<'t> Replica<'t> {
    fn new(times: &'t mut Times) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let keyring = Keyring::open(&data, &MasterKey::random().unwrap()).unwrap();
        let store = Rocks::open(&data, keyring).unwrap();
        store.create_key(GROUP).unwrap();
        let hash = StateHash::default();
        Self { store, hash, index: 0, now_unix_ms: 1_000, times, _folder: folder }
    }

    /// Applies a command that only prepares a measurement.
    fn prepare(&mut self, command: DatabaseCommand) -> DatabaseOutcome {
        self.apply(command, true).0.unwrap()
    }

    /// Moves all records from memory to files, where reading them costs more.
    fn flush(&self) {
        self.store.compact_group(GROUP).unwrap();
    }

    /// Measures a command that must be accepted.
    fn measure(&mut self, input: &str, command: DatabaseCommand) -> DatabaseOutcome {
        let (outcome, time) = self.apply(command, true);
        self.note(input, time);
        outcome.unwrap_or_else(|refusal| panic!("{input}: {refusal:?}"))
    }

    /// Measures the command with the highest accepted count, and the refusal of `count_max`. Returns the count.
    fn largest(
        &mut self,
        input: &str,
        count_max: usize,
        command: impl Fn(usize) -> DatabaseCommand,
    ) -> usize {
        self.flush();
        let (mut accepted, mut refused, mut count) = (0, count_max + 1, count_max);
        while count > accepted + accepted / 32 {
            match self.apply(command(count), false) {
                (Ok(_), _) => accepted = count,
                (Err(refusal), time) => {
                    assert_eq!(refusal.reason, "LIMIT_EXCEEDED", "{input}: {refusal:?}");
                    self.note(&format!("{input} (refused)"), time);
                    refused = count;
                }
            }
            count = accepted.midpoint(refused);
        }
        assert!(accepted > 0, "{input}: nothing was accepted");
        self.measure(&format!("{input} (count: {accepted})"), command(accepted));
        accepted
    }

    /// Measures `RunDue` entries until nothing is due.
    fn run_due(&mut self, input: &str) {
        let next_due = |this: &Self| rookery_database::next_due(&*this.store, SPACE).unwrap();
        while next_due(self).is_some_and(|time| time.0 <= self.now_unix_ms) {
            let command =
                inputs::other(database_command::Command::RunDue(RunDue { is_idle: true }));
            self.measure(&format!("RunDue: {input}"), command);
        }
    }

    /// Measures a read, including the encoding of its response.
    fn read<R: ReadRequest>(&mut self, input: &str, fill: impl FnOnce(&mut R)) -> R::Response {
        let mut request = R::default();
        fill(&mut request);
        self.flush();
        let reader = Reader { caller: None, database: DatabaseId(GROUP.0) };
        let view = View {
            read: &*self.store,
            space: SPACE,
            position: Position { index: self.index, registry_revision: 1 },
            node: "n1",
            cluster_id: "",
            size_bytes_max: 0,
            pause: None,
        };
        let started = thread_time();
        let response = R::answer(&request.query(reader).unwrap(), reader, &view).unwrap();
        std::hint::black_box(response.encode_to_vec());
        let rpc = R::NAME.rsplit(['/', '.']).next().unwrap();
        self.note(&format!("{rpc}: {input}"), thread_time() - started);
        response
    }

    fn apply(
        &mut self,
        command: DatabaseCommand,
        is_committed: bool,
    ) -> (Result<DatabaseOutcome, Refusal>, Duration) {
        let index = self.index + 1;
        let entry = Command {
            version: COMMAND_VERSION,
            request_id: [[0; 8], index.to_be_bytes()].concat(),
            author: vec![1; 32],
            at_unix_ms: self.now_unix_ms,
            command: Some(command::Command::Database(command)),
            ..Command::default()
        }
        .encode_to_vec();
        let started = thread_time();
        let mut state = Overlay::new(&*self.store, SPACE, self.hash);
        let applied =
            rookery_database::apply(index, &Command::decode(&*entry).unwrap(), &mut state);
        if is_committed {
            (self.index, self.hash) = (index, state.hash());
            self.store.write(state.into_batch(), Durability::Buffered).unwrap();
        }
        let time = thread_time() - started;
        match applied.unwrap().outcome.unwrap() {
            applied::Outcome::Database(outcome) => (Ok(outcome), time),
            applied::Outcome::Refusal(refusal) => (Err(refusal), time),
            applied::Outcome::Cluster(_) => panic!("an outcome of another group"),
        }
    }

    fn note(&mut self, input: &str, time: Duration) {
        let longest = self.times.entry(input.to_owned()).or_default();
        *longest = time.max(*longest);
    }
}
