//! The lines that `rookery doc list -o jsonl` prints, and that bulk inserts and imports read.

use serde::{Deserialize, de::IgnoredAny};

/// A document with its metadata. `Time` is the reader's type for times, and `Json` its type for unparsed JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line<Time, Json> {
    /// The ID of the document.
    pub id: String,
    /// The collection, if the line names one.
    pub collection: Option<String>,
    /// The expiry time.
    #[serde(default, rename = "@expires")]
    pub expires: Time,
    /// The refresh time.
    #[serde(default, rename = "@refresh")]
    pub refresh: Time,
    /// The document, which is stored byte for byte.
    pub document: Json,
    // The remaining fields describe the listed version. A write assigns new values.
    #[serde(default, rename = "etag")]
    _etag: IgnoredAny,
    #[serde(default, rename = "revision")]
    _revision: IgnoredAny,
    #[serde(default, rename = "modified")]
    _modified: IgnoredAny,
    #[serde(default, rename = "created")]
    _created: IgnoredAny,
    #[serde(default, rename = "attachments")]
    _attachments: IgnoredAny,
    #[serde(default, rename = "conflicted")]
    _conflicted: IgnoredAny,
}
