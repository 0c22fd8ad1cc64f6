//! Streamed downloads of untrusted content.

use axum::{
    body::Body,
    http::header,
    response::{IntoResponse as _, Response},
};
use futures::Stream;
use tonic::Status;

use super::words;

/// Returns a response that the browser saves as a file. If the stream fails, so does the download.
///
/// The media type is always opaque. A stored page or script would otherwise run with the user's permissions.
pub(crate) fn stream(
    name: &str,
    chunks: impl Stream<Item = Result<Vec<u8>, Status>> + Send + 'static,
) -> Response {
    let name = words::percent_encode(&file_name(name));
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}")), // RFC 6266
    ];
    (headers, Body::from_stream(chunks)).into_response()
}

/// Returns the error for a stream that ended before its last message.
pub(crate) fn incomplete() -> Status {
    Status::unavailable("The transfer ended before it was complete.")
}

/// Removes everything from a name that could form a path, hide the file or disguise its extension.
fn file_name(name: &str) -> String {
    let name = name.replace(|c: char| !c.is_alphanumeric() && !" .-+,()".contains(c), "_");
    match name.trim_matches(['.', ' ']) {
        "" => "file".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_harmless() {
        for (name, expected) in [
            ("Åbo (2).pdf", "Åbo (2).pdf"),
            ("../..\\x", "_.._x"),
            ("a\u{202e}fdp.exe", "a_fdp.exe"),
            ("a\";\r\nb", "a____b"),
            (".profile", "profile"),
            ("..", "file"),
        ] {
            assert_eq!(file_name(name), expected);
        }
    }
}
