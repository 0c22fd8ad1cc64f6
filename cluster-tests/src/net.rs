//! Network namespaces on this machine: one per node, each with its own address on a bridge that also connects the
//! tests.
//!
//! ```text
//!   tests (root namespace)  10.87.B.1 ── bridge rookeryB
//!                                          │      │      │
//!   namespaces rookery-B-1, -2, …     10.87.B.11  .12   .13    a veth pair each
//! ```
//!
//! A fault is an iptables rule in the receiver's namespace. It drops all packets from one sender, drops them at random,
//! or answers them with a TCP reset. The tests' own address is never affected, so clients can reach a node that its
//! peers cannot reach (fault F25).
//!
//! A test run owns a network while it holds the lock on its address block. All names contain the block number. If a
//! block is not locked, its network was left behind by a killed run, and is removed before the next one is created.

mod block;
mod tools;

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
};

use anyhow::{Context as _, Result};
use block::Block;
use tools::{ip, nsenter, tool};

/// Maximum number of namespaces in one network.
const PLACES_MAX: usize = 16;
/// The iptables chain that holds the fault rules. To heal all faults, flush it.
const CHAIN: &str = "FAULTS";

/// A bridge and several namespaces, each identified by a zero-based index (`place`). Dropping the network removes them
/// and kills every process in them.
#[derive(Debug)]
pub struct Network {
    block: Block,
    places: usize,
}

/// What happens to packets that match a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Drop the packets. Connections stay open, but no data arrives.
    Drop,
    /// Reject the packets with a TCP reset.
    Reset,
    /// Drop this percentage of the packets at random.
    Lose(u8),
}

impl Network {
    /// Creates a bridge and `places` namespaces. Removes leftovers of killed runs first.
    ///
    /// # Errors
    /// The user cannot create namespaces, bridges or iptables rules on this machine. The error says which.
    pub fn new(places: usize) -> Result<Self> {
        anyhow::ensure!((1..=PLACES_MAX).contains(&places), "1 to {PLACES_MAX} places");
        block::remove_leftovers();
        // Construct the `Network` first, so that dropping it removes the namespaces if a later step fails.
        let network = Self { block: Block::claim()?, places };
        network.block.remove();
        network.build().context("making a network of namespaces")?;
        Ok(network)
    }

