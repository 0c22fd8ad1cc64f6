//! The steps of the workload. Each sends one database command, and some read a document first.

use std::time::Duration;

use rand::{RngExt as _, rngs::StdRng};
use rookery_proto::{
    database::v1::*,
    document::v1::*,
    operation::v1::{CancelOperationRequest, operation_service_client::OperationServiceClient},
};
use tonic::{Code, Status};

use super::{PREFIX, conflicts, files, indexes};
use crate::{caller::Caller, request, writes};

/// Number of document IDs in use at one time.
const WINDOW: u64 = 8;
/// Number of steps after which the window moves by one ID. Documents behind the window are not written again, so a later
/// change cannot hide one that the feed has lost.
const STEPS_PER_ID: u64 = 12;
/// The first two collections have revision rules. The last one has a lifetime.
pub(super) const COLLECTIONS: [&str; 3] = ["FeatureOrders", "FeatureDrafts", "FeatureSessions"];
/// Tombstone retention in seconds. It is short enough that a clock jump of an hour prunes tombstones.
const RETENTION_SHORT: u64 = 30 * 60;
const RETENTION_DEFAULT: u64 = 14 * 24 * 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Put,
    GenerateId,
    Expire,
    Refresh,
    Delete,
    MergePatch,
    JsonPatch,
    Transaction,
    PutValue,
    DeleteValue,
    AddToCounter,
    DeleteCounter,
    Reserve,
    Revert,
    RevertAndCancel,
    DeleteRevisions,
    SetRevisions,
    SetExpiration,
    SetRetention,
    ChangeIndex,
    Merge,
    Subscribe,
    Query,
    PatchByQuery,
    DeleteByQuery,
    Attachment,
    BulkInsert,
}

/// Every kind of step with its relative weight.
pub(super) const MIX: &[(Kind, usize)] = &[
    (Kind::Put, 8),
    (Kind::GenerateId, 2),
    (Kind::Expire, 2),
    (Kind::Refresh, 2),
    (Kind::Delete, 2),
    (Kind::MergePatch, 3),
    (Kind::JsonPatch, 3),
    (Kind::Transaction, 3),
    (Kind::PutValue, 2),
    (Kind::DeleteValue, 1),
    (Kind::AddToCounter, 3),
    (Kind::DeleteCounter, 1),
    (Kind::Reserve, 1),
    (Kind::Revert, 3),
    (Kind::RevertAndCancel, 1),
    (Kind::DeleteRevisions, 1),
    (Kind::SetRevisions, 1),
    (Kind::SetExpiration, 1),
    (Kind::SetRetention, 1),
    (Kind::ChangeIndex, 2),
    (Kind::Merge, 3),
    (Kind::Subscribe, 1),
    (Kind::Query, 2),
    (Kind::PatchByQuery, 1),
    (Kind::DeleteByQuery, 1),
    (Kind::Attachment, 5),
    (Kind::BulkInsert, 2),
];

#[derive(Debug)]
pub(super) struct Step {
    pub kind: Kind,
    id: String,
    collection: &'static str,
    /// A random number from which the step derives its contents, times and limits.
    number: u32,
}

impl Step {
    pub(super) fn random(rng: &mut StdRng, steps_so_far: u64) -> Self {
        let kinds: Vec<_> =
            MIX.iter().flat_map(|&(kind, weight)| std::iter::repeat_n(kind, weight)).collect();
        Self {
            kind: kinds[rng.random_range(0..kinds.len())],
            id: format!("{PREFIX}{}", steps_so_far / STEPS_PER_ID + rng.random_range(0..WINDOW)),
            collection: COLLECTIONS[rng.random_range(0..COLLECTIONS.len())],
            number: rng.random(),
        }
    }

