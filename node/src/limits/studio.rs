//! Limits on Studio pages and forms.

use std::time::Duration;

/// Maximum number of large forms that are read concurrently.
pub const STUDIO_LARGE_FORMS_MAX: usize = 4;
/// How long a large form waits for its turn to be read.
pub const STUDIO_FORM_WAIT: Duration = Duration::from_secs(5);
/// Maximum size of a form, in bytes. Sufficient for a form-encoded document of the maximum size.
pub const STUDIO_FORM_BYTES_MAX: usize = 20 * 1024 * 1024;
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
