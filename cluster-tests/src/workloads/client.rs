//! A single client. It runs one operation at a time, tries each node in turn until one responds, and records the
//! result.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};
use tonic::Status;

use super::{
    SharedState, mix,
    requests::{self, Request},
    slots::{Target, Use},
};
use crate::{
    caller::Caller,
    history::{Key, Kind, Moment, Observation, Operation, Outcome, Revision, Ticket, Value},
};

/// Backoff after a failed attempt.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum number of documents whose etags a client remembers.
const KNOWN_MAX: usize = 64;
/// Maximum number of writes with an unknown outcome that are kept, to be retried at the end.
const UNRESOLVED_MAX: usize = 50_000;
/// One in this many acknowledged writes is sent again with the same request ID.
const REPEAT_ONE_IN: u32 = 40;

/// A write with an unknown outcome, to be retried at the end.
#[derive(Debug, Clone)]
pub struct UnresolvedWrite {
    pub(super) ticket: Ticket,
    pub(super) request: Request,
    pub(super) target: Target,
}

/// A document as a client last read or wrote it.
#[derive(Debug, Clone)]
pub(super) struct KnownDocument {
    pub seen: Observation,
    pub etag: String,
}

/// The result of one attempt.
pub(super) enum Attempt {
    /// The outcome, and the etags of stored documents in the order of the writes.
    Answered(Outcome, Vec<String>),
    /// No response, or one that does not reveal the outcome.
    Failed(Status),
}

pub(super) struct Client {
    /// Index of this client within the workload.
    pub place: usize,
    pub shared: Arc<SharedState>,
    pub dice: StdRng,
    pub known: BTreeMap<Key, KnownDocument>,
    /// Client number in the history. Replaced after an unknown outcome.
    number: u32,
    counter: u32,
    node: usize,
}

impl Client {
    pub(super) fn new(place: usize, shared: Arc<SharedState>, dice: StdRng) -> Self {
        let number = shared.recorder.client();
        let known = BTreeMap::new();
        Self { place, shared, dice, known, number, counter: 0, node: place }
    }

