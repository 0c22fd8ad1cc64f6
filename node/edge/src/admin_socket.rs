//! The admin socket: gRPC over `<data>/admin.sock`, for the owner of the node's files.
//!
//! It requires no certificate, so that a new node can be set up, and administrators without a valid certificate can
//! restore their access. Access is restricted by the operating system instead: the socket has mode 0600 in the data
//! folder, and the connecting process must run as the same user as the node, or as root (`SO_PEERCRED`).

use std::{
    fs, io,
    os::unix::{
        fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
        net::UnixStream as StdUnixStream,
    },
    path::Path,
    sync::Arc,
};

use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
    service::TowerToHyperService,
};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::Semaphore,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::limits;

/// Binds the socket. Replaces a stale socket file left by an earlier process.
///
/// # Errors
/// Fails if another node uses this data folder, or the folder is not writable.
pub fn bind(path: &Path) -> io::Result<UnixListener> {
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{} exists and is not a socket", path.display()),
            ));
        }
        Ok(_) if StdUnixStream::connect(path).is_ok() => {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                format!("another node is already listening on {}", path.display()),
            ));
        }
        Ok(_) => fs::remove_file(path)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Called with the UID of a refused user, or `None` if the kernel did not report it.
pub type Refusals = Arc<dyn Fn(Option<u32>) + Send + Sync>;

/// Serves until `shutdown`, then removes the socket.
pub async fn serve(
    listener: UnixListener,
    path: &Path,
    router: axum::Router,
    shutdown: CancellationToken,
    refusals: Refusals,
) {
    let Ok(own_user) = fs::symlink_metadata(path).map(|socket| socket.uid()) else {
        tracing::error!(path = %path.display(), "the admin socket no longer exists");
        return;
    };
    let places = Arc::new(Semaphore::new(limits::LOCAL_CONNECTIONS_MAX));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { break };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => break,
        };
        let Ok((stream, _address)) = accepted else {
            sleep(limits::ACCEPT_BACKOFF).await;
            continue;
        };
        if !is_allowed(&stream, own_user) {
            refusals(stream.peer_cred().ok().map(|peer| peer.uid()));
            continue;
        }
        let (router, shutdown) = (router.clone(), shutdown.clone());
        tokio::spawn(async move {
            connection(stream, router, shutdown).await;
            drop(place);
        });
    }
    let _ = fs::remove_file(path); // If this fails, the next start replaces the socket.
}

/// Returns whether the connecting process runs as root or as the same user as this node.
fn is_allowed(stream: &UnixStream, own_user: u32) -> bool {
    let user = stream.peer_cred().map(|peer| peer.uid());
    let allowed = user.as_ref().is_ok_and(|user| *user == own_user || *user == 0);
    if !allowed {
        tracing::warn!(?user, "refused a user on the admin socket");
    }
    allowed
}

async fn connection(stream: UnixStream, router: axum::Router, shutdown: CancellationToken) {
    let http = auto::Builder::new(TokioExecutor::new()).http2_only();
    let serving = http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    tokio::pin!(serving);
    tokio::select! {
        _ended = serving.as_mut() => return,
        () = shutdown.cancelled() => {}
    }
    serving.as_mut().graceful_shutdown();
    let _ended = tokio::time::timeout(limits::SHUTDOWN_GRACE, serving).await;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn socket_is_private_and_replaces_a_stale_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.sock");
        let first = bind(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(bind(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        bind(&path).unwrap();
    }

    #[tokio::test]
    async fn regular_file_at_the_socket_path_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("admin.sock");
        fs::write(&path, "precious").unwrap();
        assert_eq!(bind(&path).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }

    #[tokio::test]
    async fn only_the_owner_and_root_are_accepted() {
        let (one, _other) = UnixStream::pair().unwrap();
        let own = one.peer_cred().unwrap().uid();
        assert!(is_allowed(&one, own));
        // If the socket belongs to another user, this process is refused, unless it runs as root.
        assert_eq!(is_allowed(&one, own + 1), own == 0);
    }
}
