//! `rookery connstr`: the connection strings of a database.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use rookery_base::names::Thumbprint;
use rookery_client::proto::task::v1::{
    self as proto, Purpose, connection_target::Kind, tls_settings::Trust,
};
use rookery_pki::certificates::certificate_pem;

use super::{
    Action, Column, CommandError, Result, Row, Session,
    cert::read_bounded,
    output::{column, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Create a connection string, or replace one; without --secret-file, it keeps its secret
    Put(Box<Put>),
    /// List the connection strings of a database
    List {
        /// Database name
        database: String,
        /// List only those whose secret a removed node may know
        #[arg(long)]
        exposed: bool,
    },
    /// Delete a connection string and its secret
    Delete {
        /// Database name
        database: String,
        /// Name of the connection string
        name: String,
    },
    /// Log in with a connection string, from the connected node
    Test {
        /// Database name
        database: String,
        /// Name of the connection string
        name: String,
        /// Also check that the connection string allows this purpose
        #[arg(long, value_enum)]
        purpose: Option<PurposeArg>,
    },
}

/// Arguments for `rookery connstr put`.
#[derive(Debug, Args)]
pub(super) struct Put {
    /// Database name
    database: String,
    /// Name of the connection string
    name: String,
    #[command(flatten)]
    server: Server,
    /// File for the certificate that the other cluster must register
    #[arg(long, value_name = "FILE", conflicts_with_all = ["s3", "postgres", "mysql"])]
    out: Option<PathBuf>,
    /// What the connection string may be used for
    #[arg(long, value_enum, value_delimiter = ',', required = true)]
    purpose: Vec<PurposeArg>,
    #[command(flatten)]
    login: S3Login,
    /// Replace the connection string, which must have this revision
    #[arg(long)]
    revision: Option<u64>,
}

/// The target of a connection string.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Server {
    /// S3 server, bucket and optional folder
    #[arg(long, value_name = "HOST:PORT/BUCKET[/PREFIX]")]
    s3: Option<String>,
    /// Nodes and database of another Rookery cluster; each put generates a new key pair
    #[arg(long, value_name = "HOST:PORT[,HOST:PORT]/DATABASE", requires = "out")]
    #[arg(conflicts_with_all = ["region", "user", "secret_file"])]
    cluster: Option<String>,
    /// PostgreSQL server and database
    #[arg(long, value_name = "HOST:PORT/DATABASE", conflicts_with = "region")]
    postgres: Option<String>,
    /// MariaDB or MySQL server and database
    #[arg(long, value_name = "HOST:PORT/DATABASE", conflicts_with = "region")]
    mysql: Option<String>,
}

/// How to reach a server.
#[derive(Debug, Args)]
pub(crate) struct S3Login {
    /// Region of the bucket [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// User name; for S3, the access key ID
    #[arg(long)]
    user: Option<String>,
    /// File containing the password or secret access key (`-` for stdin)
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Verify the server with the CAs in this file
    #[arg(long, value_name = "FILE", group = "trust")]
    ca: Option<PathBuf>,
    /// Accept only the server certificate with this thumbprint
    #[arg(long, value_name = "THUMBPRINT", group = "trust")]
    pin: Option<String>,
    /// Verify the server with the public CAs
    #[arg(long, group = "trust")]
    public_roots: bool,
    /// Connect without TLS; the outbound rule must allow it
    #[arg(long, group = "trust")]
    plaintext: bool,
}

/// What a connection string may be used for
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum PurposeArg {
    /// Write backups
    Backup,
    /// Read files for imports
    Import,
    /// Replicate to another cluster
    Replication,
    /// Write the results of an ETL task
    Etl,
    /// Read a SQL database for `db import-sql`
    SqlMigration,
}

impl From<PurposeArg> for i32 {
    fn from(purpose: PurposeArg) -> Self {
        Self::from(match purpose {
            PurposeArg::Backup => Purpose::Backup,
            PurposeArg::Import => Purpose::Import,
            PurposeArg::Replication => Purpose::Replication,
            PurposeArg::Etl => Purpose::Etl,
            PurposeArg::SqlMigration => Purpose::SqlMigration,
        })
    }
}

