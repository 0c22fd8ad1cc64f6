//! `rookery dev`: a secure playground on this machine, with the same binary and TLS setup as in production.
//!
//! 1. Create keys and configuration as `init` does, using free loopback ports, and a folder for backups.
//! 2. Start the nodes as child processes, each in its own process group.
//! 3. Wait until every node is ready. In a new playground, allow outbound connections to this machine.
//! 4. Import the administrator's context and print example commands.
//! 5. Report nodes that exit, and restart them on SIGUSR1.
//! 6. On Ctrl-C or SIGTERM, stop all nodes. Then delete the context and the temporary folder, unless `--keep` is set.

use std::{
    fs,
    io::Write as _,
    net::TcpListener,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use clap::Args;
use rookery_base::config::{self, Overrides};
use rookery_client::{
    Client, Context, admin,
    proto::security::v1::{ChangeOutboundRulesRequest, OutboundRule},
};
use tokio::{
    process::{Child, Command},
    signal::unix::{Signal, SignalKind, signal},
};

use super::{
    CommandError, Result, Row, Session,
    contexts::{Store, private_folder},
    error::Exit,
    init::{NewNode, Plan},
    server,
};

/// Timeout for all nodes to become ready after they are spawned.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Grace period for a node to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between readiness checks.
const POLL: Duration = Duration::from_millis(100);
/// Name of the imported context.
const CONTEXT: &str = "dev";
/// Name and path of the folder for backups, which all nodes share.
const BACKUP_FOLDER: &str = "backups";
/// Number of log bytes to show when a node fails.
const LOG_TAIL_BYTES: usize = 2_000;

/// Arguments for `rookery dev`.
#[derive(Debug, Args)]
pub(super) struct Dev {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Folder for keys and data; reuses the cluster from an earlier run if there is one
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep the folder and the context on exit
    #[arg(long)]
    keep: bool,
}

struct NodeProcess {
    name: String,
    folder: PathBuf,
    process: Child,
    /// Whether the exit of the process has been reported.
    is_down: bool,
}

impl Dev {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let given = self.data.clone();
        let folder = given.clone().unwrap_or_else(|| {
            std::env::temp_dir().join(format!("rookery-dev-{}", uuid::Uuid::new_v4()))
        });
        let folder = std::path::absolute(&folder).map_err(|e| CommandError::file(&folder, &e))?;
        private_folder(&folder)?;
        let store = Store::of_user()?;
        let before = store.current()?;
        let mut running = Vec::new();
        let mut imported = false;
        // The handlers are installed before the first node starts. Otherwise an early signal would leave the node
        // running.
        let listen = |kind| signal(kind).map_err(|e| CommandError::unexpected(e.to_string()));
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let mut hangup = listen(SignalKind::hangup())?;
        let restart = listen(SignalKind::user_defined1())?;
        let play = async {
            self.start(session, &folder, &store, &mut running, &mut imported).await?;
            supervise(&mut running, restart).await
        };
        let ended = tokio::select! {
            ended = play => ended,
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            _ = hangup.recv() => Ok(()),
        };
        stop(&mut running).await;
        if !self.keep {
            // Delete the context only if this run imported it. Otherwise it belongs to an earlier playground.
            if imported {
                store.forget(CONTEXT, before.as_deref())?;
            }
            if given.is_none() {
                fs::remove_dir_all(&folder).map_err(|e| CommandError::file(&folder, &e))?;
            }
        }
        ended
    }

    async fn start(
        &self,
        session: &mut Session,
        folder: &Path,
        store: &Store,
        running: &mut Vec<NodeProcess>,
        imported: &mut bool,
    ) -> Result<()> {
        let package = folder.join("admin/admin.zip");
        let is_new = !package.exists();
        let names = prepared(folder, self.nodes)?;
        for name in &names {
            running.push(spawn(name, &folder.join(name))?);
        }
        for node in running.iter_mut() {
            ready(node).await?;
        }
        let bytes = fs::read(&package).map_err(|e| CommandError::file(&package, &e))?;
        if is_new {
            allow_loopback(&bytes).await?;
        }
        store.import(&bytes, Some(CONTEXT), true)?;
        *imported = true;
        store.set_current(CONTEXT)?;
        print(session, running, folder)
    }
}

