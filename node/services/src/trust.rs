//! The trust service: explanations, unused certificates, well-known admins, the security policy and notifications.
//!
//! All data comes from the registry that was used to authorize the call. Only the security policy can be changed,
//! through the log.

mod explain;
mod lists;
mod policy;

use std::sync::Arc;

use rookery_authz::ServerOperation;
use rookery_edge::decision::Call;
use rookery_proto::security::v1::{
    ChangeOutboundRulesRequest, ChangeOutboundRulesResponse, ExplainRequest, ExplainResponse,
    GetSecurityPolicyRequest, GetSecurityPolicyResponse, ListNotificationsRequest,
    ListNotificationsResponse, ListUnusedRequest, ListUnusedResponse, ListWellKnownAdminsRequest,
    ListWellKnownAdminsResponse, SetSecurityPolicyRequest, SetSecurityPolicyResponse,
    WhoMayRequest, WhoMayResponse,
};
use tonic::Status;

use crate::Services;

service! {
    /// The trust service.
}

impl Service {
    /// Explains permissions. Registered callers may ask about their own certificate. Asking about other certificates
    /// requires permission to view certificates.
    pub(crate) async fn explain(
        &self,
        call: Call<ExplainRequest>,
    ) -> Result<ExplainResponse, Status> {
        let subject = explain::subject(&call.message.thumbprint, &call.context)?;
        if Some(subject) != call.context.thumbprint() {
            let _permit = call.also(&self.0, ServerOperation::ViewCertificate).await?;
        }
        explain::explain(&call.message, subject, &call.context)
    }

    pub(crate) async fn who_may(
        &self,
        call: Call<WhoMayRequest>,
    ) -> Result<WhoMayResponse, Status> {
        explain::who_may(&call.message, &call.context)
    }

    pub(crate) async fn list_unused(
        &self,
        call: Call<ListUnusedRequest>,
    ) -> Result<ListUnusedResponse, Status> {
        lists::unused(&call.message, &call.context)
    }

    pub(crate) async fn list_well_known_admins(
        &self,
        call: Call<ListWellKnownAdminsRequest>,
    ) -> Result<ListWellKnownAdminsResponse, Status> {
        Ok(lists::well_known(&call.context))
    }

    pub(crate) async fn get_security_policy(
        &self,
        call: Call<GetSecurityPolicyRequest>,
    ) -> Result<GetSecurityPolicyResponse, Status> {
        let Call { context, .. } = call;
        let policy = Some(policy::shown(context.registry.policy()));
        Ok(GetSecurityPolicyResponse { policy })
    }

    pub(crate) async fn set_security_policy(
        &self,
        call: Call<SetSecurityPolicyRequest>,
    ) -> Result<SetSecurityPolicyResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let policy = policy::set(&self.0, permit, &context, request).await?;
        Ok(SetSecurityPolicyResponse { policy: Some(policy) })
    }

    pub(crate) async fn change_outbound_rules(
        &self,
        call: Call<ChangeOutboundRulesRequest>,
    ) -> Result<ChangeOutboundRulesResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let policy = policy::change_outbound_rules(&self.0, permit, &context, request).await?;
        Ok(ChangeOutboundRulesResponse { policy: Some(policy) })
    }

    pub(crate) async fn list_notifications(
        &self,
        call: Call<ListNotificationsRequest>,
    ) -> Result<ListNotificationsResponse, Status> {
        let Call { message: request, context, .. } = call;
        lists::notifications(&request, &context)
    }
}
