//! Tests of invalid queries and requests.

use rookery_base::names::{DatabaseId, Thumbprint};
use rookery_database::requests::Reader;
use rookery_proto::log::v1::Refusal;

use super::*;
use crate::{Request, testing::reader};

fn refusal(query: &str) -> Option<Refusal> {
    Request::new(message(query), reader()).err()
}

#[test]
fn errors_point_to_their_cause() {
    // `^` marks the expected offset.
    for (marked, expected) in [
        ("^", "expected `from`, found the end of the query"),
        ("from C where a > 50 and ^select b", "expected a field, found `select`"),
        ("from C where (a = 1 ^", "expected `)`"),
        ("from C where not ^not a = 'unclosed", "found `not`"),
        (r"from C where a = ^'b\", "unterminated string"),
        ("from C ^/*/", "unterminated comment"),
        ("from C where ^`a = 1", "unterminated quoted name"),
        (r"from C where a = 'é^\x'", "escape"),
        (r"from C where a = '^\ud83d\u0041'", "escape"),
        ("from C where a = 'b^\n'", "control character"),
        ("from C where a = ^01", "number"),
        ("from C where a = ^1.", "number"),
        ("from C where a = ^1e999", "number"),
        ("from ^countries-small limit 1", "needs backticks; write `countries-small`"),
        ("from C where o.^a-1=2", "needs backticks; write `a-1`"),
        ("from C where n.^$numberInt = '1'", "backticks"),
        ("from C where a[^-1] = 1", "a position from 0"),
        ("from C where a[^0.5] = 1", "a position from 0"),
        ("from C where ^size(a) = 1", "use `length`"),
        ("from C where ^upper(a) = 1", "the functions are"),
        ("from C where a > ^null", "expected a number or a string, found null"),
        ("from C where a < ^true", "found a boolean"),
        ("from C where startsWith(a, ^5)", "expected a string"),
        ("from C where a between 1 and ^'b'", "expected a number, found a string"),
        ("from C where search(a, ^'*')", "no word"),
        ("from C where a = ^$One", "has no value"),
        ("from C where a = ^$object", "found an object"),
        ("from C where a = ^$list", "found an array"),
        ("from C where a in ^$nested", "found an array"),
        ("from C where a in ^$one", "expected an array parameter"),
        ("from C where a in (^)", "expected a constant"),
        ("from C where any(^L[].p, a = 1)", "must end in `[]`"),
        ("from C where any(L[], ^id() = 'a')", "inside `any`"),
        ("from C where ^count() > 1 group by a select a", "found an aggregate"),
        ("from C order by ^sum(a)", "found an aggregate"),
        ("from C group by ^count() select a", "found an aggregate"),
        ("from C select ^a, count()", "neither"),
        ("from C select ^key()", "requires `group by`"),
        ("from C group by a order by ^b select a", "neither"),
        ("from C group by a where a = ^b select a", "neither"),
        ("from C group by a where ^exists(a) select a", "not groups"),
        ("from C group by ^a, b", "requires `select`"),
        ("from C group by L[].p, a, ^M[] select a", "same array"),
        ("from C order by a, ^L[].p", "cannot contain `[]`"),
        ("from C select count() include ^a", "`include`"),
        ("from C select a, ^o.a", "two columns"),
        ("from C select a as ^order", "backticks"),
        ("from C limit ^-1", "non-negative integer"),
        ("from C offset ^2.5", "non-negative integer"),
        ("from C limit ^'1'", "non-negative integer"),
        ("from C where ^exact(a = 'b')", "use `lower`"),
        ("from C order by a ^as double", "leave out `as`"),
        ("from C select distinct ^a", "group by X"),
        ("from index ^'C/ByA'", "the planner chooses"),
        ("from C ^as c", "alias"),
        ("from C ^load a as b", "use `include`"),
        ("^declare function f() {}", "JavaScript"),
        ("from C ^update {}", "patch"),
        ("from C where spatial.within^(a)", "spatial"),
    ] {
        let refusal = refusal(&marked.replace('^', "")).expect(marked);
        assert_eq!((&*refusal.reason, &*refusal.field), ("INVALID_ARGUMENT", "query"), "{marked}");
        assert_eq!(refusal.metadata["offset"].parse().ok(), marked.find('^'), "{marked}");
        assert!(refusal.message.contains(expected), "{marked}: {}", refusal.message);
    }
    let position = refusal("from C\nwhere é ?").unwrap().metadata;
    assert_eq!(["offset", "line", "column"].map(|key| &*position[key]), ["16", "2", "9"]);
}

#[test]
fn limits_are_exact() {
    fn list(count: usize, item: &str, separator: &str) -> String {
        (0..count).map(|number| format!("{item}{number}")).collect::<Vec<_>>().join(separator)
    }
    type Clauses = fn(usize) -> String;
    let cases: [(usize, Clauses); 13] = [
        (65_536 - 7, |n| " ".repeat(n)),
        (32, |n| format!("where {}true{}", "(".repeat(n), ")".repeat(n))),
        (32, |n| format!("where {}true{}", "any(a[], ".repeat(n), ")".repeat(n))),
        (256, |n| format!("where {}", list(n, "a = ", " or "))),
        (998, |n| format!("where a in ({}, $list)", list(n, "", ","))),
        (1_000, |n| format!("where search(a, '{}')", list(n, "", " "))),
        (128, |n| format!("select {}", list(n, "a", "."))),
        (4, |n| format!("order by {}", list(n, "a", ","))),
        (4, |n| format!("group by {} select key()", list(n, "a", ","))),
        (64, |n| format!("select {}", list(n, "a", ","))),
        (8, |n| format!("include {}", list(n, "a", ","))),
        (10_000, |n| format!("offset {n}")),
        (10_000, |n| format!("limit {n}, 1")),
    ];
    for (max, clauses) in cases {
        let reason = |count| refusal(&format!("from C {}", clauses(count))).map(|it| it.reason);
        assert_eq!(
            (reason(max), reason(max + 1)),
            (None, Some("LIMIT_EXCEEDED".into())),
            "{}",
            clauses(2)
        );
    }
}

#[test]
fn invalid_fields_are_named() {
    let mut database = Database::sample();
    database.put_index("unfinished");
    let page_token = summary(&database, paged("from C", 1)).next_page_token;
    let second_page = QueryDocumentsRequest { page_token, ..message("from C") };
    let parameters =
        |json: &str| QueryDocumentsRequest { parameters: json.into(), ..second_page.clone() };
    let index =
        |query: &str, name: &str| QueryDocumentsRequest { index: name.into(), ..message(query) };
    let repeated = QueryDocumentsRequest {
        query: format!("from C where a in ({}1)", "$p,".repeat(30)),
        ..parameters(&format!(r#"{{"p":"{}"}}"#, "x".repeat(100_000)))
    };
    for (request, expected) in [
        (paged("from C", 10_001), "INVALID_ARGUMENT page_size"),
        (parameters("[]"), "INVALID_ARGUMENT parameters"),
        (parameters(&" ".repeat(1024 * 1024 + 1)), "LIMIT_EXCEEDED parameters"),
        (repeated, "LIMIT_EXCEEDED query"),
        (parameters("{}"), "INVALID_ARGUMENT page_token"),
        (
            QueryDocumentsRequest { query: "from D".into(), ..second_page.clone() },
            "INVALID_ARGUMENT page_token",
        ),
        (index("from C", "unknown"), "NOT_FOUND index"),
        (index("from C", "unfinished"), "INDEX_NOT_READY index"),
        (index("from @all_docs", "a"), "INVALID_ARGUMENT index"),
    ] {
        let refusal = database.rows(request).expect_err(expected);
        assert_eq!(format!("{} {}", refusal.reason, refusal.field), expected);
    }
    let caller = Some(Thumbprint::of(b"other"));
    for other in [Reader { caller, ..reader() }, Reader { database: DatabaseId(2), ..reader() }] {
        assert_eq!(Request::new(second_page.clone(), other).err().unwrap().field, "page_token");
    }
}
