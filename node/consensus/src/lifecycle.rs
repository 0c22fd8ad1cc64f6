//! Starts and stops the Raft groups of a node.

use std::{sync::Arc, time::Duration};

use rookery_base::jobs::{Jobs, ShutdownPolicy};
use rookery_cluster::Cluster;
use rookery_raft::{
    folder_age::{self, Ages},
    identity::Identity,
};

use crate::{
    Consensus, Error, Parts, State,
    groups::Groups,
    jobs::{CONTROL_JOBS, JOBS},
    membership::stopped,
};

/// How long a graceful shutdown waits for other nodes to take over the groups.
const HAND_OVER: Duration = Duration::from_secs(3);

impl Consensus {
    /// Opens the data folder and starts the groups of a member. A node without a cluster stays passive.
    ///
    /// # Errors
    /// The data folder cannot be trusted: its logs are shorter than what was synced, or a record is damaged.
    pub async fn start(parts: Parts) -> Result<Arc<Self>, Error> {
        let identity = Identity::load_or_make(parts.store.as_ref())?;
        check_folder(&identity, parts.expected.as_ref())?;
        parts.sentinel.identify(identity.node_id, identity.incarnation)?;
        let ages = Arc::new(begin_session(&parts)?);
        // Empty until the cluster group is opened and its state is loaded.
        let cluster = Arc::new(Cluster::unformed());
        let start_committer = || {
            let on_fatal = parts.on_fatal.clone();
            let fatal = move |why: String| on_fatal(why);
            super::Committer::start(parts.store.clone(), parts.sentinel.clone(), fatal)
                .map_err(stopped)
        };
        let (committer, cluster_committer) = (start_committer()?, start_committer()?);
        let member = identity.is_member();
        let noted = parts.expected.and_then(|expected| expected.audit_checkpoint);
        let noted =
            noted.map(|checkpoint| super::audit::SavedCheckpoint { checkpoint, checked: false });
        let state = match member {
            true => State::Joining,
            false => State::Passive(passive_reason(parts.formation.is_some())),
        };
        let consensus = Arc::new_cyclic(|this| Self {
            config: parts.config,
            formation: parts.formation,
            configured_cas: parts.configured_cas,
            store: parts.store,
            room: parts.room,
            full_disks: super::disk_space::FullDisks::default(),
            replica_calls: Default::default(),
            disk_claims: super::proposals::disk_claims::DiskClaims::default(),
            backlogs: Default::default(),
            node_removal: Default::default(),
            late_answers: super::handover::late_leaders::LateAnswers::default(),
            last_appends: super::groups::lost_leaders::LastAppends::default(),
            presence: super::groups::idle::Presence::default(),
            ages,
            tls: parts.tls,
            clock: parts.clock,
            identity: arc_swap::ArcSwap::from_pointee(identity),
            state: tokio::sync::watch::Sender::new(state),
            cluster,
            groups: Groups::default(),
            queries: super::queries::Queries::default(),
            committer,
            cluster_committer,
            channels: std::sync::OnceLock::new(),
            local: std::sync::OnceLock::new(),
            freshness: super::Freshness::default(),
            promises: super::Promises::default(),
            sentinel: parts.sentinel,
            on_fatal: parts.on_fatal.clone(),
            registry_changes: tokio::sync::watch::Sender::new(0),
            audit_changes: tokio::sync::watch::Sender::new(0),
            denials: super::audit::denials::Denials::default(),
            ineffective: super::proposals::ineffective::IneffectiveCommands::default(),
            noted_checkpoint: parking_lot::Mutex::new(noted),
            introductions: super::peers::introductions::Introductions::default(),
            moves: parking_lot::Mutex::default(),
            taking_in: parking_lot::Mutex::default(),
            becoming: tokio::sync::Mutex::new(()),
            last_stamp: std::sync::atomic::AtomicI64::new(0),
            cluster_time: super::freshness::cluster_time::ClusterTime::default(),
            jobs: Jobs::new(parts.on_fatal),
            this: this.clone(),
        });
        if member {
            consensus.begin().await?;
        } else if consensus.formation.is_some() {
            let this = consensus.clone();
            let forming = async move { this.form().await };
            consensus.jobs.spawn("cluster formation", ShutdownPolicy::Drop, forming);
        }
        Ok(consensus)
    }

