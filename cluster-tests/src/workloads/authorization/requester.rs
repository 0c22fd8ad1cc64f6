//! The client that uses a certificate. It has connections to every node, and some of them send requests during a
//! change.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{CertificateHistory, PLANTED, SharedState, ways};
use crate::{
    authorization_history::Moment,
    caller::{Caller, Decision, put_request},
    cluster::HEAL_LIMIT,
    identity::Identity,
    lines::{Entrance, Line, Session},
    probes::{Call, Target},
};

/// Timeout for one request. A request that times out counts as neither allowed nor denied.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// Delay between requests on one connection.
const PAUSE: Duration = Duration::from_millis(10);
/// Longer delay, used while a change is slow because it is waiting for an unresponsive node.
const PAUSE_LONG: Duration = Duration::from_millis(120);
/// A change counts as slow once a connection has sent this many requests while waiting for it.
const SOON: usize = 25;
/// Number of connections that send requests during one change.
const AT_ONCE: usize = 4;

/// Error reason when a node closes a running stream because permissions have changed.
const CUT: &str = "RIGHTS_CHANGED";

/// The way in which a request is sent. See the module documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Way {
    Read,
    StaleRead,
    Write,
    New,
    Http1,
    Stream,
}

impl Way {
    fn line(self) -> Option<Line> {
        match self {
            Self::Read => Some(Line::Kept(Call::Read)),
            Self::StaleRead => Some(Line::Kept(Call::StaleRead)),
            Self::New => Some(Line::New(Call::Read)),
            Self::Http1 => Some(Line::Http1),
            Self::Stream => Some(Line::Stream),
            Self::Write => None,
        }
    }
}

/// A request that was allowed or denied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DecidedRequest {
    pub way: Way,
    pub node: usize,
    pub start: Moment,
    pub end: Moment,
    pub allowed: bool,
}

/// A write without a response. It was allowed if its document exists at the end.
#[derive(Debug, Clone)]
pub(crate) struct UnknownWrite {
    pub node: usize,
    pub start: Moment,
    pub id: String,
    pub json: String,
}

/// Writes documents, never reusing an ID after a write with an unknown outcome.
struct Writer {
    caller: Caller,
    /// Document ID prefix.
    prefix: String,
    lost: u64,
    written: u64,
}

enum Sender {
    Session(Box<Session>),
    Writer(Writer),
}

/// One connection to a node.
struct Connection {
    way: Way,
    node: usize,
    sender: Sender,
    /// Time at which the last response on this connection was read.
    consumed: Moment,
}

/// All connections of one client. They are idle between bursts.
pub(crate) struct Requester {
    lines: Vec<Connection>,
}

/// Connections that are currently sending requests.
pub(crate) struct Burst {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<(Connection, Vec<DecidedRequest>, Vec<UnknownWrite>)>,
}

impl Requester {
    /// Creates connections to every node as `identity`. They connect on their first request.
    pub(super) fn new(shared: &SharedState, identity: &Identity) -> Result<Self> {
        let mut lines = Vec::new();
        for (node, door) in shared.doors.iter().enumerate() {
            let entrance = Entrance::new(door.address, &door.server, identity);
            for way in ways() {
                let sender = match way.line() {
                    Some(line) => Sender::Session(Box::new(Session::new(line, &entrance)?)),
                    None => Sender::Writer(Writer {
                        caller: entrance.caller()?,
                        prefix: format!("{}/{node}", identity.name),
                        lost: 0,
                        written: 0,
                    }),
                };
                lines.push(Connection { way, node, sender, consumed: Moment::ZERO });
            }
        }
        Ok(Self { lines })
    }

    /// Starts a burst: some connections send requests until [`Requester::end`] is called.
    pub(super) fn burst(
        &mut self,
        shared: &Arc<SharedState>,
        database: &str,
        dice: &mut StdRng,
    ) -> Burst {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for _ in 0..AT_ONCE.min(self.lines.len()) {
            let line = self.lines.swap_remove(dice.random_range(0..self.lines.len()));
            let (shared, stop) = (Arc::clone(shared), Arc::clone(&stop));
            tasks.spawn(repeat(line, shared, database.to_owned(), stop));
        }
        Burst { stop, tasks }
    }

    /// Ends a burst, and returns its connections to the idle pool.
    pub(super) async fn end(
        &mut self,
        mut burst: Burst,
        history: &mut CertificateHistory,
    ) -> Result<()> {
        burst.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = burst.tasks.join_next().await {
            let (line, requests, lost) = ended?;
            self.lines.push(line);
            history.requests.extend(requests);
            history.lost.extend(lost);
        }
        Ok(())
    }
}

