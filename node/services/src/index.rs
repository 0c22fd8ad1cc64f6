//! The index service: creates, changes and deletes indexes. Each call is recorded in the audit log first.

use std::sync::Arc;

use rookery_edge::decision::DatabaseCall;
use rookery_proto::{
    index::v1::{
        DeleteIndexRequest, DeleteIndexResponse, IndexDefinition, PutIndexRequest,
        PutIndexResponse, ResetIndexRequest, ResetIndexResponse, SetIndexStateRequest,
        SetIndexStateResponse,
    },
    log::v1::{self as log, database_command::Command},
};
use tonic::Status;

use crate::Services;

service! {
    /// The index service.
}

impl Service {
    pub(crate) async fn put_index(
        &self,
        call: DatabaseCall<PutIndexRequest>,
    ) -> Result<PutIndexResponse, Status> {
        let PutIndexRequest { definition, expected_revision, .. } = call.message.clone();
        let details = definition.as_ref().map(describe).unwrap_or_default();
        let command = Command::PutIndex(log::PutIndex { definition, expected_revision });
        let (outcome, position) = self.0.administer_database(call, command, details).await?;
        Ok(PutIndexResponse {
            revision: outcome.index_revision,
            changed: outcome.index_changed,
            position,
        })
    }

    pub(crate) async fn delete_index(
        &self,
        call: DatabaseCall<DeleteIndexRequest>,
    ) -> Result<DeleteIndexResponse, Status> {
        let name = call.message.name.clone();
        let details = format!("index {name}");
        let command = Command::DeleteIndex(log::DeleteIndex { name });
        let (_, position) = self.0.administer_database(call, command, details).await?;
        Ok(DeleteIndexResponse { position })
    }

    pub(crate) async fn set_index_state(
        &self,
        call: DatabaseCall<SetIndexStateRequest>,
    ) -> Result<SetIndexStateResponse, Status> {
        let SetIndexStateRequest { name, action, .. } = call.message.clone();
        let verb =
            call.message.action().as_str_name().trim_start_matches("INDEX_ACTION_").to_lowercase();
        let details = match name.as_str() {
            "" => format!("{verb} all indexes"),
            name => format!("{verb} index {name}"),
        };
        let command = Command::SetIndexState(log::SetIndexState { name, action });
        let (outcome, position) = self.0.administer_database(call, command, details).await?;
        Ok(SetIndexStateResponse { changed: outcome.index_changed, position })
    }

    pub(crate) async fn reset_index(
        &self,
        call: DatabaseCall<ResetIndexRequest>,
    ) -> Result<ResetIndexResponse, Status> {
        let name = call.message.name.clone();
        let details = format!("reset index {name}");
        let command = Command::ResetIndex(log::ResetIndex { name });
        let (_, position) = self.0.administer_database(call, command, details).await?;
        Ok(ResetIndexResponse { position })
    }
}

/// Describes a definition for the audit log.
fn describe(definition: &IndexDefinition) -> String {
    let IndexDefinition { name, collection, fields, group_by, sum, unique } = definition;
    let fields = fields.iter().map(|field| (if field.text { "text " } else { "" }, &field.path));
    let parts: Vec<String> = fields
        .chain(group_by.iter().map(|path| ("group by ", path)))
        .chain(sum.iter().map(|path| ("sum ", path)))
        .map(|(role, path)| format!("{role}{path:?}"))
        .collect();
    let unique = if *unique { "unique " } else { "" };
    format!("{unique}index {name} on {collection:?}: {}", parts.join(", "))
}
