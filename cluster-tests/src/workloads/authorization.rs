//! Administrators who grant and revoke permissions while the holders keep sending requests (promise P3).
//!
//! Each certificate has one administrator, who makes one change after another. Each change is retried with the same
//! request ID until it is acknowledged. During a change, some of the holder's connections send requests. Every decision
//! is recorded. At the end, [`Decisions::judge`] checks whether the changes explain all decisions. Requests are sent in
//! several ways:
//!
//! | way | description |
//! | --- | --- |
//! | kept, read or stale read | an old connection that is idle between changes |
//! | new | a new connection for each request |
//! | HTTP/1.1 | a connection that stays open, without the gRPC library |
//! | stream | messages on an open stream |
//! | write | switches to a new ID after an unknown outcome, so that the final state shows which writes were applied |
//!
//! Two of the nodes hold the database, so the others forward requests. Besides ordinary certificates, there is one
//! whose database is repeatedly deleted and recreated (the old grant must not return), and a series of certificates
//! that expire.

mod administrator;
mod expiry;
mod requester;
mod rights;
#[cfg(test)]
mod tests;
mod verdict;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rookery_proto::{
    database::v1::{GetDatabaseRecordRequest, SetDatabaseReplicasRequest},
    security::v1::Clearance,
};
use rustls_pki_types::CertificateDer;
use tokio::task::JoinHandle;

pub use verdict::{Decisions, Gate, Report, UnexplainedDecision, Verdict};

use super::{Nodes, pace::Pace};
use crate::{authorization_history::Moment, identity::Identity, node::Node};
use administrator::Administrator;
use requester::{DecidedRequest, UnknownWrite, Way};
use rights::Rights;

/// ID of the document that certificate holders read.
const PLANTED: &str = "planted";

/// The client listener of a node, and the certificate that it must present.
#[derive(Debug, Clone)]
pub struct Door {
    /// Name of the node.
    pub name: String,
    /// Address of its client listener.
    pub address: SocketAddr,
    /// Certificate of the node.
    pub server: CertificateDer<'static>,
}

impl Door {
    /// Returns the client listener of a node.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let (name, server) = (node.name.clone(), node.certificate().clone());
        Self { name, address: node.addresses.client, server }
    }
}

/// The parameters of the authorization workload.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Database that the grants apply to. It is created on two nodes.
    pub database: String,
    /// Number of certificates, each with its own administrator.
    pub certificates: usize,
    /// Changes per second across all administrators. About half of them revoke a permission.
    pub changes_per_second: Option<f64>,
    /// Whether to delete and recreate a database repeatedly.
    pub databases: bool,
    /// Whether to include certificates that expire. Must be false if the run changes wall clocks.
    pub expiry: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            database: "vault".to_owned(),
            certificates: 12,
            changes_per_second: Some(8.0),
            databases: true,
            expiry: true,
        }
    }
}

/// The state that all administrators share.
pub(crate) struct SharedState {
    pub plan: Plan,
    pub admins: Arc<Nodes>,
    pub doors: Vec<Door>,
    pub began: Instant,
    pub pace: Pace,
    pub stop: AtomicBool,
    pub changes: AtomicU64,
}

impl SharedState {
    pub(crate) fn now(&self) -> Moment {
        self.began.elapsed()
    }

    pub(crate) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// A change to a certificate's permissions, with its timestamps.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RightsChange {
    pub rights: Rights,
    pub invoked: Moment,
    pub acknowledged: Option<Moment>,
}

/// All changes and requests for one certificate.
#[derive(Debug, Default)]
pub(crate) struct CertificateHistory {
    pub name: String,
    pub database: String,
    pub changes: Vec<RightsChange>,
    pub requests: Vec<DecidedRequest>,
    pub lost: Vec<UnknownWrite>,
}

/// Running administrators.
pub struct Administrators {
    shared: Arc<SharedState>,
    holders: Vec<usize>,
    workers: Vec<JoinHandle<Result<Vec<CertificateHistory>>>>,
}

