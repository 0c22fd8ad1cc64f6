//! Confirmations for forms that are submitted twice to the same URL, the second time with `confirmed`.

use axum::response::Response;
use serde::Deserialize;

use crate::{answer, confirm::Confirm, visit::Frame};

/// The fields of a form that has no values of its own.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct EmptyForm {
    pub confirmed: bool,
    pub request_id: String,
}

/// The content of a confirmation page.
pub(crate) struct Prompt {
    /// The path and name of the page that showed the form.
    pub from: (&'static str, &'static str),
    /// The path that the form is submitted to.
    pub action: &'static str,
    /// The server operation that enables the button.
    pub operation: &'static str,
    pub title: String,
    pub consequences: Vec<&'static str>,
    pub button: &'static str,
    /// The values of the form. `confirmed` and a new `request_id` are added.
    pub fields: Vec<(&'static str, String)>,
}

impl Prompt {
    /// Renders the confirmation page.
    pub(crate) fn show(self, frame: Frame) -> Response {
        let Self { from: (path, name), action, operation, title, consequences, button, mut fields } =
            self;
        fields.extend([("confirmed", true.to_string()), ("request_id", frame.request_id())]);
        let back = format!("{path}{}", frame.db_query());
        answer::page(&Confirm {
            above: vec![(back.clone(), name.to_owned())],
            title,
            consequences: consequences.into_iter().map(str::to_owned).collect(),
            error: None,
            action,
            fields,
            button: button.to_owned(),
            is_destructive: false,
            why_not: frame.why_not(operation).map(str::to_owned),
            back,
            frame,
        })
    }
}
