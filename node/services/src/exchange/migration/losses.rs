//! Records what a migration leaves out, and shows it in the progress.

use rookery_exchange::{Report, list_omission, plural_of};
use rookery_proto::{
    Reason,
    log::v1::{
        BackupDocument, BackupItem, ImportItem, OperationProgress, backup_item::Item,
        import_item::Kind,
    },
    operation::v1::ItemFailure,
};

use crate::limits;

/// What the new database drops, although the reader of the export has accepted it.
pub(super) struct Losses {
    started_unix_ms: i64,
    documents_expire: bool,
    report: Report,
}

impl Losses {
    pub(super) fn new(started_unix_ms: i64) -> Self {
        Self { started_unix_ms, documents_expire: true, report: Report::default() }
    }

    /// Finds the documents that the database will delete as soon as it serves clients.
    pub(super) fn find_expired(&mut self, items: &[BackupItem]) {
        for item in items.iter().filter_map(|it| it.item.as_ref()) {
            if let Item::Imported(ImportItem { kind: Some(Kind::Expiration(it)) }) = item {
                self.documents_expire = it.settings.as_ref().is_none_or(|it| !it.disabled);
            } else if let Item::Document(BackupDocument { id, record: Some(record) }) = item
                && self.documents_expire
                && (1..=self.started_unix_ms).contains(&record.expires_unix_ms)
            {
                self.count("expired", 1);
                let reason = "the document has expired";
                list_omission(&mut self.report.omissions, "expired", id, reason);
            }
        }
    }

    pub(super) fn count(&mut self, kind: &str, count: u64) {
        if count > 0 {
            *self.report.skipped.entry(kind.to_owned()).or_default() += count;
        }
    }

    /// Adds these losses and those of the reader to the progress. They are listed, but do not count as failed.
    pub(super) fn show(self, reader: Report, progress: &mut OperationProgress) {
        for (kind, count) in reader.skipped.into_iter().chain(self.report.skipped) {
            *progress.counts.entry(format!("skipped {kind}")).or_default() += count;
        }
        let omissions = reader.omissions.into_iter().chain(self.report.omissions);
        let omissions =
            omissions.map(|it| format!("skipped ({}): \"{}\": {}", it.kind, it.id, it.reason));
        let mut bytes = 0;
        for message in reader.problems.into_iter().chain(reader.warnings).chain(omissions) {
            let reason = Reason::InvalidArgument.to_string();
            let failure = ItemFailure { id: String::new(), reason, message };
            bytes += prost::Message::encoded_len(&failure);
            if bytes > limits::MIGRATION_PROBLEMS_BYTES_MAX {
                break;
            }
            progress.failures.push(failure);
        }
    }
}

/// Returns the name under which the items of a batch are counted if the database skips them.
pub(super) fn kind_of(items: &[BackupItem]) -> &'static str {
    if let Some(Item::Imported(ImportItem { kind: Some(kind) })) =
        items.first().and_then(|it| it.item.as_ref())
    {
        plural_of(kind)
    } else {
        "counters"
    }
}
