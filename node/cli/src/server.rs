//! Commands that run a node or control the local one.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{ArgGroup, Args, Subcommand};
use rookery_base::{
    config::{self, Config, LoadedConfig, Overrides},
    names::CertificateName,
    telemetry,
};
use rookery_client::{
    Client, Context, Options,
    admin::{self, Admin},
    proto::admin::v1::GetNodeStateResponse,
    retry::Policy,
};
use rookery_pki::certificates;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use super::{
    Column, CommandError, Node, Out, Result, Row, Session, contexts::Place, error::Exit, init::pki,
    output::column,
};

/// Milliseconds per day.
pub(super) const DAY_MS: i64 = 24 * 3600 * 1000;
/// A warning is shown when a node certificate has fewer than this many days left.
const WARNED_DAYS: i64 = 30;

/// The location of a node's configuration.
#[derive(Debug, Args)]
pub(super) struct ConfigFile {
    /// Configuration file
    #[arg(long, value_name = "FILE", env = "ROOKERY_CONFIG_FILE", default_value = "rookery.toml")]
    config: PathBuf,
    /// Override a setting (takes precedence over the file and the environment)
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

impl ConfigFile {
    pub(super) fn load(&self) -> Result<LoadedConfig> {
        Ok(config::load(&self.config, &Overrides::from_process(&self.set))?)
    }
}

/// Arguments for `rookery start`.
#[derive(Debug, Args)]
pub(super) struct Start {
    #[command(flatten)]
    file: ConfigFile,
}

impl Start {
    pub(super) async fn run(self, node: Node) -> Result<()> {
        let config = self.file.load()?.config;
        config.check_files(&self.file.config)?;
        telemetry::init(&config.log).map_err(|e| CommandError::unexpected(e.to_string()))?;
        let ended = (node.run)(config).await;
        telemetry::flush();
        ended.map_err(|e| CommandError::unexpected(format!("{e:#}")))
    }
}

/// Options for locating the admin socket.
#[derive(Debug, Args)]
pub(super) struct SocketOf {
    #[command(flatten)]
    pub(super) file: ConfigFile,
    /// Path of the admin socket [default: from the configuration]
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

impl SocketOf {
    pub(super) fn connect(&self, session: &Session) -> Result<Admin> {
        let path = match &self.socket {
            Some(path) => path.clone(),
            None => self.file.load()?.config.admin_socket(),
        };
        if !path.exists() {
            return Err(CommandError::new(
                Exit::Unavailable,
                "unavailable",
                format!("the admin socket {} does not exist. Is the node running?", path.display()),
            ));
        }
        Ok(admin::connect(&path).with_timeout(session.global.timeout))
    }
}

/// Arguments for `rookery bootstrap`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("administrator").required(true))]
pub(super) struct Bootstrap {
    #[command(flatten)]
    socket: SocketOf,
    /// Certificate file (PEM or DER) for the first Cluster Admin
    #[arg(long, value_name = "FILE", group = "administrator")]
    admin_certificate: Option<PathBuf>,
    /// Generate a certificate with this name for the first Cluster Admin
    #[arg(long, value_name = "NAME", group = "administrator", requires = "out")]
    generate_admin: Option<String>,
    /// Name of the first Cluster Admin (used with --admin-certificate)
    #[arg(long, value_name = "NAME", default_value = "admin")]
    admin_name: String,
    /// Output file for the generated client package (must not exist)
    #[arg(long, value_name = "ZIP")]
    out: Option<PathBuf>,
}

impl Bootstrap {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let admin = self.socket.connect(session)?;
        if let Some(file) = &self.admin_certificate {
            let certificate = std::fs::read(file).map_err(|e| CommandError::file(file, &e))?;
            let formed = admin.bootstrap(certificate, &self.admin_name).await?;
            let row = with_node_name(formed_row(&formed), session.out.is_table(), &admin).await;
            return session.out.one("cluster_id", &row);
        }
        let (Some(name), Some(out)) = (&self.generate_admin, &self.out) else {
            return Err(CommandError::usage(
                "no Cluster Admin specified: use --admin-certificate, or --generate-admin with --out",
            ));
        };
        CertificateName::parse(name).map_err(|e| CommandError::usage(e.to_string()))?;
        // Check that the package can be written before the cluster is created. Without the package, no client could
        // access the new cluster, and bootstrapping cannot be repeated.
        let place = Place::take(out)?;
        let made = pki::administrator(name)?;
        let formed = admin.bootstrap(made.der.clone(), name).await?;
        let state = admin.node_state().await.map_err(|error| {
            let advice = "The cluster was created. Create a package with `rookery admin generate`";
            CommandError::from(error).hint(advice)
        })?;
        let package = pki::package_for(name, &made, &state)?;
        let written = place.display();
        place.fill(&package.zip)?;
        super::message(
            "Save the password for the PFX file in the package now. It will not be shown again.",
        );
        let row = with_node_name(formed_row(&formed), session.out.is_table(), &admin).await;
        let row = row.with("password", package.password.expose()).with("package", written);
        session.out.outcome("cluster_id", &row, &["package", "password"])
    }
}

/// Adds the name of the local node to a table. The change is already made, so an error only leaves the name out.
async fn with_node_name(row: Row, is_table: bool, admin: &Admin) -> Row {
    if is_table && let Ok(state) = admin.node_state().await {
        return row.with("node", state.node_name);
    }
    row
}

fn formed_row(formed: &rookery_client::proto::admin::v1::BootstrapResponse) -> Row {
    Row::new()
        .with("cluster_id", formed.cluster_id.clone())
        .with("node_id", formed.node_id)
        .with("admin_thumbprint", formed.admin_thumbprint.clone())
}

/// Arguments for `rookery join`.
#[derive(Debug, Args)]
pub(super) struct Join {
    /// Client address (host:port) of an existing cluster member
    url: String,
    /// Token from `rookery cluster join-token create`; `-` reads it from standard input
    token: String,
    #[command(flatten)]
    socket: SocketOf,
}

impl Join {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let address = self.url.trim_start_matches("https://").trim_end_matches('/');
        config::host_and_port(address)
            .map_err(|why| CommandError::usage(format!("the address {why}")))?;
        let token = if self.token == "-" { read_line()? } else { self.token.clone() };
        let admin = self.socket.connect(session)?;
        let joined = admin.join(address, token.trim()).await?;
        let row = Row::new().with("cluster_id", joined.cluster_id).with("node_id", joined.node_id);
        let row = with_node_name(row, session.out.is_table(), &admin).await;
        session.out.one("node_id", &row)
    }
}

