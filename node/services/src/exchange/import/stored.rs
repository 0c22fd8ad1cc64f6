//! Imports a file that this node reads from a folder or a bucket.

use std::sync::Arc;

use rookery_authz::{DatabaseOperation, DatabasePermit, ServerOperation, TaskRight};
use rookery_backup::Folder;
use rookery_base::{cpu, destination, names::RequestId};
use rookery_edge::{convert, database_streams::Authorizer, decision::CallContext};
use rookery_exchange::Options;
use rookery_outbound::s3::Download;
use rookery_proto::{
    Reason,
    exchange::v1::{
        ImportDatabaseResponse, ImportMapping, StartImportRequest, start_import_request::Source,
    },
    log::v1::{DatabaseCommand, Refusal, StartOperation, database_command::Command},
    operation::v1::ItemFailure,
    refusal::{refusal, refusal_at},
};
use tokio::{io::AsyncReadExt as _, sync::mpsc};
use tonic::Status;

use super::{Import, parse_mode};
use crate::{
    Services, backup::Place, limits, operation::LocalOperation, outbound::refusal_of, request_id,
};

const KIND: ServerOperation = ServerOperation::ImportFromElsewhere;

/// Starts the import, unless an earlier attempt of the call has. Returns the ID of the operation.
pub(in crate::exchange) async fn start(
    services: &Arc<Services>,
    request: StartImportRequest,
    context: &CallContext,
) -> Result<String, Status> {
    let StartImportRequest { database, file, partial, skip_invalid, keep_metadata, .. } = request;
    let permit = services.database_permit(context, &database, DatabaseOperation::BatchWrite)?;
    let id = request_id(&request.request_id)?;
    let (on_existing, start) = parse_mode(request.on_existing)?;
    if !destination::s3::is_path(&file) {
        let why = "must be a relative path of letters, digits, `.`, `-` and `_`, without `..`";
        return Err(convert::invalid("file", why));
    }
    let missing = || convert::invalid("source", "must be a folder or a connection string");
    let source = request.source.ok_or_else(missing)?;
    let place = Place::of_import(services, &context.registry, permit.database(), &source);
    let place = place.map_err(convert::refusal)?;
    let details = match &source {
        Source::Folder(name) => format!("from folder {name}: {file}, {}", start.description),
        Source::ConnectionString(name) => {
            format!("from connection string {name}: {file}, {}", start.description)
        }
    };
    services.audited_as(context, Some(id), KIND, &format!("database {database}"), &details).await?;
    // The import opens the file again, because a download would time out while the operation waits for its turn.
    StoredFile::open(&place, &file).await.map_err(convert::refusal)?;

    let start = Command::StartOperation(StartOperation { kind: KIND.name().to_owned(), ..start });
    let command = DatabaseCommand { writes: Vec::new(), command: Some(start) };
    let starter = services.database_permit(context, &database, DatabaseOperation::WriteOther)?;
    let started =
        services.change_database(starter, context, &request.request_id, command, convert::refusal);
    let id = started.await?.0.operation_id.to_string();
    if let Some(operation) =
        LocalOperation::claim(services, context, KIND.name(), &database, &id).await?
    {
        let import = Import {
            services: services.clone(),
            authorizer: Authorizer::without_session(
                &services.edge,
                TaskRight::Server(KIND),
                &permit,
            ),
            database,
            session: RequestId::random(),
            on_existing,
            operation,
            responses: None,
            mapping: ImportMapping {
                file_name: file.clone(),
                can_resend: false,
                ..request.mapping.unwrap_or_default()
            },
            is_dry_run: false,
        };
        let options = Options { partial, skip_invalid, keep_metadata, keep_counters: false };
        tokio::spawn(cpu::inherit(import.run_stored(options, permit, place, file)));
    }
    Ok(id)
}

