//! The command line: `rookery <noun> <verb>`. Data goes to standard output, messages to standard error.
//!
//! ```text
//! Cli (clap) ── run ──> one function per verb ── Client, Admin or files ──> rows ── Out ──> table, json, …
//!                                          └───> CommandError { exit code } ──> standard error
//! ```
//!
//! | module | content |
//! | --- | --- |
//! | [`output`] | output formats and all writes to standard output |
//! | [`error`] | exit codes |
//! | [`contexts`] | the user's saved contexts |
//! | `help`, `examples` | the commands by subject; one example for each command |
//! | `certificate_ref` | certificates by thumbprint, prefix or name |
//! | `server` | start, join, bootstrap, health, config |
//! | [`Node`] | the functions of the server, which the binary passes in |
//! | `init`, `dev` | PKI and configuration for a new cluster; a playground |
//! | `cluster`, `cert`, `cert_server`, `second_factor`, `db`, `doc`, `index` | commands that call the cluster's services |
//! | `value`, `counter`, `revisions`, `expiration` | compare-exchange values, counters, and database settings |
//! | `conflict`, `client_config` | conflicts between databases; the configuration of client libraries |
//! | `connstr` | connection strings |
//! | `ravendb` | the login to a RavenDB server, and the migration of its certificates |
//! | `shell` | a prompt for queries and document commands |
//! | `console` | scripts of administrative steps |
//! | `operation` | long-running operations and their progress display |
//! | `write_args`, `listing` | preconditions and times of writes; long lists |
//! | `effective`, `trust` | additional `cert` subcommands: explain, policy, well-known admins, unused, notifications |
//! | `monitoring`, `snmp` | open connections, rates and latencies; OIDs and the MIB |
//! | `logs`, `traffic`, `debug`, `follow` | troubleshooting; streams that merge several nodes |
//! | `admin` | the admin socket |
//! | `keys`, `recover` | keys of running nodes; data folders of stopped ones |
//! | `audit` | the audit log: list, follow, verify, export |
//! | `licence` | licence texts, the support contract, and limits on databases and tasks |
//! | `backup`, `task` | backups, schedules and restores; the states of tasks |
//! | `bench` | a load test |

#![forbid(unsafe_code)]

mod acme;
mod admin;
mod attachment;
mod audit;
mod backup;
mod bench;
mod cert;
mod cert_server;
mod certificate_ref;
mod client_config;
mod cluster;
mod conflict;
mod connstr;
mod console;
mod contexts;
mod counter;
mod db;
mod debug;
mod dev;
mod doc;
mod effective;
mod error;
mod examples;
mod exchange;
mod expiration;
mod follow;
mod help;
mod index;
mod init;
mod keys;
mod licence;
mod listing;
mod logs;
mod monitoring;
mod node;
mod operation;
mod output;
mod partial_file;
mod ravendb;
mod recover;
mod revisions;
mod second_factor;
mod server;
mod shell;
mod snmp;
mod subscription;
mod task;
mod traffic;
mod trust;
mod value;
mod write_args;

