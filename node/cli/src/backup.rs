//! `rookery backup`: backups and their keys.

mod cluster;

use std::{
    io::Write as _,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use rookery_crypto::{BackupKey, SecretKey};

use super::{CommandError, Result, Row, Session, message, partial_file::PartialFile};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Create a key for backups
    Key {
        /// File to create (must not exist)
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Back up certificates, grants, policies and the list of databases (requires Cluster Admin clearance)
    Cluster(cluster::Cluster),
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Key { out } => create_key(session, &out),
            Self::Cluster(cluster) => cluster.run(session).await,
        }
    }
}

fn create_key(session: &mut Session, out: &Path) -> Result<()> {
    let key = SecretKey::random().map_err(|e| CommandError::unexpected(e.to_string()))?;
    let mut partial = PartialFile::create(out)?;
    partial.file.write_all(key.expose()).map_err(|e| CommandError::file(out, &e))?;
    partial.publish()?;
    message(
        "Keep a copy of this key away from the nodes and the backups. Nothing can be restored without it.",
    );
    let id = BackupKey::given(key).id();
    session.out.one(
        "file",
        &Row::new().with("file", out.display().to_string()).with("key_id", id.to_string()),
    )
}

/// Reads a file that `backup key` has created. [`BackupKey::given`] turns the result into the key of a stream.
pub(crate) fn read_key(path: &Path) -> Result<SecretKey> {
    rookery_crypto::read_backup_key(path).map_err(|e| CommandError::usage(e.to_string()))
}
