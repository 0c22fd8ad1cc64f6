//! The kinds of fault and their actions, as data. The `arena` module performs the actions.

use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};

use crate::{
    fault_proxy::{Attributes, Kind as ToxicKind, Stream, Toxic},
    net::Fate,
};

/// A kind of fault. `F1` to `F38` are the fault numbers used in reports and in `docs/testing.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// F1: a follower is killed with SIGKILL.
    KillFollower,
    /// F1: a leader is killed with SIGKILL.
    KillLeader,
    /// F1: all nodes are killed at once with SIGKILL.
    KillAll,
    /// F1: random nodes are repeatedly killed with SIGKILL, sometimes two at a time.
    KillStorm,
    /// F2: a follower is paused with SIGSTOP.
    PauseFollower,
    /// F2: a leader is paused with SIGSTOP.
    PauseLeader,
    /// F6: a follower is stopped with SIGTERM.
    StopFollower,
    /// F6: a leader is stopped with SIGTERM.
    StopLeader,
    /// F23, F25: a leader is cut off from its followers.
    LeaderInMinority,
    /// F23, F25: a follower is cut off from the others.
    LeaderInMajority,
    /// F23, F25: every node is cut off from all others.
    EachAlone,
    /// F23: two nodes cannot reach each other, but both can reach the third.
    Bridge,
    /// F24: the leader can receive, but not send.
    MuteLeader,
    /// F24: the leader can send, but not receive.
    DeafLeader,
    /// F24: a follower can receive, but not send.
    MuteFollower,
    /// F24: a follower can send, but not receive.
    DeafFollower,
    /// F23: packets between a node and the others are answered with TCP resets.
    Refused,
    /// F26: latency and jitter.
    Latency,
    /// F27: bandwidth is limited to a few KB per second, including for snapshot transfers.
    Bandwidth,
    /// F28: connections that close with a delay.
    SlowClose,
    /// F28: connections that are reset.
    ResetPeer,
    /// F28: data arrives one byte at a time.
    Slicer,
    /// F28: connections that close in the middle of a message.
    LimitData,
    /// F28, F31: connections that silently drop all data.
    BlackHole,
    /// F29: random packet loss of 30 %.
    Loss,
    /// F30: links fail one by one and recover in a different order.
    SwizzleClog,
    /// F31: a node is killed while it is cut off, so its peers do not see its connections close.
    HalfOpen,
    /// F38: a node is killed while it installs a snapshot to catch up.
    DieCatchingUp,
    /// F33: a leader's wall clock jumps by an hour.
    ClockLeader,
    /// F33: a follower's wall clock jumps by an hour.
    ClockFollower,
    /// F33: wall clocks jump back and forth.
    ClockStrobe,
    /// F33: a node's wall clock is 400 days behind.
    ClockFar,
    /// F35: a node joins and is removed.
    Membership,
    /// F35, F1: a node joins while another one is killed.
    MembershipInTrouble,
    /// F35: leadership is transferred from node to node.
    Transfer,
    /// A database is deleted and recreated under the same name.
    Recreate,
    /// F35, F1: a node leaves a database and rejoins it without its log, while a node is killed.
    Regroup,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 37] = [
        Self::KillFollower,
        Self::KillLeader,
        Self::KillAll,
        Self::KillStorm,
        Self::PauseFollower,
        Self::PauseLeader,
        Self::StopFollower,
        Self::StopLeader,
        Self::LeaderInMinority,
        Self::LeaderInMajority,
        Self::EachAlone,
        Self::Bridge,
        Self::MuteLeader,
        Self::DeafLeader,
        Self::MuteFollower,
        Self::DeafFollower,
        Self::Refused,
        Self::Latency,
        Self::Bandwidth,
        Self::SlowClose,
        Self::ResetPeer,
        Self::Slicer,
        Self::LimitData,
        Self::BlackHole,
        Self::Loss,
        Self::SwizzleClog,
        Self::HalfOpen,
        Self::DieCatchingUp,
        Self::ClockLeader,
        Self::ClockFollower,
        Self::ClockStrobe,
        Self::ClockFar,
        Self::Membership,
        Self::MembershipInTrouble,
        Self::Transfer,
        Self::Recreate,
        Self::Regroup,
    ];

    /// Returns the name for reports: lower case with hyphens.
    #[must_use]
    pub fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_ascii_uppercase() && !name.is_empty() {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    /// Returns whether this kind changes clocks.
    #[must_use]
    pub fn sets_clocks(self) -> bool {
        matches!(self, Self::ClockLeader | Self::ClockFollower | Self::ClockStrobe | Self::ClockFar)
    }

    /// Returns whether this kind of fault may overlap with another one. Faults that change the membership or leave no
    /// majority may not.
    #[must_use]
    pub fn overlaps(self) -> bool {
        !matches!(
            self,
            Self::KillAll
                | Self::KillStorm
                | Self::EachAlone
                | Self::SwizzleClog
                | Self::Membership
                | Self::MembershipInTrouble
                | Self::Regroup
        )
    }

    /// Returns the minimum and maximum duration in milliseconds. Most faults that kill or isolate a single node last at
    /// least 4 s, so that they outlast the longest permitted write outage (3.4 s).
    fn hold_ms(self) -> (u64, u64) {
        match self {
            Self::KillFollower
            | Self::KillLeader
            | Self::StopLeader
            | Self::LeaderInMinority
            | Self::MuteLeader
            | Self::DeafLeader
            | Self::MuteFollower
            | Self::DeafFollower
            | Self::LeaderInMajority
            | Self::BlackHole
            | Self::HalfOpen => (4000, 8000),
            Self::PauseFollower | Self::PauseLeader => (100, 10_000),
            Self::KillAll => (100, 1500),
            Self::EachAlone | Self::Refused | Self::Bridge => (3000, 6000),
            Self::StopFollower | Self::ClockLeader | Self::ClockFollower | Self::ClockFar => {
                (1500, 5000)
            }
            Self::KillStorm | Self::SwizzleClog | Self::MembershipInTrouble => (4000, 8000),
            Self::Slicer => (1000, 2500),
            Self::Latency
            | Self::Bandwidth
            | Self::SlowClose
            | Self::ResetPeer
            | Self::LimitData
            | Self::Loss
            | Self::DieCatchingUp
            | Self::ClockStrobe
            | Self::Regroup
            | Self::Membership => (2500, 6000),
            Self::Transfer | Self::Recreate => (1000, 2500),
        }
    }
}

