//! Node configuration. Values are read from three layers: `rookery.toml`, `ROOKERY_SECTION__KEY` environment variables,
//! and `--set` options. The merged result is then validated.
//!
//! A later layer overrides an earlier one, and [`LoadedConfig::origin`] returns the layer that each value came from. Relative
//! paths in all layers are resolved against the configuration file's folder. [`Config`] never contains a secret, only
//! the file, variable or command that provides it.
//!
//! `docs/reference/configuration.md` is generated from the comments of the fields. If a field has no default value, its
//! comment may end with `Required.` or `Default: what applies instead.`
//!
//! | step | what it does | what it rejects |
//! | --- | --- | --- |
//! | [`load`] | reads and merges the layers, validates the values | unknown keys, wrong types, values out of range |
//! | [`Config::check_files`] | checks the configured files | missing files, keys that others can read |

mod acme;
mod folders;
mod formation;
mod snmp;
mod telemetry;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

pub use acme::check_acme_names;
pub use folders::{Folder, Tasks};
pub use formation::{Administrator, Formation, FormationBackup, FormationError, Member};
pub use snmp::Snmp;
pub use telemetry::Telemetry;

use crate::{
    limits,
    names::{NodeName, Thumbprint},
    os::secret_file,
};

/// Prefix of the environment variables.
const ENV_PREFIX: &str = "ROOKERY_";
/// Separator between section and key in an environment variable name.
const ENV_SEPARATOR: &str = "__";
/// Maximum size of a configuration or formation file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Configuration keys that specify the master key source. Exactly one of them must be set.
const MASTER_KEY_KEYS: [&str; 6] = [
    "master_key_file",
    "master_key_env",
    "master_key_exec",
    "master_passphrase_file",
    "master_passphrase_exec",
    "master_passphrase_prompt",
];

/// The complete configuration of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The file and overrides to use when reloading. `None` if the configuration did not come from [`load`].
    #[serde(skip)]
    pub loaded_from: Option<Arc<ConfigSource>>,
    /// Name and data folder of the node.
    pub node: Node,
    /// Listen addresses.
    pub listen: Listen,
    /// Advertised addresses.
    pub advertise: Advertise,
    /// Certificate and key of the node.
    pub tls: Tls,
    /// Source of the master key.
    pub encryption: Encryption,
    /// Data folder settings.
    pub storage: Storage,
    /// The formation file, for creating a cluster with all its nodes at once.
    pub formation: FormationSource,
    /// Settings for individual peers, by node ID or name.
    pub peers: BTreeMap<String, Peer>,
    /// Raft timing settings.
    pub raft: Raft,
    /// Registry freshness and other authorization settings.
    pub authorization: Authorization,
    /// Rate limits for clients.
    pub clients: Clients,
    /// The folders for backups.
    pub tasks: Tasks,
    /// Log level and format.
    pub log: Log,
    /// The SNMP subagent.
    pub snmp: Snmp,
    /// The export of metrics and traces.
    pub telemetry: Telemetry,
}

/// Section `[node]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// The name of the node in its cluster. It cannot be changed later. Required.
    pub name: String,
    /// The data folder. It is created with mode 0700 if it does not exist. Required.
    pub data: PathBuf,
}

/// Section `[listen]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Listen {
    /// Listen address for clients (gRPC, JSON and the Studio).
    pub client: SocketAddr,
    /// Listen address for other members (Raft and forwarded calls).
    pub peer: SocketAddr,
    /// Listen address for `/livez`, `/readyz` and `/metrics` (plain HTTP).
    pub ops: SocketAddr,
    /// Listen address for the ACME challenge `http-01` (plain HTTP).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<SocketAddr>,
}

impl Default for Listen {
    fn default() -> Self {
        Self {
            client: SocketAddr::from(([0, 0, 0, 0], 7443)),
            peer: SocketAddr::from(([0, 0, 0, 0], 7444)),
            ops: SocketAddr::from(([127, 0, 0, 1], 7445)),
            acme: None,
        }
    }
}

/// Section `[advertise]`. Empty values are replaced by the listen addresses when the configuration is loaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Advertise {
    /// The `host:port` at which clients reach this node. Set it if the node listens on all interfaces. Default:
    /// `listen.client`.
    pub client: String,
    /// The `host:port` at which other nodes reach this node. Set it if the node listens on all interfaces. Default:
    /// `listen.peer`.
    pub peer: String,
}

