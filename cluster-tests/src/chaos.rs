//! Chaos tests: they inject faults from a seeded schedule into a cluster in network namespaces, while clients send
//! requests, and check the promises in `docs/testing.md`.
//!
//! ```text
//!  workloads, canaries, probes ─────────────────────────────┐  (the tests' own address: never cut)
//!                                                           v
//!  namespace n1: rookery ── dials ──> fault proxy ──┐   client port
//!                peer port <── iptables <───────────┼── namespace n2: its proxy … (and the other way round)
//! ```
//!
//! | module | what it does |
//! | --- | --- |
//! | [`fault`] | the kinds of faults and their actions, as data |
//! | [`schedule`] | the order of faults, derived from the seed |
//! | [`arena`] | the cluster with its network, proxies and clocks; performs actions |
//! | [`effects`] | counts the changes that faults request, and how many succeeded |
//! | [`health`] | which nodes can reach each other, and thus when writes must succeed or be refused |
//! | [`clocks`] | wall clocks that jump (libfaketime), and boot clocks that run at different speeds |
//! | [`watch`] | clients that record when writes succeed, which nodes serve requests, and their state hashes |
//! | [`contract`] | checks the promises S5 and L1 to L3, based on these observations |
//! | [`work`] | the workloads and their checkers, for the promises S1 to S4 |
//! | [`backups`] | a workload that takes backups, restores them and checks the result |
//! | [`report`] | results by kind of fault, and whether coverage is sufficient |
//! | [`run`] | one run, from the first process to the report |
//! | [`isolation`], [`hostile`] | a bystander beside a hostile tenant, on slow links and with long round trips |
//! | [`failover`] | measures the time from killing a leader to the next acknowledged write |
//!
//! Each step of the schedule injects one fault or two overlapping ones, heals everything, and waits until all nodes are
//! ready. The current leader is looked up when a step starts. A seed therefore reproduces the faults and choices, but
//! not the timing.

pub mod arena;
pub mod backups;
pub mod clocks;
pub mod contract;
pub mod effects;
pub mod failover;
pub mod fault;
pub mod health;
pub mod hostile;
pub mod isolation;
pub mod report;
pub mod run;
pub mod schedule;
pub mod watch;
pub mod work;
