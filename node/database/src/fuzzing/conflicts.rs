//! A seed with merges, conflict rules, sources and a resolution.

use rookery_proto::{
    document::v1::{
        ConflictResolution, ConflictRule, ConflictStrategy, ForeignVersion, VectorPart,
        conflict_resolution::Choice,
    },
    log::v1::{AcceptSource, MergeDocuments, ResolveConflict, SetConflictRules},
};

use super::{Kind, NOW, batch, other, put};

pub(super) fn seed() -> Vec<u8> {
    let merge = |source: &str, json: &str| {
        let version = ForeignVersion {
            id: "ab".into(),
            collection: "c".into(),
            json: json.into(),
            deleted: json.is_empty(),
            modified_unix_ms: NOW + 1,
            vector: vec![VectorPart { source: source.repeat(32), index: 1 }],
        };
        let (local_source, sender) = ("0".repeat(32), "a".repeat(64));
        other(Kind::MergeDocuments(MergeDocuments {
            versions: vec![version],
            local_source,
            sender,
        }))
    };
    let rule = |strategy: ConflictStrategy| {
        other(Kind::SetConflictRules(SetConflictRules {
            rules: vec![ConflictRule { collection: "c".into(), strategy: strategy.into() }],
            expected_etag: String::new(),
            local_source: "0".repeat(32),
        }))
    };
    let accept = AcceptSource { source: "1".repeat(32), thumbprint: "b".repeat(64), revoke: false };
    let resolution = Some(ConflictResolution { choice: Some(Choice::Keep(1)) });
    super::seed(&[
        batch([put("ab", "c", r#"{"x":{"y":1}}"#)]),
        rule(ConflictStrategy::Manual),
        merge("1", ""),
        other(Kind::ResolveConflict(ResolveConflict {
            id: "ab".into(),
            resolution,
            ..<_>::default()
        })),
        other(Kind::AcceptSource(accept)),
        rule(ConflictStrategy::Merge),
        merge("2", r#"{"x":{"y":2,"z":[]},"n":null}"#),
    ])
}
