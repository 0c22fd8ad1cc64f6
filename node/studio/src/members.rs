//! The combined state of all nodes, and the quorum after a membership change. Performs no I/O.

use std::collections::BTreeMap;

use rookery_proto::cluster::v1::{GroupStatus, NodeStatus};

use super::words;

/// The name of the cluster group, which contains all nodes.
pub(crate) const CLUSTER: &str = "cluster";

/// All nodes of a cluster.
pub(crate) struct Members {
    /// The status of each node, as reported by the node itself or by others.
    pub nodes: Vec<NodeStatus>,
    /// Whether the user may see node status, rather than only node names and addresses.
    pub seen: bool,
}

/// The result of comparing a node's state hash with those of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// Another node has the same state at the same index.
    Equal,
    /// Another node has a different state at the same index. This must never happen.
    Different,
    /// No other node is at the same log index, so the state cannot be compared.
    Alone,
}

/// The status of a Raft group, aggregated from all nodes' reports.
pub(crate) struct Group {
    /// `cluster`, or the name of a database.
    pub name: String,
    /// The name of the leader; empty if none is known.
    pub leader: String,
    /// The highest term known to any node.
    pub term: u64,
    /// Number of voters.
    pub voters: usize,
    /// Number of learners.
    pub learners: usize,
    /// Entries that the slowest replica has not applied yet.
    pub lag: u64,
    /// The result of comparing the replicas' state hashes.
    pub same: Agreement,
}

impl Group {
    /// Returns the lag with thousands separators.
    #[must_use]
    pub(crate) fn lag_words(&self) -> String {
        words::count(self.lag)
    }
}

impl Members {
    /// Returns the status of a Raft group as reported by `node`.
    #[must_use]
    pub(crate) fn group<'a>(node: &'a NodeStatus, name: &str) -> Option<&'a GroupStatus> {
        node.groups.iter().find(|group| group.group == name)
    }

    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a GroupStatus> {
        self.nodes.iter().filter_map(move |node| Self::group(node, name))
    }

    /// Returns the number of entries that a node has not applied yet.
    #[must_use]
    pub(crate) fn lag(&self, node: &NodeStatus, name: &str) -> Option<u64> {
        let newest = self.all(name).map(|group| group.last_log_index).max()?;
        Self::group(node, name).map(|group| newest.saturating_sub(group.applied_index))
    }

    /// Compares a node's state with that of its peers.
    #[must_use]
    pub(crate) fn same(&self, node: &NodeStatus, name: &str) -> Agreement {
        let Some(own) = Self::group(node, name) else { return Agreement::Alone };
        let comparable = |other: &&GroupStatus| {
            other.applied_index == own.applied_index && !other.state_hash.is_empty()
        };
        let others = self.all(name).filter(|other| !std::ptr::eq(*other, own)).filter(comparable);
        let hashes: Vec<bool> = others.map(|other| other.state_hash == own.state_hash).collect();
        match (hashes.is_empty() || own.state_hash.is_empty(), hashes.iter().all(|equal| *equal)) {
            (true, _) => Agreement::Alone,
            (false, true) => Agreement::Equal,
            (false, false) => Agreement::Different,
        }
    }

    /// Returns all groups, the cluster group first.
    #[must_use]
    pub(crate) fn groups(&self) -> Vec<Group> {
        let mut names: Vec<&str> =
            self.nodes.iter().flat_map(|node| &node.groups).map(|it| it.group.as_str()).collect();
        names.sort_by_key(|name| (*name != CLUSTER, *name));
        names.dedup();
        names.into_iter().map(|name| self.summary(name)).collect()
    }

    fn summary(&self, name: &str) -> Group {
        let newest = self.all(name).max_by_key(|group| (group.term, group.leader_id != 0));
        let states = self.nodes.iter().filter(|node| Self::group(node, name).is_some());
        let states: Vec<Agreement> = states.map(|node| self.same(node, name)).collect();
        let has = |same| states.contains(&same);
        Group {
            name: name.to_owned(),
            leader: newest.map(|group| self.name(group.leader_id)).unwrap_or_default(),
            term: newest.map_or(0, |group| group.term),
            voters: newest.map_or(0, |group| group.voters.len()),
            learners: newest.map_or(0, |group| group.learners.len()),
            lag: self.nodes.iter().filter_map(|node| self.lag(node, name)).max().unwrap_or(0),
            same: match (has(Agreement::Different), has(Agreement::Equal)) {
                (true, _) => Agreement::Different,
                (false, true) => Agreement::Equal,
                (false, false) => Agreement::Alone,
            },
        }
    }

    /// Returns the name of a node; empty for ID 0.
    #[must_use]
    pub(crate) fn name(&self, id: u64) -> String {
        match self.node(id).and_then(|status| status.node.as_ref()) {
            Some(node) => node.name.clone(),
            None if id == 0 => String::new(),
            None => format!("node {id}"),
        }
    }

    /// Returns a node by its ID.
    #[must_use]
    pub(crate) fn node(&self, id: u64) -> Option<&NodeStatus> {
        self.nodes.iter().find(|status| id_of(status) == id)
    }

    /// Returns whether a node is the cluster group's leader in the highest reported term.
    #[must_use]
    pub(crate) fn leads(&self, node: &NodeStatus) -> bool {
        let newest = self.all(CLUSTER).max_by_key(|group| (group.term, group.leader_id != 0));
        newest.is_some_and(|group| group.leader_id != 0 && group.leader_id == id_of(node))
    }

    /// Returns the number of voters in the cluster group, and how many are reachable.
    #[must_use]
    pub(crate) fn votes(&self) -> Votes {
        let voters = self.nodes.iter().filter(|node| is_voter(node));
        voters.fold(Votes::default(), |votes, node| Votes {
            all: votes.all + 1,
            answering: votes.answering + usize::from(node.reachable),
        })
    }

    /// Returns whether a node runs a different version from most nodes.
    #[must_use]
    pub(crate) fn odd_version(&self, node: &NodeStatus) -> bool {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for version in self.nodes.iter().map(|node| node.version.as_str()) {
            *counts.entry(version).or_default() += usize::from(!version.is_empty());
        }
        let most = counts.values().copied().max().unwrap_or(0);
        !node.version.is_empty() && counts.get(node.version.as_str()) < Some(&most)
    }
}

