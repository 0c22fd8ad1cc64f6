//! Rows and requests for outbound connections.

use rookery_proto::{cluster::v1::GetRemoteBuildRequest, security::v1::ChangeOutboundRulesRequest};

use super::{CLUSTER, Rule, TRUST, bytes};

pub(super) fn add_rows(mut add: impl FnMut(&str, &str, &'static str, Rule)) {
    add(TRUST, "ChangeOutboundRules", "", Rule::ClusterAdmin);
    add(CLUSTER, "GetRemoteBuild", "", Rule::Operator);
}

/// Returns a request that fails after authorization, so that no node connects anywhere.
pub(super) fn message(method: &str) -> Option<Vec<u8>> {
    Some(match method {
        "ChangeOutboundRules" => bytes(&ChangeOutboundRulesRequest::default()),
        "GetRemoteBuild" => {
            bytes(&GetRemoteBuildRequest { address: "a.example:443".into(), plaintext: false })
        }
        _ => return None,
    })
}
