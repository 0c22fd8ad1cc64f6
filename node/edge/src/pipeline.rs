//! The one layer between a client's request and its service or page (ADR 66).
//!
//! The checks are plain function calls in one future. Only pages pass through a router.
//!
//! **Invariant:** the services in [`Endpoints`] can be called only through a [`Pipeline`]. Clients in this process, such
//! as the Studio, therefore pass the same checks as those on the network.

use std::sync::Arc;

use axum::{Router, body::Body, extract::Request, response::Response};
use futures::future::BoxFuture;
use http::Method;
use tower::ServiceExt as _;

use crate::{
    Edge, Pages, call,
    grpc::{self, Endpoints},
    http_api::{self, Api},
    landing, own_expiry,
    rpcs::{self, Label, Rpc},
};

/// The services and pages of the client listener, behind their checks.
pub struct Pipeline {
    edge: Arc<Edge>,
    endpoints: Arc<Endpoints>,
    pages: Pages,
    /// Answers all paths outside of the services.
    router: Router,
    api: Option<Api>,
}

impl Pipeline {
    /// Creates a pipeline without pages.
    #[must_use]
    pub fn new(edge: &Arc<Edge>, endpoints: Endpoints) -> Arc<Self> {
        Arc::new(Self {
            edge: edge.clone(),
            endpoints: Arc::new(endpoints),
            pages: Pages { label: |_| None, is_upload: |_| false },
            router: Router::new().fallback(landing::unknown),
            api: None,
        })
    }

    /// Returns a pipeline with the same services, and with the pages of `router` and the HTTP API.
    #[must_use]
    pub fn with_pages(&self, pages: Pages, router: Router, api: Api) -> Arc<Self> {
        let router = router.fallback(landing::unknown);
        Arc::new(Self {
            edge: self.edge.clone(),
            endpoints: self.endpoints.clone(),
            pages,
            router,
            api: Some(api),
        })
    }

    /// Returns a router that passes every request to this pipeline, for clients in this process.
    pub fn into_router(self: Arc<Self>) -> Router {
        Router::new().fallback(move |request: Request| self.answer(request))
    }

    /// Answers a request that has the caller's connection in its extensions.
    ///
    /// The future is boxed because it is large, and a task is copied several times while it is spawned.
    pub fn answer(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        if let Some(api) = &self.api
            && request.uri().path().starts_with(http_api::PREFIX)
        {
            return http_api::answer(api, request); // The checks apply to the calls that it makes.
        }
        Box::pin(async move {
            let this = &*self;
            let is_head = request.method() == Method::HEAD;
            let rpc = rpcs::find(request.uri().path());
            let label = match rpc {
                Some(rpc) => Label::from(rpc),
                None => rpcs::label(request.uri().path(), this.pages),
            };
            let is_upload = (this.pages.is_upload)(&request);
            let next = move |request: Request| this.dispatch(rpc, request);
            let response = call::call(&this.edge.metrics, label, is_upload, request, next).await;
            if is_head { response.map(|_| Body::empty()) } else { response }
        })
    }

    async fn dispatch(&self, rpc: Option<&'static Rpc>, request: Request) -> Response {
        if let Some(refusal) = own_expiry::refuse(&self.edge, &request) {
            return refusal;
        }
        let endpoint = self.endpoints.find(request.uri().path());
        let Some(endpoint) = endpoint else {
            let Ok(response) = self.router.clone().oneshot(request).await;
            return response;
        };
        if let Some(refusal) = grpc::refuse_pages(request.headers()) {
            return refusal;
        }
        // The service itself returns UNIMPLEMENTED for an unknown method.
        let Some(rpc) = rpc else { return endpoint.call(request).await };
        match self.edge.admit(rpc, request, endpoint).await {
            Ok(response) => response,
            Err(status) => status.into_http(),
        }
    }
}
