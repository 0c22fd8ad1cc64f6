//! Counts the items of a file and keeps its first documents, instead of writing them.

use rookery_exchange::Step;
use rookery_proto::{
    exchange::v1::{ImportDatabaseResponse, ImportSample},
    log::v1::{DatabaseOutcome, DocumentWrite, PutWithAttachments, document_write::Operation},
};
use tokio::sync::mpsc;
use tonic::Status;

use super::{Import, add_to_totals, extras, interrupted};
use crate::limits;

impl Import {
    pub(super) async fn count(
        &self,
        mut steps: mpsc::Receiver<Step>,
        totals: &mut ImportDatabaseResponse,
    ) -> Result<(), Status> {
        let mut samples = Vec::new();
        while let Some(step) = steps.recv().await {
            match step {
                Step::BeginContent(_)
                | Step::Content(_)
                | Step::EndContent
                | Step::BeginSettings => continue,
                Step::Batch(writes) => {
                    let missing = limits::IMPORT_PREVIEW_DOCUMENTS_MAX - samples.len();
                    samples.extend(writes.iter().filter_map(sample).take(missing));
                    add_to_totals(totals, &writes, &DatabaseOutcome::default());
                }
                Step::Items(items) => {
                    for kind in items.iter().filter_map(|item| item.kind.as_ref()) {
                        extras::add_to_totals(totals, kind, false);
                    }
                }
            }
            self.operation.check().await?;
            totals.batches += 1;
            let documents = totals.imported.unwrap_or_default().documents;
            self.operation.update(|progress| progress.examined = documents);
            if let Some(responses) = &self.responses {
                responses.send(Ok(totals.clone())).await.map_err(|_| interrupted())?;
            }
        }
        totals.samples = samples;
        Ok(())
    }
}

fn sample(write: &DocumentWrite) -> Option<ImportSample> {
    let (Some(Operation::Put(put))
    | Some(Operation::PutWithAttachments(PutWithAttachments { put: Some(put), .. }))) =
        &write.operation
    else {
        return None;
    };
    let start = put.json.get(..limits::IMPORT_PREVIEW_BYTES_MAX);
    let is_cut = put.json.len() > limits::IMPORT_PREVIEW_BYTES_MAX;
    let text = String::from_utf8_lossy(start.unwrap_or(&put.json));
    Some(ImportSample {
        id: write.id.clone(),
        collection: put.collection().to_owned(),
        text: if is_cut { format!("{text}…") } else { text.into_owned() },
    })
}
