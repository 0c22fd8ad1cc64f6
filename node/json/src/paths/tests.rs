//! Tests for paths, values and exact numbers.

use super::*;

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn paths_yield_values_byte_for_byte() {
    let document = r#" { "s" : "}\"\\" , "\u0061" : { "b" : 1.50 } , "n":null, "e": [ ], "o": { },
        "l" : [ { "p" : "ÅB" } , 7 , { "p" : [ "X]" , true ] } ] , "m": [[1,2],3,[],[4]], "x y": false}"#;
    for (path, expected) in [
        ("s", r#""}\"\\""#),
        ("a", r#"{ "b" : 1.50 }"#),
        ("a.b", "1.50"),
        ("b", "missing"),
        ("n", "null"),
        ("s.b.c", "missing"),
        ("o.l", "missing"),
        ("l.p", "missing"),
        ("e[]", ""),
        ("s[]", ""),
        ("a[]", ""),
        ("lower(l[].p)", r#""åb"|missing|[ "X]" , true ]"#),
        ("l[].p[]", r#""X]"|true"#),
        ("m[][]", "1|2|4"),
        ("`x y`", "false"),
        ("m[0][1]", "2"),
        ("m[][0]", "1|missing|missing|4"),
        ("l[2].p[]", r#""X]"|true"#),
        ("m[4]", "missing"),
        ("a[0]", "missing"),
        ("length(l)", "3"),
        ("length(m[])", "2|missing|0|1"),
        ("length(s)", "missing"),
        ("date(s)", "missing"),
    ] {
        let mut found = Vec::new();
        Field::parse(path).unwrap().any(Value::new(document.as_bytes()), |value| {
            found.push(if value.is_missing() { "missing".to_owned() } else { text(value.raw()) });
            false
        });
        assert_eq!(found.join("|"), expected, "{path}");
    }
}

#[test]
fn strings_end_correctly_at_every_alignment() {
    let endings = [("", ""), ("#]!", "#]!"), ("¢ܢ", "¢ܢ"), (r#"\"x"#, "\"x"), (r"\\", "\\")];
    for length in 0..20 {
        for (written, decoded) in endings {
            let start = "x".repeat(length);
            let (string, name) = (format!(r#""{start}{written}""#), format!("{start}{decoded}"));
            let json = format!(r#"{{"a":[{string}],{string}:{string},"z":1}}"#);
            let document = Value::new(json.as_bytes());
            assert_eq!(text(document.member(&name).raw()), string, "{json}");
            assert_eq!(text(document.member("z").raw()), "1", "{json}");
            assert_eq!(text(Value::new(string.as_bytes()).raw()), string);
        }
    }
}

#[test]
fn paths_are_parsed_and_printed_as_in_queries() {
    for (path, expected) in [
        (" LOWER ( a [ ] . `b` ) ", Ok("lower(a[].b)")),
        ("lower", Ok("lower")),
        ("@meta.é_1.from", Ok("@meta.é_1.from")),
        ("`Order`.`1`.`a``(`.``", Ok("`Order`.`1`.`a``(`.``")),
        ("", Err(0)),
        ("Order", Err(0)),
        ("a..b", Err(2)),
        ("Length(a[ 10 ][].b[0])", Ok("length(a[10][].b[0])")),
        ("date(date)", Ok("date(date)")),
        ("a[-1]", Err(2)),
        ("a[4294967296]", Err(2)),
        ("a b", Err(2)),
        ("a.`b", Err(2)),
        ("id()", Err(2)),
        ("lower(a", Err(7)),
    ] {
        let printed =
            Field::parse(path).map(|field| field.to_string()).map_err(|error| error.offset);
        assert_eq!(printed, expected.map(str::to_owned), "{path}");
    }
}

#[test]
fn dates_are_recognised_only_in_iso_8601() {
    for text in ["1997-01-31", "1997-01-31 00:00:00.000", "1997-01-31T23:59:59-08:00"] {
        assert_eq!(date_of(text.as_bytes()), Some("1997-01-31".as_bytes()), "{text}");
    }
    for text in ["", "1997-01", "1997-01-311", "1997/01/31", "31-01-1997", "1997-01-3é"] {
        assert_eq!(date_of(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn canonical_json_has_short_numbers_and_few_escapes() {
    for (json, expected) in [
        ("", "null"),
        ("[-0.0, 1.80E+1, 1200, -0.0500, 10.01]", "[0,18,1200,-0.05,10.01]"),
        ("[1e20, 10e20, 1e-6, 0.00000015]", "[100000000000000000000,1e21,0.000001,1.5e-7]"),
        (
            "[19e-1001, -9e-1001, 1e-99999999999999999999, 0e99999999999999999999]",
            "[1e-1000,0,0,0]",
        ),
        (r#"{"b": "\u00e9\/\u000a\u0001\"", "\u0061": {}}"#, r#"{"a":{},"b":"é/\n\u0001\""}"#),
    ] {
        assert_eq!(text(&Value::new(json.as_bytes()).to_canonical()), expected);
    }
}

#[test]
fn sums_are_exact_and_averages_round_half_to_even() {
    assert_eq!(Sum::default().average(), None);
    for (numbers, total, average) in [
        ("0.1 0.2", "0.3", "0.15"),
        ("1e300 1 -1e300", "1", "0.333333333333333333"),
        ("-2 0 0", "-2", "-0.666666666666666667"),
        ("1.5 -1.5", "0", "0"),
        ("9007199254740992 1", "9007199254740993", "4503599627370496.5"),
        ("1000000000000000005", "1000000000000000005", "1000000000000000000"),
        ("1000000000000000015", "1000000000000000015", "1000000000000000020"),
        ("1000000000000000005.1", "1000000000000000005.1", "1000000000000000010"),
        ("1e308 1e308", "2e308", "1e308"),
    ] {
        let mut sum = Sum::default();
        numbers.split(' ').for_each(|number| sum.add(Number::new(number.as_bytes())));
        assert_eq!(sum.total.to_string(), total);
        assert_eq!(sum.average().unwrap().to_string(), average);
    }
}
