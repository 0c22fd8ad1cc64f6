//! Commands that change the nodes of a database (ADR 32).
//!
//! A command only records a [`GroupChange`]. The database's leader carries it out and reports the result with
//! [`MaintainDatabase`], which updates the list of nodes.
//!
//! **Invariant:** a database has at most one change in progress.
//!
//! **Invariant:** a member of the cluster holds a database until a membership without it has been committed.

pub(super) mod balance;
mod decisions;
pub(super) mod placement;
pub(super) mod plan;

use rookery_authz::ServerOperation;
use rookery_base::names::{DatabaseId, NodeId, NodeName};
use rookery_proto::{
    Reason,
    log::v1::{
        CancelDatabaseChange, ChangeDatabaseGroup, DatabaseRecord, GroupChange, GroupFence,
        MaintainDatabase, OrderDatabaseNodes, Refusal, Replication, SetDatabaseReplicas,
        cluster_outcome,
        group_change::{Kind, State},
        maintain_database::Decision,
    },
    refusal::{refusal, refusal_at, with},
};
use rookery_state::results::Stop;

use self::placement::{Placement as _, change_operation};
use crate::{ApplyContext, Outcome, Registry, check, command::Command, limits};

impl Command for ChangeDatabaseGroup {
    fn operation(&self) -> ServerOperation {
        change_operation(self.kind())
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name)?;
        NodeName::parse(&self.node).map(drop).map_err(|why| check::invalid("node", why))
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = DatabaseRecord::clone(&state.existing(&self.name)?.1);
        let node = named_node(state.registry, "node", &self.node)?;
        let change = new_change(state, &record, self.kind(), node)?;
        record.changes.push(change);
        let voters = record.target().voters.len();
        if voters > record.layout().voters.len().max(limits::DATABASE_VOTERS_MAX) {
            let message = format!(
                "a database can have at most {} voters; remove or demote one first",
                limits::DATABASE_VOTERS_MAX
            );
            return Err(refusal_at(Reason::LimitExceeded, "node", message).into());
        }
        store_group(state, record)
    }
}

impl Command for CancelDatabaseChange {
    /// All kinds of change require the same clearance.
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetDatabaseDistribution
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = group_record(state.registry, self.id)?;
        cancel(&mut record, self.change_id, "");
        store_group(state, record)
    }
}

impl Command for SetDatabaseReplicas {
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetDatabaseDistribution
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name)?;
        if !(1..=limits::DATABASE_VOTERS_MAX).contains(&(self.replicas as usize)) {
            let message = format!("must be between 1 and {}", limits::DATABASE_VOTERS_MAX);
            return Err(check::invalid("replicas", message));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = DatabaseRecord::clone(&state.existing(&self.name)?.1);
        let (nodes, before) = (state.registry.nodes().count(), record.policy());
        // An unchanged number is accepted, so that a small cluster can still change the timeout.
        if self.replicas as usize > nodes && self.replicas != before.replicas {
            let message = format!("cannot exceed the number of nodes in the cluster ({nodes})");
            return Err(check::invalid("replicas", message).into());
        }
        // The end of a manual change would overwrite the number.
        if record.change().is_some_and(|change| !change.automatic) {
            return Err(change_under_way(&record).into());
        }
        let replace_after_seconds =
            self.replace_after_seconds.unwrap_or(before.replace_after_seconds);
        if replace_after_seconds != before.replace_after_seconds {
            record.lost_ids.clear();
        }
        record.replication = Some(Replication { replicas: self.replicas, replace_after_seconds });
        store_group(state, record)
    }
}

impl Command for OrderDatabaseNodes {
    fn operation(&self) -> ServerOperation {
        ServerOperation::ReorderDatabaseNodes
    }

    fn check(&self) -> Result<(), Refusal> {
        check::database_name(&self.name)?;
        super::databases::check_node_names(&self.nodes)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = DatabaseRecord::clone(&state.existing(&self.name)?.1);
        record.preferred_ids.clear();
        for (position, name) in self.nodes.iter().enumerate() {
            let field = format!("nodes[{position}]");
            let node = named_node(state.registry, &field, name)?;
            if !record.node_ids.contains(&node) {
                let message = format!("node {name} does not hold the database; add it first");
                return Err(refusal_at(Reason::NotFound, field, message).into());
            }
            record.preferred_ids.push(node);
        }
        store_group(state, record)
    }
}

