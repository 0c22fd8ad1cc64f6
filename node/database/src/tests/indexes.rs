//! Tests for indexes: their states, their entries, unique values, and the bounds on their work.

use std::collections::BTreeMap;

use proptest::{prelude::*, sample::select};
use rookery_proto::index::v1::ListIndexesRequest;

use super::script::{Session, check, join};
use crate::indexes::Group;

/// Returns a batch with `count` writes. `#` is replaced by the number of the write.
fn batch(count: usize, write: &str) -> String {
    Vec::from_iter((0..count).map(|number| write.replace('#', &format!("{number:03}")))).join("; ")
}

/// Returns the numbers below `count`, separated by commas.
fn numbers(count: usize) -> String {
    Vec::from_iter((0..count).map(|number| number.to_string())).join(",")
}

/// Returns all entries and groups, without the index ID in their keys.
fn entries(session: &Session) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let records = session.records().split_off([0x23].as_slice());
    records.into_iter().map(|(key, value)| ([&key[..1], &key[5..]].concat(), value)).collect()
}

fn groups(session: &Session) -> String {
    join(entries(session).split_off([0x24].as_slice()).values().map(|bytes| {
        let group = Group::decode(bytes).unwrap();
        let sums =
            Vec::from_iter(group.sums.iter().map(|sum| format!("{}/{}", sum.total, sum.count)));
        format!(
            "{} {} {}",
            String::from_utf8(group.keys.concat()).unwrap(),
            group.count,
            sums.join(" ")
        )
    }))
}

#[test]
fn index_is_built_stopped_disabled_and_removed() {
    let session = check(
        r#"
        put a {"t":[1,2,2.0]} in=c; put b {} in=c; put x {} in=other
        index i in=c fields=t[] if=0 => changed 2
        index i in=c fields=t[] if=2 => unchanged 2
        index i in=c fields=n if=0 => CONCURRENCY expected_revision
        show indexes => i Building left=2
        index-state stop => changed 0
        show next-due => -
        index-reset i => INDEX_NOT_READY name
        index-state start i => changed 7
        index-reset i => unchanged 7
        due
        index-state stop i => unchanged 7
        show indexes i => i Ready entries=3
        index-state disable i
        index-reset i => INDEX_NOT_READY name
        put a {"t":[3]}
        show indexes i => i Disabled left=2
        index-state enable i
        due
        show indexes i => i Ready entries=2
        index-delete i
        show indexes => i Removing
        index-delete i => NOT_FOUND name
        due
        show indexes i => NOT_FOUND name
        "#,
    );
    assert!(session.records().keys().all(|key| key[0] < 0x20));
}

#[test]
fn ready_index_is_maintained_until_its_replacement_is_ready() {
    check(
        r#"
        index i in=c fields=n
        put a {"t":"x,y,X"} in=c
        index i in=c fields=m
        index i in=c fields=n => changed 4
        show indexes => i Ready
        index i in=c fields=~t
        put b {} in=c
        show indexes i => i Ready entries=2, i Building replacement left=2
        run-due
        show indexes i => i Ready entries=3, i Removing
        index i in=empty fields=n
        due
        show indexes i => i Ready
        "#,
    );
}

