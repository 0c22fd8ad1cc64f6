//! A member's background jobs.

use rookery_base::jobs::{Job, ShutdownPolicy};

use super::Consensus;

macro_rules! jobs {
    ($($name:literal $when:literal $($path:ident).+;)*) => {
        &[$(Job {
            name: $name,
            when: $when,
            at_end: ShutdownPolicy::Drop,
            run: |consensus, _| Box::pin(async move { consensus.$($path).+().await }),
        },)*]
    };
}

/// The jobs that keep a member able to authorize calls and to notice its peers. They run on the control thread.
pub const CONTROL_JOBS: &[Job<Consensus>] = jobs! {
    "registry freshness" "three times per lease, or on demand" freshness.keep_fresh;
    "slow cluster leader" "every 250 ms" handover.watch_answers;
    "presence for followers of idle databases" "every heartbeat" groups.show_presence;
};

/// A member's other background jobs. All jobs start when the node becomes a member.
pub const JOBS: &[Job<Consensus>] = jobs! {
    "registry duties" "on registry change, or every 500 ms" follow;
    "leader duties" "on registry change, or every 500 ms" lead;
    "database replicas" "every 500 ms, on the cluster leader" rebalancer.maintain_replicas;
    "database group changes" "on registry change, or every 500 ms" rebalancer.change_groups;
    "preferred leaders" "every 500 ms" rebalancer.yield_to_preferred_leaders;
    "balance" "at least every 30 seconds, on the cluster leader" rebalancer.balance;
    "stalled disk" "every 375 ms" handover.watch_disk;
    "stale registry on a leader" "every 250 ms" handover.watch_freshness;
    "flapping links of a leader" "every 100 ms" handover.watch_links;
    "lost leaders" "every 50 ms" groups.replace_lost_leaders;
    "lost majority" "every second" freshness.report_lost_majority;
    "idle databases" "every second" groups.rest_idle_databases;
    "state scrub" "every 6 hours" groups.scrub;
    "age of the data folder" "every second" peers.advance_folder_age;
    "ages of other data folders" "when an age increases" peers.remember_ages;
    "introductions of unknown members" "when an unknown node was refused" peers.learn_members;
    "denials for the audit log" "every second" audit.write_denials;
};
