//! Rows and requests for the RPCs that start, show and cancel operations.

use cluster_tests::request;
use rookery_proto::{
    document::v1::*,
    operation::v1::*,
    security::v1::Access::{self, Read, ReadWrite},
};

use super::{bytes, documents::DOCUMENTS};

const OPERATIONS: &str = "/rookery.operation.v1.OperationService/";

/// Service, method and required access.
pub(super) const METHODS: &[(&str, &str, Access)] = &[
    (DOCUMENTS, "PatchByQuery", ReadWrite),
    (DOCUMENTS, "DeleteByQuery", ReadWrite),
    ("/rookery.document.v1.RevisionService/", "RevertDatabase", ReadWrite),
    (OPERATIONS, "GetOperation", Read),
    (OPERATIONS, "ListOperations", Read),
    (OPERATIONS, "WatchOperation", Read),
    (OPERATIONS, "CancelOperation", ReadWrite),
];

/// Returns a request, or `None` if the method is not in [`METHODS`]. The requests are refused after they are authorized.
/// Otherwise the limit on active operations would make the results depend on timing.
pub(super) fn message(method: &str, database: &str) -> Option<Vec<u8>> {
    Some(match method {
        "PatchByQuery" => bytes(&request!(database, PatchByQueryRequest {})),
        "DeleteByQuery" => bytes(&request!(database, DeleteByQueryRequest {})),
        "RevertDatabase" => bytes(&request!(database, RevertDatabaseRequest {})),
        "GetOperation" => bytes(&request!(database, GetOperationRequest { id: "0" })),
        "ListOperations" => bytes(&request!(database, ListOperationsRequest {})),
        "WatchOperation" => bytes(&request!(database, WatchOperationRequest { id: "0" })),
        "CancelOperation" => bytes(&request!(database, CancelOperationRequest { id: "0" })),
        _ => return None,
    })
}