impl Command for MaintainDatabase {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.reason.len() > limits::GROUP_REASON_BYTES_MAX {
            return Err(check::invalid("reason", "is too long"));
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut record = group_record(state.registry, self.id)?;
        if record.revision != self.expected_revision {
            let message = "the database record has changed since the decision was made";
            return Err(refusal(Reason::Concurrency, message).into());
        }
        let now = state.entry.at.0;
        let decision = self.decision.ok_or_else(|| check::invalid("decision", "is required"))?;
        if decisions::is_made_by_observer(decision) {
            state.require_active_observer()?;
        }
        let description = decisions::describe(state.registry, &record, decision);
        match decision {
            Decision::AddNode(node) => {
                let change = new_change(state, &record, Kind::Add, node)?;
                record.changes.push(GroupChange { automatic: true, ..change });
            }
            Decision::RemoveNode(node) => {
                let change = new_change(state, &record, Kind::Remove, node)?;
                record.changes.push(GroupChange { automatic: true, ..change });
            }
            Decision::CancelChange(id) => cancel(&mut record, id, ""),
            Decision::DenyChange(id) => cancel(&mut record, id, &self.reason),
            Decision::KeepReplicas(id) => {
                if let Some(change) = record.changes.last_mut().filter(|it| it.id == id) {
                    change.keeps_replicas = true;
                }
            }
            Decision::LostNode(node) => {
                record.lost_ids.retain(|lost| *lost != node);
                record.lost_ids.push(node);
            }
            Decision::RecoveredNode(node) => record.lost_ids.retain(|lost| *lost != node),
            Decision::ChangeDone(_) | Decision::ChangeCancelled(_) if record.change().is_none() => {
                return Err(check::invalid("decision", "no change is in progress").into());
            }
            Decision::ChangeDone(fence) => {
                record.fence = Some(fence);
                adopt_target(&mut record);
                end(&mut record, State::Done, now);
            }
            Decision::ChangeCancelled(fence) => {
                record.fence = Some(fence);
                end(&mut record, State::Cancelled, now);
            }
        }
        state.record_decision(&format!("database {}", record.name), &description, &self.reason)?;
        store_group(state, record)
    }
}

impl ApplyContext<'_, '_> {
    /// Makes a node the only one of a database, in a recovery. The cluster adds replicas again when nodes join.
    pub(super) fn confine_database(
        &mut self,
        mut record: DatabaseRecord,
        node: u64,
        fence: GroupFence,
    ) -> Result<(), Stop> {
        if record.change().is_some() {
            end(&mut record, State::Failed, self.entry.at.0);
        }
        record.node_ids = vec![node];
        record.learner_ids.clear();
        record.lost_ids.clear();
        record.fence = Some(fence);
        store_group(self, record).map(drop)
    }

    /// Takes a node that is leaving the cluster out of all its databases.
    ///
    /// Refuses if it is one of the last two voters of a database, before or after a change in progress. The node is
    /// disconnected at once, and the other voter could never form a quorum.
    pub(super) fn leave_databases(&mut self, node: u64) -> Result<(), Stop> {
        let held = self.registry.databases().filter(|record| record.is_held_by(node));
        let held: Vec<DatabaseRecord> = held.map(|record| DatabaseRecord::clone(record)).collect();
        let dependent = held.iter().filter(|record| {
            let layouts = [record.layout(), record.target()];
            layouts.iter().any(|layout| layout.voters.contains(&node) && layout.voters.len() <= 2)
        });
        let names: Vec<String> =
            dependent.map(|it| self.registry.database_label(DatabaseId(it.id))).collect();
        if !names.is_empty() {
            return Err(node_in_use(&names).into());
        }
        for mut record in held {
            if record.change().is_some_and(|change| change.node_id == node) {
                end(&mut record, State::Failed, self.entry.at.0);
            }
            record.node_ids.retain(|other| *other != node);
            store_group(self, record)?;
        }
        Ok(())
    }
}

fn node_in_use(databases: &[String]) -> Refusal {
    let names = databases[..databases.len().min(limits::REFUSAL_NAMES_MAX)].join(", ");
    let message = format!(
        "{} databases have too few replicas to remain available without this node: {names}. Wait until they have \
         three replicas, or move them off this node. Restore or destroy deleted ones first",
        databases.len()
    );
    with(refusal_at(Reason::NodeInUse, "node_id", message), "databases", names)
}

