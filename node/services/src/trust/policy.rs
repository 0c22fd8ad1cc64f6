//! Converts the security policy to and from API messages.

use rookery_authz::{Clearance, Permit};
use rookery_edge::{Edge, convert, decision::CallContext};
use rookery_proto::{
    log::v1::{self as log, cluster_command::Command},
    security::v1::{
        ChangeOutboundRulesRequest, Renewal as RenewalNumber, SecurityPolicy,
        SetSecurityPolicyRequest,
    },
};
use tonic::Status;

use crate::{parse, propose, request_id, unexpected_outcome};

/// Returns the policy as an API message.
pub(super) fn shown(policy: &rookery_cluster::SecurityPolicy) -> SecurityPolicy {
    let renewal = match policy.renewal {
        rookery_cluster::Renewal::Explicit => RenewalNumber::Explicit,
        rookery_cluster::Renewal::SameKeySameIssuer => RenewalNumber::SameKeySameIssuer,
    };
    SecurityPolicy {
        renewal: renewal.into(),
        renewal_for_cluster_admin: policy.renewal_for_cluster_admin,
        second_factor_required_for: policy
            .second_factor_required_for
            .iter()
            .map(|clearance| i32::from(*clearance))
            .collect(),
        outbound_rules: policy.outbound_rules.clone(),
        backup_keep_days_min: Some(policy.backup_keep_days()),
        etag: policy.revision.to_string(),
    }
}

fn renewal(number: i32) -> Result<rookery_cluster::Renewal, Status> {
    match RenewalNumber::try_from(number) {
        Ok(RenewalNumber::Explicit) => Ok(rookery_cluster::Renewal::Explicit),
        Ok(RenewalNumber::SameKeySameIssuer) => Ok(rookery_cluster::Renewal::SameKeySameIssuer),
        Ok(RenewalNumber::Unspecified) | Err(_) => {
            let why = "must be explicit or same-key-same-issuer";
            Err(convert::invalid("policy.renewal", why))
        }
    }
}

fn clearances(numbers: &[i32]) -> Result<Vec<u32>, Status> {
    let parsed = numbers.iter().enumerate().map(|(place, number)| {
        let field = format!("policy.second_factor_required_for[{place}]");
        Clearance::try_from(*number).map_err(|why| convert::invalid(&field, why))
    });
    let mut parsed = parsed.map(|it| it.map(Clearance::number)).collect::<Result<Vec<_>, _>>()?;
    parsed.sort_unstable();
    Ok(parsed)
}

/// Replaces the security policy.
pub(super) async fn set(
    edge: &Edge,
    permit: Permit,
    context: &CallContext,
    request: SetSecurityPolicyRequest,
) -> Result<SecurityPolicy, Status> {
    let id = request_id(&request.request_id)?;
    let policy = request.policy.ok_or_else(|| convert::invalid("policy", "is required"))?;
    let record = log::SecurityPolicyRecord {
        renewal: renewal(policy.renewal)?.number(),
        renewal_for_cluster_admin: policy.renewal_for_cluster_admin,
        second_factor_required_for: clearances(&policy.second_factor_required_for)?,
        outbound_rules: Vec::new(),
        backup_keep_days_min: policy.backup_keep_days_min,
        revision: 0,
    };
    let set = log::SetSecurityPolicy {
        policy: Some(record),
        expected_revision: parse::revision(&request.expected_etag)?,
    };
    new_policy(propose(edge, permit, context, id, Command::SetSecurityPolicy(set)).await?)
}

/// Adds and removes outbound rules.
pub(super) async fn change_outbound_rules(
    edge: &Edge,
    permit: Permit,
    context: &CallContext,
    request: ChangeOutboundRulesRequest,
) -> Result<SecurityPolicy, Status> {
    let id = request_id(&request.request_id)?;
    let change = log::ChangeOutboundRules { allow: request.allow, remove: request.remove };
    new_policy(propose(edge, permit, context, id, Command::ChangeOutboundRules(change)).await?)
}

fn new_policy(outcome: log::cluster_outcome::Outcome) -> Result<SecurityPolicy, Status> {
    let log::cluster_outcome::Outcome::SecurityPolicy(record) = outcome else {
        return Err(unexpected_outcome());
    };
    let policy = rookery_cluster::SecurityPolicy::try_from(record)
        .map_err(|why| convert::internal("The policy could not be read", why))?;
    Ok(shown(&policy))
}
