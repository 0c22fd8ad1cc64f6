//! The keys and certificates that ACME needs: signing requests, and answers to the challenge tls-alpn-01 (RFC 8737).

use std::{fmt, sync::Arc};

use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256,
};
use rustls::{
    ServerConfig,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::{IdentityError, TlsIdentity};
use crate::limits;

/// The ALPN name with which an authority requests the answer to a challenge. Such a connection carries no data.
pub const PROTOCOL: &[u8] = b"acme-tls/1";

/// A new private key, and the request to certify it.
pub struct NewKey {
    key: Zeroizing<Vec<u8>>,
    /// The signing request (PKCS#10) in DER.
    pub request: Vec<u8>,
}

impl NewKey {
    /// Generates an ECDSA P-256 key, and a request for these names.
    ///
    /// # Errors
    /// Fails if a name is not ASCII, or the random number generator fails.
    pub fn generate(names: &[String]) -> Result<Self, rcgen::Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(names.to_vec())?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&key)?.der().to_vec();
        Ok(Self { key: Zeroizing::new(key.serialize_der()), request })
    }

    /// Combines the key with the chain that the authority has issued, in PEM.
    ///
    /// # Errors
    /// Fails if the chain is malformed or too long, or if it certifies another key.
    pub fn into_identity(self, chain: &str) -> Result<TlsIdentity, IdentityError> {
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
            .take(limits::CERTIFICATE_CHAIN_MAX + 1)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| IdentityError::Unfit {
                from: "the authority".to_owned(),
                why: "the certificate is not in PEM format".to_owned(),
            })?;
        TlsIdentity::new(chain, self.key)
    }
}

/// Returns a configuration that also answers challenges. `answer` returns the key authorization for a server name.
#[must_use]
pub fn with_challenges(
    config: &ServerConfig,
    answer: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
) -> Arc<ServerConfig> {
    let mut config = config.clone();
    config.alpn_protocols.push(PROTOCOL.to_vec());
    config.cert_resolver = Arc::new(Resolver { regular: config.cert_resolver.clone(), answer });
    Arc::new(config)
}

struct Resolver<F> {
    regular: Arc<dyn ResolvesServerCert>,
    answer: F,
}

impl<F: Fn(&str) -> Option<String> + Send + Sync> ResolvesServerCert for Resolver<F> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if !hello.alpn().is_some_and(|offered| offered.eq([PROTOCOL])) {
            return self.regular.resolve(hello);
        }
        let name = hello.server_name()?;
        challenge_certificate(name, &(self.answer)(name)?).map(Arc::new)
    }
}

impl<F> fmt::Debug for Resolver<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

/// Returns a self-signed certificate that contains the answer. Its key is used for one handshake.
fn challenge_certificate(name: &str, key_authorization: &str) -> Option<CertifiedKey> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).ok()?;
    let mut params = CertificateParams::new(vec![name.to_owned()]).ok()?;
    let digest: [u8; 32] = Sha256::digest(key_authorization.as_bytes()).into();
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(&digest)];
    let certificate = params.self_signed(&key).ok()?;
    let der = PrivateKeyDer::try_from(key.serialized_der()).ok()?;
    let signing = rustls::crypto::aws_lc_rs::sign::any_supported_type(&der).ok()?;
    Some(CertifiedKey::new(vec![certificate.der().clone()], signing))
}
