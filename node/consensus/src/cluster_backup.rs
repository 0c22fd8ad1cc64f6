//! Starts cluster backups, and forms a cluster from one (ADR 48).

use std::{fs::File, io};

use rookery_authz::Permit;
use rookery_base::{
    config::FormationBackup,
    names::{GroupId, Timestamp},
};
use rookery_cluster::ClusterBackup;
use rookery_crypto::BackupKey;
use rookery_proto::{
    Reason,
    log::v1::{
        Applied, ClusterBackupPart, ClusterBackupRecord, ClusterBackupSummary, FormCluster,
        FormClusterFromBackup, RestoreClusterRecords, cluster_command::Command,
    },
};
use tokio::{sync::mpsc, time::Instant};

use crate::{Consensus, Error, error::stopped, limits};

impl Consensus {
    /// Starts a backup that contains all acknowledged changes of the cluster group.
    ///
    /// # Errors
    /// An availability error such as [`Error::NoLeader`] if the cluster is unavailable.
    pub async fn back_up_cluster(
        &self,
        _permit: &Permit,
        at: Timestamp,
        deadline: Instant,
    ) -> Result<ClusterBackup, Error> {
        self.groups.linearize_cluster(deadline).await?;
        let (read, space) = self.groups.group(GroupId::CLUSTER)?.state.view();
        Ok(ClusterBackup::new(read, space, self.local.registry().cluster_id.clone(), at))
    }

    /// Writes a backup to the log part by part, and then forms the cluster. A new leader starts again with the first
    /// part.
    pub(crate) async fn form_from_backup(
        &self,
        form: FormCluster,
        files: FormationBackup,
    ) -> Result<Applied, Error> {
        let deadline = || Instant::now() + limits::DEADLINE_DEFAULT;
        let path = files.file.display().to_string();
        let (sender, mut parts) = mpsc::channel(1);
        let reading = tokio::task::spawn_blocking(move || read_parts(&files, &sender));
        while let Some(records) = parts.recv().await {
            let restore = Command::RestoreClusterRecords(RestoreClusterRecords { records });
            self.propose_setup(restore, deadline()).await?;
        }
        let summary = reading.await.map_err(stopped)?.map_err(|why| {
            Error::refused(Reason::FailedPrecondition, format!("cannot restore {path}: {why}"))
        })?;
        let form = FormClusterFromBackup {
            form: Some(form),
            backup: Some(summary),
            skipped_database_ids: rand::random_range(limits::SKIPPED_DATABASE_IDS),
        };
        self.propose_setup(Command::FormClusterFromBackup(form), deadline()).await
    }
}

/// Sends the records of each part, and returns the summary if the backup is complete. Blocks the thread.
fn read_parts(
    files: &FormationBackup,
    sender: &mpsc::Sender<Vec<ClusterBackupRecord>>,
) -> io::Result<ClusterBackupSummary> {
    let key = rookery_crypto::read_backup_key(&files.key_file).map_err(io::Error::other)?;
    let mut reader =
        rookery_crypto::cluster_backup_reader(File::open(&files.file)?, &BackupKey::given(key))?;
    loop {
        let part = ClusterBackupPart::read_from(&mut reader)?;
        if !part.records.is_empty() {
            sender
                .blocking_send(part.records)
                .map_err(|_| io::Error::other("the restore has ended"))?;
        }
        if let Some(summary) = part.summary {
            return Ok(summary);
        }
    }
}
