//! Issues a certificate and creates the package for its holder. The private key is either created here and stored only
//! in the package, or it stays with the client that sent a certificate signing request and never reaches this node.

use std::time::Duration;

use rookery_base::names::{CertificateName, Thumbprint, Timestamp};
use rookery_edge::{Edge, Node, convert, decision::CallContext};
use rookery_pki::certificates::{
    self, HolderKey, IssueRequest, PackageContents, Protection, Secret, SigningRequest,
};
use rookery_proto::security::v1::GenerateCertificateRequest;
use rustls_pki_types::PrivateKeyDer;
use tonic::Status;
use zeroize::Zeroizing;

use crate::{limits, server_cas::Anchors};

/// Certificates are backdated by a week, for clients whose clocks are behind.
const BACKDATED_MS: i64 = 7 * 24 * 3600 * 1000;
/// Minimum lifetime.
const LIFE_MIN: Duration = Duration::from_secs(60);

/// The contents of a new certificate and its package.
pub(super) struct PackageRequest {
    /// The display name.
    pub name: CertificateName,
    /// When the certificate expires.
    pub not_after: Timestamp,
    /// The key to certify.
    pub key: Key,
}

/// The key of a new certificate.
pub(super) enum Key {
    /// A new key pair.
    New {
        /// The PFX password. `None`: a password is generated.
        password: Option<Secret>,
        /// The PFX encryption scheme.
        protection: Protection,
    },
    /// The key from a certificate signing request.
    Of(SigningRequest),
}

/// A new certificate with its package.
pub(super) struct CertificatePackage {
    /// The certificate in DER.
    pub der: Vec<u8>,
    /// The package as a zip file. Contains the private key if it was created here.
    pub archive: Vec<u8>,
    /// The generated password, which is shown only once.
    pub password: Option<Secret>,
    /// A file name for the archive.
    pub file_name: String,
}

/// Returns the key to certify.
///
/// # Errors
/// Fails if the certificate request or the password is invalid, or options for a PFX file were combined with a
/// certificate request.
pub(super) fn key(request: &mut GenerateCertificateRequest) -> Result<Key, Status> {
    let password = password(std::mem::take(&mut request.password))?;
    let password = (!password.expose().is_empty()).then_some(password);
    if request.csr.is_empty() {
        let protection =
            if request.pfx_compat { Protection::Compatible } else { Protection::Modern };
        return Ok(Key::New { password, protection });
    }
    let without =
        "cannot be used with a certificate signing request, because no PFX file is created";
    if password.is_some() {
        return Err(convert::invalid("password", without));
    }
    if request.pfx_compat {
        return Err(convert::invalid("pfx_compat", without));
    }
    let csr = Zeroizing::new(std::mem::take(&mut request.csr)); // It may contain the private key.
    SigningRequest::parse(&csr).map(Key::Of).map_err(|why| convert::invalid("csr", why))
}

/// Computes the certificate's expiry time from the requested lifetime or end time.
///
/// # Errors
/// Fails if the request sets both, or if the expiry is not between one minute and 20 years from now.
pub(super) fn not_after(
    request: &GenerateCertificateRequest,
    now: Timestamp,
) -> Result<Timestamp, Status> {
    let (least, most) = (LIFE_MIN.as_secs(), limits::CERTIFICATE_LIFE_MAX.as_secs());
    let after = |life: Duration| {
        Timestamp(now.0.saturating_add(i64::try_from(life.as_millis()).unwrap_or(i64::MAX)))
    };
    match (request.lifetime_seconds, request.not_after_unix_ms) {
        (0, 0) => Ok(after(limits::CERTIFICATE_LIFE_DEFAULT)),
        (seconds, 0) if (least..=most).contains(&seconds) => {
            Ok(after(Duration::from_secs(seconds)))
        }
        (_, 0) => Err(convert::invalid(
            "lifetime_seconds",
            format!("must be between {least} and {most} seconds"),
        )),
        (0, moment) if moment <= now.0 => {
            Err(convert::invalid("not_after_unix_ms", "must be in the future"))
        }
        (0, moment)
            if (after(LIFE_MIN).0..=after(limits::CERTIFICATE_LIFE_MAX).0).contains(&moment) =>
        {
            Ok(Timestamp(moment))
        }
        (0, _) => {
            let why = format!("must be between {least} and {most} seconds from now");
            Err(convert::invalid("not_after_unix_ms", why))
        }
        (_, _) => {
            let why = "cannot be combined with lifetime_seconds";
            Err(convert::invalid("not_after_unix_ms", why))
        }
    }
}

