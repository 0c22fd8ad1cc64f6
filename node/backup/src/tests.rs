//! Chains in a real folder: selection, damage, retention and limits.
#![allow(clippy::unwrap_used)]

use std::{cell::Cell, fs, path::PathBuf, sync::Arc};

use prost::Message as _;
use rookery_base::names::DatabaseId;
use rookery_crypto::{
    BACKUP_HEADER_BYTES, BackupKey, BackupWriter, SecretKey, limits::BACKUP_CHUNK_BYTES,
};
use rookery_proto::{
    Reason,
    log::v1::{
        BackupManifest, Command, DatabaseCommand, DocumentWrite, PutDocument, backup_item::Item,
        command, document_write::Operation,
    },
    refusal::refusal,
    task::v1::BackupSummary,
};
use rookery_state::results::testing::{Memory, request_id, space};
use tempfile::TempDir;

use super::*;

const DATABASE: u64 = 7;
const DAY_MS: i64 = 24 * 3_600_000;

/// A database in memory, and a folder for its backups.
struct Fixture {
    root: TempDir,
    folder: Folder,
    key: BackupKey,
    memory: Memory,
    index: u64,
}

fn key(byte: u8) -> BackupKey {
    BackupKey::given(SecretKey::take(&mut [byte; 32]))
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::open(root.path(), None).unwrap();
        Self { root, folder, key: key(1), memory: Memory::default(), index: 0 }
    }

    fn repository(&self) -> Repository<'_> {
        Repository { store: &self.folder, pace: &Unpaced }
    }

    /// Stores a document with this many random bytes.
    fn put(&mut self, id: &str, bytes: usize) {
        let mut noise = vec![0; bytes];
        rookery_crypto::random(&mut noise).unwrap();
        let json = format!(r#"{{"noise":"{}"}}"#, hex::encode(noise)).into_bytes();
        let operation = Some(Operation::Put(PutDocument { json, ..PutDocument::default() }));
        let writes = vec![DocumentWrite { id: id.into(), condition: None, operation }];
        self.index += 1;
        let command = Command {
            version: 1,
            request_id: request_id(self.index),
            author: vec![1; 32],
            command: Some(command::Command::Database(DatabaseCommand { writes, command: None })),
            ..Command::default()
        };
        let apply = |state: &mut rookery_state::storage::Overlay<'_>| {
            rookery_database::apply(self.index, &command, state)
        };
        self.memory.batch(DATABASE, apply).unwrap();
    }

    fn manifest(&self, day: i64) -> BackupManifest {
        BackupManifest {
            cluster_id: "c".into(),
            database_id: DATABASE,
            database_name: "sales".into(),
            index: self.index,
            unix_ms: day * DAY_MS,
            settings: None,
        }
    }

    fn backup(&self, day: i64, owner: Owner, after: Option<&BackupSummary>) -> Backup<'_> {
        Backup {
            read: Arc::new(self.memory.clone()),
            space: space(DATABASE),
            manifest: self.manifest(day),
            key: &self.key,
            owner,
            has_own_limits: false,
            epoch: 1,
            chain: after.map(|it| ChainName::parse(&it.chain).unwrap()),
        }
    }

    /// Stores the document `day`, and writes a backup of schedule 1.
    fn back_up(&mut self, day: i64, after: Option<&BackupSummary>) -> BackupSummary {
        self.put(&day.to_string(), 100);
        self.backup(day, Owner::Task(1), after).write(&self.repository(), &|_| ()).unwrap()
    }

    /// Writes one chain, with a backup on each of these days.
    fn chain(&mut self, days: &[i64]) -> BackupSummary {
        days.iter().fold(None, |last, day| Some(self.back_up(*day, last.as_ref()))).unwrap()
    }

    fn path(&self, backup: &BackupSummary, file: &str) -> PathBuf {
        self.root.path().join(format!("c/{DATABASE}/{}/{file}", backup.chain))
    }

    /// Returns the IDs of the restored documents, or the reason and the message of the error.
    fn restore(&self, change: impl FnOnce(&mut Selection)) -> String {
        let mut selection = Selection { database_id: DATABASE, ..Selection::default() };
        change(&mut selection);
        let (repository, mut ids) = (self.repository(), Vec::new());
        let mut store = |batch: Batch| {
            for item in batch.items {
                if let Some(Item::Document(document)) = item.item {
                    ids.push(document.id);
                }
            }
            Ok(())
        };
        let plan = repository.plan(&selection, &self.key);
        match plan.and_then(|plan| plan.read(&repository, &self.key, &mut store)) {
            Ok(()) => ids.join(" "),
            Err(error) => format!("{} {}", error.reason, error.message),
        }
    }

    fn chain_days(&self) -> Vec<i64> {
        let names = self.repository().chain_names(&Location::new("c", DATABASE).unwrap());
        names.unwrap().iter().map(|it| it.unix_ms / DAY_MS).collect()
    }
}