/// Section `[tls]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    /// The node's certificate in PEM, optionally followed by its chain.
    pub certificate: PathBuf,
    /// The certificate's private key in PEM, mode 0600.
    pub key: PathBuf,
    /// A PKCS#12 file with the certificate and key, mode 0600. Replaces `certificate` and `key`.
    pub pfx: Option<PathBuf>,
    /// A file with the password for `pfx`, mode 0600. Leave unset if there is no password.
    pub pfx_password_file: Option<PathBuf>,
    /// A command (with arguments) that prints the certificate and key in PEM within 30 s. Replaces the files above.
    pub certificate_exec: Option<Vec<String>>,
    /// The CAs with which clients verify the nodes. A cluster that this node creates starts with this list.
    pub ca: Option<PathBuf>,
    /// Accept TLS 1.2 from clients, in addition to TLS 1.3.
    pub tls12: bool,
    /// Up to 16 DNS names for which this node orders its certificate if ACME is enabled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acme_names: Vec<String>,
    /// A command (with arguments) that creates and deletes the TXT records for the ACME challenge `dns-01`.
    pub acme_dns_exec: Option<Vec<String>>,
}

/// Section `[encryption]`. Exactly one of the `master_*` settings must be set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Encryption {
    /// A file with 32 raw bytes, mode 0600.
    pub master_key_file: Option<PathBuf>,
    /// The name of an environment variable with 64 hex digits.
    pub master_key_env: Option<String>,
    /// A command (with arguments) that prints 32 raw bytes or 64 hex digits within 30 s.
    pub master_key_exec: Option<Vec<String>>,
    /// A file with a passphrase of at least 12 bytes, mode 0600.
    pub master_passphrase_file: Option<PathBuf>,
    /// A command (with arguments) that prints the passphrase within 30 s.
    pub master_passphrase_exec: Option<Vec<String>>,
    /// Prompt for the passphrase on the terminal when `rookery start` runs.
    pub master_passphrase_prompt: bool,
    /// Section `[encryption.next]`: the source of the next master key for `rookery keys rotate --master`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Box<Encryption>>,
}

/// Section `[storage]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// Disk space in MiB that is reserved for revocations on a full disk, from 16 to 65,536. Writes are refused when
    /// less than half of this amount is free.
    pub reserve_mib: u64,
    /// Memory in MiB for recently read data, at least 64. Default: an eighth of the memory that the node can use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_mib: Option<u64>,
}

impl Default for Storage {
    fn default() -> Self {
        Self { reserve_mib: 128, cache_mib: None }
    }
}

impl Storage {
    /// Returns the reserved disk space in bytes.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_mib.saturating_mul(1024 * 1024)
    }

    /// Returns the size of the block cache in bytes, for a node that can use `memory_bytes`.
    #[must_use]
    pub fn cache_bytes(&self, memory_bytes: u64) -> usize {
        let default_mib = ((memory_bytes / 8) >> 20).max(*limits::CACHE_MIB.start());
        let bytes = self.cache_mib.unwrap_or(default_mib).saturating_mul(1024 * 1024);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

/// Section `[formation]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct FormationSource {
    /// The `cluster.toml` from `rookery init`, which lists the nodes that form a new cluster together. Without it, a
    /// new node waits for `rookery bootstrap` or `rookery join`.
    pub file: Option<PathBuf>,
}

/// Section `[peers.<id or name>]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Peer {
    /// The `host:port` at which this node reaches the node with this name or ID, instead of its advertised address.
    pub dial: String,
}

/// Section `[raft]`. All times are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Raft {
    /// Interval between the heartbeats of a leader, from 10 to 10,000.
    pub heartbeat_ms: u64,
    /// Minimum time without a heartbeat before a follower starts an election. At least two heartbeats.
    pub election_timeout_min_ms: u64,
    /// Maximum time without a heartbeat before a follower starts an election, at most 120,000. It is also the lease of
    /// a leader: a failover takes at least this long.
    pub election_timeout_max_ms: u64,
    /// Number of new log entries that triggers a snapshot.
    pub snapshot_after_entries: u64,
    /// Log growth in MiB that triggers a snapshot, from 1 to 65,536. A smaller database uses its own size instead, but
    /// at least 16 MiB. A group's log takes up to about three times this size, and more only while a follower receives
    /// a snapshot.
    pub snapshot_after_mib: usize,
    /// How long a node keeps log entries that a snapshot already contains, at most 3,600,000. A leader also keeps
    /// entries for a follower for this long after the follower's last response. A follower that returns within this
    /// time catches up from the log; otherwise it receives a snapshot.
    pub hold_entries_ms: u64,
    /// How long a database must go without write attempts before it stops sending heartbeats. 0 means never.
    pub idle_ms: u64,
    /// Whether this node serves linearizable reads under a lease while it leads a database. Otherwise it confirms each
    /// read with a majority, which does not depend on the speed of clocks. Set it to `false` on all nodes if their
    /// machines can be frozen together with their clocks.
    pub lease_reads: bool,
    /// How long nodes and leaders must be stable before the cluster moves replicas and leaders to balance the nodes.
    /// 0 turns balancing off. The value of the cluster's leader applies.
    pub balance_after_ms: u64,
}

