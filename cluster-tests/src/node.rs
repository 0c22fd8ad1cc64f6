//! One node: its process, signals, log and folder.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rustls_pki_types::CertificateDer;

use crate::{
    binary,
    caller::Caller,
    connection,
    identity::{Identity, node_params},
    logs,
    ports::Ports,
};

/// Maximum time for a graceful shutdown after SIGTERM (fault F6).
pub const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Default data folder, relative to the node's folder.
const DATA: &str = "data";
/// Environment variable that enables fault points.
const FAULT_POINTS: &str = "FAILPOINTS";
/// Number of log lines in the description of an unexpected exit.
const LAST_WORDS: usize = 20;

/// The addresses of a node's three TCP listeners.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// gRPC listener for clients.
    pub client: SocketAddr,
    /// Listener for other nodes.
    pub peer: SocketAddr,
    /// Listener for liveness and metrics.
    pub ops: SocketAddr,
}

impl Addresses {
    /// Reserves the next three free ports of the block.
    ///
    /// # Errors
    /// The block has no free port left.
    pub fn take(ports: &mut Ports) -> Result<Self> {
        Ok(Self { client: ports.take()?, peer: ports.take()?, ops: ports.take()? })
    }
}

/// A test node: its folder, its addresses, and its process while it runs.
pub struct Node {
    /// Node name, such as "n1".
    pub name: String,
    /// Folder that contains `rookery.toml` and the files that it refers to.
    pub folder: PathBuf,
    /// Listen addresses.
    pub addresses: Addresses,
    /// Certificate and key of the node.
    pub identity: Identity,
    /// `ROOKERY_` variables for the process.
    pub environment: Vec<(String, String)>,
    /// Command prefix for starting the process, such as one that enters a network namespace. May be empty.
    pub launcher: Vec<String>,
    data: PathBuf,
    process: Option<Child>,
    /// Whether the process is expected to exit: it has a fault point, or its disk will fail.
    meant_to_die: bool,
    /// Unexpected exits of earlier processes.
    deaths: Vec<String>,
}

impl Node {
    /// Creates a node from a folder that `rookery init` made.
    ///
    /// # Errors
    /// The folder lacks the certificate or the key.
    pub fn prepared(name: &str, folder: &Path, addresses: Addresses) -> Result<Self> {
        let identity = Identity::read(name, &folder.join("node.crt"), &folder.join("node.key"))?;
        Ok(Self::new(name, folder, addresses, identity))
    }

