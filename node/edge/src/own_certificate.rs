//! This node's own certificate: its source, its storage in the data folder, and its replacement.
//!
//! ```text
//! source (PEM, PFX, command) ──changed──► candidate ──registered, known to the others──┐
//! log: replacement ──sealed key──► installed, confirmed ──swap started─────────────────┴─► stored in the data folder
//!                                                                                          └─► presented in new handshakes
//! ```
//!
//! | file | what it does |
//! | --- | --- |
//! | `source` | reads the source that the configuration names |
//! | `identity_store` | stores certificates and keys in the data folder, encrypted |
//! | `steps` | decides and executes the next step, based on the log and the source |
//! | `watch` | reacts to changed files and to SIGHUP |
//!
//! The node presents the certificate in its data folder ([ADR 13](../../../../docs/adr/0013-server-certificates.md)). The
//! source is read when it changes. If the cluster has installed a certificate, that certificate stays in use until the
//! source contains a new one. Read-only sources such as commands therefore need no special handling, and no key is ever
//! written unencrypted.
//!
//! **Invariant:** before a certificate is presented in handshakes, it is registered for this node and then stored
//! durably in the data folder.
//!
//! **Invariant:** a certificate and its key are deleted only after the cluster has removed the certificate from this
//! node's record. Until then, a peer that was offline may know this node only by the old certificate.

mod identity_store;
mod source;
mod steps;
mod watch;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rookery_authz::Permit;
use rookery_base::{clock::Clock, names::Thumbprint};
use rookery_consensus::Consensus;
use rookery_crypto::SealingKey;
use rookery_pki::tls::{CurrentIdentity, IdentityError, TlsIdentity};
use tokio::sync::Notify;

pub use self::{
    identity_store::{FILE as KEPT_FILE, IdentityStore},
    source::Source,
    steps::seal_key,
    watch::watch,
};

/// Why this node cannot use or replace a certificate, and how to fix it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configured certificate source cannot be read, or its content is invalid.
    #[error(transparent)]
    Source(#[from] IdentityError),
    /// The certificate cannot be used for this node.
    #[error("{0}")]
    Unfit(String),
    /// The data folder cannot be read or written, or a file in it is damaged.
    #[error(transparent)]
    Kept(#[from] rookery_crypto::Error),
    /// The cluster refused the command.
    #[error("cluster request failed: {0}")]
    Refused(String),
    /// The cluster command failed for another reason.
    #[error("cluster request failed: {0}")]
    Cluster(String),
    /// The certificate update must be retried later: there is no leader, or this node has not applied the change yet.
    #[error("the cluster currently has no leader")]
    Waits,
}

/// Result of reading the configured certificate source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PollResult {
    /// The configured certificate has not changed.
    Unchanged,
    /// A new certificate is configured. This node starts using it once its peers have applied the registration.
    Taken,
    /// A new certificate is configured, but cannot be used until the replacement in progress finishes.
    Waiting,
}

impl PollResult {
    /// Returns the name used in API responses.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Unchanged => "unchanged",
            Self::Taken => "taken",
            Self::Waiting => "waiting",
        }
    }
}

/// This node's own certificate.
pub struct OwnCertificate {
    consensus: Arc<Consensus>,
    source: Source,
    kept: Mutex<IdentityStore>,
    current: Arc<CurrentIdentity>,
    sealing: Arc<SealingKey>,
    clock: Arc<dyn Clock>,
    /// The certificate read from the configured source, if this node does not present it yet.
    candidate: Mutex<Option<Arc<TlsIdentity>>>,
    /// The certificate from an ACME authority, while [`OwnCertificate::adopt`] waits for it.
    issued: Mutex<Option<Arc<TlsIdentity>>>,
    /// Locked while the configured certificate source is read and checked.
    looking: tokio::sync::Mutex<()>,
    /// The certificate that the cluster refused, the registry revision at that time, and the reason. Retrying at the
    /// same revision would only fail again.
    refused: Mutex<Option<(Thumbprint, u64, String)>>,
    /// The last certificate update error, kept so that the same error is logged only once.
    last_error: Mutex<Option<String>>,
    /// Whether the configured certificate source was valid when it was last read.
    sound: AtomicBool,
    wake: Notify,
}

/// How often to check for pending certificate updates if nothing wakes the loop earlier.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long [`OwnCertificate::adopt`] waits for the switch.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often [`OwnCertificate::adopt`] checks whether the switch is done.
const ADOPT_INTERVAL: Duration = Duration::from_millis(50);

