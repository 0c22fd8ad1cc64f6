//! What every other crate may use: names, the clock, the configuration, logging, threads and shared limits.
//!
//! This crate knows nothing about storage, consensus or the network. An edit here rebuilds the whole node, so code with
//! only one user belongs in the crate of that user.
pub mod clock;
pub mod config;
pub mod cpu;
pub mod destination;
pub mod duration;
pub mod fault;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod jobs;
pub mod jsonl;
pub mod limits;
#[cfg(any(test, feature = "testing"))]
pub mod markdown;
pub mod names;
pub mod os;
pub mod ring;
pub mod telemetry;
pub mod text;
pub mod upload;
