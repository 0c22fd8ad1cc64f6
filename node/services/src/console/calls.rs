//! Passes the calls of a script through the request pipeline, as if they had arrived on the caller's connection.
//!
//! **Invariant:** a script has no permissions of its own. Limits, decisions and audit records are those of any call.

use std::sync::Arc;

use axum::body::Body;
use http::{Request, header};
use http_body_util::BodyExt as _;
use prost::bytes::Bytes;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use rookery_edge::{
    convert,
    decision::CallContext,
    json::{Style, read_message, write_message},
    pipeline::Pipeline,
};
use rookery_proto::{Reason, console::v1::CallMade};
use serde_json::json;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::Services;

/// The flag for compression and the length, which precede each gRPC message.
const PREFIX_BYTES: usize = 5;

macro_rules! unary_rpcs {
    ($($area:ident $module:ident $service:ident $server_module:ident $server:ident $client_module:ident $client:ident {
        server { $($server_rpcs:tt)* }
        database { $($database_rpcs:tt)* }
        reads { $($read_rpcs:tt)* }
        always { $($always_rpcs:tt)* }
        streams { $($stream_rpcs:tt)* }
        database_streams { $($database_stream_rpcs:tt)* }
        duplex { $($duplex_rpcs:tt)* }
        owner { $($owner_rpcs:tt)* }
        peer { $($peer_rpcs:tt)* }
    })*) => {
        unary_rpcs!(@ $($($server_rpcs)* $($database_rpcs)* $($read_rpcs)* $($always_rpcs)*)*);
    };
    (@ $(
        $(#[$doc:meta])*
        $method:ident $request:ident $response:ident $operation:ident $stream:ident $name:literal $bytes_max:literal
            $secret:literal;
    )*) => {
        /// The full name of each unary RPC of the client listener, and whether its response contains a secret.
        const UNARY_RPCS: &[(&str, bool)] = &[$(($name, $secret)),*];
    };
}

rookery_proto::rpcs!(unary_rpcs);

/// The services of this node, behind the checks of the client listener.
pub(super) struct Calls(Arc<Pipeline>);

impl Calls {
    pub(super) fn new(services: &Arc<Services>) -> Self {
        Self(Pipeline::new(&services.edge, crate::of_clients(services)))
    }

    /// Makes a call. Returns the answer for the script, and a report if the method and the request were well-formed.
    pub(super) async fn make(
        &self,
        caller: &CallContext,
        method: &str,
        request: &[u8],
    ) -> (Vec<u8>, Option<CallMade>) {
        let parsed = find(method)
            .and_then(|rpc| Ok((read_message(&rpc.input(), request, Style::Plain)?, rpc)));
        let (request, rpc) = match parsed {
            Ok(parsed) => parsed,
            Err(status) => return (error_answer(&status), None),
        };
        let response = self.send(caller, method, &request).await.and_then(|bytes| {
            DynamicMessage::decode(rpc.output(), bytes).map_err(unreadable_response)
        });
        let (answer, reason) = match response {
            Ok(response) => {
                let mut answer = r#"{"response":"#.to_owned();
                write_message(&mut answer, &response, Style::Plain);
                answer.push('}');
                (answer.into_bytes(), String::new())
            }
            Err(status) => (error_answer(&status), reason(&status)),
        };
        (answer, Some(CallMade { method: method.to_owned(), reason }))
    }

    async fn send(
        &self,
        caller: &CallContext,
        method: &str,
        message: &[u8],
    ) -> Result<Bytes, Status> {
        let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
        let body = [[0].as_slice(), length.as_slice(), message].concat();
        let mut request = Request::post(format!("/rookery.{method}"))
            .header(header::CONTENT_TYPE, "application/grpc")
            .extension(caller.connection.clone())
            .body(Body::from(body))
            .map_err(|error| convert::internal("Could not make the call of a script", error))?;
        if let Some(session) = caller.session {
            request.extensions_mut().insert(session);
        }
        let response = self.0.clone().answer(request).await;
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(unreadable_response)?;
        match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
            Some(status) if status.code() == Code::Ok => {
                let bytes = body.to_bytes();
                Ok(bytes.slice(PREFIX_BYTES.min(bytes.len())..))
            }
            Some(status) => Err(status),
            None => Err(unreadable_response("it has no status")),
        }
    }
}

/// Returns the RPC with a name such as `database.v1.DatabaseService/ListDatabases`, if scripts may call it.
pub(super) fn find(method: &str) -> Result<MethodDescriptor, Status> {
    let name = format!("rookery.{method}");
    let unknown = || {
        let why =
            "is not a unary RPC. Use a name such as database.v1.DatabaseService/ListDatabases";
        convert::invalid(method, why)
    };
    let (_, has_secret) = UNARY_RPCS.iter().find(|(rpc, _)| *rpc == name).ok_or_else(unknown)?;
    if *has_secret {
        let why = "returns a secret, so scripts cannot call it. Make this call directly";
        return Err(convert::invalid(method, why));
    }
    rookery_edge::json::rpc(&name).ok_or_else(unknown)
}

fn reason(status: &Status) -> String {
    let info = status.get_details_error_info();
    info.map_or_else(|| Reason::Internal.to_string(), |info| info.reason)
}

fn error_answer(status: &Status) -> Vec<u8> {
    let error = json!({ "message": status.message(), "reason": reason(status) });
    json!({ "error": error }).to_string().into_bytes()
}

fn unreadable_response(cause: impl std::fmt::Display) -> Status {
    convert::internal("Could not read the response to the call of a script", cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_call_only_unary_client_rpcs_that_return_no_secret() {
        for (method, refusal) in [
            ("database.v1.DatabaseService/ListDatabases", ""),
            ("document.v1.DocumentService/GetDocument", ""),
            ("security.v1.SecurityService/WhoAmI", ""),
            ("console.v1.ConsoleService/RunScript", "is not a unary RPC"),
            ("document.v1.DocumentService/QueryDocuments", "is not a unary RPC"),
            ("admin.v1.AdminService/GetNodeState", "is not a unary RPC"),
            ("../studio", "is not a unary RPC"),
            ("security.v1.SecurityService/GenerateCertificate", "returns a secret"),
            ("cluster.v1.ClusterService/CreateJoinToken", "returns a secret"),
        ] {
            match find(method) {
                Ok(_) => assert_eq!(refusal, "", "{method}"),
                Err(status) => {
                    assert!(!refusal.is_empty() && status.message().contains(refusal), "{status}");
                }
            }
        }
    }
}
