//! Opens the data folder of a node and starts its layers, from the storage up to the services.

use std::{path::PathBuf, sync::Arc};

use anyhow::Context as _;
use rookery_base::{
    clock::{Clock, SystemClock},
    config::{Config, Formation},
    limits, os,
};
use rookery_consensus::{Consensus, Parts};
use rookery_crypto::{Keyring, OpenedKeyring, SealingKey};
use rookery_edge::{
    Edge, Node, admin_socket,
    allowance::Budget,
    connections::{Bounds, Connections},
    live::Live,
    metrics::Metrics,
    own_certificate::{self, IdentityStore, OwnCertificate, Source},
    unregistered_certificates::Recognition,
};
use rookery_pki::{certificates, tls::TlsIdentity};
use rookery_proto::log::v1::Sentinel as SentinelRecord;
use rookery_raft::identity::Identity;
use rookery_services::{
    Services,
    node_keys::{self, NodeKeys},
};
use rookery_storage::{Probe, Rocks, Room, Sentinel};
use tokio::{net::UnixListener, task::spawn_blocking};

/// Stops the node for the given reason.
pub type OnFatal = Arc<dyn Fn(String) + Send + Sync>;

/// What a node learns from its machine instead of its configuration.
pub struct Host {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Measures the free disk space.
    pub free_bytes: Probe,
    /// The limits for connections of clients.
    pub clients: Bounds,
    /// The limits for connections of other nodes.
    pub peers: Bounds,
}

impl Host {
    /// Describes this machine, on which the process may open `open_files` files.
    #[must_use]
    pub fn system(open_files: u64) -> Self {
        Self {
            clock: Arc::new(SystemClock),
            free_bytes: Box::new(rookery_storage::free_bytes),
            clients: Bounds::CLIENT.within(limits::client_connections_max(open_files)),
            peers: Bounds::PEER.within(limits::peer_connections_max(open_files)),
        }
    }
}

/// A node without its listeners and its background jobs.
pub struct Layers {
    /// The services, with the layers below them.
    pub services: Arc<Services>,
    /// The store.
    pub store: Arc<Rocks>,
    /// The free space of the data folder.
    pub room: Arc<Room>,
    /// The formation file, if one is configured.
    pub formation: Option<Formation>,
    /// The admin socket, which is bound but not served yet, and its path.
    pub admin: (UnixListener, PathBuf),
}

impl Layers {
    /// Starts the layers of a node.
    ///
    /// # Errors
    /// A configured file cannot be used, or the data folder cannot be opened or trusted.
    pub async fn start(
        config: &Arc<Config>,
        host: Host,
        on_fatal: OnFatal,
    ) -> anyhow::Result<Self> {
        let source = Source::of(&config.tls);
        let found = spawn_blocking({
            let source = source.clone();
            move || source.read()
        });
        let found = found.await?;
        let formation = config.formation.file.as_deref().map(Formation::load).transpose()?;
        let configured_cas = read_cas(config)?;
        let storage = spawn_blocking({
            let config = config.clone();
            move || Storage::open(&config, host.free_bytes)
        });
        let Storage { store, room, keyring, by_next, sealing, mut kept, sentinel, expected } =
            storage.await??;
        let member = Identity::load_or_make(store.as_ref())?.is_member();
        let tls = own_certificate::begin(&mut kept, found, member)?;
        warn_of_dates(&tls.load());
        let node = Node {
            name: config.node.name.clone(),
            identity: tls.clone(),
            sealing: sealing.clone(),
        };
        let admin = bind_admin_socket(config)?; // The folder exists and is locked by now.
        let sentinel = Arc::new(sentinel);
        let report = || {
            let on_fatal = on_fatal.clone();
            move |why: &str| on_fatal(why.to_owned())
        };
        store.on_failure(report());
        sentinel.on_failure(report());
        let consensus = Consensus::start(Parts {
            config: config.clone(),
            formation: formation.clone(),
            configured_cas: configured_cas.clone(),
            store: store.clone(),
            room: room.clone(),
            tls: tls.clone(),
            clock: host.clock.clone(),
            sentinel: sentinel.clone(),
            expected,
            on_fatal,
        })
        .await?;
        warn_of_unused_cas(&configured_cas, &consensus.local.registry());
        let own = OwnCertificate::new(
            consensus.clone(),
            source,
            kept,
            tls.clone(),
            sealing.clone(),
            host.clock.clone(),
        );
        let keys = NodeKeys::start(node_keys::Parts {
            config: config.clone(),
            store: store.clone(),
            keyring,
            by_next,
            sealing,
            sentinel,
            own: own.clone(),
        })?;
        let metrics = Arc::new(Metrics::default());
        let live = Arc::new(Live {
            client: Connections::new(host.clients),
            peer: Connections::new(host.peers),
            metrics: metrics.clone(),
        });
        consensus.peers.serve_with(live.clone());
        let edge = Arc::new(Edge {
            consensus,
            node,
            clock: host.clock,
            metrics,
            work: Default::default(),
            recognition: Recognition::default(),
            live,
            budget: Budget::new(&config.clients),
        });
        Ok(Self { services: Services::new(edge, keys, own), store, room, formation, admin })
    }
}

