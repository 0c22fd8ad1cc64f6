//! Matches destinations against the outbound rules, and classifies addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rookery_base::destination::{Endpoint, Host, Hosts, Pattern, is_in_range};
use rookery_proto::security::v1::OutboundRule;

use crate::Denial;

/// The destinations to which a node may connect.
#[derive(Debug, Clone)]
pub struct Policy {
    /// `None` allows every host with TLS.
    rules: Option<Vec<OutboundRule>>,
    pub(crate) listeners: Vec<Endpoint>,
}

impl Policy {
    /// Allows what the rules allow. `listeners` are the cluster's own, and are refused even if a rule matches.
    #[must_use]
    pub fn new(rules: Vec<OutboundRule>, listeners: Vec<Endpoint>) -> Self {
        Self { rules: Some(rules), listeners }
    }

    /// Allows TLS to every destination that a rule could allow. Only for addresses that a Cluster Admin has set.
    #[must_use]
    pub fn without_rules(listeners: Vec<Endpoint>) -> Self {
        Self { rules: None, listeners }
    }

    /// Checks a destination as it is written, without a DNS query.
    pub(crate) fn check(&self, endpoint: &Endpoint, plaintext: bool) -> Result<(), Denial> {
        match endpoint.host {
            Host::Address(address) => self.check_address(endpoint, address, plaintext),
            Host::Name(_) => self.require_rule(endpoint, false, plaintext),
        }
    }

    /// Checks one of the addresses of a destination.
    pub(crate) fn check_address(
        &self,
        endpoint: &Endpoint,
        address: IpAddr,
        plaintext: bool,
    ) -> Result<(), Denial> {
        let address = embedded_ipv4(address).map_or(address, IpAddr::V4);
        let is_in = |ranges: &[(IpAddr, u32)]| {
            ranges.iter().any(|(network, bits)| is_in_range(address, *network, *bits))
        };
        if is_in(FORBIDDEN) {
            return Err(Denial::Forbidden);
        }
        let internal = is_in(PRIVATE_IPV4) || (address.is_ipv6() && !is_in(GLOBAL_IPV6));
        self.require_rule(endpoint, internal, plaintext)
    }

    /// Requires one rule with both options. Otherwise two narrow rules would add up to a wide one.
    fn require_rule(
        &self,
        endpoint: &Endpoint,
        internal: bool,
        plaintext: bool,
    ) -> Result<(), Denial> {
        let Some(rules) = &self.rules else {
            return if plaintext { Err(Denial::Forbidden) } else { Ok(()) };
        };
        let allows = |rule: &OutboundRule| {
            (rule.internal || !internal)
                && (rule.plaintext || !plaintext)
                && rule.destination.parse::<Pattern>().is_ok_and(|it| matches(&it, endpoint))
        };
        if rules.iter().any(allows) {
            Ok(())
        } else {
            Err(Denial::NeedsRule { internal, plaintext })
        }
    }
}

/// A range never matches a name, because that would need a DNS query for every name that a caller invents.
fn matches(pattern: &Pattern, endpoint: &Endpoint) -> bool {
    let is_host = match (&pattern.hosts, &endpoint.host) {
        (Hosts::Name(allowed), Host::Name(name)) => allowed == name,
        (Hosts::Subdomains(domain), Host::Name(name)) => {
            name.strip_suffix(domain.as_str()).is_some_and(|rest| rest.ends_with('.'))
        }
        (Hosts::Range(network, bits), Host::Address(address)) => {
            is_in_range(*address, *network, *bits)
        }
        (Hosts::Name(_) | Hosts::Subdomains(_), Host::Address(_))
        | (Hosts::Range(..), Host::Name(_)) => false,
    };
    is_host && pattern.port.is_none_or(|port| port == endpoint.port)
}

/// Returns the IPv4 address that an IPv6 address leads to: mapped (RFC 4291), NAT64 (RFC 6052) or 6to4 (RFC 3056).
fn embedded_ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    let IpAddr::V6(address) = address else { return None };
    match address.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => {
            Some(Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low)))
        }
        _ => None,
    }
}

const fn v4(octets: [u8; 4], bits: u32) -> (IpAddr, u32) {
    (IpAddr::V4(Ipv4Addr::new(octets[0], octets[1], octets[2], octets[3])), bits)
}

const fn v6(first: u16, second: u16, last: u16, bits: u32) -> (IpAddr, u32) {
    (IpAddr::V6(Ipv6Addr::new(first, second, 0, 0, 0, 0, 0, last)), bits)
}

/// The ranges that no rule can allow.
const FORBIDDEN: &[(IpAddr, u32)] = &[
    // Unspecified addresses, which lead to this machine.
    v4([0, 0, 0, 0], 8),
    v6(0, 0, 0, 128),
    // Link-local addresses, which include the metadata service of most clouds.
    v4([169, 254, 0, 0], 16),
    v6(0xfe80, 0, 0, 10),
    // Multicast, reserved and broadcast addresses.
    v4([224, 0, 0, 0], 3),
    v6(0xff00, 0, 0, 8),
    // The metadata services that are not link-local: Alibaba Cloud, Azure, AWS and Google Cloud.
    v4([100, 100, 100, 200], 32),
    v4([168, 63, 129, 16], 32),
    v6(0xfd00, 0xec2, 0, 32),
    v6(0xfd20, 0xce, 0x254, 128),
];

/// Loopback, and the IPv4 ranges for use within a network (RFC 6890).
const PRIVATE_IPV4: &[(IpAddr, u32)] = &[
    v4([10, 0, 0, 0], 8),
    v4([100, 64, 0, 0], 10),
    v4([127, 0, 0, 0], 8),
    v4([172, 16, 0, 0], 12),
    v4([192, 0, 0, 0], 24),
    v4([192, 168, 0, 0], 16),
    v4([198, 18, 0, 0], 15),
];

/// Global unicast. All other IPv6 addresses count as internal.
const GLOBAL_IPV6: &[(IpAddr, u32)] = &[v6(0x2000, 0, 0, 3)];