use std::{
    io::{IsTerminal as _, Write as _},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use rookery_client::{Client, Context, Options, proto::security::v1 as security, retry::Policy};

use error::{CommandError, Exit, Result};
pub use node::Node;
use output::{Column, Format, Out, Row};

/// A document database cluster built for strict security
#[derive(Debug, Parser)]
#[command(name = "rookery", version, about = ABOUT, long_about = LONG_ABOUT, max_term_width = 110)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

const ABOUT: &str = "A document database cluster built for strict security: server, administration and client in \
one binary.";

const LONG_ABOUT: &str = "A document database cluster built for strict security: server, administration and client in \
one program.\n\n`rookery dev` starts a secure playground on this machine.\n\nExit codes: 0 success, 1 unexpected error, \
2 usage error, 3 TLS or certificate refused, 4 permission denied, 5 not found, 6 conflict, 7 timeout, 8 unavailable, \
9 check failed.";

/// Options shared by all commands.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
struct Global {
    /// Context to use instead of the current one [env: ROOKERY_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Use a context.toml or a package (.zip) without importing it [env: ROOKERY_CONTEXT_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    context_file: Option<PathBuf>,
    /// Connect only to this node
    #[arg(long, global = true, value_name = "HOST:PORT", env = "ROOKERY_ADDRESS")]
    address: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, env = "ROOKERY_OUTPUT", default_value_t)]
    output: Format,
    /// Request timeout, such as 500ms, 30s or 2m
    #[arg(long, global = true, value_parser = duration, env = "ROOKERY_TIMEOUT", default_value = "30s")]
    timeout: Duration,
    /// Idempotency key (UUID). Retrying a change with the same ID applies it only once
    #[arg(long, global = true, value_name = "UUID")]
    request_id: Option<uuid::Uuid>,
    /// Skip confirmation prompts
    #[arg(short = 'y', long, global = true)]
    yes: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a secure local cluster for development and testing
    Dev(dev::Dev),
    /// Create keys, certificates and configuration for a new cluster or an additional node
    Init(init::Init),
    /// Run a node
    Start(server::Start),
    /// Create a new single-node cluster on this node
    Bootstrap(server::Bootstrap),
    /// Join this node to an existing cluster
    Join(server::Join),
    /// Check whether a node is ready (exits with code 0 if ready, 8 if not)
    Health(server::Health),
    /// Check or show a node's configuration
    #[command(subcommand)]
    Config(server::ConfigVerb),
    /// Manage contexts (saved cluster addresses and client certificates)
    #[command(subcommand)]
    Context(contexts::Verb),
    /// Show your identity, clearance and database access
    Whoami,
    /// Manage the cluster and its nodes
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Manage certificates and their permissions
    #[command(subcommand)]
    Cert(cert::Verb),
    /// Administer a local node without a certificate, e.g. to recover lost access
    #[command(subcommand)]
    Admin(admin::Verb),
    /// Set up two-factor authentication, or log in with a one-time code
    #[command(subcommand)]
    SecondFactor(second_factor::Verb),
    /// Manage databases
    #[command(subcommand)]
    Db(db::Verb),
    /// Read, write and query documents
    #[command(subcommand)]
    Doc(doc::Verb),
    /// Open a prompt for queries and document commands
    Shell(shell::Shell),
    /// Manage indexes
    #[command(subcommand)]
    Index(index::Verb),
    /// Read and write compare-exchange values (locks, leases, unique names)
    #[command(subcommand)]
    Value(value::Verb),
    /// Read and change the counters of documents
    #[command(subcommand)]
    Counter(counter::Verb),
    /// Process documents with workers whose progress is stored in the database
    #[command(subcommand)]
    Subscription(subscription::Verb),
    /// Store and download the files of documents
    #[command(subcommand)]
    Attachment(attachment::Verb),
    /// Configure document history, and find deleted documents
    #[command(subcommand)]
    Revisions(revisions::Verb),
    /// Configure document expiration
    #[command(subcommand)]
    Expiration(expiration::Verb),
    /// Show and cancel long-running operations
    #[command(subcommand)]
    Operation(operation::Verb),
    /// Inspect and resolve conflicts with documents from other databases
    #[command(subcommand)]
    Conflict(conflict::Verb),
    /// Manage connection strings (addresses and logins of other servers)
    #[command(subcommand)]
    Connstr(connstr::Verb),
    /// Configure client libraries centrally
    #[command(subcommand)]
    ClientConfig(client_config::Verb),
    /// Read, verify and export the audit log
    #[command(subcommand)]
    Audit(audit::Verb),
    /// Show request rates and latencies per node (exits with code 8 if a node does not respond)
    Metrics(monitoring::Metrics),
    /// Show the OIDs and the MIB for monitoring with SNMP
    #[command(subcommand)]
    Snmp(snmp::Verb),
    /// Read the logs of the nodes, and change their log levels
    #[command(subcommand)]
    Logs(logs::Verb),
    /// Watch the calls that the nodes serve
    #[command(subcommand)]
    Traffic(traffic::Verb),
    /// Inspect the processes of the nodes, or save a debug package
    #[command(subcommand)]
    Debug(debug::Verb),
    /// Run many administrative steps as one script
    #[command(subcommand)]
    Console(console::Verb),
    /// Show and rotate node encryption keys
    #[command(subcommand)]
    Keys(keys::Verb),
    /// Export a recovery file that unlocks this node's data if the master key is lost
    RecoveryExport(keys::RecoveryExport),
    /// Back up and restore databases, and back up the cluster's own state
    #[command(subcommand)]
    Backup(backup::Verb),
    /// Define, show and switch tasks, such as replications and backup schedules
    #[command(subcommand)]
    Task(task::Verb),
    /// Verify, export or recover the data folder of a stopped node
    #[command(subcommand)]
    Recover(recover::Verb),
    /// Show the licence texts, store a support contract, or limit databases and tasks
    #[command(subcommand)]
    Licence(licence::Verb),
    /// Run a load test
    Bench(bench::Bench),
    /// Print a shell completion script
    Completion {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
}

