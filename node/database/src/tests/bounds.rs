//! Tests the limits on input, on responses, and on the work of one log entry.

use prost::Message as _;
use rookery_proto::{
    database::v1::GetDatabaseStatisticsRequest,
    log::v1::{DocumentRecord, SettingsRecord},
};

use super::script::{check, join};
use crate::{document_key, limits, sizes};

/// Repeats a write, replacing `%` with the numbers from 0.
fn batch(count: usize, write: &str) -> String {
    Vec::from_iter((0..count).map(|n| write.replace('%', &n.to_string()))).join("; ")
}

fn document(bytes: usize) -> String {
    format!("{{\"a\":\"{}\"}}", "x".repeat(bytes - 8))
}

#[test]
fn input_limits_are_exact() {
    let exact = |max: usize, field: &str, line: fn(usize) -> String| {
        check(&format!("put a {{}}\n{} => LIMIT_EXCEEDED {field}\n{}", line(max + 1), line(max)));
    };
    exact(512, "writes[0].id", |n| format!("put-value {} 1", "k".repeat(n)));
    exact(64 * 1024, "writes[0].json", |n| format!("put-value k {}", document(n)));
    exact(490, "writes[0].id", |n| format!("put {}/ {{}}", "p".repeat(n - 1)));
    exact(490, "prefix", |n| format!("reserve {}/ 1", "p".repeat(n - 1)));
    exact(10_000, "count", |n| format!("reserve p/ {n}"));
    exact(128, "writes[0].name", |n| format!("counter a {} add=1", "n".repeat(n)));
    exact(100, "writes[100].name", |n| batch(n, "counter a % add=1"));
    exact(100, "rules", |n| batch(n, "rule in=% versions=1"));
    exact(100, "lives", |n| format!("expiration on; {}", batch(n, "in=% life=1")));
    exact(1_000, "ids", |n| format!("show documents{}", " a".repeat(n)));
}

#[test]
fn a_backlog_is_processed_in_bounded_steps_without_starving_other_work() {
    let mut session = check(&batch(10 * limits::DUE_ITEMS_MAX, "put % {} expires=1"));
    session.check(&format!("at 1\nrun-due\nshow count => {}", 9 * limits::DUE_ITEMS_MAX));
    session.check(&format!("put-value lock 1 expires=1\n{}", "run-due\n".repeat(9)));
    session.check("show values => -\nshow count => 1");
}