    fn build(&self) -> Result<()> {
        let bridge = self.block.bridge();
        let address = format!("{}/24", self.gateway());
        ip(&["link", "add", &bridge, "type", "bridge", "stp_state", "0", "forward_delay", "0"])?;
        ip(&["address", "add", &address, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        for place in 0..self.places {
            self.build_place(place).with_context(|| format!("place {place}"))?;
        }
        Ok(())
    }

    fn build_place(&self, place: usize) -> Result<()> {
        let (namespace, bridge) = (self.block.namespace(place), self.block.bridge());
        let outside = self.block.interface(place);
        let address = format!("{}/24", self.address(place));
        ip(&["netns", "add", &namespace])?;
        let peer = ["peer", "name", "eth0", "netns", &namespace];
        ip(&[&["link", "add", &outside, "type", "veth"], peer.as_slice()].concat())?;
        ip(&["link", "set", &outside, "master", &bridge, "up"])?;
        ip(&["-n", &namespace, "address", "add", &address, "dev", "eth0"])?;
        for interface in ["lo", "eth0"] {
            ip(&["-n", &namespace, "link", "set", interface, "up"])?;
        }
        self.iptables(place, &["-N", CHAIN])?;
        self.iptables(place, &["-A", "INPUT", "-j", CHAIN])
    }

    /// Returns the address of the test process in this network.
    #[must_use]
    pub fn gateway(&self) -> Ipv4Addr {
        self.block.address(1)
    }

    /// Returns the address of a namespace.
    #[must_use]
    pub fn address(&self, place: usize) -> IpAddr {
        IpAddr::V4(self.block.address(u8::try_from(11 + place).unwrap_or(u8::MAX)))
    }

    /// Returns the command prefix that runs a command in a namespace. The launcher replaces itself with the command, so
    /// the process ID does not change.
    #[must_use]
    pub fn launcher(&self, place: usize) -> Vec<String> {
        let namespace = self.namespace_file(place).display().to_string();
        vec!["nsenter".to_owned(), format!("--net={namespace}"), "--".to_owned()]
    }

    fn namespace_file(&self, place: usize) -> PathBuf {
        block::folder_of_namespaces().join(self.block.namespace(place))
    }

    /// Applies `fate` to all packets from one namespace to another. The opposite direction is not affected.
    ///
    /// # Errors
    /// iptables fails, for example because the kernel does not support the match.
    pub fn impair(&self, from: usize, to: usize, fate: Fate) -> Result<()> {
        let source = self.address(from).to_string();
        let rule = ["-A", CHAIN, "-s", &source];
        let probability;
        let target: &[&str] = match fate {
            Fate::Drop => &["-j", "DROP"],
            Fate::Reset => &["-p", "tcp", "-j", "REJECT", "--reject-with", "tcp-reset"],
            Fate::Lose(percent) => {
                probability = format!("{:.2}", f64::from(percent) / 100.0);
                let chance = ["-m", "statistic", "--mode", "random", "--probability"];
                &[chance.as_slice(), &[&probability, "-j", "DROP"]].concat()
            }
        };
        self.iptables(to, &[rule.as_slice(), target].concat())
    }

    /// Removes all faults in all namespaces.
    ///
    /// # Errors
    /// iptables fails.
    pub fn heal(&self) -> Result<()> {
        (0..self.places).try_for_each(|place| self.iptables(place, &["-F", CHAIN]))
    }

    /// Stops dropping packets from one namespace to another. Does nothing if they are not being dropped.
    ///
    /// # Errors
    /// The namespace has no fault chain.
    pub fn mend(&self, from: usize, to: usize) -> Result<()> {
        let source = self.address(from).to_string();
        let rule = [CHAIN, "-s", &source, "-j", "DROP"];
        self.iptables(to, &["-L", CHAIN, "-n"])?;
        while self.iptables(to, &[&["-C"], rule.as_slice()].concat()).is_ok() {
            self.iptables(to, &[&["-D"], rule.as_slice()].concat())?;
        }
        Ok(())
    }

    /// Limits what a namespace sends to `mbit` Mbit/s, with a queue of 50 ms. The limit ends with the network.
    ///
    /// # Errors
    /// The kernel has no token bucket filter.
    pub fn limit_rate(&self, place: usize, mbit: u32) -> Result<()> {
        let command =
            format!("tc qdisc add dev eth0 root tbf rate {mbit}mbit burst 256kb latency 50ms");
        let namespace = self.namespace_file(place).display().to_string();
        nsenter(&namespace, &command.split(' ').collect::<Vec<_>>())
    }

    fn iptables(&self, place: usize, arguments: &[&str]) -> Result<()> {
        let namespace = self.namespace_file(place).display().to_string();
        nsenter(&namespace, &[&["iptables", "-w", "5"], arguments].concat())
    }

    /// Checks whether this machine can drop packets at random.
    ///
    /// # Errors
    /// Random packet loss is not supported. The error says why.
    pub fn loses_by_chance(&self) -> Result<()> {
        self.impair(0, 0, Fate::Lose(30))?;
        self.heal()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.block.remove();
    }
}

/// Checks whether this machine has everything that a network needs.
///
/// # Errors
/// Something is missing. The error says what.
pub fn available() -> Result<()> {
    for (program, argument) in [("ip", "-V"), ("iptables", "--version"), ("nsenter", "--version")] {
        tool(program, &[argument])?;
    }
    Network::new(1).map(drop)
}

#[cfg(test)]
mod tests;