fn read_line() -> Result<String> {
    let mut line = String::new();
    std::io::stdin()
        .read_line(&mut line)
        .map_err(|e| CommandError::unexpected(format!("cannot read standard input: {e}")))?;
    Ok(line)
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|e| CommandError::file(path, &e))
}

/// Arguments for `rookery health`.
#[derive(Debug, Args)]
pub(super) struct Health {
    #[command(flatten)]
    socket: SocketOf,
}

impl Health {
    /// Fetches the node's certificate over the admin socket, then checks that the client listener presents that
    /// certificate and is ready.
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let config = self.socket.file.load()?.config;
        let address = session.global.address.clone().unwrap_or_else(|| own_address(&config));
        let admin = self.socket.connect(session)?;
        let state = admin.node_state().await?;
        let days_left = days_left(&state);
        let (serving, status) = match serving(&address, &state, session.global.timeout).await? {
            // Either the handshake fails, or the node rejects every caller.
            _ if days_left < 0 => (false, "SERVER_CERTIFICATE_EXPIRED".to_owned()),
            response => response,
        };
        warn_of_expiry(&state.node_name, days_left);
        let row = Row::new()
            .with("node", state.node_name)
            .with("address", address)
            .with("serving", serving)
            .with("status", status.clone())
            .with("reason", (!serving).then_some(state.reason.as_str()))
            .with("certificate_days_left", days_left);
        session.out.outcome("status", &row, &["status"])?;
        if serving {
            Ok(())
        } else {
            let is_explained =
                status == ServingStatus::NotServing.as_str_name() && !state.reason.is_empty();
            let reason = if is_explained { &state.reason } else { &status };
            Err(CommandError::new(
                Exit::Unavailable,
                "unavailable",
                format!("not serving: {reason}"),
            ))
        }
    }
}

/// Returns the number of full days until the node's certificate expires.
fn days_left(state: &GetNodeStateResponse) -> i64 {
    let until = state.status.as_ref().map_or(0, |status| status.certificate_not_after_unix_ms);
    until.saturating_sub(jiff::Timestamp::now().as_millisecond()).div_euclid(DAY_MS)
}

/// Warns on standard error if a node's certificate has expired or expires soon.
pub(super) fn warn_of_expiry(node: &str, days_left: i64) {
    if days_left < 0 {
        super::message(&format!("warning: the certificate of node {node} has expired"));
    } else if days_left < WARNED_DAYS {
        let left = format!("expires in {days_left} days");
        super::message(&format!("warning: the certificate of node {node} {left}"));
    }
}

