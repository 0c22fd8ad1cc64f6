//! Reads the databases and the certificates of a RavenDB server, with the requests of its own clients.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use rookery_base::{cpu, destination::Endpoint, names::DatabaseName, text::percent_encode};
use rookery_pki::certificates::ServerIdentity;
use rookery_proto::task::v1::TlsSettings;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor},
};
use tokio::time::{Instant, sleep};

use crate::{
    Client, Connector, Error,
    client::{Body, within},
    limits, tls,
};

/// The other parts of the database record contain the passwords of connection strings.
const EXPORT_OPTIONS: &[u8] = br#"{"OperateOnDatabaseRecordTypes":"Expiration,Refresh,Revisions"}"#;

/// A client for one node of a RavenDB cluster. Each request has its own connection.
#[derive(Clone)]
pub struct Server {
    client: Client,
    endpoint: Endpoint,
}

/// A database of the server. All text is untrusted.
#[derive(Default)]
pub struct Database {
    /// Its name.
    pub name: String,
    /// Whether an administrator has disabled it.
    pub disabled: bool,
}

/// RavenDB 6.2 writes `Name` twice, which a derived implementation refuses.
impl<'de> Deserialize<'de> for Database {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Database {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a database")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(member) = members.next_key::<String>()? {
            match member.as_str() {
                "Name" => self.name = members.next_value()?,
                "Disabled" => self.disabled = members.next_value()?,
                _ => members.next_value::<IgnoredAny>().map(drop)?,
            }
        }
        Ok(self)
    }
}

/// A certificate that is registered at the server. All text is untrusted.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Certificate {
    /// Its display name.
    pub name: Option<String>,
    /// The DER in Base64.
    pub certificate: Option<String>,
    /// The SHA-1 of the DER, by which RavenDB refers to it.
    pub thumbprint: String,
    /// `ValidUser`, `Operator`, `ClusterAdmin` or `ClusterNode`.
    pub security_clearance: String,
    /// `Read`, `ReadWrite` or `Admin`, by database name.
    pub permissions: Option<BTreeMap<String, String>>,
    /// The thumbprint of the primary, if this is a secondary certificate.
    pub collection_primary_key: Option<String>,
    /// Since version 7: `Client`, or another purpose such as single sign-on.
    pub usage: Option<String>,
    /// Whether an administrator has disabled it.
    #[serde(default)]
    pub disabled: bool,
}

/// An export that the server is sending. Dropping it closes the connection.
pub struct Export {
    server: Server,
    body: Body,
    /// The path at which the server reports the state of this export.
    state_path: String,
    deadline: Instant,
}

impl Server {
    /// Creates a client without connecting. A server without TLS needs no login.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the settings or the login are malformed, or do not fit together.
    pub fn new(
        connector: Connector,
        endpoint: Endpoint,
        settings: &TlsSettings,
        login: Option<&ServerIdentity>,
    ) -> Result<Self, Error> {
        let tls = match (tls::config(settings)?, login) {
            (Some(config), Some(login)) => Some(tls::with_login(config, login)?),
            (None, None) => None,
            (Some(_), None) => return Err(Error::Invalid("TLS needs a client certificate")),
            (None, Some(_)) => return Err(Error::Invalid("a client certificate needs TLS")),
        };
        Ok(Self { client: Client { connector, tls }, endpoint })
    }

