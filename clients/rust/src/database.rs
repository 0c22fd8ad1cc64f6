//! A handle for one database, whose documents are Rust values.

use rookery_proto::document::v1::{
    DeleteDocumentResponse, PatchDocumentResponse, PutDocumentResponse, WatchChangesRequest,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{Changes, Client, Error, Query, Transaction, query::decode};

impl Client {
    /// Returns a handle for a database. Nothing is sent, so the database need not exist yet.
    #[must_use]
    pub fn database(&self, name: &str) -> Database {
        Database { client: self.clone(), name: name.to_owned() }
    }
}

/// The most common calls to one database, with documents converted by serde. [`Client`] has all other calls.
///
/// Use `Box<RawValue>` for a number that no Rust type holds exactly. `serde_json::Value` rounds it.
#[derive(Debug, Clone)]
pub struct Database {
    client: Client,
    name: String,
}

impl Database {
    /// Stores a document; see [`Client::put`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if `document` cannot be serialized, or another [`Error`] if the call fails.
    pub async fn put(
        &self,
        id: &str,
        collection: &str,
        document: &impl Serialize,
    ) -> Result<PutDocumentResponse, Error> {
        let json = encode(id, document)?;
        self.client.put(&self.name, id, collection, json).await
    }

    /// Reads a document. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// [`Error::Decode`] if the document does not match `T`, or another [`Error`] if the call fails.
    pub async fn get<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>, Error> {
        self.client.get(&self.name, id).await?.as_ref().map(decode).transpose()
    }

    /// Applies a merge patch (RFC 7396) to a document.
    ///
    /// # Errors
    /// Same as for [`Database::put`].
    pub async fn merge_patch(
        &self,
        id: &str,
        patch: &impl Serialize,
    ) -> Result<PatchDocumentResponse, Error> {
        let json = encode(id, patch)?;
        self.client.merge_patch(&self.name, id, json).await
    }

    /// Deletes a document without a precondition.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn delete(&self, id: &str) -> Result<DeleteDocumentResponse, Error> {
        self.client.delete(&self.name, id).await
    }

    /// Prepares a query. Nothing is sent until its results are requested.
    pub fn query(&self, text: &str) -> Query {
        self.client.query(&self.name, text)
    }

    /// Runs a serializable transaction; see [`Client::transaction`].
    ///
    /// # Errors
    /// Same as for [`Client::transaction`].
    pub async fn transaction<T>(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, Error> + Clone,
    ) -> Result<T, Error> {
        self.client.transaction(&self.name, body).await
    }

    /// Returns the changes of the database. The feed connects on the first call of [`Changes::next`], and by default
    /// reports only later changes.
    pub fn watch(&self) -> Changes {
        let request = WatchChangesRequest { database: self.name.clone(), ..Default::default() };
        Changes::new(self.client.watch_changes(request))
    }
}

pub(crate) fn encode(id: &str, document: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(document)
        .map_err(|error| Error::invalid(format!("cannot serialize {id:?} as JSON: {error}")))
}
