//! Tests of plans, suggested indexes and notes.

use super::*;

#[test]
fn plans_read_only_what_they_need() {
    let database = Database::sample();
    for (clauses, plan, entries, documents) in [
        ("select count()", "read the document count of C", 0, 0),
        ("limit 2", "scan C", 0, 2),
        ("where a = 1 and id() = '2'", "look up 1 document by ID", 0, 1),
        ("where startsWith(id(), '2')", "scan C (1 range of IDs)", 0, 1),
        ("where a = 1 or a = 2", "scan C", 0, 6),
        ("where a != 1", "scan C", 0, 6),
        ("where a in (1)", "scan index a (a fixed)", 3, 3),
        ("where a = 1 and id() > '9'", "scan index a (a fixed)", 0, 0),
        ("where not exists(a)", "scan index a (a fixed)", 2, 2),
        ("where b = -1 and (a = 1 and true)", "scan index a b (a fixed, b fixed)", 1, 1),
        (
            "where a = 1 and b > 0",
            "scan index a b (a fixed, 1 range of b); sort the IDs in memory",
            1,
            1,
        ),
        ("where a = 1 order by b desc limit 1", "scan index a b (a fixed) backwards", 1, 1),
        (
            "where a in (0, 1, 2, 3) and a > 1 order by b",
            "scan index a (2 ranges of a); sort in memory",
            1,
            2,
        ),
        ("where b > 0 and a > 1", "scan index a (1 range of a); sort the IDs in memory", 1, 1),
        ("order by a, b limit 2", "scan index a b (all entries)", 2, 2),
        ("order by a, b desc limit 2", "scan C; sort in memory", 0, 8),
        (
            "where L[].q > 5 and L[].q < 9",
            "scan index L[].q (1 range of L[].q); sort the IDs in memory",
            2,
            2,
        ),
        (
            "where any(L[], q > 5 and q < 9)",
            "scan index L[].q (1 range of L[].q); sort the IDs in memory",
            1,
            1,
        ),
        (
            "where search(s, 'tea cafe', and)",
            "scan index ~s (1 range of s); sort the IDs in memory",
            1,
            1,
        ),
        ("group by a select avg(b) limit 2", "read the groups of index =a +b", 2, 0),
        ("group by a select min(b)", "scan C; group in memory", 0, 6),
        ("where a = 2 group by a select a", "scan index a (a fixed); group in memory", 1, 1),
    ] {
        let request = message(&format!("from C {clauses}"));
        let run = summary(&database, request.clone());
        assert_eq!(
            (&*run.plan, run.entries_read, run.documents_read),
            (plan, entries, documents),
            "{clauses}"
        );
        let planned = summary(&database, QueryDocumentsRequest { plan_only: true, ..request });
        assert_eq!(
            (&*planned.plan, planned.rows, planned.documents_read),
            (plan, 0, 0),
            "{clauses}"
        );
    }
}

