//! Encodes the details of an error (`google.rpc.Status`). Equal errors always produce identical bytes.
//!
//! tonic-types keeps metadata in a hash map, so the order of the entries would differ between equal errors.

use std::{collections::BTreeMap, time::Duration};

use prost::{Message, Name};
use prost_types::Any;
use tonic::{Code, Status};

/// `google.rpc.ErrorInfo` with sorted metadata.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ErrorInfo {
    #[prost(string, tag = "1")]
    pub reason: String,
    #[prost(string, tag = "2")]
    pub domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub metadata: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<prost_types::Duration>,
}

#[derive(Clone, PartialEq, Message)]
struct BadRequest {
    #[prost(message, repeated, tag = "1")]
    field_violations: Vec<FieldViolation>,
}

#[derive(Clone, PartialEq, Message)]
struct FieldViolation {
    #[prost(string, tag = "1")]
    field: String,
    #[prost(string, tag = "2")]
    description: String,
}

#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

macro_rules! named {
    ($($message:ident)*) => {$(
        impl Name for $message {
            const NAME: &'static str = stringify!($message);
            const PACKAGE: &'static str = "google.rpc";
        }
    )*};
}
named!(ErrorInfo RetryInfo BadRequest);

fn any<M: Name>(message: &M) -> Any {
    Any {
        type_url: format!("type.googleapis.com/{}", M::full_name()),
        value: message.encode_to_vec(),
    }
}

/// Returns the reason of a status that [`status`] has created.
pub(super) fn reason(status: &Status) -> Option<String> {
    let details = RpcStatus::decode(status.details()).ok()?.details;
    let info = details.iter().find(|it| it.type_url.ends_with(ErrorInfo::NAME))?;
    ErrorInfo::decode(info.value.as_slice()).ok().map(|info| info.reason)
}

/// Returns a status with details: the reason, the retry delay, and the invalid field with a description.
pub(super) fn status(
    code: Code,
    message: String,
    info: &ErrorInfo,
    retry: Option<Duration>,
    field: Option<(String, String)>,
) -> Status {
    let mut details = Vec::new();
    if let Some(delay) = retry {
        // Cannot fail: delays are a few seconds at most.
        let retry_delay = prost_types::Duration::try_from(delay).ok();
        details.push(any(&RetryInfo { retry_delay }));
    }
    details.push(any(info));
    if let Some((field, description)) = field {
        let field_violations = vec![FieldViolation { field, description }];
        details.push(any(&BadRequest { field_violations }));
    }
    let status = RpcStatus { code: code as i32, message: message.clone(), details };
    Status::with_details(code, message, status.encode_to_vec().into())
}
