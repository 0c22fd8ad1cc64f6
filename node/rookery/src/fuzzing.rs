//! The fuzz targets, which check properties that must hold for any input from a disk, a peer or a client.
//!
//! Each target takes a byte slice and panics if a property does not hold. `node/fuzz` builds a libFuzzer program from
//! each. Most bodies are in the `fuzzing` module of the crate that they test.
//!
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

mod config;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;

use rookery_base::fuzzing::{names, script_seeds};
use rookery_cluster::fuzzing::audit;
use rookery_database::fuzzing::indexes;
use rookery_raft::fuzzing::snapshots;

/// A fuzz target and its seed inputs.
pub struct Target {
    /// Name of the target and of its program in `node/fuzz`.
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
        run: rookery_cluster::fuzzing::commands,
        seeds: rookery_cluster::fuzzing::seeds,
        cases: USUAL,
    },
    Target {
        name: "database_commands",
        run: rookery_database::fuzzing::commands,
        seeds: rookery_database::fuzzing::command_seeds,
        cases: USUAL,
    },
    Target {
        name: "document",
        run: rookery_database::fuzzing::document,
        seeds: rookery_database::fuzzing::document_seeds,
        cases: 4 * USUAL,
    },
    Target {
        name: "import",
        run: rookery_exchange::fuzzing::file,
        seeds: rookery_exchange::fuzzing::seeds,
        cases: USUAL,
    },
    Target {
        name: "patch",
        run: rookery_json::fuzzing::apply,
        seeds: rookery_json::fuzzing::seeds,
        cases: 2 * USUAL,
    },
    Target {
        name: "query",
        run: rookery_query::fuzzing::text,
        seeds: rookery_query::fuzzing::seeds,
        cases: 2 * USUAL,
    },
    Target {
        name: "record_keys",
        run: rookery_database::fuzzing::record_keys,
        seeds: rookery_database::fuzzing::key_seeds,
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
        run: rookery_database::fuzzing::page_token,
        seeds: rookery_database::fuzzing::token_seeds,
        cases: 4 * USUAL,
    },
    Target {
        name: "sealed_record",
        run: rookery_crypto::fuzzing::record,
        seeds: rookery_crypto::fuzzing::record_seeds,
        cases: 4 * USUAL,
    },
    Target {
        name: "file_header",
        run: rookery_crypto::fuzzing::file_header,
        seeds: script_seeds,
        cases: USUAL,
    },
    Target {
        name: "keyring",
        run: rookery_crypto::fuzzing::keyring,
        seeds: script_seeds,
        cases: USUAL,
    },
    Target {
        name: "backup",
        run: rookery_crypto::fuzzing::backup,
        seeds: rookery_crypto::fuzzing::backup_seeds,
        cases: USUAL,
    },
    Target {
        name: "sealed_secret",
        run: rookery_crypto::fuzzing::secret,
        seeds: script_seeds,
        cases: USUAL,
    },
    Target {
        name: "upload",
        run: rookery_pki::fuzzing::upload,
        seeds: rookery_pki::fuzzing::seeds,
        cases: USUAL,
    },
    Target { name: "snapshot", run: snapshots::receive, seeds: snapshots::seeds, cases: USUAL },
    Target {
        name: "peer_messages",
        run: rookery_raft::fuzzing::messages,
        seeds: rookery_raft::fuzzing::seeds,
        cases: 2 * USUAL,
    },
    Target { name: "names", run: names::names, seeds: names::name_seeds, cases: 4 * USUAL },
    Target {
        name: "join_token",
        run: rookery_edge::fuzzing::join_token,
        seeds: rookery_edge::fuzzing::token_seeds,
        cases: 2 * USUAL,
    },
    Target {
        name: "second_factor",
        run: rookery_edge::fuzzing::second_factor,
        seeds: rookery_edge::fuzzing::factor_seeds,
        cases: 2 * USUAL,
    },
    Target {
        name: "json_message",
        run: rookery_edge::fuzzing::json_message,
        seeds: rookery_edge::fuzzing::message_seeds,
        cases: 4 * USUAL,
    },
    Target {
        name: "http_request",
        run: rookery_http::fuzzing::request,
        seeds: rookery_http::fuzzing::seeds,
        cases: 4 * USUAL,
    },
    Target { name: "config", run: config::config, seeds: config::config_seeds, cases: USUAL },
    Target { name: "audit_export", run: audit::export, seeds: audit::seeds, cases: USUAL / 2 },
];

/// Returns the target with this name.
#[must_use]
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
