//! Canaries and probes: small clients that continuously write to each node, read from it and request its status. Their
//! records show when writes succeeded, which nodes served requests, and which state each node had at which log
//! position.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use rookery_proto::cluster::v1::GroupStatus;
use tokio::{task::JoinHandle, time::error::Elapsed};
use tonic::{Code, Status, TimeoutExpired};

use super::arena::{Arena, DATABASE, MEMBERS};
use crate::{
    caller::{Caller, put_request},
    cluster::{HEAL_LIMIT, local_status},
    probes::{Call, Target},
};

/// Deadline of a canary's write.
const CANARY_LIMIT: Duration = Duration::from_secs(1);
/// How long a canary waits for a response after the deadline of its write.
const CANARY_MARGIN: Duration = Duration::from_secs(1);
const CANARY_PAUSE: Duration = Duration::from_millis(25);
/// Number of documents that the canaries of one node overwrite in turn.
const CANARY_DOCUMENTS: u64 = 20;
/// Maximum time for a node to refuse a call that has no deadline, on a busy machine.
pub const REFUSAL_LIMIT: Duration = Duration::from_secs(6);
const PROBE_PAUSE: Duration = Duration::from_millis(120);
/// The calls that probes make. All of them need a fresh registry, and none has a deadline. The write is included
/// because canary writes always have a deadline, and writes without one must be tested too.
const PROBES: [Call; 4] = [Call::Read, Call::StaleRead, Call::Write, Call::Topology];
/// The document that probes read.
pub const PLANTED: &str = "planted";
const STATE_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of log positions whose state hashes are kept.
const STATES_MAX: usize = 100_000;
/// Timeout for one readiness check: a write, a read and the status. Their latency is not tested here.
const READY_LOOK_LIMIT: Duration = Duration::from_secs(4);
const READY_PAUSE: Duration = Duration::from_millis(20);
/// The test stops waiting for readiness after this multiple of the recovery time limit (L2).
const GIVE_UP: u32 = 4;

/// A request with its outcome.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Node that received the request.
    pub node: usize,
    /// Time just before the request was sent.
    pub start: Instant,
    /// Time just after the response arrived, or the client gave up.
    pub end: Instant,
    /// Outcome.
    pub outcome: Outcome,
    /// Type of the request.
    pub call: Call,
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded.
    Served,
    /// The node responded with this error code.
    Refused(Code),
    /// The deadline expired in the client before a response arrived.
    TooLate,
    /// The connection failed, so there was no response.
    Broken,
    /// There was no response before the test's own timeout, which is longer than any deadline.
    Nothing,
}

impl Outcome {
    fn of<T>(outcome: &Result<Result<T, Status>, Elapsed>) -> Self {
        match outcome {
            Ok(Ok(_)) => Self::Served,
            Ok(Err(status)) => Self::of_status(status),
            Err(_) => Self::Nothing,
        }
    }

    /// Classifies a failed call. A status has a source error only if the client created it for a local failure, which
    /// distinguishes it from a status sent by a node.
    fn of_status(status: &Status) -> Self {
        let mut cause = std::error::Error::source(status);
        if cause.is_none() {
            return Self::Refused(status.code());
        }
        while let Some(error) = cause {
            if error.is::<TimeoutExpired>() {
                return Self::TooLate;
            }
            cause = error.source();
        }
        Self::Broken
    }
}

/// The observations of all clients.
#[derive(Debug, Default)]
pub struct Observations {
    /// Canary writes, successful or not.
    pub writes: Mutex<Vec<Sample>>,
    /// Probe requests.
    pub probes: Mutex<Vec<Sample>>,
    /// State hashes, to compare nodes at the same log position.
    states: Mutex<States>,
}

#[derive(Debug, Default)]
struct States {
    /// For each group and applied index: the first node that reported a state hash, and this hash.
    hashes: BTreeMap<(u64, u64), (usize, String)>,
    compared: u64,
    differ: Vec<(Instant, String)>,
}

impl States {
    fn note(&mut self, node: usize, group: (u64, u64), hash: String) {
        match self.hashes.get(&group) {
            None => {
                self.hashes.insert(group, (node, hash));
            }
            Some((first, _)) if *first == node => {}
            Some((_, known)) if *known == hash => self.compared += 1,
            Some((first, known)) => {
                let (first, node) = (first + 1, node + 1);
                let what = format!(
                    "group {} at index {}: n{first} has {known:.12}, n{node} has {hash:.12}",
                    group.0, group.1
                );
                // Nodes report the same hashes repeatedly, so record each mismatch only once.
                if self.differ.last().is_none_or(|(_, last)| *last != what) {
                    self.differ.push((Instant::now(), what));
                }
            }
        }
        if self.hashes.len() > STATES_MAX {
            self.hashes.pop_first();
        }
    }
}