/// The Raft group whose leader a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// The cluster group: certificates, databases, nodes.
    Cluster,
    /// The group of the database that most workloads use.
    Database,
}

/// A fault in the schedule. The affected nodes are chosen when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedFault {
    /// The fault to inject.
    pub kind: Kind,
    /// Start time, relative to the start of the step.
    pub after_ms: u64,
    /// Duration.
    pub hold_ms: u64,
    /// Group whose leader is affected.
    pub group: Group,
    /// Seed for all other random choices, such as the affected follower.
    pub seed: u64,
}

impl PlannedFault {
    /// Chooses a random duration, group and seed. With `briefly`, the duration is close to the minimum.
    #[must_use]
    pub fn draw(kind: Kind, dice: &mut StdRng, briefly: bool) -> Self {
        let (least, most) = kind.hold_ms();
        let most = if briefly { least + (most - least) / 8 } else { most };
        // Use a logarithmic distribution, so that short and long pauses are equally likely.
        let hold_ms = if matches!(kind, Kind::PauseFollower | Kind::PauseLeader) {
            let (least, most) = if briefly { (300_f64, 4500_f64) } else { (100.0, 10_000.0) };
            dice.random_range(least.ln()..most.ln()).exp() as u64
        } else {
            dice.random_range(least..=most)
        };
        let group = if dice.random_bool(0.5) { Group::Cluster } else { Group::Database };
        Self { kind, after_ms: 0, hold_ms, group, seed: dice.random_range(0..u64::MAX) }
    }
}

