//! A database for one scenario, with access through the Rust client, plain gRPC and the command line.

use std::{fmt::Debug, net::SocketAddr, path::PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use cluster_tests::{
    binary,
    caller::{Caller, granted},
    cluster::{Cluster, HEAL_LIMIT},
    identity::Identity,
    lines::Entrance,
    request,
    wait::eventually,
};
use rookery_client::{Client, Context, Error};
use rookery_proto::{
    database::v1::*,
    document::v1::*,
    security::v1::{Access, Clearance, GenerateCertificateRequest},
};
use rustls_pki_types::CertificateDer;

/// A database on three nodes, accessed with one certificate.
pub(crate) struct Database {
    pub name: String,
    pub identity: Identity,
    /// Retries failed calls on other nodes, with the same request ID.
    pub client: Client,
    /// One gRPC client for each node, without retries.
    pub callers: Vec<Caller>,
    pub folder: PathBuf,
    package: PathBuf,
    nodes: Vec<(SocketAddr, CertificateDer<'static>)>,
}

impl Database {
    /// Creates a database and opens it as the Cluster Admin.
    pub(crate) async fn create(cluster: &Cluster, name: &str) -> Result<Self> {
        cluster.admin(0)?.create_database(name, 3).await?;
        let nodes =
            cluster.nodes.iter().map(|node| (node.addresses.client, node.certificate().clone()));
        let database = Self::open(name, cluster.package.clone(), nodes.collect())?;
        database.wait_until_readable().await?;
        Ok(database)
    }

    /// Opens the same database as a new User.
    pub(crate) async fn as_user(&self, access: Access) -> Result<Self> {
        let request = GenerateCertificateRequest {
            name: self.name.clone(),
            clearance: Clearance::User.into(),
            grants: granted(&[(&self.name, access)]),
            ..Default::default()
        };
        let package = self.folder.join(format!("{}.zip", self.name));
        std::fs::write(&package, self.client.generate_certificate(request).await?.package)?;
        let database = Self::open(&self.name, package, self.nodes.clone())?;
        database.wait_until_readable().await?;
        Ok(database)
    }

    fn open(
        name: &str,
        package: PathBuf,
        nodes: Vec<(SocketAddr, CertificateDer<'static>)>,
    ) -> Result<Self> {
        let bytes = std::fs::read(&package)?;
        let identity = Identity::from_package(name, &bytes)?;
        let callers = nodes
            .iter()
            .map(|(address, certificate)| Entrance::new(*address, certificate, &identity).caller())
            .collect::<Result<_>>()?;
        let client = Client::new(&Context::from_package(&bytes)?)?;
        let folder = package.parent().context("the package has no folder")?.to_owned();
        Ok(Self { name: name.to_owned(), identity, client, callers, folder, package, nodes })
    }

    async fn wait_until_readable(&self) -> Result<()> {
        for node in 0..self.nodes.len() {
            eventually("the database is readable", HEAL_LIMIT, async || self.local_ids(node).await)
                .await?;
        }
        Ok(())
    }

    /// Deletes the database and creates another one with the same name on the given nodes.
    pub(crate) async fn recreate_on(&self, nodes: &[&str]) -> Result<()> {
        let name = self.name.clone();
        self.client
            .delete_database(DeleteDatabaseRequest { name: name.clone(), ..Default::default() })
            .await?;
        let nodes = nodes.iter().map(ToString::to_string).collect();
        self.client
            .create_database(CreateDatabaseRequest { name, nodes, ..Default::default() })
            .await?;
        self.wait_until_readable().await
    }

    /// Returns a client that uses this node as long as it is reachable. The index wraps around.
    pub(crate) fn via(&self, node: usize) -> Client {
        self.client.preferring(&self.address(node))
    }

    fn address(&self, node: usize) -> String {
        self.nodes[node % self.nodes.len()].0.to_string()
    }

    /// Runs a command line against one node. Arguments are separated by spaces, and `DB` stands for the database.
    pub(crate) async fn cli(&self, node: usize, line: &str) -> Result<binary::Output> {
        let environment = [
            ("ROOKERY_CONTEXT_FILE".to_owned(), self.package.display().to_string()),
            ("ROOKERY_CONFIG".to_owned(), self.folder.join("config").display().to_string()),
            ("ROOKERY_ADDRESS".to_owned(), self.address(node)),
        ];
        let arguments: Vec<&str> = line
            .split(' ')
            .map(|word| if word == "DB" { self.name.as_str() } else { word })
            .collect();
        binary::run(&self.folder, &environment, &arguments).await
    }

    pub(crate) async fn expect_exit(&self, code: i32, line: &str) -> Result<()> {
        let output = self.cli(0, line).await?;
        ensure!(output.code == code, "`{line}` should exit with {code}: {output:?}");
        Ok(())
    }

    pub(crate) async fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteResult>, Error> {
        let request = request!(self.name, BatchWriteRequest { writes: writes });
        Ok(self.client.batch_write(request).await?.results)
    }

    pub(crate) async fn write(&self, write: Write) -> Result<WriteResult, Error> {
        Ok(self.batch(vec![write]).await?.remove(0))
    }

    pub(crate) async fn patch(
        &self,
        id: &str,
        patch: Patch,
    ) -> Result<PatchDocumentResponse, Error> {
        self.client
            .patch_document(request!(self.name, PatchDocumentRequest { id: id, patch: patch }))
            .await
    }

    pub(crate) async fn get(&self, id: &str) -> Result<Document> {
        self.client.get(&self.name, id).await?.with_context(|| format!("{id} does not exist"))
    }

    /// Returns the first 1,000 IDs in a node's own replica. The read does not contact the leader.
    pub(crate) async fn local_ids(&self, node: usize) -> Result<Vec<String>> {
        let request =
            request!(self.name, ListDocumentsRequest { page_size: 1000_u32, stale_ok: true });
        let page = self.callers[node].documents().list_documents(request).await?.into_inner();
        Ok(page.documents.into_iter().map(|document| document.id).collect())
    }

    pub(crate) async fn history(&self, id: &str) -> Result<Vec<Revision>, Error> {
        let request = request!(self.name, ListRevisionsRequest { id: id });
        Ok(self.client.list_revisions(request).await?.revisions)
    }

    pub(crate) async fn revert(
        &self,
        id: &str,
        etag: &str,
    ) -> Result<RevertDocumentResponse, Error> {
        self.client
            .revert_document(request!(self.name, RevertDocumentRequest { id: id, etag: etag }))
            .await
    }

    pub(crate) async fn counter(&self, id: &str, name: &str) -> Result<Option<i64>> {
        let request = request!(self.name, GetCountersRequest { id: id });
        Ok(self.client.get_counters(request).await?.counters.get(name).copied())
    }

    pub(crate) async fn keep_versions(&self, versions_max: u32) -> Result<(), Error> {
        self.set_rule(RevisionRule { versions_max, ..Default::default() }).await
    }

    pub(crate) async fn set_rule(&self, rule: RevisionRule) -> Result<(), Error> {
        let request = request!(self.name, SetRevisionSettingsRequest { rules: [rule] });
        self.client.set_revision_settings(request).await.map(drop)
    }

    pub(crate) async fn set_expiration(&self, settings: ExpirationSettings) -> Result<(), Error> {
        let request = request!(self.name, SetExpirationSettingsRequest { settings: settings });
        self.client.set_expiration_settings(request).await.map(drop)
    }

    pub(crate) async fn set_lifetime(&self, collection: &str, seconds: u64) -> Result<(), Error> {
        let lives = vec![CollectionLife { collection: collection.into(), seconds }];
        self.set_expiration(ExpirationSettings { disabled: false, lives }).await
    }

    pub(crate) async fn keep_tombstones(&self, seconds: u64) -> Result<(), Error> {
        let request =
            request!(self.name, SetDatabaseSettingsRequest { tombstones_kept_seconds: seconds });
        self.client.set_database_settings(request).await.map(drop)
    }

    pub(crate) async fn disable(&self) -> Result<(), Error> {
        let request = DisableDatabaseRequest { name: self.name.clone(), ..Default::default() };
        self.client.disable_database(request).await.map(drop)
    }
}

/// Runs a scenario in a new database.
pub(crate) async fn with_database(
    cluster: &Cluster,
    name: &str,
    scenario: impl AsyncFnOnce(&Database) -> Result<()>,
) -> Result<()> {
    let database = Database::create(cluster, name).await?;
    scenario(&database).await
}

/// Checks that a call was refused. Each word of `expected` must be the code, the reason or an invalid field of the error.
#[track_caller]
pub(crate) fn refused<T: Debug>(outcome: Result<T, Error>, expected: &str) -> Result<Error> {
    let location = std::panic::Location::caller();
    let error = match outcome {
        Ok(response) => {
            bail!("{location}: expected {expected}, got {:.300}", format!("{response:?}"))
        }
        Err(error) => error,
    };
    let mut actual = vec![format!("{:?}", error.code()), error.reason().to_owned()];
    let violations = error.failure().into_iter().flat_map(|failure| &failure.violations);
    actual.extend(violations.map(|violation| violation.field.clone()));
    let matches = expected.split(' ').all(|word| actual.iter().any(|part| part == word));
    ensure!(matches, "{location}: expected {expected}, got {actual:?}: {error}");
    Ok(error)
}
