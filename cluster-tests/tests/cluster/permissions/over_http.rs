//! Sends the request of a row through the HTTP API, and converts the response back to a gRPC outcome.

use std::sync::LazyLock;

use anyhow::Result;
use cluster_tests::{caller::Caller, node::Node, pages::Browser};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::Value;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, ErrorInfo, StatusExt as _};

use super::{Row, Rule};

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(rookery_proto::DESCRIPTORS).unwrap());

/// The RPCs that have routes of their own, with the method, path and body of a request like that in their rows.
const RESOURCES: &[(&str, &str, &str, &str)] = &[
    ("GetDocument", "GET", "documents/planted", ""),
    ("ListDocuments", "GET", "documents", ""),
    ("PutDocument", "PUT", "documents/a", "{}"),
    ("DeleteDocument", "DELETE", "documents/a", ""),
    ("QueryDocuments", "POST", "query", r#"{"query":"from @all_docs include Link"}"#),
    ("WatchChanges", "GET", "changes?from_start=true&until_current=true", ""),
    ("PutAttachment", "PUT", "attachments/with-file/f", "x"),
    ("GetAttachment", "GET", "attachments/with-file/f", ""),
    ("DeleteAttachment", "DELETE", "attachments/with-file/g", ""),
];

pub(super) struct Request {
    method: &'static str,
    path: String,
    body: String,
    /// The type of the response, if it must follow the JSON mapping of protobuf.
    response: Option<MessageDescriptor>,
}

/// Returns the request for a row and its message, or `None` if only gRPC has the RPC.
pub(super) fn request(row: &Row, message: &[u8]) -> Result<Option<Request>> {
    let (service, name) = row.path.trim_start_matches('/').split_once('/').unwrap();
    if let Some(&(_, method, path, body)) = RESOURCES.iter().find(|resource| resource.0 == name) {
        let path = format!("/v1/databases/{}/{path}", row.variant);
        return Ok(Some(Request { method, path, body: body.to_owned(), response: None }));
    }
    let path = format!("/v1/rpc{}", row.path);
    if row.rule == Rule::Absent {
        return Ok(Some(Request { method: "POST", path, body: "{}".to_owned(), response: None }));
    }
    let Some(service) = DESCRIPTORS.get_service_by_name(service) else { return Ok(None) };
    let rpc = service.methods().find(|rpc| rpc.name() == name).unwrap();
    if rpc.is_client_streaming() || rpc.is_server_streaming() {
        return Ok(None);
    }
    let body = serde_json::to_string(&DynamicMessage::decode(rpc.input(), message)?)?;
    Ok(Some(Request { method: "POST", path, body, response: Some(rpc.output()) }))
}

impl Request {
    pub(super) async fn send(&self, node: &Node, caller: &Caller) -> Result<(), Status> {
        let mut client = Browser::sharing(node, caller);
        let headers = [("content-type", "application/json")];
        let page = client.ask(self.method, &self.path, &headers, &self.body).await;
        let page = page.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        if page.status >= 400 {
            return Err(status(page.status, &serde_json::from_str::<Value>(&page.text).unwrap()));
        }
        if let Some(kind) = &self.response {
            let mut json = serde_json::Deserializer::from_str(&page.text);
            let parsed = DynamicMessage::deserialize(kind.clone(), &mut json);
            assert!(parsed.is_ok(), "{}: {:?}", self.path, parsed.err());
        }
        Ok(())
    }
}

fn status(http_status: u16, problem: &Value) -> Status {
    let text = |name: &str| problem[name].as_str().unwrap();
    if http_status == 404 && problem["metadata"]["kind"] == "route" {
        return Status::unimplemented(text("detail"));
    }
    let name = text("code").replace('_', "");
    let code =
        (0..=16).map(Code::from_i32).find(|code| format!("{code:?}").eq_ignore_ascii_case(&name));
    let code = code.unwrap();
    assert_eq!(http_status == 401, code == Code::Unauthenticated, "{problem}");
    assert!(http_status == 403 || code != Code::PermissionDenied, "{problem}");
    let mut info = ErrorInfo::new(text("reason"), "rookery", []);
    info.metadata = serde_json::from_value(problem["metadata"].clone()).unwrap();
    let details = ErrorDetails::with_error_info(info.reason, info.domain, info.metadata);
    Status::with_error_details(code, text("detail"), details)
}
