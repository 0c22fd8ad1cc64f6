//! Names and identifiers that all layers use. They are parsed once at the edge. After that, the types guarantee that
//! they are valid.

use std::{fmt, str::FromStr};

use sha2::{Digest, Sha256};

use crate::limits;

/// An invalid name or identifier, with the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} {why}")]
pub struct Invalid {
    /// The kind of value, such as "database name".
    pub what: &'static str,
    /// The violated rule. The error message prints this text directly after `what`.
    pub why: String,
}

impl Invalid {
    fn new(what: &'static str, why: impl Into<String>) -> Self {
        Self { what, why: why.into() }
    }
}

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(pub i64);

/// The ID of a node. Allocated from the log and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeId(pub u64);

/// The ID of a database. Allocated from the log and never reused, not even for a database with the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DatabaseId(pub u64);

/// The ID of a Raft group: the cluster group, or the group of one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl GroupId {
    /// The group that every node belongs to.
    pub const CLUSTER: Self = Self(0);

    /// Returns the database of this group, or `None` for the cluster group.
    #[must_use]
    pub fn database(self) -> Option<DatabaseId> {
        (self != Self::CLUSTER).then_some(DatabaseId(self.0))
    }
}

impl From<DatabaseId> for GroupId {
    fn from(id: DatabaseId) -> Self {
        Self(id.0)
    }
}

macro_rules! number_display {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}
number_display!(Timestamp, NodeId, DatabaseId, GroupId);

/// SHA-256 of a certificate's DER. Identifies the holder of its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Thumbprint([u8; 32]);

impl Thumbprint {
    /// The lowest thumbprint in sort order.
    pub const FIRST: Self = Self([0; 32]);

    /// Returns the thumbprint of a certificate in DER.
    #[must_use]
    pub fn of(der: &[u8]) -> Self {
        Self(Sha256::digest(der).into())
    }

    /// Creates a thumbprint from its 32 bytes.
    ///
    /// # Errors
    /// Fails if the length is not 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Invalid> {
        let bytes = bytes.try_into().map_err(|_| {
            Invalid::new("thumbprint", format!("must be 32 bytes, not {}", bytes.len()))
        })?;
        Ok(Self(bytes))
    }

    /// Returns the 32 bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first 12 hex digits, for tables.
    #[must_use]
    pub fn short(&self) -> String {
        hex::encode(&self.0[..6])
    }
}

impl fmt::Display for Thumbprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Thumbprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Thumbprint({})", self.short())
    }
}

impl FromStr for Thumbprint {
    type Err = Invalid;

    /// Parses 64 hex digits in upper or lower case. Ignores colons, spaces and hyphens.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let digits = thumbprint_digits(text)?;
        match digits.len() {
            64 => {
                let bytes = hex::decode(&digits);
                Self::from_bytes(&bytes.map_err(|e| Invalid::new(THUMBPRINT, e.to_string()))?)
            }
            40 => Err(sha1_given()),
            n => Err(Invalid::new(THUMBPRINT, format!("must be 64 hex digits, not {n}"))),
        }
    }
}

const THUMBPRINT: &str = "thumbprint";

fn sha1_given() -> Invalid {
    let why = "looks like SHA-1 (40 hex digits); use the SHA-256 thumbprint (64 hex digits)";
    Invalid::new(THUMBPRINT, why)
}

/// Removes separators from a pasted thumbprint and returns its hex digits in lower case.
fn thumbprint_digits(text: &str) -> Result<String, Invalid> {
    let text = text.trim_start_matches('\u{feff}');
    if text.len() > 256 {
        return Err(Invalid::new(THUMBPRINT, "is too long; expected 64 hex digits"));
    }
    let digits: String = text.chars().filter(|c| !matches!(c, ':' | ' ' | '-')).collect();
    if !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(Invalid::new(THUMBPRINT, "must be 64 hex digits"));
    }
    Ok(digits.to_ascii_lowercase())
}

/// A thumbprint prefix: 1 to 64 hex digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ThumbprintPrefix(String);

impl ThumbprintPrefix {
    /// Returns whether a thumbprint has this prefix.
    #[must_use]
    pub fn begins(&self, thumbprint: &Thumbprint) -> bool {
        let (from, to) = self.bounds();
        (from..=to).contains(thumbprint)
    }