/// The roles of the nodes in a step. Nodes are identified by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cast {
    /// The leader of the group that the fault affects.
    pub leader: usize,
    /// The other original members.
    pub followers: Vec<usize>,
}

/// One change to the cluster. Nodes are identified by index.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Sends SIGKILL to a node.
    Kill(usize),
    /// Sends SIGTERM to a node. The process must exit with code 0 in time.
    Stop(usize),
    /// Starts a node.
    Start(usize),
    /// Pauses a node with SIGSTOP.
    Pause(usize),
    /// Resumes a node with SIGCONT.
    Resume(usize),
    /// Applies `Fate` to packets from one node to another.
    Impair(usize, usize, Fate),
    /// Stops dropping packets from one node to another.
    Mend(usize, usize),
    /// Adds a toxic to the proxy for connections from one node to another.
    Poison(usize, usize, Toxic),
    /// Removes every toxic from the proxy for connections from one node to another.
    Cleanse(usize, usize),
    /// Enables or disables the proxy for connections from one node to another. Disabling it closes these connections.
    Enable(usize, usize, bool),
    /// Sets the wall clock offset of a node in seconds.
    Clock(usize, i64),
    /// Transfers the leadership of a group to this node.
    Transfer(Group, usize),
    /// Makes the spare node join with an empty folder.
    Join,
    /// Removes the spare node.
    Leave,
    /// Deletes and recreates the temporary database.
    Recreate,
    /// Starts removing a node from the main database. It is added again when the faults are healed.
    DropReplica(usize),
}

/// An action with its time, in milliseconds after the start of the step.
pub type TimedAction = (u64, Action);

/// Returns the actions of a fault for nodes with these roles, ordered by time.
#[must_use]
pub fn actions(planned: &PlannedFault, cast: &Cast, dice: &mut StdRng) -> Vec<TimedAction> {
    let mut script = Script { planned, cast, dice, timed: Vec::new() };
    script.write();
    let mut timed = script.timed;
    timed.iter_mut().for_each(|(at, _)| *at += planned.after_ms);
    timed.sort_by_key(|(at, _)| *at);
    timed
}

struct Script<'a> {
    planned: &'a PlannedFault,
    cast: &'a Cast,
    dice: &'a mut StdRng,
    timed: Vec<TimedAction>,
}

