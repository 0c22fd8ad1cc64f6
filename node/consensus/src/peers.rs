//! The other members: their identities, and how this node calls them.

pub(super) mod dialling;
mod folder_ages;
pub(super) mod forwarding;
pub(super) mod introductions;
pub(super) mod members;
pub mod node_calls;