impl Import {
    /// Imports the file and ends the operation.
    async fn run_stored(
        self,
        options: Options,
        permit: DatabasePermit,
        place: Place,
        name: String,
    ) {
        let (sender, chunks) = mpsc::channel(1);
        let feed = async move { feed(&place, &name, sender).await.map_err(for_readers) };
        let result = tokio::select! {
            result = Box::pin(self.run_stages(options, 0, permit, feed, chunks)) => result,
            status = self.operation.stopped() => Err(status),
        };
        let result = result.map(|totals| self.show_result(totals));
        self.operation.finish(result).await;
    }

    /// Adds what a client would get in the last response. Skipped documents are listed, but do not count as failed.
    fn show_result(&self, totals: ImportDatabaseResponse) {
        let imported = totals.imported.unwrap_or_default();
        let counts = [
            ("attachments", imported.attachments),
            ("counters", imported.counters),
            ("values", imported.values),
            ("revisions", imported.revisions),
            ("sequences", imported.sequences),
            ("settings", imported.settings),
            ("indexes", imported.indexes),
        ];
        let counts = counts.into_iter().filter(|(_, count)| *count > 0);
        let failure = |id: String, message: String| ItemFailure {
            id,
            reason: Reason::InvalidArgument.to_string(),
            message,
        };
        let general = totals.problems.into_iter().chain(totals.warnings);
        let omissions = totals.omissions.into_iter();
        let failures = general
            .map(|message| failure(String::new(), message))
            .chain(omissions.map(|it| failure(it.id, format!("{}: {}", it.kind, it.reason))))
            .take(rookery_database::limits::OPERATION_FAILURES_MAX);
        self.operation.update(|progress| {
            progress.counts.extend(counts.map(|(name, count)| (name.to_owned(), count)));
            progress.failures = failures.collect();
        });
    }
}

/// Passes the bytes of the file to the parser.
async fn feed(place: &Place, name: &str, chunks: mpsc::Sender<Vec<u8>>) -> Result<(), Refusal> {
    let mut file = StoredFile::open(place, name).await?;
    while let Some(chunk) = file.next().await? {
        if chunks.send(chunk).await.is_err() {
            break; // The parser has stopped, and the writer reports why.
        }
    }
    Ok(())
}

/// Removes the address of the bucket from an error, because every reader of the database sees the operation.
fn for_readers(cause: Refusal) -> Status {
    if cause.reason == Reason::OutboundNotAllowed {
        let why = "the node may no longer connect to the bucket; check the outbound rules and the connection string";
        return convert::refusal(refusal(Reason::OutboundNotAllowed, why));
    }
    convert::refusal(cause)
}

enum StoredFile {
    InFolder(tokio::fs::File),
    InBucket(Download),
}

impl StoredFile {
    async fn open(place: &Place, name: &str) -> Result<Self, Refusal> {
        let missing =
            || refusal_at(Reason::NotFound, "file", "the source has no file with this name");
        match place {
            Place::Folder { folder, .. } => {
                let (path, name) = (folder.path.clone(), name.to_owned());
                let opened = tokio::task::spawn_blocking(move || {
                    // A retry would not help with a link.
                    let invalid =
                        |it: Refusal| refusal_at(Reason::InvalidArgument, "file", it.message);
                    Folder::open(&path, None)?.open_file(&name).map_err(invalid)
                });
                let file = opened.await.map_err(|_| unreadable())??.ok_or_else(missing)?;
                Ok(Self::InFolder(tokio::fs::File::from_std(file)))
            }
            Place::Bucket { bucket, .. } => match bucket.get(name).await {
                Err(rookery_outbound::Error::NotFound) => Err(missing()),
                download => download.map(Self::InBucket).map_err(refusal_of),
            },
        }
    }

    /// Returns the next bytes, or `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        match self {
            Self::InFolder(file) => {
                let mut chunk = Vec::with_capacity(limits::IMPORT_READ_BYTES_MAX);
                let count = file.read_buf(&mut chunk).await.map_err(|_| unreadable())?;
                Ok((count > 0).then_some(chunk))
            }
            Self::InBucket(download) => {
                Ok(download.read().await.map_err(refusal_of)?.map(Vec::from))
            }
        }
    }
}

fn unreadable() -> Refusal {
    refusal(Reason::DestinationUnreachable, "the file cannot be read; check the disk of the folder")
}
