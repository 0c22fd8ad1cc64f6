//! Tests of the figures that metrics report.

use rookery_state::results::testing::space;

use super::{GROUP, script::check};
use crate::{
    limits,
    statistics::{Figures, figures, subscription_changes_behind},
};

const TWO_DOCUMENTS: &str = r#"put a {"n":1} in=c
    put b {"n":1} in=c"#;

fn after(script: &str) -> Figures {
    let session = check(&format!("{TWO_DOCUMENTS}\n{script}"));
    figures(&session.database.memory, space(GROUP)).unwrap()
}

#[test]
fn size_is_the_one_that_counts_against_the_limit() {
    let size_bytes = 7 + limits::DOCUMENT_OVERHEAD_BYTES;
    assert_eq!(after("delete b"), Figures { documents: 1, size_bytes, ..Figures::default() });
}

#[test]
fn failed_index_builds_are_counted() {
    assert_eq!(after("index u in=c fields=n\ndue").indexes_failed, 0);
    assert_eq!(after("index u in=c fields=n unique\ndue").indexes_failed, 1);
}

#[test]
fn backlog_is_that_of_the_slowest_enabled_subscription() {
    let both = "subscription new create\nsubscription old create-from-start\nput z {}";
    for (more, expected) in [
        ("put y {}", 4),
        ("subscription old open w\nsubscription old ack w 7-1-0", 2),
        ("subscription old disable", 1),
        ("subscription old delete\nsubscription new delete", 0),
    ] {
        let session = check(&format!("{TWO_DOCUMENTS}\n{both}\n{more}"));
        let behind = subscription_changes_behind(&session.database.memory, space(GROUP)).unwrap();
        assert_eq!(behind, expected, "{more}");
    }
}