/// Returns a new change, if it is possible now.
fn new_change(
    state: &ApplyContext<'_, '_>,
    record: &DatabaseRecord,
    kind: Kind,
    node_id: u64,
) -> Result<GroupChange, Refusal> {
    let node = state.registry.node(NodeId(node_id)).ok_or_else(|| {
        refusal_at(Reason::NotFound, "node", format!("node {node_id} does not exist"))
    })?;
    if record.change().is_some() {
        return Err(change_under_way(record));
    }
    let voters = record.layout().voters;
    let (holds, votes) = (record.node_ids.contains(&node_id), voters.contains(&node_id));
    let refuse = |reason: Reason, problem: &str| {
        Err(refusal_at(reason, "node", format!("node {} {problem}", node.name)))
    };
    match kind {
        Kind::Unspecified => Err(check::invalid("kind", "is required")),
        Kind::Add if holds => refuse(Reason::AlreadyExists, "already holds the database"),
        Kind::Remove | Kind::Promote | Kind::Demote if !holds => {
            refuse(Reason::NotFound, "does not hold the database")
        }
        Kind::Promote if votes => refuse(Reason::AlreadyExists, "is already a voter"),
        Kind::Demote if !votes => refuse(Reason::AlreadyExists, "is already a learner"),
        Kind::Remove if record.node_ids.len() == 1 => {
            refuse(Reason::LastReplica, "holds the only replica; add another node first")
        }
        Kind::Remove | Kind::Demote if votes && voters.len() == 1 => {
            refuse(Reason::LastVoter, "is the only voter; add or promote another node first")
        }
        Kind::Add | Kind::Remove | Kind::Promote | Kind::Demote => Ok(GroupChange {
            id: state.entry.index,
            kind: kind.into(),
            node_id,
            state: State::Running.into(),
            author: state.author(),
            started_unix_ms: state.entry.at.0,
            ..GroupChange::default()
        }),
    }
}

fn named_node(registry: &Registry, field: &str, name: &str) -> Result<u64, Refusal> {
    let id = registry.node_by_name(name).map(|node| node.id);
    id.ok_or_else(|| refusal_at(Reason::NotFound, field, format!("node {name} does not exist")))
}

fn group_record(registry: &Registry, id: u64) -> Result<DatabaseRecord, Refusal> {
    let record = registry.database_by_id(DatabaseId(id));
    let record = record.ok_or_else(|| refusal(Reason::NotFound, "the database was deleted"))?;
    Ok(DatabaseRecord::clone(record))
}

/// Stores a record without its former nodes and its oldest changes.
fn store_group(state: &mut ApplyContext<'_, '_>, mut record: DatabaseRecord) -> Outcome {
    for ids in [&mut record.learner_ids, &mut record.preferred_ids, &mut record.lost_ids] {
        ids.retain(|id| record.node_ids.contains(id));
    }
    let excess = record.changes.len().saturating_sub(limits::GROUP_CHANGES_KEPT);
    record.changes.drain(..excess);
    record.revision = state.entry.index;
    state.store_database(record.clone())?;
    Ok(cluster_outcome::Outcome::Database(record))
}

fn change_under_way(record: &DatabaseRecord) -> Refusal {
    let message = "the nodes of this database are already being changed; wait for that operation or cancel it";
    with(refusal(Reason::ChangeUnderWay, message), "database", &record.name)
}

/// Applies the current change to the lists of nodes. A manual change also adjusts the number of replicas, or the
/// cluster would undo it. The removal of an unreachable node does not.
fn adopt_target(record: &mut DatabaseRecord) {
    let target = record.target();
    record.node_ids = target.nodes.iter().copied().collect();
    record.learner_ids = target.nodes.difference(&target.voters).copied().collect();
    let policy = record.policy();
    let count = u32::try_from(target.nodes.len()).unwrap_or(u32::MAX);
    let change = record.change().filter(|change| !change.automatic && !change.keeps_replicas);
    let replicas = match change.map(GroupChange::kind) {
        Some(Kind::Add) => policy.replicas.max(count),
        Some(Kind::Remove) => policy.replicas.min(count),
        Some(Kind::Promote | Kind::Demote | Kind::Unspecified) | None => policy.replicas,
    };
    record.replication = Some(Replication { replicas, ..policy });
}

fn cancel(record: &mut DatabaseRecord, id: u64, denial: &str) {
    if let Some(change) = record.changes.last_mut()
        && change.id == id
        && change.state() == State::Running
    {
        change.set_state(State::Cancelling);
        denial.clone_into(&mut change.denial);
    }
}

fn end(record: &mut DatabaseRecord, state: State, now: i64) {
    if let Some(change) = record.changes.last_mut() {
        change.set_state(state);
        change.ended_unix_ms = now;
    }
}
