//! A client for administering a local node through its admin socket. No certificate is needed.

use std::{path::Path, time::Duration};

use rookery_proto::admin::v1::{
    BootstrapRequest, BootstrapResponse, ExportRecoveryRequest, ExportRecoveryResponse,
    GetNodeStateRequest, GetNodeStateResponse, JoinClusterRequest, JoinClusterResponse,
    RevokeCertificateRequest, RevokeCertificateResponse, TrustCertificateRequest,
    TrustCertificateResponse, admin_service_client::AdminServiceClient,
};
use tonic::{Response, Status, transport::Channel};

use crate::{Error, connect, error::Attempt};

/// Default call timeout.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// A client for one admin socket. Calls are never retried.
#[derive(Debug, Clone)]
pub struct Admin {
    client: AdminServiceClient<Channel>,
    timeout: Duration,
}

/// Returns a client for the socket at `path`. It connects on the first call.
#[must_use]
pub fn connect(path: &Path) -> Admin {
    let channel = connect::unix_channel(path.to_owned());
    Admin { client: AdminServiceClient::new(channel), timeout: TIMEOUT_DEFAULT }
}

impl Admin {
    /// Returns a copy of this client with a different timeout.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Returns the state of the node and whether it is ready.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn node_state(&self) -> Result<GetNodeStateResponse, Error> {
        let mut client = self.client.clone();
        self.limited(client.get_node_state(GetNodeStateRequest {})).await
    }

    /// Creates a cluster of one node and registers its first Cluster Admin.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn bootstrap(
        &self,
        admin_certificate: Vec<u8>,
        admin_name: &str,
    ) -> Result<BootstrapResponse, Error> {
        let request = BootstrapRequest { admin_certificate, admin_name: admin_name.to_owned() };
        let mut client = self.client.clone();
        self.limited(client.bootstrap(request)).await
    }

    /// Makes the node join an existing cluster.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn join(&self, address: &str, token: &str) -> Result<JoinClusterResponse, Error> {
        let request = JoinClusterRequest { address: address.to_owned(), token: token.to_owned() };
        let mut client = self.client.clone();
        self.limited(client.join_cluster(request)).await
    }

    /// Exports a recovery file that unlocks the node's data folder without its master key. Requires `force` if one has
    /// already been exported.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn export_recovery(&self, force: bool) -> Result<ExportRecoveryResponse, Error> {
        let mut client = self.client.clone();
        self.limited(client.export_recovery(ExportRecoveryRequest { force })).await
    }

    /// Registers a certificate. This restores access if no administrator has a valid certificate left.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn trust_certificate(
        &self,
        request: TrustCertificateRequest,
    ) -> Result<TrustCertificateResponse, Error> {
        let mut client = self.client.clone();
        self.limited(client.trust_certificate(request)).await
    }

    /// Deletes the registration of a certificate.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn revoke_certificate(
        &self,
        request: RevokeCertificateRequest,
    ) -> Result<RevokeCertificateResponse, Error> {
        let mut client = self.client.clone();
        self.limited(client.revoke_certificate(request)).await
    }

    async fn limited<R>(
        &self,
        call: impl Future<Output = Result<Response<R>, Status>>,
    ) -> Result<R, Error> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(Error::from_status(&status)),
            Err(_) => Err(Attempt::timed_out(self.timeout).into_error()),
        }
    }
}
