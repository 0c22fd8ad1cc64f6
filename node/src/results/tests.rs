//! Tests the retention and pruning of results whose request IDs contain a timestamp.
#![allow(clippy::unwrap_used)]

use rookery_proto::log::v1::{DatabaseCommand, DatabaseOutcome, DocumentWrite};

use super::{testing::Memory, *};

const NOW: i64 = 1_750_000_000_000;
const HOUR: i64 = 3_600_000;

fn uuid_v7(unix_ms: i64, number: u64) -> Vec<u8> {
    [&unix_ms.to_be_bytes()[2..], &[0x70, 0], &number.to_be_bytes()].concat()
}

#[derive(Default)]
struct Group {
    memory: Memory,
    index: u64,
}

impl Group {
    /// Applies a batch. Returns false if a stored result prevented it from running.
    fn write(&mut self, id: &[u8], at_unix_ms: i64, writes: usize) -> bool {
        let batch =
            DatabaseCommand { writes: vec![DocumentWrite::default(); writes], command: None };
        let command = Command {
            version: 1,
            request_id: id.to_vec(),
            author: vec![1; 32],
            at_unix_ms,
            command: Some(command::Command::Database(batch)),
            ..Command::default()
        };
        self.index += 1;
        let mut has_run = false;
        let applied = self.memory.batch(1, |state| {
            once(self.index, &command, state, 0, |_, _| {
                has_run = true;
                Ok((applied::Outcome::Database(DatabaseOutcome::default()), 0))
            })
        });
        applied.unwrap();
        has_run
    }

    fn skip_entries(&mut self) {
        self.index += limits::REQUEST_RESULT_KEPT_ENTRIES;
    }

    /// Runs one pruning pass. Returns the number of remaining results and time keys.
    fn prune(&mut self, now: i64) -> (usize, usize) {
        self.index = (self.index + 1).next_multiple_of(limits::RESULTS_PRUNED_EVERY);
        self.memory.batch(1, |state| prune(state, self.index, Timestamp(now))).unwrap();
        assert_eq!(self.memory.hash, self.memory.rehash());
        let count = |kind| self.memory.records.keys().filter(|key| key[0] == kind).count();
        (count(RESULT) + count(ORDERED_RESULT), count(RESULT_BY_TIME))
    }
}

#[test]
fn retention_does_not_depend_on_the_request_id() {
    for (id, writes, time_keys, kept) in [
        (uuid_v7(NOW, 0), 1, 0, HOUR),
        (uuid_v7(NOW - 60_000, 0), 1, 0, HOUR),
        (uuid_v7(NOW + 60_000, 0), 1, 0, HOUR),
        (uuid_v7(NOW - 5 * HOUR, 0), 1, 1, HOUR),
        (uuid_v7(NOW + 5 * HOUR, 0), 1, 1, HOUR),
        (testing::request_id(1), 1, 1, HOUR),
        (uuid_v7(NOW, 0), 2, 1, 24 * HOUR),
        (uuid_v7(NOW + 23 * HOUR, 0), 2, 0, 24 * HOUR),
    ] {
        let mut group = Group::default();
        assert!(group.write(&id, NOW, writes));
        assert!(!group.write(&id, NOW, writes + 1), "{id:?}: reused for another command");
        assert_eq!(
            group.prune(NOW + 100 * HOUR),
            (1, time_keys),
            "{id:?}: too few entries followed"
        );
        group.skip_entries();
        assert_eq!(group.prune(NOW + kept), (1, time_keys), "{id:?}");
        assert!(!group.write(&id, NOW + kept, writes), "{id:?}");
        assert_eq!(group.prune(NOW + kept + HOUR / 20), (0, 0), "{id:?}");
    }
}

#[test]
fn results_with_time_keys_do_not_block_pruning() {
    let mut group = Group::default();
    let batches = limits::RESULTS_PRUNED_MAX + 10;
    for number in 0..batches as u64 {
        group.write(&uuid_v7(NOW, number), NOW, 2);
    }
    group.write(&uuid_v7(NOW + 1, 0), NOW, 1);
    group.skip_entries();
    assert_eq!(group.prune(NOW + 2 * HOUR), (batches + 1, batches), "a pass is bounded");
    assert_eq!(group.prune(NOW + 2 * HOUR), (batches, batches));
}

#[test]
fn results_are_pruned_after_the_clock_jumps_back() {
    let mut group = Group::default();
    for now in [NOW + 1_000 * HOUR, NOW] {
        group.write(&uuid_v7(now, 0), now, 1);
        group.skip_entries();
        assert_eq!(group.prune(i64::MIN), (1, 0));
        assert_eq!(group.prune(now + 2 * HOUR), (0, 0));
    }
}

#[test]
fn expired_result_can_be_replaced_before_it_is_pruned() {
    let mut group = Group::default();
    for now in [NOW - 2 * HOUR, NOW, NOW + 2 * HOUR] {
        assert!(group.write(&uuid_v7(NOW, 0), now, 1));
        group.skip_entries();
        assert_eq!(group.prune(now), (1, usize::from(now != NOW)));
    }
}
