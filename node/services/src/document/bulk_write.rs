//! The handler of `BulkWrite`. It reads a request only while the pipeline has room, so flow control slows the client down.

use futures::{StreamExt as _, stream};
use rookery_edge::{
    convert,
    database_streams::{Authorizer, Messages},
    decision::{Call, DatabaseCall},
    request_streams::{HeldMemory, Requests},
};
use rookery_proto::{
    document::v1::{BulkWriteRequest, BulkWriteResponse, OnExisting},
    log::v1::Refusal,
    refusal::write_index,
};
use tonic::{Response, Status};

use super::{Service, batch_element};
use crate::bulk::{Outcome, Pipeline, Splitting};

impl Service {
    pub(crate) async fn bulk_write(
        &self,
        call: DatabaseCall<BulkWriteRequest>,
        requests: Requests<BulkWriteRequest>,
    ) -> Result<Messages<BulkWriteResponse>, Status> {
        let session = call.message.session.parse().map_err(|_| {
            convert::invalid("session", "must be a UUID; generate one with `uuidgen`")
        })?;
        let on_existing = OnExisting::try_from(call.message.on_existing)
            .map_err(|why| convert::invalid("on_existing", why))?;
        if !call.message.writes.is_empty() {
            let why = "must be empty in the first message; send batches in the following ones";
            return Err(convert::invalid("writes", why));
        }
        let splitting = call.message.split_batches.then(|| Splitting {
            authorizer: Authorizer::new(&self.0.edge, &call),
            database: call.message.database.clone(),
        });
        let pipeline = Pipeline::new(&self.0, session, on_existing, splitting);
        let load = Load { requests, pipeline, end: None };
        let responses = stream::try_unfold(load, |mut load| async move {
            Ok::<_, Status>(load.next().await?.map(|it| (Response::new(response(it)), load)))
        });
        Ok(responses.boxed())
    }
}

struct Load {
    requests: Requests<BulkWriteRequest>,
    pipeline: Pipeline,
    /// How the requests ended. An error is reported after the results of the batches before it.
    end: Option<Result<(), Status>>,
}

impl Load {
    async fn next(&mut self) -> Result<Option<(u64, Outcome)>, Status> {
        loop {
            let may_read = self.end.is_none() && self.pipeline.has_room();
            let may_acknowledge = !self.pipeline.is_empty();
            let received = tokio::select! {
                biased;
                result = self.pipeline.next(), if may_acknowledge => return result.transpose(),
                received = self.requests.next(), if may_read => received,
                else => return self.end.take().transpose().map(|_| None),
            };
            match received {
                Ok(Some(received)) => self.push(received.call, received.memory),
                end => self.end = Some(end.map(drop)),
            }
        }
    }

    fn push(&mut self, call: DatabaseCall<BulkWriteRequest>, memory: HeldMemory) {
        let Call { message: BulkWriteRequest { sequence, writes, .. }, permit, .. } = call;
        match writes.into_iter().enumerate().map(batch_element).collect() {
            Ok(writes) => self.pipeline.push(permit, sequence, writes, memory),
            Err(refusal) => self.pipeline.refuse(sequence, refusal),
        }
    }
}

fn response(
    (sequence, Outcome { written, skipped, refusal }): (u64, Outcome),
) -> BulkWriteResponse {
    let refusal = refusal.unwrap_or_default();
    let write_index = write_index(&refusal).and_then(|index| u32::try_from(index).ok());
    let Refusal { reason, message, field, .. } = refusal;
    BulkWriteResponse { sequence, written, skipped, reason, message, field, write_index }
}
