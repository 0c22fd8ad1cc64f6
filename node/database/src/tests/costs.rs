//! Tests that the work of an entry is bounded, while ordinary documents are accepted and stored ones stay deletable.

use rookery_proto::index::v1::ListIndexesRequest;

use super::script::{Session, check};
use crate::{limits, records::Prefix};

/// Joins `count` copies of a text, replacing `%` with the numbers from 0.
fn repeat(count: usize, text: &str, separator: &str) -> String {
    Vec::from_iter((0..count).map(|n| text.replace('%', &n.to_string()))).join(separator)
}

/// Returns a document whose field `v` costs about 45 million in each index on `lower(v)`.
fn long_value() -> String {
    format!(r#"{{"v":"{}"}}"#, "x".repeat(1_750_000))
}

fn failed_documents(session: &Session) -> String {
    let indexes = session.read::<ListIndexesRequest>(|_| ()).unwrap().indexes;
    indexes.into_iter().map(|index| index.expensive_document_id).collect()
}

#[test]
fn ordinary_documents_of_full_size_are_accepted_with_ordinary_indexes() {
    let mut session = check(
        "rule versions=2
        index a in=c fields=Name unique
        index b in=c fields=Address.City,lower(Name)
        index c in=c fields=~Body
        index d in=c fields=~Lines[].Note
        index e in=c fields=Lines[].Product
        index f in=c group=Lines[].Product sum=Lines[].Quantity",
    );
    let line = format!(r#"{{"Product":7,"Quantity":%,"Note":"{}"}}"#, "café,tea,".repeat(12));
    let bodies = [
        format!(r#""Body":"{}""#, "Größe,and,weight,".repeat(218_000)),
        format!(r#""Lines":[{}]"#, repeat(24_000, &line, ",")),
    ];
    for body in bodies {
        let json = format!(r#"{{{body},"Name":"x","Address":{{"City":"Kiel"}}}}"#);
        assert!(json.len() > 3_800_000);
        session.check(&format!("put a {json} in=c\npatch a {{\"Name\":\"y\"}}"));
    }
    session.check("delete a");
}

#[test]
fn a_batch_with_the_most_writes_is_accepted() {
    let put = format!(r#"put orders/% {{"a":"{}"}} in=c"#, "x".repeat(800));
    let mut session = check("index i in=c fields=n");
    session.check(&repeat(limits::BATCH_WRITES_MAX, &put, "; "));
    session.check("index-delete i");
    session.check(&repeat(limits::BATCH_WRITES_MAX, "delete orders/%", "; "));
}

#[test]
fn long_paths_are_charged_even_if_the_document_lacks_them() {
    let puts = repeat(1_000, "put % {} in=c", "; ");
    for (steps, is_accepted) in [(0, true), (126, false)] {
        let fields = repeat(8, &format!("p%{}", ".a".repeat(steps)), ",");
        let mut session = check(&repeat(32, &format!("index i% in=c fields={fields}"), "\n"));
        assert_eq!(session.run(&puts).is_ok(), is_accepted, "{steps} steps");
    }
}

#[test]
fn a_document_that_is_expensive_to_analyse_counts_as_large() {
    // U+FDFA is normalised to 18 characters, but to only four different terms.
    let text = |count| format!("\"{}\"", "\u{fdfa},".repeat(count));
    let list = |count| format!("[{}]", repeat(count, "1", ","));
    for (definition, normal, large, entries) in [
        ("fields=~v", text(100), text(20_000), 4),
        ("fields=v[]", list(100), list(90_000), 1),
        ("group=k sum=v[]", list(100), list(30_000), 1),
    ] {
        check(&format!(
            r#"index i in=c {definition}
            put a {{"v":{large}}} in=c
            show indexes i => i Ready entries=1 large=1 a
            put a {{"v":{normal}}}
            show indexes i => i Ready entries={entries}"#
        ));
    }
}

#[test]
fn a_single_write_is_refused_if_its_indexes_cost_too_much() {
    let mut session = check(&repeat(3, "index i% in=c fields=lower(v),n%", "\n"));
    let refusal = session.run(&format!("put a {} in=c", long_value())).unwrap_err();
    assert_eq!((&*refusal.reason, &*refusal.metadata["index"]), ("LIMIT_EXCEEDED", "i2"));
    session.check(&format!(
        "put a {}
        patch a in=c => LIMIT_EXCEEDED writes[0]
        index-delete i2
        patch a in=c
        index-reset i0
        index-reset i1
        due
        show indexes => i0 Ready, i1 Ready",
        long_value()
    ));
}

#[test]
fn a_build_fails_before_a_document_becomes_too_expensive_to_delete() {
    let json = long_value();
    let mut session = check(&format!("put a {json} in=c; put b {json} in=c expires=9"));
    session.check(&repeat(4, "index i% in=c fields=lower(v),n%\ndue", "\n"));
    assert_eq!(failed_documents(&session), "");
    session.check("index i4 in=c fields=lower(v)\ndue\nshow indexes i4 => i4 Failed left=2");
    assert_eq!(failed_documents(&session), "a");
    // A deletion does not pay for builds that have not reached the document.
    session.check(&repeat(8, "index later% in=c fields=lower(v),n%", "\n"));
    session.check(
        "index-state stop
        delete a; delete b => LIMIT_EXCEEDED writes[1]
        delete a
        at 9
        due
        show count => 0
        index-reset i4
        show indexes i4 => i4 Ready",
    );
}

#[test]
fn patches_are_charged_for_the_width_of_their_documents() {
    let wide = format!("{{{}}}", repeat(99_000, r#""%":0"#, ","));
    let mut session = check(&repeat(4, &format!("put % {wide}"), "; "));
    let patches = repeat(4, r#"patch % {"b":1}"#, "; ");
    session.check(&format!("{patches} => LIMIT_EXCEEDED writes[3].merge_patch"));
}

#[test]
fn expensive_input_is_refused_before_it_is_proposed() {
    let patch =
        format!(r#"patch % [{{"op":"add","path":"/a","value":[{}0]}}]"#, "0,".repeat(99_000));
    let command = Session::default().command(&repeat(9, &patch, "; "));
    assert_eq!(crate::check(&command).unwrap_err().reason, "LIMIT_EXCEEDED");
}

#[test]
fn listing_an_index_counts_a_bounded_number_of_bytes() {
    let (id, list) = ("x".repeat(500), repeat(1_000, "%", ","));
    let put = format!(r#"put %{id} {{"a":"{id}","v":[{list}]}} in=c"#);
    let mut session = check("index i in=c fields=a,v[]");
    session.check(&repeat(22, &put, "; "));
    let page = session.read(|it: &mut ListIndexesRequest| it.name = "i".into()).unwrap();
    assert!(page.indexes[0].counts_truncated && page.indexes[0].entries > 20_000);
}

#[test]
fn a_large_batch_finds_documents_and_tombstones_at_both_ends_of_its_range() {
    let puts = repeat(limits::PREPARED_WRITES_MIN, "put b% {}", "; ");
    for id in ["a", "c"] {
        let mut session = check(&format!("put {id} {{}}"));
        session.check(&format!(
            "put {id} {{}} if=absent; {puts} => CONCURRENCY writes[0].precondition"
        ));
        session.check(&format!("delete {id}\nput {id} {{}}; {puts}"));
        assert!(!session.records().contains_key(&Prefix::Tombstone.key(id)), "{id}");
    }
}