/// Runs a health check against the node's client listener. Returns whether it is ready, and its status as text.
pub(super) async fn serving(
    address: &str,
    node: &GetNodeStateResponse,
    limit: Duration,
) -> Result<(bool, String)> {
    let client = Client::with_options(
        &visitor(address, node)?,
        Options { timeout: limit, policy: Policy::once(), request_id: None },
    )?;
    let channel = match client.channel() {
        Ok(channel) => channel,
        Err(e) => return Ok((false, e.to_string())),
    };
    let mut request = tonic::Request::new(HealthCheckRequest { service: String::new() });
    request.set_timeout(limit);
    Ok(match tokio::time::timeout(limit, HealthClient::new(channel).check(request)).await {
        Ok(Ok(answer)) => {
            let status = answer.into_inner().status();
            (status == ServingStatus::Serving, status.as_str_name().to_owned())
        }
        Ok(Err(status)) => (false, rookery_client::Error::from_status(&status).to_string()),
        Err(_) => (false, format!("no response within {:.1} s", limit.as_secs_f64())),
    })
}

/// Returns a context without a certificate, which suffices for health checks. It accepts only a server that holds the
/// node's private key. The host name is not checked: the expected name is taken from the certificate itself.
fn visitor(address: &str, node: &GetNodeStateResponse) -> Result<Context> {
    let unfit = |e: certificates::InputError| {
        CommandError::unexpected(format!("invalid node certificate: {e}"))
    };
    let names = certificates::parse(&node.certificate).map_err(unfit)?.alternative_names;
    let ca = certificates::certificate_pem(&node.certificate);
    let addresses = vec![address.to_owned()];
    let context = Context::from_pem(&node.node_name, addresses, &[], &[], ca.as_bytes())?;
    Ok(match names.iter().find_map(|name| host_of(name)) {
        Some(host) => context.with_server_name(&host),
        None => context,
    })
}

/// Returns a host name that matches a subject alternative name, such as `node.example.com` for `DNS:*.example.com`.
fn host_of(name: &str) -> Option<String> {
    let (kind, host) = name.split_once(':')?;
    ["DNS", "IP"].contains(&kind).then(|| match host.strip_prefix("*.") {
        Some(domain) => format!("node.{domain}"),
        None => host.to_owned(),
    })
}

/// Returns the address for reaching the client listener from this machine.
fn own_address(config: &Config) -> String {
    let listen = config.listen.client;
    if listen.ip().is_unspecified() {
        let loopback = if listen.is_ipv6() { "[::1]" } else { "127.0.0.1" };
        format!("{loopback}:{}", listen.port())
    } else {
        listen.to_string()
    }
}

/// The `rookery config` subcommands.
#[derive(Debug, Subcommand)]
pub(super) enum ConfigVerb {
    /// Check a configuration, its certificate, master key and data folder (exits with code 9 if invalid)
    Check {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Show the effective configuration
    Show {
        #[command(flatten)]
        file: ConfigFile,
        /// Show the source of each value
        #[arg(long)]
        origin: bool,
    },
}

const VALUES: &[Column] = &[column("key"), column("value")];
const VALUES_AND_ORIGINS: &[Column] = &[column("key"), column("value"), column("origin")];

impl ConfigVerb {
    pub(super) fn run(self, session: &mut Session, node: Node) -> Result<()> {
        match self {
            Self::Check { file } => check(&file, &mut session.out, node),
            Self::Show { file, origin } => {
                let rows: Vec<Row> = file.load()?.values().into_iter().map(value_row).collect();
                let columns = if origin { VALUES_AND_ORIGINS } else { VALUES };
                session.out.list(columns, "key", &rows)
            }
        }
    }
}

fn value_row((key, value, origin): (String, String, config::Origin)) -> Row {
    Row::new().with("key", key).with("value", value).with("origin", origin.to_string())
}

fn check(file: &ConfigFile, out: &mut Out, node: Node) -> Result<()> {
    let checked = config::load(&file.config, &Overrides::from_process(&file.set))
        .and_then(|loaded| loaded.config.check_files(&file.config).map(|()| loaded))
        .map_err(|e| CommandError::check(e.to_string()))?;
    (node.check)(&checked.config).map_err(|e| CommandError::check(format!("{e:#}")))?;
    let row = Row::new()
        .with("file", file.config.display().to_string())
        .with("node", checked.config.node.name)
        .with("ok", true);
    out.one("file", &row)
}