fn id_of(status: &NodeStatus) -> u64 {
    status.node.as_ref().map_or(0, |node| node.id)
}

/// Returns whether a node votes in the cluster group.
#[must_use]
pub(crate) fn is_voter(status: &NodeStatus) -> bool {
    status.node.as_ref().is_some_and(|node| node.role == "voter")
}

/// The number of voters, and how many of them are reachable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Votes {
    /// All voters.
    pub all: usize,
    /// Reachable voters.
    pub answering: usize,
}

impl Votes {
    /// Returns the quorum.
    #[must_use]
    pub(crate) fn quorum(&self) -> usize {
        self.all / 2 + 1
    }

    /// Returns whether the reachable voters form a quorum.
    #[must_use]
    pub(crate) fn decides(&self) -> bool {
        self.answering >= self.quorum()
    }

    /// Returns how many simultaneous voter failures a healthy group can tolerate.
    #[must_use]
    pub(crate) fn may_fail(&self) -> usize {
        self.all.saturating_sub(self.quorum())
    }

    /// Describes how many voters remain and how many failures they can tolerate.
    #[must_use]
    pub(crate) fn remaining(&self) -> String {
        match self.all {
            0 => "No voters will remain: the cluster will be unable to accept writes.".to_owned(),
            1 => "Only one voter will remain, so the cluster cannot tolerate a voter failure."
                .to_owned(),
            all => format!("The cluster will have {all} voters {}", self.tolerance()),
        }
    }

    /// Describes the voter count and fault tolerance in a sentence starting with `begin`, such as "The cluster will
    /// have".
    #[must_use]
    pub(crate) fn words(&self, begin: &str) -> String {
        format!("{begin} {} {}", words::several(self.all as u64, "voter"), self.tolerance())
    }

