//! Opens TCP connections to addresses that the policy allows.

use std::{
    fmt,
    net::{IpAddr, UdpSocket},
    sync::Arc,
};

use futures::future::BoxFuture;
use rookery_base::destination::{Endpoint, Host};
use tokio::{net::TcpStream, time::timeout};

use crate::{Denial, Error, Policy, limits};

/// Returns the addresses of a name. The list is empty if the lookup failed.
pub(crate) type Resolver = Arc<dyn Fn(String) -> BoxFuture<'static, Vec<IpAddr>> + Send + Sync>;

/// The source of all outbound connections.
#[derive(Clone)]
pub struct Connector {
    policy: Arc<dyn Fn() -> Option<Policy> + Send + Sync>,
    pub(crate) resolver: Resolver,
}

impl Connector {
    /// Creates a connector that calls `policy` before every connection. `None` gives [`Denial::Withdrawn`].
    #[must_use]
    pub fn new(policy: impl Fn() -> Option<Policy> + Send + Sync + 'static) -> Self {
        Self { policy: Arc::new(policy), resolver: Arc::new(system_lookup) }
    }

    /// Checks a destination as it is written, without a DNS query. Returns the policy that allows it.
    pub(crate) fn check(&self, endpoint: &Endpoint, plaintext: bool) -> Result<Policy, Error> {
        let denied = |denial| Error::NotAllowed(endpoint.clone(), denial);
        let policy = (self.policy)().ok_or_else(|| denied(Denial::Withdrawn))?;
        policy.check(endpoint, plaintext).map_err(denied)?;
        Ok(policy)
    }

    /// Connects to a destination. It is refused if one of its addresses is not allowed.
    pub(crate) async fn connect(
        &self,
        endpoint: &Endpoint,
        plaintext: bool,
    ) -> Result<TcpStream, Error> {
        let denied = |denial| Error::NotAllowed(endpoint.clone(), denial);
        let policy = self.check(endpoint, plaintext)?;
        // This is the only lookup. A second one could return an address that was not checked (DNS rebinding).
        let mut addresses = self.resolve(&endpoint.host).await;
        addresses.truncate(limits::ADDRESSES_MAX);
        for address in &addresses {
            policy.check_address(endpoint, *address, plaintext).map_err(denied)?;
        }
        for listener in &policy.listeners {
            if listener.port == endpoint.port
                && share_a_machine(&addresses, &self.resolve(&listener.host).await)
            {
                return Err(denied(Denial::Forbidden));
            }
        }
        for address in addresses {
            let connecting = TcpStream::connect((address, endpoint.port));
            if let Ok(Ok(stream)) = timeout(limits::CONNECT_TIMEOUT, connecting).await {
                let _ = stream.set_nodelay(true); // It only affects latency.
                return Ok(stream);
            }
        }
        Err(Error::Unreachable)
    }

    async fn resolve(&self, host: &Host) -> Vec<IpAddr> {
        match host {
            Host::Address(address) => vec![*address],
            Host::Name(name) => (self.resolver)(name.clone()).await,
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

fn system_lookup(name: String) -> BoxFuture<'static, Vec<IpAddr>> {
    Box::pin(async move {
        match tokio::net::lookup_host((name, 0_u16)).await {
            Ok(found) => found.map(|address| address.ip().to_canonical()).collect(),
            Err(_) => Vec::new(),
        }
    })
}

/// Returns whether two hosts have a common address, or are both this machine. A listener on `0.0.0.0` answers on all
/// addresses of its machine.
fn share_a_machine(left: &[IpAddr], right: &[IpAddr]) -> bool {
    // A socket can be bound only to an address of this machine.
    let is_local = |ip: &IpAddr| ip.is_loopback() || UdpSocket::bind((*ip, 0_u16)).is_ok();
    left.iter().any(|address| right.contains(address))
        || (left.iter().any(is_local) && right.iter().any(is_local))
}
