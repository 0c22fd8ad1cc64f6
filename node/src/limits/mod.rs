//! All of the node's limits: queues, messages, names, documents and timeouts.

mod audit;
mod certificates;
mod connections;
mod consensus;
mod documents;
mod indexes;
mod patch;
mod queries;
mod requests;
mod storage;
mod studio;
mod telemetry;

pub use self::{
    audit::*, certificates::*, connections::*, consensus::*, documents::*, indexes::*, patch::*,
    queries::*, requests::*, storage::*, studio::*, telemetry::*,
};
