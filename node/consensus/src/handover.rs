//! Transfers leadership away from slow or isolated nodes.

mod flapping_links;
pub(super) mod late_leaders;
mod stalled_disks;
mod transfer;