#[track_caller]
fn assert_error(outcome: &str, reason: Reason, part: &str) {
    assert!(outcome.starts_with(reason.as_str()) && outcome.contains(part), "{outcome}");
}

#[test]
fn restore_uses_the_newest_backup_up_to_its_time() {
    let mut fixture = Fixture::new();
    assert_error(&fixture.restore(|_| ()), Reason::BackupIncomplete, "no backup");
    let first = fixture.chain(&[1, 3]);
    fixture.backup(4, Owner::Once(9), None).write(&fixture.repository(), &|_| ()).unwrap();
    let first = fixture.back_up(5, Some(&first));
    assert_eq!((first.sequence, first.documents), (2, 1));
    fixture.chain(&[7, 8]);
    for (day, expected) in [(1, "1"), (2, "1"), (4, "1 3"), (6, "1 3 5"), (9, "1 3 5 7 8")] {
        assert_eq!(
            fixture.restore(|it| it.until_unix_ms = Some(day * DAY_MS)),
            expected,
            "day {day}"
        );
    }
    assert_eq!(fixture.restore(|it| it.chain = ChainName::parse(&first.chain)), "1 3 5");
    let early = fixture.restore(|it| it.until_unix_ms = Some(1));
    assert_error(
        &early,
        Reason::BackupIncomplete,
        "earliest possible time is 1970-01-02T00:00:00Z",
    );
    assert_error(
        &fixture.restore(|it| it.cluster_id = "../c".into()),
        Reason::BackupIncomplete,
        "",
    );
    fixture.key = key(2);
    assert_error(&fixture.restore(|_| ()), Reason::BackupKeyWrong, "0-1.rkb");
}

#[test]
fn later_backup_is_the_newest_even_if_its_writer_has_a_slower_clock() {
    let mut fixture = Fixture::new();
    let mut last = fixture.back_up(2, None);
    for (id, owner, is_full) in
        [("a", Owner::Task(1), true), ("b", Owner::Task(1), false), ("c", Owner::Once(9), true)]
    {
        fixture.put(id, 10);
        let mut backup = fixture.backup(2, owner, Some(&last).filter(|_| !is_full));
        backup.manifest.unix_ms -= 500;
        last = backup.write(&fixture.repository(), &|_| ()).unwrap();
        assert!(fixture.restore(|_| ()).ends_with(id), "{id}");
    }
}

#[test]
fn every_damage_names_its_file() {
    let mut fixture = Fixture::new();
    let other = fixture.chain(&[1, 2]);
    let full = fixture.back_up(3, None);
    fixture.put("large", 3 * BACKUP_CHUNK_BYTES);
    let last = fixture.back_up(4, Some(&full));
    let path = fixture.path(&last, "1-1.rkb");
    let good = fs::read(&path).unwrap();
    let flip = |at: usize| {
        let mut bytes = good.clone();
        bytes[at] ^= 1;
        bytes
    };
    let border = BACKUP_HEADER_BYTES + 2 * (BACKUP_CHUNK_BYTES + 16);
    let mut damaged = Vec::from_iter((0..BACKUP_HEADER_BYTES).map(flip));
    damaged.extend([
        flip(good.len() / 2),
        flip(good.len() - 1),
        good[..border].to_vec(),
        Vec::new(),
    ]);
    damaged
        .extend([[&good[..], b"x"].concat(), fs::read(fixture.path(&other, "1-1.rkb")).unwrap()]);
    for bytes in damaged {
        fs::write(&path, bytes).unwrap();
        let name = format!("{}/1-1.rkb", last.chain);
        assert_error(&fixture.restore(|_| ()), Reason::BackupDamaged, &name);
    }
    assert_eq!(fixture.restore(|it| it.until_unix_ms = Some(4 * DAY_MS - 1)), "1 2 3");
}