#[test]
fn only_better_indexes_are_suggested() {
    let mut database = Database::sample();
    database.put("C", "7", r#"{"x":[1],"y":[1]}"#);
    for (clauses, expected) in [
        ("", ""),
        ("where a = 1 order by b", ""),
        ("where x != 1", ""),
        ("where misspelt > 1", ""),
        (
            "where x > 1 and a = 1",
            r#"{"name":"C/ByAAndX","collection":"C","fields":[{"path":"a"},{"path":"x"}]}"#,
        ),
        (
            "order by `x y` desc",
            r#"{"name":"C/ByXy","collection":"C","fields":[{"path":"`x y`"}]}"#,
        ),
        (
            "where x[] = 1 and y[] = 1",
            r#"{"name":"C/ByX","collection":"C","fields":[{"path":"x[]"}]}"#,
        ),
        (
            "where search(x, 'a')",
            r#"{"name":"C/ByX","collection":"C","fields":[{"path":"x","text":true}]}"#,
        ),
        (
            "group by x select avg(y)",
            r#"{"name":"C/TotalsByX","collection":"C","group_by":["x"],"sum":["y"]}"#,
        ),
    ] {
        assert_eq!(
            summary(&database, message(&format!("from C {clauses}"))).suggested_index,
            expected,
            "{clauses}"
        );
    }
}

#[test]
fn notes_explain_surprises() {
    let mut database = Database::sample();
    database.put_index("x");
    for (query, expected) in [
        ("from c select count()", "did you mean `C`?"),
        ("from C where L.p = 'x'", "write `L[]`"),
        ("from C where y = 1", "no index fits"),
        ("from C where o.a = true or A > 1", "no document has the field `A`"),
        ("from C where x = 1", "the index `x` would fit, but it is not ready"),
    ] {
        let notes = summary(&database, message(query)).notes;
        assert!(notes.iter().any(|note| note.contains(expected)), "{query}: {notes:?}");
    }
    for query in ["from C where o.a = false", "from C where b = -1 or o.a = 1 limit 1"] {
        let notes = summary(&database, message(query)).notes;
        assert!(!notes.iter().any(|note| note.contains("no document")), "{query}: {notes:?}");
    }
    assert!(summary(&database, message("from C where a = 1 select o.a, L[].p")).notes.is_empty());
}

#[test]
fn notes_explain_empty_results_with_and_without_an_index() {
    let json = r#"{"n":{"$numberInt":"10"},"s":"7","b":true,"tags":["x"],"L":[{"q":1}],"t":"1997-01-31T09:00"}"#;
    let mut database = Database::with(&[json, r#"{"s":null}"#]);
    for name in
        ["Name", "n", "s", "s[]", "b", "tags", "~tags", "L[].q", "L.Count", "length(s)", "t"]
    {
        database.put_index(name);
    }
    database.build_indexes();
    for (clauses, expected) in [
        ("where Name = 1", "no document has the field `Name`"),
        ("where n > 9", "no document has a number in the field `n`, only an object"),
        ("where s = 7 select count()", "a number in the field `s`, only null or a string"),
        ("where s[] = '7'", "no document has an array in the field `s`"),
        ("where length(s) = 1", "no document has an array in the field `s`"),
        ("where tags = 'x'", "only an array; write `tags[]`"),
        ("where search(tags, 'x')", "only an array; write `tags[]`"),
        ("where any(L[], q = '1')", "a string in the field `L[].q`, only a number"),
        ("where L.Count > 0", "or `length(L)` to count them"),
        ("select sum(s)", "no document has a number in the field `s`"),
        ("where t = '1997-01-31'", "write `date(t)`"),
        ("where t between '1997-01-01' and '1997-01-31'", "write `date(t)`"),
        ("where t > '1997-01-31'", "write `date(t)`"),
        ("where t >= '1997-01-01' and t < '1997-01-31'", ""),
        ("where b = false and s in (8, '8') and n = null", ""),
    ] {
        for index in ["", "-"] {
            let request = QueryDocumentsRequest {
                index: index.into(),
                ..message(&format!("from C {clauses}"))
            };
            let mut notes = summary(&database, request).notes;
            notes.retain(|note| !note.starts_with("no index fits"));
            assert_eq!(notes.len(), usize::from(!expected.is_empty()), "{clauses}: {notes:?}");
            assert!(notes.iter().all(|note| note.contains(expected)), "{clauses}: {notes:?}");
        }
    }
}

#[test]
fn an_index_without_a_match_reads_only_a_sample() {
    let large = format!(r#"{{"a":"{}"}}"#, "x".repeat(70_000));
    for (json, size) in [(r#"{"a":"x"}"#, 32), (large.as_str(), 2)] {
        let mut database = Database::with(&vec![json; size + 1]);
        database.put_index("a");
        database.build_indexes();
        let notes = summary(&database, message("from C where a = 1")).notes;
        let expected = format!("no document in a sample of {size} has a number");
        assert!(notes.iter().any(|note| note.starts_with(&expected)), "{notes:?}");
    }
}