/// Runs the program with the command-line arguments.
#[must_use]
pub fn main(node: Node) -> ExitCode {
    rookery_base::os::return_freed_memory();
    rookery_base::os::use_built_in_name_services();
    let cli = match parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(e) => {
            let _ = e.print(); // There is nowhere else to report it.
            return if e.use_stderr() { Exit::Usage.into() } else { ExitCode::SUCCESS };
        }
    };
    // An error only means that the same provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let format = cli.global.output;
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            return report(
                format,
                &CommandError::unexpected(format!("cannot start the async runtime: {e}")),
            );
        }
    };
    let ended = runtime.block_on(run(cli, node));
    // Silence panics from tasks that set a timer while the runtime shuts down. They are harmless, because the command
    // has finished.
    std::panic::set_hook(Box::new(|_| {}));
    rookery_base::cpu::stop_control(Duration::from_secs(1));
    runtime.shutdown_timeout(Duration::from_secs(1));
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => report(format, &failed),
    }
}

fn parse(
    arguments: impl IntoIterator<Item = impl Into<std::ffi::OsString> + Clone>,
) -> std::result::Result<Cli, clap::Error> {
    let mut command = help::by_subject(examples::add(Cli::command()));
    let matches = command.try_get_matches_from_mut(arguments)?;
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
}

fn report(format: Format, failed: &CommandError) -> ExitCode {
    if failed.is_broken_pipe() {
        return ExitCode::SUCCESS;
    }
    message(&failed.render(format));
    failed.exit.into()
}

/// Writes a human-readable message to standard error. It may quote the cluster, so control characters are escaped.
fn message(text: &str) {
    let text = output::escaped(text);
    let _ = writeln!(std::io::stderr().lock(), "{text}"); // There is nowhere else to report it.
}

async fn run(cli: Cli, node: Node) -> Result<()> {
    let mut session =
        Session { out: Out::stdout(cli.global.output), global: cli.global, shared_client: None };
    match cli.command {
        Command::Dev(dev) => dev.run(&mut session).await,
        Command::Init(init) => init.run(&mut session),
        Command::Start(start) => start.run(node).await,
        Command::Bootstrap(bootstrap) => bootstrap.run(&mut session).await,
        Command::Join(join) => join.run(&mut session).await,
        Command::Health(health) => health.run(&mut session).await,
        Command::Config(verb) => verb.run(&mut session, node),
        Command::Context(verb) => verb.run(&mut session).await,
        Command::Whoami => whoami(&mut session).await,
        Command::Cluster(verb) => verb.run(&mut session).await,
        Command::Cert(verb) => verb.run(&mut session).await,
        Command::Admin(verb) => verb.run(&mut session).await,
        Command::SecondFactor(verb) => verb.run(&mut session).await,
        Command::Db(verb) => verb.run(&mut session).await,
        Command::Doc(verb) => verb.run(&mut session).await,
        Command::Shell(shell) => shell.run(&mut session).await,
        Command::Index(verb) => verb.run(&mut session).await,
        Command::Value(verb) => verb.run(&mut session).await,
        Command::Counter(verb) => verb.run(&mut session).await,
        Command::Subscription(verb) => verb.run(&mut session).await,
        Command::Attachment(verb) => verb.run(&mut session).await,
        Command::Revisions(verb) => verb.run(&mut session).await,
        Command::Expiration(verb) => verb.run(&mut session).await,
        Command::Conflict(verb) => verb.run(&mut session).await,
        Command::Connstr(verb) => verb.run(&mut session).await,
        Command::ClientConfig(verb) => verb.run(&mut session).await,
        Command::Operation(verb) => verb.run(&mut session).await,
        Command::Audit(verb) => verb.run(&mut session).await,
        Command::Metrics(metrics) => metrics.run(&mut session).await,
        Command::Snmp(verb) => verb.run(&mut session).await,
        Command::Logs(verb) => verb.run(&mut session).await,
        Command::Traffic(verb) => verb.run(&mut session).await,
        Command::Debug(verb) => verb.run(&mut session).await,
        Command::Console(verb) => verb.run(&mut session).await,
        Command::Keys(verb) => verb.run(&mut session).await,
        Command::RecoveryExport(export) => export.run(&mut session).await,
        Command::Backup(verb) => verb.run(&mut session).await,
        Command::Task(verb) => verb.run(&mut session).await,
        Command::Recover(verb) => verb.run(&mut session, node),
        Command::Licence(verb) => verb.run(&mut session).await,
        Command::Bench(bench) => bench.run(&mut session).await,
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "rookery", &mut script);
            session.out.bytes(&script)
        }
    }
}

