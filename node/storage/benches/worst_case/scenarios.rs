//! The most expensive known inputs, grouped by the state that they need.

use rookery_base::limits;
use rookery_proto::{
    database::v1 as database,
    document::v1::{self as api, conflict_resolution::Choice},
    index::v1::{IndexAction, IndexState, ListIndexesRequest},
    log::v1::{
        self as log, database_command::Command, document_write::Operation, start_operation::Task,
        subscription_command::Action,
    },
    operation::v1 as operation,
};

use super::{
    Replica, Times,
    inputs::{
        COLLECTION, EXPIRY_UNIX_MS, batch, delete, document, each, id, index, list, other, patch,
        put, put_document, scaled, shuffled, string, wide_object, write,
    },
};

type Scenario = fn(&mut Times);

pub(crate) const ALL: &[(&str, Scenario)] = &[
    ("small-documents", small_documents),
    ("large-documents", large_documents),
    ("patches", patches),
    ("indexes", indexes),
    ("catalog", catalog),
    ("values", values_and_counters),
    ("attachments", attachments),
    ("conflicts", conflicts),
    ("operations", operations),
    ("subscriptions", subscriptions),
];

const PAGE_SIZE: u32 = limits::PAGE_SIZE_MAX as u32;

/// Returns how many documents fit into a batch.
fn batch_count(json: &str) -> usize {
    scaled((limits::BATCH_BYTES_MAX / json.len()).min(limits::BATCH_WRITES_MAX))
}

fn keep_revisions(replica: &mut Replica<'_>) {
    let rule = |collection| api::RevisionRule { collection, versions_max: 1_000, ..<_>::default() };
    let rules = (1..rookery_database::limits::COLLECTION_RULES_MAX)
        .map(id)
        .chain([String::new()])
        .map(rule)
        .collect();
    let command = log::SetRevisionRules { rules, ..<_>::default() };
    replica.measure("SetRevisionRules: 100 rules", other(Command::SetRevisionRules(command)));
}

/// Stores documents one by one.
fn store(replica: &mut Replica<'_>, count: usize, json: &str) {
    for number in 0..count {
        replica.prepare(batch([write(id(number), put(json))]));
    }
}

