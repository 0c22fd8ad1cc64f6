//! Bidirectional streams, on which uploads, bulk inserts and subscription workers are built.

use std::{sync::Arc, time::Duration};

use http::uri::PathAndQuery;
use rookery_proto::{DuplexRequest, codec::CountingCodec};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, client::Grpc, transport::Channel};

use crate::{
    Client, Error, Reason,
    client::{Kind, message_bytes_max},
    error::Attempt,
};

/// An open bidirectional stream. Use both halves concurrently: a node stops reading if its responses are not read.
#[derive(Debug)]
pub struct Duplex<Q: DuplexRequest> {
    /// Sends the messages after the first one.
    pub sender: DuplexSender<Q>,
    /// Receives the responses.
    pub receiver: DuplexReceiver<Q::Response>,
}

impl Client {
    /// Opens the bidirectional stream that `first` belongs to. Retries and timeouts apply only until a node has accepted
    /// this message.
    ///
    /// # Errors
    /// Returns an [`Error`] if the first message is refused or no node is available.
    pub async fn open_stream<Q: DuplexRequest>(&self, first: Q) -> Result<Duplex<Q>, Error> {
        let leader = self.at_leader(&first.database().to_ascii_lowercase());
        let ((sender, messages), address) =
            leader.as_ref().unwrap_or(self).call_with_address(Kind::Read, first, open::<Q>).await?;
        let receiver =
            DuplexReceiver { client: self.clone(), address, messages, is_resumable: false };
        Ok(Duplex { sender, receiver })
    }
}

type Halves<Q> = (DuplexSender<Q>, Streaming<<Q as DuplexRequest>::Response>);

async fn open<Q: DuplexRequest>(
    channel: Channel,
    mut request: Request<Q>,
) -> Result<Response<Halves<Q>>, Status> {
    // The attempt timeout applies only to opening the stream.
    request.metadata_mut().remove("grpc-timeout");
    let (sender, rest) = mpsc::channel(1);
    let request = request.map(|first| {
        let _ = sender.try_send(first); // A new channel has room.
        ReceiverStream::new(rest)
    });
    let mut grpc = Grpc::new(channel)
        .max_decoding_message_size(message_bytes_max())
        .max_encoding_message_size(message_bytes_max());
    grpc.ready().await.map_err(|error| Status::from_error(Box::new(error)))?;
    let codec = CountingCodec::<Q, Q::Response>::default();
    let response = grpc.streaming(request, PathAndQuery::from_static(Q::PATH), codec).await?;
    Ok(response.map(|messages| (DuplexSender(sender), messages)))
}

/// The sending half of a stream. Dropping all clones tells the node that no more messages follow.
#[derive(Debug, Clone)]
pub struct DuplexSender<Q>(mpsc::Sender<Q>);

impl<Q> DuplexSender<Q> {
    /// Sends a message as soon as flow control allows it. Returns false if the stream has ended; the receiver then
    /// reports why. If the call is cancelled, the message is not sent.
    pub async fn send(&self, message: Q) -> bool {
        self.0.send(message).await.is_ok()
    }
}

/// The receiving half of a stream.
#[derive(Debug)]
pub struct DuplexReceiver<R> {
    client: Client,
    address: Arc<str>,
    messages: Streaming<R>,
    is_resumable: bool,
}

impl<R> DuplexReceiver<R> {
    /// Returns the next response, or `None` at the end of the stream. This method is cancel safe.
    ///
    /// # Errors
    /// Returns the error that ended the stream.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        let received = self.messages.message().await;
        received.map_err(|status| self.fail(Attempt::of(&status)))
    }

    /// Same as [`Self::next`], with a timeout.
    ///
    /// # Errors
    /// Returns the error that ended the stream, or [`Error::Timeout`].
    pub async fn next_within(&mut self, timeout: Duration) -> Result<Option<R>, Error> {
        let received = tokio::time::timeout(timeout, self.next()).await;
        received.map_err(|_| self.fail(Attempt::timed_out(timeout)))?
    }

    /// Returns whether a new stream may succeed after the last error.
    #[must_use]
    pub fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    pub(crate) fn fail(&mut self, failure: Attempt) -> Error {
        // When a certificate loses any permission, the node closes all its streams, even those that are still allowed.
        self.is_resumable = !matches!(&failure, Attempt::Answered(refusal) if refusal.reason != Reason::RightsChanged);
        if self.is_resumable {
            self.client.avoid(&self.address);
        }
        failure.into_error()
    }
}

/// Counts the failures of a stream since it last made progress.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    failures: u32,
    first_failure: Option<Instant>,
}

impl Retries {
    /// Waits before the next attempt. Returns `error` instead if the client's timeout or attempts are used up.
    pub(crate) async fn pause(&mut self, client: &Client, error: Error) -> Result<(), Error> {
        self.failures += 1;
        let options = client.options();
        let elapsed = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        if self.failures >= options.policy.attempts_max || elapsed >= options.timeout {
            return Err(error);
        }
        let retry_after = error.failure().and_then(|failure| failure.retry_after);
        tokio::time::sleep(options.policy.pause(self.failures, retry_after, rand::random())).await;
        Ok(())
    }
}
