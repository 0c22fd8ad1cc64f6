//! Answers the challenges of an ACME authority. The answers are in the registry, so every node can give those of all
//! nodes. They are public, and need no authorization.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Path, State},
    routing::get,
};
use http::StatusCode;
use rookery_pki::tls;
use rookery_proto::{log::v1::AcmeAnswer, security::v1::AcmeChallenge};
use rustls::ServerConfig;

use crate::Edge;

/// Returns the router of the listener for http-01. It serves nothing but the answers.
pub fn router(edge: Arc<Edge>) -> Router {
    Router::new().route("/.well-known/acme-challenge/{token}", get(http_answer)).with_state(edge)
}

/// Adds tls-alpn-01 to the TLS configuration of the client listener.
#[must_use]
pub fn with_challenges(config: &ServerConfig, edge: Arc<Edge>) -> Arc<ServerConfig> {
    tls::acme::with_challenges(config, move |name| {
        find(&edge, AcmeChallenge::TlsAlpn, |answer| answer.name.eq_ignore_ascii_case(name))
    })
}

async fn http_answer(
    State(edge): State<Arc<Edge>>,
    Path(token): Path<String>,
) -> Result<String, StatusCode> {
    let found = find(&edge, AcmeChallenge::Http, |answer| {
        answer.key_authorization.split_once('.').is_some_and(|(own, _)| own == token)
    });
    found.ok_or(StatusCode::NOT_FOUND)
}

fn find(
    edge: &Edge,
    challenge: AcmeChallenge,
    is_wanted: impl Fn(&AcmeAnswer) -> bool,
) -> Option<String> {
    let registry = edge.consensus.local.registry();
    let found = registry.acme_answers(challenge, edge.clock.wall()).find(|it| is_wanted(it));
    found.map(|answer| answer.key_authorization.clone())
}
