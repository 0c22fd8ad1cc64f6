//! The limits of this crate, and those that all crates share.

use std::time::Duration;

pub(crate) use rookery_base::limits::*;

// Limits on Studio pages and forms.

/// How long a page receives live updates before it reloads. Each update is authorized again.
pub const STUDIO_STREAM_LIFE: Duration = Duration::from_secs(15 * 60);
/// Interval between live page updates.
pub const STUDIO_LOOK_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of bytes to read and discard from an oversized form. Browsers show the error only if the whole form
/// was read.
pub const STUDIO_FORM_BYTES_DRAINED: usize = 4 * STUDIO_FORM_BYTES_MAX;
/// Timeout for receiving a form.
pub const STUDIO_FORM_TIME_MAX: Duration = Duration::from_secs(60);
/// Timeout for calls that a Studio page makes. Shorter than the page's own timeout, so that the page can show the
/// result.
pub const STUDIO_CALL_TIME_MAX: Duration = Duration::from_secs(25);
/// Maximum size of a document that can be edited on a page, in bytes. Larger ones are offered as a download.
pub const STUDIO_EDITED_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of a pretty-printed document, in bytes. Above this limit, the document is shown as stored.
pub const STUDIO_FORMATTED_BYTES_MAX: usize = 4 * STUDIO_EDITED_BYTES_MAX;
/// Maximum number of old and new lines that a diff compares. A larger changed region is shown as replaced entirely.
pub const STUDIO_DIFF_COMPARED_LINES_MAX: usize = 2_000;
/// Maximum number of lines that a diff shows.
pub const STUDIO_DIFF_LINES_MAX: usize = 1_000;
/// Maximum number of characters that a diff shows.
pub const STUDIO_DIFF_CHARS_MAX: usize = 100_000;
/// Maximum number of databases that the switcher lists. Every page loads them.
pub const STUDIO_SWITCHER_DATABASES_MAX: u32 = 20;
/// Maximum number of databases that the search of the switcher shows.
pub const STUDIO_FOUND_DATABASES_MAX: usize = 200;
/// Maximum number of documents, of databases and of certificates that the search box finds.
pub const STUDIO_SEARCH_RESULTS_MAX: u32 = 8;
/// Maximum number of log events or calls on a page, and in one live update. The script keeps the same number of rows.
pub const STUDIO_LIVE_ROWS_MAX: usize = 500;
/// Number of log events of each node that the Logs page starts with.
pub const STUDIO_LOG_EVENTS_PER_NODE: u32 = 100;
/// Maximum number of certificates that are compared with the name in a traffic filter.
pub const STUDIO_NAMED_CERTIFICATES_MAX: u32 = 1_000;
/// Number of observer decisions on a page.
pub const STUDIO_DECISION_ROWS: u32 = 100;
/// Number of conflicts on a page.
pub const STUDIO_CONFLICT_ROWS: u32 = 100;
/// Number of log entries on the Transactions page.
pub const STUDIO_TRANSACTION_ROWS: u32 = 100;
/// Number of earlier runs on the Console page.
pub const STUDIO_CONSOLE_RUNS: u32 = 10;
/// How long the Console page waits for the earlier runs after a script has ended.
pub const STUDIO_CONSOLE_LIST_TIME_MAX: Duration = Duration::from_secs(3);
/// Maximum size of a document in a preview, in bytes. The rest is left out.
pub const STUDIO_PREVIEW_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of results that the test run of a script shows.
pub const STUDIO_TEST_RESULTS_MAX: usize = 50;
/// Maximum number of collections that the task editor names as examples.
pub const STUDIO_HINTED_COLLECTIONS_MAX: usize = 8;
/// Maximum number of failed documents on the page of a task.
pub const STUDIO_FAILED_DOCUMENTS_MAX: usize = 100;
/// Maximum number of fields for tables and relations in the SQL import form. A form may have 2,000 fields in total.
pub const STUDIO_SQL_IMPORT_FIELDS_MAX: usize = 1_980;

