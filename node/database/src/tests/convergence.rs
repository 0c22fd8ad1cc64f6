//! Three databases write the same documents and exchange versions late, repeatedly and in any order. Their clocks jump in
//! both directions. They must end up equal, and then stop changing.

use proptest::{prelude::*, sample::Index};
use rookery_proto::document::v1::{
    ConflictStrategy::{self, Latest, Manual, Merge},
    ForeignVersion,
    conflict_resolution::Choice,
};
use sha2::{Digest as _, Sha256};

use super::{
    conflicts::{merge, resolution, run, set_rules, versions},
    script::Session,
};

const IDS: [&str; 2] = ["a", "b"];

#[derive(Debug, Clone)]
enum Step {
    Script(String),
    /// Receives any version that any database has ever reported.
    Receive(Index),
    Resolve(&'static str, u64),
}

/// Generates steps, each with the number of its database and the time on that database's clock.
fn steps() -> impl Strategy<Value = Vec<(usize, i64, Step)>> {
    let step = prop_oneof![
        4 => r#"put [ab] \{"[xy]":([12]|\{"[xy]":[12]\})\} in=[cd]( (refresh|expires)=3)?"#.prop_map(Step::Script),
        2 => "delete [ab]|run-due".prop_map(Step::Script),
        5 => any::<Index>().prop_map(Step::Receive),
        1 => (0..2_usize, 0..3_u64).prop_map(|(id, number)| Step::Resolve(IDS[id], number)),
    ];
    prop::collection::vec((0..3_usize, 1..6_i64, step), 1..30)
}

/// Returns the databases after the steps, and every version that they reported on the way.
fn play(
    strategies: [ConflictStrategy; 3],
    steps: Vec<(usize, i64, Step)>,
) -> ([Session; 3], Vec<ForeignVersion>) {
    let mut databases: [Session; 3] = std::array::from_fn(|number| {
        let mut database = Session::default();
        database.cluster_id = ["x", "y", "z"][number];
        set_rules(&mut database, &[("", strategies[number])]);
        database
    });
    let mut reported: Vec<ForeignVersion> = Vec::new();
    for (number, time, step) in steps {
        let database = &mut databases[number];
        database.check(&format!("at {time}"));
        match step {
            Step::Script(line) => database.check(&line),
            Step::Receive(_) if reported.is_empty() => {}
            Step::Receive(index) => {
                merge(database, index.get(&reported).clone());
            }
            Step::Resolve(id, number) => {
                let refusal = run(database, resolution(id, Choice::Keep(number), "")).err();
                assert!(refusal.is_none_or(|it| it.reason == "NOT_FOUND"));
            }
        }
        for version in versions(database) {
            if !reported.contains(&version) {
                reported.push(version);
            }
        }
    }
    // No document may expire during the final exchange, because that would be a new write.
    databases.iter_mut().for_each(|database| database.check("at 1"));
    (databases, reported)
}

/// Returns the versions of a database. The collection of a tombstone is local, so it is left out.
fn contents(database: &Session) -> Vec<ForeignVersion> {
    let mut versions = versions(database);
    versions.iter_mut().filter(|it| it.deleted).for_each(|it| it.collection.clear());
    versions
}

/// Deletes everything, and checks that only the settings, the sources and their size remain.
fn check_no_orphans(mut database: Session) {
    for id in IDS {
        drop(run(&mut database, resolution(id, Choice::Delete(true), "")));
    }
    database.check("delete a; delete b\nat 9000000000\ndue");
    let records = database.records();
    assert!(crate::deletions_are_counted(&records));
    for key in records.keys() {
        assert!(
            matches!(key[..], [0x12, 1] | [0x15 | 0x1a] | [0x15, 0] | [0x32, ..]),
            "orphan record {key:x?}"
        );
    }
    let sources = records.iter().filter(|(key, _)| key[0] == 0x32);
    let bytes: usize = sources.map(|(_, record)| record.len() + 256).sum();
    database.check(&format!("show size => {bytes}"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn latest_version_wins_in_any_delivery_order(steps in steps(), orders in any::<[u64; 3]>()) {
        let (mut databases, mut reported) = play([Latest, Latest, Manual], steps);
        for (database, order) in databases.iter_mut().zip(orders) {
            reported.sort_by_cached_key(|version| Sha256::digest(format!("{order} {version:?}")).to_vec());
            for version in &reported {
                merge(database, version.clone());
            }
        }
        for database in &databases {
            prop_assert_eq!(contents(database), contents(&databases[0]));
        }
        for actual in contents(&databases[0]) {
            let latest = reported
                .iter()
                .filter(|it| it.id == actual.id)
                .max_by_key(|it| (it.modified_unix_ms, !it.deleted, Sha256::digest(&it.json).to_vec()));
            prop_assert_eq!(&actual.json, &latest.unwrap().json);
        }
    }

    #[test]
    fn databases_converge_under_any_rules(
        strategies in prop::array::uniform3(prop::sample::select(vec![Latest, Merge, Merge, Manual])),
        steps in steps(),
        links in Just(vec![(0_usize, 1_usize), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)]).prop_shuffle(),
    ) {
        let (mut databases, mut reported) = play(strategies, steps);
        // The first round makes the vectors equal, and the second one the contents.
        for _ in 0..2 {
            let sent = databases.each_ref().map(versions);
            for &(from, to) in &links {
                for version in &sent[from] {
                    merge(&mut databases[to], version.clone());
                }
            }
        }
        let expected = contents(&databases[0]);
        reported.extend(versions(&databases[0]));
        for mut database in databases {
            prop_assert_eq!(&contents(&database), &expected);
            let before = database.records();
            for version in &reported {
                prop_assert_eq!(merge(&mut database, version.clone()).ignored, 1);
            }
            prop_assert!(database.records() == before);
            check_no_orphans(database);
        }
    }
}
