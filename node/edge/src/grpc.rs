//! Collects the gRPC services of a listener, and refuses calls from web pages.

use std::{collections::BTreeMap, convert::Infallible};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderMap, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};
use futures::future::BoxFuture;
use tonic::server::NamedService;
use tower::Service;

use crate::call;

/// The future of a service that tonic has generated.
pub type Reply = BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>;

/// The services of the client listener, by name. Only a [`Pipeline`](crate::pipeline::Pipeline) can call them.
#[derive(Default)]
pub struct Endpoints(BTreeMap<&'static str, Endpoint>);

/// One service of [`Endpoints`].
pub(crate) struct Endpoint(Box<dyn Fn(Request) -> Reply + Send + Sync>);

impl Endpoints {
    /// Adds a service.
    pub fn add<S>(&mut self, service: S)
    where
        S: Service<Request, Future = Reply> + NamedService + Clone + Send + Sync + 'static,
    {
        // Generated services are always ready, so `poll_ready` is not needed.
        let call = move |request: Request| service.clone().call(request);
        self.0.insert(S::NAME, Endpoint(Box::new(call)));
    }

    /// Passes the reply of every call through `change`, which also gets the path.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn map_replies(
        self,
        change: impl Fn(&str, Reply) -> Reply + Clone + Send + Sync + 'static,
    ) -> Self {
        let mut changed = Self::default();
        for (name, Endpoint(service)) in self.0 {
            let change = change.clone();
            let call = move |request: Request| {
                let uri = request.uri().clone();
                change(uri.path(), service(request))
            };
            changed.0.insert(name, Endpoint(Box::new(call)));
        }
        changed
    }

    /// Returns the service of a path such as `/package.Service/Method`.
    pub(crate) fn find(&self, path: &str) -> Option<&Endpoint> {
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        self.0.get(service).filter(|_| !method.is_empty())
    }
}

impl Endpoint {
    pub(crate) async fn call(&self, request: Request) -> Response {
        let Ok(response) = (self.0)(request).await;
        response.map(Body::new)
    }
}

/// Adds a gRPC service to the router of a listener that authorizes connections instead of calls.
pub fn with<S>(router: Router, service: S) -> Router
where
    S: Service<Request, Error = Infallible> + NamedService + Clone + Send + Sync + 'static,
    S::Response: IntoResponse,
    S::Future: Send + 'static,
{
    let methods: Router =
        Router::new().route_service(&format!("/{}/{{*method}}", S::NAME), service);
    router.merge(methods.route_layer(middleware::from_fn(only_grpc)))
}

async fn only_grpc(request: Request, next: Next) -> Response {
    match refuse_pages(request.headers()) {
        Some(refused) => refused,
        None => next.run(request).await,
    }
}

/// Refuses requests that are not gRPC, and all requests from web pages.
///
/// Browsers send the user's client certificate with requests from any website, and tonic does not check the
/// Content-Type. A page can send the gRPC content type to another origin only after a CORS preflight request, which
/// this server never allows. Same-origin pages send `Sec-Fetch-Site` or `Origin`, which gRPC clients never do.
pub fn refuse_pages(headers: &HeaderMap) -> Option<Response> {
    let from_a_page =
        headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site");
    (from_a_page || !call::is_grpc(headers)).then(|| {
        let why = "This endpoint accepts only gRPC requests (content-type: application/grpc) and cannot be called \
             from a browser. Nothing was changed.\n";
        (StatusCode::UNSUPPORTED_MEDIA_TYPE, why).into_response()
    })
}
