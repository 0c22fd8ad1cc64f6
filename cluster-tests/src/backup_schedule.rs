//! A backup schedule that writes to a folder which all nodes share, and runs on request.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rookery_client::{Client, Context, Error};
use rookery_proto::{
    backup::v1::{
        BackupSelection, BackupSource, ListFoldersRequest, StartRestoreRequest, backup_source,
    },
    task::v1::{
        BackupDestination, BackupSchedule, BackupSummary, ListTasksRequest,
        PutBackupScheduleRequest, RunBackupScheduleRequest, TaskPlacement, backup_destination,
    },
};

use crate::{
    cluster::{Cluster, START_LIMIT},
    wait::eventually,
};

/// Name of the folder, and of the schedule.
pub const NAME: &str = "shared";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns an administrator client for each node. Each one calls only its node.
///
/// # Errors
/// The administrator's package cannot be loaded.
pub fn pinned_clients(cluster: &Cluster) -> Result<Vec<Client>> {
    let client = Client::new(&Context::from_package(&fs::read(&cluster.package)?)?)?;
    Ok(cluster.nodes.iter().map(|node| client.pinned(&node.addresses.client.to_string())).collect())
}

/// The schedule of one database.
pub struct Schedule {
    database: String,
    key: [u8; 32],
    /// Names of the nodes that have the folder.
    nodes: Vec<String>,
}

impl Schedule {
    /// Waits until `nodes` nodes have declared the folder, and creates the schedule.
    ///
    /// # Errors
    /// The cluster does not accept it within [`START_LIMIT`].
    pub async fn create(
        client: &Client,
        database: &str,
        nodes: usize,
        placement: TaskPlacement,
    ) -> Result<Self> {
        let nodes = eventually("the nodes have declared the folder", START_LIMIT, async || {
            let folders = client.list_folders(ListFoldersRequest {}).await?.folders;
            let folder = folders.into_iter().find(|it| it.name == NAME).unwrap_or_default();
            ensure!(folder.nodes.len() == nodes, "only {:?} have it", folder.nodes);
            Ok(folder.nodes)
        })
        .await?;
        let key: [u8; 32] = rand::random();
        let place = Some(backup_destination::Place::Folder(NAME.to_owned()));
        let schedule = BackupSchedule {
            full: "0 0 1 1 *".to_owned(),
            destination: Some(BackupDestination { place, ..Default::default() }),
            keep_chains: 1,
            ..Default::default()
        };
        let request = PutBackupScheduleRequest {
            database: database.to_owned(),
            name: NAME.to_owned(),
            schedule: Some(schedule),
            key: key.to_vec(),
            placement: Some(placement),
            ..Default::default()
        };
        eventually("the schedule is created", START_LIMIT, async || {
            match client.put_backup_schedule(request.clone()).await {
                Ok(_) | Err(Error::AlreadyExists(_)) => Ok(()),
                Err(error) => Err(error.into()),
            }
        })
        .await?;
        Ok(Self { database: database.to_owned(), key, nodes })
    }

    /// Requests a backup, and waits until it is written.
    ///
    /// # Errors
    /// Fails if a call fails, or if the backup is not written within `limit`.
    pub async fn run(&self, client: &Client, full: bool, limit: Duration) -> Result<BackupSummary> {
        let request = RunBackupScheduleRequest {
            database: self.database.clone(),
            name: NAME.to_owned(),
            full,
            ..Default::default()
        };
        let began = Instant::now();
        let number = client.run_backup_schedule(request).await?.request;
        loop {
            let request = ListTasksRequest { database: self.database.clone() };
            let task = client.list_tasks(request).await?.tasks.pop().context("no schedule")?;
            if task.served_request >= number {
                return task.last_backup.context("the request was served without a backup");
            }
            ensure!(
                began.elapsed() < limit,
                "no backup within {limit:?}: the schedule is {:?} on {:?}, with the last error {:?}",
                task.state(),
                task.runner,
                task.errors.first()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a request that restores the newest backup of the database from which `backup` was taken. The new database
    /// is placed on the nodes that have the folder.
    #[must_use]
    pub fn restore_request(&self, backup: &BackupSummary, new_name: &str) -> StartRestoreRequest {
        let place = Some(backup_source::Place::Folder(NAME.to_owned()));
        let selection = BackupSelection {
            source: Some(BackupSource { place }),
            cluster_id: backup.cluster_id.clone(),
            database_id: backup.database_id,
            key: self.key.to_vec(),
            ..Default::default()
        };
        StartRestoreRequest {
            selection: Some(selection),
            new_name: new_name.to_owned(),
            nodes: self.nodes.clone(),
            ..Default::default()
        }
    }
}
