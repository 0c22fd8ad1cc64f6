//! Serializable transactions with optimistic concurrency control.
//!
//! A transaction remembers what it reads and buffers what it writes. It commits one batch that has a precondition for
//! every document that was read. The server keeps no locks and no state for an open transaction.

use std::collections::{BTreeMap, BTreeSet};

use rookery_proto::document::v1::{
    AddToCounter, CheckWrite, DeleteValue, DeleteWrite, Document, Patch, PutValue, PutWrite, Write,
    precondition::Condition, write::Operation,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{Client, Error, Reason, database::encode, documents::write, query::decode};

/// Maximum number of retries after a conflict.
const RETRIES_MAX: u32 = 5;

impl Client {
    /// Runs `body` as a serializable transaction on one database, and commits its writes if it returns `Ok`.
    ///
    /// If a document that `body` read has changed before the commit, nothing is written and a clone of `body` runs
    /// again, up to five times. `body` should therefore have no other side effects.
    ///
    /// ```no_run
    /// # async fn example(client: rookery_client::Client) -> Result<(), rookery_client::Error> {
    /// let archived = client
    ///     .transaction("sales", async |tx| {
    ///         let Some(order) = tx.get("orders/1").await? else { return Ok(false) };
    ///         tx.put("archive/1", order.json);
    ///         tx.delete("orders/1");
    ///         Ok(true)
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Each attempt is a [unit of work](Client::unit_of_work), unless this client already belongs to one.
    ///
    /// Read-only transactions are validated too. This requires Read/Write access, unless `body` reads only once.
    /// If `body` fails after several reads, they are also validated, because it may have seen an inconsistent state.
    ///
    /// # Errors
    /// Returns the error of `body` or of the commit; [`Error::Conflict`] if every attempt had a conflict. After
    /// [`Error::Unknown`], the transaction may or may not have been committed.
    pub async fn transaction<T>(
        &self,
        database: &str,
        // With `AsyncFnMut`, the compiler cannot prove that the future is `Send` if the closure borrows anything.
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, Error> + Clone,
    ) -> Result<T, Error> {
        let mut retries = 0;
        loop {
            let mut transaction = Transaction::new(self.in_unit_of_work(), database);
            let attempt = body.clone();
            let output = attempt(&mut transaction).await;
            if output.is_err() {
                transaction.rollback();
            }
            match transaction.commit().await {
                Err(Error::Conflict(failure)) if failure.reason == Reason::Concurrency => {
                    if retries == RETRIES_MAX {
                        return Err(Error::Conflict(failure));
                    }
                }
                committed => return output.and_then(|output| committed.map(|()| output)),
            }
            retries += 1;
            tokio::time::sleep(self.options().policy.pause(retries, None, rand::random())).await;
        }
    }
}

/// One attempt of [`Client::transaction`]. Only the last write of each document or value is sent.
pub struct Transaction {
    client: Client,
    database: String,
    /// The documents as they were first read; `None` for those that did not exist.
    reads: BTreeMap<String, Option<Document>>,
    /// Number of read calls. Each call reads its own snapshot.
    snapshots: usize,
    pending: PendingWrites,
}

#[derive(Default)]
struct PendingWrites {
    documents: BTreeMap<String, Operation>,
    /// Puts with a generated ID. Several of them can have the same prefix.
    generated: Vec<Write>,
    values: BTreeMap<String, Write>,
    /// The amounts to add, by document ID and counter name.
    counters: BTreeMap<String, BTreeMap<String, i64>>,
}

impl Transaction {
    fn new(client: Client, database: &str) -> Self {
        Self {
            client,
            database: database.to_owned(),
            reads: BTreeMap::new(),
            snapshots: 0,
            pending: PendingWrites::default(),
        }
    }

    /// Reads a document. Reads are repeatable and see this transaction's puts and deletes. An uncommitted document has
    /// an empty etag.
    ///
    /// # Errors
    /// Fails if the call fails, or if the document has a pending patch: only the server can apply a patch.
    pub async fn get(&mut self, id: &str) -> Result<Option<Document>, Error> {
        Ok(self.get_many(&[id]).await?.pop().flatten())
    }

    /// Same as [`Transaction::get`], but deserializes the document.
    ///
    /// # Errors
    /// [`Error::Decode`] if the document does not match `T`. Otherwise the same as for [`Transaction::get`].
    pub async fn get_as<T: DeserializeOwned>(&mut self, id: &str) -> Result<Option<T>, Error> {
        self.get(id).await?.as_ref().map(decode).transpose()
    }

    /// Reads up to 1,000 documents with one call. Returns one item for each ID, in the same order.
    ///
    /// # Errors
    /// Same as for [`Transaction::get`].
    pub async fn get_many(
        &mut self,
        ids: &[impl AsRef<str>],
    ) -> Result<Vec<Option<Document>>, Error> {
        let mut unread: BTreeSet<String> = ids.iter().map(|id| id.as_ref().to_owned()).collect();
        unread.retain(|id| !self.reads.contains_key(id));
        let unread = Vec::from_iter(unread);
        if !unread.is_empty() {
            let documents = self.client.get_many(&self.database, &unread).await?;
            self.reads.extend(unread.into_iter().zip(documents));
            self.snapshots += 1;
        }
        ids.iter().map(|id| self.view(id.as_ref())).collect()
    }

    /// Stores a document and keeps its collection. If `id` ends in `/`, the server appends a number; use
    /// [`Client::reserve_ids`] instead if you need to know the ID.
    pub fn put(&mut self, id: &str, json: Vec<u8>) {
        self.put_with(id, PutWrite { json, ..PutWrite::default() });
    }

    /// Serializes a document, and stores it in `collection`. An empty `collection` means no collection.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `document` cannot be serialized.
    pub fn put_as(
        &mut self,
        id: &str,
        collection: &str,
        document: &impl Serialize,
    ) -> Result<(), Error> {
        let (json, collection) = (encode(id, document)?, Some(collection.to_owned()));
        self.put_with(id, PutWrite { json, collection, ..PutWrite::default() });
        Ok(())
    }

    /// Stores a document with a collection, an expiry time or a refresh time.
    pub fn put_with(&mut self, id: &str, mut put: PutWrite) {
        if id.ends_with('/') {
            self.pending.generated.push(write(id, Operation::Put(put), None));
            return;
        }
        put.collection = put.collection.or_else(|| match self.pending.documents.get(id) {
            Some(Operation::Put(earlier)) => earlier.collection.clone(),
            Some(Operation::Patch(earlier)) => earlier.collection.clone(),
            Some(Operation::Delete(_)) => Some(String::new()),
            Some(_) | None => None,
        });
        self.pending.documents.insert(id.to_owned(), Operation::Put(put));
    }

    /// Deletes a document with its counters and attachments. A later put in the same transaction cancels the delete,
    /// so the counters and attachments stay.
    pub fn delete(&mut self, id: &str) {
        self.pending.counters.remove(id);
        self.pending.documents.insert(id.to_owned(), Operation::Delete(DeleteWrite {}));
    }

    /// Patches a document. This cannot cause a conflict unless the transaction has also read the document.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the transaction has already written the document.
    pub fn patch(&mut self, id: &str, patch: Patch) -> Result<(), Error> {
        if self.pending.documents.contains_key(id) {
            return Err(Error::invalid(format!(
                "cannot patch {id:?}: the transaction has already written it; combine the changes into one write"
            )));
        }
        self.pending.documents.insert(id.to_owned(), Operation::Patch(patch));
        Ok(())
    }

    /// Stores a compare-exchange value. The transaction has a conflict if `condition` does not hold.
    ///
    /// To update a value, read it with [`Client::value`] inside the transaction and pass its etag.
    pub fn put_value(&mut self, key: &str, value: PutValue, condition: Option<Condition>) {
        self.write_value(write(key, Operation::PutValue(value), condition));
    }

    /// Deletes a compare-exchange value. The transaction has a conflict if `condition` does not hold.
    pub fn delete_value(&mut self, key: &str, condition: Option<Condition>) {
        self.write_value(write(key, Operation::DeleteValue(DeleteValue {}), condition));
    }

    /// Adds `amount` to a counter of a document.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the sum of this transaction's additions overflows.
    pub fn add_to_counter(&mut self, id: &str, name: &str, amount: i64) -> Result<(), Error> {
        let counters = self.pending.counters.entry(id.to_owned()).or_default();
        let sum = counters.entry(name.to_owned()).or_default();
        *sum = sum.checked_add(amount).ok_or_else(|| {
            Error::invalid(format!("the additions to counter {name:?} overflow a 64-bit integer"))
        })?;
        Ok(())
    }

    /// Discards all writes so far. The reads are still validated.
    pub fn rollback(&mut self) {
        self.pending = PendingWrites::default();
    }

    /// Buffers the write of a value. The first condition on a key is kept, because it guards the stored value.
    fn write_value(&mut self, mut write: Write) {
        let earlier = self.pending.values.remove(&write.id).and_then(|write| write.precondition);
        write.precondition = earlier.or(write.precondition);
        self.pending.values.insert(write.id.clone(), write);
    }

    /// Returns a document that was read, with its pending write applied.
    fn view(&self, id: &str) -> Result<Option<Document>, Error> {
        let stored = self.reads.get(id).cloned().flatten();
        match self.pending.documents.get(id) {
            None => Ok(stored),
            Some(Operation::Delete(_)) => Ok(None),
            Some(Operation::Put(put)) => Ok(Some(Document {
                id: id.to_owned(),
                collection: put.collection.clone().unwrap_or(stored.unwrap_or_default().collection),
                json: put.json.clone(),
                expires_unix_ms: put.expires_unix_ms,
                refresh_unix_ms: put.refresh_unix_ms,
                ..Document::default()
            })),
            Some(_) => Err(Error::invalid(format!(
                "cannot read {id:?}: its patch is not applied until the commit; read it before patching it"
            ))),
        }
    }

    async fn commit(self) -> Result<(), Error> {
        let writes = self.pending.into_batch(self.reads);
        let is_read_only =
            writes.iter().all(|write| matches!(write.operation, Some(Operation::Check(_))));
        // Reads from a single linearizable snapshot are already consistent and need no validation.
        if is_read_only && self.snapshots <= 1 {
            return Ok(());
        }
        self.client.batch(&self.database, writes).await.map(drop)
    }
}

impl PendingWrites {
    /// Returns the writes, with a precondition for every document in `reads`.
    fn into_batch(mut self, reads: BTreeMap<String, Option<Document>>) -> Vec<Write> {
        let mut writes = Vec::new();
        for (id, stored) in reads {
            let condition =
                stored.map_or(Condition::MustNotExist(true), |stored| Condition::Etag(stored.etag));
            let operation = self.documents.remove(&id).unwrap_or(Operation::Check(CheckWrite {}));
            writes.push(write(&id, operation, Some(condition)));
        }
        writes
            .extend(self.documents.into_iter().map(|(id, operation)| write(&id, operation, None)));
        writes.extend(self.generated);
        writes.extend(self.values.into_values());
        for (id, counters) in self.counters {
            writes.extend(counters.into_iter().map(|(name, add)| {
                write(&id, Operation::AddToCounter(AddToCounter { name, add, delete: false }), None)
            }));
        }
        writes
    }
}
