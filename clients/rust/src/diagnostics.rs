//! The streams for troubleshooting. Retries and timeouts apply only until a stream has started.

use rookery_proto::monitoring::v1::{
    self as monitoring, debug_service_client::DebugServiceClient,
    log_service_client::LogServiceClient, traffic_service_client::TrafficServiceClient,
};
use tonic::Streaming;

use crate::{Client, Error, client::Kind};

impl Client {
    /// Streams the log events of the nodes.
    ///
    /// # Errors
    /// Returns an [`Error`] if the stream cannot be started. A later error ends the stream with a gRPC status.
    pub async fn tail_logs(
        &self,
        request: monitoring::TailLogsRequest,
    ) -> Result<Streaming<monitoring::TailLogsResponse>, Error> {
        self.call(Kind::Read, request, |channel, request| async move {
            LogServiceClient::new(channel).tail_logs(request).await
        })
        .await
    }

    /// Streams the calls that the nodes serve.
    ///
    /// # Errors
    /// Same as for [`Client::tail_logs`].
    pub async fn watch_traffic(
        &self,
        request: monitoring::WatchTrafficRequest,
    ) -> Result<Streaming<monitoring::WatchTrafficResponse>, Error> {
        self.call(Kind::Read, request, |channel, request| async move {
            TrafficServiceClient::new(channel).watch_traffic(request).await
        })
        .await
    }

    /// Streams the bytes of a debug package.
    ///
    /// # Errors
    /// Same as for [`Client::tail_logs`].
    pub async fn collect_package(
        &self,
        request: monitoring::CollectPackageRequest,
    ) -> Result<Streaming<monitoring::CollectPackageResponse>, Error> {
        self.call(Kind::Read, request, |channel, request| async move {
            DebugServiceClient::new(channel).collect_package(request).await
        })
        .await
    }
}