#[test]
fn large_documents_are_read_patched_and_expired_in_bounded_steps() {
    let mut session = check("");
    let json = document(3 * 1024 * 1024);
    for id in ["a", "b", "c"] {
        session.run(&format!("put {id} {json} expires=1")).unwrap();
    }
    // Each patch copies 33 MiB. The patches of an entry share one budget.
    let copies = [r#"{"op":"copy","from":"/a","path":"/a"}"#; 11].join(",");
    session.check(&format!(
        "
        show documents a b c => LIMIT_EXCEEDED ids
        feed from-start documents as=next => a, b, ...
        feed after=$next documents => c
        patch a [{copies}]; patch b [{copies}] => LIMIT_EXCEEDED writes[1].json_patch[9]
        at 1
        run-due
        show count => 1
        "
    ));
}

#[test]
fn a_feed_message_is_bounded_in_reported_and_examined_changes() {
    let mut session = check(&batch(limits::PAGE_EXAMINED_MAX, "put % {}"));
    let first = join((0..limits::CHANGES_PER_MESSAGE_MAX).map(|n| n.to_string()));
    session.check(&format!(
        "
        put last {{}} in=c
        feed from-start as=next => {first}, ...
        feed after=$next take=1 => 1000, ...
        feed from-start in=c as=next => ...
        feed after=$next in=c => last
        "
    ));
}

#[test]
fn a_trim_continues_over_several_entries() {
    let count = limits::OPERATION_STEP_ITEMS_MAX + 100;
    let puts = batch(count, "put % {}");
    let size = 2 * count as u64 * (2 + limits::DOCUMENT_OVERHEAD_BYTES);
    check(&format!(
        "
        rule versions=2
        {puts}
        {puts}
        {puts}
        rule versions=1
        show trimming => true
        trim
        due
        show size => {size}
        "
    ));
}

#[test]
fn a_long_history_disappears_at_once_and_is_deleted_in_steps() {
    let mut session = check("rule versions=10000");
    // Each round adds a version and a marker.
    let versions = limits::DUE_ITEMS_MAX / 2 + 1;
    session.check(&"put a {}\ndelete a\n".repeat(versions));
    session.check(&format!("delete-revisions a => {versions}\nshow history a => NOT_FOUND"));
    for expected in [3, 0] {
        session.check("run-due");
        assert_eq!(session.records().range(vec![0x18]..vec![0x19]).count(), expected);
    }
}

#[test]
fn a_small_batch_cannot_read_or_copy_unlimited_data() {
    let mut session = check("rule versions=1");
    let json = document(limits::DOCUMENT_BYTES_MAX).into_bytes();
    let record = DocumentRecord { json, ..DocumentRecord::default() }.encode_to_vec();
    for n in 0..40 {
        session.set_record(&document_key(&format!("{n}/1")), record.clone());
    }
    for (write, refused) in [("check %/1 if=exists", 35), ("put %/ {}", 35), ("delete %/1", 8)] {
        session.check(&format!("{} => LIMIT_EXCEEDED writes[{refused}]", batch(40, write)));
    }
}

#[test]
fn long_names_count_towards_the_size_limit() {
    let (id, collection) = ("i".repeat(164), "c".repeat(100));
    check(&format!(
        "
        rule versions=1
        put {id} {{}} in={collection}
        show size => 858
        put {id} {{}}; put-value {id} 1
        show size => 1973
        delete {id}; delete-value {id}
        delete-revisions {id}
        show size => 0
        "
    ));
}

#[test]
fn writes_wait_while_too_much_is_hidden_but_not_deleted() {
    let mut session = check("limit 10000");
    let others = [0, 0, 0, limits::GARBAGE_BYTES_ALLOWED_MIN, 0].map(u64::to_be_bytes).concat();
    session.set_record(sizes::OTHERS, others);
    session.check(
        "
        rule versions=1
        put a {}; put b {}
        put a {}
        put a {}
        put a {} => DATABASE_FULL
        upload one => DATABASE_FULL
        delete b
        due
        put a {}
        due
        upload one
        discard one
        put a {} => DATABASE_FULL
        due
        put a {}
        ",
    );
}

#[test]
fn a_session_store_at_its_limit_of_deletions_prunes_the_oldest_and_keeps_running() {
    let mut session = check("limit 1000000");
    let others = [0, 0, 0, 0, limits::DELETIONS_ALLOWED_MIN - 1_500].map(u64::to_be_bytes).concat();
    session.set_record(sizes::OTHERS, others);
    session.check("put first {}\nfeed from-start as=early => first\ndelete first");
    for second in 1..=5 {
        let puts = batch(1_000, &format!("put {second}/% {{}} expires={second}000"));
        session.check(&format!("{puts}\nat {second}000\ndue\nshow count => 0"));
        let found = session.read(|_: &mut GetDatabaseStatisticsRequest| {}).unwrap();
        assert_eq!(found.deletions_max, limits::DELETIONS_ALLOWED_MIN);
        assert!((found.deletions_max - 600..=found.deletions_max).contains(&found.deletions));
    }
    assert_eq!(session.run("feed after=$early").unwrap_err().reason, "CHANGES_PRUNED");
    // An item before the floor of its queue is still found.
    session.check("put late {} expires=1\ndue\nshow count => 0");
}

#[test]
fn an_admin_can_still_act_while_the_results_are_at_their_limit() {
    let mut session = check("limit 10000");
    let bytes = (rookery_state::limits::RESULTS_BYTES_ALLOWED_MIN + 1).to_be_bytes();
    session.set_record(&[0x73], [bytes.as_slice(), &[0x72]].concat());
    session.check("put a {} => DATABASE_FULL\nretention 60");
}

#[test]
fn in_a_database_that_merges_too_many_deletions_stop_only_new_ids_and_collection_changes() {
    let mut session = check("limit 10000");
    let settings = SettingsRecord { source: "a".repeat(32), ..SettingsRecord::default() };
    session.set_record(&[0x1a], settings.encode_to_vec());
    let others = [0, 0, 0, 0, limits::DELETIONS_ALLOWED_MIN].map(u64::to_be_bytes).concat();
    session.set_record(sizes::OTHERS, others);
    session.check(
        r#"
        put a {} in=c refresh=1; put b {}; put c {} expires=1
        patch a in=d => DATABASE_FULL
        delete b; put new {} => DATABASE_FULL
        delete b
        at 1
        due
        put new {} => DATABASE_FULL
        put a {"n":1}; put b {}
        limit 100000000
        patch a in=d
        limit 10000
        retention 60 prune-early=true
        put early {}
        retention 60 prune-early=false
        put new {} => DATABASE_FULL
        at 60001
        due
        put new {}
        "#,
    );
}