/// Per-invocation state: global options and output writer.
struct Session {
    global: Global,
    out: Out,
    /// The client of a shell, whose statements share their connections.
    shared_client: Option<Client>,
}

impl Session {
    /// Resolves the context from the command-line options, the environment or the saved default, in that order.
    fn context(&self) -> Result<Context> {
        let context =
            contexts::resolve(self.global.context_file.as_deref(), self.global.context.as_deref())?;
        // `ROOKERY_SESSION` provides the session token for contexts without a folder, and for scripts.
        Ok(match std::env::var("ROOKERY_SESSION") {
            Ok(token) => context.with_session(rookery_client::Session::new(&token, i64::MAX)),
            Err(_) => context,
        })
    }

    fn client(&self) -> Result<Client> {
        match &self.shared_client {
            Some(client) => Ok(client.clone()),
            None => self.client_of(&self.context()?),
        }
    }

    fn client_of(&self, context: &Context) -> Result<Client> {
        let Global { timeout, request_id, .. } = self.global;
        let options = Options { timeout, policy: Policy::default(), request_id };
        let client = Client::with_options(context, options)?;
        Ok(match &self.global.address {
            Some(address) => client.pinned(address),
            None => client,
        })
    }

    /// Asks for confirmation before `action` is applied to `object`, unless `--yes` was given.
    fn confirm(&self, action: Action, object: &str) -> Result<()> {
        if self.global.yes {
            return Ok(());
        }
        let (verb, doing) = action.words();
        if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
            return Err(CommandError::usage(format!(
                "Not {doing} {object}: confirmation requires a terminal. Use --yes to skip the prompt"
            )));
        }
        let confirmed = dialoguer::Confirm::new()
            .with_prompt(format!("{verb} {object}?"))
            .default(false)
            .wait_for_newline(true)
            .interact()
            .map_err(|e| {
                // After Ctrl-C, the prompt leaves the cursor hidden.
                let _ = dialoguer::console::Term::stderr().show_cursor();
                CommandError::unexpected(e.to_string())
            })?;
        if confirmed { Ok(()) } else { Err(CommandError::cancelled()) }
    }
}

/// A destructive action that requires confirmation.
#[derive(Debug, Clone, Copy)]
enum Action {
    Close,
    Delete,
    Disable,
    Recover,
    Register,
    Remove,
    Revert,
}

impl Action {
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Close => ("Close", "closing"),
            Self::Delete => ("Delete", "deleting"),
            Self::Disable => ("Disable", "disabling"),
            Self::Recover => ("Recover", "recovering"),
            Self::Register => ("Register", "registering"),
            Self::Remove => ("Remove", "removing"),
            Self::Revert => ("Revert", "reverting"),
        }
    }
}

async fn whoami(session: &mut Session) -> Result<()> {
    let me = session.client()?.whoami().await?;
    session.out.one("name", &whoami_row(me))
}

