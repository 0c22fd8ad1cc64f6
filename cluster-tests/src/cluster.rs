//! A cluster of several nodes, created with `rookery init`. Waits have deadlines, and all logs are checked at the end.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Write as _,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use rookery_proto::{
    cluster::v1::{GetStatusRequest, GroupStatus, NodeStatus},
    security::v1::{Access, Clearance, WhoAmIRequest},
};
use tempfile::TempDir;

use crate::{
    binary,
    caller::Caller,
    identity::Identity,
    logs,
    node::{Addresses, Node},
    ports::Ports,
    wait::eventually,
};

/// Timeout for the cluster to become ready after its processes start. Allows for a busy machine.
pub const START_LIMIT: Duration = Duration::from_secs(30);
/// Maximum time until all nodes are ready again after a fault has ended (promise L2 in `docs/testing.md`).
pub const HEAL_LIMIT: Duration = Duration::from_secs(10);
/// Maximum time without a successful write while a majority is healthy (promise L1 in `docs/testing.md`), at the
/// default timeouts: twice the longest election timeout plus one second.
pub const FAILOVER_LIMIT: Duration = Duration::from_millis(2 * 1200 + 1000);

/// A cluster of real processes, which are killed on drop. [`Cluster::finish`] also checks their logs.
pub struct Cluster {
    /// The nodes, ordered by name. Those that `rookery init` created come first, with IDs starting at 1.
    pub nodes: Vec<Node>,
    /// The first Cluster Admin, created by `rookery init`.
    pub administrator: Identity,
    /// The administrator's client package.
    pub package: PathBuf,
    expected_log_lines: Vec<String>,
    former_logs: Vec<PathBuf>,
    ports: Option<Ports>,
    folder: TempDir,
    finished: bool,
}

impl Cluster {
    /// Starts `count` nodes and waits until each one is ready.
    ///
    /// # Errors
    /// The binary is missing or fails, or the cluster is not ready within [`START_LIMIT`].
    pub async fn start(count: usize) -> Result<Self> {
        Self::start_with(count, &[]).await
    }

    /// Same as [`Cluster::start`], with configuration keys such as `("raft.snapshot_after_entries", "50")`.
    ///
    /// # Errors
    /// Same as for [`Cluster::start`].
    pub async fn start_with(count: usize, settings: &[(&str, &str)]) -> Result<Self> {
        let mut cluster = Self::prepare(count, settings).await?;
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Creates the folders, keys and certificates of `count` nodes with `rookery init`. Starts no process.
    ///
    /// # Errors
    /// The binary is missing or fails.
    pub async fn prepare(count: usize, settings: &[(&str, &str)]) -> Result<Self> {
        let mut ports = Ports::claim()?;
        let mut members = Vec::new();
        for number in 1..=count {
            members.push((format!("n{number}"), Addresses::take(&mut ports)?));
        }
        let mut cluster = Self::prepare_at(&members, settings).await?;
        cluster.ports = Some(ports);
        Ok(cluster)
    }

    /// Same as [`Cluster::prepare`], for members at given addresses, such as in network namespaces.
    ///
    /// # Errors
    /// The binary is missing or fails.
    pub async fn prepare_at(
        members: &[(String, Addresses)],
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("rookery-cluster-").tempdir()?;
        let pki = folder.path().join("pki");
        init(folder.path(), &pki, members).await?;
        let mut nodes = Vec::new();
        for (name, addresses) in members {
            let mut node = Node::prepared(name, &pki.join(name), *addresses)?;
            for (key, value) in settings {
                node.set(key, value);
            }
            nodes.push(node);
        }
        let package = pki.join("admin/admin.zip");
        let bytes = fs::read(&package).context("the administrator's package")?;
        Ok(Self {
            nodes,
            administrator: Identity::from_package("admin", &bytes)?,
            package,
            expected_log_lines: Vec::new(),
            former_logs: Vec::new(),
            ports: None,
            folder,
            finished: false,
        })
    }

    /// Adds a folder for backups to the configuration of all nodes, for their next start. Creates it if it is missing, and
    /// returns its path.
    ///
    /// # Errors
    /// The folder or a configuration file cannot be written.
    pub fn share_folder(&self, name: &str) -> Result<PathBuf> {
        let path = self.folder().join(format!("folder-{name}"));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        for node in &self.nodes {
            let mut file = fs::OpenOptions::new().append(true).open(node.configuration())?;
            writeln!(file, "\n[tasks.folders.{name}]\npath = '{}'", path.display())?;
        }
        Ok(path)
    }

    /// Same as [`Cluster::start`], with a folder for backups that all nodes share. Also returns its path.
    ///
    /// # Errors
    /// Same as for [`Cluster::start`].
    pub async fn start_with_folder(count: usize, name: &str) -> Result<(Self, PathBuf)> {
        let mut cluster = Self::prepare(count, &[]).await?;
        let path = cluster.start_sharing(name).await?;
        Ok((cluster, path))
    }

    /// Starts the prepared nodes with a shared folder, and waits until each knows that all have it.
    ///
    /// # Errors
    /// Same as for [`Cluster::start`].
    pub async fn start_sharing(&mut self, name: &str) -> Result<PathBuf> {
        let path = self.share_folder(name)?;
        self.nodes.iter_mut().try_for_each(Node::start)?;
        self.ready().await?;
        for at in 0..self.nodes.len() {
            eventually("all nodes have the folder", START_LIMIT, async || {
                let listed = self.run(at, "backup folders").await?.stdout;
                anyhow::ensure!(
                    self.nodes.iter().all(|node| listed.contains(&node.name)),
                    "{listed}"
                );
                Ok(())
            })
            .await?;
        }
        Ok(path)
    }

    /// Returns the temporary folder of this cluster. Tests may create files in it.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Declares that this test expects log lines that contain `part`.
    pub fn expect_in_logs(&mut self, part: &str) {
        self.expected_log_lines.push(part.to_owned());
    }

    /// Makes [`Cluster::finish`] also check the log of a node that no longer belongs to the cluster.
    pub fn keep_log(&mut self, node: &Node) {
        self.former_logs.push(node.log());
    }

    /// Returns an administrator client for one node.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn admin(&self, node: usize) -> Result<Caller> {
        self.nodes[node].caller(Some(&self.administrator))
    }

