//! A chaos test cluster with its network, proxies and clocks. Injects faults and heals them.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result};
use rookery_proto::{
    cluster::v1::{GetTopologyRequest, RemoveNodeRequest, TransferLeaderRequest},
    database::v1::{
        CreateDatabaseRequest, DeleteDatabaseRequest, GetDatabaseRequest,
        RemoveDatabaseNodeRequest, SetDatabaseReplicasRequest,
    },
};

use super::{
    clocks::Clocks,
    effects::{self, Effects},
    fault::{Action, Cast, Group},
};
use crate::{
    backup_schedule,
    caller::{Caller, request_id},
    cluster::{Cluster, HEAL_LIMIT},
    fault_proxy::{Toxiproxy, real_server},
    net::Network,
    node::Addresses,
    wait::eventually,
};

/// Number of nodes that the cluster starts with.
pub const MEMBERS: usize = 3;
/// Index of the spare node, which repeatedly joins and leaves the cluster.
const SPARE: usize = MEMBERS;
const PLACES: usize = MEMBERS + 1;
/// The speed of each node's boot clock, in thousandths. They differ by the 1 % that the threat model assumes.
const BOOT_CLOCK_PERMILLE: [u32; PLACES] = [995, 1_000, 1_005, 1_000];
/// Ports of each node, in its own namespace.
const CLIENT_PORT: u16 = 7443;
const PEER_PORT: u16 = 7444;
const OPS_PORT: u16 = 7445;
const PROXY_API_PORT: u16 = 8474;
/// First of the consecutive proxy ports in each node's namespace. Port `PROXY_PORT + i` forwards to node `i`.
const PROXY_PORT: u16 = 21_000;
/// Number of log entries between snapshots. It is low, so that snapshots are created, sent and installed all the time.
const SNAPSHOTS: (&str, &str) = ("raft.snapshot_after_entries", "50");
/// The idle timeout is short, so that databases become idle whenever a fault blocks writes.
const IDLE: (&str, &str) = ("raft.idle_ms", "500");
/// The wait is short, so that moves for balance overlap with faults.
const BALANCE: (&str, &str) = ("raft.balance_after_ms", "500");
/// The database that the workloads use, with a replica on each original member.
pub const DATABASE: &str = "ledger";
/// The database that is repeatedly deleted and recreated.
pub const BRIEF: &str = "brief";
/// Name of the spare node.
const SPARE_NAME: &str = "n4";
/// Maximum time for the start of the spare node and its join, while other faults are active. A join that is cut off can
/// leave a member that never answers, so this is generous.
const JOIN_LIMIT: Duration = Duration::from_secs(12);
/// Maximum time to retry another change while other faults are active.
const CHANGE_LIMIT: Duration = Duration::from_secs(6);

/// A proxy process in a node's namespace.
struct Sidecar {
    process: Child,
    api: Toxiproxy,
    /// Whether the process is the real Toxiproxy.
    is_real: bool,
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        // Ignore the error: the process may have already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A cluster in its own network.
pub struct Arena {
    /// The nodes. The spare node is the last one, if it exists.
    pub cluster: Cluster,
    /// Reason why this machine cannot change the clocks of nodes, or `None` if it can.
    pub no_clocks: Option<String>,
    /// A line that names the proxy between the nodes: the real Toxiproxy, or this crate's own.
    pub proxy_description: String,
    clocks: Option<Clocks>,
    sidecars: Vec<Sidecar>,
    /// Whether the spare node is a member of the cluster.
    spare_is_member: bool,
    spares: usize,
    /// Whether a node was removed from the main database.
    lacks_replica: bool,
    /// Outcomes of the requested cluster changes. The snapshot count is filled in from the logs by [`Arena::effects`].
    effects: Effects,
    /// Descriptions of abnormal exits: crashes of spare nodes that have since been removed, and non-zero exit codes
    /// after a requested stop.
    wrong_ends: Vec<String>,
    // This field must be the last one, because fields are dropped in order: the processes in the network must be
    // stopped first.
    network: Network,
}

impl Arena {
    /// Starts three nodes in namespaces, with proxies between them, and creates the databases.
    ///
    /// # Errors
    /// This machine lacks a program or permission, or the cluster does not become ready.
    pub async fn start() -> Result<Self> {
        Self::start_with(&[SNAPSHOTS, IDLE]).await
    }

