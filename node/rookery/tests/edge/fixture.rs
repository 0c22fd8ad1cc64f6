//! A single node in this process, with its real storage and Raft groups, and the faults that tests inject.

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use rookery::server::{
    self,
    layers::{Host, Layers},
    router,
};
use rookery_authz::{Permit, ServerOperation};
use rookery_base::{
    clock::{Clock, SystemClock},
    config::{self, Config},
    names::{GroupId, Timestamp},
};
use rookery_cluster::Registry;
use rookery_consensus::Error;
use rookery_edge::{
    Edge,
    connections::{Bounds, Connections},
    convert,
    grpc::Reply,
    health,
    listener::{self, Listener, Surface},
};
use rookery_pki::{
    certificates,
    tls::{self, TlsIdentity, testing::identity},
};
use rookery_proto::log::v1::{ClusterCommand, RegisterSealingKey, cluster_command::Command};
use rookery_services::{
    Services,
    background::{self, Background},
};
use rookery_storage::{Level, Room};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::slow_clients::until;

/// The data folder, configuration and certificates of a node.
pub(super) struct Site {
    pub(super) folder: tempfile::TempDir,
    pub(super) config: Config,
    pub(super) node: TlsIdentity,
}

pub(super) fn free_address() -> SocketAddr {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    socket.local_addr().unwrap()
}

pub(super) fn write_private(path: &Path, content: &[u8]) -> PathBuf {
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    path.to_owned()
}

impl Site {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let node = identity("n1.example");
        let mut config = Config::default();
        config.node.name = "n1".into();
        config.node.data = at("data");
        config.listen.client = free_address();
        config.listen.peer = free_address();
        config.listen.ops = free_address();
        config.advertise.client = config.listen.client.to_string();
        config.advertise.peer = config.listen.peer.to_string();
        let certificate = certificates::certificate_pem(node.certificate_der());
        let key = certificates::pem("PRIVATE KEY", node.expose_key_der());
        config.tls.certificate = write_private(&at("node.crt"), certificate.as_bytes());
        config.tls.key = write_private(&at("node.key"), key.expose().as_bytes());
        let mut master = [0_u8; 32];
        getrandom::fill(&mut master).unwrap();
        config.encryption.master_key_file = Some(write_private(&at("master.key"), &master));
        Self { folder, config, node }
    }
}

/// The limits for clients, with a short handshake timeout.
pub(super) const BOUNDS: Bounds = Bounds {
    connections_max: 64,
    per_address_max: 64,
    handshakes_max: 8,
    handshakes_per_address_max: 8,
    strangers_max: 32,
    strangers_per_address_max: 32,
    handshake_timeout: Duration::from_millis(400),
    stranger_idle_timeout: Duration::from_secs(2),
    unread_time_min: Duration::from_millis(100),
};

