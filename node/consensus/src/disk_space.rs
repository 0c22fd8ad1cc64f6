//! Full disk handling: tracks nodes that are low on space, restricts their writes, and moves leadership off them.
//!
//! A storage error stops a group permanently. Therefore a write that may not fit on the disk must not reach openraft:
//! 1. Each node reports its free space to the leader of the cluster group with every freshness request. The response
//!    lists all nodes with full disks, so every node learns about them within one lease.
//! 2. A leader refuses a write with `DISK_FULL` if too few voters have space. If only its own disk is full, the call
//!    waits for step 4. Revocations and writes that free space are accepted as long as a majority still has reserved
//!    disk space ([`Room`](rookery_storage::Room)).
//! 3. A follower with a full disk accepts cluster group entries until its reserve is used up. It refuses database
//!    commands as long as a majority of the database's voters has space. Its replica then lags behind, other nodes
//!    serve the reads, and the replica catches up when the disk has space again. The follower still responds to vote
//!    requests and heartbeats.
//! 4. A leader with a full disk transfers its leadership to a voter with space.
//! 5. A replica that has no room for the changes of committed entries waits for it (`rookery_raft::state_machine`). Its node
//!    counts as full meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rookery_authz::Author;
use rookery_base::names::{GroupId, NodeId};
use rookery_database::Freeing;
use rookery_proto::{
    Reason,
    log::v1::{ClusterCommand, Proposal, proposal},
};
use rookery_storage::Level;

use super::{Error, Group, Groups, LocalNode};
use crate::limits;

/// The nodes with full disks.
#[derive(Debug, Default)]
pub(super) struct FullDisks {
    /// Nodes that have reported low disk space to this node, each with its level and report time (on this node's boot
    /// clock).
    reported: Mutex<BTreeMap<NodeId, (Level, Duration)>>,
    /// The nodes with full disks, according to the cluster leader's last response.
    heard: Mutex<BTreeSet<NodeId>>,
    /// When this node last transferred leadership of each group because its disk was full.
    handed_over: Mutex<BTreeMap<GroupId, Duration>>,
}

impl FullDisks {
    /// Records the free space level reported by a node. Called on the leader.
    pub(super) fn report(&self, node: NodeId, level: Level, now: Duration) {
        let mut reported = self.reported.lock();
        match level {
            Level::Enough => reported.remove(&node),
            Level::Low | Level::None => reported.insert(node, (level, now)),
        };
    }

    /// Returns the nodes that recently reported a free space level of `most` or lower. Nodes without a recent report
    /// are not included.
    fn reported(&self, most: Level, now: Duration) -> BTreeSet<NodeId> {
        let reported = self.reported.lock();
        let counts = |(level, at): &(Level, Duration)| {
            *level <= most && now.saturating_sub(*at) < limits::FULL_DISK_REMEMBERED
        };
        reported.iter().filter(|(_, report)| counts(report)).map(|(node, _)| *node).collect()
    }

    /// Stores the leader's list of nodes with full disks. Called on followers.
    pub(super) fn hear(&self, full: impl Iterator<Item = NodeId>) {
        *self.heard.lock() = full.take(limits::NODES_MAX).collect();
    }
}

/// The disk space of all nodes, as far as this node knows it.
pub(crate) struct DiskSpace {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) full_disks: FullDisks,
}

impl DiskSpace {
    pub(crate) fn new(groups: &Arc<Groups>) -> Arc<Self> {
        Arc::new(Self {
            local: groups.local.clone(),
            groups: groups.clone(),
            full_disks: Default::default(),
        })
    }

    /// Returns the nodes with full disks, including this one, as far as this node knows.
    pub(crate) fn full_nodes(&self) -> BTreeSet<NodeId> {
        let leads = self.groups.find(GroupId::CLUSTER).is_some_and(|group| group.is_leader());
        let mut full = if leads {
            let reported = self.full_disks.reported(Level::Low, self.local.clock.boot());
            // Keep a copy to use if this node loses leadership, until the next leader sends its own list.
            self.full_disks.heard.lock().clone_from(&reported);
            reported
        } else {
            self.full_disks.heard.lock().clone()
        };
        full.remove(&self.local.node_id());
        if self.local.is_full() {
            full.insert(self.local.node_id());
        }
        full
    }

