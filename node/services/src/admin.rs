//! The admin socket service. Its caller owns the node's files and therefore needs no certificate.

use std::sync::Arc;

use rookery_base::names::{self, CertificateName, Thumbprint, ThumbprintPrefix};
use rookery_cluster::Registry;
use rookery_consensus::State;
use rookery_edge::{convert, health, join_token_text::JoinToken};
use rookery_pki::certificates::{self, Usage};
use rookery_proto::{
    admin::v1::{
        BootstrapRequest, BootstrapResponse, ExportRecoveryRequest, ExportRecoveryResponse,
        GetNodeStateRequest, GetNodeStateResponse, JoinClusterRequest, JoinClusterResponse,
        RevokeCertificateRequest, RevokeCertificateResponse, TrustCertificateRequest,
        TrustCertificateResponse,
    },
    log::v1::{self as log, cluster_command::Command, owner_command},
};
use tokio::time::Instant;
use tonic::Status;

use crate::{Services, limits, node_keys, parse, server_cas::Anchors};

/// The reason that is logged for commands from the admin socket.
const REASON: &str = "admin socket";
/// The name of the recovery export in the audit log. The operation table does not contain it, because only the owner of
/// the node's files can request it.
const EXPORT_RECOVERY: &str = "export-recovery";

/// The admin service.
pub struct Service(Arc<Services>);

impl Service {
    /// Creates the service.
    pub fn new(services: &Arc<Services>) -> Self {
        Self(services.clone())
    }
}