impl Raft {
    /// Returns the leader lease: how long followers refuse to vote for another candidate after the last message from
    /// their leader.
    #[must_use]
    pub fn leader_lease(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms)
    }
}

impl Default for Raft {
    fn default() -> Self {
        Self {
            heartbeat_ms: 150,
            election_timeout_min_ms: 600,
            election_timeout_max_ms: 1200,
            snapshot_after_entries: 10_000,
            snapshot_after_mib: 256,
            hold_entries_ms: 30_000,
            idle_ms: 10_000,
            lease_reads: true,
            balance_after_ms: 300_000,
        }
    }
}

/// Section `[authorization]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Authorization {
    /// How long a node may keep authorizing calls after the leader last confirmed that the node's registry is current,
    /// at most 60,000. A revocation waits this long for an unreachable node. 0: ask the leader for every call.
    pub freshness_ms: u64,
    /// SHA-256 thumbprints of certificates that are Cluster Admins while they are listed here. For emergencies.
    pub well_known_admins: Vec<String>,
    /// How often this node reports to the cluster which certificates it has accepted, from 1,000 to 3,600,000.
    pub last_used_interval_ms: u64,
    /// Whether to use the time of the last audit log checkpoint as a lower bound on the current time when checking
    /// validity dates. Expired certificates are then refused even if all clocks are set back. Set this to false to
    /// recover a cluster whose clocks were all temporarily set to a future date.
    pub log_time_floor: bool,
}

impl Default for Authorization {
    fn default() -> Self {
        Self {
            freshness_ms: 1000,
            well_known_admins: Vec::new(),
            last_used_interval_ms: 60_000,
            log_time_floor: true,
        }
    }
}

impl Authorization {
    /// Returns the well-known admins, sorted and without duplicates. Loading has already rejected invalid thumbprints.
    #[must_use]
    pub fn well_known_thumbprints(&self) -> Vec<Thumbprint> {
        let all: BTreeSet<Thumbprint> =
            self.well_known_admins.iter().filter_map(|text| text.parse().ok()).collect();
        all.into_iter().collect()
    }

    fn problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        const KEY: &str = "authorization.well_known_admins";
        if self.freshness_ms > 60_000 {
            refuse(
                "authorization.freshness_ms",
                "is out of range".into(),
                "use a value from 0 to 60000",
            );
        }
        if !(1_000..=3_600_000).contains(&self.last_used_interval_ms) {
            refuse(
                "authorization.last_used_interval_ms",
                "is out of range".into(),
                "use a value from 1000 to 3600000 (typically 60000)",
            );
        }
        for (place, text) in self.well_known_admins.iter().enumerate() {
            if let Err(why) = text.parse::<Thumbprint>() {
                refuse(
                    KEY,
                    format!("is invalid at position {}: the thumbprint {}", place + 1, why.why),
                    "print it with `openssl x509 -in FILE -noout -fingerprint -sha256`",
                );
            }
        }
        if self.well_known_admins.len() > limits::WELL_KNOWN_ADMINS_MAX {
            let most = limits::WELL_KNOWN_ADMINS_MAX;
            refuse(
                KEY,
                format!("has more than {most} entries"),
                "register Cluster Admin certificates instead",
            );
        }
    }
}

/// Section `[clients]`: per-certificate rate limits on this node. 0: no limit.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Clients {
    /// Calls per second that one certificate may make to this node. 0: no limit.
    pub calls_per_second: u32,
    /// Request data in MiB per second that one certificate may send to this node. 0: no limit.
    pub mib_per_second: u32,
}

impl Default for Clients {
    fn default() -> Self {
        Self { calls_per_second: 20_000, mib_per_second: 256 }
    }
}

/// Section `[log]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// `error`, `warn`, `info`, `debug`, `trace`, or directives such as `info,rookery_edge=debug`. A target matches by
    /// prefix: `rookery=debug` covers all crates of the node.
    pub level: String,
    /// `text`, or `json` for one object per line.
    pub format: LogFormat,
    /// Queries that take at least this long are logged, at most 60,000. 0 disables this.
    pub slow_query_ms: u64,
}

impl Default for Log {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text, slow_query_ms: 1000 }
    }
}

/// The format of log events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// JSON, one object per line.
    Json,
}

/// The configuration layer that set a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The value was not set.
    Default,
    /// The configuration file.
    File(PathBuf),
    /// An environment variable.
    Env(String),
    /// The command-line option `--set`.
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Env(name) => write!(f, "environment {name}"),
            Self::Flag => f.write_str("flag --set"),
        }
    }
}

/// A configuration with the origin of each value.
#[derive(Debug, Clone)]
pub struct LoadedConfig {
    /// The values.
    pub config: Config,
    origins: BTreeMap<String, Origin>,
}

