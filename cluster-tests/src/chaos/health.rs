//! Tracks which nodes are running and which can reach each other. This determines which promises apply at any moment.

use std::{collections::BTreeMap, time::Instant};

use super::fault::Action;
use crate::{fault_proxy::Kind as ToxicKind, net::Fate};

/// The state of a directed link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Fine,
    /// Slow, lossy, or repeatedly closed. Requests that need this link may succeed or be refused.
    Impaired,
    /// No packets arrive.
    Cut,
}

/// The state of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    /// The process runs normally.
    Up,
    /// The process was started or resumed, or is catching up. It may serve requests, but does not have to yet.
    Recovering,
    /// The process is stopped or paused.
    Down,
}

/// The state of all nodes at one moment, derived from the active faults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Voters, by node index.
    voters: Vec<usize>,
    /// Processes, by node index.
    processes: BTreeMap<usize, Process>,
    /// Links with faults, separately for packet faults and proxy faults.
    packets: BTreeMap<(usize, usize), Link>,
    proxies: BTreeMap<(usize, usize), Link>,
    /// Whether the availability checks are suspended, so that requests may either succeed or fail. This is the case
    /// while the membership changes, while packets are lost at random, and while data is sent in tiny pieces (the extra
    /// system calls slow down the machine that all nodes share).
    open: bool,
}

impl Health {
    /// Returns the state in which all `voters` are healthy.
    #[must_use]
    pub fn of(voters: &[usize]) -> Self {
        Self {
            voters: voters.to_vec(),
            processes: voters.iter().map(|&node| (node, Process::Up)).collect(),
            packets: BTreeMap::new(),
            proxies: BTreeMap::new(),
            open: false,
        }
    }

    /// Updates the state for an action. Nodes that were started count as up only after [`Health::healed`].
    pub fn after(&mut self, action: &Action) {
        match action {
            Action::Kill(node) | Action::Stop(node) | Action::Pause(node) => {
                self.processes.insert(*node, Process::Down);
            }
            // The node need not serve requests yet. Its recovery time (L2) is checked separately.
            Action::Start(node) | Action::Resume(node) => {
                if self.process(*node) == Process::Down {
                    self.processes.insert(*node, Process::Recovering);
                }
            }
            Action::Clock(..) | Action::Recreate | Action::Transfer(..) => {}
            Action::Impair(from, to, fate) => {
                // Random packet loss can slow writes badly without triggering an election, because enough heartbeats
                // still get through. Do not require writes to succeed in this case.
                self.open |= matches!(fate, Fate::Lose(_));
                let link = match fate {
                    Fate::Drop => Link::Cut,
                    Fate::Reset | Fate::Lose(_) => Link::Impaired,
                };
                self.packets.insert((*from, *to), link);
            }
            Action::Mend(from, to) => {
                self.packets.insert((*from, *to), Link::Impaired); // TCP takes time to recover.
            }
            Action::Poison(from, to, toxic) => {
                self.open |= toxic.kind == ToxicKind::Slicer;
                self.proxies.insert((*from, *to), Link::Impaired);
            }
            Action::Enable(from, to, _) | Action::Cleanse(from, to) => {
                self.proxies.insert((*from, *to), Link::Impaired);
            }
            Action::Join | Action::Leave | Action::DropReplica(_) => self.open = true,
        }
    }

    /// Marks the start of healing. Links and processes may start working again, but do not count as healthy until
    /// [`Health::healed`] is called.
    pub fn healing(&mut self) {
        for link in self.packets.values_mut().chain(self.proxies.values_mut()) {
            *link = Link::Impaired;
        }
        for process in self.processes.values_mut().filter(|process| **process == Process::Down) {
            *process = Process::Recovering;
        }
    }

    /// Marks the end of healing: all faults have ended and all nodes are ready.
    pub fn healed(&mut self) {
        self.processes.values_mut().for_each(|process| *process = Process::Up);
        self.packets.clear();
        self.proxies.clear();
        self.open = false;
    }

    /// Marks a node that lacks committed entries. It can forward requests, but cannot help to commit them.
    pub fn catching_up(&mut self, node: usize) {
        self.processes.insert(node, Process::Recovering);
    }

    fn link(&self, from: usize, to: usize) -> Link {
        let of = |links: &BTreeMap<_, _>| links.get(&(from, to)).copied().unwrap_or(Link::Fine);
        of(&self.packets).max(of(&self.proxies))
    }