impl Service {
    /// Returns the state of this node.
    pub async fn get_node_state(
        &self,
        _request: GetNodeStateRequest,
    ) -> Result<GetNodeStateResponse, Status> {
        let consensus = &self.0.consensus;
        let status = consensus.status.status_local();
        let state = consensus.local.state();
        let identity = self.0.node.identity.load();
        let registry = consensus.local.registry();
        Ok(GetNodeStateResponse {
            ca_pem: Anchors::new(&registry, &identity, self.0.clock.wall()).pem(),
            client_addresses: registry.nodes().map(|node| node.client_address.clone()).collect(),
            state: state_name(&state).to_owned(),
            node_name: self.0.node.name.clone(),
            node_id: status.node.as_ref().map_or(0, |node| node.id),
            cluster_id: registry.cluster_id.clone(),
            thumbprint: identity.thumbprint().to_string(),
            certificate: identity.certificate_der().to_vec(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            reason: self.reason(&state).await,
            status: Some(status),
        })
    }

    /// Forms a new cluster with this node as its only member.
    pub async fn bootstrap(&self, request: BootstrapRequest) -> Result<BootstrapResponse, Status> {
        let name = CertificateName::parse(&request.admin_name)
            .map_err(|why| convert::invalid("admin_name", why))?;
        let refused = |why: certificates::InputError| convert::invalid("admin_certificate", why);
        let given = zeroize::Zeroizing::new(request.admin_certificate);
        if certificates::is_pkcs12(&given) {
            // Do not ask for the PKCS#12 password. The owner can extract the certificate and send only that.
            let why = "must be a certificate in PEM or DER format, not a PKCS#12 file";
            return Err(convert::invalid("admin_certificate", why));
        }
        let upload = certificates::from_upload(&given, None).map_err(refused)?;
        let der = upload.single().map_err(refused)?;
        let parsed = certificates::parse(&der).map_err(refused)?;
        certificates::check_registrable(&parsed, Usage::Client, self.0.clock.wall())
            .map_err(refused)?;
        let thumbprint = Thumbprint::of(&der);
        if thumbprint == self.0.node.identity.load().thumbprint() {
            return Err(convert::invalid(
                "admin_certificate",
                "must not be the certificate of this node",
            ));
        }
        let (consensus, deadline) = (&self.0.consensus, Instant::now() + limits::DEADLINE_DEFAULT);
        let formed = consensus.bootstrap(der, name.as_str().to_owned(), deadline).await;
        let formed = formed.map_err(convert::status)?;
        tracing::info!(cluster_id = formed.cluster_id, admin = %thumbprint, "bootstrapped");
        Ok(BootstrapResponse {
            cluster_id: formed.cluster_id.clone(),
            node_id: consensus.local.node_id().0,
            admin_thumbprint: thumbprint.to_string(),
        })
    }

    /// Joins an existing cluster with a join token.
    pub async fn join_cluster(
        &self,
        request: JoinClusterRequest,
    ) -> Result<JoinClusterResponse, Status> {
        rookery_base::config::host_and_port(&request.address)
            .map_err(|why| convert::invalid("address", why))?;
        let text = zeroize::Zeroizing::new(request.token);
        let token: JoinToken = text.parse().map_err(|why| convert::invalid("token", why))?;
        let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
        let secret = token.expose_secret().to_vec();
        let joined =
            self.0.consensus.join(&request.address, token.id, secret, &token.pins, deadline);
        let (cluster_id, node_id) = joined.await.map_err(convert::status)?;
        Ok(JoinClusterResponse { cluster_id, node_id: node_id.0 })
    }

    /// Registers a certificate on behalf of the node's owner.
    pub async fn trust_certificate(
        &self,
        request: TrustCertificateRequest,
    ) -> Result<TrustCertificateResponse, Status> {
        let name =
            CertificateName::parse(&request.name).map_err(|why| convert::invalid("name", why))?;
        let clearance = parse::clearance(request.clearance)?;
        let grants = parse::grants(&request.grants, clearance)?;
        let given = zeroize::Zeroizing::new(request.certificate);
        let refused = |why: certificates::InputError| convert::invalid("certificate", why);
        let upload = certificates::from_upload(&given, None).map_err(refused)?;
        let private_key_dropped = upload.private_key_dropped;
        let parsed = certificates::parse(&upload.single().map_err(refused)?).map_err(refused)?;
        certificates::check_registrable(&parsed, Usage::Client, self.0.clock.wall())
            .map_err(refused)?;
        if parsed.thumbprint == self.0.node.identity.load().thumbprint() {
            return Err(convert::invalid(
                "certificate",
                "must not be the certificate of this node",
            ));
        }
        let put = log::PutCertificate {
            der: parsed.der.clone(),
            name: name.as_str().to_owned(),
            clearance: clearance.number(),
            grants,
            ..log::PutCertificate::default()
        };
        self.by_owner(owner_command::Command::Put(put)).await?;
        tracing::warn!(thumbprint = %parsed.thumbprint, %clearance, "a certificate was registered over the admin socket");
        Ok(TrustCertificateResponse {
            thumbprint: parsed.thumbprint.to_string(),
            name: name.as_str().to_owned(),
            clearance: clearance.into(),
            not_after_unix_ms: parsed.not_after.0,
            private_key_dropped,
        })
    }

    /// Deletes a certificate on behalf of the node's owner.
    pub async fn revoke_certificate(
        &self,
        request: RevokeCertificateRequest,
    ) -> Result<RevokeCertificateResponse, Status> {
        let thumbprint = complete(&self.0.consensus.local.registry(), &request.thumbprint)?;
        let delete =
            log::OwnerDelete { thumbprint: thumbprint.as_bytes().to_vec(), force: request.force };
        self.by_owner(owner_command::Command::Delete(delete)).await?;
        tracing::warn!(%thumbprint, force = request.force, "a certificate was deleted over the admin socket");
        Ok(RevokeCertificateResponse { thumbprint: thumbprint.to_string() })
    }

    /// Exports the recovery file of this node.
    pub async fn export_recovery(
        &self,
        request: ExportRecoveryRequest,
    ) -> Result<ExportRecoveryResponse, Status> {
        let force = request.force;
        let keys = self.0.keys.clone();
        let before = keys.exported().map_err(|error| node_keys::status(&error))?;
        if before.is_some() && !force {
            return Err(node_keys::status(&node_keys::Error::Exported));
        }
        let details = if before.is_some() { "repeated export, forced" } else { "first export" };
        self.record(EXPORT_RECOVERY, details).await?;
        let exported = tokio::task::spawn_blocking(move || keys.export(force)).await;
        let exported =
            exported.map_err(|e| convert::internal("Could not create the recovery export", e))?;
        let (content, key, master) = exported.map_err(|error| node_keys::status(&error))?;
        tracing::warn!(master_key = %master, details, "a recovery export was created over the admin socket");
        Ok(ExportRecoveryResponse {
            content,
            recovery_key: key.as_str().to_owned(),
            master_key_id: master.to_string(),
        })
    }
}

impl Service {
    /// Proposes a command on behalf of this node and records that it came from the admin socket.
    async fn by_owner(&self, command: owner_command::Command) -> Result<(), Status> {
        let owner = log::OwnerCommand { reason: REASON.to_owned(), command: Some(command) };
        self.as_member(Command::Owner(owner)).await
    }