fn small_documents(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let json = document(&string("x", 800));
    let count = replica.largest("Batch: small puts", batch_count(&json), |n| each(n, &put(&json)));
    replica.largest("BulkBatch: skipped puts", count, |n| {
        let (writes, on_existing) = (each(n, &put(&json)).writes, api::OnExisting::Skip.into());
        other(Command::BulkBatch(log::BulkBatch { writes, on_existing, after: None }))
    });
    let change = Operation::Patch(patch(r#"{"b":1}"#));
    replica.largest("Batch: small patches", count, |n| each(n, &change));
    replica.read("a full page", |it: &mut api::ListDocumentsRequest| {
        (it.collection, it.page_size) = (COLLECTION.into(), PAGE_SIZE);
    });
    replica.read("1,000 IDs", |it: &mut api::GetDocumentsRequest| {
        it.ids = (0..rookery_database::limits::GET_IDS_MAX).map(id).collect();
    });
    replica.read("documents and versions", |it: &mut api::ReadChangesRequest| {
        (it.from_start, it.with_documents, it.with_versions) = (true, true, true);
        it.changes_max = limits::SUBSCRIPTION_BATCH_MAX;
    });
    keep_revisions(replica);
    replica.largest(
        "ImportBatch: versions",
        rookery_database::limits::RESTORE_ITEMS_MAX,
        |count| {
            let item = |n| {
                let (id, json) =
                    (format!("old{}", id(n)), document(&string("x", 8_000)).into_bytes());
                let version = log::ImportedVersion { id, json, number: 1, ..Default::default() };
                log::ImportItem { kind: Some(log::import_item::Kind::Version(version)) }
            };
            let items = (0..count).map(item).collect();
            other(Command::ImportBatch(log::ImportBatch { items, ..Default::default() }))
        },
    );
    replica.largest("Batch: small puts with revisions", count, |n| each(n, &put("{}")));
    replica.largest("Batch: small deletes with revisions", count, |n| each(n, &delete()));
    replica
        .read("a full page", |it: &mut api::ListDeletedDocumentsRequest| it.page_size = PAGE_SIZE);
    replica.largest("Batch: generated IDs in new collections", count, |count| {
        batch((0..count).map(|n| {
            let put = log::PutDocument { collection: Some(id(n)), ..put_document("{}") };
            write(format!("{:x<480}/", id(n)), Operation::Put(put))
        }))
    });
    replica.read("a full page", |it: &mut database::GetDatabaseStatisticsRequest| {
        it.page_size = PAGE_SIZE;
    });
    replica.now_unix_ms = EXPIRY_UNIX_MS;
    replica.run_due("small documents expire");
    let retention = log::SetTombstoneRetention { seconds: 60, ..<_>::default() };
    replica.measure("SetTombstoneRetention", other(Command::SetTombstoneRetention(retention)));
    replica.now_unix_ms += 60_000;
    replica.run_due("tombstones are pruned");
    let life = |n| database::CollectionLife { collection: id(n), seconds: 1 };
    let lives = (0..rookery_database::limits::COLLECTION_RULES_MAX).map(life).collect();
    let settings = Some(database::ExpirationSettings { disabled: false, lives });
    let expiration = log::SetExpiration { settings, ..<_>::default() };
    replica.measure("SetExpiration: 100 lifetimes", other(Command::SetExpiration(expiration)));
    replica.read("200 rules", |_: &mut database::GetDatabaseSettingsRequest| ());
    replica.read("100 lifetimes", |_: &mut database::GetExpirationSettingsRequest| ());
    replica.read("100 rules", |_: &mut api::GetRevisionSettingsRequest| ());
}

fn large_documents(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let halfway = list(99_000, |_| "2.4703282292062327208828439643e-324".into());
    for (name, json) in
        [("wide objects", wide_object(0)), ("halfway numbers", document(&format!("[{halfway}]")))]
    {
        replica.largest(&format!("Batch: puts of {name}"), batch_count(&json), |n| {
            each(n, &put(&json))
        });
    }
    let (count, json) = (scaled(40), document(&string("x", 4_194_000)));
    store(replica, count, &json);
    replica.read("4 MiB", |it: &mut api::GetDocumentRequest| it.id = id(0));
    replica.largest("Batch: checks of large documents", count, |n| {
        let mut checks = each(n, &Operation::Check(api::CheckWrite {}));
        let condition = Some(log::document_write::Condition::MustExist(true));
        checks.writes.iter_mut().for_each(|write| write.condition.clone_from(&condition));
        checks
    });
    for exponent in 0..scaled(30) {
        replica.prepare(batch([write(format!("p/{}", 1u64 << exponent), put(&json))]));
    }
    let reserve = log::ReserveIdentifiers { prefix: "p/".into(), count: 1 };
    replica.measure(
        "ReserveIdentifiers: large documents have the IDs",
        other(Command::ReserveIdentifiers(reserve)),
    );
    keep_revisions(replica);
    let refresh = Operation::Patch(api::Patch { refresh_unix_ms: Some(9_000), ..<_>::default() });
    replica.largest("Batch: large revisions", count, |n| each(n, &refresh));
    let history = replica.read("two versions", |it: &mut api::ListRevisionsRequest| it.id = id(0));
    let etag = history.revisions[1].etag.clone();
    replica
        .read("4 MiB", |it: &mut api::GetRevisionRequest| (it.id, it.etag) = (id(0), etag.clone()));
    replica.measure("Revert: 4 MiB", each(1, &Operation::Revert(log::RevertDocument { etag })));
    replica.largest("Batch: deletes of large documents", count, |n| each(n, &delete()));
    let purge = log::DeleteRevisions { id: id(0) };
    replica.measure("DeleteRevisions: large versions", other(Command::DeleteRevisions(purge)));
    replica.now_unix_ms = EXPIRY_UNIX_MS;
    replica.run_due("large documents expire");
}

fn patches(times: &mut Times) {
    let add =
        |path: &str, value: &str| format!(r#"{{"op":"add","path":"{path}","value":{value}}}"#);
    let operations = |operation: &str| format!("[{}]", list(1_000, |_| operation.to_owned()));
    let dense = format!("[{}]", list(49_000, |_| "[0]".into()));
    let deep = format!("{}{{}}{}", r#"{"a":"#.repeat(62), "}".repeat(62));
    let copy = r#"{"op":"copy","from":"/v","path":"/w"}"#;
    for (name, count, json, change) in [
        ("wide objects", 12, wide_object(0), r#"{"b":1}"#.to_owned()),
        ("dense arrays", 40, document(&dense), operations(&add("/v/0", "0"))),
        ("large values", 40, "{}".to_owned(), format!("[{}]", add("/v", &dense))),
        ("deep paths", 50, deep, operations(&add(&"/a".repeat(63), "0"))),
        ("copies", 20, document(&format!("[{}]", list(200, |_| "[0]".into()))), operations(copy)),
        ("escapes", 30, document(&string(r"\u00e9a\n", 460_000)), r#"{"b":1}"#.to_owned()),
    ] {
        let replica = &mut Replica::new(times);
        store(replica, scaled(count), &json);
        let change = Operation::Patch(patch(&change));
        replica
            .largest(&format!("Batch: patches with {name}"), scaled(count), |n| each(n, &change));
    }
    let replica = &mut Replica::new(times);
    keep_revisions(replica);
    let [old, new] = [0, 50_000]
        .map(|first| replica.prepare(each(1, &put(&wide_object(first)))).results.remove(0).etag);
    replica.read("wide objects", |it: &mut api::DiffRevisionsRequest| {
        (it.id, it.old_etag, it.new_etag) = (id(0), old, new);
    });
}

fn indexes(times: &mut Times) {
    let nested = format!("{}{}{}", r#"{"a":"#.repeat(62), string("x", 4_190_000), "}".repeat(62));
    let array = |count, item: &dyn Fn(usize) -> String| format!("[{}]", list(count, item));
    let words = |count, distinct: usize| format!(r#""{}""#, list(count, |n| id(n % distinct)));
    let numbers = |n: usize| {
        format!(r#"{{"k":{},"s":1{n}234567890123456789012345678901234567e-{}}}"#, n % 999, n % 50)
    };
    let long = string("x", 300);
    let long_keys = format!(r#"{{"l":{long},"a":{}}}"#, array(999, &|n| shuffled(n).to_string()));
    let shapes: [(&str, String, &[&str], &[&str]); 13] = [
        ("a small value", "1".into(), &["v"], &[]),
        ("expanding text", string("\u{fdfa}", 6_000), &["~v"], &[]),
        ("combining marks", string("\u{5b0}\u{591}", 70_000), &["~v"], &[]),
        ("repeated words", words(50_000, 4_000), &["~v"], &[]),
        ("different words", words(4_999, 4_999), &["~v"], &[]),
        ("a nested string", nested, &["v"], &[]),
        ("a wide object", wide_object(0), &["v"], &[]),
        ("lower case", string("Ж", 1_000_000), &["lower(v)"], &[]),
        ("escapes", string(r"\u0000a\n", 460_000), &["v"], &[]),
        ("skipped members", wide_object(0), &["v.t", "v.u", "v.w", "v.x", "v.y", "v.z"], &[]),
        ("repeated elements", array(55_000, &|n| (shuffled(n) % 999).to_string()), &["v[]"], &[]),
        ("long keys", long_keys, &["v.l", "lower(v.l)", "v.a[]"], &[]),
        ("long sums", array(3_000, &numbers), &["v[].k"], &["v[].s", "v[].k"]),
    ];
    for (name, value, paths, sums) in shapes {
        let json = document(&value);
        let replica = &mut Replica::new(times);
        replica.prepare(index(0, paths, sums));
        let input = |writes: &str| format!("Batch: {writes} with an index on {name}");
        let count = replica.largest(&input("puts"), batch_count(&json), |n| each(n, &put(&json)));
        replica.read(name, |it: &mut ListIndexesRequest| it.name = "i0".into());
        replica.largest(&input("deletes"), count, |n| each(n, &delete()));
        most_indexes(&mut Replica::new(times), name, &json, paths, sums);
    }
}

/// Adds indexes to stored documents until a build fails. That makes them as expensive to delete as they can be.
fn most_indexes(replica: &mut Replica<'_>, name: &str, json: &str, paths: &[&str], sums: &[&str]) {
    store(replica, 2, json);
    let has_text = paths.iter().any(|path| path.starts_with('~'));
    for number in 0..scaled(if has_text {
        rookery_database::limits::TEXT_INDEXES_MAX
    } else {
        rookery_database::limits::INDEXES_MAX
    }) {
        replica.prepare(index(number, paths, sums));
        replica.run_due(&format!("index builds on {name}"));
        let page = replica.read(name, |_: &mut ListIndexesRequest| ());
        if page.indexes.iter().any(|index| index.state() == IndexState::Failed) {
            break;
        }
    }
    replica.measure(&format!("Delete: the most indexes on {name}"), each(1, &delete()));
    replica.now_unix_ms = EXPIRY_UNIX_MS;
    replica.run_due(&format!("expiry with the most indexes on {name}"));
}

fn catalog(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let json = document(&format!("[{}]", list(1_000, |n| n.to_string())));
    store(replica, scaled(110), &json);
    replica.prepare(index(0, &["v[]"], &[]));
    replica.run_due("a build with many entries");
    replica.read("many entries", |it: &mut ListIndexesRequest| it.name = "i0".into());
    let paths =
        Vec::from_iter((0..limits::INDEX_FIELDS_MAX).map(|n| format!("p{n}{}", ".a".repeat(126))));
    let paths = Vec::from_iter(paths.iter().map(String::as_str));
    for number in 2..rookery_database::limits::INDEXES_MAX {
        replica.measure("PutIndex: 64 indexes", index(number, &paths, &[]));
    }
    let stop = log::SetIndexState { name: String::new(), action: IndexAction::Stop.into() };
    replica.measure("SetIndexState: 64 indexes", other(Command::SetIndexState(stop)));
    let name = || "i0".to_owned();
    replica.measure(
        "ResetIndex: 64 indexes",
        other(Command::ResetIndex(log::ResetIndex { name: name() })),
    );
    replica.measure(
        "DeleteIndex: 64 indexes",
        other(Command::DeleteIndex(log::DeleteIndex { name: name() })),
    );
    replica.run_due("an index is removed");
    replica.largest("Batch: puts with 62 indexes", scaled(10_000), |n| each(n, &put("{}")));
}

fn values_and_counters(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let json = format!("{{{}}}", list(7_000, |n| format!(r#""{n:x}":0"#)));
    let count_max = batch_count(&json);
    let value = Operation::PutValue(api::PutValue { json: json.into(), expires_unix_ms: 0 });
    replica.largest("Batch: values", count_max, |n| each(n, &value));
    replica.read("64 KiB", |it: &mut api::GetValueRequest| it.key = id(0));
    replica.read("a full page", |it: &mut api::ListValuesRequest| it.page_size = PAGE_SIZE);
    store(replica, 100, "{}");
    let add = |n: usize| {
        let counter = api::AddToCounter { name: (n % 100).to_string(), add: 1, delete: false };
        write(id(n / 100), Operation::AddToCounter(counter))
    };
    for _ in 0..2 {
        replica.largest("Batch: counters", scaled(10_000), |n| batch((0..n).map(add)));
    }
    replica.read("100 counters", |it: &mut api::GetCountersRequest| it.id = id(0));
}

fn attachments(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let content_id = |n: usize| (n as u128).to_be_bytes().to_vec();
    for n in 0..=rookery_database::limits::ATTACHMENTS_MAX {
        let (data, sha256) = (vec![7; scaled(limits::ATTACHMENT_CHUNK_BYTES)], vec![1; 32]);
        let chunk = log::StoreChunk { content_id: content_id(n), number: 0, data, sha256 };
        replica.measure("StoreChunk: 512 KiB", other(Command::StoreChunk(chunk)));
    }
    let discard =
        log::DiscardUpload { content_id: content_id(rookery_database::limits::ATTACHMENTS_MAX) };
    replica.measure("DiscardUpload", other(Command::DiscardUpload(discard)));
    let link = |n| log::LinkAttachment { name: id(n), content_id: content_id(n), ..<_>::default() };
    let attachments = (0..rookery_database::limits::ATTACHMENTS_MAX).map(link).collect();
    let put = log::PutWithAttachments { put: Some(put_document("{}")), attachments };
    let put = Operation::PutWithAttachments(put);
    let count =
        replica.largest("Batch: puts with 100 attachments", scaled(1_000), |n| each(n, &put));
    replica
        .read("one chunk", |it: &mut api::ReadAttachmentRequest| (it.id, it.name) = (id(0), id(0)));
    keep_revisions(replica);
    let detach = Operation::DeleteAttachment(log::DeleteAttachment { name: id(0) });
    replica.largest("Batch: revisions with 100 attachments", count, |n| each(n, &detach));
    replica.now_unix_ms = EXPIRY_UNIX_MS;
    replica.run_due("documents with attachments expire");
}

fn conflicts(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let (source, sender) = (|n: usize| format!("{n:032x}"), || "a".repeat(64));
    let rule = api::ConflictRule {
        collection: String::new(),
        strategy: api::ConflictStrategy::Merge.into(),
    };
    let rules =
        log::SetConflictRules { rules: vec![rule], local_source: source(0), ..<_>::default() };
    replica.measure("SetConflictRules", other(Command::SetConflictRules(rules)));
    replica.read("one rule", |_: &mut api::GetConflictRulesRequest| ());
    let accept = log::AcceptSource { source: source(1), thumbprint: sender(), revoke: false };
    replica.measure("AcceptSource", other(Command::AcceptSource(accept)));
    let merge = |count: usize, json: &str, sources: std::ops::Range<usize>| {
        let version = |n| api::ForeignVersion {
            id: id(n),
            json: json.into(),
            vector: sources
                .clone()
                .map(|n| api::VectorPart { source: source(n), index: 1 })
                .collect(),
            ..<_>::default()
        };
        let versions = (0..count).map(version).collect();
        other(Command::MergeDocuments(log::MergeDocuments {
            versions,
            local_source: source(0),
            sender: sender(),
        }))
    };
    store(replica, 6, &wide_object(0));
    let wide = wide_object(500);
    replica.largest("MergeDocuments: wide objects", scaled(6), |n| merge(n, &wide, 1..2));
    for n in 2..10 {
        let json = document(&string(&n.to_string(), 4_190_000));
        replica.measure("MergeDocuments: 4 MiB", merge(1, &json, n..n + 1));
    }
    replica.read("8 large versions", |it: &mut api::GetConflictRequest| it.id = id(0));
    let resolution = Some(api::ConflictResolution { choice: Some(Choice::Json(wide.into())) });
    let resolve = log::ResolveConflict { id: id(0), resolution, ..<_>::default() };
    replica.measure("ResolveConflict: 8 large versions", other(Command::ResolveConflict(resolve)));
    for number in 0..6 {
        replica.prepare(batch([write(id(number), delete())]));
    }
    for (json, sources) in [(r#"{"a":1}"#, 10..36), (r#"{"b":1}"#, 36..62)] {
        let input = "MergeDocuments: long vectors";
        replica.largest(input, scaled(1_000), |n| merge(n, json, sources.clone()));
    }
    replica.read("a full page", |it: &mut api::ListConflictsRequest| it.page_size = PAGE_SIZE);
}

fn operations(times: &mut Times) {
    let replica = &mut Replica::new(times);
    let kind = || "patch-by-query".to_owned();
    let start = |replica: &mut Replica<'_>, task| {
        let start = log::StartOperation { kind: kind(), task, ..<_>::default() };
        replica.measure("StartOperation", other(Command::StartOperation(start))).operation_id
    };
    keep_revisions(replica);
    for (name, count, json) in
        [("small documents", 512, "{}".to_owned()), ("wide objects", 3, wide_object(0))]
    {
        let stored = replica.prepare(each(scaled(count), &put(&json))).results;
        let change = log::ChangeByQuery { patch: Some(patch(r#"{"b":1}"#)), ..<_>::default() };
        let revert = log::RevertDatabase { to_unix_ms: replica.now_unix_ms, ..<_>::default() };
        let found = |(n, it): (usize, log::DocumentResult)| log::QueryMatch {
            id: id(n),
            etag: it.etag,
            conflicts: 0,
        };
        let matches = stored.into_iter().enumerate().map(found).collect();
        replica.now_unix_ms += 1;
        for (task, verb, matches) in [
            (Task::ChangeByQuery(change), "patch", matches),
            (Task::RevertDatabase(revert), "revert", Vec::new()),
        ] {
            let step =
                log::StepOperation { id: start(replica, Some(task)), matches, ..<_>::default() };
            replica.flush();
            replica.measure(
                &format!("StepOperation: {verb} {name}"),
                other(Command::StepOperation(step)),
            );
        }
    }
    let text = || "x".repeat(rookery_database::limits::OPERATION_TEXT_BYTES_MAX);
    let failure = operation::ItemFailure { id: text(), reason: text(), message: text() };
    let failures = vec![failure; rookery_database::limits::OPERATION_FAILURES_MAX];
    let progress = Some(log::OperationProgress { failures, ..<_>::default() });
    for _ in 0..scaled(60) {
        let id = start(replica, None);
        let report =
            log::ReportOperation { id, run: 1, progress: progress.clone(), ..<_>::default() };
        replica.measure("ReportOperation: 100 failures", other(Command::ReportOperation(report)));
        let cancel = log::CancelOperation { id, kind: kind() };
        replica.measure("CancelOperation: 100 failures", other(Command::CancelOperation(cancel)));
    }
    let page = replica.read("100 failures each", |_: &mut operation::ListOperationsRequest| ());
    replica.read("100 failures", |it: &mut operation::GetOperationRequest| {
        it.id.clone_from(&page.operations[0].id)
    });
}

fn subscriptions(times: &mut Times) {
    let replica = &mut Replica::new(times);
    for n in 0..scaled(rookery_database::limits::SUBSCRIPTIONS_MAX) {
        let query = "q".repeat(rookery_database::limits::SUBSCRIPTION_QUERY_BYTES_MAX);
        let action = Some(Action::Create(log::CreateSubscription { query, ..<_>::default() }));
        let command = Command::Subscription(log::SubscriptionCommand { name: id(n), action });
        replica.measure("Subscription: create the 1,000th", other(command));
    }
    replica.read("4 KiB", |it: &mut api::GetSubscriptionRequest| it.name = id(0));
    replica.read("a full page", |it: &mut api::ListSubscriptionsRequest| it.page_size = PAGE_SIZE);
}
