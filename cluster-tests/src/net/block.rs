//! Address blocks of test networks: their locks, names and cleanup.

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};

use super::{
    PLACES_MAX,
    tools::{ip, output, tool},
};

/// Maximum number of test networks on this machine at the same time.
const BLOCKS: u8 = 200;

/// A block of addresses, reserved until it is dropped.
#[derive(Debug)]
pub(super) struct Block {
    number: u8,
    _lock: File,
}

impl Block {
    /// Reserves a free block.
    pub(super) fn claim() -> Result<Self> {
        let start: u8 = rand::random_range(0..BLOCKS);
        for offset in 0..BLOCKS {
            let number = u8::try_from((u16::from(start) + u16::from(offset)) % u16::from(BLOCKS))?;
            if let Some(lock) = lock(number)? {
                return Ok(Self { number, _lock: lock });
            }
        }
        bail!("all {BLOCKS} blocks of test networks are held")
    }

    #[cfg(test)]
    pub(super) fn unlock_for_tests(&self) {
        let _ = self._lock.unlock();
    }

    pub(super) fn bridge(&self) -> String {
        format!("rookery{}", self.number)
    }

    /// Returns the name of the veth interface in the root namespace that leads to the namespace with index `place`. At
    /// most 15 characters.
    pub(super) fn interface(&self, place: usize) -> String {
        format!("rk{}n{place}", self.number)
    }

    pub(super) fn namespace(&self, place: usize) -> String {
        format!("rookery-{}-{place}", self.number)
    }

    pub(super) fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 87, self.number, host)
    }

    /// Kills every process in the block's namespaces, and deletes the namespaces and the bridge. Ignores those that do
    /// not exist.
    pub(super) fn remove(&self) {
        // Deleting a namespace deletes its veth pair only later. The next network in this block would find the name
        // in use, so delete the interfaces first. After an error, that network tries again.
        let interfaces = (0..PLACES_MAX).map(|place| self.interface(place));
        for interface in interfaces.chain([self.bridge()]) {
            if Path::new("/sys/class/net").join(&interface).exists() {
                let _ = ip(&["link", "delete", &interface]);
            }
        }
        let prefix = format!("rookery-{}-", self.number);
        for namespace in namespaces() {
            if namespace.starts_with(&prefix) {
                end_processes(&namespace);
                let _ = ip(&["netns", "delete", &namespace]);
            }
        }
    }
}

/// Removes networks that killed test runs left behind. Such networks are no longer locked.
pub(super) fn remove_leftovers() {
    for namespace in namespaces() {
        let number = namespace.strip_prefix("rookery-").and_then(|rest| rest.split_once('-'));
        let Some(number) = number.and_then(|(number, _)| number.parse().ok()) else { continue };
        if let Ok(Some(lock)) = lock(number) {
            Block { number, _lock: lock }.remove();
        }
    }
}

fn end_processes(namespace: &str) {
    for _ in 0..20 {
        let pids = output("ip", &["netns", "pids", namespace]).unwrap_or_default();
        let pids: Vec<&str> = pids.split_whitespace().collect();
        if pids.is_empty() {
            return;
        }
        // Ignore errors: a process may have exited in the meantime.
        let _ = tool("kill", &[&["-KILL"], pids.as_slice()].concat());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the folder in which `ip netns` keeps its namespaces.
pub(super) fn folder_of_namespaces() -> PathBuf {
    PathBuf::from("/run/netns")
}

fn namespaces() -> Vec<String> {
    let Ok(entries) = fs::read_dir(folder_of_namespaces()) else { return Vec::new() };
    entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

fn lock(number: u8) -> Result<Option<File>> {
    let folder = std::env::temp_dir().join("rookery-test-networks");
    fs::create_dir_all(&folder).context("the folder of network locks")?;
    let lock = File::create(folder.join(number.to_string())).context("a network lock")?;
    Ok(lock.try_lock().is_ok().then_some(lock))
}
