//! All of the node's limits: queues, messages, names, documents and timeouts.

mod attachments;
mod audit;
mod certificates;
mod conflicts;
mod connections;
mod consensus;
mod costs;
mod cpu;
mod databases;
mod documents;
mod exchange;
mod groups;
mod indexes;
mod operations;
mod patch;
mod queries;
mod requests;
mod storage;
mod studio;
mod subscriptions;
mod telemetry;

pub use self::{
    attachments::*, audit::*, certificates::*, conflicts::*, connections::*, consensus::*,
    costs::*, cpu::*, databases::*, documents::*, exchange::*, groups::*, indexes::*,
    operations::*, patch::*, queries::*, requests::*, storage::*, studio::*, subscriptions::*,
    telemetry::*,
};
