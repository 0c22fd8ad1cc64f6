//! A subscription worker that survives the failure of nodes and connections.

use std::time::Duration;

use rookery_proto::document::v1::{
    ConsumeMode, ConsumeOpen, ConsumeRequest, SubscriptionBatch,
    consume_request::Message as Outgoing, consume_response::Message as Incoming,
};
use tokio::time::Instant;
use uuid::Uuid;

use crate::{Client, Duplex, Error, duplex::Retries, error::Attempt};

/// How long [`Worker::close`] waits for the node.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// An idle stream that has lasted this long was healthy, so earlier failures no longer count.
const HEALTHY_AFTER: Duration = Duration::from_secs(15);

impl Client {
    /// Returns a worker for a subscription. It connects on the first call of [`Worker::next`]. If `open.worker` is
    /// empty, the worker gets a random ID.
    #[must_use]
    pub fn worker(&self, mut open: ConsumeOpen) -> Worker {
        if open.worker.is_empty() {
            open.worker = Uuid::new_v4().to_string();
        }
        Worker { client: self.clone(), open, stream: None, awaits_acknowledgement: false }
    }
}

/// Receives the documents of a subscription. If its stream breaks, the worker reconnects with the same ID, on another
/// node if possible.
///
/// ```no_run
/// # use rookery_client::proto::document::v1::ConsumeOpen;
/// # async fn example(client: rookery_client::Client) -> Result<(), rookery_client::Error> {
/// let mut worker = client.worker(ConsumeOpen { database: "sales".into(), name: "billing".into(), ..Default::default() });
/// loop {
///     let batch = worker.next().await?;
///     for document in &batch.documents {
///         println!("{}", document.id);
///     }
///     worker.acknowledge(&batch.cursor).await?;
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Worker {
    client: Client,
    open: ConsumeOpen,
    stream: Option<Duplex<ConsumeRequest>>,
    awaits_acknowledgement: bool,
}

impl Worker {
    /// Waits for the next batch. If the previous one was not acknowledged, its documents are delivered again. This
    /// method is cancel safe.
    ///
    /// # Errors
    /// Fails if the worker is refused, for example with `SUBSCRIPTION_IN_USE` or `SUBSCRIPTION_TAKEN`, or if it cannot
    /// reconnect within the client's timeout.
    pub async fn next(&mut self) -> Result<SubscriptionBatch, Error> {
        if self.awaits_acknowledgement {
            // Only a new stream repeats a batch. The old one keeps the hold until then.
            self.stream = Some(self.connect().await?);
            self.awaits_acknowledgement = false;
        }
        let mut retries = Retries::default();
        loop {
            let stream = self.stream().await?;
            let started = Instant::now();
            match receive(stream).await {
                Ok(Incoming::Batch(batch)) => {
                    self.open.set_mode(ConsumeMode::Resume);
                    self.awaits_acknowledgement = true;
                    return Ok(batch);
                }
                Ok(Incoming::Acknowledged(_)) => {}
                Err(error) => {
                    if started.elapsed() >= HEALTHY_AFTER {
                        retries = Retries::default();
                    }
                    self.recover(&mut retries, error).await?;
                }
            }
        }
    }

    /// Stores the cursor of a processed batch. Once this succeeds, its documents are not delivered again until they
    /// change.
    ///
    /// # Errors
    /// Same as for [`Worker::next`]. The batch may then be delivered again.
    pub async fn acknowledge(&mut self, cursor: &str) -> Result<(), Error> {
        let mut retries = Retries::default();
        // If this call is cancelled, `next` must not rely on the state of the stream.
        self.awaits_acknowledgement = true;
        while let Err(error) = confirm(self.stream().await?, cursor).await {
            self.recover(&mut retries, error).await?;
        }
        self.awaits_acknowledgement = false;
        Ok(())
    }

    /// Ends the stream and waits until the subscription is free for another worker. Dropping the worker does the same
    /// without waiting.
    pub async fn close(self) {
        let Some(Duplex { sender, mut receiver }) = self.stream else { return };
        drop(sender);
        while let Ok(Some(_)) = receiver.next_within(CLOSE_TIMEOUT).await {}
    }

    async fn stream(&mut self) -> Result<&mut Duplex<ConsumeRequest>, Error> {
        let stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connect().await?,
        };
        Ok(self.stream.insert(stream))
    }

    async fn connect(&mut self) -> Result<Duplex<ConsumeRequest>, Error> {
        let first = ConsumeRequest { message: Some(Outgoing::Open(self.open.clone())) };
        let stream = self.client.open_stream(first).await?;
        // Otherwise a reconnecting worker could take the subscription back from its successor.
        if self.open.mode() != ConsumeMode::Wait {
            self.open.set_mode(ConsumeMode::Resume);
        }
        Ok(stream)
    }

    /// Drops the failed stream, and waits before the next attempt if one can help.
    async fn recover(&mut self, retries: &mut Retries, error: Error) -> Result<(), Error> {
        if !self.stream.take().is_some_and(|stream| stream.receiver.is_resumable()) {
            return Err(error);
        }
        retries.pause(&self.client, error).await
    }
}

/// Sends an acknowledgement and waits for its confirmation. A batch that arrives in between is outdated.
async fn confirm(stream: &mut Duplex<ConsumeRequest>, cursor: &str) -> Result<(), Error> {
    let message = Some(Outgoing::Acknowledge(cursor.to_owned()));
    stream.sender.send(ConsumeRequest { message }).await;
    while !matches!(receive(stream).await?, Incoming::Acknowledged(stored) if stored == cursor) {}
    Ok(())
}

async fn receive(stream: &mut Duplex<ConsumeRequest>) -> Result<Incoming, Error> {
    while let Some(response) = stream.receiver.next().await? {
        if let Some(message) = response.message {
            return Ok(message);
        }
    }
    let ended = tonic::Status::unavailable("the node ended the stream");
    Err(stream.receiver.fail(Attempt::of(&ended)))
}