    /// Runs operations until the workload is stopped.
    pub(super) async fn work(mut self) -> Result<()> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.shared.pace.turn().await;
            mix::next(&mut self).await?;
        }
        Ok(())
    }

    /// Returns a new unique value.
    pub(super) fn value(&mut self) -> Value {
        self.counter += 1;
        Value::new(self.number, self.counter)
    }

    /// Sends a write until there is a response, and records it.
    pub(super) async fn write(
        &mut self,
        of: Use,
        slot: usize,
        target: &Target,
        kind: Kind,
        request: Request,
    ) {
        let recorder = Arc::clone(&self.shared.recorder);
        let call = recorder.now();
        let (mut answered, mut node) = (None, 0);
        for _ in 0..self.shared.plan.attempts_max {
            let (at, caller) = self.shared.nodes.at(self.node);
            node = at;
            match send(&caller, &request, target, self.shared.plan.attempt_limit).await {
                Attempt::Answered(outcome, etags) => {
                    answered = Some((outcome, etags));
                    break;
                }
                Attempt::Failed(status) => self.failed(&status).await,
            }
        }
        let ret = recorder.now();
        let Some((outcome, etags)) = answered else {
            let operation = self.operation(node, call, Moment::NEVER, kind, Outcome::Unknown);
            let ticket = recorder.note(operation);
            self.lost(of, slot, target, ticket, request);
            return;
        };
        self.remember(&kind, &outcome, etags);
        let is_repeated = matches!(outcome, Outcome::Applied { .. })
            && kind_puts(&kind)
            && self.dice.random_range(0..REPEAT_ONE_IN) == 0;
        let repeated = is_repeated.then(|| kind.clone());
        let _ = recorder.note(self.operation(node, call, ret, kind, outcome));
        if let Some(kind) = repeated {
            self.repeat(target, kind, &request).await;
        }
    }

    /// Sends an acknowledged write again, to another node.
    async fn repeat(&mut self, target: &Target, kind: Kind, request: &Request) {
        let recorder = Arc::clone(&self.shared.recorder);
        let (node, caller) = self.shared.nodes.at(self.node + 1);
        let call = recorder.now();
        match send(&caller, request, target, self.shared.plan.attempt_limit).await {
            Attempt::Answered(outcome, _) => {
                let operation = self.operation(node, call, recorder.now(), kind, outcome);
                let _ = recorder.note(Operation { repeated: true, ..operation });
            }
            // The outcome of the write is known from the first response, so there is nothing to record.
            Attempt::Failed(status) => self.failed(&status).await,
        }
    }

    /// Reads a document, and records the response if there is one.
    pub(super) async fn read(&mut self, target: &Target, place: usize, stale_ok: bool) {
        let recorder = Arc::clone(&self.shared.recorder);
        let (node, caller) = self.shared.nodes.at(self.node);
        let call = recorder.now();
        let request = requests::get(&self.shared.plan.database, target, place, stale_ok);
        let mut documents = caller.documents();
        let answer = documents.get_document(self.in_time(request));
        let answer = within(self.shared.plan.attempt_limit, answer).await;
        let ret = recorder.now();
        let key = target.keys[place];
        let outcome = match answer.map(|answer| answer.into_inner()) {
            Ok(answer) => {
                let applied = requests::position(answer.position);
                let Some(document) = answer.document else { return recorder.dropped() };
                let seen = requests::seen(&document);
                if !stale_ok {
                    self.know(key, KnownDocument { seen, etag: document.etag });
                }
                Outcome::Found { seen, applied }
            }
            Err(status) if requests::is_absent(&status) => {
                self.known.remove(&key);
                Outcome::Absent
            }
            Err(status) => {
                recorder.dropped();
                return self.failed(&status).await;
            }
        };
        let kind = if stale_ok { Kind::StaleRead(key) } else { Kind::Read(key) };
        let _ = recorder.note(self.operation(node, call, ret, kind, outcome));
    }

    /// Lists a group, and records the response if there is one.
    pub(super) async fn list(&mut self, target: &Target) {
        let Some(group) = target.group else { return };
        let recorder = Arc::clone(&self.shared.recorder);
        let (node, caller) = self.shared.nodes.at(self.node);
        let call = recorder.now();
        let request = requests::list(&self.shared.plan.database, target);
        let mut documents = caller.documents();
        let answer = documents.list_documents(self.in_time(request));
        let answer = within(self.shared.plan.attempt_limit, answer).await;
        let ret = recorder.now();
        let answer = match answer {
            Ok(answer) => answer.into_inner(),
            Err(status) => {
                recorder.dropped();
                return self.failed(&status).await;
            }
        };
        let outcome = requests::listed(target, &answer);
        for document in answer.documents {
            let place = target.ids.iter().position(|id| *id == document.id);
            let seen = requests::seen(&document);
            if let Some(place) = place {
                self.know(target.keys[place], KnownDocument { seen, etag: document.etag });
            }
        }
        let _ = recorder.note(self.operation(node, call, ret, Kind::List(group), outcome));
    }

    fn operation(
        &self,
        node: usize,
        call: Moment,
        ret: Moment,
        kind: Kind,
        outcome: Outcome,
    ) -> Operation {
        let node = u8::try_from(node).unwrap_or(u8::MAX);
        Operation { client: self.number, node, repeated: false, call, ret, kind, outcome }
    }

    /// Handles a write with an unknown outcome. The client continues with a new client number.
    fn lost(
        &mut self,
        of: Use,
        slot: usize,
        target: &Target,
        ticket: Option<Ticket>,
        request: Request,
    ) {
        self.number = self.shared.recorder.client();
        self.counter = 0;
        self.shared.documents.weigh_down(of, slot);
        for key in target.keys.iter() {
            self.known.remove(key);
        }
        let unresolved = &mut *self.shared.unresolved.lock();
        if let Some(ticket) = ticket.filter(|_| unresolved.len() < UNRESOLVED_MAX) {
            unresolved.push(UnresolvedWrite { ticket, request, target: target.clone() });
        }
    }

    /// Counts a failure, backs off, and switches to the next node.
    async fn failed(&mut self, status: &Status) {
        let name = format!("{:?} {}", status.code(), crate::caller::reason(status));
        *self.shared.failures.lock().entry(name).or_default() += 1;
        self.node += 1;
        tokio::time::sleep(PAUSE).await;
    }

    fn know(&mut self, key: Key, known: KnownDocument) {
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert(key, known);
    }

    fn remember(&mut self, kind: &Kind, outcome: &Outcome, etags: Vec<String>) {
        let writes = match kind {
            Kind::Write(write) => std::slice::from_ref(write),
            Kind::Batch(writes) => writes,
            Kind::Read(_) | Kind::StaleRead(_) | Kind::List(_) => return,
        };
        let mut etags = etags.into_iter();
        for write in writes {
            let etag = etags.next().unwrap_or_default();
            match (outcome, write.change.state()) {
                (Outcome::Applied { revision, .. }, Some(value)) if !etag.is_empty() => {
                    let seen = Observation { value, revision: *revision };
                    self.know(write.key, KnownDocument { seen, etag });
                }
                _ => drop(self.known.remove(&write.key)),
            }
        }
    }

    fn in_time<T>(&self, message: T) -> tonic::Request<T> {
        in_time(message, self.shared.plan.attempt_limit)
    }
}

