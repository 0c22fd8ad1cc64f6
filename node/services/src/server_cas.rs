//! The certificates that clients need to verify the nodes, and the checks that keep clients from being locked out.

use rookery_base::names::{Thumbprint, Timestamp};
use rookery_cluster::Registry;
use rookery_edge::convert;
use rookery_pki::{
    certificates::{self, is_trusted},
    tls::TlsIdentity,
};
use rookery_proto::{Reason, security::v1::ServerCa};
use tonic::{Code, Status};

/// The CAs of the cluster and the certificates of its nodes.
pub(super) struct Anchors {
    cas: Vec<Vec<u8>>,
    /// A node name and a chain, for each certificate that a node presents or is about to present.
    chains: Vec<(String, Vec<Vec<u8>>)>,
    at: Timestamp,
}

impl Anchors {
    /// Collects the certificates. The registry has whole chains only for the last replacement. Other certificates are
    /// assumed to have the intermediate CAs of `own`, this node's identity.
    pub(super) fn new(registry: &Registry, own: &TlsIdentity, at: Timestamp) -> Self {
        let replaced = registry.replacement().map(|it| it.nodes.as_slice()).unwrap_or_default();
        let chain = |thumbprint: &Vec<u8>| {
            if let Some(node) = replaced.iter().find(|node| node.thumbprint == *thumbprint) {
                return Some(node.chain.clone());
            }
            let leaf = registry.certificate(&Thumbprint::from_bytes(thumbprint).ok()?)?;
            let issuers = own.chain().iter().skip(1).map(|der| der.to_vec());
            Some(std::iter::once(leaf.der.to_vec()).chain(issuers).collect())
        };
        let mut chains = Vec::new();
        for node in registry.nodes() {
            let all = std::iter::once(&node.thumbprint).chain(&node.other_thumbprints);
            chains.extend(all.filter_map(chain).map(|chain| (node.name.clone(), chain)));
        }
        Self { cas: registry.server_cas.to_vec(), chains, at }
    }

    /// Returns the content of a client's `ca.crt`. It verifies every node.
    pub(super) fn pem(&self) -> String {
        self.all().into_iter().map(certificates::certificate_pem).collect()
    }

    /// Describes the certificates in [`Self::pem`].
    pub(super) fn list(&self) -> Vec<ServerCa> {
        let describe = |der: &[u8]| {
            let parsed = certificates::parse(der).ok()?;
            let verified = self.chains.iter().filter(|(_, it)| is_trusted(it, &[der], self.at));
            let mut nodes: Vec<String> = verified.map(|(name, _)| name.clone()).collect();
            nodes.dedup();
            Some(ServerCa {
                pem: certificates::certificate_pem(der),
                thumbprint: parsed.thumbprint.to_string(),
                not_after_unix_ms: parsed.not_after.0,
                state: state(parsed.not_before, parsed.not_after, self.at).to_owned(),
                subject: parsed.subject,
                nodes,
                pinned: !self.cas.contains(&parsed.der),
            })
        };
        self.all().into_iter().filter_map(describe).collect()
    }

    /// Refuses the removal of a CA if no other one, including those in `added`, verifies a node that it verifies.
    pub(super) fn check_unused(
        &self,
        removed: Thumbprint,
        added: &[Vec<u8>],
    ) -> Result<(), Status> {
        let kept = self.cas.iter().filter(|der| Thumbprint::of(der) != removed);
        let after: Vec<&Vec<u8>> = kept.chain(added).collect();
        let user = self.chains.iter().find(|(_, chain)| {
            is_trusted(chain, &self.cas, self.at) && !is_trusted(chain, &after, self.at)
        });
        let Some((node, _)) = user else { return Ok(()) };
        let message = format!(
            "Node {node} still has a certificate from this CA. Replace the server certificates first, and wait until \
             the replacement has finished."
        );
        let answer = convert::Answer::new(Code::FailedPrecondition, Reason::ServerCaInUse, message);
        Err(answer.with("node", node).status())
    }

    /// Returns the CAs, followed by the node certificates that no CA verifies.
    fn all(&self) -> Vec<&[u8]> {
        let mut all: Vec<&[u8]> = self.cas.iter().map(Vec::as_slice).collect();
        for (_, chain) in &self.chains {
            if let Some(leaf) = chain.first().map(Vec::as_slice)
                && !all.contains(&leaf)
                && !is_trusted(chain, &self.cas, self.at)
            {
                all.push(leaf);
            }
        }
        all
    }
}

/// Checks that clients will accept new node certificates. If the caller has confirmed that they will not, returns the
/// issuers to add to the cluster's CAs.
pub(super) fn check_issuers<'a>(
    registry: &Registry,
    identities: impl Iterator<Item = &'a TlsIdentity>,
    confirmed: bool,
    at: Timestamp,
) -> Result<Vec<Vec<u8>>, Status> {
    let mut issuers = Vec::new();
    for identity in identities {
        let (chain, thumbprint) = (identity.chain(), identity.thumbprint());
        let is_presented = registry.nodes().any(|node| node.thumbprint == thumbprint.as_bytes());
        if is_presented || is_trusted(chain, &registry.server_cas[..], at) {
            continue;
        }
        if !confirmed {
            return Err(not_trusted(identity));
        }
        if let [_, .., top] = chain
            && is_trusted(chain, &[top], at)
            && !issuers.contains(&top.to_vec())
        {
            issuers.push(top.to_vec());
        }
    }
    Ok(issuers)
}

fn not_trusted(identity: &TlsIdentity) -> Status {
    let parsed = certificates::parse(identity.certificate_der());
    let issuer = parsed.map(|it| it.issuer).unwrap_or_default();
    let message = format!(
        "All existing clients would be locked out, because the issuer of the new certificate is not a valid CA of this \
         cluster. Include any intermediate CA in the file. To change the CA, run `rookery cert server ca add`, then \
         `rookery context update` on all clients, and retry. To accept the lockout, pass --confirm-untrusted. The \
         issuer is {issuer}."
    );
    let answer = convert::Answer::new(Code::FailedPrecondition, Reason::IssuerNotTrusted, message);
    answer.with("issuer", issuer).status()
}

/// Returns the state of a certificate with this validity, as the API names it.
pub(super) fn state(not_before: Timestamp, not_after: Timestamp, at: Timestamp) -> &'static str {
    if at > not_after {
        "expired"
    } else if at < not_before {
        "not yet valid"
    } else if not_after.0.saturating_sub(at.0) <= rookery_cluster::list::EXPIRING_MS {
        "expiring"
    } else {
        "valid"
    }
}
