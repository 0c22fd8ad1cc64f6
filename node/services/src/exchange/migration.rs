//! Copies databases from another cluster or from a RavenDB server. The node that received the call reads an export of
//! each database, and stores it like a restore.

pub(super) mod certificates;
mod losses;
mod ravendb;

use std::{collections::BTreeSet, sync::Arc};

use rookery_authz::ServerOperation;
use rookery_base::{
    cpu,
    destination::Endpoint,
    names::{DatabaseId, DatabaseName, Thumbprint},
};
use rookery_cluster::limits::RESTORES_ACTIVE_MAX;
use rookery_edge::{convert, decision::Call};
use rookery_exchange::{ItemBuilder, Options, Step};
use rookery_outbound::{Cluster, Error};
use rookery_proto::{
    Reason,
    backup::v1::{BackupOrigin, Restore},
    database::v1::{DatabaseState, GetDatabaseRequest, ListDatabasesRequest},
    exchange::v1::{
        ClusterSource, ExportDatabaseRequest, ExportDatabaseResponse, ExportFormat,
        MigrateDatabasesRequest, migrate_databases_request::Source,
    },
    log::v1::{BackupItem, CreateDatabase, Refusal, RestoreRecord, backup_item::Item},
    refusal::{refusal, refusal_at},
    task::v1::ClusterTarget,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use tokio::sync::mpsc;
use tonic::Status;
use zeroize::Zeroizing;

use self::{losses::Losses, ravendb::RavenDb};
use super::import::spawn_parser;
use crate::{
    Services,
    backup::{RestoreRun, find_restore, shown_restore},
    limits,
    outbound::{open_cluster_with_login, refusal_of},
    request_id,
};

const KIND: ServerOperation = ServerOperation::MigrateDatabases;

/// A client for the server that has the databases.
enum Remote {
    Cluster(Box<Cluster>),
    RavenDb(Box<RavenDb>),
}

impl Remote {
    /// Returns another client with the same login.
    fn fork(&self) -> Self {
        match self {
            Self::Cluster(cluster) => Self::Cluster(Box::new(cluster.fork())),
            Self::RavenDb(server) => Self::RavenDb(server.clone()),
        }
    }
}

/// Starts the migrations that no earlier attempt of the call has started.
pub(super) async fn start(
    services: &Arc<Services>,
    mut call: Call<MigrateDatabasesRequest>,
) -> Result<Vec<Restore>, Status> {
    let source = call.message.source.take();
    let source = source.ok_or_else(|| convert::invalid("source", "is missing"))?;
    cpu::heavy_step().await;
    let (server, login, mut remote) = match source {
        Source::Cluster(source) => {
            let (address, login, cluster) = open(services, source)?;
            (address, Some(login), Remote::Cluster(Box::new(cluster)))
        }
        Source::Ravendb(source) => {
            let server = RavenDb::open(services, source).await?;
            (server.address.clone(), server.login, Remote::RavenDb(Box::new(server)))
        }
    };
    let (request, context) = (&call.message, &call.context);
    let id = request_id(&request.request_id)?;
    check_names(request)?;
    services.audited_as(context, Some(id), KIND, &server, &describe_login(login)).await?;
    let names = match &mut remote {
        Remote::Cluster(cluster) => select(cluster, &request.databases).await,
        Remote::RavenDb(server) => server.select(&request.databases).await,
    };
    let names = names.map_err(convert::refusal)?;

    // All names are checked before the first database is created.
    let (mut migrations, mut pending) = (Vec::new(), Vec::new());
    for database_name in names {
        let name = Some(&request.new_name).filter(|it| !it.is_empty()).unwrap_or(&database_name);
        let name = DatabaseName::parse(name).map_err(|why| convert::invalid("databases", why))?;
        let id = id.derive(name.as_str().as_bytes());
        if let Some(earlier) = find_restore(&context.registry, id) {
            migrations.push(shown_restore(&earlier));
        } else if context.registry.database(&name).is_some() {
            let why = format!("database {name} already exists, and a migration never replaces one");
            return Err(convert::refusal(refusal_at(Reason::AlreadyExists, "databases", why)));
        } else {
            pending.push((id, name, database_name));
        }
    }
    for (id, name, database_name) in pending {
        let create = Some(CreateDatabase {
            name: name.as_str().to_owned(),
            nodes: request.nodes.clone(),
            replicas: request.replicas,
            size_bytes_max: request.size_bytes_max.unwrap_or(limits::DATABASE_BYTES_DEFAULT),
        });
        let origin = BackupOrigin { server: server.clone(), database_name, ..Default::default() };
        let permit = call.also(&services.edge, KIND).await?;
        let (run, record) =
            RestoreRun::begin(services, permit, context, id, create, origin, 0).await?;
        migrations.push(shown_restore(&record));
        let source = remote.fork();
        tokio::spawn(cpu::inherit(async move {
            run.complete(copy(&run, &record, source), None).await;
        }));
    }
    Ok(migrations)
}

fn describe_login(login: Option<Thumbprint>) -> String {
    match login {
        Some(login) => format!("logs in with the certificate {login}"),
        None => "connects without TLS".to_owned(),
    }
}

/// Returns the address of the source, the thumbprint of the login, and a client that has not connected yet.
fn open(
    services: &Services,
    source: ClusterSource,
) -> Result<(String, Thumbprint, Cluster), Status> {
    let key = Zeroizing::new(source.key);
    let endpoint = source.address.parse::<Endpoint>();
    let address = endpoint.map_err(|why| convert::invalid("cluster.address", why))?.to_string();
    let certificate = CertificateDer::from_pem_slice(&source.certificate)
        .map_err(|_| convert::invalid("cluster.certificate", "must be a certificate in PEM"))?;
    let target = ClusterTarget {
        addresses: vec![address.clone()],
        tls: source.tls,
        certificate: certificate.to_vec(),
        ..ClusterTarget::default()
    };
    let why = "needs a CA or a pin for TLS, and the private key of the certificate in PEM";
    let cluster = open_cluster_with_login(services, &target, &key);
    let cluster = cluster.map_err(|_| convert::invalid("cluster", why))?;
    Ok((address, Thumbprint::of(&certificate), cluster))
}

fn check_names(request: &MigrateDatabasesRequest) -> Result<(), Status> {
    if request.databases.len() > RESTORES_ACTIVE_MAX {
        return Err(convert::refusal(too_many()));
    }
    let mut seen = BTreeSet::new();
    for name in &request.databases {
        DatabaseName::parse(name).map_err(|why| convert::invalid("databases", why))?;
        if !seen.insert(name.to_ascii_lowercase()) {
            return Err(convert::invalid("databases", format!("{name} is named twice")));
        }
    }
    if !request.new_name.is_empty() {
        DatabaseName::parse(&request.new_name).map_err(|why| convert::invalid("new_name", why))?;
        if request.databases.len() != 1 {
            return Err(convert::invalid("new_name", "needs exactly one database"));
        }
    }
    Ok(())
}

/// `ListDatabasesResponse` without its nested lists, whose size the client does not limit.
#[derive(Clone, PartialEq, prost::Message)]
struct DatabasePage {
    #[prost(message, repeated, tag = "1")]
    databases: Vec<ListedDatabase>,
    #[prost(string, tag = "2")]
    next_page_token: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ListedDatabase {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "2")]
    state: i32,
}

