//! `rookery cluster status`: the state of nodes and groups, and what is wrong with them.

use std::time::{Duration, Instant};

use rookery_client::{Client, Reason, proto::cluster::v1 as proto};

use crate::{
    Column, CommandError, Out, Result, Row, Session,
    db::group::replication_text,
    error::{Exit, LOST_MAJORITY},
    message,
    output::{Format, column, count, printable, time, wide},
    server,
};

/// How long a problem must last to be reported. An election or the start of a new database is over sooner.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of problems that are listed below the tables.
const PROBLEMS_SHOWN_MAX: usize = 10;

const NO_MAJORITY: &str =
    "Most nodes may be down. Run `rookery health` on the machine of each node.";

const NODES: &[Column] = &[
    column("node"),
    column("state"),
    column("role"),
    column("replicas"),
    column("leads"),
    column("version"),
];
const GROUPS: &[Column] =
    &[column("group"), column("state"), column("leader"), column("replicas"), column("lag")];
const REPLICAS: &[Column] = &[
    column("node"),
    column("reachable"),
    column("fresh"),
    column("group"),
    column("role"),
    column("leader"),
    column("term"),
    column("applied_index"),
    column("lag"),
    column("replication"),
    wide("committed_index"),
    wide("snapshot_index"),
    wide("voters"),
    wide("learners"),
    wide("registry_revision"),
    wide("resident_bytes"),
    wide("disk_free_bytes"),
    column("disk_full"),
    wide("disk_reserve_held"),
    wide("certificate_expires"),
    wide("election_timeout_pending"),
    wide("version"),
    wide("state_hash"),
];

pub(super) async fn run(
    session: &mut Session,
    watch: bool,
    interval: Duration,
    local: bool,
) -> Result<()> {
    let client = session.client()?;
    loop {
        let patience = if watch { Duration::ZERO } else { SETTLE_TIME };
        let outcome = match fetch(&client, local, patience).await {
            Ok((status, problems)) => {
                if watch && matches!(session.out.format, Format::Table | Format::Wide) {
                    session.out.bytes(b"\x1b[2J\x1b[H")?;
                }
                print(&mut session.out, &status, local)?;
                status.nodes.iter().for_each(warn_of_expiry);
                super::elections::note_pending_restarts(&status);
                if status.observer_suspended {
                    message(super::observer::SUSPENDED);
                }
                if problems.is_empty() && is_summary(&session.out, local) {
                    session.out.line(&format!("\n{}", healthy_text(&status)))?;
                }
                verdict(problems)
            }
            Err(error) => Err(error),
        };
        if !watch {
            return outcome;
        }
        // Continue after an error, so that the user sees when the cluster has recovered.
        if let Err(error) = outcome {
            message(&format!("error: {error}"));
        }
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            _ = tokio::signal::ctrl_c() => return Ok(()),
        }
    }
}

/// Returns the status and its problems. Asks again for up to `patience` while there are problems.
async fn fetch(
    client: &Client,
    local_only: bool,
    patience: Duration,
) -> Result<(proto::GetStatusResponse, Vec<String>)> {
    let until = Instant::now() + patience;
    loop {
        let status = client.get_status(proto::GetStatusRequest { local_only }).await;
        let status = status.map_err(|error| match CommandError::from(error) {
            // This error already names the recovery.
            error if error.has_reason(Reason::AuthorizationStale) => error.hint(NO_MAJORITY),
            error if error.exit == Exit::Unavailable => error.hint(NO_MAJORITY).hint(LOST_MAJORITY),
            error => error,
        })?;
        let problems = if local_only { Vec::new() } else { problems(&status) };
        if problems.is_empty() || Instant::now() >= until {
            return Ok((status, problems));
        }
        tokio::time::sleep(SETTLE_INTERVAL).await;
    }
}

fn is_summary(out: &Out, local: bool) -> bool {
    !local && out.format == Format::Table
}

fn print(out: &mut Out, status: &proto::GetStatusResponse, local: bool) -> Result<()> {
    let groups = groups(status);
    if !is_summary(out, local) {
        return out.list(REPLICAS, "node", &replica_rows(status, &groups, local));
    }
    let nodes: Vec<Row> = status.nodes.iter().map(node_row).collect();
    out.list(NODES, "node", &nodes)?;
    // The first table already shows the members of the cluster group.
    let degraded = groups.iter().filter(|it| it.leader.is_none() || it.is_under_replicated());
    let degraded: Vec<Row> = degraded.map(GroupSummary::row).collect();
    if degraded.is_empty() {
        return Ok(());
    }
    out.line("")?;
    out.list(GROUPS, "group", &degraded)
}