    /// Same as [`Arena::start`], but the cluster also balances replicas and leaders.
    ///
    /// # Errors
    /// Same as for [`Arena::start`].
    pub async fn start_balancing() -> Result<Self> {
        Self::start_with(&[SNAPSHOTS, IDLE, BALANCE]).await
    }

    /// Same as [`Arena::start`], with these configuration keys instead of the ones that provoke rare events.
    ///
    /// # Errors
    /// Same as for [`Arena::start`].
    #[allow(clippy::print_stderr)] // Every run names its proxy.
    pub async fn start_with(settings: &[(&str, &str)]) -> Result<Self> {
        let network = Network::new(PLACES)?;
        let members: Vec<_> =
            (0..MEMBERS).map(|at| (format!("n{}", at + 1), addresses(&network, at))).collect();
        let mut cluster = Cluster::prepare_at(&members, settings).await?;
        cluster.share_folder(backup_schedule::NAME)?;
        let (clocks, no_clocks) = match Clocks::new(&cluster.folder().join("clocks")) {
            Ok(clocks) => (Some(clocks), None),
            Err(why) => (None, Some(format!("{why:#}"))),
        };
        let mut sidecars = Vec::new();
        for place in 0..PLACES {
            sidecars.push(sidecar(&network, place).await?);
        }
        let proxy_description = if sidecars[0].is_real {
            format!("proxy: Toxiproxy {}", sidecars[0].api.version().await?)
        } else {
            "proxy: fault-proxy, because toxiproxy-server is not on the PATH".to_owned()
        };
        eprintln!("{proxy_description}");
        for at in 0..MEMBERS {
            prepare(&mut cluster, at, &network, clocks.as_ref())?;
        }
        // This node retains log entries covered by a snapshot for only a second. As leader, it therefore sends a
        // snapshot to any follower that was disconnected for longer. The other nodes would send log entries instead.
        cluster.nodes[MEMBERS - 1].set("raft.hold_entries_ms", "1000");
        let mut arena = Self {
            cluster,
            no_clocks,
            proxy_description,
            clocks,
            sidecars,
            spare_is_member: false,
            spares: 0,
            lacks_replica: false,
            effects: Effects::default(),
            wrong_ends: Vec::new(),
            network,
        };
        for node in &mut arena.cluster.nodes {
            node.start()?;
        }
        arena.cluster.ready().await?;
        let admin = arena.cluster.admin(0)?;
        // The checks need a replica on each original member. Naming the nodes leaves only the leader to balancing.
        let create = CreateDatabaseRequest {
            name: DATABASE.to_owned(),
            nodes: (0..MEMBERS).map(link).collect(),
            request_id: request_id(),
            ..Default::default()
        };
        admin.databases().create_database(create).await?;
        admin.create_database(BRIEF, MEMBERS as u32).await?;
        arena.cluster.ready().await?;
        Ok(arena)
    }

    /// Returns the network.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns an administrator client for each original member.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn admins(&self) -> Result<Vec<Caller>> {
        (0..MEMBERS).map(|at| self.cluster.admin(at)).collect()
    }

    /// Returns the current leader of a group and its followers.
    ///
    /// # Errors
    /// The group has no leader.
    pub async fn cast(&mut self, group: Group) -> Result<Cast> {
        let leader = self.cluster.leader(name_of(group)).await?;
        // Faults only target the original members, so target node 0 if the spare node is the leader.
        let leader = if leader < MEMBERS { leader } else { 0 };
        let followers = (0..MEMBERS).filter(|at| *at != leader).collect();
        Ok(Cast { leader, followers })
    }

