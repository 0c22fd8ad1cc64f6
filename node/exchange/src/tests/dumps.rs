//! Tests with dumps that RavenDB wrote, and with the layouts of its older versions.

use std::{collections::BTreeMap, fs, path::Path};

use rookery_proto::log::v1::{document_write::Operation, import_item::Kind};

use super::{STRICT, assert_refused, describe};
use crate::{
    Options, Report, Step,
    fuzzing::{RAVENDB, RAVENDB_3, RAVENDB_4, read},
};

/// For each file: its documents by collection, what else it yields, and what is skipped.
const REAL_DUMPS: [(&str, &str); 14] = [
    ("attachments-150-7", "Items 3, attachments 100, settings 1, skipped attachments 50"),
    ("collection-case-6", "Companies 1, Orders 2, settings 1"),
    ("collection-case-7", "Companies 1, Orders 2, settings 1"),
    ("counters-150-7", "Items 3, counters 150, settings 1"),
    ("custom-metadata-7", "Items 1, settings 1"),
    ("doc-5mb-7", "Items 2, settings 1, skipped invalid 1"),
    ("expiration-off-5", "Sessions 3, settings 1"),
    ("expiration-off-6", "Sessions 3, settings 1"),
    ("expiration-off-7", "Sessions 3, settings 1"),
    ("identities-7", "Invoices 3, sequences 1, settings 1"),
    ("open-frame", "A 1"),
    ("shared-att-after-expired-7", "F 2500, Items 2, attachments 2, settings 1"),
    ("shared-att-after-invalid-7", "Items 1, attachments 1, settings 1, skipped invalid 1"),
    ("unicode-ids-7", "Items 8, attachments 6, counters 4, settings 1"),
];

fn file(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("dumps/{name}.ravendbdump")))
        .unwrap()
}

fn report(file: impl AsRef<[u8]>) -> Report {
    read(file.as_ref(), Options { skip_invalid: true, ..STRICT }).unwrap().1
}

fn omissions(report: &Report) -> Vec<String> {
    report.omissions.iter().map(|it| format!("{} {}", it.kind, it.id)).collect()
}

fn summary(file: &[u8]) -> String {
    let (steps, report) = read(file, Options { skip_invalid: true, ..STRICT }).unwrap();
    let (mut names, mut ids) = (Vec::<String>::new(), Vec::new());
    for step in steps {
        if let Step::Items(items) = &step {
            names.extend(
                items.iter().map(|it| crate::plural_of(it.kind.as_ref().unwrap()).to_owned()),
            );
        }
        let Step::Batch(writes) = step else { continue };
        for write in writes {
            if let Some(Operation::PutWithAttachments(put)) = write.operation {
                names.extend(put.attachments.iter().map(|_| "attachments".to_owned()));
                names.push(put.put.unwrap().collection.unwrap());
                ids.push(write.id);
            } else {
                assert!(ids.contains(&write.id), "the counter of {} has no document", write.id);
                names.push("counters".to_owned());
            }
        }
    }
    let mut counts = BTreeMap::<String, u64>::new();
    for name in names {
        *counts.entry(name).or_default() += 1;
    }
    counts.extend(report.skipped.iter().map(|(kind, count)| (format!("skipped {kind}"), *count)));
    Vec::from_iter(counts.iter().map(|(name, count)| format!("{name} {count}"))).join(", ")
}

#[test]
fn real_dumps_are_read_completely() {
    for (name, expected) in REAL_DUMPS {
        assert_eq!(summary(&file(name)), expected, "{name}");
    }
}

#[test]
fn what_differs_from_a_real_dump_is_named() {
    let attachments = report(file("attachments-150-7"));
    assert_eq!(omissions(&attachments), ["attachments c/1"; 50]);
    assert!(attachments.omissions[49].reason.starts_with("\"p99\": a document can have at most"));
    assert!(report(file("collection-case-6")).warnings[0].contains("also spelled \"orders\""));
    assert!(report(file("custom-metadata-7")).warnings[0].contains("\"Tenant\" in \"a/1\""));
    assert!(report(file("expiration-off-7")).warnings.is_empty());
    assert_refused(file("doc-5mb-7"), "\"big/1\" at byte");
}

