//! Extracts certificates from an upload in DER, PEM or PKCS#12. Private keys are dropped.

use std::collections::BTreeSet;

use crate::{
    certificates::{InputError, bounded, parse, parse::x509, pem, pkcs12},
    limits,
};

/// Contents of an upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upload {
    /// The holder's certificates in DER, at least one, in upload order. The first one is the primary certificate.
    pub certificates: Vec<Vec<u8>>,
    /// Number of skipped issuer certificates. They issued other certificates in the upload, and do not identify the
    /// holder.
    pub authorities_skipped: usize,
    /// Whether the upload also contained a private key, which was neither decrypted nor copied. The caller must zeroize
    /// the upload itself.
    pub private_key_dropped: bool,
}

impl Upload {
    /// Returns the certificate if there is exactly one.
    ///
    /// # Errors
    /// [`InputError::SeveralCertificates`] if there is more than one, or [`InputError::NoCertificate`] if the list is
    /// empty.
    pub fn single(mut self) -> Result<Vec<u8>, InputError> {
        match (self.certificates.pop(), self.certificates.len()) {
            (Some(der), 0) => Ok(der),
            (Some(_), others) => Err(InputError::SeveralCertificates(others + 1)),
            (None, _) => Err(InputError::NoCertificate),
        }
    }
}

/// Extracts the holder's certificates from DER, PEM or PKCS#12. All certificates must be well-formed. Certificates that
/// issued others are skipped, so that only the leaf of a chain remains. A single CA certificate is not skipped.
///
/// Reading PKCS#12 can take up to a second of CPU time, so do not call this in an asynchronous task. `bytes` may
/// contain a private key: the caller must zeroize them.
///
/// # Errors
/// Fails if the upload contains no certificate, too many, or a duplicate; if the password is missing or wrong; if a
/// limit is exceeded; or if [`parse`] rejects a certificate.
pub fn from_upload(bytes: &[u8], password: Option<&str>) -> Result<Upload, InputError> {
    bounded(bytes, limits::UPLOAD_BYTES_MAX)?;
    let (found, private_key_dropped) = read(bytes, password)?;
    let total = found.len();
    let certificates = holders(found)?;
    let authorities_skipped = total - certificates.len();
    Ok(Upload { certificates, authorities_skipped, private_key_dropped })
}

/// The certificates in an upload, and whether it also contained a private key.
type UploadContents = (Vec<Vec<u8>>, bool);

/// Returns all certificates in DER, PEM or PKCS#12, including issuers.
pub(super) fn read(bytes: &[u8], password: Option<&str>) -> Result<UploadContents, InputError> {
    if bytes.first() == Some(&0x30) { from_der(bytes, password) } else { from_pem(bytes) }
}

fn from_der(bytes: &[u8], password: Option<&str>) -> Result<UploadContents, InputError> {
    if is_pkcs12(bytes) {
        let contents = pkcs12::read(bytes, password)?;
        return match contents.certificates.is_empty() {
            true if contents.private_key => Err(InputError::PrivateKey),
            true => Err(InputError::NoCertificate),
            false => Ok((contents.certificates, contents.private_key)),
        };
    }
    if is_pkcs7(bytes) {
        return Err(InputError::Pkcs7);
    }
    match parse(bytes) {
        Ok(parsed) => Ok((vec![parsed.der], false)),
        Err(InputError::Malformed(_)) if is_private_key(bytes) => Err(InputError::PrivateKey),
        Err(refused) => Err(refused),
    }
}

fn from_pem(bytes: &[u8]) -> Result<UploadContents, InputError> {
    let mut certificates = Vec::new();
    let mut private_key = false;
    for section in pem::sections(bytes) {
        if section.label.ends_with(b"PRIVATE KEY") {
            private_key = true;
        } else if let Some(certificate) = section.certificate() {
            if certificates.len() == limits::UPLOAD_CERTIFICATES_MAX {
                return Err(InputError::TooManyCertificates(limits::UPLOAD_CERTIFICATES_MAX));
            }
            let certificate = certificate?;
            // Windows gives PKCS#7 files the label of a certificate.
            if is_pkcs7(&certificate) {
                return Err(InputError::Pkcs7);
            }
            certificates.push(certificate);
        }
    }
    match certificates.is_empty() {
        true if private_key => Err(InputError::PrivateKey),
        true => Err(pem::no_certificate(bytes)),
        false => Ok((certificates, private_key)),
    }
}

/// Returns the certificates that did not issue any other certificate in `all`. Issuers are matched by name. Signatures
/// are not checked, because trust comes only from registration. A self-issued certificate does not count as an issuer,
/// so other certificates with the same name are kept.
fn holders(all: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, InputError> {
    let mut known = BTreeSet::new();
    let mut issuers = BTreeSet::new();
    let mut subjects = Vec::with_capacity(all.len());
    for der in &all {
        let certificate = x509(der)?;
        if !known.insert(der.as_slice()) {
            return Err(InputError::Duplicate);
        }
        let (subject, issuer) = (certificate.subject().as_raw(), certificate.issuer().as_raw());
        if subject != issuer {
            issuers.insert(issuer.to_vec());
        }
        subjects.push(subject.to_vec());
    }
    let holders = subjects.iter().map(|subject| !issuers.contains(subject)).collect::<Vec<_>>();
    let holders: Vec<_> =
        all.into_iter().zip(holders).filter_map(|(der, holds)| holds.then_some(der)).collect();
    if holders.is_empty() { Err(InputError::Circle) } else { Ok(holders) }
}

/// Returns whether `bytes` begin like a PKCS#12 file (RFC 7292, section 4): `SEQUENCE { INTEGER 3, SEQUENCE …`. Reading
/// such a file takes up to a second; other uploads take microseconds.
#[must_use]
pub fn is_pkcs12(bytes: &[u8]) -> bool {
    content(bytes).is_some_and(|content| content.starts_with(&[0x02, 0x01, 0x03, 0x30]))
}

/// Returns whether `bytes` begin like a PKCS#7 file (RFC 2315): `SEQUENCE { OID signedData, …`.
fn is_pkcs7(bytes: &[u8]) -> bool {
    const SIGNED_DATA: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07, 0x02];
    content(bytes).is_some_and(|content| content.starts_with(SIGNED_DATA))
}

/// Returns whether `bytes` begin like a private key in PKCS#8 (RFC 5958), PKCS#1 or SEC1:
/// `SEQUENCE { INTEGER 0 or 1, …`.
pub(super) fn is_private_key(bytes: &[u8]) -> bool {
    let content = content(bytes);
    content.is_some_and(|content| matches!(content, [0x02, 0x01, 0x00 | 0x01, ..]))
}

/// Returns the bytes after the tag and the length of the outer value. Accepts BER.
fn content(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.get(1..)?.split_first()?;
    let skipped = if *length < 0x80 { 0 } else { usize::from(*length & 0x7f) };
    rest.get(skipped..)
}
