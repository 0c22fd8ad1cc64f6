//! Shortcuts for batches, patches, IDs, values, counters and revisions. The RPC methods offer all options.

use std::{collections::BTreeMap, ops::RangeInclusive};

use rookery_proto::document::v1::{
    self as proto, patch::Change, precondition::Condition, write::Operation,
};

use crate::{Client, Error};

impl Client {
    /// Reads up to 1,000 documents from one snapshot. Returns one item for each ID, in the same order.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn get_many(
        &self,
        database: &str,
        ids: &[impl AsRef<str>],
    ) -> Result<Vec<Option<proto::Document>>, Error> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let request = proto::GetDocumentsRequest {
            database: database.to_owned(),
            ids: ids.iter().map(|id| id.as_ref().to_owned()).collect(),
            stale_ok: false,
        };
        let documents = self.get_documents(request).await?.documents;
        let by_id: BTreeMap<_, _> =
            documents.into_iter().map(|document| (document.id.clone(), document)).collect();
        Ok(ids.iter().map(|id| by_id.get(id.as_ref()).cloned()).collect())
    }

    /// Applies several writes atomically.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn batch(
        &self,
        database: &str,
        writes: Vec<proto::Write>,
    ) -> Result<proto::BatchWriteResponse, Error> {
        let database = database.to_owned();
        self.batch_write(proto::BatchWriteRequest { database, writes, request_id: String::new() })
            .await
    }

    /// Applies a JSON Patch (RFC 6902) to a document.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn json_patch(
        &self,
        database: &str,
        id: &str,
        patch: Vec<u8>,
    ) -> Result<proto::PatchDocumentResponse, Error> {
        self.patch_document(patch_request(database, id, Change::JsonPatch(patch))).await
    }

    /// Applies a merge patch (RFC 7396) to a document.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn merge_patch(
        &self,
        database: &str,
        id: &str,
        patch: Vec<u8>,
    ) -> Result<proto::PatchDocumentResponse, Error> {
        self.patch_document(patch_request(database, id, Change::MergePatch(patch))).await
    }

    /// Reserves `count` numbers for IDs with a prefix such as `orders/`.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn reserve_ids(
        &self,
        database: &str,
        prefix: &str,
        count: u32,
    ) -> Result<RangeInclusive<u64>, Error> {
        let request = proto::ReserveIdentifiersRequest {
            database: database.to_owned(),
            prefix: prefix.to_owned(),
            count,
            request_id: String::new(),
        };
        let response = self.reserve_identifiers(request).await?;
        Ok(response.first..=response.last)
    }

    /// Reads a compare-exchange value. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn value(&self, database: &str, key: &str) -> Result<Option<proto::Value>, Error> {
        let request = proto::GetValueRequest {
            database: database.to_owned(),
            key: key.to_owned(),
            stale_ok: false,
        };
        match self.get_value(request).await {
            Ok(response) => Ok(response.value),
            Err(Error::NotFound(failure))
                if failure.metadata.get("kind").is_none_or(|kind| kind != "database") =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Stores a compare-exchange value. Returns it with its new etag and its revision, which is a fencing token.
    ///
    /// # Errors
    /// [`Error::Conflict`] if `condition` does not hold, or another [`Error`] if the call fails.
    pub async fn put_value(
        &self,
        database: &str,
        key: &str,
        value: proto::PutValue,
        condition: Option<Condition>,
    ) -> Result<proto::Value, Error> {
        let put = write(key, Operation::PutValue(value.clone()), condition);
        let mut response = self.batch(database, vec![put]).await?;
        Ok(proto::Value {
            key: key.to_owned(),
            json: value.json,
            etag: response.results.pop().unwrap_or_default().etag,
            revision: response.position.unwrap_or_default().index,
            expires_unix_ms: value.expires_unix_ms,
        })
    }

    /// Deletes a compare-exchange value. Returns whether it existed.
    ///
    /// # Errors
    /// Same as for [`Client::put_value`].
    pub async fn delete_value(
        &self,
        database: &str,
        key: &str,
        condition: Option<Condition>,
    ) -> Result<bool, Error> {
        let delete = write(key, Operation::DeleteValue(proto::DeleteValue {}), condition);
        Ok(self.write_one(database, delete).await?.deleted)
    }

    /// Returns all counters of a document.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn counters(&self, database: &str, id: &str) -> Result<BTreeMap<String, i64>, Error> {
        let request = proto::GetCountersRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            ..Default::default()
        };
        Ok(self.get_counters(request).await?.counters)
    }

    /// Adds `amount` to a counter of a document. Returns the new value.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn add_to_counter(
        &self,
        database: &str,
        id: &str,
        name: &str,
        amount: i64,
    ) -> Result<i64, Error> {
        let add = proto::AddToCounter { name: name.to_owned(), add: amount, delete: false };
        Ok(self.write_one(database, write(id, Operation::AddToCounter(add), None)).await?.counter)
    }

    /// Deletes a counter of a document. Returns whether it existed.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn delete_counter(
        &self,
        database: &str,
        id: &str,
        name: &str,
    ) -> Result<bool, Error> {
        let delete = proto::AddToCounter { name: name.to_owned(), add: 0, delete: true };
        Ok(self
            .write_one(database, write(id, Operation::AddToCounter(delete), None))
            .await?
            .changed)
    }

    /// Returns the history of a document, newest first and without the JSON.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn revisions(&self, database: &str, id: &str) -> Result<Vec<proto::Revision>, Error> {
        let request = proto::ListRevisionsRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            ..Default::default()
        };
        let mut revisions = Vec::new();
        let add = |page: proto::ListRevisionsResponse| revisions.extend(page.revisions);
        self.all_pages(request, Self::list_revisions, add).await?;
        Ok(revisions)
    }

    /// Restores the version of a document that had this etag.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn revert(
        &self,
        database: &str,
        id: &str,
        etag: &str,
    ) -> Result<proto::RevertDocumentResponse, Error> {
        self.revert_document(proto::RevertDocumentRequest {
            database: database.to_owned(),
            id: id.to_owned(),
            etag: etag.to_owned(),
            ..Default::default()
        })
        .await
    }

    async fn write_one(
        &self,
        database: &str,
        write: proto::Write,
    ) -> Result<proto::WriteResult, Error> {
        Ok(self.batch(database, vec![write]).await?.results.pop().unwrap_or_default())
    }
}

pub(crate) fn write(id: &str, operation: Operation, condition: Option<Condition>) -> proto::Write {
    proto::Write {
        id: id.to_owned(),
        precondition: condition.map(|condition| proto::Precondition { condition: Some(condition) }),
        operation: Some(operation),
    }
}

fn patch_request(database: &str, id: &str, change: Change) -> proto::PatchDocumentRequest {
    proto::PatchDocumentRequest {
        database: database.to_owned(),
        id: id.to_owned(),
        patch: Some(proto::Patch { change: Some(change), ..Default::default() }),
        ..Default::default()
    }
}
