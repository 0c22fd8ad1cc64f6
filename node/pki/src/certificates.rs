//! Parses, validates and issues certificates, and packages them for download.
//!
//! ```text
//! upload:    bytes -> from_upload -> parse -> check_registrable -> the registry
//! generate:  issue_client -> parse -> check_registrable -> the registry -> package (created only once)
//! request:   bytes -> SigningRequest -> issue_for_request -> … -> package without a key
//! export:    public certificates -> collection (PFX and PEM)
//! ```
//!
//! This module does not establish trust. A certificate is trusted because it is registered, no matter who issued it.
//! Registration refuses certificates that would fail in a TLS handshake or cause problems for the holder later: weak
//! keys, unsupported curves, CA certificates, usages that exclude clients, and unknown critical extensions.
//!
//! **Invariant:** apart from randomness, all functions are pure. They use no policy, registry or clock: the caller
//! passes `at` and all dates.
//!
//! **Invariant:** a caller is never identified by the names in its certificate. [`escape`] makes them safe to display.
//! The identity is the thumbprint of the whole DER.
//!
//! **Invariant:** this module stores no private key. [`Secret`] is zeroized when dropped and hidden in `Debug` output.

mod authority;
mod der;
mod display;
mod issue;
mod lineage;
mod package;
mod parse;
mod pem;
mod pfx;
mod pkcs12;
mod readme;
mod registrable;
mod request;
mod secret;
mod server;
mod upload;

use rookery_base::names::Timestamp;

pub use authority::{authorities, is_trusted};
pub use display::escape;
pub use issue::{
    IssueRequest, IssuedCertificate, issue_ca, issue_client, issue_for_request, issue_node,
};
pub use lineage::{KeyDigest, key_digest, same_issuer};
pub use package::{HolderKey, PackageContents, file_stem, package, password};
pub use parse::{ParsedCertificate, parse};
pub use pem::{certificate_pem, pem};
pub use pfx::{Protection, collection};
pub use registrable::{Usage, check_registrable};
pub use request::SigningRequest;
pub use secret::Secret;
pub use server::{ServerIdentity, covers_host, server_identity};
pub use upload::{Upload, from_upload, is_pkcs12};

use crate::limits;

