//! This node's certificate and key: loaded with strict file checks, and replaced without a restart.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use rookery_base::{
    names::{Thumbprint, Timestamp},
    os::secret_file,
};
use rustls::{
    CertificateError, SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use zeroize::{Zeroize as _, Zeroizing};

use crate::limits;

/// A certificate or key that cannot serve as this node's identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read, or other users can access the key.
    #[error("{path} {why}; {}", why.advice())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: secret_file::Error,
    },
    /// The file has the wrong content.
    #[error("{path} {why}")]
    Content {
        /// The file.
        path: PathBuf,
        /// What is wrong. The error message prints this text directly after the path.
        why: &'static str,
    },
    /// A file or command does not provide a usable certificate and key.
    #[error("{from}: {why}")]
    Unfit {
        /// The file or command.
        from: String,
        /// What is wrong.
        why: String,
    },
    /// The certificate or key cannot be used for TLS, or they do not match.
    #[error("the certificate or its key cannot be used: {0}")]
    Unusable(#[source] rustls::Error),
    /// The chain is too long, or the certificate is too large.
    #[error("the certificate or its key cannot be used: {0}")]
    OverLimit(String),
}

/// A certificate chain and the key of its first certificate.
#[derive(Clone)]
pub struct TlsIdentity {
    key: Arc<Zeroizing<Vec<u8>>>,
    thumbprint: Thumbprint,
    not_after: Timestamp,
    certified: Arc<CertifiedKey>,
}

impl TlsIdentity {
    /// Creates an identity from a chain (leaf first) and a private key in DER (PKCS#8, SEC1 or PKCS#1).
    ///
    /// # Errors
    /// Fails if the chain is empty or too long, the certificate is malformed or too large, the key type is not
    /// supported, or the key belongs to a different certificate.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: Zeroizing<Vec<u8>>,
    ) -> Result<Self, IdentityError> {
        let unusable = IdentityError::Unusable;
        if chain.len() > limits::CERTIFICATE_CHAIN_MAX {
            return Err(IdentityError::OverLimit(format!(
                "the chain is too long (maximum {} certificates)",
                limits::CERTIFICATE_CHAIN_MAX
            )));
        }
        let leaf = chain.first().ok_or(unusable(rustls::Error::NoCertificatesPresented))?;
        if leaf.len() > limits::CERTIFICATE_BYTES_MAX {
            return Err(IdentityError::OverLimit(format!(
                "the certificate is too large (maximum {} bytes)",
                limits::CERTIFICATE_BYTES_MAX
            )));
        }
        let thumbprint = Thumbprint::of(leaf);
        let (_, x509) = x509_parser::parse_x509_certificate(leaf)
            .map_err(|_| unusable(CertificateError::BadEncoding.into()))?;
        let not_after = Timestamp(x509.validity().not_after.timestamp().saturating_mul(1_000));
        let signing = {
            let der = PrivateKeyDer::try_from(key.as_slice())
                .map_err(|why| unusable(rustls::Error::General(why.into())))?;
            rustls::crypto::aws_lc_rs::sign::any_supported_type(&der).map_err(unusable)?
        };
        let certified = CertifiedKey::new(chain, signing);
        certified.keys_match().map_err(unusable)?;
        Ok(Self { key: Arc::new(key), thumbprint, not_after, certified: Arc::new(certified) })
    }

    /// Loads the certificate and the key from PEM files. The key must be in a [`secret_file`].
    ///
    /// # Errors
    /// Fails if a file cannot be read, the key file is not private, or the content is refused
    /// ([`TlsIdentity::new`]).
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, IdentityError> {
        let pem = read_bounded(certificate, Access::Public)?;
        let chain = CertificateDer::pem_slice_iter(without_bom(&pem))
            .take(limits::CERTIFICATE_CHAIN_MAX + 1)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| content(certificate, "is not in PEM format"))?;
        if chain.is_empty() {
            return Err(content(certificate, "contains no certificate"));
        }
        Self::new(chain, read_key(key)?)
    }

    /// Returns the SHA-256 of the certificate.
    #[must_use]
    pub fn thumbprint(&self) -> Thumbprint {
        self.thumbprint
    }

    /// Returns the last moment at which the certificate is valid.
    #[must_use]
    pub fn not_after(&self) -> Timestamp {
        self.not_after
    }

    /// Returns the certificate in DER.
    #[must_use]
    pub fn certificate_der(&self) -> &CertificateDer<'static> {
        &self.certified.cert[0] // `new` refuses an empty chain.
    }

    /// Returns the chain in DER, leaf first.
    #[must_use]
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }

    pub(super) fn signing_key(&self) -> &dyn rustls::sign::SigningKey {
        &*self.certified.key
    }

    /// Returns the private key in DER. Only for callers that sign with it outside of TLS, or that seal it.
    #[must_use]
    pub fn expose_key_der(&self) -> &[u8] {
        &self.key
    }
}

impl fmt::Debug for TlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsIdentity({})", self.thumbprint.short())
    }
}

