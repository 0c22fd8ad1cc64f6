//! Form field errors, labelled to match the form.

use axum::http::StatusCode;
use rookery_proto::security::v1::Grant;
use tonic::{Code, Status};

use super::fields::Fields;
use crate::{answer, outcome};

/// A form field error.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FieldError {
    /// The form field ID; empty if the error is not specific to a field.
    pub id: &'static str,
    /// The form field label.
    pub label: String,
    /// The error message.
    pub why: String,
    /// Whether the result is unknown: the change may have been made.
    pub unknown: bool,
}

/// Maps API fields to form field IDs and labels.
const FIELDS: [(&str, &str, &str); 12] = [
    ("name", "name", "Name"),
    ("clearance", "clearance", "Security clearance"),
    ("grants", "grants", "Database access"),
    ("note", "note", "Note"),
    ("owner", "owner", "Owner"),
    ("lifetime_seconds", "days", "Valid for (days)"),
    ("not_after_unix_ms", "days", "Valid for (days)"),
    ("password", "password", "Password"),
    ("csr", "csr", "Certificate signing request"),
    ("pfx_compat", "compat", "Compatible with old Windows versions"),
    ("certificate", "file", "File"),
    ("certificates", "file", "File"),
];

/// The flags that the errors of a server certificate replacement name, and the check boxes of its form.
const FLAGS: [(&str, &str); 2] = [
    ("pass --force", "select “Skip the host name check”"),
    ("pass --confirm-untrusted", "select “Accept an issuer that clients do not trust”"),
];

impl FieldError {
    /// Creates an error for one field.
    pub(crate) fn at(id: &'static str, why: impl Into<String>) -> Self {
        let label = FIELDS.iter().find(|it| it.1 == id).map_or("", |it| it.2);
        Self { id, label: label.to_owned(), why: why.into(), unknown: false }
    }

    /// Creates an error from a gRPC status.
    pub(crate) fn of(status: &Status, fields: &Fields) -> Self {
        // The gRPC message is meant for API clients and mentions fields that the page does not show.
        let (path, why) = if status.code() == Code::DeadlineExceeded {
            (String::new(), "The cluster did not respond in time.".to_owned())
        } else {
            answer::field(status)
        };
        let unknown = outcome::is_unknown(status);
        Self { unknown, ..Self::named(&path, &why, &fields.grants()) }
    }

    /// Creates an error from a failed file upload. `nodes` holds each file's target node, or an empty name if the file
    /// is for all nodes.
    pub(crate) fn of_files(status: &Status, nodes: &[String]) -> Self {
        let mut error = Self::of(status, &Fields::default());
        for (flag, label) in FLAGS {
            error.why = error.why.replace(flag, label);
        }
        let (path, _) = answer::field(status);
        let node = place(&path, "certificates").and_then(|place| nodes.get(place));
        match node.filter(|node| !node.is_empty()) {
            Some(node) => Self { label: format!("{} for {node}", error.label), ..error },
            None => error,
        }
    }

    /// Marks the error as coming from a read-only call, which cannot have changed anything.
    pub(crate) fn unsent(self) -> Self {
        Self { unknown: false, ..self }
    }

    /// Creates an error for the form field that corresponds to an API field path.
    fn named(path: &str, why: &str, grants: &[Grant]) -> Self {
        let name = path.split(['[', '.']).next().unwrap_or_default();
        let Some((_, id, label)) = FIELDS.iter().find(|it| it.0 == name) else {
            return Self { label: path.to_owned(), why: why.to_owned(), ..Self::default() };
        };
        let grant = place(path, "grants").and_then(|place| grants.get(place));
        let label = match grant {
            Some(grant) => format!("{label}, {}", grant.database),
            None => (*label).to_owned(),
        };
        Self { id, label, why: why.to_owned(), unknown: false }
    }
}

/// Extracts the list index from a field path, e.g. 2 from `grants[2].access`.
fn place(path: &str, list: &str) -> Option<usize> {
    let (place, _) = path.strip_prefix(list)?.strip_prefix('[')?.split_once(']')?;
    place.parse().ok()
}

/// Returns the HTTP status for the error page.
pub(super) fn code(status: &Status) -> StatusCode {
    answer::as_http(status.code()).0
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt as _};

    use super::*;

    #[test]
    fn unknown_outcome_is_not_reported_as_unchanged() {
        for (status, unknown) in [
            (Status::deadline_exceeded("late"), true),
            (Status::unavailable("gone"), true),
            (Status::invalid_argument("name: bad"), false),
            (Status::permission_denied("no"), false),
        ] {
            assert_eq!(FieldError::of(&status, &Fields::default()).unknown, unknown, "{status}");
            assert!(!FieldError::of(&status, &Fields::default()).unsent().unknown);
        }
    }

    #[test]
    fn rejected_file_is_labelled_with_its_node() {
        let nodes = [String::new(), "n2".to_owned()];
        for (path, label) in [
            ("certificates[0].content", "File"),
            ("certificates[1].content", "File for n2"),
            ("certificates[2].content", "File"),
            ("certificates", "File"),
        ] {
            let details = ErrorDetails::with_bad_request_violation(path, "no key");
            let status = Status::with_error_details(Code::InvalidArgument, "no key", details);
            let error = FieldError::of_files(&status, &nodes);
            assert_eq!((error.id, error.label.as_str()), ("file", label));
        }
    }

    #[test]
    fn flags_become_the_labels_of_check_boxes() {
        let status = Status::failed_precondition("Use other certificates, or pass --force.");
        let why = FieldError::of_files(&status, &[]).why;
        assert_eq!(why, "Use other certificates, or select “Skip the host name check”.");
    }

    #[test]
    fn api_fields_map_to_form_labels() {
        let grant = |database: &str| Grant { database: database.to_owned(), access: 1 };
        let grants = [grant("sales"), grant("stock")];
        for (path, why, id, label, said) in [
            ("name", "must not be empty.", "name", "Name", "must not be empty."),
            ("lifetime_seconds", "must be", "days", "Valid for (days)", "must be"),
            ("grants[1].database", "no", "grants", "Database access, stock", "no"),
            ("grants[7].database", "no", "grants", "Database access", "no"),
            ("grants", "too many.", "grants", "Database access", "too many."),
            ("secondaries[2]", "no", "", "secondaries[2]", "no"),
            ("certificates[0]", "no key.", "file", "File", "no key."),
            ("", "This is not allowed.", "", "", "This is not allowed."),
        ] {
            let expected =
                FieldError { id, label: label.to_owned(), why: said.to_owned(), unknown: false };
            assert_eq!(FieldError::named(path, why, &grants), expected);
        }
    }
}
