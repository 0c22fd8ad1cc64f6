//! Determines and executes the next step in updating this node's certificate, based on the cluster log and the
//! configured certificate source.
//!
//! Every step can be repeated, and everything that determines the next step is stored in the log or on this node's
//! disk. A node that was killed at any point therefore resumes where it left off.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rookery_base::names::{NodeId, Thumbprint};
use rookery_cluster::Registry;
use rookery_crypto::SealingPublicKey;
use rookery_pki::{
    certificates::{self, Usage},
    tls::TlsIdentity,
};
use rookery_proto::log::v1::{
    ActivateCertificateReplacement, CertificateReplacement, ClusterCommand, Done,
    RenewNodeCertificate, ReplacementNode, ReportCertificateReplacement, RetireNodeCertificates,
    certificate_replacement::Phase, cluster_command::Command,
    report_certificate_replacement::Report,
};
use rustls_pki_types::CertificateDer;
use tokio::time::Instant;

use super::{Error, OwnCertificate};
use crate::limits;

/// The purpose label used to encrypt private keys during a replacement. Decryption requires the same label.
const PURPOSE: &str = "server certificate key";
/// Timeout for a cluster command proposed during a certificate update.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for peer channels to reconnect with a new certificate.
const CHANNELS_TIMEOUT: Duration = Duration::from_secs(3);

/// Encrypts the private key of a new certificate for its node.
///
/// # Errors
/// The key cannot be encrypted for this node.
pub fn seal_key(
    recipient: &SealingPublicKey,
    replacement: &[u8],
    node: NodeId,
    key: &[u8],
) -> Result<Vec<u8>, rookery_crypto::Error> {
    recipient.seal(PURPOSE, &context(replacement, node), key)
}

/// Returns the context that an encrypted key is bound to: the replacement and the node. Decryption requires the same
/// context.
fn context(replacement: &[u8], node: NodeId) -> Vec<u8> {
    [replacement, &node.0.to_be_bytes()].concat()
}

/// Why the node switches to a different identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum From {
    /// The configured certificate source contains a new identity.
    Source,
    /// The cluster is replacing this node's certificate.
    Replacement,
    /// An ACME authority has issued a new certificate.
    Authority,
}

impl OwnCertificate {
    pub(super) async fn step(&self) -> Result<(), Error> {
        let registry = self.consensus.local.registry();
        let me = self.consensus.local.node_id();
        if !self.consensus.local.identity().is_member() {
            return self.switch_before_formation();
        }
        if registry.node(me).is_none() {
            return Ok(());
        }
        self.heal(&registry, me)?;
        if let Some(running) = registry.replacement().filter(|it| rookery_cluster::is_running(it)) {
            self.activate_if_due(&registry, running).await?;
            if let Some(node) = running.nodes.iter().find(|node| node.node_id == me.0) {
                return self.follow(running, node).await;
            }
        }
        self.follow_candidate(&registry, me, &self.candidate, From::Source).await?;
        self.follow_candidate(&registry, me, &self.issued, From::Authority).await?;
        self.retire(&registry, me).await?;
        self.forget(&registry, me)
    }

    /// Switches to the configured certificate immediately. The node is not in a cluster yet, so there are no peers to
    /// notify.
    fn switch_before_formation(&self) -> Result<(), Error> {
        let Some(found) = self.candidate.lock().take() else { return Ok(()) };
        self.present(&found, From::Source)
    }

    // ---- replacement ----

    /// Activates the certificate replacement when it is due. All members run this check, but only the leader proposes
    /// the activation.
    async fn activate_if_due(
        &self,
        registry: &Registry,
        running: &CertificateReplacement,
    ) -> Result<(), Error> {
        let due = rookery_cluster::swap_reason(registry, running, self.clock.wall()).is_some();
        if !due || !self.consensus.groups.leads_cluster() {
            return Ok(());
        }
        let activate = ActivateCertificateReplacement { id: running.id.clone() };
        self.propose(Command::ActivateCertificateReplacement(activate)).await
    }

    async fn follow(
        &self,
        running: &CertificateReplacement,
        node: &ReplacementNode,
    ) -> Result<(), Error> {
        let installed = self.install(running, node);
        if let Err(error) = &installed {
            self.report_error(running, node, error).await?;
        }
        let target = installed?;
        // Installation has succeeded, so clear any earlier installation error. Errors from the swap phase are cleared
        // later, when the swap succeeds.
        let stale_error = !node.error.is_empty() && running.phase() != Phase::Swapping;
        if node.installed_unix_ms == 0 || stale_error {
            self.report(running, node, Report::Installed(Done {})).await?;
        }
        if running.phase() != Phase::Swapping || node.swapped_unix_ms != 0 {
            return Ok(());
        }
        let swapped = self.present(&target, From::Replacement);
        if let Err(error) = &swapped {
            self.report_error(running, node, error).await?;
        }
        swapped?;
        // Wait for the peer connections to reconnect with the new certificate before reporting success. Once every node
        // has reported, the old certificates are revoked, which would break any connection still using one.
        self.consensus.peers.channels_renewed(Instant::now() + CHANNELS_TIMEOUT).await;
        self.report(running, node, Report::Swapped(Done {})).await
    }

