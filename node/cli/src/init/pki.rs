//! The certificates that `init`, `bootstrap` and `dev` create on this machine.

use std::path::Path;

use rookery_base::names::{Thumbprint, Timestamp};
use rookery_client::proto::admin::v1::GetNodeStateResponse;
use rookery_pki::certificates::{
    self, Error, HolderKey, InputError, IssueRequest, IssuedCertificate, PackageContents,
    Protection, Secret, certificate_pem,
};
use zeroize::Zeroizing;

use crate::{CommandError, Result};

const DAY_MS: i64 = 24 * 3600 * 1000;
/// Certificates are backdated by a week, for machines whose clocks are behind.
const BACKDATED_MS: i64 = 7 * DAY_MS;
/// Validity period of the CA and node certificates.
const NODE_LIFE_MS: i64 = 10 * 365 * DAY_MS;
/// Validity period of the first Cluster Admin's certificate.
const ADMIN_LIFE_MS: i64 = 5 * 365 * DAY_MS;

/// A certificate and its private key.
pub(crate) struct Credential {
    /// The certificate.
    pub(crate) der: Vec<u8>,
    /// The private key in PEM (PKCS#8).
    pub(crate) key_pem: Secret,
}

impl Credential {
    /// Returns the certificate in PEM.
    pub(crate) fn certificate_pem(&self) -> String {
        certificate_pem(&self.der)
    }
}

impl From<IssuedCertificate> for Credential {
    fn from(issued: IssuedCertificate) -> Self {
        Self { der: issued.der, key_pem: issued.key_pem }
    }
}

fn failed(error: Error) -> CommandError {
    let message = format!("cannot generate certificates: {error}");
    if matches!(error, Error::Request(_) | Error::Issuer(_) | Error::Address(_)) {
        CommandError::usage(message)
    } else {
        CommandError::unexpected(message)
    }
}

fn request(name: &str, life_ms: i64) -> IssueRequest {
    let now = jiff::Timestamp::now().as_millisecond();
    IssueRequest {
        common_name: name.to_owned(),
        not_before: Timestamp(now - BACKDATED_MS),
        not_after: Timestamp(now + life_ms),
    }
}

/// Creates a CA.
pub(crate) fn authority() -> Result<Credential> {
    let ca = certificates::issue_ca(&request("Rookery CA", NODE_LIFE_MS));
    ca.map(Credential::from).map_err(failed)
}

/// Creates a node certificate that is valid for these hosts.
pub(crate) fn node(name: &str, hosts: &[String], ca: &Credential) -> Result<Credential> {
    let request = request(name, NODE_LIFE_MS);
    let node = certificates::issue_node(&request, hosts, &ca.der, ca.key_pem.expose());
    node.map(Credential::from).map_err(failed)
}

/// Creates a client certificate, signed by the CA. Its permissions come from its registration, not from the signature.
pub(crate) fn client(name: &str, ca: &Credential) -> Result<Credential> {
    let request = request(name, ADMIN_LIFE_MS);
    let client = certificates::issue_client(&request, &ca.der, ca.key_pem.expose());
    client.map(Credential::from).map_err(failed)
}

/// Creates a Cluster Admin certificate when no CA is available. It is signed by a temporary CA whose key is then
/// discarded.
pub(crate) fn administrator(name: &str) -> Result<Credential> {
    client(name, &authority()?)
}

/// Reads a certificate and its key from PEM files.
pub(crate) fn load(certificate: &Path, key: &Path) -> Result<Credential> {
    let der = self::certificate(certificate)?;
    let key_pem = std::fs::read_to_string(key).map_err(|e| CommandError::file(key, &e))?;
    Ok(Credential { der, key_pem: Secret::new(key_pem) })
}

/// Reads the first certificate in a PEM file and returns it as DER.
pub(crate) fn certificate(path: &Path) -> Result<Vec<u8>> {
    let pem = std::fs::read(path).map_err(|e| CommandError::file(path, &e))?;
    let first = certificates::authorities(&pem)
        .and_then(|all| all.into_iter().next().ok_or(InputError::NoCertificate));
    first.map_err(|e| CommandError::usage(format!("{}: {e}", path.display())))
}

/// A client package.
pub(crate) struct Package {
    /// The zip file.
    pub(crate) zip: Zeroizing<Vec<u8>>,
    /// The password for the PFX file in the package.
    pub(crate) password: Secret,
}

/// Cluster information to include in a package.
pub(crate) struct PackageInfo<'a> {
    /// The CA used to verify servers, in PEM format.
    pub(crate) ca_pem: &'a str,
    /// The nodes' client addresses, as `host:port`.
    pub(crate) addresses: &'a [String],
    /// Node certificate thumbprints.
    pub(crate) nodes: &'a [Thumbprint],
    /// The cluster ID.
    pub(crate) cluster_id: &'a str,
}

/// Creates a package for the cluster of the local node.
pub(crate) fn package_for(
    name: &str,
    made: &Credential,
    node: &GetNodeStateResponse,
) -> Result<Package> {
    let about = PackageInfo {
        ca_pem: &node.ca_pem,
        addresses: &node.client_addresses,
        nodes: &[Thumbprint::of(&node.certificate)],
        cluster_id: &node.cluster_id,
    };
    package(name, made, &about)
}

/// Creates a package with a client's certificate and key, generating a new PFX password.
pub(crate) fn package(name: &str, made: &Credential, about: &PackageInfo<'_>) -> Result<Package> {
    let password = certificates::password().map_err(failed)?;
    let contents = PackageContents {
        name,
        der: &made.der,
        key: HolderKey::Made {
            pem: &made.key_pem,
            password: &password,
            protection: Protection::Modern,
        },
        ca_pem: about.ca_pem,
        addresses: about.addresses,
        node_thumbprints: about.nodes,
        cluster_id: about.cluster_id,
    };
    let zip = certificates::package(&contents).map_err(failed)?;
    Ok(Package { zip: Zeroizing::new(zip), password })
}