impl OwnCertificate {
    /// Creates the handle for this node's certificate. Call [`OwnCertificate::run`] to keep the certificate up to date.
    #[must_use]
    pub fn new(
        consensus: Arc<Consensus>,
        source: Source,
        kept: IdentityStore,
        current: Arc<CurrentIdentity>,
        sealing: Arc<SealingKey>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            consensus,
            source,
            kept: Mutex::new(kept),
            current,
            sealing,
            clock,
            candidate: Mutex::default(),
            issued: Mutex::default(),
            looking: tokio::sync::Mutex::default(),
            refused: Mutex::default(),
            last_error: Mutex::default(),
            sound: AtomicBool::new(true),
            wake: Notify::new(),
        })
    }

    /// Keeps this node's certificate in sync with the cluster log and the configured certificate source. Runs until the
    /// node stops.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.consensus.local.registry_changes();
        loop {
            let stepped = self.step().await;
            let failed = stepped.is_err();
            match stepped {
                Ok(()) => drop(self.last_error.lock().take()),
                Err(Error::Waits) => {}
                Err(error) => self.tell(&error.to_string()),
            }
            if failed {
                // Always sleep after a failure. The failed step may have written to the log, which would otherwise wake
                // this loop immediately.
                tokio::time::sleep(STEP_INTERVAL).await;
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = self.wake.notified() => {}
                () = tokio::time::sleep(STEP_INTERVAL) => {}
            }
        }
    }

    /// Reads the configured certificate source now.
    ///
    /// # Errors
    /// The source cannot be read, or its certificate cannot be used for this node. The old certificate stays in use.
    pub async fn reload(&self, _permit: &Permit) -> Result<(Thumbprint, PollResult), Error> {
        self.poll_source().await
    }

    /// Switches to a certificate from an ACME authority, with the same checks and steps as for a changed source. It stays
    /// in use until the configured source contains a new certificate.
    ///
    /// # Errors
    /// The certificate cannot be used for this node, or the cluster has not registered it in time.
    pub async fn adopt(&self, identity: Arc<TlsIdentity>) -> Result<(), Error> {
        self.fit(&identity)?;
        let thumbprint = identity.thumbprint();
        *self.issued.lock() = Some(identity);
        self.wake.notify_one();
        let switched = async {
            while self.current.load().thumbprint() != thumbprint {
                tokio::time::sleep(ADOPT_INTERVAL).await;
            }
        };
        let switched = tokio::time::timeout(ADOPT_TIMEOUT, switched).await;
        *self.issued.lock() = None;
        switched.map_err(|_| self.last_error.lock().clone().map_or(Error::Waits, Error::Unfit))
    }

    async fn poll_source(&self) -> Result<(Thumbprint, PollResult), Error> {
        // One read at a time, so that an older result does not replace a newer one.
        let _alone = self.looking.lock().await;
        let source = self.source.clone();
        let read = tokio::task::spawn_blocking(move || source.read()).await;
        let found = read.map_err(|e| Error::Unfit(e.to_string()))??;
        let thumbprint = found.thumbprint();
        if self.kept.lock().holds_nothing_new(thumbprint)? {
            self.candidate.lock().take();
            return Ok((thumbprint, PollResult::Unchanged));
        }
        self.fit(&found)?;
        tracing::info!(%thumbprint, "found a new server certificate in the configured source");
        *self.candidate.lock() = Some(Arc::new(found));
        self.wake.notify_one();
        let waits =
            self.consensus.local.registry().replacement().is_some_and(rookery_cluster::is_running);
        Ok((thumbprint, if waits { PollResult::Waiting } else { PollResult::Taken }))
    }

    /// Re-encrypts the stored certificates and keys with the node's newest key.
    ///
    /// # Errors
    /// The file cannot be written; the old one remains.
    pub fn reseal(&self) -> Result<(), rookery_crypto::Error> {
        self.kept.lock().reseal()
    }

    fn tell(&self, why: &str) {
        let mut last_error = self.last_error.lock();
        if last_error.as_deref() != Some(why) {
            tracing::warn!(why, "failed to update the server certificate; retrying");
            *last_error = Some(why.to_owned());
        }
    }

    /// Records whether the configured certificate source is valid. Returns whether this has changed.
    fn sound(&self, sound: bool) -> bool {
        self.sound.swap(sound, Ordering::Relaxed) != sound
    }

    /// Returns the configured certificate source.
    #[must_use]
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Returns the paths to watch for changes.
    #[must_use]
    pub fn watched(&self) -> Vec<PathBuf> {
        self.source.paths()
    }
}

/// Returns the identity that a node starts with, together with its other stored identities.
///
/// A member starts with the certificate in its data folder. If the configured certificate has changed while the node
/// was down, the node switches to the new certificate only after startup, because the other nodes do not know it yet. A
/// passive node starts with the configured certificate.
///
/// # Errors
/// Fails if there is no usable identity in the configured certificate source or, for a member, in the data folder.
pub fn begin(
    kept: &mut IdentityStore,
    found: Result<TlsIdentity, IdentityError>,
    member: bool,
) -> Result<Arc<CurrentIdentity>, Error> {
    let begun = kept.current().filter(|_| member);
    let identity = match (begun, found) {
        (Some(kept), Ok(_)) => kept,
        (Some(kept), Err(error)) => {
            tracing::error!(
                %error,
                "cannot load the server certificate from its source; starting with the previous certificate"
            );
            kept
        }
        (None, found) => {
            let found = Arc::new(found?);
            kept.add(found.clone())?;
            kept.present_from_source(found.thumbprint())?;
            found
        }
    };
    let current = CurrentIdentity::new(TlsIdentity::clone(&identity));
    current.set_others(kept.others());
    Ok(current)
}
