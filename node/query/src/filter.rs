//! Queries that only select documents (`from … where …`), for operations and subscriptions.

use std::time::Instant;

use rookery_database::requests::Reader;
use rookery_json::paths::{Kind, Value};
use rookery_proto::{
    document::v1::{Document, QueryDocumentsRequest, QueryDocumentsResponse},
    log::v1::Refusal,
};

use super::{
    Error, Request, Result, deadline_exceeded,
    evaluate::Scope,
    meter::{Host, Meter, QueryBudget},
    parser,
    plan::IndexChoice,
    request::{self, Bookmark},
    syntax::{Column, Condition, Operand, Query, Scalar, Test},
};

/// A parsed query with no clauses other than `from` and `where`.
#[derive(Debug)]
pub struct Filter(Query);

/// One page of a search for the documents that match a [`Filter`].
pub struct FilterPage {
    /// The page starts after this ID. Empty for the first page.
    pub after: String,
    /// Maximum number of matches.
    pub size: u32,
    /// The page ends after this many documents and index entries were read.
    pub reads_max: u64,
    /// Whether the planner may choose an index.
    pub may_use_index: bool,
}

impl Filter {
    /// Parses a filter. `parameters` is a JSON object, or empty.
    ///
    /// # Errors
    /// Same as for [`Request::new`].
    pub fn parse(query: &str, parameters: &[u8]) -> Result<Self, Refusal> {
        request::check(&QueryDocumentsRequest {
            query: query.to_owned(),
            parameters: parameters.to_vec(),
            ..QueryDocumentsRequest::default()
        })?;
        parser::parse_filter(query, Value::new(parameters)).map(Self)
    }

    /// Returns the collection, or `None` for `@all_docs`.
    #[must_use]
    pub fn collection(&self) -> Option<&str> {
        self.0.collection.as_deref()
    }

    /// Tests the collection and the condition. This can take long, so call it on a blocking thread.
    ///
    /// # Errors
    /// `DEADLINE_EXCEEDED` if the deadline expires.
    pub fn matches(&self, document: &Document, deadline: Instant) -> Result<bool, Refusal> {
        if self.collection().is_some_and(|name| name != document.collection) {
            return Ok(false);
        }
        let meter = Meter::new(&CallingThread, QueryBudget::until(deadline));
        let scope = Scope::new(&meter, &document.id, &document.json);
        scope.passes(self.0.filter.as_ref()).map_err(|_| deadline_exceeded())
    }

    /// Restricts the filter to the documents with these distinct IDs.
    #[must_use]
    pub fn among<'a>(mut self, ids: impl Iterator<Item = &'a str>) -> Self {
        let mut ids: Vec<_> = ids
            .map(|id| Scalar { kind: Kind::String, bytes: id.as_bytes().to_vec().into() })
            .collect();
        ids.sort_by(|left, right| left.compare(right));
        let mut parts = vec![Condition::Test(Operand::Id, Test::In(ids))];
        parts.extend(self.0.filter.take());
        self.0.filter = Some(Condition::And(parts));
        self
    }

    /// Returns a request for the IDs and etags of the matches, in ID order. It can only run on this node.
    #[must_use]
    pub fn into_request(self, page: FilterPage, reader: Reader) -> Request {
        let columns = vec![Column { name: "Id".to_owned(), operand: Operand::Id }];
        Request {
            message: QueryDocumentsRequest {
                page_size: page.size,
                index: if page.may_use_index { IndexChoice::Automatic } else { IndexChoice::None }
                    .as_str()
                    .to_owned(),
                ..QueryDocumentsRequest::default()
            },
            query: Query { columns, ..self.0 },
            resume: Some(Bookmark { id: page.after, ..Bookmark::default() }),
            reads_max: page.reads_max,
            reader,
        }
    }
}

impl FilterPage {
    /// Returns the last ID that a page examined, given its `next_page_token`.
    #[must_use]
    pub fn last_id(page_token: String, reader: Reader) -> Option<String> {
        let message = QueryDocumentsRequest { page_token, ..QueryDocumentsRequest::default() };
        let request =
            Request { message, query: Query::default(), resume: None, reads_max: 0, reader };
        request.decode_token().ok().map(|bookmark| bookmark.id)
    }
}

struct CallingThread;

impl Host for CallingThread {
    fn checkpoint(&self, _: usize) -> Result<()> {
        Ok(())
    }

    fn send(&self, _: QueryDocumentsResponse) -> Result<()> {
        Err(Error::Interrupted)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_filter_refuses_other_clauses_at_their_position() {
        for clause in ["order by A", "limit 1", "offset 1", "select A", "group by A", "include A"] {
            let refusal = Filter::parse(&format!("from C where A = 1 {clause}"), b"").unwrap_err();
            assert_eq!((&*refusal.field, &*refusal.metadata["offset"]), ("query", "19"));
            assert!(refusal.message.contains("only `from` and `where`"), "{refusal:?}");
        }
        assert_eq!(Filter::parse("from C", b"[").unwrap_err().field, "parameters");
    }

    #[test]
    fn a_filter_tests_collection_condition_and_ids() {
        let filter = Filter::parse("from C where A > $a", br#"{"a":1}"#).unwrap();
        let filter = filter.among(["z", "y", "x"].into_iter());
        let deadline = Instant::now() + Duration::from_secs(60);
        for (id, collection, number, expected) in
            [("x", "C", 2, true), ("x", "C", 1, false), ("x", "D", 2, false), ("w", "C", 2, false)]
        {
            let document = Document {
                id: id.to_owned(),
                collection: collection.to_owned(),
                json: format!(r#"{{"A":{number}}}"#).into_bytes(),
                ..Document::default()
            };
            assert_eq!(filter.matches(&document, deadline), Ok(expected), "{document:?}");
        }
    }
}