impl LoadedConfig {
    /// Returns the origin of the value for a dotted key, such as `node.name`.
    #[must_use]
    pub fn origin(&self, key: &str) -> &Origin {
        self.origins.get(key).unwrap_or(&Origin::Default)
    }

    /// Returns all keys that have a value, sorted, with the value in TOML and its origin.
    #[must_use]
    pub fn values(&self) -> Vec<(String, String, Origin)> {
        let table = toml::Table::try_from(&self.config).unwrap_or_default();
        let mut leaves = Vec::new();
        walk("", &table, &mut |key, value| leaves.push((key.to_owned(), value.to_string())));
        leaves
            .into_iter()
            .map(|(key, value)| {
                let origin = self.origin(&key).clone();
                (key, value, origin)
            })
            .collect()
    }
}

/// A problem in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The layer that set the value. For a missing value, the configuration file.
    pub origin: Origin,
    /// The dotted key.
    pub key: String,
    /// What is wrong. The error message prints this text directly after the key.
    pub problem: String,
    /// How to fix it.
    pub advice: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { origin, key, problem, advice } = self;
        if *origin == Origin::Default {
            write!(f, "{key} {problem}; {advice}")
        } else {
            write!(f, "{origin}: {key} {problem}; {advice}")
        }
    }
}

/// Why the configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read {}: {source}; specify the configuration file with --config", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is not valid TOML, or it contains an unknown key or a wrong type.
    #[error("{}: {message}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// The parser's message, with line and column.
        message: String,
    },
    /// Some values are invalid.
    #[error("{}", lines(.0))]
    Invalid(Vec<Problem>),
}

fn lines(problems: &[Problem]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// The layers that override the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides {
    /// The environment. Only variables of the form `ROOKERY_SECTION__KEY` are used.
    pub env: Vec<(String, String)>,
    /// Assignments in the form `section.key=value`, from the `--set` option.
    pub set: Vec<String>,
}

impl Overrides {
    /// Collects overrides from the process environment and the given `--set` options.
    #[must_use]
    pub fn from_process(set: &[String]) -> Self {
        let env = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect();
        Self { env, set: set.to_vec() }
    }

    /// Returns a copy without the unused variables, which may contain secrets.
    fn relevant(&self) -> Self {
        let looked_at = |(name, _): &&(String, String)| {
            name.strip_prefix(ENV_PREFIX).is_some_and(|rest| rest.contains(ENV_SEPARATOR))
        };
        let env = self.env.iter().filter(looked_at).cloned().collect();
        Self { env, set: self.set.clone() }
    }
}

/// The file path and overrides needed to reload the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigSource {
    path: PathBuf,
    overrides: Overrides,
}

impl ConfigSource {
    /// Loads the current configuration from the file.
    ///
    /// # Errors
    /// The same as for [`load`].
    pub fn again(&self) -> Result<Config, Error> {
        load(&self.path, &self.overrides).map(|loaded| loaded.config)
    }
}

/// Loads the configuration of a node from the file, the environment and the options, and validates it.
///
/// # Errors
/// [`Error::Read`] or [`Error::Parse`] if the file cannot be read or parsed. [`Error::Invalid`], listing all problems,
/// if any value is invalid.
pub fn load(path: &Path, overrides: &Overrides) -> Result<LoadedConfig, Error> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let text = read_bounded(&path).map_err(|source| Error::Read { path: path.clone(), source })?;
    let mut loaded = parse(&text, &path, overrides)?;
    let from = ConfigSource { path, overrides: overrides.relevant() };
    loaded.config.loaded_from = Some(Arc::new(from));
    Ok(loaded)
}

/// Same as [`load`], for a file that was already read. `path` is used for messages and for relative paths.
///
/// # Errors
/// The same as for [`load`].
pub fn parse(text: &str, path: &Path, overrides: &Overrides) -> Result<LoadedConfig, Error> {
    let unparsable = |e: toml::de::Error| Error::Parse {
        path: path.to_owned(),
        message: e.to_string().trim_end().to_owned(),
    };
    // Parse the text as `Config` first, because errors from this step include line numbers.
    toml::from_str::<Config>(text).map_err(unparsable)?;
    let mut table: toml::Table = toml::from_str(text).map_err(unparsable)?;
    let mut origins = BTreeMap::new();
    walk("", &table, &mut |key, _| {
        origins.insert(key.to_owned(), Origin::File(path.to_owned()));
    });
    let mut problems = Vec::new();
    for (key, value, origin) in layer(overrides, &mut problems) {
        match typed(&key, &value) {
            Ok(value) => set(&mut table, &mut origins, &key, value, origin),
            Err(problem) => problems.push(Problem {
                origin,
                key,
                problem,
                advice: "run `rookery config show` to see the available settings".to_owned(),
            }),
        }
    }
    if !problems.is_empty() {
        return Err(Error::Invalid(problems));
    }
    let mut config: Config = table.try_into().map_err(unparsable)?;
    config.resolve(path.parent().unwrap_or(Path::new("/")));
    config.default_advertised();
    let problems = config.problems(path, &origins);
    if problems.is_empty() {
        Ok(LoadedConfig { config, origins })
    } else {
        Err(Error::Invalid(problems))
    }
}