const COLUMNS: &[Column] = &[
    column("name"),
    column("target"),
    column("purposes"),
    column("secret_set"),
    column("exposed"),
    column("used_by"),
    column("revision"),
    wide("kind"),
    wide("region"),
    wide("user"),
    wide("tls"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        match self {
            Self::Put(put) => {
                let request = put.request()?;
                let stored = client.put_connection_string(request).await?;
                let mut row = Row::new().with("name", &*put.name).with("revision", stored.revision);
                if let Some(path) = &put.out {
                    std::fs::write(path, certificate_pem(&stored.certificate))
                        .map_err(|error| CommandError::file(path, &error))?;
                    row = row
                        .with("thumbprint", Thumbprint::of(&stored.certificate).to_string())
                        .with_whole_thumbprint();
                }
                session.out.one("name", &row)
            }
            Self::List { database, exposed } => {
                let request =
                    proto::ListConnectionStringsRequest { database, exposed_only: exposed };
                let listed = client.list_connection_strings(request).await?.connection_strings;
                let rows: Vec<Row> = listed.into_iter().map(list_row).collect();
                session.out.list(COLUMNS, "name", &rows)
            }
            Self::Delete { database, name } => {
                session
                    .confirm(Action::Delete, &format!("connection string {name} of {database}"))?;
                let row = Row::new().with("name", name.clone()).with("deleted", true);
                let request_id = String::new();
                let request = proto::DeleteConnectionStringRequest { database, name, request_id };
                client.delete_connection_string(request).await?;
                session.out.one("name", &row)
            }
            Self::Test { database, name, purpose } => {
                let row = Row::new().with("name", name.clone()).with("connected", true);
                let purpose = purpose.map_or(0, i32::from);
                let request = proto::TestConnectionRequest { database, name, purpose };
                let node = client.test_connection(request).await?.node;
                session.out.one("name", &row.with("node", node))
            }
        }
    }
}

impl Put {
    fn request(&self) -> Result<proto::PutConnectionStringRequest> {
        let Server { s3, cluster, postgres, mysql } = &self.server;
        let kind = match (cluster, postgres, mysql) {
            (Some(location), _, _) => Kind::Cluster(self.cluster_target(location)?),
            (_, Some(it), _) => Kind::Sql(self.login.sql_target(proto::SqlEngine::Postgres, it)?),
            (_, _, Some(it)) => Kind::Sql(self.login.sql_target(proto::SqlEngine::Mysql, it)?),
            (None, None, None) => Kind::S3(self.login.target(s3.as_deref().unwrap_or_default())?),
        };
        Ok(proto::PutConnectionStringRequest {
            database: self.database.clone(),
            name: self.name.clone(),
            purposes: self.purpose.iter().copied().map(i32::from).collect(),
            target: Some(proto::ConnectionTarget { kind: Some(kind) }),
            secret: self.login.secret()?,
            expected_revision: self.revision.unwrap_or_default(),
            request_id: String::new(),
        })
    }

    fn cluster_target(&self, location: &str) -> Result<proto::ClusterTarget> {
        let parts = location.split_once('/').filter(|_| !location.contains("://"));
        let (addresses, database) =
            parts.ok_or_else(|| CommandError::usage("--cluster must be HOST:PORT/DATABASE"))?;
        let missing = || CommandError::usage("--cluster needs --ca, --pin or --public-roots");
        Ok(proto::ClusterTarget {
            addresses: addresses.split(',').map(str::to_owned).collect(),
            database: database.to_owned(),
            tls: Some(proto::TlsSettings { trust: Some(self.login.trust()?.ok_or_else(missing)?) }),
            certificate: Vec::new(),
        })
    }
}

impl S3Login {
    /// Returns the target for a `location` of the form `HOST:PORT/BUCKET[/PREFIX]`.
    pub(crate) fn target(&self, location: &str) -> Result<proto::S3Target> {
        let (address, path) =
            location.split_once('/').filter(|_| !location.contains("://")).ok_or_else(|| {
                CommandError::usage(
                    "an S3 location must be HOST:PORT/BUCKET or HOST:PORT/BUCKET/PREFIX",
                )
            })?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let missing = |options| CommandError::usage(format!("an S3 location needs {options}"));
        let trust =
            self.trust()?.ok_or_else(|| missing("--ca, --pin, --public-roots or --plaintext"))?;
        Ok(proto::S3Target {
            address: address.to_owned(),
            region: self.region.clone().unwrap_or_default(),
            bucket: bucket.to_owned(),
            prefix: prefix.trim_end_matches('/').to_owned(),
            access_key_id: self.user.clone().ok_or_else(|| missing("--user"))?,
            tls: Some(proto::TlsSettings { trust: Some(trust) }),
        })
    }

