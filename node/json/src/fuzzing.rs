//! Fuzzes JSON Patch, merge patch and diff.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use rookery_base::fuzzing::{Input, push_piece};
use rookery_proto::{document::v1::patch::Change, log::v1::Refusal};

use crate::patch;

/// Keeps each case fast, and lets short inputs exhaust the budget.
const BUDGET: usize = 4_000_000;

/// Checks that a patch yields a valid document or a short refusal, and that a diff reproduces the change.
pub fn apply(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let (document, text) = (input.piece(), input.rest());
    let mut is_applied = false;
    for change in [Change::JsonPatch(text.to_vec()), Change::MergePatch(text.to_vec())] {
        match run(&change, document) {
            Ok(patched) => {
                is_applied = true;
                assert_eq!(patch::check(&change), Ok(()), "an invalid patch was applied");
                assert_eq!(crate::validate(&patched), Ok(()));
                if matches!(change, Change::MergePatch(_)) {
                    let again = run_within_limits(&change, &patched);
                    assert!(again.is_none_or(|it| it == patched), "a merge is not idempotent");
                }
                check_diff(document, &patched);
            }
            Err(refusal) => {
                assert!(refusal.message.len() < 1_000, "the error message is too long");
                if refusal.reason == "INVALID_ARGUMENT" {
                    assert_eq!(patch::check(&change), Err(refusal), "refused only when applied");
                }
            }
        }
    }
    is_applied
}

fn check_diff(old: &[u8], new: &[u8]) {
    let diff = patch::diff(old, new).unwrap();
    if let Some(patched) = run_within_limits(&Change::JsonPatch(diff.clone()), old) {
        assert_eq!(patch::diff(&patched, new).unwrap(), b"[]", "the diff is incomplete");
        assert!(diff != b"[]" || patched == old, "an empty patch changed the document");
    }
}

fn run(change: &Change, document: &[u8]) -> Result<Vec<u8>, Refusal> {
    let mut budget = BUDGET;
    patch::apply(change, document, &mut budget)
}

/// Applies a patch that may fail only because of a limit.
fn run_within_limits(change: &Change, document: &[u8]) -> Option<Vec<u8>> {
    run(change, document).inspect_err(|it| assert_eq!(it.reason, "LIMIT_EXCEEDED")).ok()
}

pub fn seeds() -> Vec<Vec<u8>> {
    let seed = |patch: &str| {
        let mut bytes = Vec::new();
        push_piece(&mut bytes, br#" { "a" : [1.10, {"b":null}], "\u007e/": {"c":"some text"} }"#);
        [&bytes, patch.as_bytes()].concat()
    };
    [
        "[]",
        r#"[{"op":"add","path":"/a/-","value":{"x":[]}},{"op":"remove","path":"/a/0"}]"#,
        r#"[{"op":"test","path":"/a/0","value":11e-1},{"op":"replace","path":"/a","value":2}]"#,
        r#"[{"op":"copy","from":"","path":"/d"},{"op":"move","from":"/~0~1","path":"/a/1"}]"#,
        r#"{"a":{"b":null},"~/":{"c":null,"d":[null]},"e":"more text"}"#,
    ]
    .map(seed)
    .to_vec()
}
