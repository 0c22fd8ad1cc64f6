//! Detects current and upcoming cluster problems for the overview. These are pure functions of the node status reports.

use std::collections::BTreeMap;

use rookery_proto::{
    cluster::v1::{GroupStatus, NodeStatus},
    database::v1::Database,
};

use super::words;

/// The overview warns when a node certificate expires within this time.
const CERTIFICATE_MS: i64 = 30 * 86_400_000;

/// The severity of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Grade {
    /// Calls are failing or will fail soon.
    Bad,
    /// Nothing is failing yet.
    Warn,
}

impl Grade {
    /// Returns the CSS class for a message box with this severity.
    #[must_use]
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
        }
    }
}

/// A cluster problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Trouble {
    /// The severity.
    pub grade: Grade,
    /// The problem in one sentence.
    pub words: String,
}

/// Voter counts for the cluster group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// Voters that are reachable.
    pub answering: usize,
    /// All voters.
    pub voters: usize,
    /// The quorum: a majority of all voters.
    pub needed: usize,
}

impl Quorum {
    /// Counts the voters that the nodes report.
    #[must_use]
    pub(crate) fn of(nodes: &[NodeStatus]) -> Self {
        let is_voter =
            |status: &&NodeStatus| status.node.as_ref().is_some_and(|node| node.role == "voter");
        let voters = nodes.iter().filter(is_voter).count();
        let answering = nodes.iter().filter(is_voter).filter(|status| status.reachable).count();
        Self { answering, voters, needed: voters / 2 + 1 }
    }

    fn trouble(self) -> Option<Trouble> {
        let Self { answering, voters, needed } = self;
        if voters == 0 || answering == voters {
            return None;
        }
        Some(match answering.cmp(&needed) {
            std::cmp::Ordering::Less => bad(format!(
                "No quorum: {answering} of {voters} voters online, {needed} needed. Writes are unavailable until more \
                 voters are online."
            )),
            std::cmp::Ordering::Equal => warn(format!(
                "{answering} of {voters} voters online (quorum: {needed}). One more voter failure will cause a loss of quorum."
            )),
            std::cmp::Ordering::Greater => {
                warn(format!("{answering} of {voters} voters online (quorum: {needed})."))
            }
        })
    }
}

fn bad(words: String) -> Trouble {
    Trouble { grade: Grade::Bad, words }
}

fn warn(words: String) -> Trouble {
    Trouble { grade: Grade::Warn, words }
}

/// Returns all problems, most severe first.
#[must_use]
pub(crate) fn troubles(nodes: &[NodeStatus], now: i64) -> Vec<Trouble> {
    let mut all: Vec<Trouble> = Quorum::of(nodes).trouble().into_iter().collect();
    all.extend(nodes.iter().flat_map(|status| of_node(status, now)));
    all.extend(of_groups(nodes));
    all.sort_by_key(|trouble| trouble.grade);
    all
}

/// Returns a warning if any database has fewer replicas than it should.
#[must_use]
pub(crate) fn under_replicated(databases: &[Database]) -> Option<Trouble> {
    let mut affected = databases.iter().filter(|database| database.under_replicated);
    let first = &affected.next()?.name;
    Some(warn(match affected.count() {
        0 => format!("Database {first} is under-replicated."),
        more => format!("Database {first} and {more} more are under-replicated."),
    }))
}

fn of_node(status: &NodeStatus, now: i64) -> Vec<Trouble> {
    let name = status.node.as_ref().map_or("", |node| &node.name);
    if !status.reachable {
        return vec![bad(format!("Node {name} is unreachable."))];
    }
    let mut all = Vec::new();
    if !status.authorization_fresh {
        all.push(bad(format!(
            "Node {name} has lost contact with the leader and is rejecting calls."
        )));
    }
    if status.disk_full {
        all.push(bad(format!("The disk on node {name} is full. Writes are rejected.")));
    } else if !status.disk_reserve_held {
        all.push(warn(format!("Node {name} is using its reserved disk space.")));
    }
    let not_after = status.certificate_not_after_unix_ms;
    if not_after != 0 && not_after < now {
        all.push(bad(format!(
            "The certificate of node {name} has expired. Clients cannot connect to it."
        )));
    } else if not_after != 0 && not_after.saturating_sub(now) < CERTIFICATE_MS {
        let when = words::relative(not_after, now);
        all.push(warn(format!("The certificate of node {name} expires {when}.")));
    }
    let stopped = status.groups.iter().filter(|group| group.role == "stopped");
    all.extend(stopped.map(|group| {
        bad(format!("{} has stopped on node {name}. Restart the node.", called(&group.group)))
    }));
    all
}

