//! Puts the services and pages of the client listener behind their checks.

use std::sync::Arc;

use axum::{middleware, routing::get};
use rookery_edge::{
    Edge, Pages, admission, grpc::Endpoints, health, landing, listener::Handler,
    pipeline::Pipeline, reflection,
};
use rookery_services::Services;
use tonic_health::pb::health_server::HealthServer;

const PAGES: Pages = Pages { label: rookery_studio::label, is_upload: rookery_studio::is_upload };

/// Returns the handler for the client listener.
///
/// # Errors
/// The embedded API description cannot be read.
pub fn of_clients(services: &Arc<Services>) -> Result<Handler, tonic_reflection::server::Error> {
    around(rookery_services::of_clients(services), &services.edge)
}

/// Adds health checks, reflection, the pages and the checks to the services.
///
/// # Errors
/// Same as for [`of_clients`].
pub fn around(
    mut endpoints: Endpoints,
    edge: &Arc<Edge>,
) -> Result<Handler, tonic_reflection::server::Error> {
    endpoints.add(HealthServer::new(health::Health::new(edge.consensus.clone())));
    endpoints.add(reflection::v1(edge)?);
    endpoints.add(reflection::v1alpha(edge)?);
    let contract = Pipeline::new(edge, endpoints);
    // The Studio and the HTTP API are regular clients of these services. Their calls pass through the same checks.
    let forms = middleware::from_fn_with_state((edge.clone(), PAGES), admission::admit_form);
    let studio = rookery_studio::router(contract.clone().into_router()).layer(forms);
    let pages = studio.route("/", get(landing::page));
    Ok(Handler::Pipeline(contract.with_pages(PAGES, pages, rookery_http::api(contract.clone()))))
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
