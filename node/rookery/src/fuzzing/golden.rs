//! Golden test for both state machines: records their replies to a fixed set of entries, and the resulting states.
//!
//! Nodes running different versions apply the same log, so any difference in the golden file means that their replicas
//! would diverge. The file may change only with a new command version. `UPDATE_EXPECT=1` rewrites it.

use std::{collections::BTreeSet, fmt::Write as _};

use prost::{
    Message as _,
    encoding::{self, WireType},
};
use rookery_base::fuzzing::{mutate, push_piece};
use rookery_proto::log::v1::{Applied, applied};
use rookery_state::storage::StateHash;
use sha2::{Digest as _, Sha256};

/// Number of mutated inputs for each state machine.
const MUTATED: u64 = 1_000;
/// Number of commands of each kind.
const FIELDS_TRIED: u8 = 48;

type Replies = fn(&[u8]) -> (Vec<Applied>, StateHash);

#[test]
fn replies_and_states_match_the_previous_build() {
    let mut printed = "# Replies to the entries of the fuzz targets' seeds, the hash of the replies, and that of the state.\n"
        .to_owned();
    print(
        &mut printed,
        "cluster",
        rookery_cluster::fuzzing::replies,
        &rookery_cluster::fuzzing::seeds(),
    );
    print_kinds(&mut printed);
    print(
        &mut printed,
        "database",
        rookery_database::fuzzing::replies,
        &rookery_database::fuzzing::command_seeds(),
    );
    expect_test::expect_file!["replies.golden.txt"].assert_eq(&printed);
}

fn print(printed: &mut String, group: &str, replies: Replies, seeds: &[Vec<u8>]) {
    for (number, seed) in seeds.iter().enumerate() {
        let (replies, state) = replies(seed);
        let outcomes: Vec<String> = replies.iter().map(outcome).collect();
        let all = replies
            .iter()
            .fold(Sha256::new(), |all, reply| all.chain_update(reply.encode_to_vec()));
        let all = hex::encode(&all.finalize()[..8]);
        let state = hex::encode(&state.to_bytes()[..8]);
        let _ = writeln!(printed, "{group} {number:2} {all} {state} {}", outcomes.join(" "));
    }
    print_mutated(printed, group, replies, seeds);
}

fn print_mutated(printed: &mut String, group: &str, replies: Replies, seeds: &[Vec<u8>]) {
    let mut all = Sha256::new();
    for (number, seed) in (0..MUTATED).zip(seeds.iter().cycle()) {
        let script = Sha256::digest(number.to_be_bytes());
        let (replies, state) = replies(&mutate(seed, &script));
        for reply in replies {
            all.update(reply.encode_to_vec());
        }
        all.update(state.to_bytes());
    }
    let all = hex::encode(&all.finalize()[..8]);
    let _ = writeln!(printed, "{group}, {MUTATED} changed inputs: {all}");
}

/// Generates commands of every kind with pseudorandom authors and fields, and prints a summary of the replies.
fn print_kinds(printed: &mut String) {
    for kind in 1..=u8::MAX {
        let mut outcomes = BTreeSet::new();
        let mut all = Sha256::new();
        for variant in 0..FIELDS_TRIED {
            let random = Sha256::digest([kind, variant]);
            let mut command = Vec::new();
            encoding::encode_key(kind.into(), WireType::LengthDelimited, &mut command);
            let fields = fields(&random, variant % 5);
            encoding::encode_varint(fields.len() as u64, &mut command);
            command.extend(fields);
            let mut entries = vec![random[31] % 12, 0];
            push_piece(&mut entries, &command);
            let (replies, state) = rookery_cluster::fuzzing::replies(&entries);
            for reply in replies {
                outcomes.insert(outcome(&reply));
                all.update(reply.encode_to_vec());
            }
            all.update(state.to_bytes());
        }
        if !outcomes.is_empty() {
            let outcomes = Vec::from_iter(outcomes).join(" ");
            let all = hex::encode(&all.finalize()[..8]);
            let _ = writeln!(printed, "cluster command {kind}: {all} {outcomes}");
        }
    }
}

/// Builds a protobuf message with fields 1 to `count`. Each field is a varint or a one-byte string.
fn fields(random: &[u8], count: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, value) in (1..=u32::from(count)).zip(random.chunks(2)) {
        if value[0] % 3 == 0 {
            encoding::encode_key(number, WireType::Varint, &mut bytes);
            encoding::encode_varint((value[1] % 4).into(), &mut bytes);
        } else {
            encoding::encode_key(number, WireType::LengthDelimited, &mut bytes);
            bytes.extend([1, value[1] % 96]);
        }
    }
    bytes
}

fn outcome(reply: &Applied) -> String {
    match &reply.outcome {
        Some(applied::Outcome::Refusal(refusal)) => refusal.reason.clone(),
        Some(applied::Outcome::Cluster(_) | applied::Outcome::Database(_)) => "applied".to_owned(),
        None => "nothing".to_owned(),
    }
}