/// Checks that the source has the chosen databases. Without a choice, returns all that are enabled there.
async fn select(cluster: &mut Cluster, chosen: &[String]) -> Result<Vec<String>, Refusal> {
    const GET: &str = "rookery.database.v1.DatabaseService/GetDatabase";
    const LIST: &str = "rookery.database.v1.DatabaseService/ListDatabases";
    for name in chosen {
        let request = GetDatabaseRequest { name: name.clone() };
        match cluster.call::<()>(GET, &request, limits::MIGRATION_PATIENCE).await {
            Ok(Err(cause)) if cause.reason == Reason::NotFound => {
                let why = format!("the source has no database {name}");
                return Err(refusal_at(Reason::NotFound, "databases", why));
            }
            result => flatten(result)?,
        }
    }
    if !chosen.is_empty() {
        return Ok(chosen.to_vec());
    }
    let request = ListDatabasesRequest { page_size: 1_000, page_token: String::new() };
    let page: DatabasePage =
        flatten(cluster.call(LIST, &request, limits::MIGRATION_PATIENCE).await)?;
    let enabled = page.databases.into_iter().filter(|it| it.state == DatabaseState::Enabled as i32);
    let names = Vec::from_iter(enabled.map(|it| it.name));
    if names.len() > RESTORES_ACTIVE_MAX || !page.next_page_token.is_empty() {
        return Err(too_many());
    }
    if names.is_empty() {
        let why = "the source has no enabled database that the certificate may read";
        return Err(refusal_at(Reason::NotFound, "databases", why));
    }
    Ok(names)
}