#[test]
fn open_frame_is_accepted_only_after_the_whole_dump() {
    let open_frame = |json: &str| {
        // One raw block that is not the last one (RFC 8878).
        let header = (json.len() << 3).to_le_bytes();
        [&[0x28_u8, 0xb5, 0x2f, 0xfd, 0, 0x38][..], &header[..3], json.as_bytes()].concat()
    };
    let json = r#"{"Docs":[{"@metadata":{"@id":"a"}}]}"#;
    assert!(!report(open_frame(json)).is_truncated);
    let cut = open_frame(&json[..json.len() - 2]);
    assert_refused(&cut, "truncated at byte");
    let (steps, report) = read(&cut[..], Options { partial: true, ..STRICT }).unwrap();
    assert!(steps.len() == 1 && report.is_truncated, "{steps:?}");
}

#[test]
fn version_3_keeps_collections_attachments_and_revisions() {
    assert_eq!(
        describe(RAVENDB_3, STRICT),
        [
            r#"Users/1|Users|1893456000000|{ "N": 2 }|0"#,
            "revisions Users/1",
            "revisions Users/1",
            r#"Raven/Hilo/users||0|{ "Max": 32 }|0"#,
            "sequences Users/",
            "sequences users/",
            "content abc",
            r#"files/logo||0|{ "Content-Type": "image/png" }|1"#,
            "sequences orders/",
        ]
    );
    assert_eq!(
        omissions(&report(RAVENDB_3)),
        ["Indexes ByName", "Docs Raven/Replication/Destinations"]
    );
}

#[test]
fn version_4_keeps_control_characters_counters_values_and_revisions() {
    assert_eq!(
        describe(RAVENDB_4, STRICT),
        [
            "settings expiration",
            r#"A/1|Orders|0|{"T":"a\u0019b"}|0"#,
            "settings revisions",
            "revisions A/1",
            "revisions A/1",
            "revisions gone",
            "lock|[1.0]",
            "A/1|Likes=5",
        ]
    );
    let (mut versions, mut rules) = (Vec::new(), Vec::new());
    for step in read(RAVENDB_4.as_bytes(), STRICT).unwrap().0 {
        let Step::Items(items) = step else { continue };
        for kind in items.into_iter().filter_map(|item| item.kind) {
            if let Kind::Version(it) = &kind {
                versions.push((it.modified_unix_ms, it.current, it.json.is_empty()));
            } else if let Kind::RevisionRules(command) = kind {
                rules = command.rules;
            }
        }
    }
    assert_eq!(versions, [(1_000, false, false), (0, true, false), (0, false, true)]);
    let rules =
        rules.iter().map(|it| (it.collection.as_str(), it.versions_max, it.age_max_seconds));
    assert_eq!(
        Vec::from_iter(rules),
        [("", 5, 0), ("Both", 10_000, 0), ("Orders", 10_000, 86_400 + 3_723)]
    );
    let report = report(RAVENDB_4);
    assert_eq!(omissions(&report), ["Indexes Orders/Totals"]);
    assert!(report.warnings[0].contains("rule for Both"), "{report:?}");
    assert!(report.warnings[1].contains("values in lower case"), "{report:?}");
}

#[test]
fn invalid_attachment_or_counter_does_not_cost_the_document() {
    for (file, omitted) in [
        (RAVENDB.replace(":4}", ":999999999}"), "attachments a"),
        (RAVENDB.replace("\"f\"", &format!("\"{}\"", "f".repeat(300))), "attachments a"),
        (RAVENDB.replace("[2,", "[9223372036854775807,"), "counters a"),
        (RAVENDB.replace("Likes", &"L".repeat(200)), "counters a"),
    ] {
        assert!(describe(&file, STRICT).iter().any(|line| line.starts_with("a|C|")));
        assert!(omissions(&report(&file)).iter().any(|it| it == omitted), "{omitted}");
    }
}
