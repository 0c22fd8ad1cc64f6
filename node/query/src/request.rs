//! Validates query requests, and reads and writes their page tokens.

use prost::Message;
use rookery_database::{
    page_token::{Binding, TokenError},
    requests::Reader,
};
use rookery_json::paths::Value;
use rookery_proto::{
    Reason, document::v1::QueryDocumentsRequest, log::v1::Refusal, refusal::refusal_at,
};

use super::{parser, syntax::Query};
use crate::limits;

/// A validated query request.
pub struct Request {
    pub(super) message: QueryDocumentsRequest,
    pub(super) query: Query,
    /// Where the previous page ended.
    pub(super) resume: Option<Bookmark>,
    pub(super) reads_max: u64,
    pub(super) reader: Reader,
}

/// The content of a page token. It does not depend on the plan, so another node or index can continue from it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Bookmark {
    /// The `order by` values of the last document that was examined, as key components. Empty for groups.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub components: Vec<Vec<u8>>,
    /// The ID of that document.
    #[prost(string, tag = "2")]
    pub id: String,
    /// The number of rows so far, including those that `offset` skipped.
    #[prost(uint64, tag = "3")]
    pub rows: u64,
}

impl Request {
    /// Parses and validates a request.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` or `LIMIT_EXCEEDED` for the invalid field. Errors in the query text include their position.
    pub fn new(message: QueryDocumentsRequest, reader: Reader) -> Result<Self, Refusal> {
        check(&message)?;
        let query = parser::parse(&message.query, Value::new(&message.parameters))?;
        let mut request =
            Self { message, query, resume: None, reads_max: limits::QUERY_READS_MAX, reader };
        if !request.message.page_token.is_empty() {
            let invalid = |why: TokenError| {
                refusal_at(Reason::InvalidArgument, "page_token", why.to_string())
            };
            request.resume = Some(request.decode_token().map_err(invalid)?);
        }
        Ok(request)
    }

    /// Returns the request as the client sent it.
    #[must_use]
    pub fn message(&self) -> &QueryDocumentsRequest {
        &self.message
    }

    pub(super) fn encode_token(&self, bookmark: &Bookmark) -> String {
        self.binding().encode(&bookmark.encode_to_vec())
    }

    pub(super) fn decode_token(&self) -> Result<Bookmark, TokenError> {
        let bytes = self.binding().decode(&self.message.page_token)?;
        let bookmark = Bookmark::decode(bytes.as_slice()).map_err(|_| TokenError::Malformed)?;
        let expected =
            if self.query.grouping.is_some() { 0 } else { self.query.order.fields.len() };
        if bookmark.components.len() == expected {
            Ok(bookmark)
        } else {
            Err(TokenError::Malformed)
        }
    }

    fn binding(&self) -> Binding {
        Binding::new(self.reader.caller, "query")
            .field(&self.reader.database.0.to_be_bytes())
            .field(self.message.query.as_bytes())
            .field(&self.message.parameters)
    }
}

/// Validates everything that the parser relies on.
pub(super) fn check(message: &QueryDocumentsRequest) -> Result<(), Refusal> {
    check_sizes(message)?;
    if !message.parameters.is_empty() {
        rookery_json::validate(&message.parameters).map_err(|error| {
            let reason =
                if error.rule.is_limit() { Reason::LimitExceeded } else { Reason::InvalidArgument };
            refusal_at(
                reason,
                "parameters",
                format!("the parameters must be a valid JSON object; {error}"),
            )
        })?;
    }
    Ok(())
}

fn check_sizes(message: &QueryDocumentsRequest) -> Result<(), Refusal> {
    for (field, bytes, max) in [
        ("query", message.query.len(), limits::QUERY_BYTES_MAX),
        ("parameters", message.parameters.len(), limits::QUERY_PARAMETERS_BYTES_MAX),
    ] {
        if bytes > max {
            let why =
                format!("the {field} must not be longer than {max} bytes; split the query up");
            return Err(refusal_at(Reason::LimitExceeded, field, why));
        }
    }
    if message.page_size as usize > limits::QUERY_PAGE_SIZE_MAX {
        let why = format!(
            "the page size must be between 1 and {}, or 0 for all rows",
            limits::QUERY_PAGE_SIZE_MAX
        );
        return Err(refusal_at(Reason::InvalidArgument, "page_size", why));
    }
    Ok(())
}
