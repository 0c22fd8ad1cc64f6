//! Rows and requests for conflicts and the client configuration.

use cluster_tests::caller::request_id;
use rookery_proto::{
    config::v1::*,
    document::v1::*,
    security::v1::Access::{Admin, Read, ReadWrite},
};

use super::{Rule, bytes};

const CONFLICTS: &str = "/rookery.document.v1.ConflictService/";
const CONFIGURATION: &str = "/rookery.config.v1.ClientConfigurationService/";

pub(super) fn add_rows(mut add: impl FnMut(&str, &str, &'static str, Rule)) {
    for (service, method, access) in [
        (CONFLICTS, "MergeDocuments", ReadWrite),
        (CONFLICTS, "AcceptSource", Admin),
        (CONFLICTS, "ListConflicts", Read),
        (CONFLICTS, "GetConflict", Read),
        (CONFLICTS, "ResolveConflict", Admin),
        (CONFLICTS, "GetConflictRules", Read),
        (CONFLICTS, "SetConflictRules", Admin),
        (CONFIGURATION, "GetClientConfiguration", Read),
        (CONFIGURATION, "SetDatabaseClientConfiguration", Admin),
    ] {
        add(service, method, "sales", Rule::Sales(access));
        add(service, method, "other", Rule::NotGranted);
        add(service, method, "missing", Rule::NotGranted);
    }
    add(CONFIGURATION, "GetClusterClientConfiguration", "", Rule::Operator);
    add(CONFIGURATION, "SetClientConfiguration", "", Rule::Operator);
}

/// Returns a valid request, or `None` if the method belongs to another service.
pub(super) fn message(method: &str, database: &str) -> Option<Vec<u8>> {
    macro_rules! encode {
        ($($request:tt)*) => { bytes(&cluster_tests::request!(database, $($request)*)) };
    }
    // A source is bound to its first sender, so every request needs its own.
    let source = request_id().replace('-', "");
    let configuration = Some(ClientConfiguration::default());
    Some(match method {
        "MergeDocuments" => {
            let vector = vec![VectorPart { source: source.clone(), index: 1 }];
            let version =
                ForeignVersion { id: source, deleted: true, vector, ..Default::default() };
            encode!(MergeDocumentsRequest { versions: [version] })
        }
        "AcceptSource" => {
            encode!(AcceptSourceRequest { source: source, thumbprint: "a".repeat(64) })
        }
        "ListConflicts" => encode!(ListConflictsRequest {}),
        "GetConflict" => encode!(GetConflictRequest { id: "absent" }),
        "ResolveConflict" => {
            let resolution =
                ConflictResolution { choice: Some(conflict_resolution::Choice::Keep(0)) };
            encode!(ResolveConflictRequest { id: "absent", resolution: resolution })
        }
        "GetConflictRules" => encode!(GetConflictRulesRequest {}),
        "SetConflictRules" => encode!(SetConflictRulesRequest {}),
        "GetClientConfiguration" => encode!(GetClientConfigurationRequest {}),
        "SetDatabaseClientConfiguration" => {
            encode!(SetDatabaseClientConfigurationRequest { configuration: configuration })
        }
        "GetClusterClientConfiguration" => bytes(&GetClusterClientConfigurationRequest {}),
        "SetClientConfiguration" => {
            bytes(&SetClientConfigurationRequest { configuration, ..Default::default() })
        }
        _ => return None,
    })
}
