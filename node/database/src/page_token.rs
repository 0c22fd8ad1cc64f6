//! Page tokens: the position where the next page starts, bound to the caller and the query.
//!
//! ```text
//! base64url( version 01 ‖ first 16 bytes of SHA-256(binding) ‖ position )
//! ```
//!
//! The binding contains the caller, the scope and the fields of the query, each with a length prefix. A token contains
//! no secret and needs none, because it grants nothing. Every page is authorized like the first one, and the position
//! only moves the start of a scan inside a query that the caller may run anyway. A forged position can only skip
//! records that the caller may read. The binding ensures that a token from a different query is refused instead of
//! returning the wrong page.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rookery_base::names::{CollectionName, DatabaseId, DocumentId, Thumbprint};
use sha2::{Digest as _, Sha256};

use crate::{ListQuery, limits};

const VERSION: u8 = 1;
const BINDING_BYTES: usize = 16;

/// The reason why a page token was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is malformed or has an unsupported version.
    #[error(
        "the page token is malformed; pass `next_page_token` from the previous response unchanged"
    )]
    Malformed,
    /// The token belongs to a different caller or query.
    #[error("the page token belongs to a different query; start again from the first page")]
    OtherQuery,
}

/// Validates the page size; 0 selects the default.
///
/// # Errors
/// Fails if the size exceeds the limit. The caller must prefix the message with the field name.
pub fn page_size(request: u32) -> Result<usize, String> {
    match request as usize {
        0 => Ok(limits::PAGE_SIZE_DEFAULT),
        size if size <= limits::PAGE_SIZE_MAX => Ok(size),
        _ => Err(format!(
            "must be between 1 and {}, or 0 for the default of {}",
            limits::PAGE_SIZE_MAX,
            limits::PAGE_SIZE_DEFAULT
        )),
    }
}

/// The caller and the query that a token is bound to.
#[derive(Clone)]
pub struct Binding(Sha256);

impl Binding {
    /// Starts a binding for a caller and a kind of list, such as "documents".
    #[must_use]
    pub fn new(caller: Option<Thumbprint>, list: &str) -> Self {
        let binding = Self(Sha256::new_with_prefix(b"rookery page token"));
        let caller = caller.map(|caller| *caller.as_bytes());
        binding.field(caller.as_ref().map_or(&[][..], |caller| caller)).field(list.as_bytes())
    }

    /// Adds a field of the query to the binding.
    #[must_use]
    pub fn field(mut self, value: &[u8]) -> Self {
        self.0.update((value.len() as u64).to_be_bytes());
        self.0.update(value);
        self
    }

    /// Returns the token that continues after `position`.
    #[must_use]
    pub fn encode(&self, position: &[u8]) -> String {
        let bytes = [&[VERSION], self.short().as_slice(), position].concat();
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Returns the position in a token.
    ///
    /// # Errors
    /// [`TokenError::Malformed`] if the token is invalid, or [`TokenError::OtherQuery`] if it was issued for a
    /// different caller or query.
    pub fn decode(&self, token: &str) -> Result<Vec<u8>, TokenError> {
        if token.len() > limits::PAGE_TOKEN_CHARS_MAX {
            return Err(TokenError::Malformed);
        }
        let bytes = URL_SAFE_NO_PAD.decode(token).map_err(|_| TokenError::Malformed)?;
        let (&version, rest) = bytes.split_first().ok_or(TokenError::Malformed)?;
        let (binding, position) =
            rest.split_at_checked(BINDING_BYTES).ok_or(TokenError::Malformed)?;
        if version != VERSION {
            return Err(TokenError::Malformed);
        }
        if binding != self.short() {
            return Err(TokenError::OtherQuery);
        }
        Ok(position.to_vec())
    }

    fn short(&self) -> [u8; BINDING_BYTES] {
        let digest: [u8; 32] = self.0.clone().finalize().into();
        let mut short = [0; BINDING_BYTES];
        short.copy_from_slice(&digest[..BINDING_BYTES]);
        short
    }
}

/// Returns the binding for a page of documents. It does not include the page size: callers may change it between pages.
fn documents(caller: Option<Thumbprint>, database: DatabaseId, query: &ListQuery) -> Binding {
    let collection = query.collection.as_ref().map_or("", |collection| collection.as_str());
    Binding::new(caller, "documents")
        .field(&database.0.to_be_bytes())
        .field(query.prefix.as_bytes())
        .field(collection.as_bytes())
        .field(&[u8::from(query.ids_only)])
}

/// Returns the token for the page that starts after the given document ID.
#[must_use]
pub fn encode(
    caller: Option<Thumbprint>,
    database: DatabaseId,
    query: &ListQuery,
    after: &str,
) -> String {
    documents(caller, database, query).encode(after.as_bytes())
}

/// Returns the ID after which the next page starts. It always matches the prefix of the query.
///
/// # Errors
/// [`TokenError::Malformed`] if the token is invalid, or [`TokenError::OtherQuery`] if it was issued for a different
/// caller or query.
pub fn decode(
    caller: Option<Thumbprint>,
    database: DatabaseId,
    query: &ListQuery,
    token: &str,
) -> Result<DocumentId, TokenError> {
    let position = documents(caller, database, query).decode(token)?;
    let position = String::from_utf8(position).map_err(|_| TokenError::Malformed)?;
    let after = DocumentId::parse(&position).map_err(|_| TokenError::Malformed)?;
    if after.as_str().starts_with(&query.prefix) { Ok(after) } else { Err(TokenError::Malformed) }
}

/// Returns the binding for a page of collections.
fn collections(caller: Option<Thumbprint>, database: DatabaseId) -> Binding {
    Binding::new(caller, "collections").field(&database.0.to_be_bytes())
}

/// Returns the token for the page that starts after the given collection.
#[must_use]
pub fn encode_collections(caller: Option<Thumbprint>, database: DatabaseId, after: &str) -> String {
    collections(caller, database).encode(after.as_bytes())
}

/// Returns the collection after which the next page starts; `None` for an empty token, which means the first page.
///
/// # Errors
/// [`TokenError::Malformed`] if the token is invalid, or [`TokenError::OtherQuery`] if it was issued for a different
/// caller or query.
pub fn decode_collections(
    caller: Option<Thumbprint>,
    database: DatabaseId,
    token: &str,
) -> Result<Option<CollectionName>, TokenError> {
    if token.is_empty() {
        return Ok(None);
    }
    let position = collections(caller, database).decode(token)?;
    let position = String::from_utf8(position).map_err(|_| TokenError::Malformed)?;
    CollectionName::parse(&position).map(Some).map_err(|_| TokenError::Malformed)
}
