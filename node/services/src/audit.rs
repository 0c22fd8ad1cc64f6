//! The audit service: list, follow, verify and export the audit log. The service is read-only, except that it records
//! each export.

mod filter;
mod walks;

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use prost::Message as _;
use rookery_authz::ServerOperation;
use rookery_cluster::audit_view::AuditView;
use rookery_database::page_token::Binding;
use rookery_edge::{Edge, call::Deadline, convert, decision::Call};
use rookery_proto::{
    Reason,
    audit::v1::{
        ExportRequest, ExportResponse, Filter as FilterMessage, ListRecordsRequest,
        ListRecordsResponse, TailRecordsRequest, TailRecordsResponse, VerifyRequest,
        VerifyResponse,
    },
    log::v1::AuditRecord,
};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    task::spawn_blocking,
    time::{Duration, Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use self::filter::Filter;
use crate::{Services, contract::Answers, limits, page_size, page_start, request_id};

/// How often a stream without new records checks whether the reader still has access.
const TAIL_DECIDED_EVERY: Duration = Duration::from_secs(1);

/// The audit service.
pub(crate) struct Service {
    services: Arc<Services>,
    walks: Arc<Semaphore>,
    tails: Arc<Semaphore>,
}

impl Service {
    /// Creates the service, with its own limits for scans and streams.
    pub(crate) fn new(services: &Arc<Services>) -> Self {
        Self {
            services: services.clone(),
            walks: Arc::new(Semaphore::new(limits::AUDIT_WALKS_MAX)),
            tails: Arc::new(Semaphore::new(limits::AUDIT_TAILS_MAX)),
        }
    }

    pub(super) fn services(&self) -> &Services {
        &self.services
    }

    pub(crate) async fn list_records(
        &self,
        call: Call<ListRecordsRequest>,
    ) -> Result<ListRecordsResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let wanted = request.filter.unwrap_or_default();
        let filter = Filter::parse(&wanted)?;
        let size = page_size(request.page_size)?;
        let binding = Binding::new(context.thumbprint(), "audit")
            .field(&wanted.encode_to_vec())
            .field(&[u8::from(request.oldest_first)]);
        let start = page_start(&binding, &request.page_token)?;
        let start = start.map(|position| sequence(&position)).transpose()?;
        let view = self.services.consensus.audit.view(&permit, context.deadline).await;
        let view = view.map_err(convert::status)?;
        let page = Page { size, filter, oldest_first: request.oldest_first };
        let looked = spawn_blocking(move || page.read_records(&view, start)).await;
        let (records, next) = looked.map_err(lost)?.map_err(convert::status)?;
        let next = next.map(|sequence| binding.encode(&sequence.to_be_bytes()));
        Ok(ListRecordsResponse { records, next_page_token: next.unwrap_or_default() })
    }

    pub(crate) async fn tail_records(
        &self,
        call: Call<TailRecordsRequest>,
    ) -> Result<Answers<TailRecordsResponse>, Status> {
        let extensions = call.extensions().clone();
        let Call { message: request, permit, context, .. } = call;
        let place = self.tails.clone().try_acquire_owned();
        let place = place.map_err(|_| busy("audit log streams"))?;
        let filter = Filter::parse(request.filter.as_ref().unwrap_or(&Default::default()))?;
        let after = match request.after_sequence {
            0 => {
                let view = self.services.consensus.audit.view(&permit, context.deadline).await;
                view.map_err(convert::status)?.head().sequence
            }
            given => given,
        };
        let (records, queue) = mpsc::channel(limits::AUDIT_TAIL_QUEUE);
        let (ending, ended) = oneshot::channel();
        let edge = self.services.edge.clone();
        tokio::spawn(async move {
            let tail = Tail { edge, extensions, filter, after, records };
            let end = tail.run().await;
            let _ = ending.send(end); // The reader may have disconnected.
            drop(place);
        });
        Ok(answers(queue, ended))
    }

    pub(crate) async fn verify(&self, call: Call<VerifyRequest>) -> Result<VerifyResponse, Status> {
        let Call { permit, context, .. } = call;
        let walk = self.walks.clone().try_acquire_owned();
        let walk = walk.map_err(|_| busy("audit log scans"))?;
        let view = self.services.consensus.audit.view(&permit, context.deadline).await;
        let view = Arc::new(view.map_err(convert::status)?);
        let walked = spawn_blocking({
            let view = view.clone();
            move || {
                let _walk = walk;
                view.walk()
            }
        });
        let walked = walked.await.map_err(lost)?;
        let heads = self.services.consensus.audit.peer_heads(&view).await;
        let own = self.services.node.identity.load().thumbprint();
        let node_id = context.registry.member(&own).map_or(0, |node| node.id);
        Ok(walks::verify_response(node_id, walked, heads))
    }

    pub(crate) async fn export(
        &self,
        call: Call<ExportRequest>,
    ) -> Result<Answers<ExportResponse>, Status> {
        let operation = ServerOperation::ExportAudit;
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let walk = self.walks.clone().try_acquire_owned();
        let walk = walk.map_err(|_| busy("audit log scans"))?;
        self.services.audited_as(&context, Some(id), operation, "audit log", "").await?;
        let view = self.services.consensus.audit.view(&permit, context.deadline).await;
        let view = view.map_err(convert::status)?;
        let own = self.services.node.identity.load();
        let node_id = context.registry.member(&own.thumbprint()).map_or(0, |node| node.id);
        let at = self.services.clock.wall();
        let export =
            walks::Export { view, own, node_id, at, patience: limits::AUDIT_TAIL_PATIENCE };
        let (lines, queue) = mpsc::channel(limits::AUDIT_TAIL_QUEUE);
        let (ending, ended) = oneshot::channel();
        spawn_blocking(move || {
            let end = export.write(&lines);
            drop(lines);
            let _ = ending.send(end); // The reader may have disconnected.
            drop(walk);
        });
        Ok(answers(queue, ended))
    }
}