/// Reports Raft groups that have no leader, or whose replicas have different states at the same log index.
fn of_groups(nodes: &[NodeStatus]) -> Vec<Trouble> {
    let mut groups: BTreeMap<&str, Vec<&GroupStatus>> = BTreeMap::new();
    for group in nodes.iter().flat_map(|status| &status.groups) {
        groups.entry(&group.group).or_default().push(group);
    }
    let mut all = Vec::new();
    for (name, seen) in groups {
        if seen.iter().all(|group| group.leader_id == 0) {
            all.push(bad(format!("{} has no leader.", called(name))));
        }
        let mut hashes = BTreeMap::new();
        let differs = seen.iter().filter(|group| !group.state_hash.is_empty()).any(|group| {
            let first = hashes.entry(group.applied_index).or_insert(&group.state_hash);
            *first != &group.state_hash
        });
        if differs {
            all.push(bad(format!("{} differs between nodes. Check the node logs.", called(name))));
        }
    }
    all
}

fn called(group: &str) -> String {
    match group {
        "cluster" => "The cluster group".to_owned(),
        name => format!("Database {name}"),
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::cluster::v1::Node;

    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    fn node(name: &str, reachable: bool) -> NodeStatus {
        let node = Node { name: name.into(), role: "voter".into(), ..Node::default() };
        NodeStatus {
            node: Some(node),
            reachable,
            authorization_fresh: true,
            disk_reserve_held: true,
            certificate_not_after_unix_ms: NOW + 90 * DAY,
            ..NodeStatus::default()
        }
    }

    fn holding(status: NodeStatus, group: &str, leader_id: u64, hash: &str) -> NodeStatus {
        let group = GroupStatus {
            group: group.into(),
            leader_id,
            applied_index: 7,
            state_hash: hash.into(),
            ..GroupStatus::default()
        };
        NodeStatus { groups: vec![group], ..status }
    }

    fn check(nodes: &[NodeStatus], expected: &[(Grade, &str)]) {
        let reported = troubles(nodes, NOW);
        assert_eq!(reported.len(), expected.len(), "{reported:#?}");
        for (trouble, (grade, part)) in reported.iter().zip(expected) {
            assert_eq!(trouble.grade, *grade, "{trouble:?}");
            assert!(trouble.words.contains(part), "{trouble:?} has no {part:?}");
        }
    }

    #[test]
    fn healthy_cluster_reports_no_problems() {
        check(&[], &[]);
        let well: Vec<_> =
            ["n1", "n2", "n3"].map(|name| holding(node(name, true), "sales", 2, "aa")).into();
        check(&well, &[]);
        let alone = [node("n1", true)];
        check(&alone, &[]);
        assert_eq!(Quorum::of(&alone), Quorum { answering: 1, voters: 1, needed: 1 });
    }

    #[test]
    fn unreachable_nodes_and_quorum_are_reported() {
        use Grade::{Bad, Warn};
        let nodes = |up: &[bool]| -> Vec<NodeStatus> {
            (1..).zip(up).map(|(at, up)| node(&format!("n{at}"), *up)).collect()
        };
        check(
            &nodes(&[true, true, false]),
            &[(Bad, "n3 is unreachable"), (Warn, "One more voter failure")],
        );
        check(
            &nodes(&[true, false, false]),
            &[(Bad, "No quorum: 1 of 3"), (Bad, "n2 is unreachable"), (Bad, "n3 is unreachable")],
        );
        check(
            &nodes(&[true, true, true, true, false]),
            &[(Bad, "n5 is unreachable"), (Warn, "4 of 5 voters online (quorum: 3)")],
        );
    }

    #[test]
    fn every_node_problem_is_reported() {
        use Grade::{Bad, Warn};
        let well = || node("n1", true);
        for (status, grade, part) in [
            (NodeStatus { authorization_fresh: false, ..well() }, Bad, "lost contact"),
            (NodeStatus { disk_full: true, ..well() }, Bad, "is full"),
            (NodeStatus { disk_reserve_held: false, ..well() }, Warn, "reserve"),
            (NodeStatus { certificate_not_after_unix_ms: NOW - 1, ..well() }, Bad, "has expired"),
            (
                NodeStatus { certificate_not_after_unix_ms: NOW + 3 * DAY, ..well() },
                Warn,
                "expires in 3 days",
            ),
            (holding(well(), "sales", 0, "aa"), Bad, "sales has no leader"),
            (holding(well(), "cluster", 0, "aa"), Bad, "The cluster group has no leader"),
        ] {
            check(&[status], &[(grade, part)]);
        }
        let mut stopped = holding(well(), "sales", 1, "aa");
        stopped.groups[0].role = "stopped".into();
        check(&[stopped], &[(Bad, "sales has stopped on node n1")]);
        let differ = [
            holding(node("n1", true), "sales", 1, "aa"),
            holding(node("n2", true), "sales", 1, "bb"),
        ];
        check(&differ, &[(Bad, "sales differs between nodes")]);
    }
}
