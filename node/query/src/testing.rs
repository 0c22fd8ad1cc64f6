//! An in-memory database that runs queries on the calling thread, for tests and fuzz targets.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::{cell::RefCell, sync::Arc, time::Instant};

use rookery_base::names::DatabaseId;
use rookery_database::requests::Reader;
use rookery_proto::{
    document::v1::{Document, Position, QueryDocumentsRequest, QueryDocumentsResponse},
    index::v1::{IndexDefinition, IndexField},
    log::v1::{
        self as log, DatabaseCommand, DocumentWrite, PutDocument, PutIndex, Refusal, RunDue,
        database_command::Command, document_write::Operation,
    },
};
use rookery_state::results::{
    COMMAND_VERSION, Stop,
    testing::{Memory, refused, request_id, space},
};

use super::{
    Request, Result, Snapshot,
    execute::Execution,
    meter::{Host, QueryBudget},
};
use crate::limits;

/// Indexes on [`Database::sample`], in the notation of [`Database::put_index`].
pub(crate) const SAMPLE_INDEXES: &[&str] =
    &["a b", "a", "b", "lower(s)", "~s", "L[].q", "a L[].p", "=a +b", "=L[].p =a +b +L[].q"];

#[derive(Default)]
pub(crate) struct Database {
    records: Arc<Memory>,
    index: u64,
}

impl Database {
    /// Stores documents in the collection `C`, with IDs from 1.
    pub(crate) fn with(documents: &[&str]) -> Self {
        let mut database = Self::default();
        for (index, json) in documents.iter().enumerate() {
            database.put("C", &(index + 1).to_string(), json);
        }
        database
    }

    /// Returns a small database with mixed types and all kinds of indexes.
    pub(crate) fn sample() -> Self {
        let mut database = Self::with(&[
            r#"{"a":1,"b":2.50,"s":"Green tea","L":[{"p":"x","q":1},{"p":"y","q":10}],"r":["d","2","gone",3]}"#,
            r#"{"a":1.0,"b":-1,"s":"Café green","L":[{"p":"x","q":7},{"p":"x"}],"r":["d"]}"#,
            r#"{"a":2,"b":"t","s":"tea","L":[]}"#,
            r#"{"a":null,"b":"t\u0000"}"#,
            r#"{"b":[1],"s":5}"#,
            r#"{"a":1,"o":{"a":true}}"#,
        ]);
        database.put("D", "d", r#"{"a":1}"#);
        SAMPLE_INDEXES.iter().for_each(|name| database.put_index(name));
        database.build_indexes();
        database
    }

    pub(crate) fn put(&mut self, collection: &str, id: &str, json: &str) {
        let put = PutDocument {
            collection: Some(collection.into()),
            json: json.into(),
            ..Default::default()
        };
        let write = DocumentWrite {
            id: id.into(),
            operation: Some(Operation::Put(put)),
            ..Default::default()
        };
        self.apply(vec![write], None);
    }

    /// Defines an index on `C`. Its name lists the paths: `~` marks text, `=` a group key and `+` a sum.
    pub(crate) fn put_index(&mut self, name: &str) {
        let mut definition =
            IndexDefinition { name: name.into(), collection: "C".into(), ..Default::default() };
        for word in name.split(' ') {
            match word.split_at(1) {
                ("=", path) => definition.group_by.push(path.into()),
                ("+", path) => definition.sum.push(path.into()),
                ("~", path) => definition.fields.push(IndexField { path: path.into(), text: true }),
                _ => definition.fields.push(IndexField { path: word.into(), text: false }),
            }
        }
        let put = PutIndex { definition: Some(definition), expected_revision: None };
        self.apply(Vec::new(), Some(Command::PutIndex(put)));
    }

    pub(crate) fn build_indexes(&mut self) {
        while rookery_database::next_due(&*self.records, space(1))
            .unwrap()
            .is_some_and(|due| due.0 == 0)
        {
            self.apply(Vec::new(), Some(Command::RunDue(RunDue::default())));
        }
    }

    fn apply(&mut self, writes: Vec<DocumentWrite>, command: Option<Command>) {
        self.index += 1;
        let command = log::Command {
            version: COMMAND_VERSION,
            request_id: request_id(self.index),
            internal_reason: "test".into(),
            at_unix_ms: 1,
            command: Some(log::command::Command::Database(DatabaseCommand { writes, command })),
            ..Default::default()
        };
        let applied = Arc::make_mut(&mut self.records)
            .batch(1, |state| rookery_database::apply(self.index, &command, state));
        assert_eq!(refused(&applied.unwrap()), None);
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let position = Position { index: self.index, registry_revision: 0 };
        Snapshot { read: self.records.clone(), space: space(1), position }
    }

    /// Returns the rows of all pages.
    pub(crate) fn rows(&self, request: QueryDocumentsRequest) -> Result<Vec<Document>, Refusal> {
        self.pages(request, budget()).map(|pages| pages.concat())
    }

    pub(super) fn pages(
        &self,
        mut request: QueryDocumentsRequest,
        budget: QueryBudget,
    ) -> Result<Vec<Vec<Document>>, Refusal> {
        let mut pages = Vec::new();
        loop {
            let messages = self.call(request.clone(), budget)?;
            request.page_token = messages.last().unwrap().summary.clone().unwrap().next_page_token;
            pages.push(messages.into_iter().flat_map(|message| message.rows).collect());
            if request.page_token.is_empty() {
                return Ok(pages);
            }
            assert!(pages.len() < 100, "paging makes no progress");
        }
    }

    /// Returns the messages of one call.
    pub(super) fn call(
        &self,
        request: QueryDocumentsRequest,
        budget: QueryBudget,
    ) -> Result<Vec<QueryDocumentsResponse>, Refusal> {
        let host = Collector::default();
        let execution = Execution::new(Request::new(request, reader())?, self.snapshot(), budget);
        match execution.and_then(|it| host.send(it.run(&host)?)).map_err(super::Error::into_stop) {
            Ok(()) => Ok(host.0.take()),
            Err(Stop::Refused(refusal)) => Err(refusal),
            Err(Stop::Failed(error)) => panic!("{error}"),
        }
    }
}

pub(crate) fn message(query: &str) -> QueryDocumentsRequest {
    let parameters =
        br#"{"one":1,"text":"tea","list":[2,null],"empty":[],"object":{},"nested":[[]]}"#;
    QueryDocumentsRequest {
        query: query.into(),
        parameters: parameters.to_vec(),
        ..Default::default()
    }
}

pub(super) fn reader() -> Reader {
    Reader { caller: None, database: DatabaseId(1) }
}

pub(super) fn budget() -> QueryBudget {
    QueryBudget::until(Instant::now() + limits::DEADLINE_MAX)
}

#[derive(Default)]
struct Collector(RefCell<Vec<QueryDocumentsResponse>>);

impl Host for Collector {
    fn checkpoint(&self, _: usize) -> Result<()> {
        Ok(())
    }

    fn send(&self, message: QueryDocumentsResponse) -> Result<()> {
        self.0.borrow_mut().push(message);
        Ok(())
    }
}
