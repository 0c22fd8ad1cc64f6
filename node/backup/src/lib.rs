//! Chains of backups: their files, their place in a folder or bucket, their retention and their schedules (ADR 47).
//!
//! ```text
//! <cluster ID>/<database ID>/<start time>-<owner>/0-3.rkb   the full backup; 3 is the epoch of its writer
//!                                                 0.json    its marker, written last
//!                                                 1-3.rkb   the first incremental backup
//!                                                 1.json
//! ```
//!
//! All functions block, and run on a thread of their own. They make no decisions about permissions: their [`Pace`] stops
//! them. Errors are refusals, so that they can be stored and sent with their reason.
//!
//! **Invariant:** a backup counts only once it has its marker. A marker is never replaced, so two writers cannot both
//! extend a chain.
//!
//! **Invariant:** names and markers only select files. All that a restore uses is authenticated with the key.

#![forbid(unsafe_code)]

mod chain;
mod file;
mod folder;
pub mod limits;
mod read;
mod retention;
mod schedule;
mod store;
mod write;

use rookery_proto::log::v1::Refusal;

pub use self::{
    chain::{Chain, ChainName, Location, Marker, Owner},
    folder::Folder,
    read::{Batch, Plan, Selection},
    retention::Retention,
    schedule::Schedule,
    store::{Listing, Pace, Repository, Store, Unpaced, Upload},
    write::Backup,
};

/// The result of reading or writing backups.
pub type Result<T> = std::result::Result<T, Refusal>;

#[cfg(test)]
mod tests;