fn kind_puts(kind: &Kind) -> bool {
    match kind {
        Kind::Write(write) => write.change.state().is_some(),
        Kind::Batch(_) => true,
        Kind::Read(_) | Kind::StaleRead(_) | Kind::List(_) => false,
    }
}

fn in_time<T>(message: T, limit: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(limit);
    request
}

/// Returns the response, or DEADLINE_EXCEEDED after a local timeout: a paused node does not enforce its deadline.
pub(super) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let answer = tokio::time::timeout(limit + limit / 4, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
}

/// Sends a write to one node.
pub(super) async fn send(
    caller: &Caller,
    request: &Request,
    target: &Target,
    limit: Duration,
) -> Attempt {
    let mut documents = caller.documents();
    let answer = match request {
        Request::Put(put) => {
            let answer = within(limit, documents.put_document(in_time(put.clone(), limit))).await;
            answer.map(|answer| {
                let answer = answer.into_inner();
                let revision = requests::position(answer.position);
                (Outcome::Applied { revision, existed: 0 }, vec![answer.etag])
            })
        }
        Request::Delete(delete) => {
            let call = documents.delete_document(in_time(delete.clone(), limit));
            within(limit, call).await.map(|answer| {
                let answer = answer.into_inner();
                let revision = requests::position(answer.position);
                let existed = u32::from(answer.deleted);
                (Outcome::Applied { revision, existed }, Vec::new())
            })
        }
        Request::Batch(batch) => {
            let answer = within(limit, documents.batch_write(in_time(batch.clone(), limit))).await;
            answer.map(|answer| {
                let answer = answer.into_inner();
                let deleted = answer.results.iter().map(|result| u32::from(result.deleted));
                let existed = deleted.enumerate().fold(0, |bits, (at, bit)| bits | bit << at);
                let revision = requests::position(answer.position);
                let etags = answer.results.into_iter().map(|result| result.etag).collect();
                (Outcome::Applied { revision, existed }, etags)
            })
        }
    };
    match answer {
        // A response without a log position is incomplete.
        Ok((Outcome::Applied { revision: Revision(0), .. }, _)) => {
            Attempt::Failed(Status::internal("an answer without a position"))
        }
        Ok((outcome, etags)) => Attempt::Answered(outcome, etags),
        Err(status) => match requests::refused(&status, target) {
            Some(outcome) => Attempt::Answered(outcome, Vec::new()),
            None => Attempt::Failed(status),
        },
    }
}
