//! The conflict service: merges versions from other databases, and manages conflicts, rules and sources.

use std::sync::Arc;

use rookery_edge::{
    convert,
    decision::{Call, DatabaseCall},
};
use rookery_proto::{
    document::v1::{
        AcceptSourceRequest, AcceptSourceResponse, ConflictRule, MergeDocumentsRequest,
        MergeDocumentsResponse, ResolveConflictRequest, ResolveConflictResponse,
        SetConflictRulesRequest, SetConflictRulesResponse, conflict_resolution::Choice,
    },
    log::v1::{self as log, database_command::Command},
};
use tonic::Status;

use super::{Services, parse};

service! {
    /// The conflict service.
}

impl Service {
    pub(crate) async fn merge_documents(
        &self,
        call: DatabaseCall<MergeDocumentsRequest>,
    ) -> Result<MergeDocumentsResponse, Status> {
        let local_source = local_source(&call);
        let Call { message: request, permit, context, .. } = call;
        let sender = context.thumbprint().map(|it| context.registry.primary(&it).to_string());
        let merge = Command::MergeDocuments(log::MergeDocuments {
            versions: request.versions,
            local_source,
            sender: sender.unwrap_or_default(),
        });
        let command = log::DatabaseCommand { writes: Vec::new(), command: Some(merge) };
        let id = &request.request_id;
        let (outcome, position) =
            self.0.change_database(permit, &context, id, command, convert::refusal).await?;
        Ok(MergeDocumentsResponse { counts: outcome.merge_counts, position })
    }

    pub(crate) async fn accept_source(
        &self,
        call: DatabaseCall<AcceptSourceRequest>,
    ) -> Result<AcceptSourceResponse, Status> {
        let AcceptSourceRequest { source, thumbprint, revoke, .. } = call.message.clone();
        let thumbprint =
            call.context.registry.primary(&parse::thumbprint(&thumbprint)?).to_string();
        let verb = if revoke { "revoke" } else { "accept" };
        let details = format!("source {source}: {verb} certificate {thumbprint}");
        let command = Command::AcceptSource(log::AcceptSource { source, thumbprint, revoke });
        let (outcome, _) = self.0.administer_database(call, command, details).await?;
        Ok(AcceptSourceResponse { thumbprints: outcome.source_thumbprints })
    }

    pub(crate) async fn resolve_conflict(
        &self,
        mut call: DatabaseCall<ResolveConflictRequest>,
    ) -> Result<ResolveConflictResponse, Status> {
        let resolution = call.message.resolution.take();
        let ResolveConflictRequest { id, expected_etag, .. } = call.message.clone();
        let details = match resolution.as_ref().and_then(|it| it.choice.as_ref()) {
            Some(Choice::Keep(number)) => format!("keep version {number} of document {id}"),
            Some(Choice::Json(_)) => format!("replace document {id}"),
            Some(Choice::Delete(_)) | None => format!("delete document {id}"),
        };
        let command =
            Command::ResolveConflict(log::ResolveConflict { id, resolution, expected_etag });
        let (outcome, position) = self.0.administer_database(call, command, details).await?;
        Ok(ResolveConflictResponse { etag: outcome.resolved_etag, position })
    }

    pub(crate) async fn set_conflict_rules(
        &self,
        call: DatabaseCall<SetConflictRulesRequest>,
    ) -> Result<SetConflictRulesResponse, Status> {
        let SetConflictRulesRequest { rules, expected_etag, .. } = call.message.clone();
        let details = format!("rules: [{}]", Vec::from_iter(rules.iter().map(describe)).join("; "));
        let set = log::SetConflictRules { rules, expected_etag, local_source: local_source(&call) };
        let (outcome, _) =
            self.0.administer_database(call, Command::SetConflictRules(set), details).await?;
        Ok(SetConflictRulesResponse { etag: outcome.settings_etag })
    }
}

fn local_source<R>(call: &DatabaseCall<R>) -> String {
    rookery_database::source_id(call.context.registry.founding_id(), call.permit.database())
}

/// Describes a rule for the audit log.
fn describe(rule: &ConflictRule) -> String {
    let strategy = format!("{:?}", rule.strategy()).to_lowercase();
    match rule.collection.as_str() {
        "" => format!("default: {strategy}"),
        name => format!("{name:?}: {strategy}"),
    }
}