    /// Returns the first and the last thumbprint with this prefix.
    #[must_use]
    pub fn bounds(&self) -> (Thumbprint, Thumbprint) {
        let padded = |with: u8| {
            let mut digits = [with; 64];
            for (place, digit) in self.0.bytes().take(64).enumerate() {
                digits[place] = digit;
            }
            let mut bytes = [0; 32];
            let _ = hex::decode_to_slice(digits, &mut bytes); // `digits` contains only hex digits.
            Thumbprint(bytes)
        };
        (padded(b'0'), padded(b'f'))
    }

    /// Returns the digits in lower case.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ThumbprintPrefix {
    type Err = Invalid;

    /// Parses hex digits in upper or lower case. Ignores colons, spaces and hyphens.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let digits = thumbprint_digits(text)?;
        match digits.len() {
            0 => Err(Invalid::new(THUMBPRINT, "must not be empty")),
            40 => Err(sha1_given()),
            1..=64 => Ok(Self(digits)),
            n => Err(Invalid::new(THUMBPRINT, format!("must be at most 64 hex digits, not {n}"))),
        }
    }
}

macro_rules! sixteen_bytes {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name([u8; 16]);

        impl $name {
            /// Creates an ID from its 16 bytes.
            ///
            /// # Errors
            /// Fails if the length is not 16 bytes.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, Invalid> {
                let bytes = bytes.try_into().map_err(|_| {
                    Invalid::new($what, format!("must be 16 bytes, not {}", bytes.len()))
                })?;
                Ok(Self(bytes))
            }

            /// Returns the 16 bytes.
            #[must_use]
            pub fn as_bytes(&self) -> &[u8; 16] {
                &self.0
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), hex::encode(self.0))
            }
        }
    };
}

sixteen_bytes!(
    /// A client's idempotency key. A request that is retried with the same key is applied only once.
    RequestId, "request ID"
);
sixteen_bytes!(
    /// Random bytes that identify a data folder. A folder that was wiped gets a new incarnation.
    Incarnation, "incarnation"
);

impl RequestId {
    /// Returns an ID that depends only on this one and on `label` (UUID version 8; RFC 9562, appendix B.2).
    #[must_use]
    pub fn derive(self, label: &[u8]) -> Self {
        let digest = Sha256::new().chain_update(self.0).chain_update(label).finalize();
        let bytes = std::array::from_fn(|index| digest[index]);
        Self(*uuid::Builder::from_custom_bytes(bytes).as_uuid().as_bytes())
    }

    /// Returns a new random ID (UUID version 7).
    #[must_use]
    pub fn random() -> Self {
        Self(*uuid::Uuid::now_v7().as_bytes())
    }
}

impl FromStr for RequestId {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let id = uuid::Uuid::try_parse(text).map_err(|_| {
            Invalid::new("request_id", "must be a UUID; generate one with `uuidgen`")
        })?;
        Ok(Self(*id.as_bytes()))
    }
}

/// A database name as the user wrote it. Names are compared by their lower-case key.
#[derive(Debug, Clone)]
pub struct DatabaseName {
    given: String,
    key: String,
}

impl DatabaseName {
    /// Names that are rejected, so that every valid database name is also a valid file name.
    const RESERVED: [&str; 6] = ["con", "nul", "aux", "prn", "system", "cluster"];

    /// Parses a name: 1 to 128 bytes of `[A-Za-z0-9_.-]`, starting with a letter or digit.
    ///
    /// # Errors
    /// [`Invalid`] if the name violates a rule. Only the first violation is reported.
    pub fn parse(given: &str) -> Result<Self, Invalid> {
        const WHAT: &str = "database name";
        let invalid = |why: &str| Err(Invalid::new(WHAT, why));
        if given.is_empty() {
            return invalid("must not be empty");
        }
        if given.len() > limits::DATABASE_NAME_BYTES_MAX {
            return invalid("must not be longer than 128 bytes");
        }
        if !given.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-')) {
            return invalid("may contain only ASCII letters, digits, `_`, `.` and `-`");
        }
        if !given.starts_with(|c: char| c.is_ascii_alphanumeric()) {
            return invalid("must start with a letter or digit");
        }
        if given.ends_with('.') {
            return invalid("must not end with a dot");
        }
        let key = given.to_ascii_lowercase();
        let stem = key.split('.').next().unwrap_or_default();
        let device = stem.len() == 4
            && (stem.starts_with("com") || stem.starts_with("lpt"))
            && stem.ends_with(|c: char| ('1'..='9').contains(&c));
        if device || Self::RESERVED.contains(&stem) || key.starts_with("_internal") {
            return invalid("is reserved; choose another name");
        }
        Ok(Self { given: given.to_owned(), key })
    }

    /// Returns the name as the user wrote it.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.given
    }

    /// Returns the lower-case form, which storage and permission checks use as the key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl PartialEq for DatabaseName {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}