    /// Returns a client for each node, in the order of `nodes`, all with the same identity.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn everywhere(&self, identity: Option<&Identity>) -> Result<Vec<Caller>> {
        self.nodes.iter().map(|node| node.caller(identity)).collect()
    }

    /// Creates a certificate, registers it through the first running node, and waits until every running node has
    /// applied the registration.
    ///
    /// # Errors
    /// The registration is refused.
    pub async fn register(
        &mut self,
        name: &str,
        clearance: Clearance,
        grants: &[(&str, Access)],
    ) -> Result<Identity> {
        let identity = Identity::new(name)?;
        let node = self.running()[0];
        let admin = self.admin(node)?;
        admin
            .register(&identity, clearance, grants)
            .await
            .with_context(|| format!("registering {name}"))?;
        self.known_everywhere(&identity).await?;
        Ok(identity)
    }

    /// Waits until every running node has applied the registration of `identity`.
    ///
    /// # Errors
    /// A node has not applied the registration within [`HEAL_LIMIT`].
    pub async fn known_everywhere(&mut self, identity: &Identity) -> Result<()> {
        for at in self.running() {
            let caller = self.nodes[at].caller(Some(identity))?;
            eventually("a registered certificate is known", HEAL_LIMIT, async || {
                let who = caller.security().who_am_i(WhoAmIRequest {}).await?.into_inner();
                anyhow::ensure!(who.registered, "{} does not know it", who.node);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Returns the indexes of the running nodes.
    pub fn running(&mut self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&at| self.nodes[at].running()).collect()
    }

    /// Waits until every running node is ready: it knows the leader of each group that it holds, and its registry is
    /// fresh.
    ///
    /// # Errors
    /// A node is not ready within [`START_LIMIT`]. The error says why.
    pub async fn ready(&mut self) -> Result<()> {
        self.ready_within(START_LIMIT).await
    }

    /// Same as [`Cluster::ready`], with a custom timeout.
    ///
    /// # Errors
    /// A node is not ready within `limit`, or has exited unexpectedly.
    pub async fn ready_within(&mut self, limit: Duration) -> Result<()> {
        self.check_no_node_died()?;
        for at in self.running() {
            let name = self.nodes[at].name.clone();
            let admin = self.admin(at)?;
            let outcome = eventually(&format!("{name} serves"), limit, async || {
                let status = local_status(&admin).await?;
                anyhow::ensure!(status.authorization_fresh, "its registry is not fresh");
                let leaderless: Vec<_> =
                    status.groups.iter().filter(|g| g.leader_id == 0).map(|g| &g.group).collect();
                anyhow::ensure!(leaderless.is_empty(), "no leader in {leaderless:?}");
                anyhow::ensure!(!status.groups.is_empty(), "it holds no group");
                Ok(())
            })
            .await;
            if outcome.is_err() {
                self.check_no_node_died()?;
            }
            outcome?;
        }
        Ok(())
    }

    /// Checks that no process has exited unexpectedly.
    ///
    /// # Errors
    /// A process has exited. The error contains its last log lines.
    fn check_no_node_died(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if let Some(status) = node.died() {
                anyhow::bail!(node.describe_death(status));
            }
        }
        Ok(())
    }

    /// Describes every unexpected process exit since the last call.
    #[must_use]
    pub fn take_deaths(&mut self) -> Vec<String> {
        self.nodes.iter_mut().flat_map(Node::take_deaths).collect()
    }

    /// Returns the status that a node reports about itself.
    ///
    /// # Errors
    /// The node does not respond.
    pub async fn status(&self, node: usize) -> Result<NodeStatus> {
        local_status(&self.admin(node)?).await
    }

    /// Returns the status of a group, as reported by one node.
    ///
    /// # Errors
    /// The node does not respond, or does not hold the group.
    pub async fn group(&self, node: usize, group: &str) -> Result<GroupStatus> {
        let status = self.status(node).await?;
        status
            .groups
            .into_iter()
            .find(|candidate| candidate.group == group)
            .with_context(|| format!("{} does not hold {group}", self.nodes[node].name))
    }

    /// Returns the node index of a group's leader, once all running nodes agree on it and the leader is running.
    ///
    /// # Errors
    /// The nodes do not agree within [`HEAL_LIMIT`].
    pub async fn leader(&mut self, group: &str) -> Result<usize> {
        let running = self.running();
        let this = &*self;
        eventually(&format!("a leader of {group}"), HEAL_LIMIT, async || {
            let mut seen = BTreeSet::new();
            let mut ids = BTreeMap::new();
            for &at in &running {
                let status = this.status(at).await?;
                ids.insert(status.node.context("a status without node")?.id, at);
                if let Some(group) = status.groups.iter().find(|g| g.group == group) {
                    seen.insert(group.leader_id);
                }
            }
            let leader = seen.pop_first().context("no node holds it")?;
            anyhow::ensure!(seen.is_empty(), "nodes see {leader} and {seen:?}");
            ids.get(&leader)
                .copied()
                .with_context(|| format!("the leader is {leader}, which is down"))
        })
        .await
    }

    /// Waits until all running nodes that hold a group have applied the same entries, and compares their state hashes.
    /// Returns the applied index and the hash of each group.
    ///
    /// # Errors
    /// The nodes do not reach the same index, their hashes differ (promise S5 in `docs/testing.md`), or a node has
    /// exited unexpectedly.
    pub async fn same_state(&mut self) -> Result<BTreeMap<String, (u64, String)>> {
        self.check_no_node_died()?;
        let running = self.running();
        let this = &*self;
        eventually("equal state on all nodes", HEAL_LIMIT, async || {
            let mut groups: BTreeMap<String, BTreeSet<(u64, String)>> = BTreeMap::new();
            for &at in &running {
                for group in this.status(at).await?.groups {
                    anyhow::ensure!(!group.state_hash.is_empty(), "{} has no hash", group.group);
                    let at_index = (group.applied_index, group.state_hash);
                    groups.entry(group.group).or_default().insert(at_index);
                }
            }
            for (group, states) in &groups {
                anyhow::ensure!(states.len() == 1, "{group} has the states {states:?}");
            }
            Ok(groups
                .into_iter()
                .filter_map(|(name, mut all)| Some((name, all.pop_first()?)))
                .collect())
        })
        .await
    }

    /// Adds a node that belongs to no cluster, with its own certificate, without starting it. Returns its index.
    ///
    /// # Errors
    /// The node's folder cannot be written.
    pub fn add_passive(&mut self, name: &str) -> Result<usize> {
        let ports = self.ports.as_mut().context("a cluster whose addresses were given to it")?;
        let addresses = Addresses::take(ports)?;
        self.add_passive_at(name, name, addresses)
    }

    /// Same as [`Cluster::add_passive`], at given addresses and in the given subfolder of the cluster's folder.
    ///
    /// # Errors
    /// The node's folder cannot be written.
    pub fn add_passive_at(
        &mut self,
        name: &str,
        folder: &str,
        addresses: Addresses,
    ) -> Result<usize> {
        self.nodes.push(Node::passive(name, &self.folder.path().join(folder), addresses)?);
        Ok(self.nodes.len() - 1)
    }

    /// Makes a node listen on other ports from its next start. Does not change its advertised addresses.
    ///
    /// # Errors
    /// No port is free.
    pub fn change_ports(&mut self, node: usize) -> Result<Addresses> {
        let ports = self.ports.as_mut().context("a cluster whose addresses were given to it")?;
        let (addresses, node) = (Addresses::take(ports)?, &mut self.nodes[node]);
        node.addresses = addresses;
        node.set("listen.client", &addresses.client.to_string());
        node.set("listen.peer", &addresses.peer.to_string());
        node.set("listen.ops", &addresses.ops.to_string());
        Ok(addresses)
    }

    /// Creates a join token that is valid for `seconds`, through the first running node.
    ///
    /// # Errors
    /// The call fails.
    pub async fn join_token(&mut self, seconds: u64) -> Result<String> {
        let node = self.running()[0];
        let request = rookery_proto::cluster::v1::CreateJoinTokenRequest {
            lifetime_seconds: seconds,
            request_id: crate::caller::request_id(),
        };
        let answer = self.admin(node)?.cluster().create_join_token(request).await?;
        Ok(answer.into_inner().token)
    }

    /// Runs `rookery join` on the passive node at `position`, through the client listener of node `via`.
    ///
    /// # Errors
    /// The node or the command does not start. A failed join is reported in the returned output instead.
    pub async fn join(&self, position: usize, via: usize, token: &str) -> Result<binary::Output> {
        eventually("the new node opens its admin socket", START_LIMIT, async || {
            anyhow::ensure!(self.nodes[position].admin_socket().exists());
            Ok(())
        })
        .await?;
        let address = self.nodes[via].addresses.client.to_string();
        self.nodes[position].run(&["join", &address, token]).await
    }

    /// Runs a `rookery` command as the administrator, connected only to one node. Spaces separate the arguments.
    ///
    /// # Errors
    /// The command cannot be started, or does not exit in time.
    pub async fn run(&self, node: usize, line: &str) -> Result<binary::Output> {
        self.run_arguments(node, &line.split(' ').collect::<Vec<_>>()).await
    }

    /// Same as [`Cluster::run`], for arguments that contain spaces.
    ///
    /// # Errors
    /// Same as for [`Cluster::run`].
    pub async fn run_arguments(&self, node: usize, arguments: &[&str]) -> Result<binary::Output> {
        let environment = [
            ("ROOKERY_CONTEXT_FILE", self.package.display().to_string()),
            ("ROOKERY_CONFIG", self.folder().join("config").display().to_string()),
            ("ROOKERY_ADDRESS", self.nodes[node].addresses.client.to_string()),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value));
        binary::run(self.folder(), &environment, arguments).await
    }

    /// Stops every node with SIGTERM, and checks that all exit codes are 0, that the logs contain no unexpected lines,
    /// and that no process has exited unexpectedly at any time. If a test expects a node to exit, it must wait for the
    /// exit with [`Node::wait_exit`], start the node with a fault point, or keep its data on a disk of its own.
    ///
    /// # Errors
    /// One of these checks fails. The error lists all problems.
    pub async fn finish(mut self) -> Result<()> {
        let mut problems = Vec::new();
        for node in &mut self.nodes {
            problems.extend(node.take_deaths());
            if node.running() {
                match node.stop().await {
                    Ok(0) => {}
                    Ok(code) => {
                        problems.push(format!("{} stopped with exit code {code}", node.name))
                    }
                    Err(error) => problems.push(error.to_string()),
                }
            }
            if node.log().exists() {
                problems.extend(logs::unexpected(&node.log(), &self.expected_log_lines)?);
            }
        }
        for log in &self.former_logs {
            problems.extend(logs::unexpected(log, &self.expected_log_lines)?);
        }
        anyhow::ensure!(problems.is_empty(), "in the end:\n{}", problems.join("\n"));
        self.finished = true;
        Ok(())
    }
}

