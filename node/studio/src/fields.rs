//! The text fields of a long form, which a page shows again after an error (`inputs.html`).

use std::{collections::BTreeMap, str::FromStr};

use serde::Deserialize;
use tonic::Status;

/// Form fields or URL parameters. Remove secrets from a form before you create this from it.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Fields(pub BTreeMap<String, String>);

impl Fields {
    /// Returns a field without surrounding whitespace; empty if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// Returns a copy of a field.
    pub(crate) fn text(&self, name: &str) -> String {
        self.get(name).to_owned()
    }

    /// Returns whether a field has this value.
    pub(crate) fn has(&self, name: &str, value: &str) -> bool {
        self.get(name) == value
    }

    /// Returns whether a checkbox is checked.
    pub(crate) fn is_checked(&self, name: &str) -> bool {
        self.has(name, "true")
    }

    /// Parses a number. An empty field is 0.
    pub(crate) fn number<T: FromStr + Default>(&self, name: &str) -> Result<T, Status> {
        let invalid =
            |_| Status::invalid_argument(format!("The field “{name}” is not a valid number."));
        match self.get(name) {
            "" => Ok(T::default()),
            text => text.parse::<T>().map_err(invalid),
        }
    }

    /// Sets a field.
    pub(crate) fn set(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.to_owned(), value.to_string());
    }

    /// Returns whether the form creates an object. Otherwise it has the revision of the object that it replaces.
    pub(crate) fn is_new(&self) -> bool {
        self.get("revision").is_empty()
    }
}
