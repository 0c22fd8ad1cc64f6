//! Runs exports on a snapshot of this node's replica, or on a node that has a replica.

use futures::{StreamExt as _, stream};
use prost::Message as _;
use rookery_authz::DatabasePermit;
use rookery_exchange::Exporter;
use rookery_proto::{
    Reason,
    exchange::v1::{ExportDatabaseRequest, ExportDatabaseResponse},
    log::v1::Refusal,
    peer::v1::{QueryStep, forward_request::Call, query_step::Action},
    refusal::refusal,
};
use tokio::time::Instant;

use super::{Messages, QueryKey, Streamed, refused, snapshot};
use crate::{Error, Group, Reads, limits};

/// The messages of a running export. Dropping the stream releases its snapshot.
pub type ExportMessages = Messages<ExportDatabaseResponse>;

impl Streamed for ExportDatabaseResponse {
    fn call(step: QueryStep) -> Call {
        Call::Export(step)
    }

    fn is_last(&self) -> bool {
        self.summary.is_some()
    }

    fn interrupted() -> Refusal {
        refusal(
            Reason::ExportInterrupted,
            "the node that was running the export could not finish it; resume the export, or start it again",
        )
    }
}

impl Reads {
    /// Starts an export that contains all acknowledged writes. The deadline applies only to the start.
    ///
    /// # Errors
    /// Same as for [`Self::read`].
    pub async fn export(
        &self,
        permit: &DatabasePermit,
        request: &ExportDatabaseRequest,
        deadline: Instant,
    ) -> Result<ExportMessages, Error> {
        let work = async {
            let until = deadline + limits::STREAM_LIFE_MAX;
            let forward = || self.query_there(permit, request.encode_to_vec(), until);
            let Some(group) = self.groups.readable_replica(permit.database(), false) else {
                return forward().await;
            };
            match self.groups.linearize_or(&group, deadline, forward).await? {
                Some(messages) => Ok(messages),
                None => export_here(&group, permit, request),
            }
        };
        self.local.cancel_if_deleted(permit.database(), std::pin::pin!(work)).await
    }

    /// Starts, continues or cancels an export for another node. Cancelling needs no permit.
    pub(crate) async fn serve_forwarded_export(
        &self,
        permit: Result<DatabasePermit, Error>,
        key: QueryKey,
        step: QueryStep,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let exports = &self.queries.exports;
        if matches!(step.action, Some(Action::Cancel(_))) {
            exports.close(key);
            return Ok(Vec::new());
        }
        let permit = permit?;
        if let Some(Action::Start(bytes)) = step.action {
            let request = ExportDatabaseRequest::decode(bytes.as_slice()).map_err(|_| {
                Error::refused(Reason::InvalidArgument, "the forwarded export is malformed")
            })?;
            let group =
                self.groups.serving_group(permit.database().into()).ok_or(Error::NotLeader)?;
            self.groups.linearize_unless_behind(&group, deadline).await?;
            let messages = export_here(&group, &permit, &request)?;
            exports.open(key, messages, deadline + limits::STREAM_LIFE_MAX)?;
        }
        let time_left = deadline.saturating_duration_since(Instant::now());
        exports.poll(key, limits::FORWARDED_QUERY_POLL.min(time_left / 2)).await
    }
}

fn export_here(
    group: &Group,
    permit: &DatabasePermit,
    request: &ExportDatabaseRequest,
) -> Result<ExportMessages, Error> {
    let view = snapshot(group, permit.revision())?;
    let mut exporter = Exporter::new(view.read, view.space, view.position.index, request.format());
    if !request.after_id.is_empty() {
        exporter.resume_after(&request.after_id, request.earlier_documents);
    }
    Ok(stream::try_unfold(Some(exporter), next_message).boxed())
}

async fn next_message(
    exporter: Option<Exporter>,
) -> Result<Option<(ExportDatabaseResponse, Option<Exporter>)>, Error> {
    let Some(mut exporter) = exporter else { return Ok(None) };
    let task = tokio::task::spawn_blocking(move || (exporter.next_message(), exporter));
    let (message, exporter) =
        task.await.map_err(|_| refused(ExportDatabaseResponse::interrupted()))?;
    let message = message?;
    let exporter = (!message.is_last()).then_some(exporter);
    Ok(Some((message, exporter)))
}
