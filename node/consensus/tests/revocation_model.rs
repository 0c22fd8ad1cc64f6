//! A model of strict revocation, checked exhaustively: the protocol of `consensus/freshness.rs` with three nodes.
//!
//! The step numbers match those in `freshness.rs`:
//!
//! | step | in the model |
//! | --- | --- |
//! | 1. a node records its clock and sends a freshness request | [`Action::Ask`] |
//! | 2. the leader records the promise, 3. reads its commit index | [`Action::Receive`] |
//! | 3. and responds after a quorum has confirmed it as the leader | [`Action::Confirm`] |
//! | 4. the node has applied the index and is fresh until its request time + L | [`Action::Hear`] |
//! | 5. nodes confirm the revocation, or time out | [`Action::Wait`], [`Action::Confirmed`], [`Action::Acknowledge`] |
//! | 6. a new leader assumes promises that expire L after its election | [`Action::Elect`] |
//!
//! **Property S3**: no node allows a request that starts after the acknowledgement. Two more properties ensure that S3
//! is not trivially true: requests are allowed before the acknowledgement, and a revocation is acknowledged while a
//! node is down.
//!
//! Possible events:
//! - **Messages** stay in the network. Each one may be delayed, lost (never received), received twice, or overtake
//!   another one.
//! - **Pauses** need no action. Every step except the passing of time is optional, so a node that does nothing while
//!   time passes is paused.
//! - **Crashes** lose everything in memory: freshness, promises, a leader's wait deadlines, and channels with their
//!   messages. The log and the term survive. A restarted leader may continue to lead in its term, as openraft allows.
//! - **Clocks**: time is discrete, and [`LEASE`] is L. At most one node has a slow clock. It loses one tick in L + 1,
//!   so that one lease uses the whole [`MARGIN`].
//! - **Leaders** change: a candidate wins in a new term if its log is at least as up to date as that of one voter,
//!   while the old leader may still believe that it leads. Raft itself is not checked: replication is a single step
//!   between two running nodes, and an election is a single step between a candidate and a voter.
//!
//! [`Bounds`] limits the search. Two requests are sufficient to check S3, one of them after the acknowledgement,
//! because requests do not affect each other.
//!
//! **The model detects faults.** [`Fault`] lists possible mistakes in the protocol. With each of them, the search must
//! find a request that is allowed after the acknowledgement. Otherwise the model would prove nothing.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, missing_docs)]

use stateright::{Checker as _, HasDiscoveries, Model, Property};

const NODES: usize = 3;
/// The lease L in ticks.
const LEASE: u8 = 2;
/// The safety margin for clock drift in ticks.
const MARGIN: u8 = 1;
/// The initial time on all clocks. It exceeds the lease plus the margin, so the first leader has no earlier leases to
/// wait for.
const START: u8 = LEASE + MARGIN + 1;
/// Marks a revocation in a log entry. The other bits are the term.
const REVOCATION: u8 = 0x80;
/// Maximum number of log entries: each leader writes an initial entry and at most one revocation.
const LOG_MAX: usize = 6;

const S3: &str = "no request that starts after the acknowledgement is allowed";
const BEFORE: &str = "a request is allowed before";
const ONE_DEAD: &str = "a revocation is acknowledged while a node is dead";

/// A mistake that is deliberately added to the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Step 6: a new leader does not wait for leases granted by its predecessor to expire.
    NewLeaderDoesNotWait,
    /// Step 4: the lease starts when the response arrives, instead of when the freshness request is sent.
    LeaseFromAnswer,
    /// Steps 2 and 3 in the wrong order: the promise is recorded only when the response is sent.
    PromiseAfterIndex,
    /// Step 5: promises expire according to the leader's clock, without a safety margin.
    NoMargin,
    /// Step 5: the leader does not wait for nodes that do not confirm the revocation.
    SilentNodeIgnored,
    /// Requests read the registry before they check freshness.
    RegistryBeforeCheck,
    /// Step 3: the leader responds without confirmation by a quorum.
    LeaderNotConfirmed,
    /// Step 4: the node considers its registry fresh before it has applied the leader's commit index.
    FreshBeforeApplied,
    /// Step 5: a node confirms an entry in its log before it has applied it.
    ConfirmedBeforeApplied,
    /// Step 4: the node uses a longer lease than the leader has promised.
    OwnLease,
    /// Step 5: a former leader mistakes another leader's entry for its own, and waits only for the promises that it
    /// knows about.
    OtherLeadersEntry,
}