async fn repeat(
    mut line: Connection,
    shared: Arc<SharedState>,
    database: String,
    stop: Arc<AtomicBool>,
) -> (Connection, Vec<DecidedRequest>, Vec<UnknownWrite>) {
    let (mut requests, mut lost) = (Vec::new(), Vec::new());
    let mut made = 0;
    while !stop.load(Ordering::Relaxed) {
        let start = shared.now();
        let (id, json) = line.next();
        let was_streaming = line.is_streaming();
        let answer = tokio::time::timeout(ANSWER_LIMIT, line.make(&database, &id, &json)).await;
        let end = shared.now();
        let outcome = answer.unwrap_or_else(|_| {
            line.forget();
            Err(Status::deadline_exceeded("no answer"))
        });
        let (way, node) = (line.way, line.node);
        let decision = decided(&outcome);
        // A node closes a stream as soon as the permission is revoked, even if no request is active. The denial may
        // therefore have happened at any time since the previous response.
        let is_earlier_denial = decision == Some(false) && was_streaming;
        let start = if is_earlier_denial { line.consumed } else { start };
        line.consumed = end;
        match decision {
            Some(allowed) => requests.push(DecidedRequest { way, node, start, end, allowed }),
            None if way == Way::Write => {
                lost.push(UnknownWrite { node, start, id, json });
                line.retire();
            }
            None => {}
        }
        made += 1;
        tokio::time::sleep(if made < SOON { PAUSE } else { PAUSE_LONG }).await;
    }
    (line, requests, lost)
}

/// Returns whether a request was allowed, or `None` if there was no decision.
fn decided(outcome: &Result<(), Status>) -> Option<bool> {
    match Decision::of(outcome) {
        // If the database itself was not found, it was deleted during the call, and there was no decision.
        Decision::Allowed(Code::NotFound) => {
            let missing = |status: &Status| status.message().contains("no document");
            outcome.as_ref().err().is_some_and(missing).then_some(true)
        }
        Decision::Allowed(_) => Some(true),
        // A node closes a stream when the client loses any permission. The stream can be opened again if the remaining
        // permissions allow it.
        Decision::Denied(reason) | Decision::Unauthenticated(reason) if reason == CUT => None,
        Decision::Denied(_) | Decision::Unauthenticated(_) => Some(false),
        Decision::None(_) => None,
    }
}

impl Connection {
    /// Returns the ID and content of the next document to write.
    fn next(&mut self) -> (String, String) {
        match &mut self.sender {
            Sender::Writer(writer) => {
                writer.written += 1;
                let id = format!("{}/{}", writer.prefix, writer.lost);
                (id, format!("{{\"written\":{}}}", writer.written))
            }
            Sender::Session(_) => (String::new(), String::new()),
        }
    }

    async fn make(&mut self, database: &str, id: &str, json: &str) -> Result<(), Status> {
        match &mut self.sender {
            Sender::Session(session) => session.make(Target { database, id: PLANTED }).await,
            Sender::Writer(writer) => {
                let request = put_request(database, id, json);
                writer.caller.documents().put_document(request).await.map(drop)
            }
        }
    }

    /// Returns whether a stream is open.
    fn is_streaming(&self) -> bool {
        match &self.sender {
            Sender::Session(session) => session.is_streaming(),
            Sender::Writer(_) => false,
        }
    }

    /// Closes the connection after a timeout, so that a late response is not mistaken for the response to the next
    /// request.
    fn forget(&mut self) {
        match &mut self.sender {
            Sender::Session(session) => session.forget(),
            Sender::Writer(_) => {}
        }
    }

    /// Switches to a new document ID, because the outcome of the last write is unknown.
    fn retire(&mut self) {
        match &mut self.sender {
            Sender::Writer(writer) => writer.lost += 1,
            Sender::Session(_) => {}
        }
    }
}

/// Checks which unanswered writes were actually applied. Records them as allowed, with an unknown end time.
pub(super) async fn look_up(shared: &SharedState, history: &mut CertificateHistory) -> Result<()> {
    for lost in std::mem::take(&mut history.lost) {
        let mut found = None;
        crate::wait::eventually("an unknown write is looked up", HEAL_LIMIT, async || {
            let (_, admin) = shared.admins.at(lost.node);
            found = match admin.get(&history.database, &lost.id).await {
                Ok(json) => Some(json),
                Err(status) if status.code() == Code::NotFound => None,
                Err(status) => return Err(status.into()),
            };
            Ok(())
        })
        .await?;
        if found.is_some_and(|json| json == lost.json.as_bytes()) {
            let UnknownWrite { node, start, .. } = lost;
            let (way, end, allowed) = (Way::Write, Moment::MAX, true);
            history.requests.push(DecidedRequest { way, node, start, end, allowed });
        }
    }
    Ok(())
}
