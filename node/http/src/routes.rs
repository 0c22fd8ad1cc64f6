//! The table of routes. Requests are matched with it, and the OpenAPI description is generated from it.

use std::{collections::BTreeMap, sync::LazyLock};

use http::{HeaderValue, Method, StatusCode, Uri, header};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use rookery_edge::{
    convert::Answer,
    json::{self, Style},
    rpcs,
};
use rookery_proto::Reason;
use tonic::Code;

use crate::problem::Problem;

const DATABASES: &str = "/v1/databases/";
const DOCUMENTS: &str = "/v1/databases/{database}/documents";
const DOCUMENT: &str = "/v1/databases/{database}/documents/{id}";
const ATTACHMENT: &str = "/v1/databases/{database}/attachments/{id}/{name}";
const BATCH: &str = "/v1/databases/{database}/batch";
const QUERY: &str = "/v1/databases/{database}/query";
const CHANGES: &str = "/v1/databases/{database}/changes";
const DESCRIPTION: &str = "/v1/openapi.json";
/// The beginning of the generic routes. The full name of an RPC follows.
const RPCS: &str = "/v1/rpc/";

/// What a route does. The names are the operation IDs of the description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    GetDocument,
    ListDocuments,
    PutDocument,
    CreateDocument,
    PatchDocument,
    DeleteDocument,
    Batch,
    Query,
    WatchChanges,
    GetAttachment,
    PutAttachment,
    DeleteAttachment,
    Describe,
    /// Calls any unary RPC of the client listener.
    Rpc,
}

/// One method of a path.
pub(crate) struct Route {
    pub method: Method,
    pub action: Action,
    pub rpc: MethodDescriptor,
    /// The request of the RPC.
    pub input: MessageDescriptor,
    /// The gRPC path of the RPC.
    pub uri: Uri,
    /// The fields that query parameters set. A parameter has the name of the innermost field.
    pub query: &'static [&'static str],
}

/// The variable parts of a path, still percent-encoded, with the names of their fields.
pub(crate) type Target<'a> = Vec<(&'static str, &'a str)>;

/// The routes of each path template.
pub(crate) static ROUTES: LazyLock<BTreeMap<String, Vec<Route>>> = LazyLock::new(table);

fn table() -> BTreeMap<String, Vec<Route>> {
    let mut table = BTreeMap::<String, Vec<Route>>::new();
    let mut add =
        |method: Method, path: &str, action: Action, name: &str, query: &'static [&'static str]| {
            if let Some(rpc) = json::rpc(name)
                && let Ok(uri) = format!("/{name}").parse::<Uri>()
            {
                let route = Route { method, action, input: rpc.input(), rpc, uri, query };
                table.entry(path.to_owned()).or_default().push(route);
            }
        };
    let documents = |name: &str| format!("rookery.document.v1.DocumentService/{name}");
    let attachments = |name: &str| format!("rookery.document.v1.AttachmentService/{name}");

    let list = &["prefix", "collection", "page_size", "page_token", "ids_only", "stale_ok"];
    add(Method::GET, DOCUMENTS, Action::ListDocuments, &documents("ListDocuments"), list);
    add(Method::GET, DOCUMENT, Action::GetDocument, &documents("GetDocument"), &["stale_ok"]);
    let put = &["collection", "expires_unix_ms", "refresh_unix_ms"];
    add(Method::PUT, DOCUMENT, Action::PutDocument, &documents("PutDocument"), put);
    add(Method::POST, DOCUMENT, Action::CreateDocument, &documents("PutDocument"), put);
    let patch = &["patch.collection", "patch.expires_unix_ms", "patch.refresh_unix_ms"];
    add(Method::PATCH, DOCUMENT, Action::PatchDocument, &documents("PatchDocument"), patch);
    add(Method::DELETE, DOCUMENT, Action::DeleteDocument, &documents("DeleteDocument"), &[]);
    add(Method::POST, BATCH, Action::Batch, &documents("BatchWrite"), &[]);
    add(Method::POST, QUERY, Action::Query, &documents("QueryDocuments"), &[]);

    let watch = "rookery.document.v1.ChangeService/WatchChanges";
    let filter =
        &["after", "from_start", "collection", "prefix", "with_documents", "until_current"];
    add(Method::GET, CHANGES, Action::WatchChanges, watch, filter);

    let (read, write) = (&["etag", "stale_ok"], &["precondition.etag"]);
    add(Method::GET, ATTACHMENT, Action::GetAttachment, &attachments("GetAttachment"), read);
    add(Method::PUT, ATTACHMENT, Action::PutAttachment, &attachments("PutAttachment"), write);
    add(
        Method::DELETE,
        ATTACHMENT,
        Action::DeleteAttachment,
        &attachments("DeleteAttachment"),
        write,
    );

    // Like reflection, the description requires a registered certificate. So does this RPC.
    add(
        Method::GET,
        DESCRIPTION,
        Action::Describe,
        "rookery.cluster.v1.ClusterService/GetTopology",
        &[],
    );

    for (name, _) in rpcs::of_clients() {
        if json::rpc(name).is_some_and(|it| !it.is_client_streaming() && !it.is_server_streaming())
        {
            add(Method::POST, &format!("{RPCS}{name}"), Action::Rpc, name, &[]);
        }
    }
    table
}

impl Route {
    /// Returns the style of the JSON in requests and responses.
    pub(crate) fn style(&self) -> Style {
        if self.action == Action::Rpc { Style::Standard } else { Style::Plain }
    }

