//! `rookery db migrate`.

use std::path::{Path, PathBuf};

use clap::Args;
use rookery_client::{
    Client, Context,
    proto::{
        backup::v1::Restore,
        exchange::v1::{
            ClusterSource, MigrateDatabasesRequest, RavenDbSource,
            migrate_databases_request::Source,
        },
        task::v1::{TlsSettings, tls_settings::Trust},
    },
};
use rookery_pki::certificates::{certificate_pem, pem};

use crate::{
    Column, CommandError, Result, Row, Session,
    backup::wait_for_restore,
    cert::read_bounded,
    message,
    operation::{self, Follow},
    output::{column, printable, wide},
    ravendb::{self, RavenDbLogin},
};

const COLUMNS: &[Column] = &[
    column("id"),
    column("database"),
    column("state"),
    column("documents"),
    column("skipped"),
    column("reason"),
    wide("runner"),
    wide("message"),
];

/// Arguments for `rookery db migrate`.
#[derive(Debug, Args)]
pub(crate) struct Migrate {
    /// Names of the databases at the source [default: all that are enabled]
    databases: Vec<String>,
    /// Package of a certificate with Operator clearance in the other cluster; its key is sent to this cluster
    #[arg(long, value_name = "PACKAGE", required_unless_present = "ravendb")]
    #[arg(conflicts_with_all = ["source_cert", "source_plaintext", "skip_invalid", "keep_metadata", "certificates"])]
    from: Option<PathBuf>,
    /// Node of the other cluster [default: the first address in the package]
    #[arg(long, value_name = "HOST:PORT")]
    source_address: Option<String>,
    /// Node of a RavenDB cluster, instead of another Rookery cluster
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["from", "source_address"])]
    ravendb: Option<String>,
    #[command(flatten)]
    login: RavenDbLogin,
    /// Leave out invalid documents from RavenDB instead of failing
    #[arg(long)]
    skip_invalid: bool,
    /// Keep the `@metadata` member in documents from RavenDB
    #[arg(long)]
    keep_metadata: bool,
    /// Afterwards, show the client certificates of RavenDB with their permissions, and offer to register them
    #[arg(long, conflicts_with = "no_wait")]
    certificates: bool,
    /// Name of the new database, if you name exactly one
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Nodes that hold the new databases
    #[arg(long, value_delimiter = ',', conflicts_with = "replicas")]
    nodes: Vec<String>,
    /// Number of nodes that hold each of them
    #[arg(long)]
    replicas: Option<u32>,
    /// Size limit of each, such as 500MiB or 20GiB, or "none" [default: 10GiB]
    #[arg(long, value_parser = super::size, value_name = "SIZE")]
    size_max: Option<u64>,
    #[command(flatten)]
    follow: Follow,
}

impl Migrate {
    pub(super) async fn run(self, session: &mut Session, client: &Client) -> Result<()> {
        let server =
            self.ravendb.as_deref().map(|address| self.login.source(address)).transpose()?;
        let (skip_invalid, keep_metadata) = (self.skip_invalid, self.keep_metadata);
        let source = match (server.clone(), &self.from) {
            (Some(server), _) => {
                Source::Ravendb(RavenDbSource { skip_invalid, keep_metadata, ..server })
            }
            (None, Some(package)) => Source::Cluster(self.cluster(package)?),
            (None, None) => return Err(CommandError::usage("use --from or --ravendb")),
        };
        let request = MigrateDatabasesRequest {
            source: Some(source),
            databases: self.databases,
            new_name: self.new_name.unwrap_or_default(),
            nodes: self.nodes,
            replicas: self.replicas.unwrap_or_default(),
            size_bytes_max: self.size_max,
            request_id: String::new(),
        };
        let started = client.migrate_databases(request).await?.migrations;
        if self.follow.no_wait {
            return session.out.list(COLUMNS, "id", &Vec::from_iter(started.iter().map(row)));
        }
        let mut ended = Vec::new();
        for migration in started {
            let waited = wait_for_restore(session, client, migration).await;
            let hint = "To see whether it continues: rookery backup restores";
            ended.push(waited.map_err(|error| error.hint(hint))?);
        }
        session.out.list(COLUMNS, "id", &Vec::from_iter(ended.iter().map(row)))?;
        let mut errors = Vec::new();
        for operation in ended.iter().filter_map(|it| it.operation.as_ref()) {
            for failure in &operation.failures {
                message(&printable(&format!("{}: {}", operation.database, failure.message)));
            }
            errors.extend(operation::outcome(operation).err());
        }
        if let Some(error) = CommandError::combine(errors) {
            return Err(error);
        }
        let Some(server) = server.filter(|_| self.certificates) else { return Ok(()) };
        let hint = "The databases are migrated. For the certificates alone: rookery cert migrate";
        let entries = ravendb::preview(client, server).await.map_err(|error| error.hint(hint))?;
        ravendb::register(session, client, &entries).await.map_err(|error| error.hint(hint))
    }

    fn cluster(&self, package: &Path) -> Result<ClusterSource> {
        // Exit code 3 would suggest that this cluster has refused the caller.
        let unusable = |error: rookery_client::context::Error| {
            CommandError::usage(format!("{}: {error}", package.display()))
        };
        let context = Context::from_package(&read_bounded(package)?).map_err(unusable)?;
        let key = context.key().map_err(unusable)?;
        let certificate = context.certificate().first().map(|it| certificate_pem(it));
        let ca: String = context.ca().iter().map(|it| certificate_pem(it)).collect();
        let address = self.source_address.as_ref().or(context.addresses.first());
        Ok(ClusterSource {
            address: address.cloned().unwrap_or_default(),
            tls: Some(TlsSettings { trust: Some(Trust::Ca(ca.into_bytes())) }),
            certificate: certificate.unwrap_or_default().into_bytes(),
            key: pem("PRIVATE KEY", key.secret_der()).expose().as_bytes().to_vec(),
        })
    }
}

fn row(migration: &Restore) -> Row {
    let operation = migration.operation.clone().unwrap_or_default();
    let skipped = operation.counts.iter().filter_map(|(name, count)| {
        Some((name.strip_prefix("skipped ")?.to_owned(), serde_json::Value::from(*count)))
    });
    let skipped: serde_json::Map<_, _> = skipped.collect();
    operation::row(&operation)
        .only(&["id", "state", "reason", "message", "runner", "started", "ended"])
        .with("documents", operation.counts.get("documents read").copied().unwrap_or(0))
        .with("skipped", skipped)
        .with("database", operation.database)
}
