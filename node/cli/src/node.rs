//! The functions of the server that `start`, `config check` and `recover verify-store` call.

use std::{path::Path, sync::Arc};

use futures::future::LocalBoxFuture;
use rookery_base::config::Config;
use rookery_crypto::Keyring;
use rookery_state::storage::{self, Verification};

/// The functions of the server. The binary passes them in, so that the command line does not depend on the server.
#[derive(Debug, Clone, Copy)]
pub struct Node {
    /// Runs a node until it receives a stop signal or fails.
    pub run: fn(Config) -> LocalBoxFuture<'static, anyhow::Result<()>>,
    /// Checks the files that a configuration names.
    pub check: fn(&Config) -> anyhow::Result<()>,
    /// Verifies the data folder of a stopped node.
    pub verify: fn(&Path, &Arc<Keyring>) -> storage::Result<Verification>,
}