/// Returns the values from the environment and the options. Later values override earlier ones.
fn layer(overrides: &Overrides, problems: &mut Vec<Problem>) -> Vec<(String, String, Origin)> {
    let mut values = Vec::new();
    let mut env: Vec<_> = overrides.env.iter().collect();
    env.sort();
    for (name, value) in env {
        let Some(rest) = name.strip_prefix(ENV_PREFIX) else { continue };
        if rest.contains(ENV_SEPARATOR) {
            let key = rest.replace(ENV_SEPARATOR, ".").to_ascii_lowercase();
            values.push((key, value.clone(), Origin::Env(name.clone())));
        }
    }
    for assignment in &overrides.set {
        match assignment.split_once('=') {
            Some((key, value)) => {
                values.push((key.trim().to_owned(), value.trim().to_owned(), Origin::Flag));
            }
            None => problems.push(Problem {
                origin: Origin::Flag,
                key: assignment.clone(),
                problem: "has no value".to_owned(),
                advice: "use --set section.key=value".to_owned(),
            }),
        }
    }
    values
}

/// Converts `text` to the type that the key expects, either by keeping it as a string or by parsing it as TOML.
fn typed(key: &str, text: &str) -> Result<toml::Value, String> {
    let fits = |value: &toml::Value| {
        let mut table = toml::Table::new();
        set(&mut table, &mut BTreeMap::new(), key, value.clone(), Origin::Default);
        table.try_into::<Config>().map(|_| ()).map_err(|e| e.message().to_owned())
    };
    let string = toml::Value::String(text.to_owned());
    let Err(first) = fits(&string) else { return Ok(string) };
    let parsed = toml::from_str::<toml::Table>(&format!("value = {text}"))
        .ok()
        .and_then(|mut table| table.remove("value"));
    match parsed {
        Some(value) => fits(&value).map(|()| value).map_err(|e| format!("is invalid: {e}")),
        None => Err(format!("is invalid: {first}")),
    }
}

/// Sets a value in the tree. A master key source replaces any source set in lower layers.
fn set(
    table: &mut toml::Table,
    origins: &mut BTreeMap<String, Origin>,
    key: &str,
    value: toml::Value,
    origin: Origin,
) {
    let mut parts: Vec<&str> = key.split('.').collect();
    let Some(last) = parts.pop() else { return };
    let mut here = table;
    for part in parts {
        let entry =
            here.entry(part.to_owned()).or_insert_with(|| toml::Value::Table(toml::Table::new()));
        if !entry.is_table() {
            *entry = toml::Value::Table(toml::Table::new());
        }
        match entry.as_table_mut() {
            Some(table) => here = table,
            None => return,
        }
    }
    if let Some(section) = key.strip_suffix(last)
        && MASTER_KEY_KEYS.contains(&last)
        && section.starts_with("encryption.")
    {
        for other in MASTER_KEY_KEYS {
            let lower = format!("{section}{other}");
            if origins.get(&lower).is_some_and(|o| *o != origin && !same_layer(o, &origin)) {
                here.remove(other);
                origins.remove(&lower);
            }
        }
    }
    here.insert(last.to_owned(), value);
    origins.insert(key.to_owned(), origin);
}

fn same_layer(a: &Origin, b: &Origin) -> bool {
    std::mem::discriminant(a) == std::mem::discriminant(b)
}

fn walk(prefix: &str, table: &toml::Table, visit: &mut dyn FnMut(&str, &toml::Value)) {
    for (name, value) in table {
        let key = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        match value.as_table() {
            Some(table) => walk(&key, table, visit),
            None => visit(&key, value),
        }
    }
}

fn read_bounded(path: &Path) -> std::io::Result<String> {
    let length = std::fs::metadata(path)?.len();
    if length > FILE_BYTES_MAX {
        return Err(std::io::Error::other(format!(
            "the file is too large: {length} bytes (maximum {FILE_BYTES_MAX})"
        )));
    }
    std::fs::read_to_string(path)
}

impl Config {
    /// Returns the path of the admin socket: `<data>/admin.sock`.
    #[must_use]
    pub fn admin_socket(&self) -> PathBuf {
        self.node.data.join("admin.sock")
    }

    /// Returns the configured address for connecting to a peer, by its ID or name.
    #[must_use]
    pub fn dial(&self, id: u64, name: &str) -> Option<&str> {
        let peer = self.peers.get(&id.to_string()).or_else(|| self.peers.get(name))?;
        Some(&peer.dial)
    }