    /// Returns the outcomes of all requested changes so far.
    #[must_use]
    pub fn effects(&self) -> Effects {
        let of_nodes =
            self.cluster.nodes.iter().map(|node| effects::snapshots_installed(&node.log()));
        let mut effects = self.effects.clone();
        effects.snapshots += of_nodes.sum::<usize>();
        effects
    }

    /// Describes every unexpected node exit since the last call, including non-zero exit codes after a requested stop.
    #[must_use]
    pub fn take_deaths(&mut self) -> Vec<String> {
        let mut deaths = std::mem::take(&mut self.wrong_ends);
        deaths.extend(self.cluster.take_deaths());
        deaths
    }

    /// Performs one action. If the cluster refuses a change because of other faults, retries it for a limited time. A
    /// change that still fails is not an error.
    ///
    /// # Errors
    /// The test harness fails.
    pub async fn act(&mut self, action: &Action) -> Result<()> {
        match action {
            Action::Kill(at) => {
                if self.cluster.nodes[*at].running() {
                    self.cluster.nodes[*at].kill()?;
                }
            }
            Action::Stop(at) => {
                if self.cluster.nodes[*at].running() {
                    self.cluster.nodes[*at].resume()?;
                    match self.cluster.nodes[*at].stop().await {
                        Ok(0) => {}
                        Ok(code) => {
                            self.wrong_ends
                                .push(format!("n{} stopped with exit code {code}", at + 1));
                        }
                        Err(why) => self.wrong_ends.push(format!("{why:#}")),
                    }
                }
            }
            Action::Start(at) => {
                if !self.cluster.nodes[*at].running() {
                    self.cluster.nodes[*at].start()?;
                }
            }
            Action::Pause(at) => {
                if self.cluster.nodes[*at].running() {
                    self.cluster.nodes[*at].pause()?;
                }
            }
            Action::Resume(at) => {
                if self.cluster.nodes[*at].running() {
                    self.cluster.nodes[*at].resume()?;
                }
            }
            Action::Impair(from, to, fate) => self.network.impair(*from, *to, *fate)?,
            Action::Mend(from, to) => self.network.mend(*from, *to)?,
            Action::Poison(from, to, toxic) => self.proxy(*from).add(&link(*to), toxic).await?,
            Action::Cleanse(from, to) => self.cleanse(*from, *to).await?,
            Action::Enable(from, to, enabled) => {
                self.proxy(*from).set_enabled(&link(*to), *enabled).await?;
            }
            Action::Clock(at, seconds) => self.set_clock(*at, *seconds)?,
            Action::Transfer(group, to) => self.transfer(*group, *to).await,
            Action::Join => self.join().await?,
            Action::Leave => self.leave().await?,
            Action::DropReplica(at) => self.drop_replica(*at).await?,
            Action::Recreate => self.recreate().await?,
        }
        Ok(())
    }

    /// Heals all faults: network, proxies, clocks and processes.
    ///
    /// # Errors
    /// The test harness fails.
    pub async fn heal(&mut self) -> Result<()> {
        self.network.heal()?;
        for sidecar in &self.sidecars {
            sidecar.api.reset().await?;
        }
        for at in 0..MEMBERS {
            self.set_clock(at, 0)?;
            self.act(&Action::Resume(at)).await?;
            self.act(&Action::Start(at)).await?;
        }
        Ok(())
    }

    /// Removes the spare node if a fault left it in the cluster.
    ///
    /// # Errors
    /// The removal fails even though all other nodes are healthy.
    pub async fn remove_spare(&mut self) -> Result<()> {
        if self.cluster.nodes.len() > MEMBERS {
            self.act(&Action::Leave).await?;
        }
        anyhow::ensure!(!self.spare_is_member, "the node that joined could not be removed");
        Ok(())
    }

