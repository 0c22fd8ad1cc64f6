//! Writers that record which writes were acknowledged, and the check that none of them is lost.
//!
//! Each value is written once, under its own ID and with its own request ID. A write without a response is retried on
//! the next node with the same request ID, until it is acknowledged or the workload stops. If the workload stops first,
//! the outcome is unknown: the document may or may not exist.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use rookery_proto::document::v1::ListDocumentsRequest;
use tokio::task::JoinHandle;
use tonic::Code;

use crate::caller::{Caller, put_request};

/// Timeout for one attempt, after which the writer tries the next node.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(2);
/// Backoff after a failed attempt.
const PAUSE: Duration = Duration::from_millis(20);

/// Running writers.
pub struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    pause_ms: Arc<AtomicU64>,
    writers: Vec<JoinHandle<Result<Vec<Ack>>>>,
}

/// One acknowledged write.
#[derive(Debug, Clone)]
struct Ack {
    id: String,
    json: String,
    at: Instant,
}

/// The acknowledged writes of a workload.
#[derive(Debug, Default)]
pub struct AcknowledgedWrites {
    /// Documents of all acknowledged writes, by ID.
    pub documents: BTreeMap<String, String>,
    /// Longest time between two successive acknowledgements, across all writers.
    pub longest_gap: Duration,
}

impl Load {
    /// Starts `writers` tasks that put documents into `database`. Each one starts with a different caller.
    #[must_use]
    pub fn start(callers: &[Caller], database: &str, writers: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let pause_ms = Arc::new(AtomicU64::new(0));
        let writers = (0..writers)
            .map(|writer| {
                let work = Writer {
                    number: writer,
                    callers: callers.to_vec(),
                    database: database.to_owned(),
                    stop: Arc::clone(&stop),
                    acknowledged: Arc::clone(&acknowledged),
                    pause_ms: Arc::clone(&pause_ms),
                };
                tokio::spawn(work.run())
            })
            .collect();
        Self { stop, acknowledged, pause_ms, writers }
    }

    /// Makes each writer pause after every acknowledged write. With 0, the default, they write as fast as possible.
    pub fn set_pause_ms(&self, pause_ms: u64) {
        self.pause_ms.store(pause_ms, Ordering::Relaxed);
    }

    /// Returns the number of acknowledged writes so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `more` additional writes are acknowledged.
    ///
    /// # Errors
    /// The writes are not acknowledged within `limit`.
    pub async fn progress(&self, more: u64, limit: Duration) -> Result<()> {
        let goal = self.acknowledged() + more;
        crate::wait::eventually("acknowledged writes", limit, async || {
            let now = self.acknowledged();
            anyhow::ensure!(now >= goal, "{now} of {goal}");
            Ok(())
        })
        .await
    }

    /// Stops the workload and returns the acknowledged writes.
    ///
    /// # Errors
    /// A writer got an error that a retry cannot fix.
    pub async fn finish(self) -> Result<AcknowledgedWrites> {
        self.stop.store(true, Ordering::Relaxed);
        let mut acks = Vec::new();
        for writer in self.writers {
            acks.extend(writer.await??);
        }
        acks.sort_by_key(|ack| ack.at);
        let longest_gap =
            acks.windows(2).map(|pair| pair[1].at - pair[0].at).max().unwrap_or_default();
        let documents = acks.into_iter().map(|ack| (ack.id, ack.json)).collect();
        Ok(AcknowledgedWrites { documents, longest_gap })
    }
}

struct Writer {
    number: usize,
    callers: Vec<Caller>,
    database: String,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    pause_ms: Arc<AtomicU64>,
}

impl Writer {
    async fn run(self) -> Result<Vec<Ack>> {
        let mut acks = Vec::new();
        let mut caller = self.number % self.callers.len();
        for count in 0.. {
            let id = format!("load/{}/{count:06}", self.number);
            let json = format!("{{\"writer\":{},\"count\":{count}}}", self.number);
            let request = put_request(&self.database, &id, &json);
            loop {
                if self.stop.load(Ordering::Relaxed) {
                    return Ok(acks);
                }
                let mut documents = self.callers[caller].documents();
                let mut attempt = tonic::Request::new(request.clone());
                attempt.set_timeout(ATTEMPT_LIMIT);
                match tokio::time::timeout(ATTEMPT_LIMIT, documents.put_document(attempt)).await {
                    Ok(Ok(_)) => break,
                    Ok(Err(status)) if !worth_a_retry(status.code()) => {
                        anyhow::bail!("a write was answered {status:?}")
                    }
                    Ok(Err(_)) | Err(_) => {
                        caller = (caller + 1) % self.callers.len();
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            acks.push(Ack { id, json, at: Instant::now() });
            let pause_ms = self.pause_ms.load(Ordering::Relaxed);
            if pause_ms > 0 {
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
        }
        Ok(acks)
    }
}

/// Returns whether a failed write may succeed later or on another node: the node is down, has no quorum, or was cut
/// off.
pub(crate) fn worth_a_retry(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

impl AcknowledgedWrites {
    /// Reads all documents through `caller`, linearizably, and checks that each acknowledged document is unchanged,
    /// byte for byte.
    ///
    /// # Errors
    /// Documents are missing or changed. The error lists the first few.
    pub async fn check(&self, caller: &Caller, database: &str) -> Result<()> {
        let stored = read_all(caller, database, "load/").await?;
        let lost: Vec<_> = self
            .documents
            .iter()
            .filter(|(id, json)| stored.get(*id) != Some(json))
            .map(|(id, json)| format!("{id}: wrote {json}, read {:?}", stored.get(id)))
            .collect();
        anyhow::ensure!(
            lost.is_empty(),
            "{} of {} acknowledged writes are lost:\n{}",
            lost.len(),
            self.documents.len(),
            lost[..lost.len().min(10)].join("\n")
        );
        Ok(())
    }
}

/// Reads every document whose ID starts with `prefix`, page by page.
///
/// # Errors
/// A call fails, or a document is not valid UTF-8.
pub async fn read_all(
    caller: &Caller,
    database: &str,
    prefix: &str,
) -> Result<BTreeMap<String, String>> {
    let mut documents = BTreeMap::new();
    let mut page_token = String::new();
    loop {
        let request = ListDocumentsRequest {
            database: database.to_owned(),
            prefix: prefix.to_owned(),
            page_size: 1000,
            page_token,
            ..Default::default()
        };
        let page = caller.documents().list_documents(request).await?.into_inner();
        for document in page.documents {
            documents.insert(document.id, String::from_utf8(document.json)?);
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(documents);
        }
    }
}