fn whoami_row(me: security::WhoAmIResponse) -> Row {
    Row::new()
        .with("registered", me.registered)
        .with("name", me.name)
        .with("clearance", clearance_name(me.clearance))
        .with("databases", grants(&me.grants))
        .with("state", me.state)
        .with("valid_from", output::time(me.not_before_unix_ms))
        .with("expires", output::time(me.not_after_unix_ms))
        .with("days_left", if me.not_after_unix_ms == 0 { None } else { Some(me.days_left) })
        .with("well_known", me.well_known)
        .with("thumbprint", me.thumbprint)
        .with("node", me.node)
        .with("cluster_id", me.cluster_id)
        .with("registry_revision", me.registry_revision)
}

/// A clearance level. There is no default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum ClearanceArg {
    /// Can access only the databases granted with --db
    User,
    /// Can manage databases, as well as User and Operator certificates
    Operator,
    /// Full access
    ClusterAdmin,
    /// Full access, intended for node certificates
    ClusterNode,
}

impl From<ClearanceArg> for i32 {
    fn from(clearance: ClearanceArg) -> Self {
        (match clearance {
            ClearanceArg::User => security::Clearance::User,
            ClearanceArg::Operator => security::Clearance::Operator,
            ClearanceArg::ClusterAdmin => security::Clearance::ClusterAdmin,
            ClearanceArg::ClusterNode => security::Clearance::ClusterNode,
        }) as Self
    }
}

/// Returns the clearance in the format that `--clearance` accepts.
fn clearance_name(number: i32) -> &'static str {
    match security::Clearance::try_from(number) {
        Ok(security::Clearance::User) => "user",
        Ok(security::Clearance::Operator) => "operator",
        Ok(security::Clearance::ClusterAdmin) => "cluster-admin",
        Ok(security::Clearance::ClusterNode) => "cluster-node",
        Ok(security::Clearance::Unspecified) | Err(_) => "",
    }
}

/// Returns grants such as `{"sales": "rw"}`, with access levels in the format that `--db` accepts.
fn grants(grants: &[security::Grant]) -> serde_json::Value {
    grants
        .iter()
        .map(|grant| {
            let access = match security::Access::try_from(grant.access) {
                Ok(security::Access::Read) => "r",
                Ok(security::Access::ReadWrite) => "rw",
                Ok(security::Access::Admin) => "admin",
                Ok(security::Access::Unspecified) | Err(_) => "",
            };
            (grant.database.clone(), serde_json::Value::from(access))
        })
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// Parses a grant such as `sales:rw`.
fn grant(text: &str) -> std::result::Result<security::Grant, String> {
    let (database, access) =
        text.rsplit_once(':').ok_or("expected DATABASE:ACCESS, such as sales:rw")?;
    let access = match access {
        "r" => security::Access::Read,
        "rw" => security::Access::ReadWrite,
        "admin" => security::Access::Admin,
        other => return Err(format!("unknown access level {other:?}: use r, rw or admin")),
    };
    rookery_base::names::DatabaseName::parse(database).map_err(|e| e.to_string())?;
    Ok(security::Grant { database: database.to_owned(), access: access.into() })
}

/// Parses a duration such as `250ms`, `30s`, `5m`, `12h` or `7d`. A number without a unit means seconds.
fn duration(text: &str) -> std::result::Result<Duration, String> {
    const BAD: &str = "expected a number and a unit, such as 500ms, 30s, 5m, 12h or 7d";
    const LONGEST: Duration = Duration::from_secs(100 * 365 * 86_400);
    let has_unit = !text.bytes().all(|byte| byte.is_ascii_digit());
    let unit = if has_unit { "" } else { "s" };
    rookery_base::duration::parse(&format!("{text}{unit}"))
        .filter(|duration| *duration <= LONGEST)
        .ok_or_else(|| BAD.to_owned())
}

/// Parses a duration in whole seconds. Rounding down could yield 0, which means "no limit" in some settings.
fn seconds(text: &str) -> std::result::Result<u64, String> {
    let duration = duration(text)?;
    if duration.subsec_nanos() != 0 {
        return Err("expected whole seconds, such as 30s, 5m, 12h or 7d".to_owned());
    }
    Ok(duration.as_secs())
}

#[cfg(test)]
mod tests;
