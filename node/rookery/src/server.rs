//! Assembles the layers of a node and runs them until the node is stopped or fails.
//!
//! 1. Core dumps are disabled to protect secrets, and the open file limit is raised.
//! 2. All sockets are bound, so that a port conflict is found before anything changes on disk.
//! 3. The master key, keyring, sentinel and store are opened, in this order.
//! 4. Consensus starts if the node's identity and logs match the sentinel.
//! 5. The listeners, background jobs and the admin socket start.
//!
//! Shutdown takes at most ten seconds: in-flight client calls finish and new ones are refused, leadership is
//! transferred, the groups stop, and then the peer listener stops. After a storage failure, the process logs the reason
//! and exits immediately, because further work could depend on data that was never written.

pub mod commands;
pub mod layers;
pub mod router;

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use axum::Router;
use rookery_authz::{DeniedReason, ServerOperation};
use rookery_base::{
    config::{Config, Formation},
    fault,
    jobs::Jobs,
    limits,
    os::{self, OpenFilesLimit},
    telemetry,
};
use rookery_consensus::{Consensus, Denial, PeerCalls};
use rookery_edge::{
    acme, admin_socket, grpc,
    listener::{self, Admission, Handler, Listener, Refusals, RegistrationCheck, Surface},
    ops,
    own_certificate::Source,
};
use rookery_pki::tls::{self};
use rookery_proto::Reason;
use rookery_raft::peer_service;
use rookery_services::{
    Services,
    background::{self, Background},
    node_keys::{self},
};
use rookery_storage::Rocks;
use tokio::{
    net::{TcpListener, UnixListener},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use self::layers::{Host, Layers, OnFatal};

/// How long shutdown waits for background jobs that finish by themselves.
const JOBS_END: Duration = Duration::from_secs(1);
/// How long shutdown waits for the consensus layer to transfer leadership and stop.
const CONSENSUS_END: Duration = Duration::from_secs(5);

/// Runs a node until `shutdown` completes.
///
/// # Errors
/// Fails if the node cannot start, or hits a fatal error while running.
pub async fn run(config: Config, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    fault::arm().map_err(anyhow::Error::msg)?;
    if let Err(error) = rookery_crypto::memory::harden() {
        tracing::warn!(%error, "cannot disable core dumps");
    }
    let open_files = raise_open_files()?;
    rookery_base::cpu::start_control().context("cannot start the control thread")?;
    let config = Arc::new(config);
    let sockets = Sockets::bind(&config)?;
    let (fatal, mut failed) = mpsc::channel(1);
    let running = RunningNode::start(config, open_files, sockets, fatal).await?;
    tokio::select! {
        () = shutdown => {
            tracing::info!("stopping");
            running.stop().await
        }
        why = failed.recv() => {
            end_in_time();
            bail!("this node is stopping: {}", why.unwrap_or_else(|| "its storage is unavailable".to_owned()))
        }
    }
}

/// Loads all that a node needs to start, with the functions that the start uses. Changes nothing and binds no socket, so
/// the node may be running. Blocks the thread.
///
/// # Errors
/// The certificate, the CAs, the formation file, the data folder or the master key cannot be used.
pub fn check(config: &Config) -> anyhow::Result<()> {
    Source::of(&config.tls).read()?;
    config.formation.file.as_deref().map(Formation::load).transpose()?;
    layers::read_cas(config)?;
    rookery_crypto::check_data_folder(&config.node.data)?;
    let (current, next) = node_keys::sources(&config.encryption)?;
    Ok(rookery_crypto::check_master_key(&config.node.data, &current, next.as_ref())?)
}

/// Raises the open file limit. Otherwise an attacker could exhaust it with idle connections and stop the store. Returns
/// the limit, which determines the maximum number of connections.
fn raise_open_files() -> anyhow::Result<u64> {
    let limit = os::raise_open_files_limit(limits::OPEN_FILES_WANTED);
    let OpenFilesLimit { soft, hard } = limit.context("cannot set the open file limit")?;
    if soft < limits::OPEN_FILES_MIN {
        bail!(
            "the open file limit is {soft}, but a node needs at least {}: raise the hard limit (ulimit -Hn, \
             LimitNOFILE=)",
            limits::OPEN_FILES_MIN
        );
    }
    let connections = limits::client_connections_max(soft);
    if connections < limits::CONNECTIONS_MAX {
        tracing::warn!(
            "the open file limit is {hard}, so this node accepts {connections} client connections instead of {}: \
             raise the hard limit to {} (ulimit -Hn, LimitNOFILE=)",
            limits::CONNECTIONS_MAX,
            limits::OPEN_FILES_WANTED
        );
    }
    Ok(soft)
}

/// How long the process may take to exit after a failure, even if the disk or the log consumer blocks.
const FAILED_END: Duration = Duration::from_secs(3);

/// Exits the process after a failure, even if a thread is blocked by the disk or by the log consumer.
fn end_in_time() {
    std::thread::spawn(|| {
        std::thread::sleep(FAILED_END);
        tracing::error!("this node is stopping: timed out waiting for the disk");
        telemetry::flush();
        #[allow(clippy::disallowed_methods)] // The main thread may be blocked forever.
        std::process::exit(1);
    });
}

/// Returns a future that completes on SIGTERM or SIGINT. SIGHUP does not stop the process; it reloads the node's
/// certificate.
///
/// # Errors
/// The signal handlers cannot be installed.
pub fn shutdown_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = hangup.recv() => {} // Handled by the node certificate watcher.
            }
        }
    })
}