/// The encrypted storage of a data folder.
struct Storage {
    store: Arc<Rocks>,
    room: Arc<Room>,
    keyring: Arc<Keyring>,
    /// Whether the keyring was opened with the next master key, as happens during a master key rotation.
    by_next: bool,
    sealing: Arc<SealingKey>,
    kept: IdentityStore,
    sentinel: Sentinel,
    /// The sentinel's contents from the previous run.
    expected: Option<SentinelRecord>,
}

impl Storage {
    /// Opens the storage. Blocks the thread. The sentinel is opened before the store, because it shows whether a folder
    /// without a store is new or has lost its store.
    fn open(config: &Config, free_bytes: Probe) -> anyhow::Result<Self> {
        let folder = &config.node.data;
        let (current, next) = node_keys::sources(&config.encryption)?;
        let OpenedKeyring { keyring, by_next } =
            rookery_crypto::open_keyring(folder, &current, next.as_ref())?;
        let room = Arc::new(Room::open(folder, config.storage.reserve_bytes(), free_bytes)?);
        let (sentinel, expected) = Sentinel::open(folder, &keyring)?;
        let named = |file: &str| format!("{} cannot be used", folder.join(file).display());
        let sealing = SealingKey::open_or_make(folder, &keyring);
        let sealing = Arc::new(sealing.with_context(|| named(rookery_crypto::SEALING_KEY_FILE))?);
        let kept = IdentityStore::open(folder, keyring.clone());
        let kept = kept.with_context(|| named(own_certificate::KEPT_FILE))?;
        let cache_bytes = config.storage.cache_bytes(os::memory::usable_bytes().unwrap_or(0));
        let store = Rocks::open_within(folder, keyring.clone(), room.clone(), cache_bytes)?;
        Ok(Self { store, room, keyring, by_next, sealing, kept, sentinel, expected })
    }
}

/// Logs an error if the node's certificate has expired. The node still starts, because it needs to run to receive a new
/// one.
fn warn_of_dates(identity: &TlsIdentity) {
    if identity.not_after() < SystemClock.wall() {
        tracing::error!(
            thumbprint = %identity.thumbprint(),
            "this node's certificate has EXPIRED: clients are refused until you replace the file or run `rookery cert \
             server replace`. The admin socket and peer connections still work"
        );
    }
}

/// Returns the certificates in `tls.ca`.
pub(super) fn read_cas(config: &Config) -> anyhow::Result<Vec<Vec<u8>>> {
    let Some(path) = &config.tls.ca else { return Ok(Vec::new()) };
    let failed = || format!("cannot read {} (tls.ca)", path.display());
    certificates::authorities(&std::fs::read(path).with_context(failed)?).with_context(failed)
}

/// Logs a warning if a change of `tls.ca` has no effect, because the cluster already has its list of CAs.
fn warn_of_unused_cas(configured: &[Vec<u8>], registry: &rookery_cluster::Registry) {
    if registry.is_formed() && configured.iter().any(|der| !registry.server_cas.contains(der)) {
        tracing::warn!(
            "tls.ca contains a CA that this cluster does not list. The setting applies only when a cluster is \
             created: add the CA with `rookery cert server ca add`, or remove the setting"
        );
    }
}

fn bind_admin_socket(config: &Config) -> anyhow::Result<(UnixListener, PathBuf)> {
    let path = config.admin_socket();
    let listener = admin_socket::bind(&path)
        .with_context(|| format!("cannot listen on the admin socket {}", path.display()))?;
    Ok((listener, path))
}
