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
    size_bytes_max: u64,
    /// The size of each outcome.
    outcome_bytes: usize,
}

impl Group {
    /// Applies a batch. Returns false if a stored result or the size limit prevented it from running.
    fn write(&mut self, id: &[u8], at_unix_ms: i64, writes: usize) -> bool {
        let batch =
            DatabaseCommand { writes: vec![DocumentWrite::default(); writes], command: None };
        let command = Command {
            version: 1,
            request_id: id.to_vec(),
            author: vec![1; 32],
            at_unix_ms,
            size_bytes_max: self.size_bytes_max,
            command: Some(command::Command::Database(batch)),
            ..Command::default()
        };
        self.index += 1;
        let mut has_run = false;
        let applied = self.memory.batch(1, |state| {
            once(self.index, &command, state, 0, bytes_max(command.size_bytes_max), |_, _| {
                has_run = true;
                let skipped_bits = vec![1; self.outcome_bytes];
                let outcome = DatabaseOutcome { skipped_bits, ..DatabaseOutcome::default() };
                Ok((applied::Outcome::Database(outcome), 0))
            })
        });
        applied.unwrap();
        has_run
    }

    fn bytes(&self) -> u64 {
        counted_bytes(&self.memory, testing::space(1)).unwrap()
    }

    fn skip_entries(&mut self) {
        self.index += limits::REQUEST_RESULT_KEPT_ENTRIES;
    }

    /// Runs one pruning pass. Returns the number of remaining results and time keys.
    fn prune(&mut self, now: i64) -> (usize, usize) {
        self.index = (self.index + 1).next_multiple_of(limits::RESULTS_PRUNED_EVERY);
        self.memory.batch(1, |state| prune(state, self.index, Timestamp(now))).unwrap();
        assert_eq!(self.memory.hash, self.memory.rehash());
        let results =
            self.memory.records.iter().filter(|(key, _)| matches!(key[0], RESULT | ORDERED_RESULT));
        let sizes = results.map(|(_, it)| it.len() as u64 + limits::RESULT_OVERHEAD_BYTES);
        assert_eq!(self.bytes(), sizes.sum::<u64>());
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
        (uuid_v7(NOW + 23 * HOUR, 0), 2, 1, 24 * HOUR),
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
fn the_floor_of_the_time_keys_follows_the_pruning_and_a_clock_that_jumps_back() {
    let mut group = Group::default();
    for (number, now) in [(1, NOW), (2, NOW + 9 * HOUR), (3, NOW - 9 * HOUR)] {
        let id = testing::request_id(number);
        group.write(&id, now, 1);
        group.skip_entries();
        assert_eq!(group.prune(now + 2 * HOUR), (0, 0));
        assert_eq!(group.memory.records[pruning::TIME_FLOOR], time_key(now + HOUR, &id));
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

#[test]
fn results_stay_within_their_limit_and_recent_ones_are_never_evicted() {
    const RESULT_BYTES: usize = 900_000;
    let max = limits::RESULTS_BYTES_ALLOWED_MIN + RESULT_BYTES as u64;
    let unordered = |_, number| testing::request_id(number);
    for (id, writes) in [(uuid_v7 as fn(i64, u64) -> Vec<u8>, 1), (uuid_v7, 2), (unordered, 1)] {
        let mut group = Group { size_bytes_max: 1, outcome_bytes: RESULT_BYTES, ..<_>::default() };
        let accepted = (0..80).filter(|n| group.write(&id(NOW, *n), NOW, writes)).count();
        assert_eq!(accepted, 75, "the rest is refused");
        let soon = NOW + millis(limits::RESULT_KEPT_MIN);
        assert!(!group.write(&id(soon, 100), soon, writes));
        assert!(!group.write(&id(NOW, 0), soon, writes), "it is still remembered");
        let later = soon + millis(limits::REQUEST_ID_SKEW_MAX) + 1;
        for number in 100..110 {
            assert!(group.write(&id(later, number), later, writes));
            assert!(group.bytes() <= max);
        }
        assert!(!group.write(&id(NOW, 74), later, writes), "only the oldest were evicted");
        group.prune(later);
    }
}
