//! Runs an import in three stages with short queues between them: receive, parse, write.
//!
//! Batches are committed in order, so an import that fails has written a prefix of the file.

mod dry_run;
mod extras;
pub(super) mod stored;
mod window;

use std::{
    io::{self, Cursor, Read},
    sync::Arc,
};

use futures::StreamExt as _;
use rookery_authz::{DatabasePermit, ServerOperation};
use rookery_base::names::RequestId;
use rookery_edge::{
    convert,
    database_streams::{Authorizer, Messages},
    decision::DatabaseCall,
    request_streams::Requests,
};
use rookery_exchange::{Options, Report, Sink, Step};
use rookery_proto::{
    Reason,
    document::v1::OnExisting,
    exchange::v1::{ImportDatabaseRequest, ImportDatabaseResponse, ImportMapping, ImportMode},
    log::v1::{DatabaseOutcome, DocumentWrite, Refusal, StartOperation, document_write::Operation},
    refusal::{INCOMPLETE_FILE, without_write, write_index},
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use crate::{
    Services, bulk,
    operation::LocalOperation,
    request_id,
    uploads::{Upload, content_id},
};

/// Starts an import. Every attempt is a new operation, because an interrupted operation cannot continue.
pub(super) async fn start(
    services: &Arc<Services>,
    call: DatabaseCall<ImportDatabaseRequest>,
    requests: Requests<ImportDatabaseRequest>,
) -> Result<Messages<ImportDatabaseResponse>, Status> {
    let (request, context) = (&call.message, &call.context);
    let session = request_id(&request.request_id)?;
    let (on_existing, mut start) = parse_mode(request.on_existing)?;
    if request.dry_run {
        "dry run".clone_into(&mut start.description);
    }
    let (kind, database) = (ServerOperation::ImportDatabase, request.database.clone());
    let id = services.start_server_operation(context, kind, &database, "", start).await?;
    let operation = LocalOperation::claim(services, context, kind.name(), &database, &id)
        .await?
        .ok_or_else(interrupted)?;
    let (responses, receiver) = mpsc::channel(1);
    let authorizer = Authorizer::new(&services.edge, &call);
    let import = Import {
        services: services.clone(),
        authorizer,
        database,
        session,
        on_existing,
        operation,
        responses: Some(responses.clone()),
        mapping: request.mapping.clone().unwrap_or_default(),
        is_dry_run: request.dry_run,
    };
    let run = import.run_upload(call.message, call.permit, requests, responses);
    tokio::spawn(rookery_base::cpu::inherit(run));
    Ok(ReceiverStream::new(receiver).map(|response| response.map(Response::new)).boxed())
}

/// Parses the field `on_existing`, and describes the operation.
fn parse_mode(mode: i32) -> Result<(OnExisting, StartOperation), Status> {
    let mode = ImportMode::try_from(mode).map_err(|why| convert::invalid("on_existing", why))?;
    let (on_existing, name) = match mode {
        ImportMode::Unspecified | ImportMode::Fail => (OnExisting::Fail, "fail"),
        ImportMode::Skip => (OnExisting::Skip, "skip"),
        ImportMode::Overwrite => (OnExisting::Overwrite, "overwrite"),
    };
    // Every reader sees the description. A writer who knew the request ID could use up those of later batches.
    let description = format!("on existing: {name}");
    Ok((
        on_existing,
        StartOperation { unit: "documents".into(), description, ..Default::default() },
    ))
}

type Responses = mpsc::Sender<Result<ImportDatabaseResponse, Status>>;

struct Import {
    services: Arc<Services>,
    authorizer: Authorizer,
    database: String,
    session: RequestId,
    on_existing: OnExisting,
    operation: LocalOperation,
    /// `None` if the node reads the file itself.
    responses: Option<Responses>,
    mapping: ImportMapping,
    is_dry_run: bool,
}

impl Import {
    /// Imports the file that the client sends, and ends the operation.
    async fn run_upload(
        self,
        first: ImportDatabaseRequest,
        permit: DatabasePermit,
        requests: Requests<ImportDatabaseRequest>,
        responses: Responses,
    ) {
        let ImportDatabaseRequest {
            partial,
            skip_invalid,
            keep_metadata,
            acknowledged_batches,
            ..
        } = first;
        let options = Options { partial, skip_invalid, keep_metadata, keep_counters: false };
        let (sender, chunks) = mpsc::channel(1);
        let feed = receive(first, requests, sender);
        let result = tokio::select! {
            result = Box::pin(self.run_stages(options, acknowledged_batches, permit, feed, chunks)) => result,
            status = self.operation.stopped() => Err(status),
            () = responses.closed() => Err(interrupted()),
        };
        match &result {
            Err(status) if is_interruption(status) => drop(self.operation),
            Err(status) => self.operation.finish(Err(status.clone())).await,
            Ok(_) => self.operation.finish(Ok(())).await,
        }
        drop(responses.send(result).await); // The client may be gone.
    }

    /// Runs the three stages. `feed` sends the bytes of the file to `chunks`.
    async fn run_stages(
        &self,
        options: Options,
        acknowledged_batches: u64,
        permit: DatabasePermit,
        feed: impl Future<Output = Result<(), Status>>,
        chunks: mpsc::Receiver<Vec<u8>>,
    ) -> Result<ImportDatabaseResponse, Status> {
        let mut totals =
            ImportDatabaseResponse { operation_id: self.operation.id(), ..Default::default() };
        self.report(&totals).await?;
        // This also limits the number of parser threads.
        self.operation.wait_for_slot().await?;
        let options = Options { keep_counters: self.on_existing == OnExisting::Skip, ..options };
        let session = self.session;
        let (steps, parser) = spawn_parser(chunks, options, self.mapping.clone(), move |hash| {
            content_id(&permit, session, hash.as_bytes())
        });
        let writer = async {
            if self.is_dry_run {
                self.count(steps, &mut totals).await?;
            } else {
                self.write(steps, acknowledged_batches, &mut totals).await?;
            }
            let parsed = parser
                .await
                .map_err(|error| convert::internal("Could not read the file", error))?;
            parsed.map_err(|error| invalid_file(&error))
        };
        // If the feed breaks, the parser sees the end of the file. The writer is dropped before it can act on that.
        let ((), report) = tokio::try_join!(feed, writer)?;
        for (kind, count) in report.skipped {
            *totals.skipped.entry(kind).or_default() += count;
        }
        totals.omissions.extend(report.omissions);
        totals.warnings.extend(report.warnings);
        totals.truncated = report.is_truncated;
        self.update_operation(&totals);
        totals.layout = report.layout;
        require_content(&totals, &report.problems)?;
        Ok(ImportDatabaseResponse { problems: report.problems, done: true, ..totals })
    }

    async fn write(
        &self,
        mut steps: mpsc::Receiver<Step>,
        acknowledged_batches: u64,
        totals: &mut ImportDatabaseResponse,
    ) -> Result<(), Status> {
        let (mut upload, mut takes_settings) = (None, false);
        let mut window = window::Window::default();
        while let Some(step) = self.next_step(&mut steps, &mut window, totals).await? {
            match step {
                Step::BeginContent(_) | Step::Content(_) | Step::EndContent
                    if totals.batches < acknowledged_batches => {}
                Step::BeginContent(id) => {
                    upload = Some(Upload::new(
                        &self.services,
                        self.authorizer.clone(),
                        self.database.clone(),
                        id,
                    ));
                }
                Step::Content(bytes) => {
                    upload.as_mut().ok_or_else(interrupted)?.write(&bytes).await?
                }
                Step::EndContent => {
                    upload.take().ok_or_else(interrupted)?.finish().await?;
                }
                Step::Batch(writes) => self.send_batch(writes, &mut window, totals.batches).await?,
                Step::BeginSettings => takes_settings = self.is_empty(totals).await?,
                Step::Items(items) => {
                    self.commit_items(&items, takes_settings, totals).await?;
                    self.report(totals).await?;
                }
            }
        }
        Ok(())
    }

    /// Commits a batch, in parts if it exceeds a work limit.
    async fn commit(
        &self,
        writes: &[DocumentWrite],
        totals: &mut ImportDatabaseResponse,
    ) -> Result<(), Status> {
        let id = bulk::request_id(self.session, totals.batches);
        let mut parts = bulk::Parts::new(id, writes, self.on_existing);
        while let Some(part) = parts.pop() {
            self.operation.check().await?;
            let permit = self.authorizer.write_permit(&self.database).await?;
            if let Some(result) = parts.propose(&self.services, permit, part).await? {
                let outcome = result.map_err(|refusal| explain(refusal, part.writes))?;
                add_to_totals(totals, part.writes, &outcome);
            }
        }
        totals.batches += 1;
        Ok(())
    }

    async fn report(&self, totals: &ImportDatabaseResponse) -> Result<(), Status> {
        self.update_operation(totals);
        let Some(responses) = &self.responses else { return Ok(()) };
        let totals = ImportDatabaseResponse { omissions: Vec::new(), ..totals.clone() };
        responses.send(Ok(totals)).await.map_err(|_| interrupted())
    }

    fn update_operation(&self, totals: &ImportDatabaseResponse) {
        let skipped = |kind: &str| totals.skipped.get(kind).copied().unwrap_or(0);
        self.operation.update(|progress| {
            let documents = totals.imported.unwrap_or_default().documents;
            progress.changed = if self.is_dry_run { 0 } else { documents };
            progress.examined =
                documents + skipped("existing") + skipped("invalid") + skipped("expired");
            progress.counts = totals
                .skipped
                .iter()
                .map(|(kind, count)| (format!("skipped {kind}"), *count))
                .collect();
        });
    }
}

fn add_to_totals(
    totals: &mut ImportDatabaseResponse,
    writes: &[DocumentWrite],
    outcome: &DatabaseOutcome,
) {
    for (index, write) in writes.iter().enumerate() {
        let is_skipped = extras::has_bit(&outcome.skipped_bits, index);
        let imported = totals.imported.get_or_insert_default();
        match &write.operation {
            Some(_) if extras::has_bit(&outcome.expired_bits, index) => {
                extras::omit_expired(totals, write);
            }
            Some(Operation::SetCounter(counter)) if is_skipped => {
                let why = "the document is missing, has too many counters, or keeps its own";
                extras::omit(
                    totals,
                    "counters",
                    &write.id,
                    &format!("\"{}\": {why}", counter.name),
                );
            }
            Some(_) if is_skipped => *totals.skipped.entry("existing".into()).or_default() += 1,
            Some(Operation::SetCounter(_)) => imported.counters += 1,
            Some(Operation::PutValue(_)) => imported.values += 1,
            Some(Operation::PutWithAttachments(put)) => {
                imported.documents += 1;
                imported.attachments += put.attachments.len() as u64;
            }
            Some(_) | None => imported.documents += 1,
        }
    }
}

/// Fails if the database has no data from the file: neither new items, nor existing ones that were kept.
fn require_content(totals: &ImportDatabaseResponse, problems: &[String]) -> Result<(), Status> {
    let counts = totals.imported.unwrap_or_default();
    if [counts.documents, counts.counters, counts.values] != [0; 3]
        || totals.skipped.contains_key("existing")
        || totals.layout.as_ref().is_some_and(|layout| layout.resend)
    {
        return Ok(());
    }
    let why = if let Some(first) = problems.first() {
        format!("all its documents are invalid, starting with this one: {first}")
    } else if totals.skipped.contains_key("expired") {
        "all its documents have expired; to keep them, turn off expiration and import the file again".to_owned()
    } else if [counts.revisions, counts.sequences, counts.indexes] != [0; 3] {
        // A file may have only these. Settings do not count, because every RavenDB dump has them.
        return Ok(());
    } else {
        "it contains no documents; check that it is the right file".to_owned()
    };
    let message = format!("no data in the file can be imported, because {why}");
    Err(convert::Answer::new(Code::InvalidArgument, Reason::InvalidArgument, message)
        .field("data")
        .status())
}

fn invalid_file(error: &rookery_exchange::Error) -> Status {
    let answer =
        convert::Answer::new(Code::InvalidArgument, Reason::InvalidArgument, error.to_string());
    let answer = if error.is_incomplete() { answer.with(INCOMPLETE_FILE, true) } else { answer };
    answer.field("data").status()
}

/// Rewrites the refusal of a batch in terms of the file, because the client never sees the batches.
fn explain(refusal: Refusal, writes: &[DocumentWrite]) -> Status {
    let (scope, item) = match write_index(&refusal) {
        Some(index) => ("", writes.get(index)),
        None => ("the batch that starts with ", writes.first()),
    };
    let why = match refusal.reason() {
        Some(Reason::Concurrency) => {
            "it already exists; use --on-existing skip or --on-existing overwrite"
        }
        Some(Reason::RequestIdReused) => {
            "this request ID was used with another file, certificate or options; use a new request ID"
        }
        Some(Reason::AttachmentMismatch) => {
            "the content of an attachment is missing or damaged. Content that no document refers to is removed \
             an hour after its upload. Repeat the import with the same request ID \
             to upload it again. If the same document fails again, create a new export that includes all attachments"
        }
        _ => refusal.message.as_str(),
    };
    let message =
        format!("cannot import {scope}{:?}: {why}", item.map_or("", |write| write.id.as_str()));
    convert::refusal(Refusal { field: String::new(), message, ..without_write(refusal) })
}

/// Passes the bytes of the file to the parser.
async fn receive(
    mut message: ImportDatabaseRequest,
    mut requests: Requests<ImportDatabaseRequest>,
    chunks: mpsc::Sender<Vec<u8>>,
) -> Result<(), Status> {
    // If the parser has stopped, the writer reports why.
    while chunks.send(message.data).await.is_ok() && !message.end {
        message = requests.next().await?.ok_or_else(interrupted)?.call.message;
    }
    Ok(())
}

fn interrupted() -> Status {
    let message = "The import was interrupted before the message with `end`. Send the file again with the same request ID.";
    convert::Answer::new(Code::Unavailable, Reason::ImportInterrupted, message).retry().status()
}

fn is_interruption(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown
    )
}