/// Why a certificate, a request or a PKCS#12 file was refused. The fault is always in the submitted data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    /// The input is empty.
    #[error("the certificate is empty")]
    Empty,
    /// The input is too large.
    #[error("the certificate is too large: {bytes} bytes (maximum {bytes_max})")]
    TooLarge {
        /// Size of the input.
        bytes: usize,
        /// Largest accepted size.
        bytes_max: usize,
    },
    /// The input is not an X.509 certificate.
    #[error("this is not an X.509 certificate: {0}")]
    Malformed(&'static str),
    /// The certificate is not encoded in DER. A different encoding of the same certificate would have a different
    /// thumbprint.
    #[error("the certificate is not valid DER: it contains {0}; export it again")]
    NotCanonical(&'static str),
    /// The certificate is followed by trailing bytes.
    #[error("the certificate is followed by {0} extra bytes; provide only the certificate")]
    TrailingBytes(usize),
    /// The text contains no certificate.
    #[error(
        "no certificate was found; provide one in PEM (-----BEGIN CERTIFICATE-----) or DER format"
    )]
    NoCertificate,
    /// The text is encoded in UTF-16.
    #[error(
        "the file is encoded in UTF-16; save it as UTF-8, for example with `iconv -f utf-16 -t utf-8 FILE`"
    )]
    Utf16,
    /// The input is a PKCS#7 bundle.
    #[error(
        "this is a PKCS#7 file (.p7b); extract its certificates with `openssl pkcs7 -in FILE -print_certs`, adding \
         `-inform der` for a binary file"
    )]
    Pkcs7,
    /// The certificate has an issuer or subject unique ID, which the TLS library does not support.
    #[error(
        "the certificate has a unique ID field, which RFC 5280 forbids; have it issued again without this field"
    )]
    UniqueId,
    /// The text contains more certificates than are accepted.
    #[error("expected one certificate but found {0}; provide only the leaf certificate")]
    SeveralCertificates(usize),
    /// A node's certificate chain has more than [`limits::CERTIFICATE_CHAIN_MAX`] certificates.
    #[error(
        "the certificate chain is too long: {count} certificates (maximum {count_max}); omit the root CA or use a \
         shorter chain"
    )]
    ChainTooLong {
        /// Number of certificates in the chain.
        count: usize,
        /// Maximum number allowed.
        count_max: usize,
    },
    /// A node's certificate has no private key, or only an encrypted PEM key.
    #[error(
        "no usable private key was found; include the certificate's key, as unencrypted PEM or in a PKCS#12 file"
    )]
    NoPrivateKey,
    /// A node's PEM file contains more than one private key.
    #[error("more than one private key was found; include only the certificate's key")]
    SeveralPrivateKeys,
    /// No certificate in a node's PKCS#12 file matches its private key.
    #[error("no certificate in the PKCS#12 file matches its private key; export them together")]
    KeyMismatch,
    /// The upload contains more certificates than a registry entry can hold.
    #[error(
        "the file contains more than {0} certificates; use a separate file for each user or service"
    )]
    TooManyCertificates(usize),
    /// The upload contains the same certificate more than once.
    #[error("the file contains the same certificate twice; remove the duplicate")]
    Duplicate,
    /// The certificate chain is circular, so there is no leaf.
    #[error("the certificate chain is circular and has no leaf certificate")]
    Circle,
    /// The PKCS#12 file is damaged.
    #[error("the PKCS#12 file (.pfx, .p12) cannot be used: {0}; export it again")]
    Pkcs12(&'static str),
    /// The PKCS#12 file is encoded in BER, as NSS exports it. Only DER is supported.
    #[error(
        "the PKCS#12 file is BER-encoded, as exported by Firefox and NSS (pk12util), but only DER is supported. \
         Extract the certificate with `openssl pkcs12 -in FILE -nokeys -out certificate.pem` and use that file \
         instead"
    )]
    Pkcs12Ber,
    /// The PKCS#12 file uses an unsupported feature, such as an unknown cipher.
    #[error(
        "cannot read the PKCS#12 file: {0}; extract the certificate with `openssl pkcs12 -in FILE -nokeys -out \
         certificate.pem` and use that file instead"
    )]
    Pkcs12Unsupported(&'static str),
    /// The PKCS#12 file has no MAC, so its integrity cannot be checked.
    #[error(
        "the PKCS#12 file has no MAC, so its integrity cannot be verified; export it again with a MAC"
    )]
    Pkcs12WithoutMac,
    /// Key derivation for the PKCS#12 file would take too long.
    #[error(
        "the PKCS#12 file requires {rounds} key derivation iterations (maximum {rounds_max}); export it again \
         with a lower iteration count"
    )]
    Pkcs12Rounds {
        /// Number of key derivation rounds that the file requires.
        rounds: u64,
        /// Maximum number of rounds.
        rounds_max: u64,
    },
    /// The PKCS#12 file contains too many elements, such as bags.
    #[error(
        "the PKCS#12 file contains too many {0} (maximum {1}); export it again with only the certificates you need"
    )]
    Pkcs12TooMany(&'static str, usize),
    /// The PKCS#12 file needs a password, and none was given.
    #[error("the PKCS#12 file is password-protected; provide its password")]
    PasswordRequired,
    /// The password is wrong, or the PKCS#12 file is damaged.
    #[error("the password is incorrect, or the PKCS#12 file is damaged")]
    WrongPassword,
    /// The input contains no certificate request.
    #[error(
        "no certificate request was found; provide a PKCS#10 request in PEM (-----BEGIN CERTIFICATE REQUEST-----) \
         or DER format"
    )]
    NoRequest,
    /// The certificate request is malformed.
    #[error("the certificate request is malformed: {0}")]
    Request(&'static str),
    /// The certificate request is not signed by its own key, so it does not prove possession of that key.
    #[error("the signature of the certificate request does not match its public key")]
    RequestSignature,
    /// The certificate request is signed with an unsupported algorithm.
    #[error(
        "the certificate request uses an unsupported signature algorithm; sign it with SHA-256 and the default \
         scheme for its key type"
    )]
    RequestAlgorithm,
    /// The input is a private key instead of a certificate or a request.
    #[error(
        "this is a private key; keep it secret and provide the certificate or certificate request instead"
    )]
    PrivateKey,
    /// The certificate is not X.509 version 3.
    #[error(
        "the certificate is X.509 version {0}, but TLS requires version 3; issue it with an extension, for example with \
         `openssl x509 -req -extfile <(echo extendedKeyUsage=clientAuth,serverAuth)`"
    )]
    Version(u32),
    /// The nodes' TLS configuration does not support this key type.
    #[error(
        "{0} keys are not supported; use ECDSA P-256 or P-384, Ed25519, or RSA with at least 2048 bits"
    )]
    UnsupportedKey(String),
    /// The key is too weak.
    #[error(
        "the key is too weak: {0}; use ECDSA P-256, Ed25519, or RSA with at least 2048 bits and exponent 65537"
    )]
    WeakKey(String),
    /// The public key is malformed.
    #[error("the public key is malformed: {0}")]
    MalformedKey(&'static str),
    /// The certificate has expired.
    #[error("the certificate expired at {}; create a new one", moment(*.0))]
    Expired(Timestamp),
    /// The certificate's validity ends before it begins.
    #[error("the certificate expires before it becomes valid")]
    Dates,
    /// The certificate is a CA certificate.
    #[error(
        "this is a CA certificate (basicConstraints CA:TRUE); register the leaf certificate instead. For a \
         self-signed certificate, add `-addext basicConstraints=critical,CA:FALSE` to `openssl req`"
    )]
    Authority,
    /// The key usage lacks digitalSignature.
    #[error("the certificate's key usage lacks digitalSignature, which TLS requires")]
    KeyUsage,
    /// The extended key usage lacks the required purpose.
    #[error("the certificate's extended key usage lacks {0}; add it, or omit the extension")]
    ExtendedKeyUsage(&'static str),
    /// The certificate has an unknown critical extension.
    #[error("the certificate has an unsupported critical extension: {0}")]
    CriticalExtension(String),
    /// An extension is malformed or appears twice.
    #[error("certificate extension {0} is malformed or duplicated")]
    Extension(String),
    /// The certificate claims to be self-signed, but its own key did not sign it.
    #[error(
        "the certificate is self-signed, but its signature is invalid; the file may be damaged"
    )]
    SelfSignature,
    /// The TLS library rejects the certificate for another reason.
    #[error("the certificate cannot be used for TLS: {0}")]
    Tls(String),
}

