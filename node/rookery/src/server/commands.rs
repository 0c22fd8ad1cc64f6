//! Connects the command line to the server.

use std::{io::Write, path::Path, sync::Arc};

use rookery_base::{
    clock::{Clock as _, SystemClock},
    config::Config,
    fault,
    names::DatabaseName,
};
use rookery_cli::Node;
use rookery_consensus::recovery;
use rookery_crypto::{Keyring, SEALING_KEY_FILE, SealingKey};
use rookery_edge::own_certificate::IdentityStore;
use rookery_exchange::Exporter;
use rookery_proto::exchange::v1::{ExportFormat, ExportSummary};
use rookery_state::{
    recovery::{DatabaseView, Recovery},
    storage::{self, Verification},
};
use rookery_storage::{Rocks, Sentinel};

/// The functions that the command line calls.
pub const NODE: Node = Node {
    run: |config| Box::pin(run(config)),
    check: super::check,
    verify,
    view_database,
    export,
    plan_new_cluster,
};

async fn run(config: Config) -> anyhow::Result<()> {
    super::run(config, super::shutdown_signal()?).await
}

fn view_database(
    data: &Path,
    keyring: &Arc<Keyring>,
    name: &DatabaseName,
) -> storage::Result<Option<DatabaseView>> {
    recovery::view_database(&rookery_storage::open_read_only(data, keyring)?, name)
}

fn export(
    view: &DatabaseView,
    format: ExportFormat,
    out: &mut dyn Write,
) -> anyhow::Result<ExportSummary> {
    let mut exporter = Exporter::new(view.read.clone(), view.space, view.index, format);
    loop {
        let message = exporter.next_message()?;
        out.write_all(&message.data)?;
        if let Some(summary) = message.summary {
            return Ok(summary);
        }
    }
}

fn plan_new_cluster(data: &Path, keyring: &Arc<Keyring>) -> storage::Result<Recovery> {
    fault::arm().map_err(storage::Error::Engine)?;
    let (sentinel, recorded) = Sentinel::open(data, keyring)?;
    let was_rolled_back = recorded.is_some_and(|it| !it.refused.is_empty());
    let store = Rocks::open(data, keyring.clone())?;
    recovery::plan_new_cluster(store, sentinel, was_rolled_back, SystemClock.wall())
}

/// Verifies the store, the sentinel and all other encrypted files of a data folder.
fn verify(data: &Path, keyring: &Arc<Keyring>) -> storage::Result<Verification> {
    let mut found = rookery_storage::verify(data, keyring)?;
    verify_files(data, keyring, &mut found);
    Ok(found)
}

/// Verifies the files that are encrypted with the keyring, except the store and the sentinel.
fn verify_files(data: &Path, keyring: &Arc<Keyring>, found: &mut Verification) {
    if data.join(SEALING_KEY_FILE).exists() {
        found.files += 1;
        if let Err(error) = SealingKey::open_or_make(data, keyring) {
            found.fail(SEALING_KEY_FILE, error.to_string());
        }
    }
    found.files += 1;
    if let Err(error) = IdentityStore::open(data, keyring.clone()) {
        found.fail("certificates", error.to_string());
    }
}
