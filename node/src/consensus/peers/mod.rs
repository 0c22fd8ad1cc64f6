//! The other members: their identities, and how this node calls them.

pub mod channel;
mod connection;
pub(super) mod dialling;
mod flapping;
pub mod folder_age;
mod folder_ages;
pub(super) mod forwarding;
pub(super) mod introductions;
pub(super) mod lane;
mod link;
pub(super) mod members;
pub mod node_calls;