    /// Creates a node that belongs to no cluster and has a self-signed certificate of its own.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn passive(name: &str, folder: &Path, addresses: Addresses) -> Result<Self> {
        fs::create_dir_all(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(0o700))?;
        let key = rcgen::KeyPair::generate()?;
        let identity = Identity::signed(name, &node_params(name)?, &key)?;
        let secret = |file: &str, content: &[u8]| -> Result<()> {
            let path = folder.join(file);
            fs::write(&path, content)?;
            Ok(fs::set_permissions(path, Permissions::from_mode(0o600))?)
        };
        secret("node.crt", identity.certificate_pem().as_bytes())?;
        secret("node.key", key.serialize_pem().as_bytes())?;
        secret("master.key", &rand::random::<[u8; 32]>())?;
        secret("rookery.toml", configuration(name, addresses).as_bytes())?;
        Ok(Self::new(name, folder, addresses, identity))
    }

    fn new(name: &str, folder: &Path, addresses: Addresses, identity: Identity) -> Self {
        let (name, folder) = (name.to_owned(), folder.to_owned());
        let data = folder.join(DATA);
        Self {
            name,
            folder,
            addresses,
            identity,
            environment: Vec::new(),
            launcher: Vec::new(),
            data,
            process: None,
            meant_to_die: false,
            deaths: Vec::new(),
        }
    }

    /// Returns a node that uses a copy of this node's folder, at different addresses. The caller copies the files. This
    /// works only if the node is the only member of its cluster.
    #[must_use]
    pub fn copied(&self, folder: &Path, addresses: Addresses) -> Self {
        let mut copy = Self::new(&self.name, folder, addresses, self.identity.clone());
        copy.environment.clone_from(&self.environment);
        copy.set("listen.client", &addresses.client.to_string());
        copy.set("listen.peer", &addresses.peer.to_string());
        copy.set("listen.ops", &addresses.ops.to_string());
        copy
    }

    /// Returns the path of the configuration file.
    #[must_use]
    pub fn configuration(&self) -> PathBuf {
        self.folder.join("rookery.toml")
    }

    /// Returns the path of the data folder.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// Uses `folder` as the data folder at the next startup, for example on another file system. Does not move any
    /// files.
    pub fn keep_data_in(&mut self, folder: &Path) {
        self.set("node.data", &folder.display().to_string());
        folder.clone_into(&mut self.data);
    }

    /// Returns the path of the admin socket.
    #[must_use]
    pub fn admin_socket(&self) -> PathBuf {
        self.data().join("admin.sock")
    }

    /// Returns the path of the log, which holds the node's output across all restarts.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.folder.join("log.txt")
    }

    /// Returns the node's certificate in DER.
    #[must_use]
    pub fn certificate(&self) -> &CertificateDer<'static> {
        self.identity.leaf()
    }

    /// Sets a configuration key for the next start, such as `raft.snapshot_after_entries`.
    pub fn set(&mut self, key: &str, value: &str) {
        let name = format!("ROOKERY_{}", key.to_uppercase().replace('.', "__"));
        self.environment.retain(|(known, _)| *known != name);
        self.environment.push((name, value.to_owned()));
    }

    /// Starts the process without waiting until it is ready. If the previous process exited unexpectedly, that exit is
    /// recorded for [`Node::take_deaths`].
    ///
    /// # Errors
    /// The process is already running, or cannot be started.
    pub fn start(&mut self) -> Result<()> {
        anyhow::ensure!(!self.running(), "{} runs already", self.name);
        if let Some(status) = self.died() {
            self.note_death(status);
        }
        let has_fault_point = self.environment.iter().any(|(name, _)| name == FAULT_POINTS);
        self.meant_to_die = has_fault_point || self.data != self.folder.join(DATA);
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        let mut command = binary::launched(&self.launcher)?.into_std();
        command
            .arg("start")
            .arg("--config")
            .arg(self.configuration())
            // Most tests expect leaders and replicas to stay where they are. The others override this.
            .env("ROOKERY_RAFT__BALANCE_AFTER_MS", "0")
            .envs(self.environment.iter().cloned())
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command.spawn().with_context(|| format!("starting {}", self.name))?;
        // The process ID helps to clean up after a test run that was itself killed.
        fs::write(self.folder.join("pid"), child.id().to_string())?;
        self.process = Some(child);
        Ok(())
    }

    /// Returns whether the process is running.
    #[must_use]
    pub fn running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the process ID while the process is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Returns the user and system time of the process since its start, in steps of 10 ms.
    ///
    /// # Errors
    /// The node is not running.
    pub fn cpu_time(&self) -> Result<Duration> {
        let pid = self.pid().context("the node is not running")?;
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The process name before the last parenthesis may contain spaces. User and system time are fields 14 and 15.
        let (_, fields) = stat.rsplit_once(") ").context("malformed stat file in /proc")?;
        let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
        Ok(Duration::from_millis(10 * ticks.sum::<Result<u64, _>>()?))
    }

    /// Returns the exit status if the process exited unexpectedly: not through [`Node::kill`] or [`Node::stop`], and
    /// with no caller waiting for it to exit.
    #[must_use]
    pub fn died(&mut self) -> Option<ExitStatus> {
        self.process.as_mut().and_then(|child| child.try_wait().ok().flatten())
    }

    /// Returns a description of every unexpected exit since the last call. An expected exit is also reported if the
    /// node was never restarted.
    #[must_use]
    pub fn take_deaths(&mut self) -> Vec<String> {
        let mut deaths = std::mem::take(&mut self.deaths);
        if let Some(status) = self.died() {
            self.process = None;
            deaths.push(self.describe_death(status));
        }
        deaths
    }

    fn note_death(&mut self, status: ExitStatus) {
        if !self.meant_to_die {
            self.deaths.push(self.describe_death(status));
        }
    }

    /// Describes an unexpected exit, with the last lines of the log.
    pub(crate) fn describe_death(&self, status: ExitStatus) -> String {
        let tail = logs::tail(&self.log(), LAST_WORDS);
        format!("{} ended by itself ({status}), with the last words\n{tail}", self.name)
    }

    /// Sends SIGKILL and waits until the process has exited. If it had already exited unexpectedly, that exit is
    /// recorded for [`Node::take_deaths`].
    ///
    /// # Errors
    /// The process is not running.
    pub fn kill(&mut self) -> Result<()> {
        let mut child = self.process.take().with_context(|| format!("{} is down", self.name))?;
        if let Some(status) = child.try_wait()? {
            self.note_death(status);
            return Ok(());
        }
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM, waits for the process to exit and returns the exit code.
    ///
    /// # Errors
    /// The process is not running, has already exited, or is still running after [`STOP_LIMIT`].
    pub async fn stop(&mut self) -> Result<i32> {
        if let Some(status) = self.died() {
            anyhow::bail!(self.describe_death(status));
        }
        self.signal("TERM")?;
        self.ended(STOP_LIMIT).await
    }

    /// Waits until the process exits. Returns its exit code, or -1 if it was killed by a signal.
    ///
    /// # Errors
    /// The process is not running, or does not exit within `limit`.
    pub async fn ended(&mut self, limit: Duration) -> Result<i32> {
        Ok(self.wait_exit(limit).await?.code().unwrap_or(-1))
    }

    /// Waits until the process exits and returns its status: exit code or signal.
    ///
    /// # Errors
    /// The process is not running, or does not exit within `limit`.
    pub async fn wait_exit(&mut self, limit: Duration) -> Result<ExitStatus> {
        let child = self.process.as_mut().with_context(|| format!("{} is down", self.name))?;
        let start = Instant::now();
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            anyhow::ensure!(start.elapsed() < limit, "{} runs on after {limit:?}", self.name);
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        self.process = None;
        Ok(status)
    }

    /// Sends SIGSTOP, and waits up to a second until the process freezes. It keeps its connections.
    ///
    /// # Errors
    /// The process is not running.
    pub fn pause(&self) -> Result<()> {
        self.signal("STOP")?;
        // One thread receives the signal, and the others run on until it gets a processor.
        let threads = format!("/proc/{}/task", self.pid().unwrap_or_default());
        let is_stopped = |thread: fs::DirEntry| {
            fs::read_to_string(thread.path().join("status"))
                .is_ok_and(|it| it.contains("(stopped)"))
        };
        for _ in 0..1_000 {
            if fs::read_dir(&threads)?.flatten().any(is_stopped) {
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Sends SIGCONT: a paused process continues.
    ///
    /// # Errors
    /// The process is not running.
    pub fn resume(&self) -> Result<()> {
        self.signal("CONT")
    }

    fn signal(&self, name: &str) -> Result<()> {
        let pid = self.pid().with_context(|| format!("{} is down", self.name))?;
        let script = format!("kill -s {name} {pid}");
        let status = Command::new("sh").args(["-c", &script]).status()?;
        anyhow::ensure!(status.success(), "{script}: {status}");
        Ok(())
    }

    /// Deletes the data folder, as if the disk had been replaced. The configuration is kept.
    ///
    /// # Errors
    /// The node is running, or the folder cannot be deleted.
    pub fn wipe(&mut self) -> Result<()> {
        anyhow::ensure!(!self.running(), "{} still runs", self.name);
        fs::remove_dir_all(self.data()).context("wiping a data folder")
    }

    /// Returns a client for this node that authenticates as `identity`, or without a certificate.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn caller(&self, identity: Option<&Identity>) -> Result<Caller> {
        let channel = connection::channel(self.addresses.client, self.certificate(), identity)?;
        Ok(Caller { channel })
    }

    /// Runs a `rookery` command with this node's configuration and environment.
    ///
    /// # Errors
    /// The command does not exit in time.
    pub async fn run(&self, arguments: &[&str]) -> Result<binary::Output> {
        binary::run(&self.folder, &self.environment, arguments).await
    }

    /// Returns whether the log contains `part`.
    #[must_use]
    pub fn logged(&self, part: &str) -> bool {
        let bytes = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(part)
    }

    /// Truncates the log, so that later checks see only new lines.
    ///
    /// # Errors
    /// The log cannot be written.
    pub fn forget_log(&self) -> Result<()> {
        File::create(self.log()).map(drop).context("emptying a log")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.process {
            // Ignore the error: the process may have already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn configuration(name: &str, addresses: Addresses) -> String {
    let Addresses { client, peer, ops } = addresses;
    format!(
        "[node]\nname = \"{name}\"\ndata = \"data\"\n\
         [listen]\nclient = \"{client}\"\npeer = \"{peer}\"\nops = \"{ops}\"\n\
         [advertise]\nclient = \"{client}\"\npeer = \"{peer}\"\n\
         [tls]\ncertificate = \"node.crt\"\nkey = \"node.key\"\n\
         [encryption]\nmaster_key_file = \"master.key\"\n"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Returns a node whose process has just exited unexpectedly.
    fn dead(folder: &Path) -> Node {
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
        let addresses = Addresses { client: nowhere, peer: nowhere, ops: nowhere };
        let mut node = Node::passive("n1", folder, addresses).unwrap();
        node.process = Some(Command::new("false").spawn().unwrap());
        while node.running() {
            std::thread::sleep(Duration::from_millis(5));
        }
        node
    }

    #[tokio::test]
    async fn unexpected_exit_is_reported_once() {
        let folder = tempfile::tempdir().unwrap();
        let mut node = dead(folder.path());
        assert_eq!(node.died().unwrap().code(), Some(1));
        assert!(node.stop().await.is_err());
        let deaths = node.take_deaths();
        assert!(deaths.len() == 1 && deaths[0].contains("n1 ended by itself"), "{deaths:?}");
        assert_eq!(node.take_deaths(), Vec::<String>::new());
        let mut node = dead(folder.path());
        node.kill().unwrap(); // The process has already exited.
        assert_eq!(node.take_deaths().len(), 1);
        let mut node = dead(folder.path());
        assert_eq!(node.ended(STOP_LIMIT).await.unwrap(), 1); // An awaited exit counts as expected.
        assert_eq!(node.take_deaths().len(), 0);
    }

    #[test]
    fn expected_crash_is_accepted_unless_the_node_stays_down() {
        let folder = tempfile::tempdir().unwrap();
        let mut node = dead(folder.path());
        node.meant_to_die = true;
        assert_eq!(node.take_deaths().len(), 1);
        let mut node = dead(folder.path());
        node.meant_to_die = true;
        node.kill().unwrap();
        assert_eq!(node.take_deaths().len(), 0);
    }
}