    /// Returns the accepted media types of the request body, each with the field that the body fills. If the field is
    /// empty, the body is the whole request. Uploads accept every media type.
    ///
    /// A form cannot send any of these types, and a script of another site only after a preflight request.
    pub(crate) fn bodies(&self) -> &'static [(&'static str, &'static str)] {
        match self.action {
            Action::PutDocument | Action::CreateDocument => &[("application/json", "json")],
            Action::PatchDocument => &[
                ("application/merge-patch+json", "patch.merge_patch"),
                ("application/json-patch+json", "patch.json_patch"),
            ],
            Action::Batch | Action::Query | Action::Rpc => &[("application/json", "")],
            Action::GetDocument
            | Action::ListDocuments
            | Action::DeleteDocument
            | Action::WatchChanges
            | Action::GetAttachment
            | Action::PutAttachment
            | Action::DeleteAttachment
            | Action::Describe => &[],
        }
    }

    /// Returns whether `If-Match` and `If-None-Match` become the precondition of a write.
    pub(crate) fn has_precondition(&self) -> bool {
        matches!(self.action, Action::PutDocument | Action::PatchDocument | Action::DeleteDocument)
    }
}

/// Returns the name of the query parameter for a field such as `patch.collection`.
pub(crate) fn parameter_name(field: &str) -> &str {
    field.rsplit('.').next().unwrap_or(field)
}

/// Returns the route of a request. HEAD has the routes of GET.
pub(crate) fn find<'a>(
    method: &Method,
    path: &'a str,
) -> Result<(&'static Route, Target<'a>), Problem> {
    let found = split(path).and_then(|(template, target)| Some((ROUTES.get(template)?, target)));
    let Some((routes, target)) = found else {
        let message =
            "No route has this path. See /v1/openapi.json for the routes and the unary RPCs.";
        return Err(Answer::new(Code::NotFound, Reason::NotFound, message)
            .with("kind", "route")
            .status()
            .into());
    };
    let is_head = *method == Method::HEAD;
    let fits = |route: &&Route| route.method == *method || (is_head && route.method == Method::GET);
    if let Some(route) = routes.iter().find(fits) {
        return Ok((route, target));
    }
    let allowed: Vec<&str> = routes.iter().map(|route| route.method.as_str()).collect();
    let allowed = allowed.join(", ").replace("GET", "GET, HEAD");
    let problem = Problem::invalid(
        StatusCode::METHOD_NOT_ALLOWED,
        "method",
        &format!("must be one of {allowed}"),
    );
    Err(problem.with_header(header::ALLOW, HeaderValue::from_str(&allowed).ok()))
}

/// Splits a path into its template and its variable parts. Dots and empty segments have no special meaning.
fn split(path: &str) -> Option<(&str, Target<'_>)> {
    let Some(rest) = path.strip_prefix(DATABASES) else { return Some((path, Vec::new())) };
    let (database, rest) = rest.split_once('/')?;
    let database = ("database", database);
    Some(match (rest, rest.split_once('/')) {
        ("documents", _) => (DOCUMENTS, vec![database]),
        ("batch", _) => (BATCH, vec![database]),
        ("query", _) => (QUERY, vec![database]),
        ("changes", _) => (CHANGES, vec![database]),
        (_, Some(("documents", id))) => (DOCUMENT, vec![database, ("id", id)]),
        (_, Some(("attachments", rest))) => {
            let (id, name) = rest.rsplit_once('/')?;
            (ATTACHMENT, vec![database, ("id", id), ("name", name)])
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(request: &str) -> String {
        let (method, path) = request.split_once(' ').unwrap();
        match find(&method.parse::<Method>().unwrap(), path) {
            Ok((route, target)) => {
                let parts: Vec<&str> = target.iter().map(|(_, part)| *part).collect();
                format!("{:?}({})", route.action, parts.join(" "))
            }
            Err(problem) => problem.into_response().status().as_str().to_owned(),
        }
    }

    #[test]
    fn paths_are_split_without_normalization() {
        for (request, expected) in [
            ("GET /v1/databases/a/documents", "ListDocuments(a)"),
            ("GET /v1/databases/a/documents/b/../c//%2F", "GetDocument(a b/../c//%2F)"),
            ("HEAD /v1/databases/a/documents/batch", "GetDocument(a batch)"),
            ("POST /v1/databases/a/documents/b/", "CreateDocument(a b/)"),
            ("PUT /v1/databases/a/attachments/b/1/c%2Fd", "PutAttachment(a b/1 c%2Fd)"),
            ("GET /v1/databases/a/attachments/b", "404"),
            ("GET /v1/databases/a", "404"),
            ("GET /v1/databases/a/batch", "405"),
            ("OPTIONS /v1/databases/a/documents/b", "405"),
            ("GET /v1/openapi.json", "Describe()"),
        ] {
            assert_eq!(outcome(request), expected, "{request}");
        }
    }

    #[test]
    fn generic_route_has_only_the_unary_rpcs_of_clients() {
        for (method, rpc, expected) in [
            ("POST", "rookery.security.v1.SecurityService/WhoAmI", "Rpc()"),
            ("GET", "rookery.security.v1.SecurityService/WhoAmI", "405"),
            ("POST", "rookery.document.v1.DocumentService/QueryDocuments", "404"),
            ("POST", "rookery.document.v1.DocumentService/BulkWrite", "404"),
            ("POST", "rookery.admin.v1.AdminService/GetNodeState", "404"),
            ("POST", "rookery.peer.v1.PeerService/Probe", "404"),
            ("POST", "grpc.health.v1.Health/Check", "404"),
            ("POST", "../../studio", "404"),
        ] {
            assert_eq!(outcome(&format!("{method} {RPCS}{rpc}")), expected, "{rpc}");
        }
    }

    #[test]
    fn every_route_finds_its_rpc() {
        let routes = ROUTES.values().flatten();
        assert_eq!(routes.filter(|route| route.action != Action::Rpc).count(), 13);
    }
}
