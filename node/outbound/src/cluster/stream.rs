//! Calls to another Rookery cluster that return a stream of messages.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use prost::Message;
use rookery_base::{destination::Endpoint, limits::MESSAGE_BYTES_MAX};
use rookery_proto::log::v1::Refusal;
use tokio::time::{Instant, sleep};

use super::{Cluster, Connection, MALFORMED, connect, decode, frame, refusal_in};
use crate::{Connector, Error, client::within, limits};

/// The size of the prefix of a message: a flag for compression, and its length.
const PREFIX_BYTES: usize = 5;

/// The responses of one call. It has a connection of its own, which is cut when it is dropped.
pub struct Responses {
    connector: Connector,
    endpoint: Endpoint,
    connection: Connection,
    body: Incoming,
    buffer: BytesMut,
    deadline: Instant,
}

impl Cluster {
    /// Returns another client with the same target and login.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self {
            connector: self.connector.clone(),
            tls: Arc::clone(&self.tls),
            endpoints: self.endpoints.clone(),
            connection: None,
        }
    }

    /// Like [`Self::call`], for an RPC that returns a stream. Only opening the stream is repeated.
    ///
    /// # Errors
    /// Same as for [`Self::call`].
    pub async fn open_stream(
        &mut self,
        rpc: &str,
        request: &impl Message,
        patience: Duration,
    ) -> Result<Result<Responses, Refusal>, Error> {
        let (body, end) = (frame(request)?, Instant::now() + patience);
        loop {
            match within(limits::CALL_TIMEOUT, self.try_open(rpc, body.clone())).await {
                Err(Error::Unreachable) if Instant::now() < end => self.endpoints.rotate_left(1),
                result => return result,
            }
            sleep(limits::CALL_RETRY_PAUSE).await;
        }
    }

    async fn try_open(
        &mut self,
        rpc: &str,
        body: Bytes,
    ) -> Result<Result<Responses, Refusal>, Error> {
        let endpoint = self.endpoints.first().cloned().ok_or(MALFORMED)?;
        let mut connection = connect(&self.connector, &self.tls, &endpoint).await?;
        let (head, body) = connection.send(&endpoint, rpc, body).await?.into_parts();
        // An error that precedes all messages is sent in the headers.
        if head.headers.contains_key("grpc-status") {
            return refusal_in(&head.headers)?.map(Err).ok_or(Error::Unreachable);
        }
        let (connector, deadline) =
            (self.connector.clone(), Instant::now() + limits::STREAM_TIMEOUT);
        Ok(Ok(Responses {
            connector,
            endpoint,
            connection,
            body,
            buffer: BytesMut::new(),
            deadline,
        }))
    }
}

impl Responses {
    /// Checks the outbound rules again, and returns the next message. Call it only if a message must follow: the end
    /// of the stream is an error.
    ///
    /// # Errors
    /// Same as for [`Cluster::call`].
    pub async fn receive<R: Message + Default>(&mut self) -> Result<Result<R, Refusal>, Error> {
        let policy = self.connector.check(&self.endpoint, false)?;
        let allowed = policy.check_address(&self.endpoint, self.connection.address, false);
        allowed.map_err(|denial| Error::NotAllowed(self.endpoint.clone(), denial))?;
        let left =
            self.deadline.checked_duration_since(Instant::now()).ok_or(Error::Unreachable)?;
        match within(left.min(limits::REQUEST_TIMEOUT), self.read_message()).await? {
            Ok(message) => decode(&message).map(Ok),
            Err(refused) => Ok(Err(refused)),
        }
    }

    async fn read_message(&mut self) -> Result<Result<BytesMut, Refusal>, Error> {
        loop {
            if let Some(message) = take_message(&mut self.buffer)? {
                return Ok(Ok(message));
            }
            let Some(Ok(part)) = self.body.frame().await else { return Err(Error::Unreachable) };
            if let Some(trailers) = part.trailers_ref() {
                return refusal_in(trailers)?.map(Err).ok_or(Error::Unreachable);
            }
            self.buffer.extend_from_slice(&part.into_data().unwrap_or_default());
        }
    }
}

/// Removes the first message with its prefix, if it is complete.
fn take_message(buffer: &mut BytesMut) -> Result<Option<BytesMut>, Error> {
    let Some(&[_, a, b, c, d]) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
    if length > MESSAGE_BYTES_MAX {
        return Err(Error::Unreachable);
    }
    let end = PREFIX_BYTES + length;
    Ok((buffer.len() >= end).then(|| buffer.split_to(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_taken_when_they_are_complete_and_not_too_large() {
        for (bytes, expected) in [
            (vec![0_u8, 0, 0, 0], Ok(None)),
            (vec![0, 0, 0, 0, 2, 7], Ok(None)),
            (vec![0, 0, 0, 0, 2, 7, 7, 0], Ok(Some(7))),
            (vec![0, 255, 255, 255, 255], Err(Error::Unreachable)),
        ] {
            let taken = take_message(&mut BytesMut::from(bytes.as_slice()));
            assert_eq!(taken.map(|message| message.map(|it| it.len())), expected, "{bytes:?}");
        }
    }
}
