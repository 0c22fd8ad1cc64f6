//! The node's background jobs, other than the consensus jobs. To add a job, write a function and add it to the table
//! below.

mod cluster_secret;
mod connections;
mod deleted_databases;
mod expiry_notices;
mod last_used;
mod memory;
mod metrics;
mod node_record;
mod server_certificate;
mod telemetry;
mod well_known_admins;

use std::{sync::Arc, time::Duration};

use rookery_base::{
    config::Advertise,
    jobs::{Job, ShutdownPolicy},
    names::Thumbprint,
};
use rookery_consensus::Consensus;
use rookery_edge::Edge;

use crate::{Services, task};

/// The data that the jobs share.
pub struct Background {
    /// The services.
    pub services: Arc<Services>,
    /// The Raft groups.
    pub consensus: Arc<Consensus>,
    /// The node's open connections and metrics, and access to the node itself.
    pub edge: Arc<Edge>,
    /// The addresses in the configuration.
    pub advertise: Advertise,
    /// Interval for recording when certificates were last used.
    pub last_used_interval: Duration,
    /// The well-known admins in the configuration.
    pub well_known_admins: Vec<Thumbprint>,
}

macro_rules! jobs {
    ($($name:literal $when:literal $end:ident $run:path;)*) => {
        /// All jobs. They start with the node.
        pub const JOBS: &[Job<Background>] = &[$(Job {
            name: $name,
            when: $when,
            at_end: ShutdownPolicy::$end,
            run: |node, stop| Box::pin($run(node, stop)),
        },)*];
    };
}

jobs! {
    "revoked connections" "after a change of the registry" Drop connections::close_revoked;
    "expired connections" "every 250 ms" Drop connections::close_expired;
    "ended sessions" "every 500 ms" Drop connections::end_sessions;
    "connection slots for members" "every 30 seconds" Drop connections::prefer_members;
    "cluster secret" "every second" Drop cluster_secret::keep;
    "record of this node" "after a change of the registry" Drop node_record::keep_current;
    "well-known admins" "once" Drop well_known_admins::declare;
    "expiry notices" "every minute, on the cluster leader" Drop expiry_notices::tell_regularly;
    "CA expiry notices" "every hour" Drop expiry_notices::warn_of_cas;
    "server certificate source" "after a change of its files, on SIGHUP, and every minute" Drop server_certificate::watch;
    "server certificate update" "after a change of the registry or the source, and every second" Drop server_certificate::update;
    "ACME certificate" "every 500 ms" Drop crate::acme::job::renew_regularly;
    "deleted databases" "every second, on the cluster leader" Drop deleted_databases::destroy_regularly;
    "task scheduler" "every 250 ms, on the cluster leader" Drop task::scheduler::assign_regularly;
    "task runner" "every 250 ms, and at shutdown" Finish task::runner::run_regularly;
    "last use of certificates" "every minute, and at shutdown" Finish last_used::record_regularly;
    "unused memory" "every second, if the node is idle" Drop memory::trim_when_idle;
    "metrics sampling" "every 10 seconds" Drop metrics::sample_regularly;
    "SNMP subagent" "on requests of snmpd and every second, if configured" Drop crate::snmp::agent::keep_connected;
    "OTLP export" "every 10 seconds, if configured" Drop telemetry::export_regularly;
}