/// Fills the new database.
async fn copy(run: &RestoreRun, record: &RestoreRecord, source: Remote) -> Result<(), Refusal> {
    let _slot = run.wait_for_slot().await?;
    let name = record.origin.clone().unwrap_or_default().database_name;
    let (sender, chunks) = mpsc::channel(1);
    let started_unix_ms = record.operation.as_ref().map_or(0, |it| it.started_unix_ms);
    let builder = ItemBuilder::new(run.supervision.author, started_unix_ms);
    let (options, builder) = match &source {
        Remote::Cluster(_) => (Options::default(), builder),
        Remote::RavenDb(server) => (server.options(), builder.with_shared_content()),
    };
    let (steps, parser) =
        spawn_parser(chunks, options, Default::default(), ItemBuilder::content_id);
    let reader = async move {
        run.supervision.authorize().await?;
        match source {
            Remote::Cluster(cluster) => download(run, *cluster, name, sender).await,
            Remote::RavenDb(server) => server.download(run, name, sender).await,
        }
    };
    let writer = async {
        let mut losses = Losses::new(started_unix_ms);
        write(run, record, builder, steps, &mut losses).await?;
        let failed =
            |_| refusal(Reason::Internal, "the parser failed unexpectedly; see the node's log");
        match parser.await.map_err(failed)? {
            Ok(report) => losses.show(report, &mut run.progress.lock()),
            // The advice of these errors is for files.
            Err(error) if error.is_incomplete() => return Err(unusable("it is incomplete")),
            Err(error) => return Err(unusable(error)),
        }
        Ok(())
    };
    // If the download breaks, the parser sees the end of the file. The writer is dropped before it can act on that.
    let both = async { tokio::try_join!(reader, writer).map(drop) };
    tokio::select! {
        result = Box::pin(both) => result,
        cause = run.supervision.denied() => Err(cause),
    }
}

/// Passes the export of a database to the parser.
async fn download(
    run: &RestoreRun,
    mut source: Cluster,
    database: String,
    chunks: mpsc::Sender<Vec<u8>>,
) -> Result<(), Refusal> {
    const EXPORT: &str = "rookery.exchange.v1.ExchangeService/ExportDatabase";
    let request = ExportDatabaseRequest {
        database,
        format: ExportFormat::Rookery.into(),
        ..Default::default()
    };
    let mut export =
        flatten(source.open_stream(EXPORT, &request, limits::MIGRATION_PATIENCE).await)?;
    loop {
        let response: ExportDatabaseResponse = flatten(export.receive().await)?;
        run.progress.lock().examined += response.data.len() as u64;
        // If the parser has stopped, the writer reports why.
        if chunks.send(response.data).await.is_err() || response.summary.is_some() {
            return Ok(());
        }
    }
}

async fn write(
    run: &RestoreRun,
    record: &RestoreRecord,
    mut builder: ItemBuilder,
    mut steps: mpsc::Receiver<Step>,
    losses: &mut Losses,
) -> Result<(), Refusal> {
    let database = DatabaseId(record.database_id);
    while let Some(step) = steps.recv().await {
        for items in builder.push(step).map_err(unusable)? {
            let (documents, kind) = (count_documents(&items), losses::kind_of(&items));
            cpu::heavy_step().await;
            losses.find_expired(&items);
            let stored = run.store(database, items).await?;
            losses.count(kind, stored.skipped);
            *run.progress.lock().counts.entry("documents read".to_owned()).or_default() +=
                documents;
        }
    }
    // Unique indexes must be ready before the first client writes.
    while run.store(database, Vec::new()).await?.has_index_work {}
    Ok(())
}

fn count_documents(items: &[BackupItem]) -> u64 {
    items.iter().filter(|it| matches!(it.item, Some(Item::Document(_)))).count() as u64
}

/// Converts the errors of the source, so that its reasons cannot be mistaken for problems of this cluster.
fn flatten<T>(result: Result<Result<T, Refusal>, Error>) -> Result<T, Refusal> {
    match result {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(Refusal { reason, message, .. })) => {
            let message: String = message.chars().take(limits::AUDIT_TEXT_CHARS_MAX).collect();
            let why = format!("the source responded with {reason}: {message}");
            Err(refusal(Reason::DestinationRejected, why))
        }
        Err(Error::Refused) => Err(refusal(
            Reason::DestinationRefused,
            "the source refused the certificate; use one that has Operator clearance there, and no second factor",
        )),
        Err(Error::Unreachable) => Err(refusal(
            Reason::DestinationUnreachable,
            "the source cannot be reached, its certificate is not accepted, or it has stopped sending; check the \
             address, the TLS settings and the source",
        )),
        Err(error) => Err(refusal_of(error)),
    }
}

fn unusable(why: impl std::fmt::Display) -> Refusal {
    refusal(Reason::InvalidArgument, format!("the export of the source cannot be used: {why}"))
}

fn too_many() -> Refusal {
    let why = format!(
        "one call migrates at most {RESTORES_ACTIVE_MAX} databases; name them in several calls"
    );
    refusal_at(Reason::LimitExceeded, "databases", why)
}
