//! Tests of queries on an in-memory database. This file covers their results.

mod bad_input;
mod budgets;
mod plans;

use rookery_proto::document::v1::{Document, QueryDocumentsRequest, QuerySummary};

use super::testing::{Database, SAMPLE_INDEXES, budget, message};

fn paged(query: &str, page_size: u32) -> QueryDocumentsRequest {
    QueryDocumentsRequest { page_size, ..message(query) }
}

fn summary(database: &Database, request: QueryDocumentsRequest) -> QuerySummary {
    database.call(request, budget()).unwrap().pop().unwrap().summary.unwrap()
}

fn ids(rows: &[Document]) -> String {
    rows.iter().map(|row| row.id.as_str()).collect::<Vec<_>>().join(" ")
}

/// Checks the rows of each query with every index, both unpaged and with one row per page.
fn check(database: &Database, indexes: &[&str], cases: &[(&str, &str)]) {
    for (clauses, expected) in cases {
        for (index, page_size) in
            ["-", ""].iter().chain(indexes).flat_map(|index| [(*index, 0), (*index, 1)])
        {
            let request = QueryDocumentsRequest {
                index: index.into(),
                ..paged(&format!("from C {clauses}"), page_size)
            };
            let rows = database.rows(request).unwrap();
            let json: Vec<_> = rows.iter().map(|row| str::from_utf8(&row.json).unwrap()).collect();
            let found = if clauses.contains("select") { json.join(" ") } else { ids(&rows) };
            assert_eq!(found, *expected, "{clauses} (index {index:?}, page size {page_size})");
        }
    }
}

