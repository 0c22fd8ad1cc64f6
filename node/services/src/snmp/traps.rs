//! Watches for problems, and reports each with one trap when it begins.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use rookery_base::names::Timestamp;
use rookery_cluster::{Registry, expiry_threshold};
use rookery_consensus::Consensus;
use rookery_outbound::agentx::{Session, Value, Values};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::below;
use crate::{Services, limits, task};

/// A kind of trap.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Trap {
    pub arcs: [u32; 2],
    pub name: &'static str,
    pub description: &'static str,
    pub details: &'static [Detail],
}

/// A number that a trap carries. It is sent as text, because IDs have 64 bits.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Detail {
    pub arcs: [u32; 2],
    pub name: &'static str,
    pub description: &'static str,
}

const DATABASE: Detail =
    Detail { arcs: [100, 1], name: "rookeryDatabaseId", description: "ID of the database" };
const TASK: Detail =
    Detail { arcs: [100, 2], name: "rookeryTaskId", description: "ID of the task" };
const NODE: Detail =
    Detail { arcs: [100, 3], name: "rookeryNodeId", description: "ID of the node" };
const DAYS: Detail = Detail {
    arcs: [100, 4],
    name: "rookeryDays",
    description: "The certificate expires within this number of days; 0 if it has expired",
};

const TASK_FAILED: Trap = Trap {
    arcs: [0, 1],
    name: "rookeryTaskFailed",
    description: "A task has failed, or its author may no longer run it",
    details: &[DATABASE, TASK],
};
const BACKUP_OVERDUE: Trap = Trap {
    arcs: [0, 2],
    name: "rookeryBackupOverdue",
    description: "A scheduled backup has been due for more than an hour",
    details: &[DATABASE, TASK],
};
const CERTIFICATE_EXPIRING: Trap = Trap {
    arcs: [0, 3],
    name: "rookeryCertificateExpiring",
    description: "The certificate of the node expires soon, or has expired",
    details: &[NODE, DAYS],
};
const NODE_GONE: Trap = Trap {
    arcs: [0, 4],
    name: "rookeryNodeGone",
    description: "A member does not respond to the leader of the cluster",
    details: &[NODE],
};

pub(super) const DETAILS: &[Detail] = &[DATABASE, TASK, NODE, DAYS];
pub(super) const TRAPS: &[Trap] = &[TASK_FAILED, BACKUP_OVERDUE, CERTIFICATE_EXPIRING, NODE_GONE];