impl Script<'_> {
    fn write(&mut self) {
        let (leader, hold) = (self.cast.leader, self.planned.hold_ms);
        let victim = self.cast.followers[self.dice.random_range(0..self.cast.followers.len())];
        let anybody = if self.dice.random_bool(0.5) { leader } else { victim };
        match self.planned.kind {
            Kind::KillFollower => self.between(Action::Kill(victim), Action::Start(victim)),
            Kind::KillLeader => self.between(Action::Kill(leader), Action::Start(leader)),
            Kind::KillAll => self.all(Action::Kill, Action::Start),
            Kind::KillStorm => self.storm(),
            Kind::PauseFollower => self.between(Action::Pause(victim), Action::Resume(victim)),
            Kind::PauseLeader => self.between(Action::Pause(leader), Action::Resume(leader)),
            Kind::StopFollower => self.between(Action::Stop(victim), Action::Start(victim)),
            Kind::StopLeader => self.between(Action::Stop(leader), Action::Start(leader)),
            Kind::LeaderInMinority => self.cut_off(leader, true, true, Fate::Drop),
            Kind::LeaderInMajority => self.cut_off(victim, true, true, Fate::Drop),
            Kind::EachAlone => {
                for node in self.everybody() {
                    self.cut_off(node, false, true, Fate::Drop);
                }
            }
            Kind::Bridge => {
                self.at(0, Action::Impair(leader, victim, Fate::Drop));
                self.at(0, Action::Impair(victim, leader, Fate::Drop));
            }
            Kind::MuteLeader => self.cut_off(leader, true, false, Fate::Drop),
            Kind::DeafLeader => self.cut_off(leader, false, true, Fate::Drop),
            Kind::MuteFollower => self.cut_off(victim, true, false, Fate::Drop),
            Kind::DeafFollower => self.cut_off(victim, false, true, Fate::Drop),
            Kind::Refused => self.cut_off(anybody, true, true, Fate::Reset),
            Kind::Loss => self.cut_off(anybody, true, true, Fate::Lose(30)),
            Kind::Latency
            | Kind::Bandwidth
            | Kind::SlowClose
            | Kind::ResetPeer
            | Kind::Slicer
            | Kind::LimitData
            | Kind::BlackHole => self.toxic(anybody),
            Kind::SwizzleClog => self.swizzle(),
            Kind::HalfOpen => {
                self.cut_off(victim, true, true, Fate::Drop);
                self.at(100, Action::Kill(victim));
                self.mend(hold - 500, victim);
                self.at(hold - 300, Action::Start(victim));
            }
            Kind::DieCatchingUp => {
                self.cut_off(victim, true, true, Fate::Drop);
                self.mend(hold - 800, victim);
                let after = self.dice.random_range(20..500);
                self.at(hold - 800 + after, Action::Kill(victim));
                self.at(hold, Action::Start(victim));
            }
            Kind::ClockLeader => self.jump(leader, 3600),
            Kind::ClockFollower => self.jump(victim, 3600),
            Kind::ClockFar => self.at(0, Action::Clock(anybody, -400 * 24 * 3600)),
            Kind::ClockStrobe => self.strobe(),
            Kind::Membership => {
                self.at(0, Action::Join);
                self.at(hold, Action::Leave);
            }
            Kind::MembershipInTrouble => {
                let after = self.dice.random_range(50..600);
                self.at(after, Action::Kill(anybody));
                self.at(after + 1, Action::Join);
                self.at(after + 2500, Action::Start(anybody));
                self.at(hold, Action::Leave);
            }
            Kind::Transfer => {
                for (place, follower) in (0..).zip(self.cast.followers.clone()) {
                    self.at(place * 600, Action::Transfer(self.planned.group, follower));
                }
            }
            Kind::Regroup => {
                let after = self.dice.random_range(1..800);
                let killed = if self.dice.random_bool(0.5) { leader } else { victim };
                self.at(0, Action::DropReplica(anybody));
                self.at(after, Action::Kill(killed));
                self.at(after + 300, Action::Start(killed));
            }
            Kind::Recreate => self.at(0, Action::Recreate),
        }
        // Drop actions scheduled after the fault ends. All faults are healed after the step anyway.
        self.timed.retain(|(at, _)| *at <= hold);
    }

    fn at(&mut self, ms: u64, action: Action) {
        self.timed.push((ms, action));
    }

    fn between(&mut self, first: Action, last: Action) {
        self.at(0, first);
        self.at(self.planned.hold_ms, last);
    }

    fn everybody(&self) -> Vec<usize> {
        let mut all = self.cast.followers.clone();
        all.push(self.cast.leader);
        all.sort_unstable();
        all
    }

    fn all(&mut self, first: fn(usize) -> Action, last: fn(usize) -> Action) {
        for node in self.everybody() {
            self.at(0, first(node));
            self.at(self.planned.hold_ms, last(node));
        }
    }

    /// Applies `fate` to all packets that `node` sends (`mute`), receives (`deaf`), or both.
    fn cut_off(&mut self, node: usize, mute: bool, deaf: bool, fate: Fate) {
        for other in self.everybody() {
            if other == node {
                continue;
            }
            if mute {
                self.at(0, Action::Impair(node, other, fate));
            }
            if deaf {
                self.at(0, Action::Impair(other, node, fate));
            }
        }
    }

    fn mend(&mut self, at: u64, node: usize) {
        for other in self.everybody() {
            if other != node {
                self.at(at, Action::Mend(node, other));
                self.at(at, Action::Mend(other, node));
            }
        }
    }

    fn storm(&mut self) {
        let (mut at, end) = (0, self.planned.hold_ms.saturating_sub(1200));
        let all = self.everybody();
        while at < end {
            let node = all[self.dice.random_range(0..all.len())];
            self.at(at, Action::Kill(node));
            let back = at + self.dice.random_range(100..1200);
            self.at(back, Action::Start(node));
            at += self.dice.random_range(400..1400);
        }
    }

    fn strobe(&mut self) {
        let all = self.everybody();
        let mut at = 0;
        while at < self.planned.hold_ms {
            let node = all[self.dice.random_range(0..all.len())];
            let offset = self.dice.random_range(-3600..=3600);
            self.at(at, Action::Clock(node, offset));
            at += self.dice.random_range(100..300);
        }
    }

    fn jump(&mut self, node: usize, seconds: i64) {
        let sign = if self.dice.random_bool(0.5) { 1 } else { -1 };
        self.at(0, Action::Clock(node, sign * seconds));
    }

    /// Cuts all links one by one, and restores them in a different order.
    fn swizzle(&mut self) {
        let all = self.everybody();
        let mut links = Vec::new();
        for &from in &all {
            links.extend(all.iter().filter(|to| **to != from).map(|&to| (from, to)));
        }
        links.shuffle(self.dice);
        let half = self.planned.hold_ms / 2;
        let pause = half / (links.len() as u64 + 1);
        for (place, &(from, to)) in (0..).zip(&links) {
            self.at(place * pause, Action::Impair(from, to, Fate::Drop));
        }
        links.shuffle(self.dice);
        for (place, &(from, to)) in (0..).zip(&links) {
            self.at(half + place * pause, Action::Mend(from, to));
        }
    }

    /// Adds a toxic to every link of `node` or to all links. A slicer affects only one link, because it causes many
    /// system calls.
    fn toxic(&mut self, node: usize) {
        let everywhere = self.planned.kind == Kind::Latency && self.dice.random_bool(0.5);
        let all = self.everybody();
        let mut links = Vec::new();
        for &from in &all {
            for &to in all.iter().filter(|to| **to != from) {
                if everywhere || from == node || to == node {
                    links.push((from, to));
                }
            }
        }
        if self.planned.kind == Kind::Slicer {
            links.shuffle(self.dice);
            links.truncate(1);
        }
        let (kind, numbers) = self.numbers();
        for (from, to) in links {
            for stream in [Stream::Upstream, Stream::Downstream] {
                self.at(0, Action::Poison(from, to, Toxic::new(kind, stream, numbers)));
            }
            // This toxic only has an effect when connections are closed.
            if self.planned.kind == Kind::SlowClose {
                self.at(self.planned.hold_ms / 2, Action::Enable(from, to, false));
                self.at(self.planned.hold_ms / 2 + 50, Action::Enable(from, to, true));
            }
        }
    }

    #[allow(clippy::wildcard_enum_match_arm)] // Only called for kinds that use toxics. `_` is `BlackHole`.
    fn numbers(&mut self) -> (ToxicKind, Attributes) {
        let dice = &mut *self.dice;
        let none = Attributes::default();
        match self.planned.kind {
            Kind::Latency => {
                let latency = dice.random_range(1..=250);
                let jitter = dice.random_range(0..=latency / 2);
                (ToxicKind::Latency, Attributes { latency, jitter, ..none })
            }
            Kind::Bandwidth => {
                let rate = dice.random_range(8..=64);
                (ToxicKind::Bandwidth, Attributes { rate, ..none })
            }
            Kind::SlowClose => {
                let delay = dice.random_range(200..=2000);
                (ToxicKind::SlowClose, Attributes { delay, ..none })
            }
            Kind::ResetPeer => {
                let timeout = dice.random_range(0..=800);
                (ToxicKind::ResetPeer, Attributes { timeout, ..none })
            }
            Kind::Slicer => {
                let delay = dice.random_range(0..=20);
                (ToxicKind::Slicer, Attributes { average_size: 1, delay, ..none })
            }
            Kind::LimitData => {
                let bytes = dice.random_range(500..=60_000);
                (ToxicKind::LimitData, Attributes { bytes, ..none })
            }
            _ => {
                let timeout = if dice.random_bool(0.7) { 0 } else { dice.random_range(500..=3000) };
                (ToxicKind::Timeout, Attributes { timeout, ..none })
            }
        }
    }
}
