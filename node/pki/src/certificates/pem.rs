//! Writes PEM (RFC 7468) sections, and finds sections in PEM text without copying them.

use base64::{
    Engine as _,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::STANDARD},
};
use zeroize::Zeroizing;

use crate::certificates::{InputError, Secret, der};

/// Accepts base64 with and without padding, because some programs omit it.
const TOLERANT: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Encodes one PEM section, with 64-character lines.
#[must_use]
pub fn pem(label: &str, der: &[u8]) -> Secret {
    // Reserve the full capacity up front. A reallocation would leave a copy of a key in memory.
    let mut body = Zeroizing::new(String::with_capacity(der.len() / 3 * 4 + 8));
    STANDARD.encode_string(der, &mut body);
    let mut text = String::with_capacity(body.len() + body.len() / 64 + 2 * label.len() + 48);
    text.push_str("-----BEGIN ");
    text.push_str(label);
    text.push_str("-----\n");
    for line in body.as_bytes().chunks(64) {
        text.extend(line.iter().map(|byte| char::from(*byte)));
        text.push('\n');
    }
    text.push_str("-----END ");
    text.push_str(label);
    text.push_str("-----\n");
    Secret::new(text)
}

/// Encodes a certificate as PEM.
#[must_use]
pub fn certificate_pem(der: &[u8]) -> String {
    pem("CERTIFICATE", der).expose().to_owned()
}

/// A section of PEM text.
pub(super) struct Section<'a> {
    /// The label between `-----BEGIN ` and the dashes.
    pub label: &'a [u8],
    /// The text between the BEGIN and END lines; `None` if the END line is missing.
    body: Option<&'a [u8]>,
}

impl Section<'_> {
    /// Decodes the section. Returns `None` if it is damaged.
    pub(super) fn decode(&self) -> Option<Vec<u8>> {
        let body = self.body?;
        // Preallocated and zeroized, because the section may be a private key.
        let mut text = Zeroizing::new(Vec::with_capacity(body.len()));
        text.extend(body.iter().filter(|byte| !byte.is_ascii_whitespace()));
        TOLERANT.decode(&*text).ok()
    }

    /// Returns the certificate in this section, or `None` if its label is not one that OpenSSL reads as a certificate.
    pub(super) fn certificate(&self) -> Option<Result<Vec<u8>, InputError>> {
        let decoded = || self.decode().ok_or(InputError::Malformed("the PEM encoding is invalid"));
        match self.label {
            b"CERTIFICATE" | b"X509 CERTIFICATE" => Some(decoded()),
            // OpenSSL's trust settings follow the certificate.
            b"TRUSTED CERTIFICATE" => Some(decoded().and_then(|mut bytes| {
                let settings = der::split_value(&bytes)?.2.len();
                bytes.truncate(bytes.len() - settings);
                Ok(bytes)
            })),
            _ => None,
        }
    }
}

/// Returns the PEM sections in `text`, in order. Nothing is decoded or copied, so no copy of a private key is made.
pub(super) fn sections(text: &[u8]) -> impl Iterator<Item = Section<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            let (line, behind) = line(rest)?;
            rest = behind;
            let Some(label) = marked(line, b"-----BEGIN ") else { continue };
            let body = body(rest, label);
            rest = body.map_or(&[][..], |body| rest.get(body.len()..).unwrap_or_default());
            return Some(Section { label, body });
        }
    })
}

/// Returns why `text` contains no certificate.
pub(super) fn no_certificate(text: &[u8]) -> InputError {
    if matches!(text, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'-', 0, ..] | [0, b'-', ..]) {
        InputError::Utf16
    } else if sections(text).any(|section| matches!(section.label, b"PKCS7" | b"CMS")) {
        InputError::Pkcs7
    } else {
        InputError::NoCertificate
    }
}

/// Returns the text before the END line of a section.
fn body<'a>(text: &'a [u8], label: &[u8]) -> Option<&'a [u8]> {
    let mut rest = text;
    while let Some((line, behind)) = line(rest) {
        if marked(line, b"-----END ") == Some(label) {
            return text.get(..text.len() - rest.len());
        }
        rest = behind;
    }
    None
}

/// Returns the first line, trimmed, and the text that follows it.
fn line(text: &[u8]) -> Option<(&[u8], &[u8])> {
    if text.is_empty() {
        return None;
    }
    let end = text.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(text.len());
    let (line, behind) = text.split_at_checked(end)?;
    // Windows programs begin a file with a byte order mark. After files were joined, it can precede any section.
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    Some((line.trim_ascii(), behind.get(1..).unwrap_or_default()))
}

fn marked<'a>(line: &'a [u8], mark: &[u8]) -> Option<&'a [u8]> {
    line.strip_prefix(mark)?.strip_suffix(b"-----")
}
