//! A TCP proxy that injects network faults and implements the Toxiproxy 2 HTTP API. The chaos tests use it if the
//! real one is not installed. Like Toxiproxy, it calls a link fault a **toxic**.
//!
//! ```text
//! client ──> listen ─┬─ link "upstream":   toxics of that stream ─┬─> upstream server
//!            (proxy) └─ link "downstream": toxics of that stream ─┘
//! ```
//!
//! | file | what it does |
//! | --- | --- |
//! | `toxic` | link faults and their API names |
//! | `link` | one direction of one connection, with its toxics applied |
//! | `proxy` | listeners and their connections, which can be changed while they run |
//! | `api` | the HTTP API |
//! | `client` | a client for this proxy or the real one |
//!
//! Adding, changing or removing a toxic affects open connections too. The toxicity is the probability that a toxic
//! affects a link. This is decided once per link.

mod api;
mod client;
mod link;
mod proxy;
mod toxic;

#[cfg(test)]
mod tests;

pub use api::serve;
pub use client::{Toxiproxy, cut, healed};
pub use proxy::{Proxies, ProxySpec};
pub use toxic::{Attributes, Kind, Stream, Toxic};

/// Returns the command line of the real Toxiproxy with its API at `api`, or `None` if it is not on the `PATH`.
#[must_use]
pub fn real_server(api: std::net::SocketAddr) -> Option<[String; 3]> {
    const PROGRAM: &str = "toxiproxy-server";
    let line = [PROGRAM.to_owned(), format!("-host={}", api.ip()), format!("-port={}", api.port())];
    crate::machine::missing_program(&[PROGRAM]).is_none().then_some(line)
}
