//! The HTTP API: documents, queries and all unary RPCs as JSON, on the client port of every node (ADR 68).
//!
//! Like the Studio, this crate is a client of the contract. It translates a request to a call with the identity of the
//! request's connection, and translates the response back.
//!
//! | file | content |
//! | --- | --- |
//! | [`guard`] | refuses requests from other sites, and sets the headers for browsers |
//! | [`routes`] | the table of paths and their RPCs |
//! | [`fields`] | the fields that a request sets with its path, query and headers |
//! | [`calls`] | in-process calls with the connection's identity |
//! | [`unary`], [`streams`], [`attachments`] | the bodies of requests and responses |
//! | [`conditions`] | conditional requests and ranges |
//! | [`problem`] | errors as problem details |
//! | [`openapi`] | the description, generated from the routes and the `.proto` files |
//!
//! **Invariant:** this crate decides no permissions, and reads no request body before the pipeline has admitted its
//! call.
//!
//! **Invariant:** stored content never chooses the media type of a response.

#![forbid(unsafe_code)]

mod attachments;
mod calls;
mod conditions;
mod fields;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod guard;
mod limits;
mod openapi;
mod problem;
#[cfg(test)]
mod reference_tests;
mod routes;
mod streams;
mod unary;

use std::sync::Arc;

use axum::{body::Body, extract::Request, response::Response};
use futures::FutureExt as _;
use rookery_edge::{
    http_api::{self, Api},
    pipeline::Pipeline,
};

use self::{calls::Call, problem::Problem, routes::Action};

/// Returns the API for the services of `contract`.
#[must_use]
pub fn api(contract: Arc<Pipeline>) -> Api {
    Arc::new(move |request: Request| answer(contract.clone(), request).boxed())
}

async fn answer(contract: Arc<Pipeline>, request: Request) -> Response {
    let (head, mut body) = request.into_parts();
    let response = serve(&contract, &head, &mut body).await;
    http_api::discard(body);
    guard::with_headers(response.unwrap_or_else(Problem::into_response))
}

/// Answers a request. A route that has a body takes it out of `body`.
async fn serve(
    contract: &Arc<Pipeline>,
    head: &http::request::Parts,
    body: &mut Body,
) -> Result<Response, Problem> {
    guard::check(head)?;
    let (route, target) = routes::find(&head.method, head.uri.path())?;
    let fields = fields::encode(route, &target, head)?;
    let call = Call { contract, head, route };
    // All but the most frequent routes are boxed, to keep this future small.
    match route.action {
        Action::GetDocument => unary::get_document(call, fields).await,
        Action::ListDocuments
        | Action::PutDocument
        | Action::CreateDocument
        | Action::PatchDocument
        | Action::DeleteDocument
        | Action::DeleteAttachment
        | Action::Batch
        | Action::Rpc => unary::answer(call, fields, body).await,
        Action::Query | Action::WatchChanges => Box::pin(streams::answer(call, fields, body)).await,
        Action::GetAttachment => Box::pin(attachments::download(call, fields)).await,
        Action::PutAttachment => Box::pin(attachments::upload(call, fields, body)).await,
        Action::Describe => Box::pin(openapi::answer(call)).await,
    }
}
