//! Fuzzes the text of queries.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use std::sync::LazyLock;

use rookery_proto::document::v1::QueryDocumentsRequest;

use crate::{
    Filter,
    testing::{Database, message},
};

static DATABASE: LazyLock<Database> = LazyLock::new(Database::sample);

/// Checks that error offsets lie within the query, and that indexes and paging do not change the results.
pub fn text(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    if let Some(offset) =
        Filter::parse(&text, b"").err().and_then(|mut it| it.metadata.remove("offset"))
    {
        assert!(text.is_char_boundary(offset.parse().unwrap()));
    }
    match DATABASE.rows(QueryDocumentsRequest { index: "-".into(), ..message(&text) }) {
        Ok(rows) => {
            for row in &rows {
                serde_json::from_slice::<serde::de::IgnoredAny>(&row.json).unwrap();
            }
            assert_eq!(
                DATABASE.rows(QueryDocumentsRequest { page_size: 2, ..message(&text) }),
                Ok(rows)
            );
            true
        }
        Err(refusal) => {
            assert!(refusal.message.len() < 1_000, "the error message is too long");
            if refusal.reason != "LIMIT_EXCEEDED" {
                assert!(text.is_char_boundary(refusal.metadata["offset"].parse().unwrap()));
            }
            false
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "from @all_docs // Changes to this comment leave the query valid, so they reach the execution.",
        "from C where a = $one and b <= 2.5e0 order by b desc nulls last limit 1, 3",
        r"from 'C' where not (exists(o.`a`) or b <> 't\u0000') /* é */ select id(), L[].q as n include r[]",
        "from C where any(L[], p all in ('x') and q between 1 and 7) and a in (1, $list) and b < a",
        "from C where search(s, 'green te*', and) and startsWith(lower(s), \"g\") and id() >= '1'",
        "from C group by a, L[].p where count() > 0 order by avg(b) select key(), sum(L[].q) offset 1",
        "from C where length(L) > 1 or date(s) = '1997-01-31' order by L[0].q select r[1]",
        "from C where endsWith(s, $text) or true select min(a), max(b)",
    ]
    .map(|query| query.as_bytes().to_vec())
    .to_vec()
}