    /// Records an action in the audit log before it is performed.
    async fn record(&self, operation: &str, details: &str) -> Result<(), Status> {
        let action = log::RecordAction {
            operation: operation.to_owned(),
            target: self.0.node.name.clone(),
            details: details.to_owned(),
            on_behalf_of: REASON.to_owned(),
            ..log::RecordAction::default()
        };
        self.as_member(Command::RecordAction(action)).await
    }

    async fn as_member(&self, command: Command) -> Result<(), Status> {
        match self.0.consensus.local.state() {
            State::Member => {}
            state @ (State::Passive(_) | State::Joining | State::Removed) => {
                return Err(convert::not_serving(&state));
            }
        }
        let command = log::ClusterCommand { command: Some(command) };
        rookery_cluster::check(&command).map_err(convert::refusal)?;
        let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
        let applied = self.0.consensus.proposals.propose_as_member(command, deadline).await;
        applied.map(drop).map_err(convert::status)
    }

    /// Returns why the node does not serve requests, or an empty string if it does.
    async fn reason(&self, state: &State) -> String {
        let reason = match state {
            State::Passive(why) => why,
            State::Joining => "the node is joining a cluster and waiting for the cluster state",
            State::Removed => {
                "the node was removed from its cluster; its data folder can no longer be used"
            }
            State::Member if health::serves(&self.0.consensus).await => "",
            State::Member => {
                let status = self.0.consensus.status.status_local();
                if status.disk_full && !status.disk_reserve_held {
                    "the node's disk is full, so its certificate registry may be stale"
                } else if !self.0.consensus.groups.is_reached() {
                    "no leader reaches this node; check that a majority of the nodes is running, and that they can \
                     connect to the address in advertise.peer"
                } else {
                    "the node cannot reach a leader, so its certificate registry may be stale"
                }
            }
        };
        reason.to_owned()
    }
}

/// Expands a prefix to the thumbprint of the one registered certificate that matches it. A full thumbprint is returned
/// without a lookup.
fn complete(registry: &Registry, text: &str) -> Result<Thumbprint, Status> {
    if let Ok(thumbprint) = text.parse() {
        return Ok(thumbprint);
    }
    let invalid = |why: String| convert::invalid("thumbprint", why);
    let prefix: ThumbprintPrefix =
        text.parse().map_err(|why: names::Invalid| invalid(why.to_string()))?;
    let least = limits::THUMBPRINT_PREFIX_DIGITS_MIN;
    if prefix.as_str().len() < least {
        return Err(invalid(format!("must have at least {least} digits")));
    }
    let (from, to) = prefix.bounds();
    let mut found = registry.certificates_between(from, to).map(|it| it.registration.thumbprint);
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => {
            Err(invalid("matches several certificates; add more digits".to_owned()))
        }
        (None, _) => Err(convert::not_found("certificate", text)),
    }
}

fn state_name(state: &State) -> &'static str {
    match state {
        State::Passive(_) => "passive",
        State::Joining => "joining",
        State::Member => "member",
        State::Removed => "removed",
    }
}
