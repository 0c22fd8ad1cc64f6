//! `rookery attachment`: the files of a document.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use rookery_client::{
    AttachmentError,
    proto::document::v1::{self as proto, precondition::Condition},
};
use tokio::fs::{self, File};

use super::{
    CommandError, Result, Row, Session,
    doc::{DocumentArgs, interrupted},
    write_args::precondition,
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Attach a file to a document, or replace the attachment with that name
    Put(Put),
    /// Download an attachment and verify its SHA-256
    Get(Get),
    /// Delete an attachment
    Delete {
        #[command(flatten)]
        document: DocumentArgs,
        /// Attachment name
        name: String,
        /// Fail unless the document's current etag matches this value
        #[arg(long)]
        etag: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(super) struct Put {
    #[command(flatten)]
    document: DocumentArgs,
    /// File of up to 256 MiB; `-` for stdin
    file: PathBuf,
    /// Attachment name [default: the name of the file]
    #[arg(long, required_if_eq("file", "-"))]
    name: Option<String>,
    /// Media type, such as application/pdf
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Fail unless the document's current etag matches this value
    #[arg(long)]
    etag: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct Get {
    #[command(flatten)]
    document: DocumentArgs,
    /// Attachment name
    name: String,
    /// File to create; `-` for stdout
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Download from the version of the document that had this etag
    #[arg(long, value_name = "ETAG")]
    revision: Option<String>,
    /// Allow a stale read from the connected node
    #[arg(long)]
    stale: bool,
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Put(put) => put.run(session).await,
            Self::Get(get) => get.run(session).await,
            Self::Delete { document: DocumentArgs { database, id }, name, etag } => {
                let row = Row::new().with("name", name.as_str());
                let request = proto::DeleteAttachmentRequest {
                    database,
                    id,
                    name,
                    precondition: precondition(etag.map(Condition::Etag)),
                    request_id: String::new(),
                };
                let response = session.client()?.delete_attachment(request).await?;
                let row = row.with("deleted", response.deleted).with("etag", response.etag);
                session.out.one("name", &row)
            }
        }
    }
}

impl Put {
    async fn run(self, session: &mut Session) -> Result<()> {
        let path = if self.file == Path::new("-") { Path::new("/dev/stdin") } else { &self.file };
        let file = File::open(path).await.map_err(|e| CommandError::file(path, &e))?;
        let metadata = file.metadata().await.map_err(|e| CommandError::file(path, &e))?;
        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let request_id = session.global.request_id.unwrap_or_else(uuid::Uuid::now_v7);
        let header = proto::PutAttachmentRequest {
            request_id: request_id.to_string(),
            database: self.document.database,
            id: self.document.id,
            name: self.name.unwrap_or_else(|| file_name.into_owned()),
            content_type: self.content_type.unwrap_or_default(),
            bytes: metadata.is_file().then_some(metadata.len()),
            precondition: precondition(self.etag.map(Condition::Etag)),
            ..Default::default()
        };
        let client = session.client()?;
        let response = tokio::select! {
            result = client.put_attachment(header, file) => result.map_err(|error| transfer_error(path, error)),
            Ok(()) = interrupted() => Err(CommandError::cancelled().hint(&format!(
                "The uploaded part occupies its space for an hour. To reuse it, repeat the command with --request-id {request_id}"
            ))),
        }?;
        let row = row(&response.attachment.unwrap_or_default()).with("etag", response.etag);
        session.out.one("name", &row)
    }
}

impl Get {
    async fn run(self, session: &mut Session) -> Result<()> {
        let (client, out) = (session.client()?, self.out);
        let request = proto::ReadAttachmentRequest {
            database: self.document.database,
            id: self.document.id,
            name: self.name,
            etag: self.revision.unwrap_or_default(),
            stale_ok: self.stale,
            ..Default::default()
        };
        if out == Path::new("-") {
            return match client.download_attachment(request, tokio::io::stdout()).await {
                Err(AttachmentError::Io(error)) => Err(CommandError::stdout(&error)),
                result => result.map(drop).map_err(|error| transfer_error(&out, error)),
            };
        }
        if fs::symlink_metadata(&out).await.is_ok() {
            return Err(CommandError::file(&out, &std::io::ErrorKind::AlreadyExists.into()));
        }
        // The file gets its name only when it is complete and verified.
        let partial = out.with_file_name(format!("rookery-{}.partial", uuid::Uuid::new_v4()));
        let download = async {
            let file =
                File::options().write(true).create_new(true).mode(0o600).open(&partial).await?;
            let attachment = client.download_attachment(request, file).await?;
            fs::rename(&partial, &out).await?;
            Ok::<_, AttachmentError>(attachment)
        };
        let result = tokio::select! {
            result = download => result.map_err(|error| transfer_error(&out, error)),
            Ok(()) = tokio::signal::ctrl_c() => Err(CommandError::cancelled()),
        };
        if result.is_err() {
            drop(fs::remove_file(&partial).await); // The first error is the one to report.
        }
        session.out.one("name", &row(&result?))
    }
}

/// Adds the attachments of a document or revision to its row, if it has any.
pub(super) fn with_attachments(document: Row, all: &[proto::Attachment]) -> Row {
    if all.is_empty() {
        return document;
    }
    let rows: Vec<Row> = all.iter().map(row).collect();
    document.with("attachments", serde_json::json!(rows))
}

fn row(attachment: &proto::Attachment) -> Row {
    Row::new()
        .with("name", attachment.name.as_str())
        .with("content_type", attachment.content_type.as_str())
        .with("bytes", attachment.bytes)
        .with("sha256", attachment.sha256.as_str())
}

fn transfer_error(path: &Path, error: AttachmentError) -> CommandError {
    match error {
        AttachmentError::Call(error) => error.into(),
        AttachmentError::Io(error) => CommandError::file(path, &error),
        AttachmentError::Checksum => CommandError::check(error.to_string()),
    }
}