    /// Returns the target for a `location` of the form `HOST:PORT/DATABASE`.
    fn sql_target(&self, engine: proto::SqlEngine, location: &str) -> Result<proto::SqlTarget> {
        let parts = location.split_once('/').filter(|_| !location.contains("://"));
        let (address, database) =
            parts.ok_or_else(|| CommandError::usage("a SQL server must be HOST:PORT/DATABASE"))?;
        let missing = |options| CommandError::usage(format!("a SQL server needs {options}"));
        let trust =
            self.trust()?.ok_or_else(|| missing("--ca, --pin, --public-roots or --plaintext"))?;
        Ok(proto::SqlTarget {
            engine: engine.into(),
            address: address.to_owned(),
            database: database.to_owned(),
            user: self.user.clone().ok_or_else(|| missing("--user"))?,
            tls: Some(proto::TlsSettings { trust: Some(trust) }),
        })
    }

    /// Returns how the server is verified, if an option says so.
    fn trust(&self) -> Result<Option<Trust>> {
        Ok(match (&self.ca, &self.pin) {
            (Some(file), _) => Some(Trust::Ca(read_bounded(file)?.to_vec())),
            (None, Some(pin)) => Some(Trust::Pin(pin.clone())),
            (None, None) if self.public_roots => Some(Trust::PublicRoots(true)),
            (None, None) => self.plaintext.then_some(Trust::Plaintext(true)),
        })
    }

    /// Returns the secret access key. It is empty if no file was given.
    pub(crate) fn secret(&self) -> Result<String> {
        Ok(self.secret_file.as_deref().map(read_secret).transpose()?.unwrap_or_default())
    }
}

/// Refuses an empty file, because an empty secret would keep the stored one.
fn read_secret(path: &Path) -> Result<String> {
    let bytes = read_bounded(path)?;
    match std::str::from_utf8(&bytes).map(|text| text.trim_end_matches(['\r', '\n'])) {
        Ok("") | Err(_) => Err(CommandError::usage("the secret file is empty or not valid UTF-8")),
        Ok(secret) => Ok(secret.to_owned()),
    }
}

fn list_row(string: proto::ConnectionString) -> Row {
    let purpose_name = |purpose: Purpose| {
        purpose.as_str_name().trim_start_matches("PURPOSE_").to_lowercase().replace('_', "-")
    };
    let purposes: Vec<String> = string.purposes().map(purpose_name).collect();
    let row = Row::new()
        .with("name", string.name)
        .with("purposes", purposes)
        .with("secret_set", string.secret_set)
        .with("exposed", string.exposed)
        .with("used_by", string.used_by)
        .with("revision", string.revision);
    match string.target.and_then(|target| target.kind) {
        Some(Kind::S3(s3)) => row
            .with("kind", "s3")
            .with(
                "target",
                format!("{}/{}/{}", s3.address, s3.bucket, s3.prefix).trim_end_matches('/'),
            )
            .with("region", s3.region)
            .with("user", s3.access_key_id)
            .with("tls", tls_name(s3.tls)),
        Some(Kind::Cluster(cluster)) => row
            .with("kind", "cluster")
            .with("target", format!("{}/{}", cluster.addresses.join(","), cluster.database))
            .with("user", Thumbprint::of(&cluster.certificate).to_string())
            .with("tls", tls_name(cluster.tls)),
        Some(Kind::Sql(sql)) => {
            let is_postgres = sql.engine() == proto::SqlEngine::Postgres;
            row.with("kind", if is_postgres { "postgres" } else { "mysql" })
                .with("target", format!("{}/{}", sql.address, sql.database))
                .with("user", sql.user)
                .with("tls", tls_name(sql.tls))
        }
        None => row,
    }
}

fn tls_name(settings: Option<proto::TlsSettings>) -> String {
    match settings.and_then(|tls| tls.trust) {
        Some(Trust::Ca(_)) => "ca".to_owned(),
        Some(Trust::Pin(pin)) => format!("pin {pin}"),
        Some(Trust::PublicRoots(_)) => "public-roots".to_owned(),
        Some(Trust::Plaintext(_)) => "plaintext".to_owned(),
        None => String::new(),
    }
}