impl Administrators {
    /// Creates the databases, registers the certificates, and starts the administrators. `admins` are Cluster Admin
    /// clients for the nodes in `doors`, in the same order. Times are relative to `began`, which must be the start time
    /// of the recorder that stores the modes (`Recorder::began`).
    ///
    /// # Errors
    /// The cluster refuses a request, or does not respond.
    pub async fn start(
        admins: &Arc<Nodes>,
        doors: Vec<Door>,
        began: Instant,
        plan: Plan,
        seed: u64,
    ) -> Result<Self> {
        let (_, admin) = admins.at(0);
        let replicas = u32::try_from(doors.len().clamp(1, 2))?;
        admin.create_database(&plan.database, replicas).await.context("creating the database")?;
        // Balancing must not move the replicas: the checks know their nodes, and a node with one of two cannot leave.
        let pin = SetDatabaseReplicasRequest {
            name: plan.database.clone(),
            replicas,
            replace_after_seconds: Some(0),
            ..Default::default()
        };
        admin.databases().set_database_replicas(pin).await.context("pinning the database")?;
        admin.put(&plan.database, PLANTED, "{}").await.context("planting a document")?;
        let request = GetDatabaseRecordRequest { name: plan.database.clone() };
        let record = admin.databases().get_database_record(request).await?.into_inner().record;
        let names = record.map(|record| record.nodes).unwrap_or_default();
        let holders = (0..doors.len()).filter(|at| names.contains(&doors[*at].name)).collect();
        let shared = Arc::new(SharedState {
            pace: Pace::new(plan.changes_per_second),
            admins: Arc::clone(admins),
            doors,
            began,
            stop: AtomicBool::new(false),
            changes: AtomicU64::new(0),
            plan,
        });
        let mut dice = StdRng::seed_from_u64(seed);
        let mut workers = Vec::new();
        for number in 0..shared.plan.certificates {
            let name = format!("{}-holder-{number}", shared.plan.database);
            let database = shared.plan.database.clone();
            let dice = StdRng::seed_from_u64(dice.random());
            workers.push(begin(&shared, &name, database, false, dice).await?);
        }
        if shared.plan.databases {
            let name = format!("{}-again", shared.plan.database);
            let dice = StdRng::seed_from_u64(dice.random());
            workers.push(begin(&shared, &name, name.clone(), true, dice).await?);
        }
        if shared.plan.expiry {
            let dice = StdRng::seed_from_u64(dice.random());
            workers.push(tokio::spawn(expiry::work(Arc::clone(&shared), dice)));
        }
        Ok(Self { shared, holders, workers })
    }

    /// Returns the number of acknowledged changes so far.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.shared.changes.load(Ordering::Relaxed)
    }

    /// Sets the number of changes per second.
    pub fn speed(&self, changes_per_second: Option<f64>) {
        self.shared.pace.set(changes_per_second);
    }

    /// Stops the administrators, and determines which writes without a response were applied. All faults must be healed
    /// first.
    ///
    /// # Errors
    /// A change was refused permanently, or the outcome of a write cannot be determined.
    pub async fn finish(self) -> Result<Decisions> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut histories = Vec::new();
        for worker in self.workers {
            histories.extend(worker.await??);
        }
        for one in &mut histories {
            requester::look_up(&self.shared, one).await?;
        }
        Ok(Decisions { histories, holders: self.holders, nodes: self.shared.doors.len() })
    }
}

/// Registers a certificate without grants and starts its administrator.
async fn begin(
    shared: &Arc<SharedState>,
    name: &str,
    database: String,
    makes_database: bool,
    dice: StdRng,
) -> Result<JoinHandle<Result<Vec<CertificateHistory>>>> {
    let identity = Identity::new(name)?;
    let (_, admin) = shared.admins.at(0);
    let registered = admin.register(&identity, Clearance::User, &[]).await;
    registered.with_context(|| format!("registering {name}"))?;
    let worker = Administrator::new(Arc::clone(shared), identity, database, makes_database, dice)?;
    Ok(tokio::spawn(worker.work()))
}

/// Returns all ways to send a request.
pub(crate) fn ways() -> [Way; 6] {
    [Way::Read, Way::StaleRead, Way::Write, Way::New, Way::Http1, Way::Stream]
}

/// How long requests are sent before a change.
pub(crate) const BEFORE: Duration = Duration::from_millis(60);
/// How long requests continue after the change is acknowledged.
pub(crate) const AFTER: Duration = Duration::from_millis(110);
