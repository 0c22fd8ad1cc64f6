//! Compares the query results of real nodes with a reference evaluator and with PostgreSQL.
//!
//! `generator` builds syntax trees from a seed. `text` prints them for the nodes, `sql` translates them for PostgreSQL,
//! and `reference` evaluates them directly. None of these shares code with the node. `run` sends each query to a
//! cluster in every mode.

mod case;
mod data;
mod generator;
mod json;
mod parse;
pub mod postgres;
mod reference;
mod run;
mod sql;
mod text;
mod tree;

pub use run::{Options, Report, run};