/// All sockets of a node.
struct Sockets {
    client: TcpListener,
    peer: TcpListener,
    ops: TcpListener,
    acme: Option<TcpListener>,
}

impl Sockets {
    fn bind(config: &Config) -> anyhow::Result<Self> {
        let bind = |key: &str, address| {
            listener::bind(address).with_context(|| format!("cannot listen on {address} ({key})"))
        };
        Ok(Self {
            client: bind("listen.client", config.listen.client)?,
            peer: bind("listen.peer", config.listen.peer)?,
            ops: bind("listen.ops", config.listen.ops)?,
            acme: config.listen.acme.map(|address| bind("listen.acme", address)).transpose()?,
        })
    }
}

/// A running node.
struct RunningNode {
    consensus: Arc<Consensus>,
    store: Arc<Rocks>,
    /// Stops the client listener, the ops listener and the admin socket.
    clients: CancellationToken,
    client_tasks: Vec<JoinHandle<()>>,
    jobs: Jobs,
    /// Stops the peer listener.
    peers: CancellationToken,
    peer_tasks: Vec<JoinHandle<()>>,
}

impl RunningNode {
    async fn start(
        config: Arc<Config>,
        open_files: u64,
        sockets: Sockets,
        fatal: mpsc::Sender<String>,
    ) -> anyhow::Result<Self> {
        let on_fatal: OnFatal = Arc::new(move |why| drop(fatal.try_send(why))); // Only the first reason is reported.
        let Layers { services, store, formation, admin, .. } =
            Layers::start(&config, Host::system(open_files), on_fatal.clone()).await?;
        let mut running = Self {
            consensus: services.consensus.clone(),
            store,
            jobs: Jobs::new(on_fatal),
            clients: CancellationToken::new(),
            client_tasks: Vec::new(),
            peers: CancellationToken::new(),
            peer_tasks: Vec::new(),
        };
        running.serve(&config, sockets, admin, &services, formation)?;
        tracing::info!(
            node = config.node.name,
            certificate = %services.node.identity.load().thumbprint(),
            client = %config.listen.client,
            peer = %config.listen.peer,
            "started"
        );
        Ok(running)
    }

    fn serve(
        &mut self,
        config: &Config,
        sockets: Sockets,
        (admin, admin_path): (UnixListener, PathBuf),
        services: &Arc<Services>,
        formation: Option<Formation>,
    ) -> anyhow::Result<()> {
        let edge = &services.edge;
        let identity = &edge.node.identity;
        let client_tls = tls::client_port_config(identity, config.tls.tls12)?;
        let client = Listener {
            surface: Surface::Client,
            tcp: sockets.client,
            tls: acme::with_challenges(&client_tls, edge.clone()),
            handler: router::of_clients(services)?,
            connections: edge.live.client.clone(),
            metrics: edge.metrics.clone(),
            admission: None,
            registered: Some(registered_clients(self.consensus.clone())),
            refusals: None,
        };
        let service = peer_service::service(Arc::new(PeerCalls(self.consensus.clone())));
        let peer = Listener {
            surface: Surface::Peer,
            tcp: sockets.peer,
            tls: tls::peer_port_config(identity)?,
            handler: Handler::Router(grpc::with(Router::new(), service)),
            connections: edge.live.peer.clone(),
            metrics: edge.metrics.clone(),
            admission: Some(members_only(self.consensus.clone(), formation)),
            registered: None,
            refusals: Some(note_refused_peers(self.consensus.clone())),
        };
        let background = Background {
            services: services.clone(),
            consensus: self.consensus.clone(),
            edge: edge.clone(),
            advertise: config.advertise.clone(),
            last_used_interval: Duration::from_millis(config.authorization.last_used_interval_ms),
            well_known_admins: config.authorization.well_known_thumbprints(),
        };
        self.jobs.start(background::JOBS, &Arc::new(background));
        self.peer_tasks.push(tokio::spawn(listener::serve(peer, self.peers.clone())));
        self.client_tasks.push(tokio::spawn(listener::serve(client, self.clients.clone())));
        let measured = services.clone();
        let pages = ops::router(edge.clone(), move || rookery_services::metrics::page(&measured));
        self.client_tasks.push(tokio::spawn(ops::serve(sockets.ops, pages, self.clients.clone())));
        if let Some(tcp) = sockets.acme {
            let answers = acme::router(edge.clone());
            self.client_tasks.push(tokio::spawn(ops::serve(tcp, answers, self.clients.clone())));
        }
        let (router, stop) = (rookery_services::of_admin_socket(services), self.clients.clone());
        let refusals = note_refused_users(self.consensus.clone());
        self.client_tasks.push(tokio::spawn(async move {
            admin_socket::serve(admin, &admin_path, router, stop, refusals).await;
        }));
        Ok(())
    }

