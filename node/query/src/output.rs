//! Collects rows and included documents into messages of bounded size.

use std::collections::BTreeSet;

use prost::Message as _;
use rookery_database::StoredDocument;
use rookery_proto::document::v1::{Document, QueryDocumentsResponse, QuerySummary};

use super::{
    Result,
    evaluate::Scope,
    meter::{ALLOCATION_BYTES, Meter},
    source::Source,
    syntax::Query,
};
use crate::limits;

/// The tag and the length of a document in a message take at most this many bytes.
const FRAMING_BYTES: usize = 5;

pub(super) struct Output<'a> {
    meter: &'a Meter<'a>,
    message: QueryDocumentsResponse,
    message_bytes: usize,
    rows: u64,
    included: BTreeSet<String>,
}

impl<'a> Output<'a> {
    pub(crate) fn new(meter: &'a Meter<'a>) -> Self {
        Self {
            meter,
            message: QueryDocumentsResponse::default(),
            message_bytes: 0,
            rows: 0,
            included: BTreeSet::new(),
        }
    }

    /// Adds the row of a document, and the documents that it refers to.
    pub(crate) fn add_document(
        &mut self,
        query: &Query,
        source: &Source<'_>,
        document: StoredDocument<'_>,
    ) -> Result<()> {
        let scope = Scope::document(self.meter, document);
        let json = if query.columns.is_empty() {
            document.json.to_vec()
        } else {
            scope.select(&query.columns)?
        };
        self.add_row(document.with_json(json)?)?;
        for path in &query.includes {
            scope.for_each(path, |value| {
                value.as_str().map_or(Ok(()), |id| self.include(source, &id))
            })?;
        }
        Ok(())
    }

    pub(crate) fn add_row(&mut self, row: Document) -> Result<()> {
        self.make_room(&row)?;
        self.message.rows.push(row);
        self.rows += 1;
        Ok(())
    }

    pub(crate) fn included_count(&self) -> usize {
        self.included.len()
    }

    pub(crate) fn row_count(&self) -> u64 {
        self.rows
    }

    /// Returns the last message.
    pub(crate) fn finish(self, summary: QuerySummary) -> QueryDocumentsResponse {
        QueryDocumentsResponse {
            summary: Some(QuerySummary { rows: self.rows, ..summary }),
            ..self.message
        }
    }

    fn include(&mut self, source: &Source<'_>, id: &str) -> Result<()> {
        if id.len() > limits::DOCUMENT_ID_BYTES_MAX || self.included.contains(id) {
            return Ok(());
        }
        let Some(record) = source.record(id)? else { return Ok(()) };
        let document = source.decode(id, &record)?.to_document()?;
        self.meter.allocate(id.len() + ALLOCATION_BYTES)?;
        self.included.insert(id.to_owned());
        self.make_room(&document)?;
        self.message.included.push(document);
        Ok(())
    }

    /// Sends the current message if the document does not fit into it.
    fn make_room(&mut self, document: &Document) -> Result<()> {
        // A tiny row takes far more space in memory than on the wire.
        let bytes = (document.encoded_len() + FRAMING_BYTES).max(size_of::<Document>());
        if self.message_bytes > 0 && self.message_bytes + bytes > limits::QUERY_MESSAGE_BYTES_MAX {
            self.meter.host.send(std::mem::take(&mut self.message))?;
            self.message_bytes = 0;
        }
        self.message_bytes += bytes;
        Ok(())
    }
}
