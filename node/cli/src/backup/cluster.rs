//! `rookery backup cluster`: downloads what belongs to no database, and encrypts it on this machine.

use std::{io, path::PathBuf};

use clap::Args;
use rookery_client::{
    Error,
    proto::{backup::v1::BackUpClusterRequest, log::v1::ClusterBackupSummary},
};
use rookery_crypto::BackupKey;

use crate::{CommandError, Result, Row, Session, output::time, partial_file::PartialFile};

/// Arguments for `rookery backup cluster`.
#[derive(Debug, Args)]
pub(crate) struct Cluster {
    /// File to create (must not exist)
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Key from `rookery backup key`
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
}

impl Cluster {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let key = BackupKey::given(super::read_key(&self.key_file)?);
        let partial = PartialFile::create(&self.out)?;
        let summary = self.download(session, &partial, &key).await?;
        partial.publish()?;
        let row = Row::new()
            .with("file", self.out.display().to_string())
            .with("cluster_id", summary.cluster_id)
            .with("created", time(summary.created_unix_ms))
            .with("certificates", summary.certificates)
            .with("databases", summary.databases)
            .with("key_id", key.id().to_string());
        session.out.one("file", &row)
    }

    async fn download(
        &self,
        session: &Session,
        partial: &PartialFile,
        key: &BackupKey,
    ) -> Result<ClusterBackupSummary> {
        let failed = |error: io::Error| CommandError::file(&self.out, &error);
        let mut writer =
            rookery_crypto::cluster_backup_writer(&partial.file, key).map_err(failed)?;
        let mut parts = session.client()?.back_up_cluster(BackUpClusterRequest::default()).await?;
        while let Some(message) = parts.message().await.map_err(|status| Error::from(&status))? {
            let part = message.decode_part().ok_or_else(|| {
                CommandError::unexpected("the node sent a malformed backup; try another node")
            })?;
            part.write_to(&mut writer).map_err(failed)?;
            if let Some(summary) = part.summary {
                writer.finish().map_err(failed)?;
                return Ok(summary);
            }
        }
        Err(CommandError::unexpected("the node ended the backup early; run the command again"))
    }
}
