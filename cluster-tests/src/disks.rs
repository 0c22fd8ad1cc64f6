//! Disk faults: power cuts, full disks, damaged folders, errors and stalls.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`file_system`] | ext4 and xfs on loop devices, and tmpfs; power cuts; all are unmounted after the test |
//! | [`device`] | a block device that fails or stalls on request (nbdkit behind FUSE) |
//! | [`load`] | writes and revokes until the power cut, and checks that no acknowledged change is lost |
//! | [`damage`] | changes to the files of a stopped node: flipped bits, truncation, older copies |
//! | [`judge`] | starts a damaged node alone, and checks that it serves no wrong data |
//!
//! These tests need root, loop devices, FUSE and the programs that `./dev` installs. [`crate::machine`] reports what is
//! missing.

pub mod damage;
pub mod device;
pub mod file_system;
pub mod judge;
pub mod load;

/// The smallest allowed setting for a node's reserved disk space. It keeps test file systems and folder copies small.
pub const SMALL_RESERVE: (&str, &str) = ("storage.reserve_mib", "16");