    /// Returns whether concurrent steps can cause this error on a healthy cluster.
    pub(super) fn may_fail_with(&self, status: &Status) -> bool {
        use Kind::*;
        matches!(
            (self.kind, status.code()),
            (Transaction | PutValue, Code::Aborted)
                | (MergePatch | Transaction | AddToCounter | DeleteCounter, Code::NotFound)
                | (Revert | DeleteRevisions | Attachment, Code::NotFound)
                | (ChangeIndex, Code::NotFound)
                // A leader whose clock is behind sees versions from the future.
                | (Merge, Code::NotFound | Code::InvalidArgument)
                | (PatchByQuery | DeleteByQuery, Code::ResourceExhausted)
                | (RevertAndCancel, Code::ResourceExhausted | Code::InvalidArgument)
                | (Subscribe, Code::AlreadyExists | Code::FailedPrecondition | Code::InvalidArgument)
                | (ChangeIndex | Query, Code::FailedPrecondition)
        )
    }

    pub(super) async fn run(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let Self { id, collection, number, .. } = self;
        let json = format!(r#"{{"number":{number},"price":1.10}}"#);
        let soon = writes::now_unix_ms() + i64::from(number % 1500) - 200;
        let generated = format!("{PREFIX}generated/");
        let counter = format!("counter-{}", number % 4);
        let write = match self.kind {
            Kind::Put => writes::put_in(id, collection, &json),
            Kind::GenerateId => writes::put_in(&generated, collection, &json),
            Kind::Expire => writes::put_expiring(id, soon),
            Kind::Refresh => {
                let put =
                    PutWrite { json: json.into(), refresh_unix_ms: soon, ..Default::default() };
                writes::put_with(id, put)
            }
            Kind::Delete => writes::delete(id),
            Kind::MergePatch => writes::merge_patch(id, &format!(r#"{{"merged":{}}}"#, number % 2)),
            Kind::PutValue => writes::if_new(writes::put_value(id, &json, soon)),
            Kind::DeleteValue => writes::delete_value(id),
            Kind::AddToCounter => writes::add_to_counter(id, &counter, i64::from(*number)),
            Kind::DeleteCounter => writes::delete_counter(id, &counter),
            Kind::JsonPatch => return self.patch(caller, database).await,
            Kind::PatchByQuery | Kind::DeleteByQuery => {
                return self.change_by_query(caller, database).await;
            }
            Kind::Transaction => return self.copy(caller, database).await,
            Kind::Reserve => {
                let request = request!(
                    database,
                    ReserveIdentifiersRequest { prefix: generated, count: 3_u32 }
                );
                return caller.documents().reserve_identifiers(request).await.map(drop);
            }
            Kind::Attachment => return files::attachment(caller, database, id, *number).await,
            Kind::BulkInsert => {
                let put = writes::put_in(id, collection, &json);
                return files::bulk_insert(caller, database, put).await;
            }
            Kind::Revert => return self.revert(caller, database).await,
            Kind::RevertAndCancel => return revert_and_cancel(caller, database, *number).await,
            Kind::DeleteRevisions => {
                let request = request!(database, DeleteRevisionsRequest { id: id });
                return caller.revisions().delete_revisions(request).await.map(drop);
            }
            Kind::SetRevisions => return self.set_revisions(caller, database).await,
            Kind::SetExpiration => return self.set_expiration(caller, database).await,
            Kind::SetRetention => return set_retention(caller, database, RETENTION_SHORT).await,
            Kind::Subscribe => {
                return super::subscriptions::advance(caller, database, collection).await;
            }
            Kind::Merge => {
                return conflicts::merge(caller, database, id, collection, *number).await;
            }
            Kind::ChangeIndex => {
                return indexes::change(caller, database, collection, *number).await;
            }
            Kind::Query => {
                let all = indexes::permanent();
                return indexes::compare(caller, database, &all[*number as usize % all.len()])
                    .await
                    .map(drop);
            }
        };
        caller.batch(database, vec![write]).await.map(drop)
    }

    async fn patch(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let operations = format!(r#"[{{"op":"add","path":"/patched","value":{}}}]"#, self.number);
        let patch = Patch {
            if_missing: "{}".into(),
            collection: Some(self.collection.into()),
            ..writes::operations(&operations)
        };
        let request = request!(database, PatchDocumentRequest { id: &self.id, patch: patch });
        caller.documents().patch_document(request).await.map(drop)
    }

    /// Starts an operation on the document and its copy, without waiting for it.
    async fn change_by_query(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let query = format!("from @all_docs where id() in ('{0}', '{0}/copy')", self.id);
        if self.kind == Kind::DeleteByQuery {
            let request = request!(database, DeleteByQueryRequest { query: query });
            return caller.documents().delete_by_query(request).await.map(drop);
        }
        let patch = writes::merge(&format!(r#"{{"number":{}}}"#, self.number));
        let request = request!(database, PatchByQueryRequest { query: query, patch: patch });
        caller.documents().patch_by_query(request).await.map(drop)
    }

    /// Copies the document to another document and to a value, unless it has changed since it was read.
    async fn copy(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let source = caller.document(database, &self.id).await?;
        let json = String::from_utf8_lossy(&source.json);
        let target = format!("{}/copy", self.id);
        let writes = vec![
            writes::put_in(&target, self.collection, &json),
            writes::put_value(&target, &json, 0),
            writes::if_etag(&source.etag, writes::check(&self.id)),
        ];
        caller.batch(database, writes).await.map(drop)
    }

    /// Reverts the document to its oldest version.
    async fn revert(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let request = request!(database, ListRevisionsRequest { id: &self.id });
        let history = caller.revisions().list_revisions(request).await?.into_inner().revisions;
        let oldest = history.iter().rfind(|revision| !revision.deleted && !revision.current);
        let oldest = oldest.ok_or_else(|| Status::not_found("the document has no old version"))?;
        let request =
            request!(database, RevertDocumentRequest { id: &self.id, etag: &oldest.etag });
        caller.revisions().revert_document(request).await.map(drop)
    }

    async fn set_revisions(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let by_count = RevisionRule {
            collection: COLLECTIONS[0].into(),
            versions_max: 1 + self.number % 4,
            ..Default::default()
        };
        let by_age = RevisionRule {
            collection: COLLECTIONS[1].into(),
            disabled: self.number.is_multiple_of(5),
            versions_max: 10,
            age_max_seconds: 2,
            purge_on_delete: self.number.is_multiple_of(3),
        };
        let request = request!(database, SetRevisionSettingsRequest { rules: [by_count, by_age] });
        caller.revisions().set_revision_settings(request).await.map(drop)
    }

    async fn set_expiration(&self, caller: &Caller, database: &str) -> Result<(), Status> {
        let lives = vec![CollectionLife { collection: COLLECTIONS[2].into(), seconds: 1 }];
        let settings = ExpirationSettings { disabled: self.number.is_multiple_of(4), lives };
        let request = request!(database, SetExpirationSettingsRequest { settings: settings });
        caller.databases().set_expiration_settings(request).await.map(drop)
    }
}

/// Starts to revert the last second of changes to a collection. The cancellation races with the steps of the operation.
async fn revert_and_cancel(caller: &Caller, database: &str, number: u32) -> Result<(), Status> {
    let to = writes::now_unix_ms() - 1_000;
    let request =
        request!(database, RevertDatabaseRequest { to_unix_ms: to, collection: COLLECTIONS[0] });
    let id = caller.revisions().revert_database(request).await?.into_inner().operation_id;
    tokio::time::sleep(Duration::from_millis(u64::from(number % 200))).await;
    let request = request!(database, CancelOperationRequest { id: id });
    OperationServiceClient::new(caller.channel.clone()).cancel_operation(request).await.map(drop)
}

/// Restores the default retention. Otherwise pruning would keep appending log entries after a long run.
pub(super) async fn reset_retention(caller: &Caller, database: &str) -> Result<(), Status> {
    set_retention(caller, database, RETENTION_DEFAULT).await
}

async fn set_retention(caller: &Caller, database: &str, seconds: u64) -> Result<(), Status> {
    let request =
        request!(database, SetDatabaseSettingsRequest { tombstones_kept_seconds: seconds });
    caller.databases().set_database_settings(request).await.map(drop)
}
