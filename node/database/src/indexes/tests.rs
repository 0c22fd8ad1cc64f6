//! Tests for the key encoding, the analyser and the cost of entries.

use proptest::prelude::*;
use rookery_json::{characters, paths::Value};
use rookery_proto::{
    index::v1::{IndexDefinition, IndexField},
    log::v1::IndexRecord,
};
use sha2::{Digest as _, Sha256};

use super::{Index, entries::Entries, keys, source::Source, terms};

fn value(json: &str) -> Value<'_> {
    Value::new(json.as_bytes())
}

#[test]
fn components_have_fixed_bytes() {
    for (json, expected) in [
        ("null", "02"),
        (r#""a\u0000é""#, "036100ffc3a900"),
        ("-0.5", "047fffccff"),
        ("-0", "05"),
        ("0.001", "067fff0b00"),
        ("32.38", "068001212700"),
        ("42", "0680012b00"),
        ("100", "0680020200"),
        (r#"{"b":[false,true],"a":0}"#, "0a036100050362000907080000"),
    ] {
        assert_eq!(hex::encode(keys::component(value(json))), expected, "{json}");
    }
    let whole = [[3].as_slice(), &[b'x'; 255], &[0]].concat();
    let truncated = [&whole[..256], &[0xff], &Sha256::digest(&whole)[..]].concat();
    assert_eq!(keys::string(&[b'x'; 255]), truncated);
    assert_eq!(keys::string(&[b'x'; 254]).len(), 256);
}

#[test]
fn components_sort_like_their_values() {
    // Ascending values; `=` joins equal ones.
    let values = r#"=null "" "\u0000" "Z" "a"="\u0061" "a\u0000" "a\u0001" "Å" -1e308 -1.01 -1 -1e-1000 0=-0.0=1e-1001
        0.1 18=18.0=1.8e1 9007199254740992 9007199254740993 false true [] [null] ["a"] ["a",1] ["a\u0000"] [1]=[1.0]
        [[],1] [[1]] {} {"":1} {"a":null} {"a":1,"b":2}={"b":2,"a":1} {"b":0}"#;
    let ranks = values.split_whitespace().enumerate();
    let ranked: Vec<_> =
        ranks.flat_map(|(rank, all)| all.split('=').map(move |it| (rank, it))).collect();
    for (rank_a, a) in &ranked {
        for (rank_b, b) in &ranked {
            let order = keys::component(value(a)).cmp(&keys::component(value(b)));
            assert_eq!(order, rank_a.cmp(rank_b), "{a} {b}");
            assert_eq!(value(a).equals(value(b)), rank_a == rank_b, "{a} {b}");
        }
    }
}

proptest! {
    #[test]
    fn numbers_sort_like_scaled_integers(numbers in prop::array::uniform2((-1200i64..1200, 0u32..9))) {
        let [a, b] = numbers.map(|(units, shift)| units * 10i64.pow(shift));
        let [left, right] = numbers.map(|(units, shift)| format!("{units}.0e{}", i64::from(shift) - 6));
        let (left, right) = (value(&left), value(&right));
        prop_assert_eq!(left.compare(right), Some(a.cmp(&b)));
        prop_assert_eq!(keys::component(left).cmp(&keys::component(right)), a.cmp(&b));
    }

    #[test]
    fn bounds_are_never_too_narrow_for_truncated_strings(
        length in 251usize..257,
        endings in prop::array::uniform2("[\\x00aé]{0,3}"),
    ) {
        let [text, bound] = endings.map(|ending| "x".repeat(length) + &ending);
        let json = serde_json::to_string(&bound).unwrap();
        let key = [keys::string(text.as_bytes()), "\u{10ffff}".into()].concat();
        let component = keys::component(value(&json));
        prop_assert_eq!(component <= key && key < keys::after(&component), text == bound);
        prop_assert!(text < bound || key >= keys::lower_bound(value(&json), text == bound));
        prop_assert!(text > bound || key < keys::upper_bound(value(&json), text == bound));
        prop_assert!(!text.starts_with(&bound) || keys::string_prefix(bound.as_bytes()).contains(&key));
    }
}

/// Prints each word of a search text after a space, with `+` between its terms.
fn analyse(text: &str) -> String {
    let mut printed = String::new();
    for word in terms::search_words(text) {
        for (index, term) in word.iter().enumerate() {
            let separator = if index == 0 { " " } else { "+" };
            printed.extend([separator, term.text.as_str(), if term.is_prefix { "*" } else { "" }]);
        }
    }
    printed
}

#[test]
fn text_is_split_into_normalised_terms() {
    for (text, expected) in [
        ("Kelly's O'Shea, s_1", " kelly o shea s 1"),
        ("KELLY’S Comércio Come\u{301}rcio", " kelly comercio comercio"),
        ("ﬁn Ａ² İ Straße Acme™", " fin a2 i strasse acme"),
        ("a東京ｶﾞb 한국어", " a 東京+京ガ b 한국어"),
        ("choc* *a b * 京*", " choc* a b 京*"),
        ("京 東京* ไทย", " 京* 東京 ไท+ทย"),
        ("*, 😀 ❤\u{fe0f}", ""),
        ("co\u{ad}op 葛\u{e0100}城", " coop 葛城"),
    ] {
        assert_eq!(analyse(text), expected);
    }
    assert_eq!(analyse(&format!("{}* b", "Ж".repeat(60))), format!(" {}* b", "ж".repeat(50)));
    assert_eq!(characters::lower("ΟΔΟΣ, ΣΟΣ ΟΣΟ Σ Ⓐ ẞ"), "οδος, σος οσο σ Ⓐ ß");
    let mut stored = Vec::new();
    terms::any("東京都 a", |term| {
        stored.push(term.to_owned());
        false
    });
    assert_eq!(stored, ["東京", "京都", "都", "a"]);
}

#[test]
fn each_script_is_folded_by_its_own_rules() {
    for (left, right, is_same) in [
        ("ΟΔΟΣ", "οδός", true),
        ("ᾠδή", "ΩΙΔΗ", true),
        ("STRAẞE", "strasse", true),
        ("Łódź Søster Æsir Œuvre Þór Đà ılık", "lodz soster aesir oeuvre thor da ilik", true),
        ("Ёлка за\u{301}мок", "елка замок", true),
        ("МОЙ", "мои\u{306}", true),
        ("мой", "мои", false),
        ("їх", "іх", false),
        ("мʼята", "м’ята", true),
        ("أَحْمَد", "احمد", true),
        ("مدرسـة", "مدرسه", true),
        ("کتابی", "كتابي", true),
        ("می\u{200c}روم", "می روم", true),
        ("שָׁלוֹם", "שלום", true),
        ("हिन्दी", "हिंदी", true),
        ("क्\u{200c}ष ज़रा", "क्ष जरा", true),
        ("काम", "कम", false),
        ("٤٢ ۴۲ ४२ ๔๒", "42 42 42 42", true),
        ("ｶﾞｽ", "ガス", true),
        ("ガス", "カス", false),
    ] {
        assert_eq!(analyse(left) == analyse(right), is_same, "{left} {right}");
    }
}

/// If this test fails, a new toolchain or library has changed the index entries, and replicas would diverge. The hash was
/// computed independently with Python's `unicodedata`.
#[test]
fn analyser_output_is_fixed_for_all_characters() {
    let mut hash = Sha256::new();
    for character in ('\0'..=char::MAX).filter(|character| characters::is_word(*character)) {
        let text = format!("a{character}");
        hash.update(characters::lower(&text[1..]) + &analyse(&text) + "\n");
    }
    let expected = "2da9bd887488e7df1d51c5a111a1faf8d5918b5b20f118d4bff7244001cc721d";
    assert_eq!(hex::encode(hash.finalize()), expected);
}

fn entries(fields: &[&str], group_by: &[&str], json: &str, budget: &mut usize) -> Option<Entries> {
    let field = |path: &&str| IndexField { path: (*path).into(), text: false };
    let definition = IndexDefinition {
        name: "i".into(),
        collection: "c".into(),
        fields: fields.iter().map(field).collect(),
        group_by: group_by.iter().map(|path| (*path).into()).collect(),
        ..Default::default()
    };
    let index = Index::parse(IndexRecord { definition: Some(definition), ..Default::default() });
    Entries::new(&index.unwrap(), "d", &Source::new(json.as_bytes()), budget)
}

#[test]
fn a_path_is_charged_only_for_the_member_that_it_starts_with() {
    let json = format!(r#"{{"a":[{{"b":"{}"}}],"n":1}}"#, "x".repeat(100_000));
    for (path, passes) in [("n", 0), ("missing", 0), ("a.c", 1), ("a[].c", 2), ("a[].c[]", 3)] {
        let cost = entries(&[path], &[], &json, &mut 1_000_000).unwrap().cost;
        assert_eq!(cost / 100_000, passes, "{path}");
    }
}

#[test]
fn a_small_budget_never_changes_the_entries() {
    let json = r#"{"a":[1,{"b":2}],"n":"x"}"#;
    for (fields, group_by) in [(&["a", "n"][..], &[][..]), (&["a[]"], &[]), (&[], &["a[]", "n"])] {
        let mut left = 1_000_000;
        let expected = entries(fields, group_by, json, &mut left).unwrap();
        let needed = 1_000_000 - left;
        assert!(entries(fields, group_by, json, &mut (needed - 1)).is_none());
        let exact = entries(fields, group_by, json, &mut { needed }).unwrap();
        assert_eq!((exact.keys, exact.groups), (expected.keys, expected.groups));
    }
}