    /// Refuses a proposal that might not fit on disk (step 2 in the module documentation).
    ///
    /// # Errors
    /// A `DISK_FULL` refusal if too few voters have space; [`Error::NotLeader`] if this node's disk is full but a
    /// majority has space. In both cases the command was neither written nor sent.
    pub(crate) fn check_room(
        &self,
        group: &Group,
        author: Author,
        proposal: &Proposal,
    ) -> Result<(), Error> {
        let level = self.local.room.level();
        let needed = match &proposal.command {
            Some(proposal::Command::Cluster(command)) => self.may_use_reserve(author, command),
            Some(proposal::Command::Database(command)) if !self.full_nodes().is_empty() => {
                match group
                    .state
                    .read(|read, space| rookery_database::freeing(read, space, command))?
                {
                    Freeing::No => false,
                    Freeing::Deletion => !self.local.room.is_half_of_reserve_used(),
                    Freeing::Maintenance => true,
                }
            }
            Some(proposal::Command::Database(_)) | None => false,
        };
        if level == Level::None {
            return Err(disk_full(&format!(
                "the disk of node {} is full, including the space reserved for revocations, so no changes can be saved",
                self.local.node_id()
            )));
        }
        let voters: BTreeSet<NodeId> = group.raft.voter_ids().map(NodeId).collect();
        if needed {
            return check_reserves(
                &voters,
                &self.full_disks.reported(Level::None, self.local.clock.boot()),
            );
        }
        let full: Vec<NodeId> = self.full_nodes().intersection(&voters).copied().collect();
        let majority_has_room = majority_has_room(voters.len(), full.len());
        if level == Level::Low && majority_has_room {
            // This node is about to transfer leadership because its disk is full. The caller retries until the new
            // leader takes over.
            return Err(Error::NotLeader);
        }
        if level == Level::Low {
            return Err(disk_full(&format!(
                "the disk of node {}, which leads this group, is full: {} MiB are free and {} are needed",
                self.local.node_id(),
                self.local.room.free_bytes() >> 20,
                self.local.room.needed_bytes() >> 20,
            )));
        }
        if majority_has_room {
            return Ok(());
        }
        Err(disk_full(&format!(
            "the disks of nodes {} are full, and the remaining nodes do not form a quorum",
            names_of(&full)
        )))
    }

    /// Returns whether a command may use the reserved space on a full disk. Only revocations may, and once that
    /// space runs low, only those of administrators.
    fn may_use_reserve(&self, author: Author, command: &ClusterCommand) -> bool {
        let registry = self.local.registry();
        let author = author.thumbprint();
        let is_last_part = self.local.room.is_half_of_reserve_used();
        rookery_cluster::revokes(&registry, author.as_ref(), command)
            && (!is_last_part
                || rookery_cluster::is_administrative(&registry, author.as_ref(), command))
    }

    /// Returns whether this node has enough disk space to accept entries from a group's leader. `commands` is true if
    /// any of the entries is a command.
    pub(crate) fn takes_entries(&self, group: GroupId, commands: bool) -> bool {
        // Always accept membership changes and a new leader's first entry. They take only a few bytes, and even reads
        // would fail without them.
        if !commands {
            return true;
        }
        match self.local.room.level() {
            Level::Enough => true,
            Level::Low if group == GroupId::CLUSTER => true,
            Level::Low => {
                !self.local.room.is_last_quarter_reached() && !self.majority_has_space(group)
            }
            Level::None => false,
        }
    }

    /// Returns whether a majority of a group's voters has space. If not, voters with full disks must accept the
    /// leader's remaining entries. Otherwise nothing could be committed, and even reads would fail. The leader then
    /// accepts only commands that free space.
    fn majority_has_space(&self, group: GroupId) -> bool {
        let Some(group) = self.groups.find(group) else { return true };
        let voters: BTreeSet<NodeId> = group.raft.voter_ids().map(NodeId).collect();
        let full = self.full_nodes().intersection(&voters).count();
        majority_has_room(voters.len(), full)
    }

