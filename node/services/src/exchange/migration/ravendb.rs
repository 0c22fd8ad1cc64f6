//! A RavenDB server as the source of a migration.

use rookery_base::{
    destination::Endpoint,
    names::{DatabaseName, Thumbprint},
};
use rookery_cluster::limits::RESTORES_ACTIVE_MAX;
use rookery_edge::convert;
use rookery_exchange::Options;
use rookery_outbound::{
    Error,
    ravendb::{Database, Server},
};
use rookery_pki::certificates::{self, InputError, ServerIdentity};
use rookery_proto::{
    Reason,
    exchange::v1::RavenDbSource,
    log::v1::Refusal,
    refusal::{refusal, refusal_at},
};
use tokio::sync::mpsc;
use tonic::Status;
use zeroize::Zeroizing;

use super::{too_many, unusable};
use crate::{
    Services,
    backup::RestoreRun,
    limits,
    outbound::{open_ravendb_with_login, refusal_of},
};

/// A RavenDB server with a login.
#[derive(Clone)]
pub(super) struct RavenDb {
    pub server: Server,
    /// HOST:PORT.
    pub address: String,
    /// `None` without TLS.
    pub login: Option<Thumbprint>,
    skip_invalid: bool,
    keep_metadata: bool,
}

impl RavenDb {
    /// Reads the login, without connecting.
    pub(super) async fn open(services: &Services, source: RavenDbSource) -> Result<Self, Status> {
        let RavenDbSource { address, tls, certificate, key, password, skip_invalid, keep_metadata } =
            source;
        let (certificate, key) = (Zeroizing::new(certificate), Zeroizing::new(key));
        let identity = read_login(services, &certificate, &key, Zeroizing::new(password)).await?;
        let endpoint = address.parse::<Endpoint>();
        let endpoint = endpoint.map_err(|why| convert::invalid("ravendb.address", why))?;
        let address = endpoint.to_string();
        let tls = tls.unwrap_or_default();
        let server = open_ravendb_with_login(services, endpoint, &tls, identity.as_ref());
        let server = server.map_err(|why| convert::invalid("ravendb", why))?;
        let login =
            identity.as_ref().and_then(|it| it.chain.first()).map(|der| Thumbprint::of(der));
        Ok(Self { server, address, login, skip_invalid, keep_metadata })
    }

    /// Returns how its exports are read.
    pub(super) fn options(&self) -> Options {
        let (skip_invalid, keep_metadata) = (self.skip_invalid, self.keep_metadata);
        Options { skip_invalid, keep_metadata, ..Options::default() }
    }

    /// Checks that the server has the chosen databases. Without a choice, returns all that are enabled there.
    pub(super) async fn select(&self, chosen: &[String]) -> Result<Vec<String>, Refusal> {
        let databases = self.server.databases().await.map_err(explain)?;
        choose(databases, chosen)
    }

    /// Passes the export of a database to the parser.
    pub(super) async fn download(
        self,
        run: &RestoreRun,
        database: String,
        chunks: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), Refusal> {
        let database = DatabaseName::parse(&database).map_err(unusable)?;
        let mut export = self.server.export(&database).await.map_err(explain)?;
        while let Some(chunk) = export.read().await.map_err(explain)? {
            run.progress.lock().examined += chunk.len() as u64;
            // If the parser has stopped, the writer reports why. Otherwise the export is read until it is confirmed.
            drop(chunks.send(Vec::from(chunk)).await);
        }
        Ok(())
    }
}

async fn read_login(
    services: &Services,
    certificate: &[u8],
    key: &[u8],
    password: Zeroizing<String>,
) -> Result<Option<ServerIdentity>, Status> {
    if certificate.is_empty() && key.is_empty() {
        return Ok(None);
    }
    if password.len() > limits::PKCS12_PASSWORD_BYTES_MAX {
        return Err(convert::invalid("ravendb.password", "is too long"));
    }
    let separator: &[u8] = if key.is_empty() { b"" } else { b"\n" };
    let content = Zeroizing::new([certificate, separator, key].concat());
    let read = services.work.run(move || certificates::server_identity(&content, &password));
    read.await?.map(Some).map_err(|why| {
        let is_password = matches!(why, InputError::PasswordRequired | InputError::WrongPassword);
        convert::invalid(if is_password { "ravendb.password" } else { "ravendb.certificate" }, why)
    })
}

fn choose(databases: Vec<Database>, chosen: &[String]) -> Result<Vec<String>, Refusal> {
    let enabled = databases.into_iter().filter(|it| !it.disabled);
    let names = Vec::from_iter(enabled.map(|it| it.name));
    let is_missing = |name: &&String| !names.iter().any(|it| it.eq_ignore_ascii_case(name));
    if let Some(name) = chosen.iter().find(is_missing) {
        let why =
            format!("the source has no enabled database {name} that the certificate may read");
        return Err(refusal_at(Reason::NotFound, "databases", why));
    }
    if !chosen.is_empty() {
        return Ok(chosen.to_vec());
    }
    if names.len() > RESTORES_ACTIVE_MAX {
        return Err(too_many());
    }
    if names.is_empty() {
        let why = "the source has no enabled database that the certificate may read";
        return Err(refusal_at(Reason::NotFound, "databases", why));
    }
    Ok(names)
}

/// Converts an error of the server. It shows nothing of the response, which may come from any service.
pub(super) fn explain(error: Error) -> Refusal {
    match error {
        Error::Refused => refusal(
            Reason::DestinationRefused,
            "the source refused the certificate; use one that has Operator clearance there, and no second factor",
        ),
        Error::Unreachable => refusal(
            Reason::DestinationUnreachable,
            "the source cannot be reached, its certificate is not accepted, or its response is incomplete; check the \
             TLS settings, the log of the source, and that the node at this address has the database",
        ),
        Error::NotAllowed(..) | Error::NotFound | Error::AlreadyExists | Error::Invalid(_) => {
            refusal_of(error)
        }
    }
}