/// Why a certificate could not be issued or packaged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The requested names or dates cannot be used in a certificate.
    #[error("cannot issue a certificate: {0}")]
    Request(String),
    /// The issuer's certificate or key is unusable, or the two do not match.
    #[error("the signing certificate or key cannot be used: {0}")]
    Issuer(String),
    /// Signing or encoding failed.
    #[error("could not issue the certificate")]
    Issue(#[source] rcgen::Error),
    /// The operating system returned no random bytes.
    #[error("could not generate random bytes")]
    Random(#[source] getrandom::Error),
    /// The address is not `host:port`.
    #[error("invalid address {0:?}: expected host:port")]
    Address(String),
    /// The PFX could not be created.
    #[error("could not create the PFX file: {0}")]
    Pfx(#[source] p12_keystore::error::Error),
    /// The archive could not be created.
    #[error("could not create the archive")]
    Archive(#[source] zip::result::ZipError),
    /// The archive could not be written.
    #[error("could not write the archive")]
    Write(#[from] std::io::Error),
    /// The context file could not be written.
    #[error("could not write context.toml")]
    Context(#[source] toml::ser::Error),
}

/// Formats a timestamp in UTC for display.
fn moment(at: Timestamp) -> String {
    jiff::Timestamp::from_millisecond(at.0)
        .map_or_else(|_| format!("{at} ms after 1970"), |at| at.to_string())
}

fn bounded(bytes: &[u8], bytes_max: usize) -> Result<(), InputError> {
    match bytes.len() {
        0 => Err(InputError::Empty),
        n if n > bytes_max => Err(InputError::TooLarge { bytes: n, bytes_max }),
        _ => Ok(()),
    }
}

fn bounded_certificate(der: &[u8]) -> Result<(), InputError> {
    bounded(der, limits::CERTIFICATE_BYTES_MAX)
}

#[cfg(test)]
mod package_tests;
#[cfg(test)]
mod request_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod upload_tests;
