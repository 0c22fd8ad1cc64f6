//! Measures appends to a Raft log, including the committer and its syncs.

#![allow(missing_docs)] // criterion's macros create undocumented functions.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::sync::Arc;

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use openraft::{
    EntryPayload,
    storage::{IOFlushed, RaftLogStorage as _},
};
use rookery_base::names::GroupId;
use rookery_crypto::{Keyring, MasterKey};
use rookery_proto::log::v1::LogId;
use rookery_raft::{
    committer::Committer,
    log_store::LogStore,
    types::{CommandBytes, Entry, log_id_from},
};
use rookery_state::storage::Store;
use rookery_storage::{Rocks, Sentinel};

const GROUP: GroupId = GroupId(7);
const ENTRIES: u64 = 32_000;
const COMMAND_BYTES: usize = 400;

fn appends(c: &mut Criterion) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut group = c.benchmark_group("appends");
    group.sample_size(10);
    for count in [1, 32] {
        group.bench_function(format!("{ENTRIES} entries, {count} per append"), |b| {
            b.iter(|| runtime.block_on(fill_log(count)));
        });
    }
    group.finish();
}

async fn fill_log(entries_per_append: u64) {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let keyring = Keyring::open(&data, &MasterKey::random().unwrap()).unwrap();
    let store: Arc<dyn Store> = Rocks::open(&data, Arc::clone(&keyring)).unwrap();
    store.create_key(GROUP).unwrap();
    let sentinel = Arc::new(Sentinel::open(&data, &keyring).unwrap().0);
    let committer = Committer::start(Arc::clone(&store), sentinel, |why| panic!("{why}")).unwrap();
    let mut log = LogStore::open(store, GROUP, Arc::clone(&committer)).unwrap();
    let command = Bytes::from(vec![7; COMMAND_BYTES]);
    let entry = |index| Entry {
        log_id: log_id_from(&LogId { term: 1, node_id: 1, index }),
        payload: EntryPayload::Normal(CommandBytes(command.clone())),
    };
    for append in 0..ENTRIES / entries_per_append {
        let first = append * entries_per_append;
        let entries: Vec<_> = (first..first + entries_per_append).map(entry).collect();
        log.append(entries, IOFlushed::noop()).await.unwrap();
    }
    committer.drained().await.unwrap();
}

criterion_group!(benches, appends);
criterion_main!(benches);