    async fn drop_replica(&mut self, at: usize) -> Result<()> {
        let (name, node) = (DATABASE.to_owned(), link(at));
        let request = RemoveDatabaseNodeRequest { name, node, request_id: request_id() };
        let admin = self.cluster.admin(at)?;
        self.lacks_replica = true;
        eventually("the removal of a replica starts", HEAL_LIMIT, async || {
            Ok(admin.databases().remove_database_node(limited(request.clone())).await.map(drop)?)
        })
        .await
    }

    /// Waits until the main database is on all original members again.
    ///
    /// # Errors
    /// The removal or the addition does not finish even though all nodes are healthy.
    pub async fn restore_replicas(&mut self) -> Result<()> {
        if !std::mem::take(&mut self.lacks_replica) {
            return Ok(());
        }
        let admin = self.cluster.admin(0)?;
        let name = || DATABASE.to_owned();
        // This call is refused until the removal has finished.
        eventually("the replica is removed", HEAL_LIMIT, async || {
            let replicas = MEMBERS as u32;
            let request =
                SetDatabaseReplicasRequest { name: name(), replicas, ..Default::default() };
            Ok(admin.databases().set_database_replicas(limited(request)).await?)
        })
        .await?;
        eventually("the replica is added again", 3 * HEAL_LIMIT, async || {
            let request = limited(GetDatabaseRequest { name: name() });
            let database = admin.databases().get_database(request).await?.into_inner().database;
            anyhow::ensure!(database.is_some_and(|it| it.nodes.len() == MEMBERS));
            Ok(())
        })
        .await
    }

    /// Stops every node, and checks the exit codes and logs.
    ///
    /// # Errors
    /// An exit code is not 0, or a log has an unexpected line. The error lists all problems.
    pub async fn finish(self) -> Result<()> {
        let Self { cluster, sidecars, network, .. } = self;
        let outcome = cluster.finish().await;
        drop((sidecars, network));
        outcome
    }

    fn proxy(&self, from: usize) -> &Toxiproxy {
        &self.sidecars[from].api
    }

    async fn cleanse(&self, from: usize, to: usize) -> Result<()> {
        let proxies = self.proxy(from).proxies().await?;
        let toxics = proxies.get(&link(to)).map(|proxy| proxy.toxics.clone()).unwrap_or_default();
        for toxic in toxics {
            self.proxy(from).remove(&link(to), &toxic.name).await?;
        }
        Ok(())
    }

    fn set_clock(&self, at: usize, seconds: i64) -> Result<()> {
        self.clocks.as_ref().map_or(Ok(()), |clocks| clocks.set(&link(at), seconds))
    }

    async fn transfer(&mut self, group: Group, to: usize) {
        // Do not count a transfer to the current leader, because it changes nothing.
        let leader = self.cluster.leader(name_of(group));
        let leader = tokio::time::timeout(Duration::from_millis(500), leader).await;
        let leads = matches!(leader, Ok(Ok(leader)) if leader == to);
        let node_id = to as u64 + 1;
        let request = TransferLeaderRequest { group: name_of(group).to_owned(), node_id };
        let Ok(admin) = self.cluster.admin(to) else { return };
        let mut request = tonic::Request::new(request);
        request.set_timeout(Duration::from_secs(2));
        // A failed transfer is not an error, because another fault may prevent it.
        let moved = admin.cluster().transfer_leader(request).await.is_ok();
        if !leads {
            self.effects.transfers.note(moved);
        }
    }

    /// Joins a new node with an empty data folder to the cluster, through any member that responds.
    async fn join(&mut self) -> Result<()> {
        anyhow::ensure!(self.cluster.nodes.len() == MEMBERS, "a spare node is already running");
        self.spares += 1;
        let folder = format!("spare-{}", self.spares);
        let at =
            self.cluster.add_passive_at(SPARE_NAME, &folder, addresses(&self.network, SPARE))?;
        prepare(&mut self.cluster, at, &self.network, self.clocks.as_ref())?;
        self.cluster.nodes[at].set(SNAPSHOTS.0, SNAPSHOTS.1);
        self.cluster.nodes[at].start()?;
        let outcome = tokio::time::timeout(JOIN_LIMIT, self.join_through_anybody(at)).await;
        let joined = matches!(outcome, Ok(true));
        self.effects.joins.note(joined);
        self.spare_is_member |= joined;
        Ok(())
    }