    /// Stores the new identity in the data folder and returns it.
    fn install(
        &self,
        running: &CertificateReplacement,
        node: &ReplacementNode,
    ) -> Result<Arc<TlsIdentity>, Error> {
        let unfit = |why: &dyn std::fmt::Display| Error::Unfit(why.to_string());
        let target = Thumbprint::from_bytes(&node.thumbprint).map_err(|e| unfit(&e))?;
        let mut kept = self.kept.lock();
        if let Some(identity) = kept.find(&target) {
            return Ok(identity);
        }
        let context = context(&running.id, NodeId(node.node_id));
        let key = self.sealing.open(PURPOSE, &context, &node.sealed_key)?;
        let chain = node.chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
        let identity = TlsIdentity::new(chain, key)?;
        if identity.thumbprint() != target {
            return Err(Error::Unfit(
                "the new certificate does not match the thumbprint recorded for this replacement"
                    .to_owned(),
            ));
        }
        let identity = Arc::new(identity);
        kept.add(identity.clone())?;
        self.current.set_others(kept.others());
        tracing::info!(thumbprint = %target, "installed the replacement server certificate");
        Ok(identity)
    }

    /// Reports the error that prevents this node from continuing, unless it has already reported the same error.
    async fn report_error(
        &self,
        running: &CertificateReplacement,
        node: &ReplacementNode,
        error: &Error,
    ) -> Result<(), Error> {
        let why: String = error.to_string().chars().take(limits::NODE_ERROR_CHARS_MAX).collect();
        if node.error == why {
            return Ok(());
        }
        self.report(running, node, Report::Error(why)).await
    }

    async fn report(
        &self,
        running: &CertificateReplacement,
        node: &ReplacementNode,
        report: Report,
    ) -> Result<(), Error> {
        let report = ReportCertificateReplacement {
            id: running.id.clone(),
            node_id: node.node_id,
            report: Some(report),
        };
        self.propose(Command::ReportCertificateReplacement(report)).await
    }

    // ---- configured certificate source ----

    /// Switches to the certificate in `slot` once the other nodes have applied its registration.
    async fn follow_candidate(
        &self,
        registry: &Registry,
        me: NodeId,
        slot: &Mutex<Option<Arc<TlsIdentity>>>,
        from: From,
    ) -> Result<(), Error> {
        let Some(found) = slot.lock().clone() else { return Ok(()) };
        let thumbprint = found.thumbprint();
        if !registry.is_certificate_of(me, &thumbprint) {
            let certificate = found.certificate_der().to_vec();
            let renew = RenewNodeCertificate { node_id: me.0, certificate };
            self.renew(renew, thumbprint, registry.revision).await?;
        }
        if !self.consensus.local.registry().is_certificate_of(me, &thumbprint) {
            return Err(Error::Waits); // Committed, but not applied on this node yet.
        }
        // Do not wait for offline nodes. They can still recognise this node by its old certificate, which remains
        // stored.
        let index = self.consensus.local.registry().revision;
        let _all = self.consensus.peers.known_to_all(index).await;
        self.present(&found, from)?;
        let mut candidate = slot.lock();
        if candidate.as_ref().is_some_and(|it| it.thumbprint() == thumbprint) {
            *candidate = None;
        }
        Ok(())
    }

    /// Registers a certificate. If the cluster refuses it, it is not proposed again until the registry has changed.
    async fn renew(
        &self,
        renew: RenewNodeCertificate,
        thumbprint: Thumbprint,
        revision: u64,
    ) -> Result<(), Error> {
        if let Some((refused, at, why)) = &*self.refused.lock()
            && (*refused, *at) == (thumbprint, revision)
        {
            return Err(Error::Refused(why.clone()));
        }
        let renewed = self.propose(Command::RenewNodeCertificate(renew)).await;
        *self.refused.lock() = match &renewed {
            Err(Error::Refused(why)) => Some((thumbprint, revision, why.clone())),
            Ok(()) | Err(_) => None,
        };
        renewed
    }

