//! Tests of the limits on time, reads, memory and message size.

use std::time::{Duration, Instant};

use super::*;
use crate::meter::QueryBudget;

#[test]
fn only_pages_that_stream_end_early() {
    let database = Database::sample();
    let (few_reads, late) = (
        QueryBudget { reads_max: 2, ..budget() },
        QueryBudget { page_deadline: Instant::now(), ..budget() },
    );
    for (query, page_size, budget, expected) in [
        ("from @all_docs where a = 1", 2, budget(), "1 2|6 d"),
        ("from C where a != 1 offset 2", 10, few_reads, "||||5|"),
        ("from C order by b desc limit 3", 10, late, "5|1|2"),
        ("from C order by b desc limit 3", 0, late, "5 1 2"),
        ("from C order by x limit 3", 10, late, "1 2 3"),
    ] {
        let pages = database.pages(paged(query, page_size), budget).unwrap();
        assert_eq!(
            pages.iter().map(|rows| ids(rows)).collect::<Vec<_>>().join("|"),
            expected,
            "{query}"
        );
    }
}

#[test]
fn sorting_and_grouping_are_limited() {
    let database = Database::sample();
    let little_memory = QueryBudget { memory_bytes_max: 400, ..budget() };
    for query in ["from C order by x", "from C group by s select s"] {
        for budget in [little_memory, QueryBudget { reads_max: 5, ..budget() }] {
            let refusal = database.call(message(query), budget).unwrap_err();
            assert_eq!(refusal.reason, "LIMIT_EXCEEDED");
            assert!(refusal.message.contains(r#""collection":"C""#), "{}", refusal.message);
        }
    }
    assert!(database.call(message("from C order by x desc limit 2"), little_memory).is_ok());
}

#[test]
fn too_many_ids_fall_back_to_a_scan() {
    let messages = Database::sample()
        .call(message("from C where a > 0"), QueryBudget { ids_max: 3, ..budget() })
        .unwrap();
    assert_eq!(ids(&messages[0].rows), "1 2 3 6");
    assert_eq!(messages[0].summary.as_ref().unwrap().plan, "scan C");
}

#[test]
fn deadline_applies_inside_a_document() {
    let database = Database::with(&[&format!(r#"{{"a":[{}1]}}"#, "1,".repeat(20_000))]);
    for condition in
        ["a[] < a[]".to_owned(), format!("any(a[], {}false)", "true and ".repeat(7_000))]
    {
        let budget = QueryBudget::until(Instant::now() + Duration::from_millis(100));
        let refusal =
            database.call(message(&format!("from C where {condition}")), budget).unwrap_err();
        assert_eq!(refusal.reason, "DEADLINE_EXCEEDED");
    }
}

#[test]
fn deadline_applies_to_the_hint_for_an_empty_collection() {
    let mut database = Database::default();
    for number in 0..70 {
        let name = format!("c{number}");
        database.put(&name, &name, "{}");
    }
    let expired = QueryBudget::until(Instant::now());
    let refusal = database.call(message("from X select count()"), expired).unwrap_err();
    assert_eq!(refusal.reason, "DEADLINE_EXCEEDED");
}

#[test]
fn messages_and_rows_are_bounded() {
    let json = format!(r#"{{"r":"3","a":"{}"}}"#, "x".repeat(400_000));
    let database = Database::with(&[&json, &json, &json]);
    let messages = database.call(message("from C include r"), budget()).unwrap();
    let sizes: Vec<_> = messages
        .iter()
        .map(|it| (it.rows.len(), it.included.len(), it.summary.is_some()))
        .collect();
    assert_eq!(sizes, [(1, 1, false), (2, 0, true)]);
    let columns: Vec<_> = (0..64).map(|number| format!("a as a{number}")).collect();
    let refusal =
        database.rows(message(&format!("from C select {}", columns.join(",")))).unwrap_err();
    assert!(refusal.message.contains("a row is larger"));
}

#[test]
fn page_ends_after_many_included_documents() {
    let targets: Vec<_> = (0..1_000).map(|number| format!("d{number}")).collect();
    let mut database = Database::with(&[&format!(r#"{{"r":{targets:?}}}"#), "{}"]);
    targets.iter().for_each(|id| database.put("D", id, "{}"));
    assert_eq!(database.pages(paged("from C include r[]", 10), budget()).unwrap().len(), 2);
}