    /// If this node's disk is full, transfers leadership of all its groups to other nodes.
    pub(crate) async fn hand_over_if_disk_full(&self) {
        if !self.local.is_full() {
            return;
        }
        for group in self.groups.all() {
            if !group.is_leader() || !self.may_hand_over(group.id) {
                continue;
            }
            let Some(to) = self.voter_with_room(&group) else { continue };
            tracing::info!(group = %group.id, %to, "this node's disk is full; transferring leadership");
            if let Err(error) = self.groups.start_transfer(&group, to).await {
                tracing::info!(group = %group.id, %error, "leadership transfer failed");
            }
        }
    }

    fn may_hand_over(&self, group: GroupId) -> bool {
        let now = self.local.clock.boot();
        let mut handed_over = self.full_disks.handed_over.lock();
        let waits = handed_over
            .get(&group)
            .is_some_and(|last| now.saturating_sub(*last) < limits::FULL_DISK_REMEMBERED);
        if !waits {
            handed_over.insert(group, now);
        }
        !waits
    }

    /// Returns the voter with the longest log among those with free space.
    fn voter_with_room(&self, group: &Group) -> Option<NodeId> {
        let full = self.full_nodes();
        let metrics = group.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let replication = metrics.replication.as_ref()?;
        replication
            .iter()
            .filter(|(id, _)| voters.contains(id) && !full.contains(&NodeId(**id)))
            .filter_map(|(id, matched)| Some((matched.as_ref()?.index, NodeId(*id))))
            .max()
            .map(|(_, id)| id)
    }
}

/// Refuses a revocation unless a majority of the voters still have reserved disk space.
fn check_reserves(voters: &BTreeSet<NodeId>, exhausted: &BTreeSet<NodeId>) -> Result<(), Error> {
    let exhausted: Vec<NodeId> = exhausted.intersection(voters).copied().collect();
    if majority_has_room(voters.len(), exhausted.len()) {
        return Ok(());
    }
    Err(disk_full(&format!(
        "the disks of nodes {} are full, including the space reserved for revocations. The remaining nodes do not \
         form a quorum, so no changes can be saved",
        names_of(&exhausted)
    )))
}

/// A new group has no voters until openraft publishes its first membership.
fn majority_has_room(voters: usize, full: usize) -> bool {
    full == 0 || voters - full > voters / 2
}

fn names_of(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

fn disk_full(what: &str) -> Error {
    let then = "Free up disk space or enlarge the file system; writes resume automatically. Reads are not affected.";
    Error::refused(Reason::DiskFull, format!("{what}. {then}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_valid_until_withdrawn_or_expired() {
        let disks = FullDisks::default();
        let at = Duration::from_secs;
        let reported = |most, now| disks.reported(most, now).into_iter().map(|id| id.0);
        disks.report(NodeId(1), Level::Low, at(10));
        disks.report(NodeId(2), Level::Low, at(10));
        disks.report(NodeId(2), Level::Enough, at(11));
        disks.report(NodeId(3), Level::None, at(11));
        assert!(reported(Level::Low, at(12)).eq([1, 3]));
        assert!(reported(Level::None, at(12)).eq([3]), "revocations can use the reserve");
        assert!(reported(Level::Low, at(10) + limits::FULL_DISK_REMEMBERED).eq([3]));
    }

    #[test]
    fn new_group_without_voters_is_not_taken_for_full() {
        assert!(check_reserves(&BTreeSet::new(), &BTreeSet::from([NodeId(1)])).is_ok());
    }

    #[test]
    fn revocations_are_refused_at_once_if_a_majority_has_no_reserve_left() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
        let voters = nodes(&[1, 2, 3]);
        for (exhausted, refused) in [
            (nodes(&[]), None),
            (nodes(&[2]), None),
            (nodes(&[2, 4, 5]), None),
            (nodes(&[1, 3]), Some("nodes 1, 3 are full")),
        ] {
            let checked = check_reserves(&voters, &exhausted).err().map(|error| error.to_string());
            assert_eq!(checked.is_some(), refused.is_some(), "{exhausted:?}: {checked:?}");
            assert!(checked.unwrap_or_default().contains(refused.unwrap_or_default()));
        }
    }
}