    fn process(&self, node: usize) -> Process {
        self.processes.get(&node).copied().unwrap_or(Process::Down)
    }

    fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns the largest set of running voters with healthy links between them, or an empty list if that set is not a
    /// majority. Writes on these nodes must succeed.
    #[must_use]
    pub fn majority(&self) -> Vec<usize> {
        if self.open {
            return Vec::new();
        }
        let is_up = |node: &usize| self.process(*node) == Process::Up;
        let up: Vec<usize> = self.voters.iter().copied().filter(is_up).collect();
        let fine = |a, b| self.link(a, b) == Link::Fine && self.link(b, a) == Link::Fine;
        let mut best: Vec<usize> = Vec::new();
        for subset in 0..1_u32 << up.len() {
            let members: Vec<usize> =
                (0..up.len()).filter(|at| subset >> at & 1 == 1).map(|at| up[at]).collect();
            let connected = members.iter().all(|a| members.iter().all(|b| a == b || fine(*a, *b)));
            if connected && members.len() > best.len() {
                best = members;
            }
        }
        if best.len() >= self.quorum() { best } else { Vec::new() }
    }

    /// Returns the running voters that cannot reach a majority in both directions. They must refuse requests.
    #[must_use]
    pub fn isolated(&self) -> Vec<usize> {
        if self.open {
            return Vec::new();
        }
        let reaches = |a, b| self.link(a, b) != Link::Cut && self.link(b, a) != Link::Cut;
        let alone = |node: &usize| {
            let heard = |other: &&usize| {
                let runs = self.process(**other) != Process::Down;
                **other != *node && runs && reaches(*node, **other)
            };
            1 + self.voters.iter().filter(heard).count() < self.quorum()
        };
        let runs = |node: &usize| self.process(*node) != Process::Down;
        self.voters.iter().copied().filter(runs).filter(alone).collect()
    }
}

/// A period in which the state of the cluster did not change.
#[derive(Debug, Clone)]
pub struct Interval {
    /// Start: when the action that caused this state was complete.
    pub from: Instant,
    /// End: when the next action started.
    pub to: Instant,
    /// State of the cluster in this period.
    pub health: Health,
    /// Name of the schedule step.
    pub step: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(actions: &[Action], majority: &[usize], isolated: &[usize]) {
        let mut health = Health::of(&[0, 1, 2]);
        actions.iter().for_each(|action| health.after(action));
        assert_eq!(health.majority(), majority, "majority after {actions:?}");
        assert_eq!(health.isolated(), isolated, "isolated after {actions:?}");
        health.healing();
        assert!(health.isolated().is_empty(), "healing after {actions:?}");
        health.healed();
        assert_eq!(health, Health::of(&[0, 1, 2]));
    }

    fn cut(from: usize, to: usize) -> Action {
        Action::Impair(from, to, Fate::Drop)
    }

    #[test]
    fn majorities_must_accept_writes_and_isolated_nodes_must_refuse() {
        check(&[], &[0, 1, 2], &[]);
        check(&[Action::Kill(1)], &[0, 2], &[]);
        check(&[Action::Kill(1), Action::Pause(2)], &[], &[0]);
        check(&[Action::Kill(1), Action::Start(1)], &[0, 2], &[]);
        check(&[Action::Kill(1), Action::Start(1), Action::Kill(2)], &[], &[]);
        check(&[cut(0, 1), cut(0, 2)], &[1, 2], &[0]);
        check(&[cut(1, 0), cut(2, 0)], &[1, 2], &[0]);
        check(&[cut(0, 1)], &[0, 2], &[]);
        check(&[cut(0, 1), cut(1, 2), cut(2, 0)], &[], &[0, 1, 2]);
        check(&[Action::Impair(0, 1, Fate::Lose(30))], &[], &[]);
        check(&[cut(0, 1), Action::Mend(0, 1)], &[0, 2], &[]);
        check(&[Action::Join], &[], &[]);
    }

    #[test]
    fn node_that_is_catching_up_does_not_count_towards_a_majority() {
        let mut health = Health::of(&[0, 1, 2]);
        health.catching_up(1);
        assert_eq!(health.majority(), [0, 2]);
        health.after(&Action::Kill(0));
        assert!(health.majority().is_empty() && health.isolated().is_empty());
    }
}
