//! The picture of the cluster on the overview: which node has which replica, and in which state. Performs no I/O.

use std::collections::BTreeMap;

use rookery_proto::cluster::v1::{GroupStatus, NodeStatus};

use super::words;

/// A replica with at least this lag, in log entries, is highlighted. A busy group always has some lag.
const LAG_WARN: u64 = 1_000;

/// The reports of all nodes, indexed by Raft group.
pub(crate) struct ReplicaMap<'a> {
    nodes: Vec<(&'a NodeStatus, BTreeMap<&'a str, &'a GroupStatus>)>,
}

/// One replica in the picture.
pub(crate) struct Replica {
    /// The role in its group, or why the role is unknown.
    pub state: String,
    /// The CSS class of its symbol.
    pub class: &'static str,
    /// Number of log entries that it has not applied yet; `None` if it did not report.
    lag: Option<u64>,
}

impl Replica {
    /// Returns whether the replica is out of service.
    pub(crate) fn is_down(&self) -> bool {
        self.class == "down"
    }

    /// Returns whether the lag deserves attention.
    pub(crate) fn is_behind(&self) -> bool {
        self.lag.is_some_and(|lag| lag >= LAG_WARN)
    }

    /// Formats the lag. Empty if the replica is up to date.
    pub(crate) fn lag_words(&self) -> String {
        let lag = self.lag.filter(|lag| *lag > 0);
        lag.map(|lag| format!("{} behind", words::count(lag))).unwrap_or_default()
    }
}

impl<'a> ReplicaMap<'a> {
    /// Indexes the reports.
    pub(crate) fn new(nodes: &'a [NodeStatus]) -> Self {
        let nodes = nodes.iter().map(|status| {
            (status, status.groups.iter().map(|it| (it.group.as_str(), it)).collect())
        });
        Self { nodes: nodes.collect() }
    }

    /// Returns the replica of a group on each node. `is_placed` says whether the node with this name should have one.
    pub(crate) fn row(
        &self,
        group: &str,
        is_placed: impl Fn(&str) -> bool,
    ) -> Vec<Option<Replica>> {
        let reports: Vec<Option<&GroupStatus>> =
            self.nodes.iter().map(|(_, groups)| groups.get(group).copied()).collect();
        let newest = reports.iter().flatten().map(|it| it.last_log_index).max().unwrap_or(0);
        let term = reports.iter().flatten().map(|it| it.term).max().unwrap_or(0);
        let cells = self.nodes.iter().zip(reports).map(|((status, _), report)| {
            let (state, class) = match report {
                Some(report) => role(report, term),
                None if !status.node.as_ref().is_some_and(|it| is_placed(&it.name)) => return None,
                None if status.reachable => ("not running", "learner"),
                None => ("unreachable", "down"),
            };
            let lag = report.map(|it| newest.saturating_sub(it.applied_index));
            Some(Replica { state: state.to_owned(), class, lag })
        });
        cells.collect()
    }
}

/// Returns the role of a replica and its CSS class. `term` is the highest term of the group.
fn role(report: &GroupStatus, term: u64) -> (&str, &'static str) {
    match report.role.as_str() {
        "leader" if report.term == term => ("leader", "leader"),
        "leader" => ("former leader", "follower"),
        "learner" => ("learner", "learner"),
        "stopped" => ("stopped", "down"),
        role => (role, "follower"),
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::cluster::v1::Node;

    use super::*;

    #[test]
    fn row_shows_the_role_and_lag_on_each_node() {
        let empty = |name: &str, reachable: bool| NodeStatus {
            node: Some(Node { name: name.to_owned(), ..Node::default() }),
            reachable,
            ..NodeStatus::default()
        };
        let holding = |role: &str, term: u64, index: u64| NodeStatus {
            groups: vec![GroupStatus {
                group: "sales".to_owned(),
                role: role.to_owned(),
                term,
                last_log_index: index,
                applied_index: index,
                ..GroupStatus::default()
            }],
            ..empty("placed", true)
        };
        let (nodes, expected): (Vec<NodeStatus>, Vec<&str>) = [
            (holding("leader", 2, 100), "leader"),
            (holding("follower", 2, 97), "follower 3 behind"),
            (holding("leader", 1, 90), "former leader 10 behind"),
            (empty("placed", true), "not running"),
            (empty("placed", false), "unreachable"),
            (empty("other", false), ""),
        ]
        .into_iter()
        .unzip();
        let row = ReplicaMap::new(&nodes).row("sales", |name| name == "placed");
        let text = |it: Replica| format!("{} {}", it.state, it.lag_words()).trim().to_owned();
        let texts: Vec<String> =
            row.into_iter().map(|it| it.map(text).unwrap_or_default()).collect();
        assert_eq!(texts, expected);
    }
}
