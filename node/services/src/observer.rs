//! The observer service: the log of decisions, and the switch that suspends them.

use std::sync::Arc;

use rookery_database::page_token::Binding;
use rookery_edge::{convert, decision::Call};
use rookery_proto::{
    cluster::v1::{
        Decision, ListDecisionsRequest, ListDecisionsResponse, ResumeObserverRequest,
        ResumeObserverResponse, SuspendObserverRequest, SuspendObserverResponse,
    },
    log::v1::{DecisionRecord, SetObserverState, cluster_command::Command},
};
use tonic::Status;

use crate::{Services, page_size, page_start, propose, request_id};

service! {
    /// The observer service.
}

impl Service {
    pub(crate) async fn list_decisions(
        &self,
        call: Call<ListDecisionsRequest>,
    ) -> Result<ListDecisionsResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let size = page_size(request.page_size)?;
        let binding = Binding::new(context.thumbprint(), "decisions");
        let newest = match page_start(&binding, &request.page_token)? {
            None => u64::MAX,
            Some(position) => {
                <[u8; 8]>::try_from(position).map(u64::from_be_bytes).map_err(|_| {
                    convert::invalid("page_token", "must come from the previous page of this list")
                })?
            }
        };
        let consensus = &self.0.consensus;
        let found =
            consensus.groups.observer_decisions(&permit, newest, size + 1, context.deadline).await;
        let mut found = found.map_err(convert::status)?.into_iter();
        let decisions = found.by_ref().take(size).map(decision).collect();
        let next = found.next().map(|next| binding.encode(&next.sequence.to_be_bytes()));
        Ok(ListDecisionsResponse {
            decisions,
            next_page_token: next.unwrap_or_default(),
            suspended: consensus.local.registry().is_observer_suspended(),
        })
    }

    pub(crate) async fn suspend_observer(
        &self,
        call: Call<SuspendObserverRequest>,
    ) -> Result<SuspendObserverResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let command = Command::SetObserverState(SetObserverState { suspended: true });
        propose(&self.0, permit, &context, id, command).await?;
        Ok(SuspendObserverResponse {})
    }

    pub(crate) async fn resume_observer(
        &self,
        call: Call<ResumeObserverRequest>,
    ) -> Result<ResumeObserverResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let command = Command::SetObserverState(SetObserverState { suspended: false });
        propose(&self.0, permit, &context, id, command).await?;
        Ok(ResumeObserverResponse {})
    }
}

fn decision(record: DecisionRecord) -> Decision {
    let DecisionRecord { index, at_unix_ms, subject, decision, reason, .. } = record;
    Decision { index, at_unix_ms, subject, decision, reason }
}