    /// Stops the node gracefully. Every step has a timeout.
    ///
    /// # Errors
    /// The storage could not write its remaining data.
    async fn stop(self) -> anyhow::Result<()> {
        self.clients.cancel();
        for task in self.client_tasks {
            let _ended = task.await; // Limited by `limits::SHUTDOWN_GRACE`.
        }
        self.jobs.end(JOBS_END).await;
        if timeout(CONSENSUS_END, self.consensus.shutdown()).await.is_err() {
            tracing::warn!(
                "consensus did not stop in time; the next start replays more of the log"
            );
        }
        self.peers.cancel();
        for task in self.peer_tasks {
            task.abort();
        }
        let store = self.store;
        // A running compaction would otherwise delay the exit.
        spawn_blocking(move || store.flush().map(|()| store.stop_compactions())).await??;
        tracing::info!("stopped");
        Ok(())
    }
}

/// Returns the admission check for the peer listener. It accepts members and, until the cluster is formed, the nodes in
/// the formation file.
fn members_only(consensus: Arc<Consensus>, formation: Option<Formation>) -> Admission {
    Arc::new(move |certificate| {
        let Some(certificate) = certificate else { return false };
        let registry = consensus.local.registry();
        if consensus.peers.is_any_member(&certificate.thumbprint) {
            // Compare the full certificate if it is in the local registry. For a member that is not there yet, the
            // thumbprint match is enough.
            let registered = registry.certificate(&certificate.thumbprint);
            return registered.is_none_or(|registered| *registered.der == *certificate.der);
        }
        let mut forms = formation.iter().flat_map(|formation| &formation.nodes);
        !registry.is_formed() && forms.any(|node| node.thumbprint == certificate.thumbprint)
    })
}

/// Returns a predicate that checks whether a client's certificate is registered, or will be registered on its first
/// call under the renewal policy.
pub fn registered_clients(consensus: Arc<Consensus>) -> RegistrationCheck {
    Arc::new(move |certificate| {
        let registry = consensus.local.registry();
        match registry.identity(&certificate.thumbprint) {
            Some(registration) => !registration.disabled,
            None => rookery_cluster::renewable(
                &registry,
                &certificate.der,
                consensus.local.leader_time(),
            )
            .is_ok(),
        }
    })
}

/// Returns the function that records refused connections to the peer listener in the audit log.
fn note_refused_peers(consensus: Arc<Consensus>) -> Refusals {
    Arc::new(move |certificate, remote| {
        let reason = match certificate {
            Some(_) => DeniedReason::NotAMember,
            None => DeniedReason::CertificateRequired,
        };
        consensus.local.note_denial(Denial {
            operation: ServerOperation::PeerCall.name().to_owned(),
            reason: reason.code().to_owned(),
            rule: ServerOperation::PeerCall.rule_id().to_owned(),
            actor: certificate.map(|it| it.thumbprint),
            remote: remote.ip().to_canonical().to_string(),
            details: "a connection to the peer listener".to_owned(),
            ..Denial::default()
        });
    })
}

/// Returns the function that writes an audit record when the admin socket refuses a user.
fn note_refused_users(consensus: Arc<Consensus>) -> admin_socket::Refusals {
    Arc::new(move |user| {
        consensus.local.note_denial(Denial {
            operation: "admin-socket".to_owned(),
            reason: Reason::UserRefused.to_string(),
            remote: user.map_or_else(|| "an unknown user".to_owned(), |user| format!("uid {user}")),
            ..Denial::default()
        });
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fmt::Write as _;

    use rookery_base::jobs::Job;

    use super::*;

    fn print<T>(printed: &mut String, of: &str, jobs: &[Job<T>]) {
        for job in jobs {
            let _ =
                writeln!(printed, "{of}: {}: {}; at the end: {:?}", job.name, job.when, job.at_end);
        }
    }

    #[test]
    fn background_jobs_match_the_golden_file() {
        let mut printed =
            "# The background jobs of a node. Rewrite with UPDATE_EXPECT=1.\n".to_owned();
        print(&mut printed, "every node", background::JOBS);
        print(&mut printed, "members", rookery_consensus::jobs::JOBS);
        print(&mut printed, "members, control thread", rookery_consensus::jobs::CONTROL_JOBS);
        expect_test::expect_file!["server/jobs.golden.txt"].assert_eq(&printed);
    }
}
