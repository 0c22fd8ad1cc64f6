//! The client listener's router: services, pages, and the layers that every call passes through.

use std::sync::Arc;

use axum::{Router, middleware, routing::get};
use tonic_health::pb::health_server::HealthServer;

use crate::{
    edge::{admission, call, grpc::admitted, health, landing, own_expiry, reflection},
    services::{self, Services},
    studio,
};

/// Returns the router for the client listener.
///
/// # Errors
/// The embedded API description cannot be read.
pub fn of_clients(services: &Arc<Services>) -> Result<Router, tonic_reflection::server::Error> {
    let edge = &services.edge;
    let router = services::of_clients(services);
    let health = HealthServer::new(health::Health::new(edge.engine.clone()));
    let router = admitted(router, edge, health);
    let router = admitted(router, edge, reflection::v1(edge)?);
    let router = admitted(router, edge, reflection::v1alpha(edge)?);
    let count = middleware::from_fn_with_state(edge.metrics.clone(), call::call);
    // gRPC itself returns UNIMPLEMENTED for an unknown method of a known service. `fallback` handles all other paths.
    let expiry = middleware::from_fn_with_state(edge.clone(), own_expiry::refuse);
    // The Studio is a regular client of these services. Its calls pass through the same layers.
    let forms = middleware::from_fn_with_state(edge.clone(), admission::admit_form);
    let studio = studio::router(router.clone().layer(count.clone())).layer(forms);
    let router = router.merge(studio).route("/", get(landing::page)).fallback(landing::unknown);
    Ok(router.layer(expiry).layer(count))
}
