//! A bulk insert that survives the failure of nodes and connections.

use std::collections::VecDeque;

use futures::{
    Stream, StreamExt as _,
    stream::{BoxStream, Fuse},
};
use prost::Message as _;
use rookery_proto::document::v1::{BulkWriteRequest, BulkWriteResponse, OnExisting, Write};
use uuid::Uuid;

use crate::{Client, Duplex, Error, duplex::Retries};

/// Maximum number of unacknowledged batches. A node does not process more at a time.
const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// No further batch is taken while this many bytes are unacknowledged.
const BYTES_IN_FLIGHT_MAX: usize = 8 * 1024 * 1024;

impl Client {
    /// Returns a bulk insert of `batches`, each with a sequence number that is unique within the session. To resume
    /// after a restart of your program, send the same batches with the same numbers and session within 24 hours.
    #[must_use]
    pub fn bulk_insert<'a>(
        &self,
        database: &str,
        session: Uuid,
        on_existing: OnExisting,
        batches: impl Stream<Item = (u64, Vec<Write>)> + Send + 'a,
    ) -> BulkInsert<'a> {
        let header = BulkWriteRequest {
            database: database.to_owned(),
            session: session.to_string(),
            on_existing: on_existing.into(),
            ..Default::default()
        };
        BulkInsert {
            client: self.clone(),
            header,
            batches: batches.boxed().fuse(),
            in_flight_max: BATCHES_IN_FLIGHT_MAX,
            pending: VecDeque::new(),
            sent: 0,
            stream: None,
        }
    }
}

/// A running bulk insert. It makes progress only during [`BulkInsert::next`]. If the stream breaks, the unacknowledged
/// batches are sent again, to another node if possible. No batch is applied twice.
pub struct BulkInsert<'a> {
    client: Client,
    header: BulkWriteRequest,
    batches: Fuse<BoxStream<'a, (u64, Vec<Write>)>>,
    in_flight_max: usize,
    /// The unacknowledged batches and their sizes, oldest first.
    pending: VecDeque<(BulkWriteRequest, usize)>,
    /// How many of them were sent on the current stream.
    sent: usize,
    stream: Option<Duplex<BulkWriteRequest>>,
}

impl BulkInsert<'_> {
    /// Limits the number of batches in flight. With 1, they are applied in order. The default and maximum is 8.
    #[must_use]
    pub fn with_parallelism(self, batches: usize) -> Self {
        Self { in_flight_max: batches.clamp(1, BATCHES_IN_FLIGHT_MAX), ..self }
    }

    /// Lets the node split batches that exceed a work limit, instead of refusing them. Such a batch is not atomic: if
    /// it is refused, its first `written + skipped` writes are applied.
    #[must_use]
    pub fn with_split_batches(mut self) -> Self {
        self.header.split_batches = true;
        self
    }

    /// Returns the response to the next batch, or `None` after the last one. Check its `reason`: a refused batch does
    /// not stop the others. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if a node refuses the stream, or if it cannot be resumed within the client's timeout and retry policy.
    /// Unacknowledged batches may have been applied. Calling this method again resumes the insert.
    pub async fn next(&mut self) -> Result<Option<BulkWriteResponse>, Error> {
        let mut retries = Retries::default();
        loop {
            let error = match self.exchange().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            self.sent = 0;
            if !self.stream.take().is_some_and(|stream| stream.receiver.is_resumable()) {
                return Err(error);
            }
            retries.pause(&self.client, error).await?;
        }
    }

    /// Takes and sends batches until a response arrives.
    async fn exchange(&mut self) -> Result<Option<BulkWriteResponse>, Error> {
        let Self { client, header, batches, in_flight_max, pending, sent, stream } = self;
        let Duplex { sender, receiver } = match stream {
            Some(stream) => stream,
            None => stream.insert(client.open_stream(header.clone()).await?),
        };
        // Keep this future across iterations, so that sending does not restart its timeout.
        let mut response = std::pin::pin!(client.next_response(receiver));
        loop {
            let bytes: usize = pending.iter().map(|(_, bytes)| bytes).sum();
            let has_room = pending.len() < *in_flight_max && bytes < BYTES_IN_FLIGHT_MAX;
            let may_take = has_room && !batches.is_done();
            let unsent = pending.get(*sent);
            tokio::select! {
                biased;
                response = &mut response, if *sent > 0 => {
                    let response = response?;
                    pending.pop_front();
                    *sent -= 1;
                    return Ok(Some(response));
                }
                // If the stream has ended, the response reports why.
                Some(_) = async { Some(sender.send(unsent?.0.clone()).await) } => *sent += 1,
                batch = batches.next(), if may_take => pending.extend(batch.map(request)),
                else => return Ok(None),
            }
        }
    }
}

fn request((sequence, writes): (u64, Vec<Write>)) -> (BulkWriteRequest, usize) {
    let request = BulkWriteRequest { sequence, writes, ..Default::default() };
    let bytes = request.encoded_len();
    (request, bytes)
}