/// Each mistake, and the number of elections that the search needs to find it.
const FAULTS: [(Fault, u8); 11] = [
    (Fault::NewLeaderDoesNotWait, 1),
    (Fault::LeaseFromAnswer, 0),
    (Fault::PromiseAfterIndex, 0),
    (Fault::NoMargin, 0),
    (Fault::SilentNodeIgnored, 0),
    (Fault::RegistryBeforeCheck, 0),
    (Fault::LeaderNotConfirmed, 1),
    (Fault::FreshBeforeApplied, 0),
    (Fault::ConfirmedBeforeApplied, 0),
    (Fault::OwnLease, 0),
    (Fault::OtherLeadersEntry, 1),
];

/// The limits of the search.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    /// Number of clock ticks.
    ticks: u8,
    /// Total number of freshness requests across all nodes.
    questions: u8,
    /// Number of elections.
    elections: u8,
    /// Number of crashes.
    crashes: u8,
}

struct Protocol {
    fault: Option<Fault>,
    bounds: Bounds,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Log {
    entries: [u8; LOG_MAX],
    len: u8,
}

impl Log {
    fn push(&mut self, entry: u8) {
        self.entries[usize::from(self.len)] = entry;
        self.len += 1;
    }

    fn entries(&self) -> &[u8] {
        &self.entries[..usize::from(self.len)]
    }

    fn last_term(&self) -> u8 {
        self.entries().last().map_or(0, |entry| entry & !REVOCATION)
    }

    /// Returns the position of the revocation, starting at 1.
    fn revocation(&self) -> Option<u8> {
        let at = self.entries().iter().position(|entry| entry & REVOCATION != 0)?;
        u8::try_from(at + 1).ok()
    }
}

/// A freshness request that the leader has received. It is pending until a quorum confirms the leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Pending {
    requested_at: u8,
    index: u8,
}

/// A leader's state while it waits to acknowledge a revocation: when each node's lease expires, and which nodes have
/// confirmed the revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Waiting {
    over: [u8; NODES],
    confirmed: [bool; NODES],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Node {
    down: bool,
    leads: bool,
    term: u8,
    log: Log,
    /// The commit index that this node knows. Entries up to here are applied.
    commit: u8,
    fresh_until: u8,
    /// The time at which this node became the leader.
    since: u8,
    promised: [u8; NODES],
    pending: [Option<Pending>; NODES],
    /// The term in which this node, as the leader, received the revocation from a client. 0 if it did not receive one.
    revoking: u8,
    waiting: Option<Waiting>,
}

impl Node {
    /// Returns whether the certificate is revoked in the registry of this node.
    fn has_revoked(&self) -> bool {
        self.log.revocation().is_some_and(|index| index <= self.commit)
    }

    /// Returns whether this node has applied the entry that it proposed itself. An entry from another leader does not
    /// count.
    fn has_applied_its_own(&self) -> bool {
        let applied = &self.log.entries()[..usize::from(self.commit)];
        self.revoking != 0 && applied.contains(&(REVOCATION | self.revoking))
    }

    fn follow(&mut self, term: u8) {
        *self = Self { term, leads: false, pending: [None; NODES], ..*self };
    }