/// A listening node and the administrator's certificate.
pub(super) struct Fixture {
    pub(super) address: SocketAddr,
    pub(super) services: Arc<Services>,
    pub(super) edge: Arc<Edge>,
    pub(super) connections: Arc<Connections>,
    pub(super) root: TlsIdentity,
    pub(super) server: TlsIdentity,
    pub(super) stop: CancellationToken,
    faults: Arc<Faults>,
    room: Arc<Room>,
    site: Site,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Fixture {
    /// Starts a cluster of one node.
    pub(super) async fn start() -> Self {
        Self::with_rates(config::Clients::default()).await
    }

    pub(super) async fn with_rates(rates: config::Clients) -> Self {
        let fixture = Self::open(rates, true).await;
        // The first checkpoint comes at once. Waiting for it keeps the audit log quiet during the test.
        until("the first checkpoint", || fixture.audit().head().checkpoint_sequence > 0).await;
        fixture
    }

    /// Starts a node that belongs to no cluster.
    pub(super) async fn passive() -> Self {
        Self::open(config::Clients::default(), false).await
    }

    async fn open(rates: config::Clients, is_member: bool) -> Self {
        let mut site = Site::new();
        site.config.clients = rates;
        site.config.advertise.client = "n1.example:7443".into();
        site.config.advertise.peer = "n1.example:7444".into();
        let faults = Arc::new(Faults { free_bytes: PLENTY_BYTES.into(), ..Faults::default() });
        let disk = faults.clone();
        let host = Host {
            clock: faults.clone(),
            free_bytes: Box::new(move |_| Ok(disk.free_bytes.load(Ordering::Relaxed))),
            clients: BOUNDS,
            peers: Bounds::PEER,
        };
        let on_fatal = Arc::new(|why| tracing::error!(why, "the node cannot continue"));
        let started = Layers::start(&Arc::new(site.config.clone()), host, on_fatal).await;
        let Layers { services, room, .. } = started.unwrap();
        let (edge, stop) = (services.edge.clone(), CancellationToken::new());
        let (root, server) = (identity("root"), site.node.clone());
        if is_member {
            let root = root.certificate_der().to_vec();
            edge.consensus.bootstrap(root, "root".into(), deadline()).await.unwrap();
            let give_up = deadline();
            while !health::serves(&edge.consensus).await {
                assert!(Instant::now() < give_up, "the node does not serve");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        close_revoked_connections(&services, &site.config, &stop);
        let network = faults.clone();
        let endpoints =
            rookery_services::of_clients(&services).map_replies(move |path: &str, reply: Reply| {
                lose_response(network.clone(), path, reply)
            });
        let tcp = listener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let (address, connections) = (tcp.local_addr().unwrap(), edge.live.client.clone());
        let listener = Listener {
            surface: Surface::Client,
            tcp,
            tls: tls::client_port_config(&edge.node.identity, false).unwrap(),
            handler: router::around(endpoints, &edge).unwrap(),
            connections: connections.clone(),
            metrics: edge.metrics.clone(),
            admission: None,
            registered: Some(server::registered_clients(edge.consensus.clone())),
            refusals: None,
        };
        tokio::spawn(listener::serve(listener, stop.clone()));
        Self { address, services, edge, connections, root, server, stop, faults, room, site }
    }

    pub(super) fn registry(&self) -> Arc<Registry> {
        self.edge.consensus.local.registry()
    }

    /// Returns how often a database has asked for a read index.
    pub(super) fn linearizable_reads(&self, database: &str) -> u64 {
        self.edge.consensus.groups.read_rounds_of(self.group_of(database)).unwrap()
    }

    fn group_of(&self, database: &str) -> GroupId {
        GroupId(self.registry().databases().find(|it| it.name == database).unwrap().id)
    }

    fn audit(&self) -> rookery_cluster::audit_view::AuditView {
        let permit = Permit::internal(ServerOperation::PeerCall, "test");
        self.edge.consensus.audit.view_here(&permit).unwrap()
    }

    /// Waits until the audit log has at least `count` denied calls, and returns their number.
    pub(super) async fn audited_denials(&self, count: u64) -> u64 {
        let (client, give_up) = (self.as_root().await, deadline());
        loop {
            let request = rookery_proto::audit::v1::ListRecordsRequest {
                page_size: 1_000,
                ..Default::default()
            };
            let records = client.audit().list_records(request).await.unwrap().into_inner().records;
            let denied = records.iter().filter(|it| !it.reason.is_empty()).map(|it| it.count).sum();
            if denied >= count || Instant::now() > give_up {
                return denied;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Proposes a command in the name of the node.
    pub(super) async fn by_node(&self, command: Command) {
        let command = ClusterCommand { command: Some(command) };
        self.edge.consensus.proposals.propose_as_member(command, deadline()).await.unwrap();
    }

    /// Registers the sealing key of the node, as one of its background jobs would.
    pub(super) async fn register_sealing_key(&self) {
        let key = self.edge.node.sealing.public().as_bytes().to_vec();
        self.by_node(Command::RegisterSealingKey(RegisterSealingKey { node_id: 1, key })).await;
    }

    /// Makes every lease expire before it can be used, or ends that.
    pub(super) fn set_stale(&self, is_stale: bool) {
        let lease_ms = self.site.config.authorization.freshness_ms;
        self.faults.leap_ms.store(if is_stale { lease_ms } else { 0 }, Ordering::Relaxed);
    }

    /// Sets the free space that the file system reports.
    pub(super) fn set_disk(&self, level: Level) {
        let free_bytes = match level {
            Level::None => 0,
            Level::Low => self.room.needed_bytes() - 1,
            Level::Enough => PLENTY_BYTES,
        };
        self.faults.free_bytes.store(free_bytes, Ordering::Relaxed);
        assert_eq!(self.room.measure().unwrap().level, level);
    }

    /// Replaces the responses of changes with a timeout after they were applied, or ends that.
    pub(super) fn set_responses_lost(&self, are_lost: bool) {
        self.faults.loses_responses.store(are_lost, Ordering::Relaxed);
    }

    /// Adds a voter that does not exist to a database, which then cannot commit anything.
    pub(super) async fn lose_quorum(&self, database: &str) {
        let raft = self.edge.consensus.groups.raft_of(self.group_of(database)).unwrap();
        raft.add_learner(2, Default::default(), false).await.unwrap();
        let changing = raft.clone();
        tokio::spawn(async move { changing.change_membership(BTreeSet::from([1, 2]), true).await });
        until("the voter is added", || raft.voter_ids().count() == 2).await;
    }
}

pub(super) fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

/// Starts the only background job that the tests depend on. The others would change the registry.
fn close_revoked_connections(services: &Arc<Services>, config: &Config, stop: &CancellationToken) {
    let job = background::JOBS.iter().find(|job| job.name == "revoked connections").unwrap();
    let background = Background {
        services: services.clone(),
        consensus: services.edge.consensus.clone(),
        edge: services.edge.clone(),
        advertise: config.advertise.clone(),
        last_used_interval: Duration::MAX,
        well_known_admins: Vec::new(),
    };
    tokio::spawn((job.run)(Arc::new(background), stop.clone()));
}

const PLENTY_BYTES: u64 = 1 << 40;

/// The faults of the node's machine and network.
#[derive(Default)]
struct Faults {
    /// How far the boot clock leaps each time that it is read.
    leap_ms: AtomicU64,
    leapt_ms: AtomicU64,
    free_bytes: AtomicU64,
    loses_responses: AtomicBool,
}

impl Clock for Faults {
    fn wall(&self) -> Timestamp {
        SystemClock.wall()
    }

    fn boot(&self) -> Duration {
        let leap_ms = self.leap_ms.load(Ordering::Relaxed);
        let leapt_ms = self.leapt_ms.fetch_add(leap_ms, Ordering::Relaxed) + leap_ms;
        SystemClock.boot() + Duration::from_millis(leapt_ms)
    }
}

fn lose_response(faults: Arc<Faults>, path: &str, reply: Reply) -> Reply {
    let method = path.rsplit('/').next().unwrap_or_default();
    let is_change =
        ["Create", "Put", "Disable", "Delete"].iter().any(|verb| method.starts_with(verb));
    Box::pin(async move {
        let response = reply.await;
        if is_change && faults.loses_responses.load(Ordering::Relaxed) {
            return Ok(convert::status(Error::Timeout).into_http());
        }
        response
    })
}
