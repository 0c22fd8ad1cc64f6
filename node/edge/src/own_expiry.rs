//! Refuses clients when this node's own certificate has expired, except for calls that are needed to replace it.
//!
//! Most clients check the expiry themselves and disconnect. Other clients get an error that explains the reason. The
//! admin socket and the peer listener are not affected.

use axum::{
    extract::Request,
    response::{IntoResponse as _, Response},
};
use http::StatusCode;
use rookery_proto::Reason;
use tonic::Code;

use crate::{Edge, call, convert};

const MESSAGE: &str = "This node's certificate has expired, so the node refuses clients. An administrator must \
     replace the certificate files on the node or run `rookery cert server replace`.";

/// Calls that are still served after the node's certificate expires: those that replace it, and their prerequisites,
/// such as opening a second-factor session.
const ANSWERED: [&str; 11] = [
    "/rookery.security.v1.AcmeService/",
    "/rookery.security.v1.ServerCertificateService/",
    "/rookery.security.v1.SecurityService/WhoAmI",
    "/rookery.cluster.v1.ClusterService/GetTopology",
    "/rookery.cluster.v1.ClusterService/GetStatus",
    "/rookery.security.v1.SecondFactorService/LogIn",
    "/rookery.security.v1.SecondFactorService/LogOut",
    "/rookery.security.v1.SecondFactorService/GetSecondFactorStatus",
    "/rookery.security.v1.SecondFactorService/Enrol",
    "/rookery.security.v1.SecondFactorService/Confirm",
    "/grpc.health.v1.Health/",
];

/// Returns the response for a request that is refused.
pub(crate) fn refuse(edge: &Edge, request: &Request) -> Option<Response> {
    let expired = edge.node.identity.load().not_after() < edge.clock.wall();
    if !expired || is_answered(request.uri().path()) {
        return None;
    }
    if call::is_grpc(request.headers()) {
        let answer =
            convert::Answer::new(Code::Unavailable, Reason::ServerCertificateExpired, MESSAGE);
        return Some(answer.status().into_http());
    }
    Some((StatusCode::SERVICE_UNAVAILABLE, MESSAGE).into_response())
}

/// Returns whether a path is in [`ANSWERED`]. Entries that end with `/` match as prefixes.
fn is_answered(path: &str) -> bool {
    let is = |answered: &str| {
        if answered.ends_with('/') { path.starts_with(answered) } else { path == answered }
    };
    ANSWERED.iter().any(|answered| is(answered))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_needed_to_replace_the_certificate_are_served() {
        for (path, expected) in [
            ("/rookery.security.v1.ServerCertificateService/ReplaceServerCertificates", true),
            ("/rookery.security.v1.SecurityService/WhoAmI", true),
            ("/rookery.security.v1.SecondFactorService/LogIn", true),
            ("/rookery.security.v1.SecondFactorService/LogOut", true),
            ("/rookery.security.v1.SecondFactorService/GetSecondFactorStatus", true),
            ("/rookery.security.v1.SecondFactorService/Enrol", true),
            ("/rookery.security.v1.SecondFactorService/Confirm", true),
            ("/rookery.security.v1.SecondFactorService/Remove", false),
            ("/rookery.security.v1.SecondFactorService/LogInElsewhere", false),
            ("/rookery.security.v1.SecurityService/GenerateCertificate", false),
            ("/rookery.document.v1.DocumentService/Get", false),
        ] {
            assert_eq!(is_answered(path), expected, "{path}");
        }
    }
}
