//! The functions of the server that `start`, `config check` and `recover` call.

use std::{io::Write, path::Path, sync::Arc};

use futures::future::LocalBoxFuture;
use rookery_base::{config::Config, names::DatabaseName};
use rookery_client::proto::exchange::v1::{ExportFormat, ExportSummary};
use rookery_crypto::Keyring;
use rookery_state::{
    recovery::{DatabaseView, Recovery},
    storage::{self, Verification},
};

type ViewDatabase =
    fn(&Path, &Arc<Keyring>, &DatabaseName) -> storage::Result<Option<DatabaseView>>;

/// The functions of the server. The binary passes them in, so that the command line does not depend on the server.
#[derive(Debug, Clone, Copy)]
pub struct Node {
    /// Runs a node until it receives a stop signal or fails.
    pub run: fn(Config) -> LocalBoxFuture<'static, anyhow::Result<()>>,
    /// Checks the files that a configuration names.
    pub check: fn(&Config) -> anyhow::Result<()>,
    /// Verifies the data folder of a stopped node.
    pub verify: fn(&Path, &Arc<Keyring>) -> storage::Result<Verification>,
    /// Opens a database in the data folder of a stopped node, and changes nothing. `None`: there is no such database.
    pub view_database: ViewDatabase,
    /// Writes an export of such a database.
    pub export: fn(&DatabaseView, ExportFormat, &mut dyn Write) -> anyhow::Result<ExportSummary>,
    /// Prepares the recovery of a cluster from the data folder of a stopped node.
    pub plan_new_cluster: fn(&Path, &Arc<Keyring>) -> storage::Result<Recovery>,
}