    fn tolerance(&self) -> String {
        let fails = match self.may_fail() {
            0 => "cannot tolerate a voter failure".to_owned(),
            1 => "can tolerate 1 voter failure".to_owned(),
            more => format!("can tolerate {more} voter failures"),
        };
        format!("(quorum: {}) and {fails}.", self.quorum())
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::cluster::v1::Node;

    use super::*;

    fn node(id: u64, role: &str, reachable: bool, groups: &[(&str, u64, &str)]) -> NodeStatus {
        let group = |(name, applied, hash): &(&str, u64, &str)| GroupStatus {
            group: (*name).to_owned(),
            leader_id: 1,
            term: 3,
            last_log_index: *applied,
            applied_index: *applied,
            state_hash: (*hash).to_owned(),
            voters: vec![1, 2],
            ..GroupStatus::default()
        };
        NodeStatus {
            node: Some(Node { id, name: format!("n{id}"), role: role.into(), ..Node::default() }),
            reachable,
            groups: groups.iter().map(group).collect(),
            ..NodeStatus::default()
        }
    }

    #[test]
    fn votes_report_fault_tolerance() {
        for (all, quorum, may_fail) in
            [(0, 1, 0), (1, 1, 0), (2, 2, 0), (3, 2, 1), (4, 3, 1), (5, 3, 2), (7, 4, 3)]
        {
            let votes = Votes { all, answering: all };
            assert_eq!((votes.quorum(), votes.may_fail()), (quorum, may_fail), "{all}");
            assert_eq!(votes.decides(), all > 0);
        }
        assert!(!Votes { all: 3, answering: 1 }.decides());
        assert!(
            Votes { all: 2, answering: 2 }.remaining().contains("cannot tolerate a voter failure")
        );
    }

    #[test]
    fn states_are_compared_only_at_the_same_index() {
        let check = |states: &[(u64, &str)], expected: &[Agreement]| {
            let nodes = (1..).zip(states).map(|(id, (applied, hash))| {
                node(id, "voter", true, &[("cluster", *applied, hash)])
            });
            let members = Members { nodes: nodes.collect(), seen: true };
            let found: Vec<_> =
                members.nodes.iter().map(|node| members.same(node, "cluster")).collect();
            assert_eq!(found, expected, "{states:?}");
        };
        use Agreement::{Alone, Different, Equal};
        check(&[(7, "a"), (7, "a"), (7, "a")], &[Equal, Equal, Equal]);
        check(&[(7, "a"), (7, "b"), (6, "c")], &[Different, Different, Alone]);
        check(&[(7, "a"), (8, "a")], &[Alone, Alone]);
        check(&[(7, ""), (7, "a")], &[Alone, Alone]);
        check(&[(7, "a"), (7, "a"), (7, "b")], &[Different, Different, Different]);
        check(&[(7, "a")], &[Alone]);
    }

    #[test]
    fn group_status_combines_the_reports_of_all_nodes() {
        let nodes = vec![
            node(1, "voter", true, &[("cluster", 9, "a"), ("sales", 5, "x")]),
            node(2, "voter", true, &[("sales", 3, "y"), ("cluster", 9, "a")]),
            node(3, "learner", false, &[]),
        ];
        let members = Members { nodes, seen: true };
        let groups = members.groups();
        let actual: Vec<_> =
            groups.iter().map(|it| (&*it.name, &*it.leader, it.term, it.lag, it.same)).collect();
        assert_eq!(
            actual,
            [("cluster", "n1", 3, 0, Agreement::Equal), ("sales", "n1", 3, 2, Agreement::Alone)]
        );
        assert!(members.leads(&members.nodes[0]) && !members.leads(&members.nodes[1]));
        assert_eq!(members.votes(), Votes { all: 2, answering: 2 });
        assert_eq!(
            (members.name(3), members.name(9), members.name(0)),
            ("n3".into(), "node 9".into(), String::new())
        );
    }
}