    /// Returns the databases that the login may see.
    ///
    /// # Errors
    /// [`Error::NotAllowed`], [`Error::Unreachable`], or [`Error::Refused`] if the login lacks a permission.
    pub async fn databases(&self) -> Result<Vec<Database>, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct List {
            databases: Vec<Database>,
        }
        Ok(self.get::<List>("/databases").await?.databases)
    }

    /// Returns the registered certificates, including secondary ones and those of the nodes.
    ///
    /// # Errors
    /// Same as for [`Self::databases`].
    pub async fn certificates(&self) -> Result<Vec<Certificate>, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct List {
            results: Vec<Certificate>,
        }
        Ok(self.get::<List>("/admin/certificates?secondary=true").await?.results)
    }

    /// Returns whether a certificate needs a second factor, which the list does not show.
    ///
    /// # Errors
    /// Same as for [`Self::databases`].
    pub async fn has_second_factor(&self, thumbprint: &str) -> Result<bool, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct List {
            results: [Details; 1],
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Details {
            /// The server sends the secret itself.
            two_factor_authentication_key: Option<IgnoredAny>,
        }
        let path = format!("/admin/certificates?thumbprint={}", percent_encode(thumbprint));
        let [details] = self.get::<List>(&path).await?.results;
        Ok(details.two_factor_authentication_key.is_some())
    }

    /// Starts the export of a database in the format `ravendbdump`.
    ///
    /// # Errors
    /// Same as for [`Self::databases`].
    pub async fn export(&self, database: &DatabaseName) -> Result<Export, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Operation {
            id: u64,
        }
        // The first request may have to wait until the server has loaded the database.
        let path = format!("/databases/{database}/operations/next-operation-id");
        let operation = self.get_patiently::<Operation>(&path);
        let id = within(limits::RAVENDB_SILENCE_MAX, operation).await?.id;
        let path = format!("/databases/{database}/smuggler/export?operationId={id}");
        let response = self.send(Method::POST, &path, EXPORT_OPTIONS);
        Ok(Export {
            server: self.clone(),
            body: within(limits::RAVENDB_SILENCE_MAX, response).await?,
            state_path: format!("/databases/{database}/operations/state?id={id}"),
            deadline: Instant::now() + limits::RAVENDB_EXPORT_TIMEOUT,
        })
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        within(limits::CALL_TIMEOUT, self.get_patiently(path)).await
    }

    async fn get_patiently<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let body = self.send(Method::GET, path, b"").await?;
        let json = body.read_all(limits::RESPONSE_BYTES_MAX).await?;
        cpu::heavy_step().await;
        serde_json::from_slice(&json).map_err(|_| Error::Unreachable)
    }

    async fn send(&self, method: Method, path: &str, json: &'static [u8]) -> Result<Body, Error> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}://{}{path}", self.client.scheme(), self.endpoint))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Bytes::from_static(json))
            .map_err(|_| Error::Invalid("the URL is malformed"))?;
        let response = self.client.send(request).await?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            // The latter asks for a second factor.
            StatusCode::FORBIDDEN | StatusCode::PRECONDITION_REQUIRED => Err(Error::Refused),
            _ => Err(Error::Unreachable),
        }
    }
}

impl Export {
    /// Checks the outbound rules again, and returns the next bytes. `None` means that the export is complete.
    ///
    /// # Errors
    /// Same as for [`Server::databases`]. An export that failed at the server gives [`Error::Unreachable`].
    pub async fn read(&mut self) -> Result<Option<Bytes>, Error> {
        let Server { client, endpoint } = &self.server;
        client.connector.check(endpoint, client.tls.is_none())?;
        let left =
            self.deadline.checked_duration_since(Instant::now()).ok_or(Error::Unreachable)?;
        let body = &mut self.body;
        let next = async move { body.frame().await.transpose() };
        if let Some(frame) = within(left.min(limits::RAVENDB_SILENCE_MAX), next).await? {
            return Ok(Some(frame.into_data().unwrap_or_default()));
        }
        let completion = require_completion(&self.server, &self.state_path);
        within(limits::REQUEST_TIMEOUT, completion).await.map(|()| None)
    }
}

/// Asks the server whether an export succeeded. It may close all brackets of one that was cancelled.
async fn require_completion(server: &Server, state_path: &str) -> Result<(), Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct State {
        status: String,
    }
    loop {
        let state: State = server.get_patiently(state_path).await?;
        match state.status.as_str() {
            "Completed" => return Ok(()),
            "InProgress" => sleep(limits::CALL_RETRY_PAUSE).await,
            _ => return Err(Error::Unreachable),
        }
    }
}