/// Starts the parser thread. It ends with `chunks`, or when the receiver of its steps is dropped.
pub(super) fn spawn_parser(
    chunks: mpsc::Receiver<Vec<u8>>,
    options: Options,
    mapping: ImportMapping,
    content_id: impl Fn(&str) -> Vec<u8> + Send + 'static,
) -> (mpsc::Receiver<Step>, JoinHandle<Result<Report, rookery_exchange::Error>>) {
    let (steps, receiver) = mpsc::channel(1);
    let file = ChunkReader { chunks, steps: steps.clone(), current: Cursor::default() };
    let mut sink = StepSender { steps, content_id };
    (
        receiver,
        tokio::task::spawn_blocking(move || {
            rookery_exchange::read(file, options, &mapping, &mut sink)
        }),
    )
}

/// The input of the parser thread.
struct ChunkReader {
    chunks: mpsc::Receiver<Vec<u8>>,
    /// Closed when the import has ended. Highly compressed chunks could otherwise keep the thread busy for minutes.
    steps: mpsc::Sender<Step>,
    current: Cursor<Vec<u8>>,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.steps.is_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.current = Cursor::new(chunk);
        }
        self.current.read(buffer)
    }
}

/// The output of the parser thread.
struct StepSender<F> {
    steps: mpsc::Sender<Step>,
    content_id: F,
}

impl<F: Fn(&str) -> Vec<u8>> Sink for StepSender<F> {
    fn content_id(&self, hash: &str) -> Vec<u8> {
        (self.content_id)(hash)
    }

    fn send(&mut self, step: Step) -> Result<(), rookery_exchange::Error> {
        self.steps.blocking_send(step).map_err(|_| rookery_exchange::Error::Stopped)
    }
}
