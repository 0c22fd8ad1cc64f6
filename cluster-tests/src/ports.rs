//! Listening ports, reserved so that tests on one machine do not collide.
//!
//! The ports are below the kernel's ephemeral range, so that no outgoing connection can take a node's port while the
//! node restarts. A test owns a block of ports while it holds the lock on the block's file.

use std::{
    fs::File,
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

use anyhow::{Context as _, Result, bail};

const FIRST: u16 = 12_000;
const BLOCK: u16 = 40;
const BLOCKS: u16 = 400;

/// A block of ports on 127.0.0.1, reserved until it is dropped.
#[derive(Debug)]
pub struct Ports {
    next: u16,
    end: u16,
    _lock: File,
}

impl Ports {
    /// Reserves a free block.
    ///
    /// # Errors
    /// The temporary folder cannot be written, or all blocks are in use.
    pub fn claim() -> Result<Self> {
        let user = rustix::process::geteuid().as_raw(); // Others could not write the folder.
        let folder = std::env::temp_dir().join(format!("rookery-test-ports-{user}"));
        std::fs::create_dir_all(&folder).context("the folder of port locks")?;
        let start: u16 = rand::random_range(0..BLOCKS);
        for offset in 0..BLOCKS {
            let block = (start + offset) % BLOCKS;
            let lock = File::create(folder.join(block.to_string())).context("a port lock")?;
            if lock.try_lock().is_ok() {
                let next = FIRST + block * BLOCK;
                return Ok(Self { next, end: next + BLOCK, _lock: lock });
            }
        }
        bail!("all {BLOCKS} blocks of test ports are held")
    }

    /// Returns the next free port in the block.
    ///
    /// # Errors
    /// The block has no free port left.
    pub fn take(&mut self) -> Result<SocketAddr> {
        while self.next < self.end {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.next));
            self.next += 1;
            if TcpListener::bind(address).is_ok() {
                return Ok(address);
            }
        }
        bail!("the block of test ports is used up")
    }
}
