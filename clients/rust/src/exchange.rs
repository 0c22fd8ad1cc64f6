//! Export of a database, and import with automatic resume.

use std::io::SeekFrom;

use rookery_proto::exchange::v1::{
    ExportDatabaseRequest, ExportDatabaseResponse, ExportSummary, ImportDatabaseRequest,
    ImportDatabaseResponse, exchange_service_client::ExchangeServiceClient,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncSeek, AsyncSeekExt as _};
use tonic::{Status, Streaming};

use crate::{
    Client, Duplex, DuplexReceiver, DuplexSender, Error, client::Kind, duplex::Retries,
    error::Attempt,
};

/// The number of file bytes in one message of an import.
const CHUNK_BYTES: usize = 256 * 1024;

impl Client {
    /// Starts an export. It shows one log index. To resume a file at a later index, set `request.after_id`.
    ///
    /// # Errors
    /// Returns an [`Error`] if the export is refused or no node is available.
    pub async fn export_database(&self, request: ExportDatabaseRequest) -> Result<Export, Error> {
        let messages = self.call(Kind::Read, request, |channel, mut request| async move {
            // The attempt timeout applies only to opening the stream.
            request.metadata_mut().remove("grpc-timeout");
            ExchangeServiceClient::new(channel).export_database(request).await
        });
        Ok(Export { messages: messages.await?, summary: None })
    }

    /// Imports a file and returns the totals. `on_progress` is called at the start and after each committed batch.
    ///
    /// If the stream breaks and `file` can seek, the file is sent again, and the cluster skips the batches that it has
    /// already applied. To resume after an error or a crash, set `options.request_id` and repeat the call.
    ///
    /// A large CSV file that can seek is sent twice, because the first pass infers the types of its columns.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid, a batch is refused, or the import cannot be resumed within the
    /// client's timeout. Committed batches stay in the database.
    pub async fn import_database(
        &self,
        mut options: ImportDatabaseRequest,
        mut file: impl AsyncRead + AsyncSeek + Unpin,
        mut on_progress: impl FnMut(&ImportDatabaseResponse),
    ) -> Result<ImportDatabaseResponse, Error> {
        if options.request_id.is_empty() {
            options.request_id = self.next_request_id().to_string();
        }
        let start = file.stream_position().await.ok();
        options.mapping.get_or_insert_default().can_resend = start.is_some();
        let (mut retries, mut batches) = (Retries::default(), None);
        loop {
            let Duplex { sender, mut receiver } = self.open_stream(options.clone()).await?;
            let on_response = |totals: &ImportDatabaseResponse| {
                if Some(totals.batches) > batches {
                    (retries, batches) = (Retries::default(), Some(totals.batches));
                    on_progress(totals);
                }
            };
            let result = tokio::select! {
                Err(error) = upload(&mut file, sender) => return Err(error),
                result = wait_until_done(&mut receiver, on_response) => result,
            };
            let error = match (result, start) {
                (Ok(ImportDatabaseResponse { layout: Some(layout), .. }), Some(start))
                    if layout.resend =>
                {
                    let mapping = options.mapping.get_or_insert_default();
                    (mapping.types, mapping.can_resend) = (layout.columns, false);
                    file.seek(SeekFrom::Start(start)).await.map_err(|error| unreadable(&error))?;
                    continue;
                }
                (Ok(totals), _) => return Ok(totals),
                (Err(error), _) => error,
            };
            let Some(start) = start.filter(|_| receiver.is_resumable()) else { return Err(error) };
            options.acknowledged_batches = batches.unwrap_or(0);
            retries.pause(self, error).await?;
            file.seek(SeekFrom::Start(start)).await.map_err(|error| unreadable(&error))?;
        }
    }
}

async fn upload(
    file: &mut (impl AsyncRead + Unpin),
    sender: DuplexSender<ImportDatabaseRequest>,
) -> Result<(), Error> {
    loop {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        let end = file.read_buf(&mut data).await.map_err(|error| unreadable(&error))? == 0;
        if !sender.send(ImportDatabaseRequest { data, end, ..Default::default() }).await || end {
            return Ok(());
        }
    }
}

async fn wait_until_done(
    receiver: &mut DuplexReceiver<ImportDatabaseResponse>,
    mut on_response: impl FnMut(&ImportDatabaseResponse),
) -> Result<ImportDatabaseResponse, Error> {
    while let Some(totals) = receiver.next().await? {
        if totals.done {
            return Ok(totals);
        }
        on_response(&totals);
    }
    Err(receiver.fail(ended_early()))
}

fn unreadable(error: &std::io::Error) -> Error {
    Error::invalid(format!("cannot read the file: {error}"))
}

fn ended_early() -> Attempt {
    Attempt::of(&Status::unavailable("the node closed the stream before the end of the file"))
}

/// Explains a stream that ended without a reason. A node cannot send one to a client that has stopped reading.
fn export_failed(status: &Status) -> Error {
    let error = Error::from(status);
    if !error.reason().is_empty() {
        return error;
    }
    Error::from(&Status::unavailable(format!(
        "the export is incomplete: the connection was lost, or the output was not read for 15 minutes. Resume \
         it, or start it again ({error})"
    )))
}

/// A running export.
#[derive(Debug)]
pub struct Export {
    messages: Streaming<ExportDatabaseResponse>,
    summary: Option<ExportSummary>,
}

impl Export {
    /// Returns the next bytes of the file, or `None` once the file is complete.
    ///
    /// # Errors
    /// Fails if the stream ends before that. Resume the export or start a new one in this case.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.summary.is_some() {
            return Ok(None);
        }
        let message = self.messages.message().await.map_err(|status| export_failed(&status))?;
        let message = message.ok_or_else(|| ended_early().into_error())?;
        self.summary = message.summary;
        Ok(Some(message.data))
    }

    /// Returns the summary once the file is complete.
    #[must_use]
    pub fn summary(&self) -> Option<ExportSummary> {
        self.summary
    }
}