    /// Checks that the configured files can be read, that secrets are private, and that the admin socket can be named.
    ///
    /// # Errors
    /// [`Error::Invalid`], listing all problems, if any check fails.
    pub fn check_files(&self, loaded_from: &Path) -> Result<(), Error> {
        let mut problems = Vec::new();
        let mut check_file = |key: &str, path: &Path, secret: bool| {
            let opened =
                if secret { secret_file::open(path) } else { secret_file::open_regular(path) };
            if let Err(why) = opened {
                problems.push(Problem {
                    origin: Origin::File(loaded_from.to_owned()),
                    key: key.to_owned(),
                    problem: format!("points to {}, which {why}", path.display()),
                    advice: why.advice().to_owned(),
                });
            }
        };
        if self.tls.certificate_exec.is_none() && self.tls.pfx.is_none() {
            check_file("tls.certificate", &self.tls.certificate, false);
            check_file("tls.key", &self.tls.key, true);
        }
        for (key, file) in
            [("tls.pfx", &self.tls.pfx), ("tls.pfx_password_file", &self.tls.pfx_password_file)]
        {
            if let Some(file) = file {
                check_file(key, file, true);
            }
        }
        if let Some(ca) = &self.tls.ca {
            check_file("tls.ca", ca, false);
        }
        if let Some(ca) = &self.telemetry.ca {
            check_file("telemetry.ca", ca, false);
        }
        // If `[encryption.next]` is set, the data folder may already use the next master key. This is not known until
        // startup, so the current key file is allowed to be missing.
        let current = self.encryption.files().filter(|_| self.encryption.next.is_none());
        for (key, file) in current {
            check_file(key, file, true);
        }
        if let Some(file) = &self.formation.file {
            check_file("formation.file", file, false);
        }
        self.tasks.check_folders(&self.node.data, &mut |key, problem, advice| {
            let origin = Origin::File(loaded_from.to_owned());
            problems.push(Problem { origin, key: key.into(), problem, advice: advice.into() });
        });
        let socket = self.admin_socket();
        if std::os::unix::net::SocketAddr::from_pathname(&socket).is_err() {
            problems.push(Problem {
                origin: Origin::File(loaded_from.to_owned()),
                key: "node.data".to_owned(),
                problem: format!("is too long for the admin socket {}", socket.display()),
                advice: "use a path of at most 90 bytes; it may be a symbolic link".to_owned(),
            });
        }
        if problems.is_empty() { Ok(()) } else { Err(Error::Invalid(problems)) }
    }

    fn resolve(&mut self, folder: &Path) {
        let resolve = |path: &mut PathBuf| {
            if !path.as_os_str().is_empty() && path.is_relative() {
                *path = folder.join(&*path);
            }
        };
        resolve(&mut self.node.data);
        resolve(&mut self.tls.certificate);
        resolve(&mut self.tls.key);
        self.tls.pfx.iter_mut().for_each(resolve);
        self.tls.pfx_password_file.iter_mut().for_each(resolve);
        self.tls.ca.iter_mut().for_each(resolve);
        self.encryption.files_mut().for_each(resolve);
        self.encryption.next.iter_mut().flat_map(|next| next.files_mut()).for_each(resolve);
        self.formation.file.iter_mut().for_each(resolve);
        self.snmp.agentx.iter_mut().for_each(resolve);
        self.telemetry.ca.iter_mut().for_each(resolve);
        self.tasks.folders.values_mut().for_each(|folder| resolve(&mut folder.path));
    }

    fn default_advertised(&mut self) {
        let listen = [self.listen.client, self.listen.peer];
        for (to, from) in
            [&mut self.advertise.client, &mut self.advertise.peer].into_iter().zip(listen)
        {
            if to.is_empty() && !from.ip().is_unspecified() {
                *to = from.to_string();
            }
        }
    }