/// Allows the nodes to connect to servers on this machine, such as a local S3 server.
async fn allow_loopback(package: &[u8]) -> Result<()> {
    let allow = ["localhost:*", "127.0.0.0/8:*", "[::1]:*"].map(|destination| OutboundRule {
        destination: destination.to_owned(),
        internal: true,
        plaintext: true,
    });
    let request = ChangeOutboundRulesRequest { allow: allow.to_vec(), ..Default::default() };
    Client::new(&Context::from_package(package)?)?.change_outbound_rules(request).await?;
    Ok(())
}

/// Creates the playground's files if they are missing. Returns the names of its nodes.
fn prepared(folder: &Path, count: u8) -> Result<Vec<String>> {
    if folder.join("admin/admin.zip").exists() {
        let mut names: Vec<String> = fs::read_dir(folder)
            .map_err(|e| CommandError::file(folder, &e))?
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| folder.join(name).join("rookery.toml").exists())
            .collect();
        names.sort();
        return Ok(names);
    }
    // All ports stay reserved until the last one is chosen, so that no two are the same.
    let mut held = Vec::new();
    let mut port = || -> Result<u16> {
        let listener = TcpListener::bind(("127.0.0.1", 0));
        let listener = listener
            .map_err(|e| CommandError::unexpected(format!("cannot find a free port: {e}")))?;
        let address = listener.local_addr().map_err(|e| CommandError::unexpected(e.to_string()))?;
        held.push(listener);
        Ok(address.port())
    };
    let mut nodes = Vec::new();
    for number in 1..=count {
        nodes.push(NewNode {
            name: format!("n{number}"),
            client: format!("localhost:{}", port()?),
            peer: format!("localhost:{}", port()?),
            ops_port: port()?,
        });
    }
    let plan = Plan {
        nodes: &nodes,
        out: folder,
        admin: "admin",
        ca: None,
        san: &[],
        listen: None,
        data: Path::new("data"),
        backup: None,
    };
    plan.cluster()?;
    let backups = folder.join(BACKUP_FOLDER);
    private_folder(&backups)?;
    for node in &nodes {
        let path = folder.join(&node.name).join("rookery.toml");
        let section = format!("\n[tasks.folders.{BACKUP_FOLDER}]\npath = \"../{BACKUP_FOLDER}\"\n");
        let file = fs::OpenOptions::new().append(true).open(&path);
        file.and_then(|mut file| file.write_all(section.as_bytes()))
            .map_err(|e| CommandError::file(&path, &e))?;
    }
    Ok(nodes.into_iter().map(|node| node.name).collect())
}

fn spawn(name: &str, folder: &Path) -> Result<NodeProcess> {
    let program = std::env::current_exe().map_err(|e| CommandError::unexpected(e.to_string()))?;
    let path = folder.join("log.txt");
    let log = fs::OpenOptions::new().create(true).append(true).open(&path);
    let log = log.map_err(|e| CommandError::file(&path, &e))?;
    let errors = log.try_clone().map_err(|e| CommandError::file(&path, &e))?;
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os() {
        // `ROOKERY_*` variables are meant for this command. If the nodes inherited them, they would override each
        // node's configuration.
        if variable.to_string_lossy().starts_with("ROOKERY_") {
            command.env_remove(variable);
        }
    }
    let process = command
        .arg("start")
        .arg("--config")
        .arg(folder.join("rookery.toml"))
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0) // Ctrl-C reaches only this process, which then stops the nodes.
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| CommandError::unexpected(format!("cannot start node {name}: {e}")))?;
    Ok(NodeProcess { name: name.to_owned(), folder: folder.to_owned(), process, is_down: false })
}

/// Waits until a node is ready.
async fn ready(node: &mut NodeProcess) -> Result<()> {
    let path = node.folder.join("rookery.toml");
    let config = config::load(&path, &Overrides::default())?.config;
    let address = config.listen.client.to_string();
    let limit = Duration::from_secs(2);
    let admin = admin::connect(&config.admin_socket()).with_timeout(limit);
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let (serving, status) = match admin.node_state().await {
            Ok(state) => server::serving(&address, &state, limit).await?,
            Err(error) => (false, error.to_string()), // The node has not started yet.
        };
        if serving {
            return Ok(());
        }
        if let Ok(Some(exit)) = node.process.try_wait() {
            return Err(node.failed(&format!("exited ({exit})")));
        }
        if Instant::now() >= deadline {
            return Err(node.failed(&format!("is not ready: {status}")));
        }
        tokio::time::sleep(POLL).await;
    }
}

