//! The database that is backed up. A writer applies numbered steps, and the number of the last step determines all
//! documents.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use rookery_client::Client;
use rookery_proto::document::v1::{BatchWriteRequest, ListDocumentsRequest};
use tokio::time::sleep;

use crate::writes::{delete, if_etag, put};

pub(super) const DATABASE: &str = "journal";
/// The document with the number of the last step.
const HEAD: &str = "head";
/// Number of steps after which an entry is deleted. Entries outlive several backups, so a restore needs all files of its
/// chain, with their deletions.
const WINDOW: usize = 200;
const STEP_PAUSE: Duration = Duration::from_millis(100);

/// The JSON of each document, by ID.
pub(super) type Content = BTreeMap<String, Vec<u8>>;

/// The log index of each step that the writer has read back. At most one further step was attempted.
#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Vec<u64>>>);

impl Journal {
    /// Writes step 0 to the empty database.
    pub(super) async fn create(client: &Client) -> Result<Self> {
        client.put(DATABASE, HEAD, "", json(0).into_bytes()).await?;
        Ok(Self::default())
    }

    /// Applies steps forever. Changes to the next node after an error.
    pub(super) async fn write(self, clients: Vec<Client>) {
        let mut node = 0;
        loop {
            if self.step(&clients[node]).await.is_err() {
                node = (node + 1) % clients.len();
                sleep(STEP_PAUSE).await;
            }
        }
    }

    async fn step(&self, client: &Client) -> Result<()> {
        let head = client.get(DATABASE, HEAD).await?.context("the head is missing")?;
        let last = step_of(&head.json)?;
        self.record(last, head.revision);
        sleep(STEP_PAUSE).await;
        let step = last + 1;
        // The precondition refuses an attempt that arrives after a later one.
        let mut writes =
            vec![if_etag(&head.etag, put(HEAD, &json(step))), put(&entry(step), &json(step))];
        if step > WINDOW {
            writes.push(delete(&entry(step - WINDOW)));
        }
        let database = DATABASE.to_owned();
        client.batch_write(BatchWriteRequest { database, writes, ..Default::default() }).await?;
        Ok(())
    }

    fn record(&self, step: usize, index: u64) {
        let mut indexes = self.0.lock();
        if step == indexes.len() {
            indexes.push(index);
        }
    }

    /// Returns the last step that is known to be committed.
    pub(super) fn committed(&self) -> usize {
        self.0.lock().len().saturating_sub(1)
    }

    /// Checks that `found` is the state after one step, which is `step_min` or a later one. With `index`, it must be the
    /// state at that log index.
    pub(super) fn check(&self, found: &Content, step_min: usize, index: Option<u64>) -> Result<()> {
        let step = step_of(found.get(HEAD).context("the head is missing")?)?;
        let indexes = self.0.lock();
        ensure!(step <= indexes.len(), "step {step} was never attempted");
        ensure!(step >= step_min, "it ends at step {step}, but {step_min} preceded the request");
        let expected = content(step);
        let differs = |id: &&String| found.get(*id) != expected.get(*id);
        let different = found.keys().chain(expected.keys()).find(differs);
        ensure!(different.is_none(), "{different:?} differs from the state after step {step}");
        let Some(index) = index else { return Ok(()) };
        let (own, next) = (indexes.get(step), indexes.get(step + 1));
        ensure!(
            own.is_none_or(|it| *it <= index) && next.is_none_or(|it| *it > index),
            "it is not the state at index {index}: step {step} has {own:?}, the next one {next:?}"
        );
        Ok(())
    }
}

/// Reads a restored database. One page is enough, because a correct one has far fewer documents.
pub(super) async fn read(client: &Client, database: &str) -> Result<Content> {
    let database = database.to_owned();
    let request = ListDocumentsRequest { database, page_size: 1_000, ..Default::default() };
    let documents = client.list_documents(request).await?.documents;
    Ok(documents.into_iter().map(|it| (it.id, it.json)).collect())
}

fn content(last: usize) -> Content {
    let entries = (last.saturating_sub(WINDOW) + 1..=last).map(|step| (entry(step), step));
    let all = entries.chain([(HEAD.to_owned(), last)]);
    all.map(|(id, step)| (id, json(step).into_bytes())).collect()
}

fn entry(step: usize) -> String {
    format!("entries/{step}")
}

fn json(step: usize) -> String {
    format!(r#"{{"step":{step}}}"#)
}

fn step_of(json: &[u8]) -> Result<usize> {
    let head: serde_json::Value = serde_json::from_slice(json)?;
    Ok(usize::try_from(head["step"].as_u64().context("the head has no step")?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_state_at_one_log_index_is_accepted() {
        let journal = Journal::default();
        (0..=300).for_each(|step| journal.record(step, 10 * step as u64));
        let changed = |id: &str, step: Option<usize>| {
            let mut found = content(250);
            found.remove(id);
            found.extend(step.map(|step| (id.to_owned(), json(step).into_bytes())));
            found
        };
        for (found, step_min, index, problem) in [
            (content(0), 0, Some(9), None),
            (content(250), 250, Some(2_500), None),
            (content(301), 250, None, None),
            (content(302), 250, None, Some("never attempted")),
            (content(249), 250, None, Some("preceded the request")),
            (content(250), 0, Some(2_499), Some("not the state at index")),
            (content(250), 0, Some(2_510), Some("not the state at index")),
            (changed(HEAD, None), 0, None, Some("the head is missing")),
            (changed(HEAD, Some(251)), 0, None, Some("differs")),
            (changed("entries/51", None), 0, None, Some("entries/51")),
            (changed("entries/50", Some(50)), 0, None, Some("entries/50")),
            (changed("entries/99", Some(98)), 0, None, Some("entries/99")),
        ] {
            let error = journal.check(&found, step_min, index).err().map(|it| it.to_string());
            assert_eq!(error.is_some(), problem.is_some(), "{problem:?}: {error:?}");
            assert!(error.unwrap_or_default().contains(problem.unwrap_or_default()), "{problem:?}");
        }
    }
}
