//! The licence service, and the notice that the support contract ends.

use std::sync::Arc;

use rookery_base::names::Timestamp;
use rookery_cluster::expiry_threshold;
use rookery_edge::{decision::Call, expiry::days_left};
use rookery_proto::{
    config::v1::{
        ActivateLicenceRequest, ActivateLicenceResponse, GetLicenceRequest, GetLicenceResponse,
        SetLicenceLimitsRequest, SetLicenceLimitsResponse, SupportContract,
    },
    log::v1::{ActivateLicence, SetLicenceLimits, cluster_command::Command},
    security::v1::Notification,
};
use tonic::Status;

use crate::{Services, propose, request_id};

const DAY_MS: i64 = 24 * 3600 * 1000;

service! {
    /// The licence service.
}

impl Service {
    pub(crate) async fn get_licence(
        &self,
        call: Call<GetLicenceRequest>,
    ) -> Result<GetLicenceResponse, Status> {
        let (licence, at) = (call.context.registry.licence(), call.context.at);
        Ok(GetLicenceResponse {
            contract: licence.contract.clone(),
            contract_ended: licence
                .contract
                .as_ref()
                .is_some_and(|it| it.valid_until_unix_ms < at.0),
            databases_max: licence.databases_max,
            tasks_max: licence.tasks_max,
        })
    }

    pub(crate) async fn activate_licence(
        &self,
        call: Call<ActivateLicenceRequest>,
    ) -> Result<ActivateLicenceResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let activate = ActivateLicence { contract: request.contract };
        propose(&self.0, permit, &context, id, Command::ActivateLicence(activate)).await?;
        Ok(ActivateLicenceResponse {})
    }

    pub(crate) async fn set_licence_limits(
        &self,
        call: Call<SetLicenceLimitsRequest>,
    ) -> Result<SetLicenceLimitsResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let set =
            SetLicenceLimits { databases_max: request.databases_max, tasks_max: request.tasks_max };
        propose(&self.0, permit, &context, id, Command::SetLicenceLimits(set)).await?;
        Ok(SetLicenceLimitsResponse {})
    }
}

/// Returns the notice for a contract that has ended or ends within 30 days.
pub(crate) fn notification(contract: &SupportContract, at: Timestamp) -> Option<Notification> {
    let end = Timestamp(contract.valid_until_unix_ms);
    let threshold = expiry_threshold(end, at)?;
    let (kind, message) = match threshold {
        0 => {
            ("SUPPORT_CONTRACT_ENDED", "The support contract has ended. All features keep working.")
        }
        _ => ("SUPPORT_CONTRACT_ENDS", "The support contract ends soon."),
    };
    let severity = match threshold {
        30 => "info",
        _ => "warning",
    };
    Some(Notification {
        kind: kind.to_owned(),
        severity: severity.to_owned(),
        message: message.to_owned(),
        name: contract.holder.clone(),
        not_after_unix_ms: end.0,
        days_left: days_left(end, at),
        since_unix_ms: end.0.saturating_sub(i64::from(threshold) * DAY_MS),
        ..Notification::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_starts_30_days_before_the_end_and_is_never_an_error() {
        let at = Timestamp(1_000 * DAY_MS);
        for (left_ms, expected) in [
            (30 * DAY_MS + 1, None),
            (30 * DAY_MS, Some("info SUPPORT_CONTRACT_ENDS")),
            (0, Some("warning SUPPORT_CONTRACT_ENDS")),
            (-1, Some("warning SUPPORT_CONTRACT_ENDED")),
        ] {
            let contract =
                SupportContract { valid_until_unix_ms: at.0 + left_ms, ..Default::default() };
            let found =
                notification(&contract, at).map(|it| format!("{} {}", it.severity, it.kind));
            assert_eq!(found.as_deref(), expected, "{left_ms} ms left");
        }
    }
}