impl Drop for Cluster {
    /// Prints the last log lines of each node if the test did not finish.
    #[allow(clippy::print_stderr)] // Shown in the test output.
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        for node in &self.nodes {
            if node.log().exists() {
                eprintln!(
                    "---- the log of {} ends with\n{}",
                    node.name,
                    logs::tail(&node.log(), 25)
                );
            }
        }
    }
}

/// Returns the status that a node reports about itself.
///
/// # Errors
/// The node does not respond.
pub async fn local_status(admin: &Caller) -> Result<NodeStatus> {
    let answer = admin.cluster().get_status(GetStatusRequest { local_only: true }).await?;
    answer.into_inner().nodes.into_iter().next().context("a status without nodes")
}

/// Runs `rookery init`, which creates the keys, certificates and configuration of all members, and the administrator's
/// client package.
async fn init(folder: &Path, out: &Path, members: &[(String, Addresses)]) -> Result<()> {
    let nodes: Vec<String> = members
        .iter()
        .map(|(name, Addresses { client, peer, ops })| {
            format!("{name}={client}:{}:{}", peer.port(), ops.port())
        })
        .collect();
    let (nodes, out) = (nodes.join(","), out.display().to_string());
    // Nodes on loopback must not be reachable from other machines. In a namespace, each node has its own address.
    let loopback = members.iter().all(|(_, addresses)| addresses.client.ip().is_loopback());
    let ipv6 = members.iter().all(|(_, addresses)| addresses.client.is_ipv6());
    let own = if ipv6 { "::1" } else { "127.0.0.1" };
    let listen = if loopback { own } else { "0.0.0.0" };
    let arguments = ["init", "--nodes", &nodes, "--out", &out, "--listen", listen];
    binary::succeed(folder, &[], &arguments).await.map(drop)
}