impl NodeProcess {
    fn failed(&self, what: &str) -> CommandError {
        let log = fs::read(self.folder.join("log.txt")).unwrap_or_default();
        let tail = String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_TAIL_BYTES)..]);
        let message =
            format!("node {} {what}; last lines of its log:\n{}", self.name, tail.trim_end());
        CommandError::new(Exit::Unavailable, "unavailable", message)
    }
}

fn print(session: &mut Session, running: &[NodeProcess], folder: &Path) -> Result<()> {
    let (mut rows, mut studio) = (Vec::new(), None);
    for node in running {
        let path = node.folder.join("rookery.toml");
        let config = config::load(&path, &Overrides::default())?.config;
        studio.get_or_insert_with(|| format!("https://{}/studio", config.advertise.client));
        rows.push(
            Row::new()
                .with("name", node.name.clone())
                .with("client_address", config.advertise.client)
                .with("ops_address", config.listen.ops.to_string())
                .with("pid", node.process.id().unwrap_or_default())
                .with("folder", node.folder.display().to_string()),
        );
    }
    let columns = [
        super::output::column("name"),
        super::output::column("client_address"),
        super::output::column("ops_address"),
        super::output::column("pid"),
        super::output::wide("folder"),
    ];
    session.out.list(&columns, "name", &rows)?;
    let (name, studio) = (program_name(), studio.unwrap_or_default());
    let (folder, restart) = (folder.display(), restart_command());
    super::message(&format!(
        "\nThe cluster is ready, and the current context is `{CONTEXT}`. In another terminal try:\n\n  \
         {name} whoami\n  {name} cluster status\n  {name} db create sales\n  \
         {name} doc put sales orders/1 '{{\"total\":12.50}}' --collection Orders\n  \
         {name} doc get sales orders/1\n  \
         {name} cert generate alice --clearance user --db sales:r --out alice.zip\n  \
         {name} --context-file alice.zip doc get sales orders/1\n\n\
         The Studio is at {studio}. To log in, import {folder}/admin/admin.pfx into your browser; its password is \
         in password.txt beside it.\n\
         To try a failover, kill a node by its PID. `{restart}` restarts it.\n\
         Keys, data and logs are in {folder}. Ctrl-C stops everything."
    ));
    Ok(())
}

fn program_name() -> String {
    let program = std::env::args_os().next().map(PathBuf::from);
    program.map_or_else(|| "rookery".to_owned(), |program| program.display().to_string())
}

fn restart_command() -> String {
    format!("kill -USR1 {}", std::process::id())
}

/// Reports nodes that exit, and starts them again on request. Returns only if a process cannot be started.
async fn supervise(running: &mut [NodeProcess], mut restart: Signal) -> Result<()> {
    loop {
        let restarts = tokio::time::timeout(POLL, restart.recv()).await.is_ok();
        for node in running.iter_mut() {
            let Ok(Some(exit)) = node.process.try_wait() else { continue };
            if !std::mem::replace(&mut node.is_down, true) {
                super::message(&format!(
                    "Node {} exited ({exit}); its log is {}. Restart it with `{}`.",
                    node.name,
                    node.folder.join("log.txt").display(),
                    restart_command()
                ));
            }
            if restarts {
                *node = spawn(&node.name, &node.folder)?;
                let pid = node.process.id().unwrap_or_default();
                super::message(&format!("Restarted node {} with PID {pid}.", node.name));
            }
        }
    }
}

/// Asks all nodes to stop, waits for each, and kills those that do not stop.
async fn stop(running: &mut [NodeProcess]) {
    for node in running.iter() {
        if let Some(pid) = node.process.id() {
            terminate(pid);
        }
    }
    for node in running.iter_mut() {
        if tokio::time::timeout(STOP_TIMEOUT, node.process.wait()).await.is_err() {
            super::message(&format!(
                "warning: node {} did not stop in time; killing it",
                node.name
            ));
            let _ = node.process.kill().await; // It may have exited in the meantime.
        }
    }
}

/// Sends SIGTERM to a child process. The PID cannot have been reused, because the child has not been reaped yet.
fn terminate(pid: u32) {
    use rustix::process::{self, Pid, kill_process};
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, process::Signal::TERM); // It may have exited in the meantime.
    }
}