/// The running clients. Dropping this value stops them.
pub struct Watch {
    seen: Arc<Observations>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Watch {
    /// Starts the clients for all original members. They authenticate as the administrator. Their pauses are
    /// multiplied by `slowdown`.
    ///
    /// # Errors
    /// The document that probes read cannot be written.
    pub async fn start(arena: &Arena, slowdown: u32) -> Result<Self> {
        let callers = arena.admins()?;
        callers[0].put(DATABASE, PLANTED, "{}").await.context("the planted document")?;
        let (seen, stop) = (Arc::new(Observations::default()), Arc::new(AtomicBool::new(false)));
        let mut tasks = Vec::new();
        for node in 0..MEMBERS {
            // Give each client its own connection, so that they cannot block each other.
            tasks.push(tokio::spawn(canary(
                node,
                CANARY_PAUSE * slowdown,
                arena.cluster.admin(node)?,
                seen.clone(),
                stop.clone(),
            )));
            for call in PROBES {
                let caller = arena.cluster.admin(node)?;
                tasks.push(tokio::spawn(probe(
                    node,
                    PROBE_PAUSE * slowdown,
                    call,
                    caller,
                    seen.clone(),
                    stop.clone(),
                )));
            }
            tasks.push(tokio::spawn(states(
                node,
                STATE_PAUSE * slowdown,
                arena.cluster.admin(node)?,
                seen.clone(),
                stop.clone(),
            )));
        }
        Ok(Self { seen, stop, tasks })
    }

    /// Returns the observations so far.
    #[must_use]
    pub fn seen(&self) -> &Observations {
        &self.seen
    }

    /// Stops the clients and returns their observations.
    ///
    /// # Errors
    /// A client panicked.
    pub async fn finish(mut self) -> Result<Arc<Observations>> {
        self.stop.store(true, Ordering::Relaxed);
        for task in std::mem::take(&mut self.tasks) {
            task.await?;
        }
        Ok(Arc::clone(&self.seen))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Observations {
    /// Returns the number of state hash comparisons (two nodes at the same index), and the mismatches.
    #[must_use]
    pub fn states(&self) -> (u64, Vec<(Instant, String)>) {
        let states = self.states.lock();
        (states.compared, states.differ.clone())
    }

    #[cfg(test)]
    pub(super) fn note_for_tests(&self, node: usize, group: (u64, u64), hash: &str) {
        self.states.lock().note(node, group, hash.to_owned());
    }
}

async fn canary(
    node: usize,
    pause: Duration,
    caller: Caller,
    seen: Arc<Observations>,
    stop: Arc<AtomicBool>,
) {
    for count in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let id = format!("canary/{node}/{}", count % CANARY_DOCUMENTS);
        let mut request =
            tonic::Request::new(put_request(DATABASE, &id, &format!("{{\"count\":{count}}}")));
        request.set_timeout(CANARY_LIMIT);
        let start = Instant::now();
        let mut documents = caller.documents();
        let answer = documents.put_document(request);
        let answer = tokio::time::timeout(CANARY_LIMIT + CANARY_MARGIN, answer).await;
        let (end, outcome, call) = (Instant::now(), Outcome::of(&answer), Call::Write);
        seen.writes.lock().push(Sample { node, start, end, outcome, call });
        tokio::time::sleep(pause).await;
    }
}

async fn probe(
    node: usize,
    pause: Duration,
    call: Call,
    caller: Caller,
    seen: Arc<Observations>,
    stop: Arc<AtomicBool>,
) {
    let target = Target { database: DATABASE, id: PLANTED };
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        let answer = tokio::time::timeout(REFUSAL_LIMIT, call.make(&caller, target)).await;
        let (end, outcome) = (Instant::now(), Outcome::of(&answer));
        seen.probes.lock().push(Sample { node, start, end, outcome, call });
        tokio::time::sleep(pause).await;
    }
}

async fn states(
    node: usize,
    pause: Duration,
    caller: Caller,
    seen: Arc<Observations>,
    stop: Arc<AtomicBool>,
) {
    while !stop.load(Ordering::Relaxed) {
        let status = tokio::time::timeout(CANARY_LIMIT, local_status(&caller)).await;
        if let Ok(Ok(status)) = status {
            let mut states = seen.states.lock();
            for group in status.groups {
                states.note(node, (group.group_id, group.applied_index), group.state_hash);
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// The result of waiting for all nodes.
#[derive(Debug)]
pub struct Ready {
    /// Time from the end of the faults until the last node was ready. `None` if it took more than four times the
    /// recovery time limit (L2).
    pub after: Option<Duration>,
    /// Status of each node that was slow to recover, recorded while waiting for it.
    pub notes: Vec<String>,
}

/// Waits until every original member serves reads and writes and knows the leader of each group (L2). Gives up after
/// four times the recovery time limit.
///
/// # Errors
/// The administrator's key cannot be loaded.
pub async fn all_ready(arena: &Arena, since: Instant) -> Result<Ready> {
    let callers = arena.admins()?;
    let waits = callers.iter().enumerate().map(|(node, caller)| ready(node, caller, since));
    let outcomes = futures::future::join_all(waits).await;
    let is_ready = outcomes.iter().all(|(is_ready, _)| *is_ready);
    let notes = outcomes.into_iter().flat_map(|(_, notes)| notes).collect();
    Ok(Ready { after: is_ready.then(|| since.elapsed()), notes })
}

async fn ready(node: usize, caller: &Caller, since: Instant) -> (bool, Vec<String>) {
    let mut notes = Vec::new();
    let mut next_note = HEAL_LIMIT / 2;
    while since.elapsed() < GIVE_UP * HEAL_LIMIT {
        let mut doing = "status";
        let request =
            tokio::time::timeout(READY_LOOK_LIMIT, is_ready(node, caller, &mut doing)).await;
        let why = match request {
            Ok(Ok(())) => return (true, notes),
            Ok(Err(why)) => format!("{why:#}"),
            Err(_) => format!("no answer within {READY_LOOK_LIMIT:?}"),
        };
        if since.elapsed() > next_note {
            next_note += HEAL_LIMIT / 5;
            let outcome = tokio::time::timeout(CANARY_LIMIT, progress(caller)).await;
            let outcome = outcome.unwrap_or_else(|_| "no status".to_owned());
            let after = since.elapsed().as_secs_f64();
            notes.push(format!("n{} after {after:.1} s, {doing}: {why}; {outcome}", node + 1));
        }
        tokio::time::sleep(READY_PAUSE).await;
    }
    (false, notes)
}

async fn is_ready(node: usize, caller: &Caller, doing: &mut &'static str) -> Result<()> {
    let status = local_status(caller).await?;
    anyhow::ensure!(status.authorization_fresh, "its registry is not fresh");
    let leaderless = status.groups.iter().find(|group| group.leader_id == 0);
    anyhow::ensure!(leaderless.is_none(), "one of its groups has no known leader");
    *doing = "write";
    caller.put(DATABASE, &format!("canary/{node}/ready"), "{}").await?;
    *doing = "read";
    caller.get(DATABASE, PLANTED).await?;
    Ok(())
}

/// Returns the status of each original member's replica of [`DATABASE`]. Nodes that do not report one are left out.
pub async fn replicas(arena: &Arena) -> BTreeMap<usize, GroupStatus> {
    let mut replicas = BTreeMap::new();
    for node in 0..MEMBERS {
        let status = tokio::time::timeout(CANARY_LIMIT, arena.cluster.group(node, DATABASE));
        if let Ok(Ok(replica)) = status.await {
            replicas.insert(node, replica);
        }
    }
    replicas
}

/// Describes the progress of a node, according to its own status.
async fn progress(caller: &Caller) -> String {
    let Ok(status) = local_status(caller).await else { return "no status".to_owned() };
    let of = |group: &GroupStatus| {
        format!(
            "{} {} of n{} term {}: log {}, committed {}, applied {}, snapshot {}",
            group.group,
            group.role,
            group.leader_id,
            group.term,
            group.last_log_index,
            group.committed_index,
            group.applied_index,
            group.snapshot_index
        )
    };
    status.groups.iter().map(of).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::connection;

    #[tokio::test]
    async fn refusals_timeouts_and_connection_failures_are_distinguished() {
        let sent = |code| Outcome::of_status(&Status::new(code, "returned by a node"));
        assert_eq!(sent(Code::Unavailable), Outcome::Refused(Code::Unavailable));
        assert_eq!(sent(Code::Internal), Outcome::Refused(Code::Internal));
        let of = |error| Outcome::of_status(&Status::from_error(error));
        assert_eq!(of(Box::new(TimeoutExpired(()))), Outcome::TooLate);
        assert_eq!(of(Box::new(std::io::Error::other("reset"))), Outcome::Broken);
        // Check what the real client reports for a closed port, and for a port that accepts connections but never
        // responds.
        let port = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = port.local_addr().unwrap();
        // The deadline only starts once the connection is established.
        assert_eq!(probe_outcome(address).await, Outcome::Nothing);
        drop(port);
        assert_eq!(probe_outcome(address).await, Outcome::Broken);
    }

    async fn probe_outcome(address: std::net::SocketAddr) -> Outcome {
        let identity = crate::identity::Identity::new("n1").unwrap();
        let caller =
            Caller { channel: connection::channel(address, identity.leaf(), None).unwrap() };
        let mut request = tonic::Request::new(put_request(DATABASE, "a", "{}"));
        request.set_timeout(CANARY_LIMIT / 10);
        Outcome::of(
            &tokio::time::timeout(CANARY_LIMIT, caller.documents().put_document(request)).await,
        )
    }
}
