//! The ACME service (ADR 52). Its handlers only change the registry. Each node then orders its own certificate.
//!
//! | file | what it does |
//! | --- | --- |
//! | `job` | starts an order when it is due, installs the certificate and reports the result |
//! | `order` | publishes the answers of one order, and obtains its certificate |
//! | `schedule` | computes when the next order is due |

pub(crate) mod job;
mod order;
mod schedule;

use std::sync::Arc;

use rookery_base::{cpu, names::NodeId};
use rookery_edge::decision::Call;
use rookery_proto::{
    log::v1::{AcmeNodeRecord, RequestAcmeRenewal, SetAcmeSettings, cluster_command::Command},
    security::v1::{
        AcmeNodeStatus, GetAcmeStatusRequest, GetAcmeStatusResponse, RenewAcmeCertificateRequest,
        RenewAcmeCertificateResponse, SetAcmeSettingsRequest, SetAcmeSettingsResponse,
    },
};
use tonic::Status;

use crate::{Services, propose, request_id};

service! {
    /// The ACME service.
}

impl Service {
    pub(crate) async fn set_acme_settings(
        &self,
        call: Call<SetAcmeSettingsRequest>,
    ) -> Result<SetAcmeSettingsResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        cpu::heavy_step().await; // The settings can contain many certificates.
        let set = SetAcmeSettings { settings: request.settings };
        propose(&self.0, permit, &context, id, Command::SetAcmeSettings(set)).await?;
        Ok(SetAcmeSettingsResponse {})
    }

    pub(crate) async fn renew_acme_certificate(
        &self,
        call: Call<RenewAcmeCertificateRequest>,
    ) -> Result<RenewAcmeCertificateResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let renew = RequestAcmeRenewal { node: request.node };
        propose(&self.0, permit, &context, id, Command::RequestAcmeRenewal(renew)).await?;
        Ok(RenewAcmeCertificateResponse {})
    }

    pub(crate) async fn get_acme_status(
        &self,
        call: Call<GetAcmeStatusRequest>,
    ) -> Result<GetAcmeStatusResponse, Status> {
        let registry = &call.context.registry;
        let nodes = registry.nodes();
        let nodes = nodes.map(|node| status(&node.name, registry.acme_node(NodeId(node.id))));
        let settings = registry.acme().and_then(|record| record.settings.clone());
        Ok(GetAcmeStatusResponse { settings, nodes: nodes.collect() })
    }
}

fn status(node: &str, record: AcmeNodeRecord) -> AcmeNodeStatus {
    let state = match &record.result {
        _ if record.order.is_some() => "ordering",
        None => "unused",
        Some(result) if record.requested_revision > result.began_revision => "requested",
        Some(result) if result.failures > 0 => "failed",
        Some(_) => "issued",
    };
    let result = record.result.unwrap_or_default();
    AcmeNodeStatus {
        node: node.to_owned(),
        state: state.to_owned(),
        names: result.names,
        thumbprint: hex::encode(result.thumbprint),
        next_order_unix_ms: result.next_order_unix_ms,
        failures: result.failures,
        error: result.error,
    }
}
