//! Tests of the readers. The cluster tests cover exports.

#![allow(clippy::unwrap_used, clippy::panic)]

mod dumps;

use std::io::Write as _;

use rookery_proto::log::v1::{DocumentWrite, PutDocument, document_write::Operation};

use super::{Error, Options, Step, time::Time};
use crate::fuzzing::{JSONL, RAVENDB, ROOKERY, read};

const STRICT: Options =
    Options { partial: false, skip_invalid: false, keep_metadata: false, keep_counters: false };

fn describe(file: &str, options: Options) -> Vec<String> {
    let mut lines = Vec::new();
    for step in read(file.as_bytes(), options).unwrap().0 {
        match step {
            Step::Content(bytes) => lines.push(format!("content {}", text(&bytes))),
            Step::Batch(writes) => lines.extend(writes.iter().map(describe_write)),
            Step::Items(items) => {
                let kinds = items.iter().map(|item| item.kind.as_ref().unwrap());
                lines.extend(
                    kinds.map(|it| format!("{} {}", crate::plural_of(it), crate::name_of(it))),
                );
            }
            Step::BeginContent(_) | Step::EndContent | Step::BeginSettings => {}
        }
    }
    lines
}

fn describe_write(write: &DocumentWrite) -> String {
    let document = |put: &PutDocument| {
        format!("{}|{}|{}", put.collection(), put.expires_unix_ms, text(&put.json))
    };
    let what = match &write.operation {
        Some(Operation::Put(put)) => document(put),
        Some(Operation::PutWithAttachments(it)) => {
            format!("{}|{}", document(it.put.as_ref().unwrap()), it.attachments.len())
        }
        Some(Operation::SetCounter(counter)) => format!("{}={}", counter.name, counter.value),
        Some(Operation::PutValue(value)) => text(&value.json).to_owned(),
        Some(_) | None => panic!("unexpected write {write:?}"),
    };
    format!("{}|{what}", write.id)
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

fn line(id: &str, json: &str) -> String {
    format!("{{\"id\":\"{id}\",\"document\":{json}}}\n")
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

#[track_caller]
fn assert_refused(file: impl AsRef<[u8]>, words: &str) {
    let error = read(file.as_ref(), STRICT).map(drop).unwrap_err().to_string();
    assert!(error.contains(words), "{words:?} is not in: {error}");
}

#[test]
fn exports_keep_the_bytes_of_documents() {
    assert_eq!(
        describe(JSONL, STRICT),
        [r#"a|C|1893456000000|{ "n":1.10 }"#, r#"b||0|{"text":"}\"\\"}"#]
    );
    assert_eq!(describe(ROOKERY, STRICT), ["content abc", "a||0| {\n}|1", "a|n=-2", "v|7"]);
}

#[test]
fn dump_yields_data_but_no_tasks() {
    assert_eq!(
        describe(RAVENDB, STRICT),
        [
            "content  \"]}",
            "content \"",
            r#"a|C|0|{"n":1.10}|1"#,
            r#"b||1893456000000|{"o":{"@metadata":1}}|0"#,
            "revisions a",
            "a|Likes=5"
        ]
    );
    let skipped = read(RAVENDB.as_bytes(), STRICT).unwrap().1.skipped;
    assert_eq!(format!("{skipped:?}"), r#"{"DatabaseRecord": 1, "Indexes": 2, "TimeSeries": 1}"#);
    assert!(
        describe(RAVENDB, Options { keep_metadata: true, ..STRICT })[2]
            .contains(r#""@metadata":{"@id":"a""#)
    );
}

#[test]
fn every_truncation_and_trailing_data_is_refused() {
    for file in [JSONL, ROOKERY, RAVENDB].map(str::as_bytes) {
        for packed in [file.to_vec(), gzip(file), zstd(file)] {
            assert_eq!(read(&packed[..], STRICT).unwrap(), read(file, STRICT).unwrap());
            for length in 4..packed.len() {
                assert_refused(&packed[..length], "truncated at byte");
            }
            assert_refused(
                [&packed[..], b"\nsomething after the end"].concat(),
                "malformed at byte",
            );
        }
    }
}

#[test]
fn partial_file_yields_its_complete_documents() {
    let cut = &JSONL[..JSONL.find("text").unwrap()];
    assert_eq!(describe(cut, Options { partial: true, ..STRICT }), describe(JSONL, STRICT)[..1]);
}

#[test]
fn malformed_files_are_refused() {
    assert_refused("", "empty");
    assert_refused([0x9c; 100], "without encryption");
    assert_refused(JSONL.replace(":1}", ":2}"), "upgrade");
    assert_refused(JSONL.replace(":2}", ":3}"), "counts 3 documents, but the file has 2");
    assert_refused(JSONL.replace("2030-01-01T00:00:00Z", "30m"), "a time such as");
    assert_refused(JSONL.replace("collection", "colection"), "unknown field");
    assert_refused(ROOKERY.replace(":4,", ":18446744073709551615,"), "too large");
    assert_refused(RAVENDB.replace(":4,", ":18446744073709551615,"), "truncated");
    assert_refused(RAVENDB.replace(":4,", ":-1,"), "malformed at byte");
    assert_refused(r#"{"Docs":[,]}"#, "byte 9: expected a JSON value");
    assert_refused(
        line("a", &["[".repeat(100_000), "]".repeat(100_000)].concat()),
        "\"a\" at byte 0",
    );
    // A zstd frame that asks for a window of 128 MiB.
    assert_refused([0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3, 0, 0, 0], "too much memory");
}

#[test]
fn endless_string_is_refused() {
    let file = std::io::Read::chain(&br#"{"Docs":[""#[..], std::io::repeat(b'x'));
    assert!(matches!(read(file, STRICT), Err(Error::Malformed(9, _))));
}

#[test]
fn batches_end_at_their_limits_and_at_a_repeated_id() {
    let sizes = |file: String| -> Vec<usize> {
        let steps = read(file.as_bytes(), STRICT).unwrap().0;
        steps
            .iter()
            .map(|step| if let Step::Batch(writes) = step { writes.len() } else { 0 })
            .collect()
    };
    assert_eq!(sizes(line("x/", "{}").repeat(2_001)), [1_000, 1_000, 1]);
    assert_eq!(
        sizes(line("x/", &format!(r#"{{"a":"{}"}}"#, "x".repeat(3 << 20))).repeat(3)),
        [2, 1]
    );
    assert_eq!(sizes(["a", "b", "a", "c"].map(|id| line(id, "{}")).concat()), [2, 2]);
}

#[test]
fn report_is_bounded() {
    let sections: Vec<_> = (0..100).map(|number| format!(r#""S{number}":1"#)).collect();
    let file = format!(r#"{{"Docs":[{}1],{}}}"#, "1,".repeat(99), sections.join(","));
    let report = read(file.as_bytes(), Options { skip_invalid: true, ..STRICT }).unwrap().1;
    assert_eq!(
        (report.problems.len(), report.skipped.len(), report.skipped.values().sum::<u64>()),
        (20, 33, 200)
    );
}

#[test]
fn times_survive_a_round_trip() {
    let parse = |json| serde_json::from_value::<Time>(json).ok().map(|time| time.0);
    for unix_ms in [1, 1_900_000_000_123, i64::MAX] {
        assert_eq!(parse(Time(unix_ms).to_json()), Some(unix_ms));
    }
    assert!(parse("9999-12-31T23:59:59.9999999Z".into()) > Some(253_400_000_000_000));
    assert_eq!(parse(1_900_000_000.into()), None);
}