#[test]
fn invalid_definitions_and_too_many_indexes_are_refused() {
    let mut session = check(
        "
        index - in=c fields=a => INVALID_ARGUMENT definition.name
        index i fields=a => INVALID_ARGUMENT definition.collection
        index i in=c => INVALID_ARGUMENT definition.fields
        index i in=c fields=a,b,c,d,e,f,g,h,i => INVALID_ARGUMENT definition.fields
        index i in=c fields=a group=b => INVALID_ARGUMENT definition.group_by
        index i in=c fields=a sum=b => INVALID_ARGUMENT definition.sum
        index i in=c fields=a,b. => INVALID_ARGUMENT definition.fields[1].path
        index i in=c fields=a,`a` => INVALID_ARGUMENT definition.fields[1].path
        index i in=c fields=a[],~b => INVALID_ARGUMENT definition.fields[1].path
        index i in=c fields=a[] unique => INVALID_ARGUMENT definition.unique
        index i in=c group=a unique => INVALID_ARGUMENT definition.unique
        index i in=c group=a[].x,a[].y,b[] => INVALID_ARGUMENT definition.group_by[2]
        index i in=c group=a sum=lower(b) => INVALID_ARGUMENT definition.sum[0]
        index i in=c group=a sum=length(b) => INVALID_ARGUMENT definition.sum[0]
        index i in=c fields=~date(a) => INVALID_ARGUMENT definition.fields[0].path
        index-state disable => INVALID_ARGUMENT name
        index-state pause i => INVALID_ARGUMENT action
        ",
    );
    session.check(&batch(8, "index t# in=c fields=~a").replace("; ", "\n"));
    session.check("index i in=d fields=~a => LIMIT_EXCEEDED");
    session.check(&batch(56, "index i# in=c fields=a").replace("; ", "\n"));
    session.check("index i in=d fields=a => LIMIT_EXCEEDED\nindex-reset i000 => LIMIT_EXCEEDED");
}