#[test]
fn edge_cases_of_conditions() {
    for (json, condition, expected) in [
        (r#"{"x":32.38}"#, "x = '32.38'", false),
        (r#"{"x":true}"#, "x = 1", false),
        (r#"{"x":true}"#, "x == TRUE", true),
        (r#"{"x":9007199254740993}"#, "x = 9007199254740992", false),
        (r#"{"x":-0}"#, "x = 0", true),
        ("{}", "x != 'WA'", true),
        ("{}", "x < 'M'", false),
        ("{}", "not x < 'M'", true),
        ("{}", "true or false and false", true),
        ("{}", "not true and false", false),
        (r#"{"x":null}"#, "x = y and exists(x) and not exists(y)", true),
        (r#"{"x":null}"#, "x <= y", false),
        (r#"{"x":{"a":1,"b":[2]},"y":{"b":[2.0],"a":1}}"#, "x = y", true),
        (r#"{"x":"a"}"#, "x.First = null", true),
        (r#"{"x":"a"}"#, "x[] = 'a'", false),
        (r#"{"x":[]}"#, "x[] = null or y[] = null", false),
        (r#"{"x":[null]}"#, "x[] = null", true),
        (r#"{"x":[]}"#, "x[] != 'a' and y[] != 'a'", true),
        (r#"{"x":[{"d":1},{}]}"#, "x[].d = null", true),
        (r#"{"x":[{"d":1}]}"#, "x.d = 1", false),
        (r#"{"x":[1,1]}"#, "x[] all in (1, 2)", false),
        ("{}", "x in $empty", false),
        ("{}", "x[] all in $empty", true),
        (r#"{"x":7}"#, "x between 10 and 5", false),
        (r#"{"x":"1997-01-31 00:00"}"#, "x <= '1997-01-31'", false),
        (r#"{"x":"e\u0301"}"#, "x != 'é' and search(x, 'é')", true),
        (r#"{"x":"$text"}"#, "x = '$text'", true),
        (r#"{"x":"''😀\n"}"#, r"x = '''\'\ud83d\ude00\n' // comment", true),
        (r#"{"a `b":{"from":1},"count":2}"#, "`a ``b`.from /* comment */ < count", true),
    ] {
        let rows =
            Database::with(&[json]).rows(message(&format!("from C where {condition}"))).unwrap();
        assert_eq!(rows.len() == 1, expected, "{condition} for {json}");
    }
}

#[test]
fn rows_are_the_same_with_any_index_and_page_size() {
    let cases = [
        ("where a = 1", "1 2 6"),
        ("where a in (7, $list)", "3 4 5"),
        ("where not exists(a)", "5"),
        ("where b > 't'", "4"),
        ("where b >= -1 and b < 2.5", "2"),
        ("where b < a", "2"),
        ("where startsWith(b, 't')", "3 4"),
        ("where startsWith(lower(s), 'gr') and endsWith(s, $text)", "1"),
        ("where L[].q > 8 and L[].q < 5", "1"),
        ("where any(L[], q > 8) and any(L[], q < 5)", "1"),
        ("where any(L[], q > 5 and q < 9)", "2"),
        ("where L[].q between 5 and 9", "2"),
        ("where not exists(L[].q)", "3 4 5 6"),
        ("where a = 1 and L[].p all in ('y', 'x')", "1"),
        ("where search(s, 'cafe te* tea')", "1 2 3"),
        ("where search(s, 'green tea', and)", "1"),
        ("where search(s, 'green') and search(s, 'cafe')", "2"),
        ("where id() in ('3', 'd', 2, '1') order by id() desc", "3 1"),
        ("where id() > '2' and id() <= '4'", "3 4"),
        ("order by b", "6 3 4 2 1 5"),
        ("order by b desc", "5 1 2 4 3 6"),
        ("order by a desc", "3 6 2 1 5 4"),
        ("order by a nulls last", "1 2 6 3 4 5"),
        ("order by a desc nulls first, id(), b desc", "4 5 3 1 2 6"),
        ("order by a, b desc", "5 4 1 2 6 3"),
        ("where a = 1 order by a desc, b desc", "1 2 6"),
        ("where a = 1 order by b offset 1", "2 1"),
        ("order by b limit 2, 3", "4 2 1"),
        ("limit 0", ""),
        ("order by b limit 1e30 offset 7", ""),
        ("select id(), b, o, lower(s) as 'l' limit $one", r#"{"Id":"1","b":2.50,"l":"green tea"}"#),
        ("select L[].q limit 3", r#"{"q":[1,10]} {"q":[7]} {"q":[]}"#),
        ("select count()", r#"{"Count":6}"#),
        ("select min(a), max(b), avg(L[].q)", r#"{"a":1,"b":[1],"q":6}"#),
        (
            "where false select count(), sum(a), avg(b), min(s)",
            r#"{"Count":0,"a":0,"b":null,"s":null}"#,
        ),
        ("group by a select a, sum(b)", r#"{"a":null,"b":0} {"a":1,"b":1.5} {"a":2,"b":0}"#),
        ("group by a where count() < 3 select key()", r#"{"Key":null} {"Key":2}"#),
        ("group by a order by sum(b) desc select a offset 1", r#"{"a":2} {"a":null}"#),
        ("group by a, o.a select key() limit 1", r#"{"Key":{"a":null,"o.a":null}}"#),
        (
            "group by a, L[].p order by L[].p select key(), sum(L[].q), sum(b)",
            r#"{"Key":{"a":1,"p":"x"},"q":8,"b":0.5} {"Key":{"a":1,"p":"y"},"q":10,"b":2.5}"#,
        ),
    ];
    check(&Database::sample(), SAMPLE_INDEXES, &cases);
}

#[test]
fn lengths_positions_and_dates_are_the_same_with_any_index() {
    let mut database = Database::with(&[
        r#"{"p":[13.4,52.5],"t":"1997-01-31 00:00:00.000","L":[{"x":[1,2]},{"x":[]}]}"#,
        r#"{"p":[-70.6,-33.4,520],"t":"1997-01-31T23:59:59Z","L":[{"x":[3]}]}"#,
        r#"{"p":[],"t":"1997-02-01"}"#,
        r#"{"p":"ab","t":"31.01.1997"}"#,
    ]);
    let indexes = ["length(p)", "p[1]", "date(t)", "length(L[].x)", "=date(t) +p[1]"];
    indexes.iter().for_each(|name| database.put_index(name));
    database.build_indexes();
    let cases = [
        ("where length(p) >= 2", "1 2"),
        ("where length(p) = 0", "3"),
        ("where length(p) = null", "4"),
        ("order by length(p) desc", "2 1 3 4"),
        ("where any(L[], length(x) = 1)", "2"),
        ("where p[1] between 50 and 55", "1"),
        ("where not exists(p[1])", "3 4"),
        ("where L[0].x[] = 2 and p[0] < p[1]", "1"),
        ("order by p[1]", "3 4 2 1"),
        ("where date(t) = '1997-01-31'", "1 2"),
        ("where date(t) between '1997-01-01' and '1997-01-31'", "1 2"),
        ("where date(t) > '1997-01-31'", "3"),
        ("select length(p) as n, p[2] limit 2", r#"{"n":2} {"n":3,"p":520}"#),
        (
            "group by date(t) select date(t), sum(p[1])",
            r#"{"t":null,"p":0} {"t":"1997-01-31","p":19.1} {"t":"1997-02-01","p":0}"#,
        ),
    ];
    check(&database, &indexes, &cases);
    for (condition, index) in [("length(p) > 2", 0), ("p[1] > 0", 1), ("date(t) > '1998'", 2)] {
        let request = message(&format!("from C where {condition}"));
        assert_eq!(summary(&database, request).index, indexes[index]);
    }
}

#[test]
fn search_folds_letters_and_matches_bigrams_with_any_index() {
    let texts = ["ΟΔΟΣ", "οδός", "Straße Łódź søster", "京都と東北", "東京都", "北京"];
    let documents = texts.map(|text| format!(r#"{{"s":"{text}"}}"#));
    let mut database = Database::with(&documents.each_ref().map(String::as_str));
    let indexes = ["~s", "lower(s)"];
    indexes.iter().for_each(|name| database.put_index(name));
    database.build_indexes();
    let cases = [
        ("where search(s, 'οδος')", "1 2"),
        ("where search(s, 'ΟΔΟΣ')", "1 2"),
        ("where lower(s) = 'οδος'", "1"),
        ("where search(s, 'strasse lodz soster', and)", "3"),
        ("where search(s, '東京')", "5"),
        ("where search(s, '東京', and)", "5"),
        ("where search(s, '東京都')", "5"),
        ("where search(s, '東京都 北京')", "5 6"),
        ("where search(s, '京都')", "4 5"),
        ("where search(s, '京都 東北', and)", "4"),
        ("where search(s, '京')", "4 5 6"),
    ];
    check(&database, &indexes, &cases);
}

#[test]
fn large_documents_are_found_and_aggregated() {
    let large = format!(r#"{{"x":{:?}}}"#, (0..1_001).collect::<Vec<_>>());
    let mut database = Database::with(&[r#"{"x":[1,2,3,4]}"#, &large]);
    database.put_index("x[]");
    database.put_index("=x[]");
    database.build_indexes();
    let groups =
        ("group by x[] select x[], count() limit 2", r#"{"x":0,"Count":1} {"x":1,"Count":2}"#);
    check(&database, &[], &[("where x[] = 1", "1 2"), groups]);
}

#[test]
fn included_documents_are_sent_once() {
    let messages =
        Database::sample().call(message("from C select a include r[], s"), budget()).unwrap();
    assert_eq!(ids(&messages[0].included), "d 2");
}

#[test]
fn another_plan_continues_a_page() {
    let database = Database::sample();
    for (first, second) in [("b", "-"), ("-", "b")] {
        let request = |index: &str| QueryDocumentsRequest {
            index: index.into(),
            ..paged("from C order by b desc", 4)
        };
        let page_token = summary(&database, request(first)).next_page_token;
        assert_eq!(
            ids(&database.rows(QueryDocumentsRequest { page_token, ..request(second) }).unwrap()),
            "3 6"
        );
    }
}
