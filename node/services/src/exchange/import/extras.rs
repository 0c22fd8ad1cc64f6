//! Commits what a file has besides documents, and records what the database leaves out.

use rookery_authz::DatabaseOperation;
use rookery_base::names::RequestId;
use rookery_edge::convert;
use rookery_exchange::{list_omission, name_of, plural_of};
use rookery_proto::{
    exchange::v1::ImportDatabaseResponse,
    log::v1::{
        DatabaseCommand, DatabaseOutcome, DocumentWrite, ImportBatch, ImportItem, Refusal,
        database_command::Command, document_write::Operation, import_item::Kind,
    },
};
use rookery_state::results;
use tonic::Status;

use super::Import;
use crate::bulk;

impl Import {
    /// Returns whether the database has no documents. This counts as a batch, so that a resumed import gets the answer
    /// of the first attempt.
    pub(super) async fn is_empty(
        &self,
        totals: &mut ImportDatabaseResponse,
    ) -> Result<bool, Status> {
        let id = bulk::request_id(self.session, totals.batches);
        let outcome = self.propose_items(id, &[]).await?.map_err(convert::refusal)?;
        totals.batches += 1;
        Ok(outcome.skipped == 0)
    }

    /// Commits items of one kind, in parts if they exceed a work limit.
    pub(super) async fn commit_items(
        &self,
        items: &[ImportItem],
        takes_settings: bool,
        totals: &mut ImportDatabaseResponse,
    ) -> Result<(), Status> {
        let mut parts = vec![(bulk::request_id(self.session, totals.batches), items)];
        totals.batches += 1;
        while let Some((id, part)) = parts.pop() {
            let Some(first) = part.first().and_then(|item| item.kind.as_ref()) else { continue };
            // Settings would change what happens to the documents that the database already has.
            if !takes_settings && plural_of(first) == "settings" {
                omit(totals, "settings", name_of(first), "the database already had documents");
                continue;
            }
            match self.propose_items(id, part).await? {
                Ok(outcome) => {
                    for (index, kind) in part.iter().filter_map(|it| it.kind.as_ref()).enumerate() {
                        add_to_totals(totals, kind, has_bit(&outcome.skipped_bits, index));
                    }
                }
                Err(refusal) if results::requires_split(&refusal) && part.len() > 1 => {
                    let (front, back) = part.split_at(part.len() / 2);
                    parts.extend([(id.derive(&[1]), back), (id.derive(&[0]), front)]);
                }
                Err(refusal) => {
                    let (kind, name) = (plural_of(first), name_of(first));
                    let message = format!(
                        "cannot import the {kind} that start with {name:?}: {}",
                        refusal.message
                    );
                    return Err(convert::refusal(Refusal {
                        field: String::new(),
                        message,
                        ..refusal
                    }));
                }
            }
        }
        Ok(())
    }

    /// Proposes items with the permission that their own RPC would need.
    async fn propose_items(
        &self,
        id: RequestId,
        items: &[ImportItem],
    ) -> Result<Result<DatabaseOutcome, Refusal>, Status> {
        self.operation.check().await?;
        let operation = required_for(items);
        let permit = self.authorizer.write_permit_as(operation, &self.database).await?;
        let cluster_id = self.services.consensus.local.registry().cluster_id.clone();
        let local_source = rookery_database::source_id(&cluster_id, permit.database());
        let batch = ImportBatch { items: items.to_vec(), local_source };
        bulk::propose(&self.services, permit, id, Command::ImportBatch(batch)).await
    }
}

fn required_for(items: &[ImportItem]) -> DatabaseOperation {
    let items = items.iter().take(1).cloned().collect();
    let command = Some(Command::ImportBatch(ImportBatch { items, ..ImportBatch::default() }));
    rookery_database::operation(&DatabaseCommand { writes: Vec::new(), command })
        .unwrap_or(DatabaseOperation::BatchWrite)
}

pub(super) fn add_to_totals(totals: &mut ImportDatabaseResponse, kind: &Kind, is_skipped: bool) {
    let imported = totals.imported.get_or_insert_default();
    let (count, reason) = match kind {
        Kind::Expiration(_)
        | Kind::RevisionRules(_)
        | Kind::TombstoneRetention(_)
        | Kind::ConflictRules(_) => (&mut imported.settings, "the database has its own setting"),
        Kind::Sequence(_) => (&mut imported.sequences, "the database has its own sequence"),
        Kind::Index(_) => (&mut imported.indexes, "the database has an index with this name"),
        Kind::Version(_) => (
            &mut imported.revisions,
            "the document already has a history here, or its rule keeps fewer versions",
        ),
    };
    if is_skipped {
        omit(totals, plural_of(kind), name_of(kind), reason);
        return;
    }
    *count += 1;
    if matches!(kind, Kind::Expiration(it) if it.settings.as_ref().is_some_and(|it| it.disabled)) {
        warn(totals, "expiration is off, as in the source: documents stay past their expiry time");
    }
}

/// Records a write that the database deletes again at once.
pub(super) fn omit_expired(totals: &mut ImportDatabaseResponse, write: &DocumentWrite) {
    if matches!(write.operation, Some(Operation::PutValue(_))) {
        omit(totals, "expired", &write.id, "the compare-exchange value has expired");
        return;
    }
    omit(totals, "expired", &write.id, "the document has expired");
    let warning = "the file has documents that have already expired, and the database deletes them. To keep them, \
                   turn off expiration and import the file again";
    warn(totals, warning);
}

pub(super) fn omit(totals: &mut ImportDatabaseResponse, kind: &str, id: &str, reason: &str) {
    *totals.skipped.entry(kind.to_owned()).or_default() += 1;
    list_omission(&mut totals.omissions, kind, id, reason);
}

fn warn(totals: &mut ImportDatabaseResponse, warning: &str) {
    if !totals.warnings.iter().any(|it| it == warning) {
        totals.warnings.push(warning.to_owned());
    }
}

pub(super) fn has_bit(bits: &[u8], index: usize) -> bool {
    bits.get(index / 8).is_some_and(|byte| byte & (1 << (index % 8)) != 0)
}
