//! The revision service: restores and deletes old versions, and sets the revision rules.

use std::sync::Arc;

use rookery_edge::{
    convert,
    decision::{Call, DatabaseCall},
};
use rookery_proto::{
    document::v1::{
        DeleteRevisionsRequest, DeleteRevisionsResponse, RevertDatabaseRequest,
        RevertDatabaseResponse, RevertDocumentRequest, RevertDocumentResponse, RevisionRule,
        SetRevisionSettingsRequest, SetRevisionSettingsResponse,
    },
    log::v1::{self as log, document_write::Operation, start_operation::Task},
};
use tonic::Status;

use crate::{Services, database_commands::log_write};

service! {
    /// The revision service.
}

impl Service {
    pub(crate) async fn revert_document(
        &self,
        call: DatabaseCall<RevertDocumentRequest>,
    ) -> Result<RevertDocumentResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let revert = log::RevertDocument { etag: request.etag };
        let write = log_write(request.id, request.precondition, Operation::Revert(revert))?;
        let (result, position) =
            self.0.write_one(permit, &context, &request.request_id, write).await?;
        Ok(RevertDocumentResponse { etag: result.etag, changed: !result.unchanged, position })
    }

    pub(crate) async fn revert_database(
        &self,
        call: DatabaseCall<RevertDatabaseRequest>,
    ) -> Result<RevertDatabaseResponse, Status> {
        let RevertDatabaseRequest { to_unix_ms, collection, .. } = call.message.clone();
        let time = jiff::Timestamp::from_millisecond(to_unix_ms)
            .map_err(|_| convert::invalid("to_unix_ms", "is not a valid time"))?;
        let scope = if collection.is_empty() { "all collections" } else { &collection };
        let start = log::StartOperation {
            unit: "documents".to_owned(),
            description: format!("revert {scope} to {time}"),
            task: Some(Task::RevertDatabase(log::RevertDatabase { to_unix_ms, collection })),
            ..log::StartOperation::default()
        };
        Ok(RevertDatabaseResponse { operation_id: self.0.start_operation(call, start).await? })
    }

    pub(crate) async fn delete_revisions(
        &self,
        call: DatabaseCall<DeleteRevisionsRequest>,
    ) -> Result<DeleteRevisionsResponse, Status> {
        let id = call.message.id.clone();
        let details = format!("document {id}");
        let command = log::database_command::Command::DeleteRevisions(log::DeleteRevisions { id });
        let (outcome, position) = self.0.administer_database(call, command, details).await?;
        Ok(DeleteRevisionsResponse { deleted: outcome.deleted_versions, position })
    }

    pub(crate) async fn set_revision_settings(
        &self,
        call: DatabaseCall<SetRevisionSettingsRequest>,
    ) -> Result<SetRevisionSettingsResponse, Status> {
        let SetRevisionSettingsRequest { rules, expected_etag, .. } = call.message.clone();
        let details =
            format!("rules: [{}]", rules.iter().map(describe).collect::<Vec<_>>().join("; "));
        let command = log::database_command::Command::SetRevisionRules(log::SetRevisionRules {
            rules,
            expected_etag,
        });
        let (outcome, _) = self.0.administer_database(call, command, details).await?;
        let operation_id = outcome.operation_id.to_string();
        Ok(SetRevisionSettingsResponse { etag: outcome.settings_etag, operation_id })
    }
}

/// Describes a rule for the audit log.
fn describe(rule: &RevisionRule) -> String {
    let collection = match rule.collection.as_str() {
        "" => "default".to_owned(),
        name => format!("{name:?}"),
    };
    if rule.disabled {
        return format!("{collection}: off");
    }
    let age = match rule.age_max_seconds {
        0 => String::new(),
        seconds => format!(" for {seconds} s"),
    };
    let purge = if rule.purge_on_delete { ", purge on delete" } else { "" };
    format!("{collection}: {} versions{age}{purge}", rule.versions_max)
}