impl Eq for DatabaseName {}

impl fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.given)
    }
}

fn plain_text(what: &'static str, text: &str, bytes_max: usize) -> Result<(), Invalid> {
    if text.len() > bytes_max {
        return Err(Invalid::new(what, format!("must not be longer than {bytes_max} bytes")));
    }
    if text.chars().any(char::is_control) {
        return Err(Invalid::new(what, "must not contain control characters"));
    }
    Ok(())
}

macro_rules! text_name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// Returns the text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

text_name!(
    /// A document ID: 1 to 512 bytes of UTF-8 without control characters.
    DocumentId
);
text_name!(
    /// The name of a collection: up to 128 bytes without control characters. May be empty.
    CollectionName
);
text_name!(
    /// The display name of a certificate. Not unique, and never used to identify the holder.
    CertificateName
);
text_name!(
    /// The name of a node: one or more DNS labels.
    NodeName
);

impl DocumentId {
    /// Parses an ID.
    ///
    /// # Errors
    /// [`Invalid`] if the ID violates a rule. Only the first violation is reported.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        const WHAT: &str = "document ID";
        if text.is_empty() {
            return Err(Invalid::new(WHAT, "must not be empty"));
        }
        plain_text(WHAT, text, limits::DOCUMENT_ID_BYTES_MAX)?;
        Ok(Self(text.to_owned()))
    }
}

impl CollectionName {
    /// Parses a collection name.
    ///
    /// # Errors
    /// [`Invalid`] if the name violates a rule. Only the first violation is reported.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        plain_text("collection", text, limits::COLLECTION_BYTES_MAX)?;
        Ok(Self(text.to_owned()))
    }
}

impl CertificateName {
    /// Parses a display name: not blank, at most 128 characters, no control characters.
    ///
    /// # Errors
    /// [`Invalid`] if the name violates a rule. Only the first violation is reported.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        const WHAT: &str = "certificate name";
        if text.trim().is_empty() {
            return Err(Invalid::new(WHAT, "must not be blank"));
        }
        if text.chars().count() > limits::CERTIFICATE_NAME_CHARS_MAX {
            return Err(Invalid::new(WHAT, "must not be longer than 128 characters"));
        }
        plain_text(WHAT, text, limits::CERTIFICATE_NAME_CHARS_MAX * 4)?;
        Ok(Self(text.to_owned()))
    }
}

/// Checks a note on a certificate: may be empty, at most 1,024 characters, no control characters.
///
/// # Errors
/// [`Invalid`] if the text violates a rule. Only the first violation is reported.
pub fn check_note(text: &str) -> Result<(), Invalid> {
    remark("note", text, limits::NOTE_CHARS_MAX)
}

/// Checks a certificate's owner field: may be empty, at most 128 characters, no control characters.
///
/// # Errors
/// [`Invalid`] if the text violates a rule. Only the first violation is reported.
pub fn check_owner(text: &str) -> Result<(), Invalid> {
    remark("owner", text, limits::OWNER_CHARS_MAX)
}

fn remark(what: &'static str, text: &str, chars_max: usize) -> Result<(), Invalid> {
    if text.chars().count() > chars_max {
        return Err(Invalid::new(what, format!("must not be longer than {chars_max} characters")));
    }
    plain_text(what, text, chars_max * 4)
}

impl NodeName {
    /// Parses a node name: 1 to 63 characters of `[A-Za-z0-9.-]`, starting and ending with a letter or digit.
    ///
    /// # Errors
    /// [`Invalid`] if the name violates a rule. Only the first violation is reported.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        const WHAT: &str = "node name";
        if text.is_empty() || text.len() > 63 {
            return Err(Invalid::new(WHAT, "must be 1 to 63 characters long"));
        }
        if !text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-')) {
            return Err(Invalid::new(WHAT, "may contain only ASCII letters, digits, `.` and `-`"));
        }
        let alphanumeric = |c: char| c.is_ascii_alphanumeric();
        if !text.starts_with(alphanumeric) || !text.ends_with(alphanumeric) {
            return Err(Invalid::new(WHAT, "must start and end with a letter or digit"));
        }
        Ok(Self(text.to_owned()))
    }
}

/// Checks the name of a task or a folder. Such names are safe in paths, URLs and log lines.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_task_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let max = limits::TASK_NAME_BYTES_MAX;
    if name.len() <= max
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
    {
        return Ok(());
    }
    Err(format!(
        "must start with a letter or digit, and have at most {max} letters, digits, `-`, `_` and `.`"
    ))
}
