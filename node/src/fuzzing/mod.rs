//! The fuzz targets, which check properties that must hold for any input from a disk, a peer or a client.
//!
//! Each target takes a byte slice and panics if a property does not hold. `fuzz/` builds a libFuzzer program from each.
//! The tests here run all of them on arbitrary bytes and on mutated valid input (`FUZZ_SEED` repeats a run,
//! `FUZZ_CASES` runs more cases). The targets check more than the absence of panics:
//!
//! | subject | property |
//! | --- | --- |
//! | refused input | changes nothing, and the error has a bounded length |
//! | accepted input | encodes to the same bytes again, or decodes to the same value |
//! | log entries | replicas agree in state and replies, even with different batching or restarts in between |
//! | sealed bytes | open unchanged or not at all |
//! | memory and time | are bounded by the size of the input |
//!
//! Compiled only for tests and with the `fuzzing` feature. The node itself does not use it.

#![allow(clippy::unwrap_used, clippy::panic)] // A violated property must abort the run.

mod audit;
mod certificates;
mod cluster;
mod config;
mod database;
#[cfg(test)]
mod golden;
pub(crate) mod import;
mod indexes;
mod input;
mod names;
mod patch;
mod peers;
mod query;
mod sealed;
mod snapshots;
mod store;
#[cfg(test)]
mod tests;
mod tokens;

use self::input::script_seeds;

/// A fuzz target and its seed inputs.
pub struct Target {
    /// Name of the target and of its program in `fuzz/`.
    pub name: &'static str,
    /// Runs the target on one input. Returns whether the input passed initial validation, so that tests can detect runs
    /// in which every input was rejected.
    ///
    /// # Panics
    /// If a property does not hold.
    pub run: fn(&[u8]) -> bool,
    /// Returns small valid inputs for the initial corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Number of cases of each kind in a test; fewer for slow targets.
    pub cases: u32,
}

const USUAL: u32 = 512;

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "cluster_commands",
        run: cluster::commands,
        seeds: cluster::seeds,
        cases: USUAL,
    },
    Target {
        name: "database_commands",
        run: database::commands,
        seeds: database::command_seeds,
        cases: USUAL,
    },
    Target {
        name: "document",
        run: database::document,
        seeds: database::document_seeds,
        cases: 4 * USUAL,
    },
    Target { name: "import", run: import::file, seeds: import::seeds, cases: USUAL },
    Target { name: "patch", run: patch::apply, seeds: patch::seeds, cases: 2 * USUAL },
    Target { name: "query", run: query::text, seeds: query::seeds, cases: 2 * USUAL },
    Target {
        name: "record_keys",
        run: database::record_keys,
        seeds: database::key_seeds,
        cases: 4 * USUAL,
    },
    Target {
        name: "index_definition",
        run: indexes::definition,
        seeds: indexes::definition_seeds,
        cases: USUAL,
    },
    Target { name: "index_keys", run: indexes::key_order, seeds: indexes::key_seeds, cases: USUAL },
    Target {
        name: "page_token",
        run: database::page_token,
        seeds: database::token_seeds,
        cases: 4 * USUAL,
    },
    Target {
        name: "sealed_record",
        run: sealed::record,
        seeds: sealed::record_seeds,
        cases: 4 * USUAL,
    },
    Target { name: "file_header", run: sealed::file_header, seeds: script_seeds, cases: USUAL },
    Target { name: "keyring", run: sealed::keyring, seeds: script_seeds, cases: USUAL },
    Target { name: "backup", run: sealed::backup, seeds: sealed::backup_seeds, cases: USUAL },
    Target { name: "sealed_secret", run: sealed::secret, seeds: script_seeds, cases: USUAL },
    Target { name: "upload", run: certificates::upload, seeds: certificates::seeds, cases: USUAL },
    Target { name: "snapshot", run: snapshots::receive, seeds: snapshots::seeds, cases: USUAL },
    Target { name: "peer_messages", run: peers::messages, seeds: peers::seeds, cases: 2 * USUAL },
    Target { name: "names", run: names::names, seeds: names::name_seeds, cases: 4 * USUAL },
    Target {
        name: "join_token",
        run: tokens::join_token,
        seeds: tokens::token_seeds,
        cases: 2 * USUAL,
    },
    Target {
        name: "second_factor",
        run: tokens::second_factor,
        seeds: tokens::factor_seeds,
        cases: 2 * USUAL,
    },
    Target { name: "config", run: config::config, seeds: config::config_seeds, cases: USUAL },
    Target { name: "audit_export", run: audit::export, seeds: audit::seeds, cases: USUAL / 2 },
];

/// Returns the target with this name.
#[must_use]
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