    async fn join_through_anybody(&mut self, at: usize) -> bool {
        for via in (0..MEMBERS).cycle() {
            tokio::time::sleep(Duration::from_millis(50)).await;
            let Ok(admin) = self.cluster.admin(via) else { continue };
            let request = rookery_proto::cluster::v1::CreateJoinTokenRequest {
                lifetime_seconds: 60,
                request_id: request_id(),
            };
            let mut request = tonic::Request::new(request);
            request.set_timeout(Duration::from_secs(1));
            let Ok(token) = admin.cluster().create_join_token(request).await else { continue };
            let token = token.into_inner().token;
            let joined = self.cluster.join(at, via, &token).await;
            if joined.is_ok_and(|output| output.code == 0) {
                return true;
            }
        }
        false
    }

    async fn leave(&mut self) -> Result<()> {
        if self.cluster.nodes.len() == MEMBERS {
            return Ok(());
        }
        let removed = tokio::time::timeout(HEAL_LIMIT, self.remove_by_name()).await;
        let removed = removed.is_ok_and(|removed| removed.is_ok());
        // Count the removal only if the node is known to have joined.
        if self.spare_is_member {
            self.effects.removals.note(removed);
        }
        if removed {
            let mut spare = self.cluster.nodes.remove(SPARE);
            self.wrong_ends.extend(spare.take_deaths());
            if spare.running() {
                spare.kill()?;
            }
            self.effects.snapshots += effects::snapshots_installed(&spare.log());
            self.cluster.keep_log(&spare);
            self.spare_is_member = false;
        }
        Ok(())
    }

    /// Removes the member with the spare node's name, and retries until no such member is left.
    async fn remove_by_name(&self) -> Result<()> {
        eventually("the spare node is removed", HEAL_LIMIT, async || {
            let mut last = anyhow::anyhow!("no node responded");
            for via in 0..MEMBERS {
                match remove_spare_through(&self.cluster.admin(via)?).await {
                    Ok(()) => return Ok(()),
                    Err(why) => last = why,
                }
            }
            Err(last)
        })
        .await
    }

    async fn recreate(&mut self) -> Result<()> {
        let admins = self.admins()?;
        let delete = DeleteDatabaseRequest {
            name: BRIEF.to_owned(),
            request_id: request_id(),
            keep_seconds: 0,
        };
        let create = CreateDatabaseRequest {
            size_bytes_max: None,
            name: BRIEF.to_owned(),
            replicas: MEMBERS as u32,
            nodes: Vec::new(),
            request_id: request_id(),
        };
        let work = async {
            let deleted = ask_all(&admins, async |admin| {
                let mut databases = admin.databases();
                databases.delete_database(limited(delete.clone())).await.map(drop)
            })
            .await;
            let created = ask_all(&admins, async |admin| {
                let mut databases = admin.databases();
                databases.create_database(limited(create.clone())).await.map(drop)
            })
            .await;
            deleted && created
        };
        // If other faults interrupt this step, the next attempt to recreate the database completes it.
        let took_place = tokio::time::timeout(CHANGE_LIMIT, work).await.unwrap_or(false);
        self.effects.recreations.note(took_place);
        Ok(())
    }
}

