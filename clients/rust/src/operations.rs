//! Waits for long-running operations, across failures of nodes and connections.

use std::time::Duration;

use rookery_proto::operation::v1::{
    Operation, WatchOperationRequest, operation_service_client::OperationServiceClient,
};
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::{Client, Error, client::Kind, error::Failure};

/// Nodes send a message at least every 5 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

impl Client {
    /// Waits until an operation has ended, however long that takes. Check `state` and `failed` in the result.
    ///
    /// # Errors
    /// Fails if a node refuses the call, or if no node responds within the client's timeout. The operation continues.
    pub async fn wait_for_operation(&self, database: &str, id: &str) -> Result<Operation, Error> {
        self.follow_operation(database, id, |_| ()).await
    }

    /// Like [`Client::wait_for_operation`], but also passes every update to `on_progress`.
    ///
    /// # Errors
    /// Same as for [`Client::wait_for_operation`].
    pub async fn follow_operation(
        &self,
        database: &str,
        id: &str,
        mut on_progress: impl FnMut(&Operation),
    ) -> Result<Operation, Error> {
        let request = WatchOperationRequest { database: database.to_owned(), id: id.to_owned() };
        let mut started = None;
        loop {
            let (mut messages, address) = self
                .call_with_address(Kind::Read, request.clone(), |channel, mut request| async move {
                    // The attempt timeout applies only to opening the stream.
                    request.metadata_mut().remove("grpc-timeout");
                    OperationServiceClient::new(channel).watch_operation(request).await
                })
                .await?;
            // If an error is permanent, the next attempt to open the stream reports it.
            while let Ok(Ok(Some(message))) = timeout(IDLE_TIMEOUT, messages.message()).await {
                let operation = message.operation.unwrap_or_default();
                // A new database with the same name can reuse the ID.
                if *started.get_or_insert(operation.started_unix_ms) != operation.started_unix_ms {
                    let why = "the database of the operation was deleted, and its name was reused";
                    return Err(Error::NotFound(Box::new(Failure::local(Code::NotFound, why))));
                }
                on_progress(&operation);
                if operation.ended_unix_ms != 0 {
                    return Ok(operation);
                }
            }
            self.avoid(&address);
            sleep(RECONNECT_DELAY).await;
        }
    }
}
