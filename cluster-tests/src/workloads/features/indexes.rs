//! The workload's indexes, and a check that indexed queries return the same rows as a scan.

use rookery_proto::{document::v1::QueryDocumentsRequest, index::v1::*};
use tonic::Status;

use super::commands::COLLECTIONS;
use crate::{caller::Caller, indexes, request};

/// The index that is replaced, stopped, disabled, reset and deleted.
const CHANGING: &str = "features/changing";

/// Returns the permanent indexes, each with a query that reads the whole index. They are never rebuilt, so a wrong
/// entry survives until the final check.
pub(super) fn permanent() -> Vec<(IndexDefinition, String)> {
    let for_collection = |name: &str| {
        let sorted = indexes::definition(&format!("{name}/Sorted"), name, &["merged", "number"]);
        let totals = indexes::aggregate(&format!("{name}/Totals"), name, "merged", "number");
        [
            (sorted, format!("from {name} order by merged, number")),
            (totals, format!("from {name} group by merged select merged, count(), sum(number)")),
        ]
    };
    COLLECTIONS.into_iter().flat_map(for_collection).collect()
}

/// Sends the index command that `number` selects.
pub(super) async fn change(
    caller: &Caller,
    database: &str,
    collection: &str,
    number: u32,
) -> Result<(), Status> {
    let action = match number % 9 {
        0 => IndexAction::Stop,
        1 => IndexAction::Start,
        2 => IndexAction::Disable,
        3 => IndexAction::Enable,
        4 => {
            let request = request!(database, ResetIndexRequest { name: CHANGING });
            return caller.indexes().reset_index(request).await.map(drop);
        }
        5 => {
            let request = request!(database, DeleteIndexRequest { name: CHANGING });
            return caller.indexes().delete_index(request).await.map(drop);
        }
        _ => {
            return caller
                .put_index(database, &indexes::definition(CHANGING, collection, &["patched"]))
                .await;
        }
    };
    caller.set_index_state(database, CHANGING, action).await
}

/// Creates an index if necessary, then runs a query with and without the index. Returns false if a write occurred
/// between the two runs. Fails with DATA_LOSS if they return different rows for the same snapshot.
pub(super) async fn compare(
    caller: &Caller,
    database: &str,
    (index, query): &(IndexDefinition, String),
) -> Result<bool, Status> {
    caller.put_index(database, index).await?;
    let run = |index: &str| {
        caller.query(request!(database, QueryDocumentsRequest { query: query, index: index }))
    };
    let (indexed, scanned) = tokio::join!(run(&index.name), run("-"));
    let (indexed, scanned) = (indexed?, scanned?);
    let [first, second] = [&indexed, &scanned].map(|page| page.summary.position.map(|it| it.index));
    if first == second && (indexed.rows != scanned.rows || indexed.summary.index != index.name) {
        return Err(Status::data_loss(format!(
            "`{query}` differs from a scan: {:?}",
            indexed.summary
        )));
    }
    Ok(first == second)
}
