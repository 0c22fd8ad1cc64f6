//! Clients that produce histories: their operations, their rate, and the final checks.
//!
//! ```text
//! let recorder = Arc::new(Recorder::default());
//! let nodes = Arc::new(Nodes::new(cluster.everywhere(Some(&cluster.administrator))?));
//! let load = Load::start(&nodes, &recorder, Plan::default(), seed);
//! recorder.mode("kill -9");            // inject faults ...
//! recorder.mode("healthy");
//! let answers = load.finish().await?;  // ... stop the clients,
//! settle(&nodes, &admins, &recorder, &answers).await?; // read everything once more,
//! judge(&recorder.finish(), &gate).passed()?;          // and check the history.
//! ```
//!
//! | module | what it does |
//! | --- | --- |
//! | `client` | one client: sends a request to one node after another until it gets a response, and records it |
//! | `mix` | chooses the next operation: registers, conditional documents, batches |
//! | `slots` | documents in use; replaces them before the search for a valid order takes too long |
//! | `pace` | the combined rate of all clients |
//! | [`settle()`] | retries writes with an unknown outcome, and reads the final state on every node |
//!
//! [`authorization`] produces another type of history: authorization decisions while permissions are granted and
//! revoked. [`features`] records no history: it sends every kind of database command and follows the change feed.
//!
//! A client that gets no response retries on the next node with the same request ID. If no node responds, the outcome
//! is unknown. The client continues with a new number, and [`settle()`] retries the write at the end.

pub mod authorization;
mod client;
pub mod features;
mod mix;
mod pace;
mod requests;
mod settle;
mod slots;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use parking_lot::{Mutex, RwLock};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::task::JoinHandle;

pub use client::UnresolvedWrite;
pub use settle::settle;

use crate::{caller::Caller, history::Recorder};
use client::Client;
use pace::Pace;
use slots::Documents;

/// One client for each node, all with the same identity. The list may change during a workload, when members join or
/// leave.
pub struct Nodes {
    callers: RwLock<Vec<Caller>>,
}

impl Nodes {
    /// Creates the list from one caller per node, in the order of the nodes.
    #[must_use]
    pub fn new(callers: Vec<Caller>) -> Self {
        Self { callers: RwLock::new(callers) }
    }

    /// Replaces the caller of a node, or adds one for a new node.
    pub fn set(&self, node: usize, caller: Caller) {
        let callers = &mut *self.callers.write();
        match callers.get_mut(node) {
            Some(old) => *old = caller,
            None => callers.push(caller),
        }
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.callers.read().len()
    }

    /// Returns whether there are no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a node's index and caller. Numbers beyond the last node wrap around.
    #[must_use]
    pub fn at(&self, node: usize) -> (usize, Caller) {
        let callers = self.callers.read();
        let at = node % callers.len().max(1);
        (at, callers[at].clone())
    }
}

/// The parameters of a workload.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Database of all documents.
    pub database: String,
    /// Prefix of all document IDs, so that several runs can share a database.
    pub prefix: String,
    /// Number of clients, and thus the maximum number of concurrent operations.
    pub clients: usize,
    /// Operations per second across all clients. `None` means no limit.
    pub operations_per_second: Option<f64>,
    /// Timeout for one attempt, after which the client tries the next node.
    pub attempt_limit: Duration,
    /// Maximum number of attempts. If all of them fail, the outcome is unknown.
    pub attempts_max: usize,
    /// Number of operations on a document before a new document replaces it.
    pub operations_per_key: u32,
    /// Relative weights of the operation types.
    pub mix: Mix,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            database: "ledger".to_owned(),
            prefix: "h/".to_owned(),
            clients: 24,
            operations_per_second: None,
            attempt_limit: Duration::from_secs(1),
            attempts_max: 3,
            operations_per_key: 600,
            mix: Mix::default(),
        }
    }
}

/// The relative weights of the operation types.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// Unconditional puts, reads and stale reads of registers.
    pub registers: u32,
    /// Creations, writes with an etag, and deletions.
    pub conditional: u32,
    /// Batches that write whole groups, and group listings.
    pub batches: u32,
    /// Batches that write parts of groups, with deletions and conditions.
    pub mixed_batches: u32,
}

impl Default for Mix {
    fn default() -> Self {
        Self { registers: 40, conditional: 30, batches: 20, mixed_batches: 10 }
    }
}

/// The state that all clients of a workload share.
pub(crate) struct SharedState {
    pub plan: Plan,
    pub nodes: Arc<Nodes>,
    pub recorder: Arc<Recorder>,
    pub documents: Documents,
    pub pace: Pace,
    pub stop: AtomicBool,
    /// Failed attempts by status code.
    pub failures: Mutex<BTreeMap<String, u64>>,
    pub unresolved: Mutex<Vec<UnresolvedWrite>>,
}

/// A running workload.
pub struct Load {
    shared: Arc<SharedState>,
    clients: Vec<JoinHandle<Result<()>>>,
}

/// The result of a workload.
pub struct Answers {
    /// Failed attempts by status code.
    pub failures: BTreeMap<String, u64>,
    /// Writes with an unknown outcome.
    pub unresolved: Vec<UnresolvedWrite>,
    /// Parameters of the workload.
    pub plan: Plan,
}

impl Load {
    /// Starts the clients of a plan. `seed` determines their choices.
    #[must_use]
    pub fn start(nodes: &Arc<Nodes>, recorder: &Arc<Recorder>, plan: Plan, seed: u64) -> Self {
        let mut dice = StdRng::seed_from_u64(seed);
        let shared = Arc::new(SharedState {
            nodes: Arc::clone(nodes),
            recorder: Arc::clone(recorder),
            documents: Documents::new(&plan),
            pace: Pace::new(plan.operations_per_second),
            stop: AtomicBool::new(false),
            failures: Mutex::default(),
            unresolved: Mutex::default(),
            plan,
        });
        let clients = (0..shared.plan.clients)
            .map(|place| {
                let dice = StdRng::seed_from_u64(dice.random());
                let client = Client::new(place, Arc::clone(&shared), dice);
                tokio::spawn(client.work())
            })
            .collect();
        Self { shared, clients }
    }

    /// Sets the number of operations per second.
    pub fn speed(&self, operations_per_second: Option<f64>) {
        self.shared.pace.set(operations_per_second);
    }

    /// Retries the writes whose outcome is unknown so far, and returns how many were resolved. The rest remain
    /// unresolved.
    ///
    /// Long runs must call this regularly. After a clock jump, nodes remember only the request IDs of their last 65,536
    /// entries, so a retry at the end could apply a write twice.
    pub async fn resolve_unknown(&self) -> usize {
        let unresolved = std::mem::take(&mut *self.shared.unresolved.lock());
        settle::resolve(&self.shared.nodes, &self.shared.recorder, &unresolved).await
    }

    /// Stops the workload, after each client has finished its current operation.
    ///
    /// # Errors
    /// A client got a response that it cannot record.
    pub async fn finish(self) -> Result<Answers> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await??;
        }
        let failures = std::mem::take(&mut *self.shared.failures.lock());
        let unresolved = std::mem::take(&mut *self.shared.unresolved.lock());
        Ok(Answers { failures, unresolved, plan: self.shared.plan.clone() })
    }
}