/// Sends a request to one node after another, with the same request ID, until one acknowledges it or responds with
/// NOT_FOUND or ALREADY_EXISTS. Returns whether it was acknowledged.
async fn ask_all(
    admins: &[Caller],
    mut ask: impl AsyncFnMut(&Caller) -> Result<(), tonic::Status>,
) -> bool {
    for admin in admins.iter().cycle() {
        match ask(admin).await {
            Ok(()) => return true,
            Err(status)
                if matches!(status.code(), tonic::Code::NotFound | tonic::Code::AlreadyExists) =>
            {
                return false;
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    false
}

fn limited<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(Duration::from_secs(2));
    request
}

async fn remove_spare_through(admin: &Caller) -> Result<()> {
    let topology = admin.cluster().get_topology(limited(GetTopologyRequest {})).await?;
    let nodes = topology.into_inner().nodes;
    let Some(spare) = nodes.iter().find(|node| node.name == SPARE_NAME) else { return Ok(()) };
    let request = RemoveNodeRequest { node_id: spare.id, request_id: request_id() };
    admin.cluster().remove_node(limited(request)).await?;
    Ok(())
}

/// Returns the name under which a group appears in the node status.
#[must_use]
pub fn name_of(group: Group) -> &'static str {
    match group {
        Group::Cluster => "cluster",
        Group::Database => DATABASE,
    }
}

/// Returns the name of the node with this index. Proxies that forward to this node have the same name.
fn link(at: usize) -> String {
    format!("n{}", at + 1)
}

fn addresses(network: &Network, place: usize) -> Addresses {
    let at = |port| SocketAddr::new(network.address(place), port);
    Addresses { client: at(CLIENT_PORT), peer: at(PEER_PORT), ops: at(OPS_PORT) }
}

/// Configures a node to start in its namespace, to connect to its peers through its proxy, and to use its own
/// clocks.
fn prepare(
    cluster: &mut Cluster,
    at: usize,
    network: &Network,
    clocks: Option<&Clocks>,
) -> Result<()> {
    let node = &mut cluster.nodes[at];
    node.set("log.level", effects::LOG_LEVEL);
    node.launcher = network.launcher(at);
    if let Some(clocks) = clocks {
        node.launcher.extend(clocks.launcher_with_drift(&link(at), BOOT_CLOCK_PERMILLE[at])?);
    }
    for other in (0..PLACES).filter(|other| *other != at) {
        let port = PROXY_PORT + u16::try_from(other)?;
        node.set(&format!("peers.{}.dial", link(other)), &format!("127.0.0.1:{port}"));
    }
    Ok(())
}

/// Starts a proxy process in the namespace of the node with index `place`, with one proxy for each other node. Uses the
/// real Toxiproxy if it is on the `PATH`, otherwise this crate's own proxy.
async fn sidecar(network: &Network, place: usize) -> Result<Sidecar> {
    let launcher = network.launcher(place);
    let mut command = Command::new(&launcher[0]);
    command.args(&launcher[1..]);
    let api = SocketAddr::new(network.address(place), PROXY_API_PORT);
    let real = real_server(api);
    match &real {
        Some(line) => command.args(line),
        None => command.arg(beside("fault-proxy")?).args(["--listen", &api.to_string()]),
    };
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let process = command.spawn().context("starting a fault proxy")?;
    let sidecar = Sidecar { process, api: Toxiproxy::at(api), is_real: real.is_some() };
    eventually("the fault proxy answers", HEAL_LIMIT, async || {
        sidecar.api.version().await.map(drop)
    })
    .await?;
    for other in (0..PLACES).filter(|other| *other != place) {
        let listen = format!("127.0.0.1:{}", PROXY_PORT + u16::try_from(other)?);
        let upstream = addresses(network, other).peer.to_string();
        sidecar.api.create(&link(other), &listen, &upstream).await?;
    }
    Ok(sidecar)
}

/// Returns the path of another program in this crate, which was built next to the running one.
///
/// # Errors
/// The program does not exist. The error says how to build it.
pub fn beside(name: &str) -> Result<std::path::PathBuf> {
    let program = std::env::current_exe().context("locating this executable")?;
    let folders = program.ancestors().skip(1).take(2);
    let found = folders.map(|folder: &Path| folder.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("`{name}` not found; run `cargo build --workspace --bins` first"))
}