/// The identities for new handshakes: the current one, and the previous or next ones that some peers expect. Replacing
/// them does not affect open connections.
///
/// During a replacement, a peer may not know the current certificate yet. When it connects, it requests the certificate
/// that it knows, with [`expected_name`] as the server name. When this node connects to such a peer, each attempt
/// presents a different identity.
pub struct CurrentIdentity {
    current: ArcSwap<TlsIdentity>,
    others: ArcSwap<Vec<Arc<TlsIdentity>>>,
}

/// Suffix of the SNI names that peers use to request a specific certificate.
const EXPECTED_SUFFIX: &str = ".certificate.invalid";

/// Returns the server name that a peer uses to request one of a node's certificates (RFC 6066). No host name ends with
/// `.invalid`.
#[must_use]
pub fn expected_name(thumbprint: &Thumbprint) -> String {
    format!("{}{EXPECTED_SUFFIX}", hex::encode(&thumbprint.as_bytes()[..16]))
}

impl CurrentIdentity {
    /// Creates the set with `identity` as the current one.
    #[must_use]
    pub fn new(identity: TlsIdentity) -> Arc<Self> {
        Arc::new(Self { current: ArcSwap::from_pointee(identity), others: ArcSwap::default() })
    }

    /// Uses `identity` for all subsequent handshakes.
    pub fn replace(&self, identity: TlsIdentity) {
        self.current.store(Arc::new(identity));
    }

    /// Sets the other identities that peers may expect.
    pub fn set_others(&self, others: Vec<Arc<TlsIdentity>>) {
        self.others.store(Arc::new(others));
    }

    /// Returns the identity to present on the given connection attempt: the current one first, then the others in turn.
    #[must_use]
    pub fn for_attempt(&self, attempt: usize) -> Arc<TlsIdentity> {
        let others = self.others.load();
        match attempt % (others.len() + 1) {
            0 => self.load(),
            place => others.get(place - 1).cloned().unwrap_or_else(|| self.load()),
        }
    }

    /// Returns the identity that a peer requests by name, or the current one if there is no match.
    fn asked_for(&self, name: Option<&str>) -> Arc<TlsIdentity> {
        let requested = name.filter(|name| name.ends_with(EXPECTED_SUFFIX));
        let others = self.others.load();
        let held = others.iter().find(|held| requested == Some(&expected_name(&held.thumbprint)));
        held.cloned().unwrap_or_else(|| self.load())
    }

    /// Returns the current identity.
    #[must_use]
    pub fn load(&self) -> Arc<TlsIdentity> {
        self.current.load_full()
    }
}

impl fmt::Debug for CurrentIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current.load().fmt(f)
    }
}

impl ResolvesServerCert for CurrentIdentity {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.asked_for(hello.server_name()).certified.clone())
    }
}

impl ResolvesClientCert for TlsIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Maximum size of a PEM file.
const PEM_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Public,
    Private,
}

fn content(path: &Path, why: &'static str) -> IdentityError {
    IdentityError::Content { path: path.to_owned(), why }
}

/// Removes the byte order mark with which Windows programs begin a text file.
fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

fn read_key(path: &Path) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
    let pem = read_bounded(path, Access::Private)?;
    let mut keys = Vec::new();
    for key in PrivateKeyDer::pem_slice_iter(without_bom(&pem)).take(2) {
        let mut key = key.map_err(|_| content(path, "is not in PEM format"))?;
        keys.push(Zeroizing::new(key.secret_der().to_vec()));
        key.zeroize();
    }
    match (keys.pop(), keys.is_empty()) {
        (Some(key), true) => Ok(key),
        (Some(_), false) => Err(content(path, "contains more than one private key")),
        (None, _) => Err(content(path, "contains no unencrypted private key")),
    }
}

/// Reads a secret file, with the same ownership and permission checks as for a key file.
///
/// # Errors
/// The same as for the key file of [`TlsIdentity::load`].
pub fn read_private_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
    read_bounded(path, Access::Private)
}

fn read_bounded(path: &Path, access: Access) -> Result<Zeroizing<Vec<u8>>, IdentityError> {
    let file = match access {
        Access::Public => secret_file::open_regular(path),
        Access::Private => secret_file::open(path),
    };
    let bytes = file.and_then(|file| secret_file::read(file, PEM_BYTES_MAX));
    let bytes = bytes.map_err(|why| IdentityError::File { path: path.to_owned(), why })?;
    if bytes.len() > PEM_BYTES_MAX {
        return Err(content(path, "is larger than 256 KiB"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_errors_state_the_limit_directly() {
        for (count, bytes, expected) in [
            (limits::CERTIFICATE_CHAIN_MAX + 1, 1, "used: the chain is too long"),
            (1, limits::CERTIFICATE_BYTES_MAX + 1, "used: the certificate is too large"),
        ] {
            let chain = vec![CertificateDer::from(vec![0_u8; bytes]); count];
            let error = TlsIdentity::new(chain, Zeroizing::new(Vec::new())).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