    fn lead(&mut self, term: u8, now: u8) {
        *self = Self { term, leads: true, since: now, promised: [0; NODES], ..*self };
        self.pending = [None; NODES];
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Message {
    Question { from: usize, to: usize, requested_at: u8 },
    Answer { to: usize, requested_at: u8, index: u8 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct State {
    time: u8,
    slow: Option<usize>,
    nodes: [Node; NODES],
    network: Vec<Message>,
    questions: u8,
    crashes: u8,
    acknowledged: bool,
    /// Used only by [`Fault::RegistryBeforeCheck`]: the node that is handling a request started after the
    /// acknowledgement. The request has read a registry that lacks the revocation, but has not checked freshness yet.
    took: Option<usize>,
    /// Whether a request that started after the acknowledgement was allowed.
    allowed_late: bool,
}

/// Hashes all bytes with a single write, because the search spends most of its time here.
impl std::hash::Hash for State {
    fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
        let mut bytes = [0_u8; 192];
        let mut at = 0;
        let mut put = |byte: u8| {
            bytes[at] = byte;
            at += 1;
        };
        let option = |node: Option<usize>| node.map_or(9, |node| node as u8);
        put(self.time);
        put(option(self.slow) * 16 + option(self.took));
        put(self.questions * 16 + self.crashes);
        put(u8::from(self.acknowledged) * 2 + u8::from(self.allowed_late));
        for node in &self.nodes {
            put(u8::from(node.down) * 2 + u8::from(node.leads));
            put(node.term * 16 + node.log.len);
            put(node.commit * 16 + node.revoking);
            put(node.fresh_until);
            put(node.since);
            for at in 0..NODES {
                put(node.promised[at]);
                put(node.pending[at].map_or(0, |pending| 16 * pending.requested_at + pending.index));
                put(node
                    .waiting
                    .map_or(99, |waiting| waiting.over[at] * 2 + u8::from(waiting.confirmed[at])));
            }
            for entry in node.log.entries() {
                put(*entry);
            }
        }
        for message in &self.network {
            match *message {
                Message::Question { from, to, requested_at } => {
                    put(1 + from as u8 * 16 + to as u8 * 4);
                    put(requested_at);
                }
                Message::Answer { to, requested_at, index } => {
                    put(2 + to as u8 * 4);
                    put(requested_at * 16 + index);
                }
            }
        }
        hasher.write(&bytes[..at]);
    }
}

impl State {
    /// Returns the boot clock of a node.
    fn clock(&self, node: usize) -> u8 {
        let lost = if self.slow == Some(node) { self.time.div_ceil(LEASE + 1) } else { 0 };
        START + self.time - lost
    }

    fn send(&mut self, message: Message) {
        if let Err(place) = self.network.binary_search(&message) {
            self.network.insert(place, message);
        }
    }

    fn is_fresh(&self, node: usize) -> bool {
        self.clock(node) < self.nodes[node].fresh_until
    }

    /// Returns whether a node would allow a request now. Freshness is checked first, and then the registry is read.
    /// Revocations are never undone, so the model can treat both steps as one without missing a violation.
    fn allows(&self, node: usize) -> bool {
        self.is_fresh(node) && !self.nodes[node].has_revoked()
    }

    fn up(&self) -> impl Iterator<Item = usize> + '_ {
        (0..NODES).filter(|node| !self.nodes[*node].down)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Tick,
    Elect { candidate: usize, voter: usize },
    Replicate { leader: usize, follower: usize },
    Crash { node: usize },
    Restart { node: usize, leads: bool },
    Revoke { leader: usize },
    Ask { node: usize, leader: usize },
    Receive { message: Message },
    Confirm { leader: usize, asker: usize, voter: usize },
    Hear { message: Message },
    Wait { node: usize },
    Confirmed { leader: usize, node: usize },
    Acknowledge { leader: usize },
    Request { node: usize },
    Take { node: usize },
    Check,
}

impl Protocol {
    fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// Returns the maximum length of a log: the first entry of each leader, and one revocation per leader.
    fn log_max(&self) -> u8 {
        2 * (self.bounds.elections + 1)
    }

    /// Step 5: returns the time by which all leases promised to `node` will have expired, as far as the leader knows.
    fn over(&self, leader: &Node, node: usize) -> u8 {
        let inherited =
            if self.has(Fault::NewLeaderDoesNotWait) { 0 } else { leader.since + LEASE };
        let margin = if self.has(Fault::NoMargin) { 0 } else { MARGIN };
        leader.promised[node].max(inherited) + margin
    }

    fn elections(&self, state: &State, actions: &mut Vec<Action>) {
        for candidate in state.up() {
            for voter in state.up().filter(|voter| *voter != candidate) {
                let (c, v) = (&state.nodes[candidate], &state.nodes[voter]);
                let is_as_good = (c.log.last_term(), c.log.len) >= (v.log.last_term(), v.log.len);
                let within = c.term.max(v.term) <= self.bounds.elections;
                if is_as_good
                    && within
                    && c.log.len < self.log_max()
                    && !(c.leads && c.term >= v.term)
                {
                    actions.push(Action::Elect { candidate, voter });
                }
            }
        }
    }

    fn replication(&self, state: &State, actions: &mut Vec<Action>) {
        for leader in state.up().filter(|node| state.nodes[*node].leads) {
            let l = &state.nodes[leader];
            for follower in state.up().filter(|node| *node != leader) {
                let f = &state.nodes[follower];
                let news = f.log != l.log || f.term != l.term || f.commit < l.commit;
                let hears = f.term <= l.term;
                let counts = l.commit < l.log.len;
                if !hears || news || counts {
                    actions.push(Action::Replicate { leader, follower });
                }
            }
            let is_asked = l.revoking != 0 || state.acknowledged;
            if !is_asked && l.log.len < self.log_max() {
                actions.push(Action::Revoke { leader });
            }
        }
    }

    fn freshness(&self, state: &State, actions: &mut Vec<Action>) {
        let leaders = || state.up().filter(|node| state.nodes[*node].leads);
        if state.questions < self.bounds.questions {
            for node in state.up().filter(|node| !self.is_out(&state.nodes[*node])) {
                actions.extend(
                    leaders()
                        .filter(|leader| state.nodes[node].leads == (*leader == node))
                        .map(|leader| Action::Ask { node, leader }),
                );
            }
        }
        for message in &state.network {
            let (Message::Question { to, .. } | Message::Answer { to, .. }) = *message;
            let node = &state.nodes[to];
            if node.down {
                continue;
            }
            actions.push(match message {
                Message::Question { .. } => Action::Receive { message: *message },
                Message::Answer { .. } => Action::Hear { message: *message },
            });
        }
        for leader in leaders() {
            let pending = state.nodes[leader].pending;
            let hears = |voter: &usize| {
                *voter != leader && state.nodes[*voter].term <= state.nodes[leader].term
            };
            let Some(voter) = state.up().find(hears) else { continue };
            let askers = (0..NODES).filter(|asker| pending[*asker].is_some());
            actions.extend(askers.map(|asker| Action::Confirm { leader, asker, voter }));
        }
    }

    fn acknowledgement(&self, state: &State, actions: &mut Vec<Action>) {
        if state.acknowledged {
            return;
        }
        for leader in state.up() {
            let node = &state.nodes[leader];
            let Some(waiting) = &node.waiting else {
                let others =
                    self.has(Fault::OtherLeadersEntry) && node.revoking != 0 && node.has_revoked();
                if node.has_applied_its_own() || others {
                    actions.push(Action::Wait { node: leader });
                }
                continue;
            };
            let silent = (0..NODES).filter(|node| !waiting.confirmed[*node] && *node != leader);
            actions.extend(silent.map(|node| Action::Confirmed { leader, node }));
            actions.push(Action::Acknowledge { leader });
        }
    }

    /// End of step 3: a quorum has confirmed the leader, which now sends the response.
    fn answer(&self, next: &mut State, leader: usize, asker: usize, pending: Pending) {
        let now = next.clock(leader);
        let Pending { requested_at, index } = pending;
        next.nodes[leader].pending[asker] = None;
        if self.has(Fault::PromiseAfterIndex) {
            let promised = &mut next.nodes[leader].promised[asker];
            *promised = (*promised).max(now + LEASE);
        }
        if asker == leader {
            let until = &mut next.nodes[leader].fresh_until;
            *until = (*until).max(requested_at + LEASE);
        } else {
            next.send(Message::Answer { to: asker, requested_at, index });
        }
    }

    /// Steps 2 and 3: the leader records the promised lease and its commit index.
    fn receive(&self, next: &mut State, from: usize, to: usize, requested_at: u8) -> Option<()> {
        let now = next.clock(to);
        let leader = &mut next.nodes[to];
        // The leader can serve a read index only after an entry of its own term is committed.
        let may_read = leader
            .log
            .entries()
            .get(usize::from(leader.commit).checked_sub(1)?)
            .is_some_and(|entry| entry & !REVOCATION == leader.term);
        if !leader.leads || !may_read {
            return None;
        }
        if from != to && !self.has(Fault::PromiseAfterIndex) {
            leader.promised[from] = leader.promised[from].max(now + LEASE);
        }
        let pending = Pending { requested_at, index: leader.commit };
        if self.has(Fault::LeaderNotConfirmed) {
            self.answer(next, to, from, pending);
        } else {
            leader.pending[from] = Some(pending);
        }
        Some(())
    }

    /// Step 4: the node receives the response. Its registry is fresh if it has applied the log up to `index`.
    fn hear(&self, next: &mut State, to: usize, requested_at: u8, index: u8) -> Option<()> {
        let now = next.clock(to);
        let node = &mut next.nodes[to];
        if node.commit < index && !self.has(Fault::FreshBeforeApplied) {
            return None;
        }
        let from = if self.has(Fault::LeaseFromAnswer) { now } else { requested_at };
        let lease = if self.has(Fault::OwnLease) { 2 * LEASE } else { LEASE };
        let until = node.fresh_until.max(from + lease);
        (until > node.fresh_until).then(|| node.fresh_until = until)
    }

    fn replicate(next: &mut State, leader: usize, follower: usize) {
        let l = next.nodes[leader];
        let f = &mut next.nodes[follower];
        if f.term > l.term {
            let term = f.term;
            return next.nodes[leader].follow(term);
        }
        if f.term < l.term {
            f.follow(l.term);
        }
        f.log = l.log;
        f.commit = f.commit.max(l.commit);
        if l.log.last_term() == l.term {
            next.nodes[leader].commit = l.log.len;
        }
    }

    fn elect(next: &mut State, candidate: usize, voter: usize) {
        let term = next.nodes[candidate].term.max(next.nodes[voter].term) + 1;
        let now = next.clock(candidate);
        next.nodes[voter].follow(term);
        let leader = &mut next.nodes[candidate];
        leader.lead(term, now); // Step 6.
        leader.log.push(term);
    }

    fn crash(next: &mut State, node: usize) {
        let Node { leads, term, log, commit, .. } = next.nodes[node];
        next.nodes[node] = Node { down: true, leads, term, log, commit, ..Node::default() };
        next.crashes += 1;
        next.network.retain(|message| match message {
            Message::Question { from, to, .. } => *from != node && *to != node,
            Message::Answer { to, .. } => *to != node,
        });
        next.took = next.took.filter(|at| *at != node);
    }

    /// Start of step 5: records which leases are outstanding when the leader applies the revocation.
    fn wait(&self, next: &mut State, node: usize) {
        let leader = next.nodes[node];
        let over = std::array::from_fn(|other| self.over(&leader, other));
        let confirmed = std::array::from_fn(|other| other == node);
        next.nodes[node].waiting = Some(Waiting { over, confirmed });
    }

    fn acknowledge(&self, next: &mut State, leader: usize) -> Option<()> {
        let now = next.clock(leader);
        let waiting = next.nodes[leader].waiting?;
        let settled = |node: usize| {
            waiting.confirmed[node]
                || now >= waiting.over[node]
                || self.has(Fault::SilentNodeIgnored)
        };
        (0..NODES).all(settled).then(|| next.acknowledged = true)
    }
}

impl Protocol {
    /// Adds an action for each request that a node would allow after the revocation was acknowledged.
    fn requests(&self, state: &State, actions: &mut Vec<Action>) {
        if !state.acknowledged {
            return;
        }
        for node in state.up() {
            if state.allows(node) {
                actions.push(Action::Request { node });
            }
            if self.has(Fault::RegistryBeforeCheck) && !state.nodes[node].has_revoked() {
                actions.push(Action::Take { node });
            }
        }
        if state.took.is_some_and(|node| state.is_fresh(node)) {
            actions.push(Action::Check);
        }
    }

    /// Returns whether a node is certain to deny all future requests, because it has applied the revocation. This is
    /// not guaranteed with [`Fault::RegistryBeforeCheck`].
    fn is_out(&self, node: &Node) -> bool {
        node.has_revoked() && !self.has(Fault::RegistryBeforeCheck)
    }

    /// Removes everything that no longer has an effect, so that equivalent states become equal: expired leases and
    /// promises, freshness requests whose response would arrive too late, the state of step 5 after the
    /// acknowledgement, and the freshness of nodes that have applied the revocation.
    fn forget(&self, state: &mut State) {
        let late = |clock: u8, requested_at: u8| {
            requested_at + LEASE <= clock && !self.has(Fault::LeaseFromAnswer)
        };
        let clocks: [u8; NODES] = std::array::from_fn(|node| state.clock(node));
        state.network.retain(|message| match *message {
            Message::Question { from: node, requested_at, .. }
            | Message::Answer { to: node, requested_at, .. } => !late(clocks[node], requested_at),
        });
        let revoked: [bool; NODES] = std::array::from_fn(|node| self.is_out(&state.nodes[node]));
        state.network.retain(|message| match *message {
            Message::Question { from: node, .. } | Message::Answer { to: node, .. } => {
                !revoked[node]
            }
        });
        let acknowledged = state.acknowledged;
        for (node, now) in state.nodes.iter_mut().zip(clocks) {
            let passed = |until: u8, over: u8| if over <= now { 0 } else { until };
            node.fresh_until = passed(node.fresh_until, node.fresh_until);
            node.promised = node.promised.map(|until| passed(until, until + MARGIN));
            node.since = passed(node.since, node.since + LEASE + MARGIN);
            if self.is_out(node) {
                node.fresh_until = 0;
            }
            for asker in 0..NODES {
                let (clock, revoked) = (clocks[asker], revoked[asker]);
                let pending = &mut node.pending[asker];
                *pending = pending.filter(|pending| !revoked && !late(clock, pending.requested_at));
                if revoked {
                    node.promised[asker] = 0;
                }
            }
            if let Some(waiting) = &mut node.waiting {
                waiting.over = waiting.over.map(|over| passed(over, over));
            }
            if acknowledged {
                (node.since, node.promised) = (0, [0; NODES]);
                (node.revoking, node.waiting) = (0, None);
            }
        }
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    /// Node 0 leads, all entries are committed on all nodes, and no node is fresh. Nodes 1 and 2 are interchangeable.
    fn init_states(&self) -> Vec<State> {
        let mut log = Log::default();
        log.push(1);
        let node = Node { term: 1, log, commit: 1, ..Node::default() };
        let leader = Node { leads: true, ..node };
        let state = |slow| State {
            time: 0,
            slow,
            nodes: [leader, node, node],
            network: Vec::new(),
            questions: 0,
            crashes: 0,
            acknowledged: false,
            took: None,
            allowed_late: false,
        };
        [None, Some(0), Some(1)].map(state).to_vec()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.allowed_late || state.nodes.iter().all(|node| self.is_out(node)) {
            return; // The search has found a fault, or no node can allow a request any more.
        }
        if state.time < self.bounds.ticks {
            actions.push(Action::Tick);
        }
        self.elections(state, actions);
        self.replication(state, actions);
        self.freshness(state, actions);
        self.acknowledgement(state, actions);
        for node in 0..NODES {
            let Node { down, leads, .. } = state.nodes[node];
            if down {
                actions.push(Action::Restart { node, leads });
                if leads {
                    actions.push(Action::Restart { node, leads: false });
                }
            } else if state.crashes < self.bounds.crashes {
                actions.push(Action::Crash { node });
            }
        }
        self.requests(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => next.time += 1,
            Action::Elect { candidate, voter } => Self::elect(&mut next, candidate, voter),
            Action::Replicate { leader, follower } => {
                Self::replicate(&mut next, leader, follower);
            }
            Action::Crash { node } => Self::crash(&mut next, node),
            Action::Restart { node, leads } => {
                let (term, now) = (next.nodes[node].term, next.clock(node));
                next.nodes[node].down = false;
                match leads {
                    true => next.nodes[node].lead(term, now), // Step 6.
                    false => next.nodes[node].follow(term),
                }
            }
            Action::Revoke { leader } => {
                let node = &mut next.nodes[leader];
                node.revoking = node.term;
                node.log.push(REVOCATION | node.term);
            }
            Action::Ask { node, leader } => {
                next.questions += 1;
                let requested_at = next.clock(node);
                match node == leader {
                    true => self.receive(&mut next, node, node, requested_at)?,
                    false => next.send(Message::Question { from: node, to: leader, requested_at }),
                }
            }
            Action::Receive { message: Message::Question { from, to, requested_at } } => {
                next.network
                    .retain(|message| *message != Message::Question { from, to, requested_at });
                self.receive(&mut next, from, to, requested_at)?;
            }
            Action::Hear { message: Message::Answer { to, requested_at, index } } => {
                self.hear(&mut next, to, requested_at, index)?;
            }
            Action::Receive { message: Message::Answer { .. } }
            | Action::Hear { message: Message::Question { .. } } => return None,
            Action::Confirm { leader, asker, .. } => {
                let pending = next.nodes[leader].pending[asker]?;
                self.answer(&mut next, leader, asker, pending);
            }
            Action::Wait { node } => self.wait(&mut next, node),
            Action::Confirmed { leader, node } => {
                let index = next.nodes[leader].log.revocation()?;
                let other = &next.nodes[node];
                let known = match self.has(Fault::ConfirmedBeforeApplied) {
                    true => other.log.revocation().is_some(),
                    false => other.commit >= index,
                };
                if other.down || !known {
                    return None;
                }
                next.nodes[leader].waiting.as_mut()?.confirmed[node] = true;
            }
            Action::Acknowledge { leader } => self.acknowledge(&mut next, leader)?,
            Action::Request { .. } | Action::Check => next.allowed_late = true,
            Action::Take { node } => next.took = Some(node),
        }
        self.forget(&mut next);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(S3, |_, state: &State| !state.allowed_late),
            Property::sometimes(BEFORE, |_, state: &State| {
                !state.acknowledged && state.up().any(|node| state.allows(node))
            }),
            Property::sometimes(ONE_DEAD, |_, state: &State| {
                state.acknowledged && state.nodes.iter().any(|node| node.down)
            }),
        ]
    }
}

/// Searches all states within `bounds` and returns the state count. Panics if a property does not hold.
fn holds(bounds: Bounds) -> usize {
    let start = std::time::Instant::now();
    let checker = Protocol { fault: None, bounds }.checker().threads(2).spawn_bfs().join();
    println!(
        "{bounds:?}: {} states, {} deep, {:.1?}",
        checker.unique_state_count(),
        checker.max_depth(),
        start.elapsed()
    );
    if let Some(path) = checker.discovery(S3) {
        panic!("{bounds:?}: a request was allowed too late:\n{:#?}", path.into_actions());
    }
    checker.assert_any_discovery(BEFORE);
    if bounds.crashes > 0 {
        checker.assert_any_discovery(ONE_DEAD);
    }
    checker.unique_state_count()
}

const WITH_ELECTION: Bounds = Bounds { ticks: 4, questions: 1, elections: 1, crashes: 0 };

#[test]
fn every_planted_fault_is_found() {
    for (fault, elections) in FAULTS {
        let bounds = Bounds { elections, ..WITH_ELECTION };
        let checker = Protocol { fault: Some(fault), bounds }
            .checker()
            .threads(2)
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        let path = checker.discovery(S3);
        assert!(path.is_some(), "{fault:?} was not found in {} states", checker.state_count());
        let steps = path.unwrap().into_actions().len();
        println!("{fault:?}: found in {steps} steps, {} states", checker.unique_state_count());
    }
}

#[test]
fn protocol_holds_with_leader_changes() {
    assert!(holds(WITH_ELECTION) > 500_000);
}

#[test]
fn protocol_holds_with_node_crashes() {
    assert!(holds(Bounds { ticks: 4, questions: 2, elections: 0, crashes: 1 }) > 300_000);
}

/// Searches about ten million states. Run it after changes to the protocol:
/// `cargo test --test revocation_model -- --ignored`.
#[test]
#[ignore = "takes many minutes"]
fn the_protocol_holds_within_wider_bounds() {
    holds(Bounds { ticks: 3, questions: 1, elections: 1, crashes: 1 });
    holds(Bounds { ticks: 4, questions: 2, elections: 1, crashes: 0 });
    holds(Bounds { ticks: 4, questions: 1, elections: 1, crashes: 1 });
}