#[test]
fn missing_file_is_refused_unless_an_older_state_is_accepted() {
    for file in ["1-1.rkb", "1.json"] {
        let mut fixture = Fixture::new();
        let last = fixture.chain(&[1, 2, 3]);
        fs::remove_file(fixture.path(&last, file)).unwrap();
        assert_error(&fixture.restore(|_| ()), Reason::BackupIncomplete, file);
        assert_eq!(fixture.restore(|it| it.accept_older = true), "1");
        assert_eq!(fixture.back_up(4, Some(&last)).sequence, 0, "a broken chain is not continued");
    }
}

#[test]
fn prepared_content_is_bounded() {
    let mut fixture = Fixture::new();
    let backup = fixture.back_up(1, None);
    let frame = |bytes: &[u8]| [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat();
    // A document whose record has 300,000 empty attachments.
    let nest = |tag: u8, bytes: Vec<u8>| [vec![tag], bytes.encode_to_vec()[1..].to_vec()].concat();
    let many = nest(0x2a, nest(0x12, [0x52, 0].repeat(300_000)));
    let manifest = frame(&fixture.manifest(1).encode_to_vec());
    let path_name = BackupManifest { cluster_id: "../..".into(), ..fixture.manifest(1) };
    for (content, problem) in [
        ([manifest.clone(), vec![0xff; 64 << 20]].concat(), "too large"),
        ([manifest, frame(&many)].concat(), "an item is malformed"),
        (frame(&path_name.encode_to_vec()), "its manifest is malformed"),
    ] {
        let file = fs::File::create(fixture.path(&backup, "0-1.rkb")).unwrap();
        let mut out = BackupWriter::full(file, &fixture.key, DatabaseId(DATABASE), 1024).unwrap();
        zstd::stream::copy_encode(content.as_slice(), &mut out, 1).unwrap();
        out.finish().unwrap();
        assert_error(&fixture.restore(|_| ()), Reason::BackupDamaged, problem);
    }
}

#[test]
fn files_reveal_neither_names_nor_content() {
    let mut fixture = Fixture::new();
    fixture.put("planted-marker", 0);
    let backup = fixture.back_up(1, None);
    for file in ["0-1.rkb", "0.json"] {
        let text =
            String::from_utf8_lossy(&fs::read(fixture.path(&backup, file)).unwrap()).into_owned();
        assert!(!text.contains("sales") && !text.contains("planted"), "{file}");
    }
    let (repository, location) = (fixture.repository(), Location::new("c", DATABASE).unwrap());
    let chain = repository.chain(&location, ChainName::parse(&backup.chain).unwrap()).unwrap();
    for (key, name) in [(None, ""), (Some(&key(2)), ""), (Some(&fixture.key), "sales")] {
        let described = repository.describe(&chain, key).unwrap();
        assert_eq!((described.database_name.as_str(), described.points.len()), (name, 1));
    }
}

#[test]
fn retention_keeps_young_chains_and_those_of_others() {
    for (chains, since_day, expected) in [
        (1, 100, vec![0, 1, 8]),
        (0, 100, vec![0, 1, 8]),
        (2, 100, vec![0, 1, 6, 8]),
        (1, 5, vec![0, 1, 4, 6, 8]),
    ] {
        let mut fixture = Fixture::new();
        for (day, owner) in [(0, Owner::Once(1)), (1, Owner::Task(2))] {
            fixture.backup(day, owner, None).write(&fixture.repository(), &|_| ()).unwrap();
        }
        for days in [[2, 3], [4, 5], [6, 7], [8, 9]] {
            fixture.chain(&days);
        }
        let retention = Retention { chains, since_unix_ms: since_day * DAY_MS };
        let location = Location::new("c", DATABASE).unwrap();
        fixture.repository().apply_retention(&location, 1, retention).unwrap();
        assert_eq!(fixture.chain_days(), expected, "{retention:?}");
    }
}

#[test]
fn retention_keeps_the_newest_chain_of_each_key() {
    let mut fixture = Fixture::new();
    for (day, byte) in [(1, 1), (2, 1), (3, 2), (4, 2)] {
        fixture.key = key(byte);
        fixture.chain(&[day]);
    }
    let retention = Retention { chains: 1, since_unix_ms: 100 * DAY_MS };
    let location = Location::new("c", DATABASE).unwrap();
    fixture.repository().apply_retention(&location, 1, retention).unwrap();
    assert_eq!(fixture.chain_days(), [2, 4]);
}

#[test]
fn incomplete_chain_displaces_no_complete_one_and_is_cleaned_up() {
    let mut fixture = Fixture::new();
    fixture.chain(&[1]);
    let interrupted = fixture.chain(&[2]);
    fs::remove_file(fixture.path(&interrupted, "0.json")).unwrap();
    let (repository, location) = (fixture.repository(), Location::new("c", DATABASE).unwrap());
    repository
        .apply_retention(&location, 1, Retention { chains: 1, since_unix_ms: i64::MAX })
        .unwrap();
    repository.delete_leftovers(&location, &|owner| owner == Owner::Task(2)).unwrap();
    assert_eq!((fixture.chain_days(), fixture.restore(|_| ())), (vec![1, 2], "1".to_owned()));
    repository.delete_leftovers(&location, &|owner| owner == Owner::Task(1)).unwrap();
    assert_eq!(fixture.chain_days(), [1]);
}

#[test]
fn backup_that_exceeds_the_limit_of_its_database_leaves_no_file() {
    let mut fixture = Fixture::new();
    fixture.put("large", 10_000);
    let first = fixture.chain(&[1]);
    fixture.folder = Folder::open(fixture.root.path(), Some(first.bytes * 3 / 2)).unwrap();
    let error = fixture.backup(2, Owner::Task(1), None).write(&fixture.repository(), &|_| ());
    assert_eq!(error.unwrap_err().reason, Reason::DestinationFull);
    assert_eq!(fixture.chain_days(), [1]);
    let protected = Backup { has_own_limits: true, ..fixture.backup(3, Owner::Task(2), None) };
    protected.write(&fixture.repository(), &|_| ()).unwrap();
}

#[test]
fn backup_cannot_claim_another_cluster() {
    let mut fixture = Fixture::new();
    fixture.chain(&[1]);
    std::fs::rename(fixture.root.path().join("c"), fixture.root.path().join("other")).unwrap();
    assert_error(&fixture.restore(|_| ()), Reason::BackupDamaged, "another cluster");
}

/// Stops the work at a given step.
struct Countdown(Cell<u32>);

impl Pace for Countdown {
    fn pause(&self) {}

    fn resume(&self) -> Result<()> {
        let left =
            self.0.get().checked_sub(1).ok_or_else(|| refusal(Reason::StaleEpoch, "stopped"))?;
        self.0.set(left);
        Ok(())
    }
}

#[test]
fn chain_stays_valid_wherever_a_backup_is_stopped() {
    for steps in 0.. {
        let mut fixture = Fixture::new();
        let full = fixture.chain(&[1]);
        fixture.put("2", 100);
        let repository = Repository { store: &fixture.folder, pace: &Countdown(steps.into()) };
        let result = fixture.backup(2, Owner::Task(1), Some(&full)).write(&repository, &|_| ());
        assert!(["1", "1 2"].contains(&fixture.restore(|_| ()).as_str()), "{steps} steps");
        assert_eq!(fixture.back_up(3, Some(&full)).chain, full.chain);
        assert_eq!(fixture.restore(|_| ()), "1 2 3", "{steps} steps");
        match result {
            Ok(_) => break,
            Err(error) => assert_eq!(error.reason, Reason::StaleEpoch),
        }
    }
}
