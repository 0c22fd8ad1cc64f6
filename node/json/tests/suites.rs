//! Runs JSONTestSuite and json-patch-tests from the folder that `ROOKERY_JSON_DATA` names (docs/testing.md).

#![allow(clippy::unwrap_used, clippy::print_stdout, missing_docs)]

use std::{env, fs, io::Write as _, path::PathBuf, process::Command};

use rookery_json::{Rule, patch, validate_value};
use rookery_proto::document::v1::patch::Change;
use serde_json::{Value, json};

/// Returns the folder with the suites, or reports that the check is skipped.
fn folder(check: &str) -> Option<PathBuf> {
    let folder = env::var_os("ROOKERY_JSON_DATA").map(PathBuf::from);
    if folder.is_none() {
        let line = format!("NOT RUN: {check}: ROOKERY_JSON_DATA is not set\n");
        print!("{line}");
        if let Some(path) = env::var_os("ROOKERY_NOT_RUN") {
            let mut list = fs::OpenOptions::new().create(true).append(true).open(path).unwrap();
            list.write_all(line.as_bytes()).unwrap();
        }
    }
    folder
}

#[test]
fn json_test_suite_passes() {
    let Some(folder) = folder("JSONTestSuite") else { return };
    let unpacked = tempfile::tempdir().unwrap();
    let archive = folder.join("JSONTestSuite-test_parsing.tar.gz");
    let tar = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(unpacked.path()).status();
    assert!(tar.unwrap().success());
    let mut checked = 0;
    for entry in fs::read_dir(unpacked.path().join("test_parsing")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        let broken_rule = validate_value(&fs::read(&path).unwrap()).err().map(|error| error.rule);
        if name.starts_with("y_") {
            // RFC 8259 allows duplicate names, but a document must not have them.
            let expected = name.contains("duplicated_key").then_some(Rule::DuplicateName);
            assert_eq!(broken_rule, expected, "{name}");
        } else if name.starts_with("n_") {
            assert!(broken_rule.is_some(), "{name} was accepted");
        }
        checked += 1;
    }
    assert!(checked > 300, "found only {checked} files");
}

#[test]
fn json_patch_tests_pass() {
    let Some(folder) = folder("json-patch-tests") else { return };
    let mut checked = 0;
    for file in ["json-patch-tests.json", "json-patch-spec_tests.json"] {
        let cases: Vec<Value> =
            serde_json::from_slice(&fs::read(folder.join(file)).unwrap()).unwrap();
        for case in cases.into_iter().filter(|case| case["disabled"] != true) {
            let case = with_object_roots(case);
            let change = Change::JsonPatch(case["patch"].to_string().into());
            let mut budget = rookery_base::limits::COMMAND_COST_MAX;
            let patched = patch::apply(&change, case["doc"].to_string().as_bytes(), &mut budget);
            let patched = patched.ok().map(|json| serde_json::from_slice::<Value>(&json).unwrap());
            assert_eq!(patched.as_ref(), case.get("expected"), "{case}");
            checked += 1;
        }
    }
    assert!(checked > 100, "found only {checked} cases");
}

/// Moves the values of a case into a member unless they are objects, which documents must be.
fn with_object_roots(mut case: Value) -> Value {
    if case["doc"].is_object() && case.get("expected").is_none_or(Value::is_object) {
        return case;
    }
    for name in ["doc", "expected"] {
        if let Some(value) = case.get_mut(name) {
            *value = json!({ "root": value.clone() });
        }
    }
    for operation in case["patch"].as_array_mut().unwrap() {
        for name in ["path", "from"] {
            if let Some(Value::String(pointer)) = operation.get_mut(name) {
                pointer.insert_str(0, "/root");
            }
        }
    }
    case
}
