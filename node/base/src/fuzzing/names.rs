//! Fuzzes the parsers of names, thumbprints, request IDs and addresses.

use crate::{
    config, limits,
    names::{
        CertificateName, CollectionName, DatabaseName, DocumentId, NodeName, RequestId, Thumbprint,
        ThumbprintPrefix,
    },
};

/// Checks that an error is short and safe to log, whatever the refused text contains.
pub fn check_refusal(error: &impl std::fmt::Display) {
    let text = error.to_string();
    assert!(text.len() < 500 && !text.chars().any(char::is_control), "a refusal: {text:?}");
}

/// Checks that an accepted name is printable, has a bounded length, and is unchanged when it is parsed again.
pub fn names(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let plain = |name: &str, bytes_max: usize| {
        assert_eq!(name, text, "a name was changed");
        assert!(name.len() <= bytes_max && !name.chars().any(char::is_control), "{name:?}");
    };
    match DatabaseName::parse(text) {
        Ok(name) => {
            plain(name.as_str(), limits::DATABASE_NAME_BYTES_MAX);
            assert!(name.key().is_ascii() && *name.key() == text.to_ascii_lowercase());
            assert_eq!(DatabaseName::parse(name.key()).unwrap(), name, "one key, two databases");
            assert!(!["/", "\\", "..", ":", " "].iter().any(|part| name.as_str() == *part));
            assert!(!text.contains(['/', '\\', ':', '\0']), "a name that is a path");
        }
        Err(error) => check_refusal(&error),
    }
    match NodeName::parse(text) {
        Ok(name) => {
            plain(name.as_str(), 63);
            assert!(text.is_ascii());
        }
        Err(error) => check_refusal(&error),
    }
    match DocumentId::parse(text) {
        Ok(id) => plain(id.as_str(), limits::DOCUMENT_ID_BYTES_MAX),
        Err(error) => check_refusal(&error),
    }
    match CollectionName::parse(text) {
        Ok(name) => plain(name.as_str(), limits::COLLECTION_BYTES_MAX),
        Err(error) => check_refusal(&error),
    }
    match CertificateName::parse(text) {
        Ok(name) => plain(name.as_str(), 4 * limits::CERTIFICATE_NAME_CHARS_MAX),
        Err(error) => check_refusal(&error),
    }
    match text.parse::<Thumbprint>() {
        Ok(thumbprint) => {
            assert_eq!(thumbprint.to_string().parse(), Ok(thumbprint));
            let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
            assert_eq!(digits.to_ascii_lowercase(), thumbprint.to_string(), "another thumbprint");
        }
        Err(error) => check_refusal(&error),
    }
    match text.parse::<ThumbprintPrefix>() {
        Ok(prefix) => {
            let (first, last) = prefix.bounds();
            assert!(first <= last && prefix.begins(&first) && prefix.begins(&last));
            assert!(first.to_string().starts_with(prefix.as_str()));
            assert!(last.to_string().starts_with(prefix.as_str()));
        }
        Err(error) => check_refusal(&error),
    }
    if let Err(error) = text.parse::<RequestId>() {
        check_refusal(&error);
    }
    match config::host_and_port(text) {
        Ok((host, port)) => {
            let spelled = [format!("{host}:{port}"), format!("[{host}]:{port}")];
            assert!(
                port > 0 && spelled.iter().any(|it| it == text),
                "two spellings of {host}:{port}"
            );
        }
        Err(why) => assert!(why.len() < 8 * text.len() + 100, "{why}"),
    }
    DatabaseName::parse(text).is_ok() || text.parse::<Thumbprint>().is_ok()
}

pub fn name_seeds() -> Vec<Vec<u8>> {
    let digits = "0123456789abcdef".repeat(4);
    let with_colons = "AB:".repeat(31) + "AB";
    [
        "Sales",
        "con",
        "a.b-c_d",
        "n1.example:7443",
        "[::1]:1",
        "ſales",
        "a\u{202e}b",
        "é/..",
        &digits,
        &with_colons,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