/// A trap with the numbers of its details.
type Problem = (&'static Trap, Vec<u64>);

/// What the node remembers between rounds. It outlives a session, so a restart of `snmpd` repeats no trap.
#[derive(Default)]
pub(super) struct Watch {
    reported: BTreeSet<Problem>,
    /// Since when each member has been silent. Empty unless this node leads the cluster group.
    silent: BTreeMap<u64, Instant>,
}

impl Watch {
    /// Sends traps until the session fails.
    pub(super) async fn run(
        &mut self,
        services: &Services,
        session: &Session,
        root: &[u32],
    ) -> io::Result<()> {
        self.silent.clear(); // A member may have responded since the last session.
        loop {
            let began = Instant::now();
            let problems = self.find_problems(services).await?;
            // With many tasks, a round takes long. It may use a tenth of one core.
            let pause = (began.elapsed() * 9).max(limits::SNMP_WATCH_INTERVAL);
            for problem in self.unreported(problems) {
                session.notify(&below(root, &problem.0.arcs), &details(root, &problem)).await?;
                self.reported.insert(problem);
            }
            sleep(pause).await;
        }
    }

    async fn find_problems(&mut self, services: &Services) -> io::Result<BTreeSet<Problem>> {
        let (consensus, at) = (Arc::clone(&services.consensus), services.clock.wall());
        let (registry, node) = (consensus.local.registry(), consensus.local.node_id().0);
        let mut problems = spawn_blocking(move || task_problems(&registry, at)).await?;
        let not_after = Timestamp(consensus.status.certificate_not_after());
        problems.extend(certificate_problem(node, not_after, at));
        problems.extend(self.gone_nodes(&consensus));
        Ok(problems)
    }

    fn gone_nodes(&mut self, consensus: &Consensus) -> Vec<Problem> {
        let silent = consensus.operations.silent_nodes().unwrap_or_default();
        self.silent.retain(|node, _| silent.contains(node));
        let mut gone: Vec<Problem> = Vec::new();
        for node in silent {
            let since = self.silent.entry(node).or_insert_with(Instant::now);
            if since.elapsed() >= limits::SNMP_NODE_SILENCE {
                gone.push((&NODE_GONE, vec![node]));
            }
        }
        gone
    }

    /// Returns the next problems to report, and forgets those that have ended.
    fn unreported(&mut self, problems: BTreeSet<Problem>) -> Vec<Problem> {
        self.reported.retain(|problem| problems.contains(problem));
        // Nodes and certificates come first, so that thousands of failing tasks cannot delay them.
        let new = problems.into_iter().rev().filter(|problem| !self.reported.contains(problem));
        new.take(limits::SNMP_TRAPS_PER_ROUND_MAX).collect()
    }
}

fn task_problems(registry: &Registry, at: Timestamp) -> BTreeSet<Problem> {
    let mut problems: BTreeSet<Problem> = BTreeSet::new();
    for instance in registry.instances() {
        let ids = [instance.database.id, instance.task.id];
        if task::is_failing(&instance, at) {
            problems.insert((&TASK_FAILED, ids.to_vec()));
        }
        if task::shown(registry, &instance, at).overdue {
            problems.insert((&BACKUP_OVERDUE, ids.to_vec()));
        }
    }
    problems
}

/// Each threshold is a problem of its own, so the trap is repeated as the expiry approaches.
fn certificate_problem(node: u64, not_after: Timestamp, at: Timestamp) -> Option<Problem> {
    let days = expiry_threshold(not_after, at)?;
    Some((&CERTIFICATE_EXPIRING, vec![node, u64::from(days)]))
}

fn details(root: &[u32], (trap, numbers): &Problem) -> Values {
    let pairs = trap.details.iter().zip(numbers);
    pairs.map(|(it, number)| (below(root, &it.arcs), Value::Text(number.to_string()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 24 * 3_600_000;

    fn report(watch: &mut Watch, problems: impl IntoIterator<Item = Problem>) -> Vec<Problem> {
        let new = watch.unreported(problems.into_iter().collect());
        watch.reported.extend(new.clone());
        new
    }

    #[test]
    fn expiring_certificate_is_reported_once_for_each_threshold() {
        let mut watch = Watch::default();
        for (days_left, expected) in [
            (31, None),
            (30, Some("30")),
            (20, None),
            (10, Some("14")),
            (-1, Some("0")),
            (90, None),
            (-1, Some("0")),
        ] {
            let problem = certificate_problem(7, Timestamp(days_left * DAY_MS), Timestamp(0));
            let sent = report(&mut watch, problem).pop().map(|it| details(&[9], &it));
            let text = |text: &str| Value::Text(text.to_owned());
            let expected = expected.map(|days| {
                Values::from([(vec![9, 100, 3], text("7")), (vec![9, 100, 4], text(days))])
            });
            assert_eq!(sent, expected, "{days_left} days left");
        }
    }

    #[test]
    fn many_failing_tasks_do_not_delay_a_gone_node() {
        let gone: Problem = (&NODE_GONE, vec![3]);
        let mut problems = vec![gone.clone()];
        for task in 0..limits::SNMP_TRAPS_PER_ROUND_MAX as u64 {
            problems.push((&TASK_FAILED, vec![1, task]));
        }
        let mut watch = Watch::default();
        let first = report(&mut watch, problems.clone());
        assert_eq!((first.len(), &first[0]), (limits::SNMP_TRAPS_PER_ROUND_MAX, &gone));
        assert_eq!(report(&mut watch, problems.clone()).len(), 1);
        assert!(report(&mut watch, problems).is_empty());
    }
}