/// Number of rows on a page of query results.
pub const STUDIO_QUERY_PAGE_ROWS: u32 = 25;
/// Maximum number of pages that "Previous page" can go back in query results.
pub const STUDIO_QUERY_BACK_PAGES_MAX: usize = 50;
/// Maximum number of characters in a table cell of query results.
pub const STUDIO_QUERY_CELL_CHARS_MAX: usize = 60;
/// Maximum number of characters per row in the JSON view of query results.
pub const STUDIO_QUERY_JSON_CHARS_MAX: usize = 8_000;
/// Maximum number of included documents that a page of query results links to.
pub const STUDIO_QUERY_INCLUDED_MAX: usize = 100;
/// Maximum number of paths that the column chooser offers besides the current columns.
pub const STUDIO_OFFERED_COLUMNS_MAX: usize = 200;
/// Maximum number of values on a page that are looked up as document IDs. A query can have so many constants.
pub const STUDIO_LINKED_IDS_MAX: usize = 1_000;
/// Maximum time that a table spends counting the rows that match a condition, unless the user asks for the count.
pub const STUDIO_COUNT_TIME_MAX: Duration = Duration::from_millis(150);
/// Maximum length of the URL that opens after selected documents are deleted, in bytes.
pub const STUDIO_RETURN_PATH_BYTES_MAX: usize = 4_000;
/// Maximum number of query exports that a node builds or sends concurrently.
pub const STUDIO_EXPORTS_MAX: usize = 4;
/// Maximum number of concurrent query exports for one certificate on a node.
pub const STUDIO_EXPORTS_PER_CERTIFICATE_MAX: usize = 2;
/// Maximum size of a query export, in bytes.
pub const STUDIO_EXPORT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of rows in a query export.
pub const STUDIO_EXPORT_ROWS_MAX: usize = 100_000;
/// Maximum number of column types that are read from an import form. An import refuses so many.
pub const STUDIO_IMPORT_TYPES_MAX: usize = 10_000;
/// Maximum number of columns in a CSV export.
pub const STUDIO_EXPORT_COLUMNS_MAX: usize = 500;
/// Maximum number of collections that the query and index pages offer.
pub const STUDIO_SUGGESTED_NAMES_MAX: u32 = 200;
/// Maximum number of values of a document that are looked up as IDs.
pub const STUDIO_RELATED_IDS_MAX: usize = 100;
/// Maximum number of fields that are suggested for a collection.
pub const STUDIO_SUGGESTED_FIELDS_MAX: usize = 500;
/// Maximum number of documents that are sampled for field suggestions.
pub const STUDIO_SAMPLED_DOCUMENTS_MAX: u32 = 50;
/// Maximum total size of the documents that are parsed for field suggestions, in bytes.
pub const STUDIO_SAMPLED_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of documents in the sample of the Schema page.
pub const STUDIO_SCHEMA_DOCUMENTS_MAX: usize = 1_000;
/// Size at which the sample of the Schema page ends, in bytes.
pub const STUDIO_SCHEMA_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of values at which the sample of the Schema page ends.
pub const STUDIO_SCHEMA_VALUES_MAX: usize = 200_000;
/// Maximum number of fields on the Schema page.
pub const STUDIO_SCHEMA_FIELDS_MAX: usize = 200;
/// Maximum time that the index list page spends counting entries.
pub const STUDIO_INDEX_COUNT_TIME_MAX: Duration = Duration::from_millis(750);

/// Maximum number of attachments and imports that a node receives from browsers concurrently.
pub const STUDIO_UPLOADS_MAX: usize = 16;
/// Maximum number of concurrent uploads for one certificate on a node.
pub const STUDIO_UPLOADS_PER_CERTIFICATE_MAX: usize = 4;
/// Maximum number of fields in an upload form, including the file.
pub const STUDIO_UPLOAD_FIELDS_MAX: usize = 12;
/// Maximum number of bytes that are read from an upload before its file begins, or between two parts of the file.
pub const STUDIO_UPLOAD_BUFFER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Size of the messages in which an uploaded file is passed on, in bytes.
pub const STUDIO_UPLOAD_CHUNK_BYTES: usize = 256 * 1024;
/// How long the rest of a failed upload is read and discarded before the error page is sent.
pub const STUDIO_UPLOAD_DRAIN_TIME: Duration = Duration::from_secs(3);