/// Returns the last line for a cluster without problems.
fn healthy_text(status: &proto::GetStatusResponse) -> String {
    let (nodes, databases) =
        (count(status.nodes.len(), "node"), count(status.databases.len(), "database"));
    let text = format!("The cluster is healthy: {nodes}, {databases}.");
    match groups(status).iter().filter(|it| it.is_under_replicated()).count() {
        0 => text,
        lacking => {
            format!("{text} Add nodes to complete the replicas of {}.", count(lacking, "database"))
        }
    }
}

fn verdict(mut problems: Vec<String>) -> Result<()> {
    if problems.is_empty() {
        return Ok(());
    }
    let hidden = problems.len().saturating_sub(PROBLEMS_SHOWN_MAX);
    problems.truncate(PROBLEMS_SHOWN_MAX);
    problems.extend((hidden > 0).then(|| format!("and {hidden} more")));
    let error = CommandError::new(Exit::Unavailable, "unavailable", "the cluster is degraded")
        .with_reason(Reason::ClusterDegraded);
    Err(problems.iter().fold(error, |error, problem| error.hint(&printable(problem))))
}

fn problems(status: &proto::GetStatusResponse) -> Vec<String> {
    let nodes = status.nodes.iter().filter_map(|node| {
        let (_, problem) = node_problem(node)?;
        Some(format!("node {} {problem}", name_of(node)))
    });
    nodes
        .chain(groups(status).iter().filter_map(|group| group.problem(status.nodes.len())))
        .collect()
}

/// Returns the state of a node that cannot serve normally, and an explanation.
fn node_problem(node: &proto::NodeStatus) -> Option<(&'static str, &'static str)> {
    if !node.reachable {
        Some(("unreachable", "does not respond; start it, or check the network"))
    } else if node.disk_full {
        Some(("disk full", "has a full disk; free some space"))
    } else if !node.authorization_fresh {
        Some(("stale", "cannot authorize calls; run `rookery health` on its machine"))
    } else {
        None
    }
}

pub(super) fn name_of(node: &proto::NodeStatus) -> &str {
    node.node.as_ref().map_or("", |node| &node.name)
}

fn id_of(node: &proto::NodeStatus) -> u64 {
    node.node.as_ref().map_or(0, |node| node.id)
}

fn node_row(node: &proto::NodeStatus) -> Row {
    let databases = || node.groups.iter().filter(|group| group.group_id != 0);
    let leads = databases().filter(|group| group.role == "leader").count();
    let cluster_group = node.groups.iter().find(|group| group.group_id == 0);
    Row::new()
        .with("node", name_of(node))
        .with("state", node_problem(node).map_or("ok", |(state, _)| state))
        .with("role", cluster_group.map(|group| group.role.as_str()))
        .with("replicas", node.reachable.then(|| databases().count()))
        .with("leads", node.reachable.then_some(leads))
        .with("version", node.version.clone())
}

/// A Raft group, combined from the reports of all nodes.
struct GroupSummary<'a> {
    name: &'a str,
    id: u64,
    /// The leader, if a majority of its voters is running.
    leader: Option<&'a str>,
    running: usize,
    wanted: usize,
    /// The number of entries by which the slowest running replica is behind the fastest.
    lag: u64,
}

/// Returns the cluster group, followed by the databases.
fn groups(status: &proto::GetStatusResponse) -> Vec<GroupSummary<'_>> {
    let all: Vec<u64> = status.nodes.iter().map(id_of).collect();
    let databases = status.databases.iter().map(|it| {
        let wanted = it.node_ids.len().max(it.replicas as usize);
        GroupSummary::new(status, &it.name, it.group_id, &it.node_ids, wanted)
    });
    std::iter::once(GroupSummary::new(status, "cluster", 0, &all, all.len()))
        .chain(databases)
        .collect()
}

impl<'a> GroupSummary<'a> {
    fn new(
        status: &'a proto::GetStatusResponse,
        name: &'a str,
        id: u64,
        members: &[u64],
        wanted: usize,
    ) -> Self {
        let replicas = status.nodes.iter().filter_map(|node| {
            let group = node.groups.iter().find(|it| it.group_id == id && it.role != "stopped")?;
            Some((node, group))
        });
        let replicas: Vec<_> = replicas.collect();
        let runs = |id: &&u64| replicas.iter().any(|(node, _)| id_of(node) == **id);
        let leaders = replicas.iter().filter(|(_, group)| {
            group.role == "leader"
                && group.voters.iter().filter(runs).count() > group.voters.len() / 2
        });
        let leader = leaders.max_by_key(|(_, group)| group.term).map(|(node, _)| name_of(node));
        let applied = || replicas.iter().map(|(_, group)| group.applied_index);
        let lag = applied().max().unwrap_or(0) - applied().min().unwrap_or(0);
        Self { name, id, leader, running: members.iter().filter(runs).count(), wanted, lag }
    }

