//! The text formats of destinations outside the cluster, and of the outbound rules that allow them.
//!
//! The state machine validates commands with these parsers, so what they accept is part of the log format.

pub mod s3;

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// Maximum length of a host name, in bytes (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
/// Maximum length of one label of a host name, in bytes (RFC 1035).
const LABEL_BYTES_MAX: usize = 63;

/// The host of a destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// A name in lower case.
    Name(String),
    /// An address. An IPv4 address in IPv6 notation is stored as IPv4.
    Address(IpAddr),
}

/// A host and a port, such as `s3.example.com:443` or `[fd00::1]:9000`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The host.
    pub host: Host,
    /// The port.
    pub port: u16,
}

/// The hosts of an outbound rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hosts {
    /// One name.
    Name(String),
    /// All names below a domain, written as `*.example.com`.
    Subdomains(String),
    /// The addresses that share this number of leading bits, written as `10.1.0.0/16` or `[fd00::]/8`.
    Range(IpAddr, u32),
}

/// The destinations of an outbound rule, such as `*.example.com:443`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The hosts.
    pub hosts: Hosts,
    /// The port. `None` means all ports, and is written as `*`.
    pub port: Option<u16>,
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(address) = text.parse::<Ipv4Addr>() {
            return Ok(Self::Address(address.into()));
        }
        let bracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        match bracketed.and_then(|inner| inner.parse::<Ipv6Addr>().ok()) {
            Some(address) => Ok(Self::Address(address.to_canonical())),
            None => parse_name(text).map(Self::Name),
        }
    }
}

impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (host, port) = text.rsplit_once(':').ok_or("must be HOST:PORT")?;
        Ok(Self { host: host.parse()?, port: parse_port(port)? })
    }
}

impl FromStr for Pattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (hosts, port) = text.rsplit_once(':').ok_or("must be HOST:PORT")?;
        let hosts = if let Some(domain) = hosts.strip_prefix("*.") {
            Hosts::Subdomains(parse_name(domain)?)
        } else if let Some((address, bits)) = hosts.split_once('/') {
            parse_range(address, bits).ok_or("must have a valid range, such as 10.1.0.0/16")?
        } else {
            match hosts.parse::<Host>()? {
                Host::Name(name) => Hosts::Name(name),
                Host::Address(address) => Hosts::Range(address, width(address)),
            }
        };
        Ok(Self { hosts, port: if port == "*" { None } else { Some(parse_port(port)?) } })
    }
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let name = text.to_ascii_lowercase();
    // Resolvers and URL parsers read `127.1` and `0x7f000001` as addresses.
    let last = name.rsplit('.').next().unwrap_or_default();
    let is_number = last.starts_with("0x") || last.bytes().all(|byte| byte.is_ascii_digit());
    if is_number || name.len() > NAME_BYTES_MAX || !name.split('.').all(is_label) {
        return Err("must have a host name or an IP address, without scheme, user or path");
    }
    Ok(name)
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    let port = text.parse::<u16>().ok().filter(|_| !text.starts_with(['+', '0']));
    port.ok_or("must end with a port between 1 and 65535")
}

/// Refuses a range such as `10.1.2.3/16`, whose author may have meant a single address.
fn parse_range(address: &str, bits: &str) -> Option<Hosts> {
    let Host::Address(address) = address.parse::<Host>().ok()? else { return None };
    let bits = bits.parse::<u32>().ok().filter(|bits| *bits <= width(address))?;
    let rest = leading_bits(address).checked_shl(bits).unwrap_or(0);
    (rest == 0).then_some(Hosts::Range(address, bits))
}

/// Returns whether `address` has the same IP version and the same first `bits` bits as `network`.
#[must_use]
pub fn is_in_range(address: IpAddr, network: IpAddr, bits: u32) -> bool {
    address.is_ipv4() == network.is_ipv4()
        && (leading_bits(address) ^ leading_bits(network)).leading_zeros() >= bits
}

/// Returns the bits of an address, starting at the highest bit of the result.
fn leading_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Address(IpAddr::V4(address)) => write!(f, "{address}"),
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Writes the canonical form: equal patterns have the same text.
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hosts {
            Hosts::Name(name) => f.write_str(name)?,
            Hosts::Subdomains(domain) => write!(f, "*.{domain}")?,
            Hosts::Range(address, bits) if *bits == width(*address) => {
                write!(f, "{}", Host::Address(*address))?;
            }
            Hosts::Range(address, bits) => write!(f, "{}/{bits}", Host::Address(*address))?,
        }
        match self.port {
            Some(port) => write!(f, ":{port}"),
            None => f.write_str(":*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_and_patterns_have_one_canonical_text() {
        for (text, expected, is_endpoint) in [
            ("S3.Example.com:443", "s3.example.com:443", true),
            ("10.0.0.5:9000", "10.0.0.5:9000", true),
            ("[FD00:0::1]:1", "[fd00::1]:1", true),
            ("[::ffff:10.0.0.5]:1", "10.0.0.5:1", true),
            ("*.example.com:*", "*.example.com:*", false),
            ("10.1.0.0/16:443", "10.1.0.0/16:443", false),
            ("10.1.2.3/32:443", "10.1.2.3:443", false),
            ("0.0.0.0/0:443", "0.0.0.0/0:443", false),
            ("[fd00::]/8:443", "[fd00::]/8:443", false),
            ("[::1]/128:443", "[::1]:443", false),
        ] {
            let pattern = text.parse::<Pattern>().map(|it| it.to_string());
            assert_eq!(pattern.as_deref(), Ok(expected));
            let endpoint = text.parse::<Endpoint>().ok().map(|it| it.to_string());
            assert_eq!(endpoint.as_deref(), is_endpoint.then_some(expected));
        }
    }

    #[test]
    fn malformed_destinations_are_refused() {
        let long = format!("{}com:1", "a.".repeat(126));
        for text in [
            "example.com",
            ":443",
            "example.com:0",
            "example.com:+1",
            "example.com:65536",
            "https://example.com:443",
            "user@example.com:443",
            "example.com/path:443",
            "example .com:443",
            "example.com.:443",
            "ex\u{e4}mple.com:443",
            "127.1:443",
            "2130706433:443",
            "0x7f000001:443",
            "0177.0.0.1:443",
            "::1:443",
            "[fe80::1%eth0]:443",
            "*:443",
            "a.*.com:443",
            "10.1.2.3/16:443",
            "10.0.0.0/33:443",
            long.as_str(),
        ] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
            assert!(text.parse::<Pattern>().is_err(), "{text}");
        }
    }
}