    /// Revokes this node's old certificates once all other nodes have applied the registration of its current one.
    async fn retire(&self, registry: &Registry, me: NodeId) -> Result<(), Error> {
        let Some(record) = registry.node(me) else { return Ok(()) };
        let current = self.current.load().thumbprint();
        let is_recorded = record.thumbprint == current.as_bytes();
        let settled = is_recorded
            && record.other_thumbprints.is_empty()
            && record.revoked_thumbprints.is_empty();
        if settled || !registry.is_certificate_of(me, &current) || self.candidate.lock().is_some() {
            return Ok(());
        }
        // While a node is missing, both certificates stay registered, unless an administrator revokes the old one.
        let deferred = !self.consensus.peers.known_to_all(record.revision).await;
        if deferred && is_recorded {
            return Ok(());
        }
        self.consensus.peers.channels_renewed(Instant::now() + CHANNELS_TIMEOUT).await;
        let keep = current.as_bytes().to_vec();
        let retire = RetireNodeCertificates { node_id: me.0, keep, deferred };
        self.propose(Command::RetireNodeCertificates(retire)).await?;
        if !deferred {
            tracing::info!(thumbprint = %current, "retired the previous server certificates");
        }
        Ok(())
    }

    /// Checks that a certificate can be used for this node now.
    pub(super) fn fit(&self, found: &TlsIdentity) -> Result<(), Error> {
        let unfit = |why: certificates::InputError| Error::Unfit(why.to_string());
        let parsed = certificates::parse(found.certificate_der()).map_err(unfit)?;
        let now = self.clock.wall();
        certificates::check_registrable(&parsed, Usage::Node, now).map_err(unfit)?;
        if parsed.not_before > now {
            return Err(Error::Unfit(
                "the certificate is not valid yet; it will be loaded when it becomes valid"
                    .to_owned(),
            ));
        }
        self.keeps_clients(found, &parsed.issuer)
    }

    /// Refuses a certificate that would lock out the clients which accept the current one. An expired or untrusted
    /// certificate can be replaced with any other, because a refusal would then protect no client.
    fn keeps_clients(&self, found: &TlsIdentity, issuer: &str) -> Result<(), Error> {
        let (registry, current) = (self.consensus.local.registry(), self.current.load());
        let now = self.clock.wall();
        let is_trusted =
            |it: &TlsIdentity| certificates::is_trusted(it.chain(), &registry.server_cas[..], now);
        if is_trusted(found) || current.not_after() < now || !is_trusted(&current) {
            return Ok(());
        }
        Err(Error::Unfit(format!(
            "clients would refuse the new certificate, because its issuer ({issuer}) is not a CA of this cluster. \
             Append any intermediate CA to the certificate, or add the CA with `rookery cert server ca add` and run \
             `rookery context update` on all clients"
        )))
    }

    // ---- shared helpers ----

    /// If the cluster no longer recognizes the current certificate, switches to a stored one that it does recognize.
    fn heal(&self, registry: &Registry, me: NodeId) -> Result<(), Error> {
        let current = self.current.load().thumbprint();
        if !self.consensus.local.is_fresh() || registry.is_certificate_of(me, &current) {
            return Ok(());
        }
        let Some(record) = registry.node(me) else { return Ok(()) };
        let Some(known) = self.kept.lock().first_of(record) else { return Ok(()) };
        tracing::warn!(%current, "this certificate is no longer registered for this node");
        self.present(&known, From::Replacement)
    }

    /// Stores an identity durably, then presents it in all new handshakes.
    fn present(&self, identity: &Arc<TlsIdentity>, from: From) -> Result<(), Error> {
        let thumbprint = identity.thumbprint();
        let mut kept = self.kept.lock();
        let noted = from != From::Source || kept.source() == Some(thumbprint);
        if noted
            && self.current.load().thumbprint() == thumbprint
            && kept.current().is_some_and(|current| current.thumbprint() == thumbprint)
        {
            return Ok(());
        }
        kept.add(identity.clone())?;
        match from {
            From::Source => kept.present_from_source(thumbprint)?,
            From::Replacement | From::Authority => kept.present(thumbprint)?,
        }
        self.current.replace(TlsIdentity::clone(identity));
        self.current.set_others(kept.others());
        tracing::info!(%thumbprint, "switched to the new server certificate");
        Ok(())
    }

    /// Deletes the keys of certificates that the cluster has removed from this node's record.
    fn forget(&self, registry: &Registry, me: NodeId) -> Result<(), Error> {
        if !self.consensus.local.is_fresh() {
            return Ok(());
        }
        let Some(record) = registry.node(me) else { return Ok(()) };
        let is_needed = |thumbprint: &Thumbprint| {
            registry.is_certificate_of(me, thumbprint)
                || record.revoked_thumbprints.iter().any(|it| it == thumbprint.as_bytes())
        };
        let mut kept = self.kept.lock();
        if kept.keep_only(is_needed)? {
            self.current.set_others(kept.others());
        }
        Ok(())
    }

    async fn propose(&self, command: Command) -> Result<(), Error> {
        let command = ClusterCommand { command: Some(command) };
        let deadline = Instant::now() + STEP_TIMEOUT;
        match self.consensus.proposals.propose_as_member(command, deadline).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_unavailable() => Err(Error::Waits),
            Err(error @ rookery_consensus::Error::Refused(_)) => {
                Err(Error::Refused(error.to_string()))
            }
            Err(error) => Err(Error::Cluster(error.to_string())),
        }
    }
}