/// Streams the items that a task sends to a queue. If the task fails, its error is the last item.
pub(crate) fn answers<T: Send + 'static>(
    queue: mpsc::Receiver<T>,
    ended: oneshot::Receiver<Result<(), Status>>,
) -> Answers<T> {
    let end = stream::once(ended).filter_map(|end| async move {
        match end {
            Ok(Ok(())) => None,
            Ok(Err(status)) => Some(Err(status)),
            Err(_) => Some(Err(convert::internal(
                "The stream ended unexpectedly",
                "the streaming task has stopped",
            ))),
        }
    });
    Box::pin(ReceiverStream::new(queue).map(Ok).chain(end))
}

fn sequence(position: &[u8]) -> Result<u64, Status> {
    let position = <[u8; 8]>::try_from(position);
    let position = position.map_err(|_| {
        convert::invalid("page_token", "must come from the previous page of this list")
    })?;
    Ok(u64::from_be_bytes(position))
}

fn lost(error: tokio::task::JoinError) -> Status {
    convert::internal("The audit log could not be read", error)
}

pub(crate) fn busy(what: &str) -> Status {
    convert::Answer::new(
        Code::ResourceExhausted,
        Reason::TooMany,
        format!("This node has reached its limit of concurrent {what}. Retry later, or use another node."),
    )
    .status()
}

pub(crate) fn too_slow(what_to_do: &str) -> Status {
    let message = format!("The stream was closed because the client read too slowly. {what_to_do}");
    convert::Answer::new(Code::ResourceExhausted, Reason::ReaderTooSlow, message).status()
}

/// One page of a list.
struct Page {
    size: usize,
    filter: Filter,
    oldest_first: bool,
}

impl Page {
    /// Returns the records of the page, and the position at which the next page begins. `start` is exclusive: the page
    /// contains the records before it (newest first) or after it (oldest first).
    fn read_records(
        &self,
        view: &AuditView,
        start: Option<u64>,
    ) -> Result<(Vec<AuditRecord>, Option<u64>), rookery_consensus::Error> {
        let mut at = start.unwrap_or(match self.oldest_first {
            true => view.first(),
            false => view.head().sequence + 1,
        });
        let (mut found, mut bytes, mut looked_at) = (Vec::new(), 0, 0);
        loop {
            let records = match self.oldest_first {
                true => view.after(at)?,
                false => view.before(at)?,
            };
            if records.is_empty() {
                return Ok((found, None));
            }
            for record in records {
                at = record.sequence;
                looked_at += 1;
                if self.filter.fits(&record) {
                    bytes += record.encoded_len();
                    found.push(record);
                }
                if found.len() >= self.size || bytes >= limits::PAGE_BYTES_MAX {
                    return Ok((found, Some(at)));
                }
            }
            if looked_at >= limits::AUDIT_LOOKED_AT_MAX {
                return Ok((found, Some(at)));
            }
        }
    }
}

/// A stream of new records.
struct Tail {
    edge: Arc<Edge>,
    extensions: http::Extensions,
    filter: Filter,
    after: u64,
    records: mpsc::Sender<TailRecordsResponse>,
}

impl Tail {
    /// Runs until the reader disconnects, loses access or is too slow. Access is checked before each batch, and every
    /// second if there are no new records.
    async fn run(mut self) -> Result<(), Status> {
        let mut changes = self.edge.consensus.local.audit_changes();
        loop {
            changes.mark_unchanged();
            let deadline = Deadline(Instant::now() + limits::FRESHNESS_WAIT);
            self.extensions.insert(deadline);
            let operation = ServerOperation::ViewAudit;
            let (permit, _) = self.edge.decide_extensions(&self.extensions, operation).await?;
            let view = self.edge.consensus.audit.view_here(&permit).map_err(convert::status)?;
            if self.pass_on(view).await? {
                continue;
            }
            tokio::select! {
                changed = changes.changed() => {
                    if changed.is_err() {
                        return Ok(());
                    }
                }
                () = sleep(TAIL_DECIDED_EVERY) => {}
                () = self.records.closed() => return Ok(()),
            }
        }
    }

    /// Sends one batch. Returns whether more records may be available immediately.
    async fn pass_on(&mut self, view: AuditView) -> Result<bool, Status> {
        let after = self.after;
        let read = spawn_blocking(move || view.after(after)).await;
        let read = read.map_err(lost)?.map_err(|error| convert::status(error.into()))?;
        let Some(last) = read.last() else { return Ok(false) };
        self.after = last.sequence;
        let records: Vec<_> = read.into_iter().filter(|it| self.filter.fits(it)).collect();
        if records.is_empty() {
            return Ok(true);
        }
        let sent = self.records.send(TailRecordsResponse { records });
        match timeout(limits::AUDIT_TAIL_PATIENCE, sent).await {
            Ok(_) => Ok(true), // `run` detects that the reader has disconnected.
            Err(_) => Err(too_slow("Resume from the last sequence number you received.")),
        }
    }
}

#[cfg(test)]
mod tests;
