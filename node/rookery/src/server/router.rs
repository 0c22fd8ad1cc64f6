//! The client listener's router: services, pages, and the layers that every call passes through.

use std::sync::Arc;

use axum::{Router, middleware, routing::get};
use rookery_edge::{
    Edge, Pages, admission, call, grpc::admitted, health, landing, own_expiry, reflection,
};
use rookery_services::Services;
use tonic_health::pb::health_server::HealthServer;

const PAGES: Pages = Pages { label: rookery_studio::label, is_upload: rookery_studio::is_upload };

/// Returns the router for the client listener.
///
/// # Errors
/// The embedded API description cannot be read.
pub fn of_clients(services: &Arc<Services>) -> Result<Router, tonic_reflection::server::Error> {
    around(rookery_services::of_clients(services), &services.edge)
}

/// Adds health checks, reflection, the pages and the common layers to a router of the services.
///
/// # Errors
/// Same as for [`of_clients`].
pub fn around(router: Router, edge: &Arc<Edge>) -> Result<Router, tonic_reflection::server::Error> {
    let health = HealthServer::new(health::Health::new(edge.consensus.clone()));
    let router = admitted(router, edge, health);
    let router = admitted(router, edge, reflection::v1(edge)?);
    let router = admitted(router, edge, reflection::v1alpha(edge)?);
    let count = middleware::from_fn_with_state((edge.metrics.clone(), PAGES), call::call);
    // gRPC itself returns UNIMPLEMENTED for an unknown method of a known service. `fallback` handles all other paths.
    let expiry = middleware::from_fn_with_state(edge.clone(), own_expiry::refuse);
    // The Studio is a regular client of these services. Its calls pass through the same layers.
    let forms = middleware::from_fn_with_state((edge.clone(), PAGES), admission::admit_form);
    let studio = rookery_studio::router(router.clone().layer(count.clone())).layer(forms);
    let router = router.merge(studio).route("/", get(landing::page)).fallback(landing::unknown);
    Ok(router.layer(expiry).layer(count))
}

#[cfg(test)]
mod tests {
    use rookery_edge::rpcs::{Kind, Label, label};

    use super::*;

    #[test]
    fn labels_come_from_a_fixed_set() {
        use Kind::{Other, Page, Rpc};
        for (path, name, kind) in [
            (
                "/rookery.document.v1.DocumentService/GetDocument",
                "rookery.document.v1.DocumentService/GetDocument",
                Rpc,
            ),
            ("/grpc.health.v1.Health/Check", "grpc.health.v1.Health/Check", Rpc),
            ("/", "page", Page),
            ("/studio", "studio", Page),
            ("/studio/", "studio", Page),
            ("/studio/no-such-page", "studio", Page),
            ("/studio/assets/style-0123456789ab.css", "studio/assets", Page),
            ("/studio/certificates", "studio/certificates", Page),
            ("/studio/certificate/edit", "studio/certificates", Page),
            ("/studio/database/access", "studio/databases", Page),
            ("/studio/documents/export", "studio/documents", Page),
            ("/studio/cluster/node", "studio/cluster", Page),
            ("/studio/audit/live", "studio/audit", Page),
            ("", "other", Other),
            ("/favicon.ico", "other", Other),
            ("//rookery.document.v1.DocumentService/GetDocument", "other", Other),
            ("/rookery.document.v1.DocumentService/getdocument", "other", Other),
            ("/rookery.document.v1.DocumentService/GetDocument/", "other", Other),
        ] {
            assert_eq!(label(path, PAGES), Label { name, kind }, "{path}");
        }
    }
}
