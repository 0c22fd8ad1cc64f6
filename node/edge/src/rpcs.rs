//! The table of RPCs: their metrics labels, authorization rules and size limits, by path.
//!
//! [`admission`](super::admission) uses the table to refuse callers before their message is read. The table is never
//! used to grant a permit: each handler authorizes the call again and specifies the operation itself.

use std::sync::LazyLock;

use rookery_authz::RpcRule;
use rookery_proto::codec::{self, Shape};

use crate::{Pages, limits};

/// An RPC of a service.
#[derive(Debug)]
pub struct Rpc {
    /// Full name: package, service and method.
    pub name: &'static str,
    /// Admission rule for requests.
    pub gate: Gate,
    /// Maximum request size for registered callers, in bytes.
    pub request_bytes_max: usize,
    /// The request message layout, used to count its elements before decoding.
    pub shape: Option<&'static Shape>,
}

/// How the requests of an RPC are admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// Authorized by the rule in the .proto file.
    Rule(RpcRule),
    /// Same as `Rule`, for a bidirectional stream. The size limit applies to each message.
    Duplex(RpcRule),
    /// Open to all callers, but only for small requests.
    Open,
    /// The client sends a stream. The service authorizes the caller before it reads any message.
    Stream,
}

/// Standard gRPC methods that are not defined in Rookery's own `.proto` files.
const OTHERS: [(&str, Gate); 4] = [
    ("grpc.health.v1.Health/Check", Gate::Open),
    ("grpc.health.v1.Health/Watch", Gate::Open),
    ("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Gate::Stream),
    ("grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Gate::Stream),
];

/// All RPCs, sorted by name.
static TABLE: LazyLock<Vec<Rpc>> = LazyLock::new(|| {
    let shape = |name: &str| {
        let place = codec::REQUESTS.binary_search_by(|(rpc, _)| (*rpc).cmp(name)).ok()?;
        codec::REQUESTS.get(place).map(|(_, shape)| *shape)
    };
    let contract = rookery_authz::rpcs().map(|rpc| {
        let gate = if rpc.is_duplex { Gate::Duplex(rpc.rule) } else { Gate::Rule(rpc.rule) };
        (rpc.name, gate, rpc.request_bytes_max)
    });
    let others = OTHERS.map(|(name, gate)| (name, gate, limits::REQUEST_BYTES_MAX));
    let mut table: Vec<Rpc> = contract
        .chain(others)
        .map(|(name, gate, request_bytes_max)| Rpc {
            name,
            gate,
            request_bytes_max,
            shape: shape(name),
        })
        .collect();
    table.sort_unstable_by_key(|rpc| rpc.name);
    table
});

/// Returns the RPC at a path.
#[must_use]
pub fn find(path: &str) -> Option<&'static Rpc> {
    let name = path.strip_prefix('/')?;
    let place = TABLE.binary_search_by(|rpc| rpc.name.cmp(name)).ok()?;
    TABLE.get(place)
}

/// The metrics label of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Label {
    /// One of a fixed set of names, so that clients cannot create new labels.
    pub name: &'static str,
    /// Kind of request.
    pub kind: Kind,
}

impl From<&Rpc> for Label {
    fn from(rpc: &Rpc) -> Self {
        Self { name: rpc.name, kind: Kind::Rpc }
    }
}

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An RPC, including RPCs that a Studio page calls in-process.
    Rpc,
    /// A page or one of its assets.
    Page,
    /// No service or page has this path.
    Other,
}

/// Returns the metrics label for a path.
#[must_use]
pub fn label(path: &str, pages: Pages) -> Label {
    if let Some(rpc) = find(path) {
        return rpc.into();
    }
    if path == "/" {
        return Label { name: "page", kind: Kind::Page };
    }
    match (pages.label)(path) {
        Some(name) => Label { name, kind: Kind::Page },
        None => Label { name: "other", kind: Kind::Other },
    }
}

