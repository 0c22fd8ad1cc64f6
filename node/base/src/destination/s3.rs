//! The names in an S3 target. They are narrower than S3 requires, so that they need no escaping in URLs and headers.

/// Maximum length of a prefix, and of an object name below it, in bytes. Together they fit into an S3 key.
const PATH_BYTES_MAX: usize = 500;
/// Maximum length of an access key ID, in bytes.
const KEY_ID_BYTES_MAX: usize = 128;
/// Maximum length of a region or a bucket name, in bytes.
const NAME_BYTES_MAX: usize = 63;

/// Validates the names of a target.
///
/// # Errors
/// Returns the field and what is wrong with it.
pub fn check(
    region: &str,
    bucket: &str,
    prefix: &str,
    access_key_id: &str,
) -> Result<(), (&'static str, &'static str)> {
    if !region.is_empty() && !is_word(region, NAME_BYTES_MAX, b"-_") {
        return Err((
            "region",
            "may contain only letters, digits, `-` and `_`, such as eu-central-1",
        ));
    }
    if !is_word(bucket, NAME_BYTES_MAX, b".-_") || bucket.starts_with('.') {
        return Err((
            "bucket",
            "must be a bucket name of at most 63 letters, digits, `.`, `-` and `_`",
        ));
    }
    if !prefix.is_empty() && !is_path(prefix) {
        return Err((
            "prefix",
            "must be names of letters, digits, `.`, `-` and `_`, separated by `/`",
        ));
    }
    if !is_word(access_key_id, KEY_ID_BYTES_MAX, b".-_:@+=") {
        return Err(("access_key_id", "must be an access key ID of at most 128 characters"));
    }
    Ok(())
}

/// Returns whether `text` is a relative path that cannot lead out of its folder.
#[must_use]
pub fn is_path(text: &str) -> bool {
    let is_segment = |it: &str| is_word(it, PATH_BYTES_MAX, b".-_") && !matches!(it, "." | "..");
    text.len() <= PATH_BYTES_MAX && text.split('/').all(is_segment)
}

fn is_word(text: &str, bytes_max: usize, punctuation: &[u8]) -> bool {
    (1..=bytes_max).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}