/// Parses the password for a PFX file. It may be empty.
///
/// # Errors
/// Fails if the password is too long, or it contains characters that cannot be typed or that a PFX file does not
/// support.
pub(super) fn password(text: String) -> Result<Secret, Status> {
    let chosen = Secret::new(text);
    let invalid = |why: &str| Err(convert::invalid("password", why));
    if chosen.expose().chars().count() > limits::PASSWORD_CHARS_MAX {
        let max = limits::PASSWORD_CHARS_MAX;
        return invalid(&format!("must not be longer than {max} characters"));
    }
    if chosen.expose().chars().any(char::is_control) {
        return invalid("must not contain control characters");
    }
    // PKCS#12 key derivation supports only characters in the Basic Multilingual Plane.
    if chosen.expose().chars().any(|c| u32::from(c) > 0xffff) {
        return invalid(
            "must not contain characters beyond U+FFFF, such as emoji: PFX files do not support them",
        );
    }
    Ok(chosen)
}

/// Creates the key, certificate and package. The certificate has no permissions until it is registered.
///
/// # Errors
/// Fails if the node's own certificate cannot sign, or the random number generator failed.
pub(super) async fn make(
    edge: &Edge,
    context: &CallContext,
    wish: PackageRequest,
) -> Result<CertificatePackage, Status> {
    let registry = context.registry.clone();
    let addresses = registry.nodes().map(|node| node.client_address.clone()).collect();
    let node_thumbprints =
        registry.nodes().filter_map(|node| Thumbprint::from_bytes(&node.thumbprint).ok()).collect();
    let anchors = Anchors::new(&registry, &edge.node.identity.load(), context.at);
    let (node, cluster_id, now) = (edge.node.clone(), registry.cluster_id.clone(), context.at);
    let making = move || {
        made(&node, wish, Cluster { addresses, node_thumbprints, cluster_id, anchors }, now)
    };
    // The key derivation for the PFX file takes tens of milliseconds of CPU time.
    let made = edge.work.run(making).await?;
    made.map_err(|error| convert::internal("Could not create the certificate package", error))
}

/// Cluster details to include in a certificate package.
struct Cluster {
    addresses: Vec<String>,
    node_thumbprints: Vec<Thumbprint>,
    cluster_id: String,
    anchors: Anchors,
}

fn made(
    node: &Node,
    wish: PackageRequest,
    cluster: Cluster,
    now: Timestamp,
) -> Result<CertificatePackage, certificates::Error> {
    let request = IssueRequest {
        common_name: wish.name.as_str().to_owned(),
        not_before: Timestamp(now.0 - BACKDATED_MS),
        not_after: wish.not_after,
    };
    match wish.key {
        Key::Of(signing_request) => {
            let der = issue(node, |issuer, key| {
                certificates::issue_for_request(&request, &signing_request, issuer, key)
            })?;
            packed(&wish.name, der, HolderKey::WithHolder, &cluster, None)
        }
        Key::New { password, protection } => {
            let issued =
                issue(node, |issuer, key| certificates::issue_client(&request, issuer, key))?;
            let (password, made) = match password {
                Some(chosen) => (chosen, None),
                None => {
                    let made = certificates::password()?;
                    (made.clone(), Some(made))
                }
            };
            let key = HolderKey::Made { pem: &issued.key_pem, password: &password, protection };
            packed(&wish.name, issued.der, key, &cluster, made)
        }
    }
}

fn packed(
    name: &CertificateName,
    der: Vec<u8>,
    key: HolderKey<'_>,
    cluster: &Cluster,
    password: Option<Secret>,
) -> Result<CertificatePackage, certificates::Error> {
    let archive = certificates::package(&PackageContents {
        name: name.as_str(),
        der: &der,
        key,
        ca_pem: &cluster.anchors.pem(),
        addresses: &cluster.addresses,
        node_thumbprints: &cluster.node_thumbprints,
        cluster_id: &cluster.cluster_id,
    })?;
    let file_name = format!("{}.zip", certificates::file_stem(name.as_str()));
    Ok(CertificatePackage { der, archive, password, file_name })
}

/// Signs with the node's own certificate as the issuer. The signature itself grants nothing, because only the
/// registration is trusted.
fn issue<T>(
    node: &Node,
    sign: impl FnOnce(&[u8], &str) -> Result<T, certificates::Error>,
) -> Result<T, certificates::Error> {
    let identity = node.identity.load();
    let key = PrivateKeyDer::try_from(identity.expose_key_der())
        .map_err(|why| certificates::Error::Issuer(why.to_owned()))?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        PrivateKeyDer::Pkcs8(_) | _ => "PRIVATE KEY", // The enum is non-exhaustive.
    };
    let key_pem = certificates::pem(label, identity.expose_key_der());
    sign(identity.certificate_der(), key_pem.expose())
}