    fn problems(&self, path: &Path, origins: &BTreeMap<String, Origin>) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut refuse = |key: &str, problem: String, advice: &str| {
            let origin = origins.get(key).cloned().unwrap_or(Origin::File(path.to_owned()));
            problems.push(Problem {
                origin,
                key: key.to_owned(),
                problem,
                advice: advice.to_owned(),
            });
        };
        self.node_problems(&mut refuse);
        self.address_problems(&mut refuse);
        self.tls_problems(&mut refuse);
        self.acme_problems(&mut refuse);
        self.encryption.problems(&mut refuse);
        self.storage_problems(&mut refuse);
        self.time_problems(&mut refuse);
        self.authorization.problems(&mut refuse);
        if Duration::from_millis(self.log.slow_query_ms) > limits::DEADLINE_MAX {
            let advice = "use at most 60000, or 0 to log no queries";
            refuse("log.slow_query_ms", "is out of range".into(), advice);
        }
        self.tasks.problems(&mut refuse);
        self.snmp.problems(&mut refuse);
        self.telemetry.problems(&mut refuse);
        if let Err(e) = tracing_subscriber::EnvFilter::try_new(&self.log.level) {
            refuse(
                "log.level",
                format!("is invalid: {e}"),
                "use error, warn, info, debug or trace",
            );
        }
        problems
    }

    fn node_problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        if self.node.name.is_empty() {
            refuse("node.name", "is missing".into(), "give the node a name, such as \"n1\"");
        } else if let Err(e) = NodeName::parse(&self.node.name) {
            refuse("node.name", e.why, "give the node a name, such as \"n1\"");
        }
        if self.node.data.as_os_str().is_empty() {
            refuse("node.data", "is missing".into(), "specify a folder that only this node uses");
        }
    }

    fn tls_problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        let elsewhere = self.tls.certificate_exec.is_some() || self.tls.pfx.is_some();
        if self.tls.certificate.as_os_str().is_empty() && !elsewhere {
            refuse(
                "tls.certificate",
                "is missing".into(),
                "run `rookery init` to create a certificate",
            );
        }
        if self.tls.certificate_exec.is_some() && self.tls.pfx.is_some() {
            let why = "and tls.pfx are both set".into();
            refuse("tls.certificate_exec", why, "set only one certificate source");
        }
        if self.tls.certificate_exec.as_ref().is_some_and(Vec::is_empty) {
            let advice =
                "specify the command and its arguments, such as [\"get-certificate\", \"n1\"]";
            refuse("tls.certificate_exec", "is empty".into(), advice);
        }
        if self.tls.key.as_os_str().is_empty() && !elsewhere {
            refuse("tls.key", "is missing".into(), "run `rookery init` to create a key");
        }
    }

    fn address_problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        const PORT: &str = "use address:port with a port from 1 to 65535";
        for (key, listen) in
            [("listen.client", self.listen.client), ("listen.peer", self.listen.peer)]
        {
            if listen.port() == 0 {
                refuse(key, "has port 0".into(), PORT);
            }
        }
        for (key, other, address) in [
            ("advertise.client", "listen.client", &self.advertise.client),
            ("advertise.peer", "listen.peer", &self.advertise.peer),
        ] {
            if address.is_empty() {
                refuse(
                    key,
                    format!("is missing, and {other} is a wildcard address"),
                    "specify the host:port at which this node is reachable",
                );
            } else if let Err(why) = host_and_port(address) {
                refuse(key, why, "use host:port, such as \"n1.example:7443\"");
            }
        }
        for (name, peer) in &self.peers {
            if let Err(why) = host_and_port(&peer.dial) {
                refuse(&format!("peers.{name}.dial"), why, "specify the host:port to connect to");
            }
        }
        if self.listen.client == self.listen.peer {
            refuse("listen.peer", "is the same as listen.client".into(), "use a different port");
        }
    }

    fn storage_problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        if !limits::RESERVE_MIB.contains(&self.storage.reserve_mib) {
            refuse(
                "storage.reserve_mib",
                "is out of range".into(),
                "use a value from 16 to 65536 (typically 128)",
            );
        }
        if self.storage.cache_mib.is_some_and(|mib| !limits::CACHE_MIB.contains(&mib)) {
            refuse(
                "storage.cache_mib",
                "is out of range".into(),
                "use a value from 64 to 4194304, or remove it to use an eighth of the memory",
            );
        }
    }

    fn time_problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        let raft = &self.raft;
        if !(10..=10_000).contains(&raft.heartbeat_ms) {
            refuse("raft.heartbeat_ms", "is out of range".into(), "use a value from 10 to 10000");
        }
        if raft.election_timeout_min_ms < raft.heartbeat_ms.saturating_mul(2) {
            refuse(
                "raft.election_timeout_min_ms",
                format!("is less than two heartbeats of {} ms", raft.heartbeat_ms),
                "use at least three heartbeat intervals, so that one lost message does not trigger an election",
            );
        }
        if raft.election_timeout_max_ms <= raft.election_timeout_min_ms {
            refuse(
                "raft.election_timeout_max_ms",
                "is not greater than raft.election_timeout_min_ms".into(),
                "use twice the minimum to avoid split votes",
            );
        }
        if raft.election_timeout_max_ms > 120_000 {
            refuse("raft.election_timeout_max_ms", "is out of range".into(), "use at most 120000");
        }
        if raft.snapshot_after_entries == 0 {
            refuse("raft.snapshot_after_entries", "is 0".into(), "use 1 or more (typically 10000)");
        }
        if !limits::SNAPSHOT_AFTER_MIB.contains(&raft.snapshot_after_mib) {
            refuse(
                "raft.snapshot_after_mib",
                "is out of range".into(),
                "use 1 to 65536 (typically 256)",
            );
        }
        if raft.hold_entries_ms > 3_600_000 {
            refuse(
                "raft.hold_entries_ms",
                "is out of range".into(),
                "use at most 3600000 (typically 30000)",
            );
        }
    }
}

