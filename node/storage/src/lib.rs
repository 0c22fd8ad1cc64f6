//! The encrypted store on RocksDB, and the other files of a data folder. No other crate uses RocksDB.
//!
//! [`Rocks`] implements the traits of [`rookery_state::storage`]. [`Sentinel`] detects logs that were cut or rolled back,
//! [`Room`] watches the free disk space, and [`Rotation`] replaces data keys.
//!
//! **Invariant:** the first write or fsync that fails ends the process. Nothing is acknowledged after it.

#![allow(clippy::type_complexity)] // The scan closure type is clearer spelled out than aliased.

mod counts;
mod env;
mod errors;
mod failure_latch;
pub mod limits;
mod rocks;
mod room;
mod rotation;
mod sentinel;

pub use counts::{operation_counts, sync_seconds};
pub use rocks::{FilesByKey, OldKeyUsage, Rocks, Step, UnusedKeys, Walk, open_read_only, verify};
pub use room::{Level, Probe, RESERVE_FILE, Room, free_bytes};
pub use rotation::{Phase, Progress, Rotation, Subject};
pub use sentinel::Sentinel;