    /// Starts the cluster group and the background jobs that run on every member.
    pub(crate) async fn begin(&self) -> Result<(), Error> {
        self.open_channels();
        self.start_cluster_group().await?;
        self.check_name()?;
        self.refresh_channels();
        self.initialize_if_first().await?;
        if let Some(this) = self.arc() {
            self.jobs.start(JOBS, &this);
            let control = rookery_base::cpu::control();
            let _entered = control.enter();
            self.jobs.start(CONTROL_JOBS, &this);
        }
        Ok(())
    }

    /// Refuses a data folder that belongs to a different node. Otherwise two nodes whose folders and master keys were
    /// swapped would run under each other's node ID, with the wrong certificate and address.
    pub(crate) fn check_name(&self) -> Result<(), Error> {
        let (id, configured) = (self.node_id(), &self.config.node.name);
        match self.registry().node(id) {
            Some(record) if record.name != *configured => Err(rookery_state::storage::Error::Folder(format!(
                "the data folder {} belongs to node {} (ID {id}), but this node is configured as {configured}; check \
                 node.name and node.data",
                self.config.node.data.display(),
                record.name
            ))
            .into()),
            // A node that has just joined does not have the registry yet.
            Some(_) | None => Ok(()),
        }
    }

    /// Transfers leadership of all groups away from this node, then stops the groups.
    pub async fn shutdown(&self) {
        self.write_last_denials().await;
        let groups = self.groups.all();
        let handed = groups.iter().map(|group| self.hand_over(group));
        drop(tokio::time::timeout(HAND_OVER, futures::future::join_all(handed)).await);
        self.jobs.end(Duration::from_secs(1)).await;
        for group in groups {
            rookery_raft::handle::shut_down(group.id, group.raft.clone()).await;
        }
    }
}

/// Records this startup in the data folder, for rollback detection (see `folder_age`). Fails if a peer has already
/// proved that the folder is an older copy.
fn begin_session(parts: &Parts) -> Result<Ages, Error> {
    let expected = parts.expected.as_ref();
    if let Some(why) = expected.map(|expected| &expected.refused).filter(|why| !why.is_empty()) {
        return Err(rookery_state::storage::Error::Folder(why.clone()).into());
    }
    let before = expected.and_then(|expected| expected.age.clone()).unwrap_or_default();
    let age = folder_age::next_session(before, rand::random());
    parts.sentinel.begin_session(age.clone())?;
    let (sentinel, on_fatal) = (parts.sentinel.clone(), parts.on_fatal.clone());
    let ages = Ages::load(parts.store.as_ref(), age, move |why| {
        // The process exits even if the sentinel cannot store the reason.
        if let Err(error) = sentinel.refuse(&why) {
            tracing::error!(%error, "failed to save the reason for rejecting this data folder");
        }
        on_fatal(why);
    })?;
    Ok(ages)
}

/// Checks that the store and the sentinel belong to the same node and data folder. This detects a store that was
/// swapped or rolled back.
fn check_folder(
    identity: &Identity,
    expected: Option<&rookery_proto::log::v1::Sentinel>,
) -> Result<(), Error> {
    let Some(expected) = expected else { return Ok(()) };
    let other_folder =
        !expected.incarnation.is_empty() && expected.incarnation != identity.incarnation.as_bytes();
    let other_node = expected.node_id != 0 && expected.node_id != identity.node_id.0;
    if !other_folder && !other_node {
        return Ok(());
    }
    Err(rookery_state::storage::Error::Folder(format!(
        "the store in the data folder belongs to node {}, but the log integrity files belong to node {}. Files from \
         different folders or points in time were mixed. Restore the whole folder, or remove the node from the \
         cluster and rejoin with an empty data folder",
        identity.node_id, expected.node_id
    ))
    .into())
}

fn passive_reason(forming: bool) -> String {
    let why = match forming {
        true => "waiting for the other nodes in the formation file",
        false => {
            "this node does not belong to a cluster: run `rookery bootstrap` on this machine to create one, or \
             `rookery join` to join one"
        }
    };
    why.to_owned()
}