/// Splits `host:port`. An IPv6 address must be in brackets, which are removed.
///
/// # Errors
/// If the address is malformed, returns a description to print after the configuration key.
pub fn host_and_port(address: &str) -> Result<(&str, u16), String> {
    let (host, port) = address.rsplit_once(':').ok_or("has no port")?;
    let port = match port.parse::<u16>() {
        // `+80` and `080` are rejected, because addresses are compared as text and must be unique.
        Ok(number) if number != 0 && !port.starts_with(['+', '0']) => number,
        Ok(_) | Err(_) => return Err(format!("has an invalid port ({port:?})")),
    };
    let inner = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let host_is_name = |h: &str| {
        !h.is_empty()
            && h.len() <= 253
            && h.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
    };
    match inner {
        Some(v6) if v6.parse::<std::net::Ipv6Addr>().is_ok() => Ok((v6, port)),
        None if host_is_name(host) => Ok((host, port)),
        Some(_) | None => Err(format!("has an invalid host ({host:?})")),
    }
}

/// The source of the master key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MasterKeySource<'a> {
    /// A file.
    File(&'a Path),
    /// An environment variable.
    Env(&'a str),
    /// A command with its arguments.
    Exec(&'a [String]),
    /// A passphrase in a file.
    PassphraseFile(&'a Path),
    /// A passphrase printed by a command (program and arguments).
    PassphraseExec(&'a [String]),
    /// A passphrase that the user types.
    PassphrasePrompt,
}

impl Encryption {
    /// Returns the configured source. `None` is possible only before validation.
    #[must_use]
    pub fn source(&self) -> Option<MasterKeySource<'_>> {
        let commands = [
            self.master_key_exec.as_deref().map(MasterKeySource::Exec),
            self.master_passphrase_exec.as_deref().map(MasterKeySource::PassphraseExec),
            self.master_passphrase_prompt.then_some(MasterKeySource::PassphrasePrompt),
        ];
        let file = self.master_key_file.as_deref().map(MasterKeySource::File);
        let env = self.master_key_env.as_deref().map(MasterKeySource::Env);
        let words = self.master_passphrase_file.as_deref().map(MasterKeySource::PassphraseFile);
        file.or(env).or(words).or_else(|| commands.into_iter().flatten().next())
    }

    fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let file = self.master_key_file.as_deref();
        let words = self.master_passphrase_file.as_deref();
        let file = file.map(|file| ("encryption.master_key_file", file));
        file.into_iter().chain(words.map(|file| ("encryption.master_passphrase_file", file)))
    }

    fn files_mut(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        self.master_key_file.iter_mut().chain(&mut self.master_passphrase_file)
    }

    fn problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        self.problems_of("encryption", refuse);
        let Some(next) = &self.next else { return };
        next.problems_of("encryption.next", refuse);
        if next.next.is_some() {
            let advice = "rotate to the next master key first";
            refuse("encryption.next.next", "is not supported".into(), advice);
        }
        if next.source() == self.source() {
            let problem = "has the same source as the current master key".into();
            refuse("encryption.next", problem, "use a separate source for the next key");
        }
    }

    /// Validates the master key source in this section, and passes each problem to `refuse`.
    fn problems_of(&self, section: &str, refuse: &mut dyn FnMut(&str, String, &str)) {
        const ADVICE: &str = "set exactly one of master_key_file, master_key_env, master_key_exec, \
                              master_passphrase_file, master_passphrase_exec and master_passphrase_prompt";
        let given = [
            self.master_key_file.is_some(),
            self.master_key_env.is_some(),
            self.master_key_exec.is_some(),
            self.master_passphrase_file.is_some(),
            self.master_passphrase_exec.is_some(),
            self.master_passphrase_prompt,
        ];
        match given.iter().filter(|given| **given).count() {
            1 => {}
            0 => refuse(section, "specifies no master key".into(), ADVICE),
            n => refuse(section, format!("specifies {n} master keys"), ADVICE),
        }
        for (key, command) in [
            ("master_key_exec", &self.master_key_exec),
            ("master_passphrase_exec", &self.master_passphrase_exec),
        ] {
            if command.as_ref().is_some_and(|c| c.first().is_none_or(String::is_empty)) {
                let key = format!("{section}.{key}");
                refuse(
                    &key,
                    "is empty".into(),
                    "specify a command, such as [\"/path/to/command\"]",
                );
            }
        }
        if self.master_key_env.as_ref().is_some_and(String::is_empty) {
            let key = format!("{section}.master_key_env");
            refuse(&key, "is empty".into(), "specify the name of the environment variable");
        }
    }
}

#[cfg(test)]
mod reference_tests;
#[cfg(test)]
mod tests;
