//! The page that asks for confirmation before a change, and shows the consequences.

use askama::Template;

use super::{outcome::FormError, visit::Frame};

/// A confirmation prompt, with the consequences of the change and the form to submit.
#[derive(Template)]
#[template(path = "confirm.html")]
pub(crate) struct Confirm {
    /// The data for the shared page layout.
    pub frame: Frame,
    /// The parent pages for the breadcrumb: path and name.
    pub above: Vec<(String, String)>,
    /// The question without a question mark.
    pub title: String,
    /// The consequences, one sentence each.
    pub consequences: Vec<String>,
    /// The error from the last attempt.
    pub error: Option<FormError>,
    /// The form's action URL.
    pub action: &'static str,
    /// The form fields.
    pub fields: Vec<(&'static str, String)>,
    /// The button label.
    pub button: String,
    /// Whether the button is styled as a warning.
    pub is_destructive: bool,
    /// Why the button is disabled; `None` if it is enabled.
    pub why_not: Option<String>,
    /// The target of the "Cancel" link.
    pub back: String,
}
