//! Rookery: a document database cluster built for strict security.

pub mod audit;
pub mod authz;
mod background;
pub mod certificates;
pub mod cli;
pub mod clock;
pub mod cluster;
mod cluster_secret;
pub mod config;
pub mod consensus;
pub mod cpu;
pub mod crypto;
pub mod database;
pub mod edge;
pub mod exchange;
pub mod fault;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod jobs;
pub mod limits;
pub mod names;
pub mod os;
pub mod own_certificate;
pub mod query;
pub mod results;
pub mod second_factor;
pub mod server;
mod services;
pub mod storage;
pub mod studio;
pub mod telemetry;
pub mod text;
pub mod tls;
pub mod upload;
