//! Tests patches and diffs with tables, and against the `json-patch` crate.

use proptest::{prelude::*, sample::Index};
use serde_json::{Value, json};

use super::{Change, Refusal, apply, check, diff};
use crate::limits;

/// Builds a JSON Patch from operations such as `add /a 1; move /to /from`. A dot is the root.
fn operations(script: &str) -> Change {
    let operations = script.split_terminator("; ").map(|operation| {
        let words: Vec<_> =
            operation.splitn(3, ' ').map(|word| if word == "." { "" } else { word }).collect();
        let argument = match words[0] {
            "remove" => String::new(),
            "move" | "copy" => format!(r#","from":"{}""#, words[2]),
            _ => format!(r#","value":{}"#, words[2]),
        };
        format!(r#"{{"op":"{}","path":"{}"{argument}}}"#, words[0], words[1])
    });
    Change::JsonPatch(format!("[{}]", Vec::from_iter(operations).join(",")).into())
}

fn run(document: &str, change: &Change) -> Result<String, Refusal> {
    let mut budget = limits::COMMAND_COST_MAX;
    apply(change, document.as_bytes(), &mut budget).map(|json| String::from_utf8(json).unwrap())
}

/// Returns the patched document, or the reason and field of the refusal.
fn outcome(document: &str, change: &Change) -> String {
    run(document, change).unwrap_or_else(|it| format!("{} {}", it.reason, it.field))
}

fn object(names: std::ops::Range<usize>, value: &str) -> String {
    format!("{{{}}}", Vec::from_iter(names.map(|n| format!("\"{n}\":{value}"))).join(","))
}

#[test]
fn json_patch_keeps_untouched_bytes() {
    let spaced = " { \"z\" : 1.10 ,\n \"a\" : [ 1 , 2 ]\n}\n";
    for (document, script, expected) in [
        (spaced, "", spaced),
        (spaced, "move /z /z; move . .; copy /a /a; add /z 1.10; add /n 1; remove /n", spaced),
        (spaced, "replace /z 2e0", " { \"z\" : 2e0 ,\n \"a\" : [ 1 , 2 ]\n}\n"),
        (spaced, "remove /z; add /a/- 3", " {\n \"a\" : [ 1 , 2,3 ]\n}\n"),
        (spaced, "remove /a; remove /z", " {\n}\n"),
        (r#"{"m":1}"#, "add /z [ 1.0 ]; add /a null", r#"{"m":1,"z":[ 1.0 ],"a":null}"#),
        (r#"{"a":1,"b":2}"#, "remove /a; add /a 1", r#"{"b":2,"a":1}"#),
        (r#"{"a":[1]}"#, "add /a/0 0; add /a/2 2; move /a/2 /a/0", r#"{"a":[1,2,0]}"#),
        (r#"{"a":1}"#, "move /ab /a; copy /c .", r#"{"ab":1,"c":{"ab":1}}"#),
        (r#"{"a":{"b":-0}}"#, "move . /a", r#"{"b":-0}"#),
        (r#"{"\u0061":1,"\/":1}"#, "add /a 2; add /~1 3", r#"{"\u0061":2,"\/":3}"#),
        ("{}", "add /~01 1; add / 2; add /- 3", r#"{"~1":1,"":2,"-":3}"#),
        ("{}", r#"add /\"\\\n\u00e9 1"#, r#"{"\"\\\u000aé":1}"#),
    ] {
        assert_eq!(outcome(document, &operations(script)), expected, "{script}");
    }
}

#[test]
fn merge_patch_keeps_untouched_bytes() {
    for (document, patch, expected) in [
        (r#"{"a":1.10,"b":1}"#, r#"{"b":2}"#, r#"{"a":1.10,"b":2}"#),
        (r#"{ "a" : { } }"#, r#"{"a":{},"b":null}"#, r#"{ "a" : { } }"#),
        (r#"{"m":null}"#, r#"{"z": 1, "a": 2}"#, r#"{"m":null,"z":1,"a":2}"#),
        (r#"{"a":{"\u0062":1,"c":2}}"#, r#"{"a":{"b":null}}"#, r#"{"a":{"c":2}}"#),
        (r#"{"a":[1]}"#, r#"{"a":{"b":{"c":null}}}"#, r#"{"a":{"b":{}}}"#),
        ("{}", r#"{"a":[null,{"b":null}]}"#, r#"{"a":[null,{"b":null}]}"#),
        ("{}", "[]", "PATCH_FAILED merge_patch"),
        ("{}", "null", "PATCH_FAILED merge_patch"),
        ("{}", "{", "INVALID_ARGUMENT merge_patch"),
    ] {
        assert_eq!(outcome(document, &Change::MergePatch(patch.into())), expected, "{patch}");
    }
}

#[test]
fn test_compares_exact_values() {
    let (nines, zeros) = ("9".repeat(60), "0".repeat(60));
    let tiny = [format!("0.1e-{nines}"), format!("1e-1{zeros}"), format!("1e-{nines}")];
    let classes: &[&[&str]] = &[
        &["1", "1.0", "10e-1", "0.001E+003"],
        &["-1"],
        &["10", "1e1"],
        &["0", "-0", "0.0e99"],
        &["9007199254740992"],
        &["9007199254740993"],
        &["1.0000000000000000000001"],
        &[&tiny[0], &tiny[1]],
        &[&tiny[2]],
        &[r#""1""#, r#""\u0031""#],
        &["null"],
        &["[]"],
        &["{}"],
        &["[1,2]", "[ 1.0, 2 ]"],
        &["[2,1]"],
        &[r#"{"a":1,"b":2}"#, r#"{"b":2.0,"\u0061":1}"#],
        &[r#"{"a":1,"c":2}"#],
    ];
    for class in classes {
        for a in *class {
            for b in classes.concat() {
                let result = run(&format!("{{\"a\":{a}}}"), &operations(&format!("test /a {b}")));
                let expected = (!class.contains(&b)).then_some("PATCH_TEST_FAILED");
                assert_eq!(result.err().map(|it| it.reason).as_deref(), expected, "{a} {b}");
            }
        }
    }
}

#[test]
fn malformed_patches_are_refused_with_the_field() {
    for (patch, field) in [
        ("", ""),
        ("{}", ""),
        (r#"[{"op":"add","op":"remove","path":"/a"}]"#, ""),
        (r#"[{"op":"remove","path":"/a","from":1},1]"#, "[1]"),
        (r#"[{"path":""}]"#, "[0].op"),
        (r#"[{"op":"ADD","path":""}]"#, "[0].op"),
        (r#"[{"op":"remove","path":null}]"#, "[0].path"),
        (r#"[{"op":"remove","path":"a"}]"#, "[0].path"),
        (r#"[{"op":"remove","path":"/~"}]"#, "[0].path"),
        (r#"[{"op":"remove","path":"/~~0"}]"#, "[0].path"),
        (r#"[{"op":"test","path":""}]"#, "[0].value"),
        (r#"[{"op":"copy","path":""}]"#, "[0].from"),
    ] {
        let change = Change::JsonPatch(patch.into());
        assert_eq!(outcome("{}", &change), format!("INVALID_ARGUMENT json_patch{field}"));
        assert_eq!(check(&change), run("{}", &change).map(drop));
    }
    for change in [
        operations(&"remove /a; ".repeat(limits::PATCH_OPERATIONS_MAX + 1)),
        Change::MergePatch(vec![b' '; limits::PATCH_BYTES_MAX + 1]),
    ] {
        assert_eq!(check(&change).unwrap_err().reason, "LIMIT_EXCEEDED");
    }
}

#[test]
fn failures_name_the_operation_and_the_path() {
    let long = format!("remove /{}", "é".repeat(1_000));
    let abbreviated = format!("/{}...", "é".repeat(limits::PATCH_QUOTED_PATH_CHARS_MAX - 1));
    for (script, member, path) in [
        ("replace /x 1", ".path", "/x"),
        ("test /x null", ".path", "/x"),
        ("add /x/y 1", ".path", "/x/y"),
        ("add /a/0/y 1", ".path", "/a/0/y"),
        ("add /a/3 1", ".path", "/a/3"),
        ("remove /a/2", ".path", "/a/2"),
        ("remove /a/-", ".path", "/a/-"),
        ("remove /a/01", ".path", "/a/01"),
        ("remove /a/+1", ".path", "/a/+1"),
        ("copy /y /x", ".from", "/x"),
        ("move /x /x", ".from", "/x"),
        ("move /a/0 /a", "", "/a/0"),
        ("remove .", "", ""),
        ("replace . []; replace . {}", "", ""),
        (r"remove /\u001b", ".path", "/\u{fffd}"),
        (&long, ".path", &abbreviated),
    ] {
        let refusal = run("{}", &operations(&format!("add /a [1,2]; {script}"))).unwrap_err();
        assert_eq!(refusal.reason, "PATCH_FAILED", "{script}");
        assert_eq!(refusal.field, format!("json_patch[1]{member}"), "{script}");
        assert_eq!([&refusal.metadata["operation"], &refusal.metadata["path"]], ["1", path]);
    }
}

#[test]
fn document_limits_hold_after_every_operation() {
    let large = format!(" {{\"a\":\"{}\"}}", "x".repeat(limits::DOCUMENT_BYTES_MAX - 15));
    let wide = format!("{{\"a\":[{}1]}}", "1,".repeat(limits::DOCUMENT_MEMBERS_MAX - 3));
    let levels = limits::DOCUMENT_DEPTH_MAX - 1;
    let deep = format!("add /a {}{}", "[".repeat(levels), "]".repeat(levels));
    let name = "n".repeat(limits::MEMBER_NAME_BYTES_MAX);
    // The first operation reaches the limit, the second exceeds it, and the last would make the document valid again.
    for (document, script) in [
        (large.as_str(), "add /b 1; add /b 10".to_owned()),
        (&wide, "add /b 1; add /c 1".to_owned()),
        (r#"{"b":[]}"#, format!("{deep}; move /b/0 /a")),
        ("{}", format!("{deep}; copy /a .")),
        ("{}", format!("add /{name} 1; add /{name}n 1")),
    ] {
        let change = operations(&format!("{script}; replace . {{}}"));
        assert_eq!(outcome(document, &change), "LIMIT_EXCEEDED json_patch[1]");
    }
    for document in [large, wide] {
        let change = Change::MergePatch(r#"{"b":[1]}"#.into());
        assert_eq!(run(&document, &change).unwrap_err().reason, "LIMIT_EXCEEDED");
    }
    let doubling = operations(&"copy /a/- /a; ".repeat(50));
    assert_eq!(outcome(r#"{"a":[1]}"#, &doubling), "LIMIT_EXCEEDED json_patch[15]");
}

#[test]
fn work_is_charged_to_the_budget() {
    // The document, the patch and the result have 7 bytes each. Two members are parsed.
    let work = 14 * limits::COST_TREE_BYTE + 2 * limits::COST_TREE_ITEM + 7;
    let change = Change::MergePatch(r#"{"a":2}"#.into());
    let mut budget = 2 * work - 1;
    apply(&change, br#"{"a":1}"#, &mut budget).unwrap();
    assert_eq!(budget, work - 1);
    assert_eq!(apply(&change, br#"{"a":1}"#, &mut budget).unwrap_err().reason, "LIMIT_EXCEEDED");

    let document = format!(r#"{{"n":1.{},"a":{}}}"#, "0".repeat(10_000), object(0..500, "1"));
    for script in ["copy /b /n; ", "test /n 1; ", "move /b /a; move /a /b; "] {
        let repeat =
            |times| apply(&operations(&script.repeat(times)), document.as_bytes(), &mut 700_000);
        repeat(2).unwrap();
        assert_eq!(repeat(20).unwrap_err().reason, "LIMIT_EXCEEDED", "{script}");
    }
}

#[test]
fn many_small_changes_to_a_large_document_fit_the_budget() {
    let script: String =
        (0..500).map(|n| format!("remove /{n}; add /{} 1; ", n + 20_000)).collect();
    let document = object(0..20_000, "1");
    assert!(outcome(&document, &operations(&script)) == object(500..20_500, "1"));
    let merge = |patch: String| outcome(&document, &Change::MergePatch(patch.into()));
    assert!(merge(object(10_000..40_000, "1")) == object(0..40_000, "1"));
    assert_eq!(merge(object(0..20_000, "null")), "{}");
}

#[test]
fn diff_lists_changes_in_document_order() {
    // The long name would be repeated in the path of each of the 200 changes.
    let name = "n".repeat(limits::MEMBER_NAME_BYTES_MAX);
    let [old, new] = ["1", "2"].map(|value| format!("{{\"{name}\":{}}}", object(0..200, value)));
    for (old, new, script) in [
        (r#"{"a":1,"b":2}"#, r#"{ "b":2, "\u0061":1 }"#, ""),
        (r#"{"z":1,"a":1}"#, r#"{"~/":2,"z":1.0}"#, "replace /z 1.0; remove /a; add /~0~1 2"),
        (r#"{"a":[1,2,3]}"#, r#"{"a":[3]}"#, "replace /a/0 3; remove /a/2; remove /a/1"),
        (r#"{"a":[[]]}"#, r#"{"a":[{},2]}"#, "replace /a/0 {}; add /a/1 2"),
        (&old, &new, &format!("replace . {new}")),
    ] {
        let patch = diff(old.as_bytes(), new.as_bytes()).unwrap();
        assert!(Change::JsonPatch(patch) == operations(script), "{script:.80}");
    }
}

fn objects(values: impl Strategy<Value = Value>) -> impl Strategy<Value = Value> {
    prop::collection::vec(("[ab0~/\"\né]?", values), 0..5).prop_map(Value::from_iter)
}

fn values() -> impl Strategy<Value = Value> {
    let scalars = vec![json!(null), json!(true), json!(1), json!(-2.5), json!("\"],\\")];
    prop::sample::select(scalars).prop_recursive(3, 16, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            objects(inner)
        ]
    })
}

/// Returns the pointers to all values, and to some locations that do not exist.
fn pointers(value: &Value, path: &str) -> Vec<String> {
    let mut found = vec![path.to_owned()];
    if let Some(array) = value.as_array() {
        found.extend([format!("{path}/-"), format!("{path}/{}", array.len())]);
        found
            .extend(array.iter().zip(0..).flat_map(|(it, n)| pointers(it, &format!("{path}/{n}"))));
    }
    if let Some(object) = value.as_object() {
        found.push(format!("{path}/new"));
        for (name, member) in object {
            let token = name.replace('~', "~0").replace('/', "~1");
            found.extend(pointers(member, &format!("{path}/{token}")));
        }
    }
    found
}

fn ours(document: &Value, change: &Change) -> Option<Value> {
    let text = run(&format!("{document:#}"), change).ok()?;
    crate::validate(text.as_bytes()).unwrap();
    Some(serde_json::from_str(&text).unwrap())
}

fn theirs(document: &Value, patch: &[u8]) -> Option<Value> {
    let patch: json_patch::Patch = serde_json::from_slice(patch).unwrap();
    let mut document = document.clone();
    json_patch::patch(&mut document, &patch).ok()?;
    document.is_object().then_some(document)
}

proptest! {
    #[test]
    fn json_patch_agrees_with_an_independent_implementation(
        document in objects(values()),
        steps in prop::collection::vec((0..6_usize, any::<[Index; 2]>(), values()), 1..12),
    ) {
        let (mut current, mut patch) = (document.clone(), Vec::new());
        for (op, locations, value) in steps {
            let op = ["add", "remove", "replace", "move", "copy", "test"][op];
            let pointers = pointers(&current, "");
            let [path, from] = locations.map(|index| index.get(&pointers));
            if op == "move" && path.is_empty() && from.is_empty() {
                continue; // The RFC does not define this case.
            }
            patch.push(json!({"op": op, "path": path, "from": from, "value": value}));
            let text = serde_json::to_vec(&patch).unwrap();
            let expected = theirs(&document, &text);
            prop_assert_eq!(&ours(&document, &Change::JsonPatch(text)), &expected, "{:?}", patch);
            match expected {
                Some(next) => current = next,
                None => drop(patch.pop()),
            }
        }
    }

    #[test]
    fn merge_patch_agrees_with_an_independent_implementation(
        mut document in objects(values()),
        patch in objects(values()),
    ) {
        let merged = ours(&document, &Change::MergePatch(format!("{patch:#}").into()));
        json_patch::merge(&mut document, &patch);
        prop_assert_eq!(merged, Some(document));
    }

    #[test]
    fn diff_turns_the_old_version_into_the_new_one(old in objects(values()), new in objects(values())) {
        let patch = diff(old.to_string().as_bytes(), format!("{new:#}").as_bytes()).unwrap();
        prop_assert_eq!(theirs(&old, &patch), Some(new.clone()));
        prop_assert_eq!(ours(&old, &Change::JsonPatch(patch)), Some(new));
    }
}