#[test]
fn unique_index_checks_the_final_state_of_a_batch() {
    let mut session = check(
        r#"
        index u in=c fields=n,lower(e) unique
        put a {"e":"x"} in=c; put b {"e":"y"} in=c; put z {"e":"x\u0000"} in=c
        put c {"e":"X","n":null} in=c => UNIQUE_VIOLATION
        put c {"n":1} in=c; put d {"n":1.0} in=c => UNIQUE_VIOLATION
        put c {} in=c; put d {"e":null} in=c; put e {"e":"x"} in=other
        patch e {} in=c => UNIQUE_VIOLATION
        put a {"e":"y"}; put b {"e":"x"}
        put c {"e":"y"}; delete a
        "#,
    );
    let metadata = session.run(r#"patch d {"e":"x"}"#).unwrap_err().metadata;
    let metadata = join(metadata.iter().map(|(key, value)| format!("{key}={value}")));
    assert_eq!(metadata, "document_id=d, index=u, other_document_id=b");
}

#[test]
fn unique_build_fails_on_duplicates_and_can_be_repeated() {
    let mut session = check(&batch(502, r#"put # {"n":1#} in=c"#));
    session.check(
        r#"
        index u in=c fields=n unique
        run-due
        show indexes u => u Building entries=500 left=2
        put z {"n":1000} in=c => UNIQUE_VIOLATION
        put 000 {"n":1501}
        due
        show indexes u => u Failed left=502 000=501
        "#,
    );
    assert!(entries(&session).is_empty());
    session.check("delete 000\nindex-reset u\ndue\nshow indexes u => u Ready entries=501");

    let mut session = check(&batch(20, r#"put # {"n":1} in=c"#));
    session.check("index u in=c fields=n unique\ndue");
    assert_eq!(session.read::<ListIndexesRequest>(|_| ()).unwrap().indexes[0].duplicates.len(), 10);
}

#[test]
fn idle_database_builds_in_larger_steps() {
    check(&batch(3_010, "put # {} in=c")).check(
        "
        index i in=c fields=n
        run-due idle
        show indexes i => i Building entries=2500 left=510
        run-due
        show indexes i => i Building entries=3000 left=10
        run-due idle
        show indexes i => i Ready entries=3010
        ",
    );
}

#[test]
fn aggregate_index_follows_its_documents_exactly() {
    let mut session = check(
        r#"
        index g in=c group=l[].p sum=l[].q,f
        put a {"f":0.1,"l":[{"p":1.0,"q":2},{"p":1,"q":"3"},{"q":5}]} in=c
        put b {"f":1e20,"l":[{"p":1,"q":-2}]} in=c; put c {"f":1} in=c
        "#,
    );
    assert_eq!(groups(&session), "null 1 5/1 0.1/1, 1 3 0/2 100000000000000000000.2/3");
    session.check("delete b");
    assert_eq!(groups(&session), "null 1 5/1 0.1/1, 1 2 2/1 0.2/2");
    session.check("patch a {} in=other");
    assert_eq!(groups(&session), "-");
}

#[test]
fn large_documents_get_a_single_entry() {
    let list = |count| format!("[{}]", numbers(count));
    let text = |count| format!("\"{}\"", numbers(count));
    for (definition, normal, large, entries) in [
        ("fields=v[]", list(1000), list(1001), 1000),
        ("fields=~v", text(5000), text(5001), 5000),
        ("group=v[]", list(1000), list(1001), 1000),
        ("group=v", text(10), text(100), 1),
        ("group=k sum=v", "1e-50".to_owned(), "1e-51".to_owned(), 1),
    ] {
        check(&format!(
            r#"
            index i in=c {definition}
            put a {{"v":{large}}} in=c
            show indexes i => i Ready entries=1 large=1 a
            put a {{"v":{normal}}}
            show indexes i => i Ready entries={entries}
            "#
        ));
    }
}

#[test]
fn builds_removals_and_expirations_are_split_by_their_index_work() {
    // Each document has 0.9 MB of keys, so three of them fill a step.
    let put = format!(r#"put #{} {{"v":"{}"}} in=c expires=9"#, "x".repeat(500), numbers(1750));
    let mut session = check(&batch(4, &put));
    session.check("index i in=c fields=~v\nrun-due\nshow indexes => i Building left=1");
    session.check("index-reset i\nshow indexes => i Building left=1");
    session.check("index-delete i\nindex i in=c fields=~v");
    session.check("run-due\nshow indexes => i Building left=4, i Removing");
    session.check("due\nat 9\nrun-due\nshow count => 1");
    assert_eq!(entries(&session).len(), 1750);
}

#[test]
fn batch_with_too_much_index_work_is_refused() {
    let long = "x".repeat(300);
    let put = format!(r#"put #{long} {{"a":"{long}","b":"{long}","v":[{}]}} in=c"#, numbers(500));
    let mut session = check("index i in=c fields=v[],a,b,lower(a),lower(b)");
    assert_eq!(session.run(&batch(100, &put)).unwrap_err().reason, "LIMIT_EXCEEDED");
    session.check(&batch(2, &put));
}

fn random_line() -> impl Strategy<Value = String> {
    let value = || {
        select(vec![
            "null",
            "1",
            "1.0",
            "-0.25",
            "1e60",
            r#""a""#,
            r#""A,b""#,
            "[]",
            r#"[1,1,"a","a\u0000"]"#,
            r#"[{"p":1,"q":0.1},{"p":1,"q":2},{}]"#,
        ])
    };
    // The first step of a build ends at the document `m`.
    let id = || select(vec!["a", "b", "m", "m0", "z"]);
    let options = select(vec!["in=c", "in=c", "in=c expires=1", "in=c refresh=1", "in=d", "in="]);
    prop_oneof![
        12 => (id(), value(), value(), options)
            .prop_map(|(id, x, y, options)| format!(r#"put {id} {{"x":{x},"y":{y}}} {options}"#)),
        3 => id().prop_map(|id| format!("delete {id}")),
        2 => select(vec!["run-due", "index-state start", "index-state stop"]).prop_map(str::to_owned),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// The session also checks the state hash after every entry.
    #[test]
    fn entries_after_random_writes_equal_a_fresh_back_fill(
        definition in select(vec![
            "fields=lower(x),y", "fields=x[],y", "fields=y,~x", "group=x sum=y,y[].q", "group=x[].p,y sum=x[].q,y",
        ]),
        lines in prop::collection::vec(random_line(), 60),
    ) {
        let mut session = check(&batch(499, "put c# {} in=c"));
        session.check(&format!("at 5\nput m {{}} in=c; put z {{}} in=c\nindex i in=c {definition}\nrun-due"));
        session.check("index-state stop\nshow indexes => i Stopped left=1");
        session.check(&batch(499, "delete c#"));
        session.check("retention 60\nat 70000\ndue");
        lines.iter().for_each(|line| session.check(line));
        session.check("index-state start\ndue\nindex-state disable i");
        let maintained = entries(&session);
        session.check("due");
        prop_assert!(entries(&session).is_empty());
        session.check("index-state enable i\ndue");
        prop_assert_eq!(maintained, entries(&session));
    }
}
