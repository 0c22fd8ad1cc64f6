//! The samples of released versions contain every kind of record that this build can store (ADR 70).
//!
//! `cluster-tests/tests/cluster/upgrades.rs` starts nodes on the same samples and compares their content.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    ops::{Bound, ControlFlow},
    path::Path,
    process::Command,
};

use rookery_backup::{Batch, Folder, Repository, Selection, Unpaced};
use rookery_base::names::GroupId;
use rookery_crypto::{BackupKey, Keyring, MasterKey, MasterKeySource};
use rookery_proto::log::v1::ClusterBackupPart;
use rookery_state::storage::{Space, StateHash, Table};
use tempfile::TempDir;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-tests/upgrades/samples");

// The kinds are read from their declarations, so that a new one cannot be forgotten here.
const CLUSTER_RECORDS: &str = include_str!("../../cluster/src/records.rs");
const DATABASE_RECORDS: &str = include_str!("../../database/src/records.rs");
const CLUSTER_PROTO: &str = include_str!("../../../proto/internal/rookery/log/v1/command.proto");
const DATABASE_PROTO: &str = include_str!("../../../proto/internal/rookery/log/v1/database.proto");

#[test]
fn data_folders_contain_every_kind_of_record() {
    let (mut cluster, mut database) = (BTreeSet::new(), BTreeSet::new());
    for sample in samples() {
        for (group, prefixes) in key_prefixes(sample.path()) {
            let found = if group == GroupId::CLUSTER { &mut cluster } else { &mut database };
            found.extend(prefixes);
        }
    }
    check(&declared(CLUSTER_RECORDS, "\nrecords! {", " 0x", 16), &cluster);
    check(&declared(DATABASE_RECORDS, " enum Prefix {", " = 0x", 16), &database);
}

#[test]
fn backups_of_databases_contain_every_kind_of_item() {
    let mut kinds = declared(DATABASE_PROTO, "\nmessage BackupItem {", " = ", 10);
    kinds.retain(|_, name| name != "ImportItem imported"); // Only migrations have this kind.
    let found: BTreeSet<u32> =
        samples().iter().flat_map(|sample| backup_items(sample.path())).collect();
    check(&kinds, &found);
}

#[test]
fn backups_of_clusters_contain_every_kind_of_record() {
    let kinds = declared(CLUSTER_PROTO, "\nmessage ClusterBackupRecord {", " = ", 10);
    let found: BTreeSet<u32> =
        samples().iter().flat_map(|sample| cluster_records(sample.path())).collect();
    check(&kinds, &found);
}

fn check(kinds: &BTreeMap<u32, String>, found: &BTreeSet<u32>) {
    let missing: Vec<_> = kinds.iter().filter(|(number, _)| !found.contains(*number)).collect();
    assert!(
        missing.is_empty(),
        "no sample contains {missing:?}; add them to cluster-tests/upgrades/write_sample.py, and write the sample of \
         the next release (docs/adding-things.md)"
    );
}

/// Returns the numbers and names in the block that begins with `start`. Each line has a name, `separator` and a number.
fn declared(source: &str, start: &str, separator: &str, radix: u32) -> BTreeMap<u32, String> {
    let block = source.split_once(start).unwrap().1.split_once("\n}").unwrap().0;
    let mut kinds = BTreeMap::new();
    for line in block.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        let Some((name, rest)) = line.split_once(separator) else { continue };
        let digits: String = rest.chars().take_while(|it| it.is_digit(radix)).collect();
        kinds.insert(u32::from_str_radix(&digits, radix).unwrap(), name.to_owned());
    }
    assert!(kinds.len() >= 8, "found only {kinds:?} after {start:?}: has the declaration changed?");
    kinds
}

/// Unpacks each sample into a temporary folder.
fn samples() -> Vec<TempDir> {
    let mut samples = Vec::new();
    for entry in fs::read_dir(SAMPLES).unwrap() {
        let archive = entry.unwrap().path().join("files.tar.gz");
        let folder = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xzf"]).arg(&archive).arg("-C").arg(folder.path());
        assert!(tar.status().unwrap().success(), "cannot unpack {}", archive.display());
        samples.push(folder);
    }
    samples
}

/// Returns the first bytes of the keys in each group's state. Also compares each state with its stored hash.
fn key_prefixes(sample: &Path) -> BTreeMap<GroupId, BTreeSet<u32>> {
    let data = sample.join("n1/data");
    let source = MasterKeySource::File(sample.join("n1/master.key"));
    let master = MasterKey::load(&source, &data, None).unwrap();
    let keyring = Keyring::open(&data, &master).unwrap();
    let verified = rookery_storage::verify(&data, &keyring).unwrap();
    assert_eq!(verified.failures, 0, "{:?}", verified.listed);
    let read = rookery_storage::open_read_only(&data, &keyring).unwrap();
    let mut found = BTreeMap::new();
    for &(_, group) in verified.records.keys().filter(|key| key.0 == Table::State.name()) {
        let (generation, applied) = rookery_raft::applied::read_record(&*read, group).unwrap();
        let space = Space { table: Table::State, group, generation };
        let (mut prefixes, mut hash) = (BTreeSet::new(), StateHash::default());
        let mut visit = |key: &[u8], value: Vec<u8>| {
            prefixes.insert(u32::from(key[0]));
            hash.add(key, &value);
            ControlFlow::Continue(())
        };
        read.scan(space, &[], Bound::Unbounded, &mut visit).unwrap();
        assert_eq!(hash, applied.hash, "the state hash of group {group}");
        found.insert(group, prefixes);
    }
    found
}

/// Returns the field numbers of the items that restores read from the backups of a sample.
fn backup_items(sample: &Path) -> BTreeSet<u32> {
    let key = backup_key(sample);
    let folder = Folder::open(&sample.join("backups"), None).unwrap();
    let repository = Repository { store: &folder, pace: &Unpaced };
    let mut found = BTreeSet::new();
    for cluster_id in repository.clusters().unwrap() {
        for location in repository.locations(&cluster_id).unwrap() {
            let selection = Selection {
                cluster_id: cluster_id.clone(),
                database_id: location.database_id,
                ..Selection::default()
            };
            let plan = repository.plan(&selection, &key).unwrap();
            plan.read(&repository, &key, &mut |batch: Batch| {
                found.extend(batch.items.iter().map(field_number));
                Ok(())
            })
            .unwrap();
        }
    }
    found
}

/// Returns the field numbers of the records in the cluster backup of a sample.
fn cluster_records(sample: &Path) -> BTreeSet<u32> {
    let key = backup_key(sample);
    let file = File::open(sample.join("cluster.backup")).unwrap();
    let mut reader = rookery_crypto::cluster_backup_reader(file, &key).unwrap();
    let mut found = BTreeSet::new();
    loop {
        let part = ClusterBackupPart::read_from(&mut reader).unwrap();
        found.extend(part.records.iter().map(field_number));
        if part.summary.is_some() {
            return found;
        }
    }
}

fn backup_key(sample: &Path) -> BackupKey {
    BackupKey::given(rookery_crypto::read_backup_key(&sample.join("backup.key")).unwrap())
}

/// Returns the number of the case that is set in a message with a single `oneof`.
fn field_number<M: prost::Message>(message: &M) -> u32 {
    let bytes = message.encode_to_vec();
    let key = prost::encoding::decode_key(&mut bytes.as_slice());
    key.expect("this build does not know a kind that a sample contains").0
}