/// Returns the RPCs of the client listener with their authorization rules.
pub fn of_clients() -> impl Iterator<Item = (&'static str, RpcRule)> {
    let rpcs = rookery_authz::rpcs().map(|rpc| (rpc.name, rpc.rule));
    rpcs.filter(|(rpc, rule)| {
        !rpc.starts_with("rookery.peer.") && !matches!(rule, RpcRule::AdminSocket)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_documents_may_be_large() {
        for (path, bytes_max, gate) in [
            ("/rookery.document.v1.DocumentService/BatchWrite", limits::MESSAGE_BYTES_MAX, None),
            ("/rookery.document.v1.DocumentService/PutDocument", limits::MESSAGE_BYTES_MAX, None),
            ("/rookery.document.v1.DocumentService/GetDocument", limits::REQUEST_BYTES_MAX, None),
            ("/rookery.security.v1.SecurityService/UploadCertificate", 2 * 1024 * 1024, None),
            ("/rookery.security.v1.TrustService/WhoMay", limits::REQUEST_BYTES_MAX, None),
            ("/grpc.health.v1.Health/Check", limits::REQUEST_BYTES_MAX, Some(Gate::Open)),
        ] {
            let rpc = find(path).unwrap();
            assert_eq!(rpc.request_bytes_max, bytes_max, "{path}");
            assert!(gate.is_none_or(|gate| gate == rpc.gate), "{path}");
            assert_eq!(rpc.shape.is_some(), gate.is_none(), "{path}");
        }
        for (rpc, _) in of_clients() {
            assert!(find(&format!("/{rpc}")).is_some_and(|found| found.shape.is_some()), "{rpc}");
        }
    }

    /// The codec and the handlers must have the same limit. Otherwise one would refuse batches that the other accepts.
    #[test]
    fn codec_and_handlers_have_the_same_batch_limit() {
        let write = rookery_proto::document::v1::Write::default();
        let batch = |count| {
            let writes = vec![write.clone(); count];
            prost::Message::encode_to_vec(&rookery_proto::document::v1::BatchWriteRequest {
                writes,
                ..Default::default()
            })
        };
        let shape = find("/rookery.document.v1.DocumentService/BatchWrite").unwrap().shape.unwrap();
        assert!(codec::check(shape, &batch(limits::BATCH_WRITES_MAX)).is_ok());
        assert!(codec::check(shape, &batch(limits::BATCH_WRITES_MAX + 1)).is_err());
    }

    #[test]
    fn codec_accepts_the_largest_batches_with_all_fields() {
        use prost::Message as _;
        use rookery_proto::document::v1::{self as api, write::Operation};
        let check = |method: &str, message: Vec<u8>| {
            let rpc = find(&format!("/rookery.document.v1.DocumentService/{method}")).unwrap();
            assert!(message.len() <= rpc.request_bytes_max, "{method}");
            assert_eq!(codec::check(rpc.shape.unwrap(), &message), Ok(()), "{method}");
        };
        let (json, collection) = (|| b"{}".to_vec(), || Some("c".to_owned()));
        let id = "x".repeat(limits::DOCUMENT_ID_BYTES_MAX);
        for operation in [
            Operation::Put(api::PutWrite {
                collection: collection(),
                json: json(),
                expires_unix_ms: 1,
                refresh_unix_ms: 1,
            }),
            Operation::Patch(api::Patch {
                change: Some(api::patch::Change::MergePatch(json())),
                if_missing: json(),
                collection: collection(),
                expires_unix_ms: Some(1),
                refresh_unix_ms: Some(1),
            }),
            Operation::Check(api::CheckWrite {}),
            Operation::PutValue(api::PutValue { json: json(), expires_unix_ms: 1 }),
            Operation::DeleteValue(api::DeleteValue {}),
            Operation::AddToCounter(api::AddToCounter { name: "n".into(), add: 1, delete: true }),
        ] {
            let condition = Some(api::precondition::Condition::MustExist(true));
            let precondition = Some(api::Precondition { condition });
            let write = api::Write { id: id.clone(), precondition, operation: Some(operation) };
            let writes = vec![write; limits::BATCH_WRITES_MAX];
            check(
                "BatchWrite",
                api::BatchWriteRequest { writes, ..Default::default() }.encode_to_vec(),
            );
        }
        let get = api::GetDocumentsRequest { ids: vec![id; 1_000], ..Default::default() };
        check("GetDocuments", get.encode_to_vec());
    }

    #[test]
    fn peers_and_the_admin_socket_have_no_rpc_on_the_client_listener() {
        assert!(of_clients().count() >= 28);
        for (rpc, _) in of_clients() {
            assert!(!rpc.contains("AdminService") && !rpc.contains("PeerService"), "{rpc}");
        }
    }
}