    fn is_under_replicated(&self) -> bool {
        self.id != 0 && self.running < self.wanted
    }

    fn row(&self) -> Row {
        let replication = replication_text(self.running < self.wanted);
        Row::new()
            .with("group", self.name)
            .with("state", if self.leader.is_some() { replication } else { "no leader" })
            .with("leader", self.leader)
            .with("replicas", format!("{}/{}", self.running, self.wanted))
            .with("lag", self.lag)
    }

    /// A database with a replica on every node has no problem, even if it should have more replicas than that.
    fn problem(&self, nodes: usize) -> Option<String> {
        let Self { name, running, wanted, .. } = self;
        let group = match self.id {
            0 => "the cluster group".to_owned(),
            _ => format!("database {name}"),
        };
        if self.leader.is_none() {
            return Some(format!(
                "{group} has no leader; {running} of {wanted} replicas are running"
            ));
        }
        let is_lacking = self.id != 0 && *running < nodes.min(*wanted);
        is_lacking.then(|| format!("{group} has only {running} of {wanted} replicas running"))
    }
}

fn warn_of_expiry(status: &proto::NodeStatus) {
    let (Some(node), not_after) = (&status.node, status.certificate_not_after_unix_ms) else {
        return;
    };
    if not_after != 0 {
        let left = not_after.saturating_sub(jiff::Timestamp::now().as_millisecond());
        server::warn_of_expiry(&node.name, left.div_euclid(server::DAY_MS));
    }
}

/// Returns one row per node and group. A node that did not respond gets one row without a group.
fn replica_rows(
    status: &proto::GetStatusResponse,
    groups: &[GroupSummary<'_>],
    local: bool,
) -> Vec<Row> {
    let none = [proto::GroupStatus::default()];
    // With `--local`, the names of other nodes are unknown.
    let name =
        |id: u64| super::node_name(status.nodes.iter().filter_map(|it| it.node.as_ref()), id);
    let names = |ids: &[u64]| ids.iter().map(|id| name(*id)).collect::<Vec<_>>().join(",");
    let mut rows = Vec::new();
    for node in &status.nodes {
        for group in if node.groups.is_empty() { &none[..] } else { &node.groups[..] } {
            let summary = groups.iter().find(|it| it.id == group.group_id).filter(|_| !local);
            let is_lacking = status.under_replicated.contains(&group.group)
                || summary.is_some_and(|it| it.running < it.wanted);
            let replication = (group.group_id != 0).then_some(replication_text(is_lacking));
            let leader = (group.leader_id != 0).then(|| name(group.leader_id));
            rows.push(
                group_row(node, group)
                    .with("replication", replication)
                    .with("leader", leader)
                    .shown_as("voters", &names(&group.voters))
                    .shown_as("learners", &names(&group.learners)),
            );
        }
    }
    rows
}

pub(crate) fn group_row(status: &proto::NodeStatus, group: &proto::GroupStatus) -> Row {
    let node = status.node.clone().unwrap_or_default();
    Row::new()
        .with("node", node.name)
        .with("node_id", node.id)
        .with("reachable", status.reachable)
        .with("fresh", status.authorization_fresh)
        .with("group", group.group.clone())
        .with("group_id", group.group_id)
        .with("role", group.role.clone())
        .with("leader_id", group.leader_id)
        .with("term", group.term)
        .with("last_log_index", group.last_log_index)
        .with("committed_index", group.committed_index)
        .with("applied_index", group.applied_index)
        .with("lag", group.last_log_index.saturating_sub(group.applied_index))
        .with("snapshot_index", group.snapshot_index)
        .with("voters", group.voters.clone())
        .with("learners", group.learners.clone())
        .with("registry_revision", status.registry_revision)
        .with("resident_bytes", status.resident_bytes)
        .with("disk_free_bytes", status.disk_free_bytes)
        .with("disk_full", status.disk_full)
        .with("disk_reserve_held", status.disk_reserve_held)
        .with("certificate_expires", time(status.certificate_not_after_unix_ms))
        .with("version", status.version.clone())
        .with("state_hash", group.state_hash.clone())
        .with("election_timeout_pending", status.election_timeout_pending)
}
