//! Merges versions from three simulated databases, and sometimes resolves a conflict or changes a rule or a source.

use rookery_proto::document::v1::{
    conflict_resolution::Choice, conflict_service_client::ConflictServiceClient, *,
};
use tonic::Status;

use crate::{caller::Caller, request, writes};

pub(super) async fn merge(
    caller: &Caller,
    database: &str,
    id: &str,
    collection: &str,
    number: u32,
) -> Result<(), Status> {
    let mut client = ConflictServiceClient::new(caller.channel.clone());
    let (now, deleted) = (writes::now_unix_ms(), number.is_multiple_of(7));
    let source = (number % 3).to_string().repeat(32);
    let version = ForeignVersion {
        id: id.into(),
        collection: collection.into(),
        json: if deleted { Vec::new() } else { format!(r#"{{"number":{number}}}"#).into() },
        deleted,
        modified_unix_ms: now - i64::from(number % 1009),
        vector: vec![VectorPart { source: source.clone(), index: now.unsigned_abs() }],
    };
    client
        .merge_documents(request!(database, MergeDocumentsRequest { versions: [version] }))
        .await?;
    match number % 8 {
        0 => {
            let strategy = (1 + number % 3).cast_signed();
            let rule = ConflictRule { collection: String::new(), strategy };
            let request = request!(database, SetConflictRulesRequest { rules: [rule] });
            client.set_conflict_rules(request).await.map(drop)
        }
        1 => {
            let request = request!(
                database,
                AcceptSourceRequest { source: source, thumbprint: "a".repeat(64) }
            );
            client.accept_source(request).await.map(drop)
        }
        2 | 3 => {
            let resolution = ConflictResolution { choice: Some(Choice::Keep((number % 2).into())) };
            let request =
                request!(database, ResolveConflictRequest { id: id, resolution: resolution });
            client.resolve_conflict(request).await.map(drop)
        }
        _ => Ok(()),
    }
}
