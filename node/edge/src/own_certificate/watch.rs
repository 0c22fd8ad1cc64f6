//! Watches for file changes and SIGHUP, and reloads the configured certificate source.

use std::{collections::BTreeSet, ffi::OsString, path::PathBuf, sync::Arc, time::Duration};

use notify::{
    EventKind, RecommendedWatcher, RecursiveMode, Watcher as _,
    event::{AccessKind, AccessMode},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{OwnCertificate, PollResult};

/// Debounce delay after each change, because the certificate and key are updated separately.
const SETTLE: Duration = Duration::from_millis(200);
/// Maximum number of consecutive debounce delays.
const SETTLE_TIMES_MAX: usize = 4;
/// Grace period before an invalid certificate source is logged as an error.
const SECOND_LOOK: Duration = Duration::from_millis(500);
/// How often the files are read even if no change was reported. Not every file system reports changes.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// Watches the configured certificate source until the node stops.
pub async fn watch(own: Arc<OwnCertificate>) {
    let (sender, mut changes) = mpsc::channel(1);
    let files = own.watched();
    let has_files = !files.is_empty();
    let _watcher = match watcher(&files, sender.clone()) {
        Ok(watcher) => Some(watcher),
        Err(error) => {
            tracing::warn!(%error, "cannot watch the certificate files; polling every minute instead");
            None
        }
    };
    let mut hangups = signal(SignalKind::hangup()).ok();
    poll_source(&own).await; // The source may have changed while the node was down.
    loop {
        let hangup = async {
            match &mut hangups {
                Some(hangups) => drop(hangups.recv().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = changes.recv() => settle(&mut changes).await,
            () = hangup => tracing::info!("received SIGHUP; reloading the server certificate"),
            () = sleep(LOOK_INTERVAL), if has_files => {}
        }
        poll_source(&own).await;
    }
}

/// Waits until no more changes are reported, up to a limit.
async fn settle(changes: &mut mpsc::Receiver<()>) {
    for _ in 0..SETTLE_TIMES_MAX {
        if timeout(SETTLE, changes.recv()).await.is_err() {
            return;
        }
    }
}

async fn poll_source(own: &Arc<OwnCertificate>) {
    if own.poll_source().await.is_ok() {
        own.sound(true);
        return;
    }
    sleep(SECOND_LOOK).await;
    match own.poll_source().await {
        Ok((thumbprint, looked)) => {
            own.sound(true);
            if looked == PollResult::Waiting {
                tracing::info!(%thumbprint, "certificate reload deferred until the running replacement finishes");
            }
        }
        Err(error) => {
            if own.sound(false) {
                tracing::error!(
                    %error,
                    "cannot load the server certificate from its source; keeping the current certificate"
                );
            }
        }
    }
}

/// Watches the files' parent folders. This also detects replaced files and retargeted symbolic links (`..data` in a
/// Kubernetes volume).
fn watcher(files: &[PathBuf], sender: mpsc::Sender<()>) -> notify::Result<RecommendedWatcher> {
    let folders: BTreeSet<PathBuf> =
        files.iter().filter_map(|path| path.parent().map(PathBuf::from)).collect();
    let names: BTreeSet<OsString> =
        files.iter().filter_map(|path| path.file_name().map(OsString::from)).collect();
    let mut watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
        if event.map_or(true, |event| matters(&event, &names)) {
            let _ = sender.try_send(()); // One pending notification is enough.
        }
    })?;
    for folder in folders {
        watcher.watch(&folder, RecursiveMode::NonRecursive)?;
    }
    Ok(watcher)
}

/// Returns whether an event may have changed the configured certificate source. Reads, and changes to other files, do
/// not count.
fn matters(event: &notify::Event, names: &BTreeSet<OsString>) -> bool {
    let written = AccessKind::Close(AccessMode::Write);
    if matches!(event.kind, EventKind::Access(kind) if kind != written) {
        return false;
    }
    event.need_rescan()
        || event
            .paths
            .iter()
            .filter_map(|path| path.file_name())
            .any(|name| names.contains(name) || name.as_encoded_bytes().starts_with(b".."))
}
