//! The cluster client. A call selects a node and retries until it succeeds, fails permanently or times out.

mod balance;
mod configuration;
mod leaders;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use rookery_proto::{
    cluster::v1::{GetTopologyRequest, GetTopologyResponse},
    config::v1::ClientConfiguration,
    security::v1::{LogInRequest, log_in_request::Proof},
};
use tonic::{
    Response, Status,
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::{
    Context, Error, Reason,
    connect::{self, Trust},
    error::Attempt,
    retry::Policy,
    session::{SESSION_HEADER, Session},
    tls,
};

/// Default call timeout.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Timeout for topology requests.
const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between two automatic topology requests.
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of known addresses.
const ADDRESSES_MAX: usize = 128;
/// Maximum message size in either direction: the server-side limit plus framing overhead.
const MESSAGE_BYTES_MAX: usize = 17 * 1024 * 1024;

/// Client options.
#[derive(Debug, Clone)]
pub struct Options {
    /// Overall call timeout, including retries.
    pub timeout: Duration,
    /// Retry policy.
    pub policy: Policy,
    /// Idempotency key for the first write that has no request ID of its own. To safely retry a call whose outcome is
    /// unknown, set this to that call's ID. `None` generates a new ID.
    pub request_id: Option<Uuid>,
}

impl Default for Options {
    fn default() -> Self {
        Self { timeout: TIMEOUT_DEFAULT, policy: Policy::default(), request_id: None }
    }
}

/// A cluster client. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    options: Options,
    pinned: Option<Arc<str>>,
    /// The address to try first, unless its last call failed.
    preferred: Option<Arc<str>>,
    /// The second-factor session token.
    session: Option<MetadataValue<Ascii>>,
    /// The program's own configuration, which the central one overrides.
    configuration: ClientConfiguration,
    unit: Option<configuration::Unit>,
}

struct Shared {
    trust: Trust,
    nodes: Mutex<Nodes>,
    /// Request ID for the next write.
    request_id: Mutex<Option<Uuid>>,
    configurations: Mutex<configuration::Cache>,
    balancer: Mutex<balance::Balancer>,
    leaders: Mutex<leaders::Leaders>,
}

/// The known addresses and their state.
struct Nodes {
    /// Node addresses: first those configured in the context, then those discovered from the cluster topology.
    addresses: Vec<Arc<str>>,
    channels: BTreeMap<Arc<str>, Channel>,
    /// When an address last failed. Failed addresses are tried after the others.
    failed: BTreeMap<Arc<str>, Instant>,
    topology_asked: Option<Instant>,
    created: Instant,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("addresses", &self.addresses())
            .field("pinned", &self.pinned)
            .finish_non_exhaustive()
    }
}

/// How a call can be retried safely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Changes nothing: any retry is safe.
    Read,
    /// Applied once per request ID: a retry with the same ID is safe.
    Write(Uuid),
    /// Same as `Write`, but the response contains a secret that is returned only once. The call is not retried if it
    /// may already have been applied.
    Secret(Uuid),
}

impl Client {
    /// Creates a client from a package or a `context.toml`, with default options. It connects on the first call.
    ///
    /// # Errors
    /// [`Error::Context`] if the file cannot be used.
    pub fn connect(path: impl AsRef<Path>) -> Result<Self, Error> {
        Self::new(&Context::open(path.as_ref())?)
    }

    /// Creates a client for the context's nodes with default options. It connects on the first call.
    ///
    /// # Errors
    /// [`Error::Context`] if the certificate, key or CA cannot be used.
    pub fn new(context: &Context) -> Result<Self, Error> {
        Self::with_options(context, Options::default())
    }

    /// Creates a client with options; see [`Client::new`].
    ///
    /// # Errors
    /// Same as for [`Client::new`].
    pub fn with_options(context: &Context, options: Options) -> Result<Self, Error> {
        let nodes = Nodes {
            addresses: context.addresses.iter().map(|a| Arc::from(a.as_str())).collect(),
            channels: BTreeMap::new(),
            failed: BTreeMap::new(),
            topology_asked: None,
            created: Instant::now(),
        };
        let shared = Shared {
            trust: tls::trust(context)?,
            nodes: Mutex::new(nodes),
            configurations: Mutex::default(),
            balancer: Mutex::default(),
            leaders: Mutex::default(),
            request_id: Mutex::new(options.request_id),
        };
        let session = context.session.as_ref().and_then(Session::metadata);
        Ok(Self {
            shared: Arc::new(shared),
            options,
            pinned: None,
            preferred: None,
            session,
            configuration: ClientConfiguration::default(),
            unit: None,
        })
    }

    /// Returns a copy of this client that connects only to `address`.
    #[must_use]
    pub fn pinned(&self, address: &str) -> Self {
        Self { pinned: Some(Arc::from(address)), ..self.clone() }
    }

    /// Returns a copy of this client that prefers `address` as long as it is reachable.
    #[must_use]
    pub fn preferring(&self, address: &str) -> Self {
        Self { preferred: Some(Arc::from(address)), ..self.clone() }
    }

    /// Returns a copy of this client with a second-factor session.
    #[must_use]
    pub fn with_session(&self, session: &Session) -> Self {
        Self { session: session.metadata(), ..self.clone() }
    }

    /// Logs in with a one-time code, and returns a copy of this client with the new session.
    ///
    /// # Errors
    /// [`Error::Denied`] if the code is wrong, or another [`Error`] if the call fails.
    pub async fn log_in_with_code(&self, code: &str) -> Result<Self, Error> {
        let proof = Some(Proof::Code(code.to_owned()));
        let response = self.log_in(LogInRequest { proof, ..Default::default() }).await?;
        let token = Zeroizing::new(response.session_token);
        Ok(self.with_session(&Session::new(&token, response.expires_unix_ms)))
    }

    /// Returns a copy of this client with a different timeout for its calls.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { options: Options { timeout, ..self.options.clone() }, ..self.clone() }
    }

    /// Returns a copy of this client with a different retry policy.
    #[must_use]
    pub fn with_policy(&self, policy: Policy) -> Self {
        Self { options: Options { policy, ..self.options.clone() }, ..self.clone() }
    }

    /// Returns a copy of this client with its own connections, which are not shared with other clones.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        let nodes = Nodes {
            addresses: self.nodes().addresses.clone(),
            channels: BTreeMap::new(),
            failed: BTreeMap::new(),
            topology_asked: None,
            created: Instant::now(),
        };
        let shared = Shared {
            trust: self.shared.trust.clone(),
            nodes: Mutex::new(nodes),
            configurations: Mutex::default(),
            balancer: Mutex::default(),
            leaders: Mutex::default(),
            request_id: Mutex::default(),
        };
        Self { shared: Arc::new(shared), ..self.clone() }
    }

    /// Returns the known addresses, in the order they would be tried.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.candidates().iter().map(ToString::to_string).collect()
    }

    /// Returns the raw channel to the node that would be called next, for calls that this crate has no method for.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the address is missing or malformed.
    pub fn channel(&self) -> Result<Channel, Error> {
        let address = self.candidates().into_iter().next();
        match address {
            Some(address) => self.channel_to(&address).map_err(Attempt::into_error),
            None => Err(Attempt::no_address("no node addresses are configured in this context")
                .into_error()),
        }
    }

    /// Requests the topology and adds its addresses to the known ones.
    ///
    /// # Errors
    /// Returns an [`Error`] if the call fails.
    pub async fn refresh_topology(&self) -> Result<GetTopologyResponse, Error> {
        // Boxed to allow recursion: a call may trigger a topology request, which is itself a call.
        let topology = Box::pin(self.get_topology(GetTopologyRequest {})).await?;
        self.nodes().learn(&topology);
        Ok(topology)
    }

    /// Makes one call, trying each node in turn until one responds, the attempts run out or the deadline passes.
    pub(crate) async fn call<Q, R, F>(
        &self,
        kind: Kind,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<R, Error>
    where
        Q: Clone,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        Ok(self.call_with_address(kind, request, send).await?.0)
    }

    /// Same as [`Client::call`], but also returns the address of the node that responded.
    pub(crate) async fn call_with_address<Q, R, F>(
        &self,
        kind: Kind,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<(R, Arc<str>), Error>
    where
        Q: Clone,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let policy = &self.options.policy;
        let deadline = Instant::now() + self.options.timeout;
        let mut ambiguous = false;
        let mut attempt = 0;
        // The last error that a node returned. It is more useful to the caller than a later timeout.
        let mut last_failure = None;
        // Nodes that cannot serve this call at all. They are not tried again.
        let mut unfit = BTreeSet::new();
        loop {
            let mut candidates = self.candidates();
            candidates.retain(|address| !unfit.contains(address));
            if candidates.is_empty() {
                let last = last_failure.unwrap_or_else(|| {
                    Attempt::no_address("no node addresses are configured in this context")
                });
                return Err(give_up(kind, ambiguous, last));
            }
            for (position, address) in candidates.iter().enumerate() {
                attempt += 1;
                let limit = left(deadline).min(policy.attempt_timeout);
                let ended = match self.attempt(address, limit, request.clone(), &send).await {
                    Ok(answer) => return Ok((answer, Arc::clone(address))),
                    Err(ended) => ended,
                };
                if ended.settles() {
                    return Err(ended.into_error());
                }
                self.note_failure(address, &ended);
                ambiguous |= ended.is_ambiguous();
                if !ended.is_silence() {
                    last_failure = Some(ended.clone());
                }
                if ended.is_unfit() {
                    unfit.insert(Arc::clone(address));
                }
                let pause = self.pause(attempt, &ended, position + 1 < candidates.len());
                if attempt >= policy.attempts_max
                    || left(deadline) <= pause
                    || !may_repeat(kind, ambiguous, &ended)
                {
                    let last =
                        if ended.is_silence() { last_failure.unwrap_or(ended) } else { ended };
                    return Err(give_up(kind, ambiguous, last));
                }
                tokio::time::sleep(pause).await;
            }
        }
    }

    async fn attempt<Q, R, F>(
        &self,
        address: &Arc<str>,
        limit: Duration,
        message: Q,
        send: &impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<R, Attempt>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let channel = self.channel_to(address)?;
        let mut request = tonic::Request::new(message);
        request.set_timeout(limit);
        if let Some(session) = &self.session {
            request.metadata_mut().insert(SESSION_HEADER, session.clone());
        }
        match tokio::time::timeout(limit, send(channel, request)).await {
            Ok(Ok(response)) => {
                self.nodes().failed.remove(address);
                self.discover_nodes(false);
                Ok(response.into_inner())
            }
            Ok(Err(status)) => Err(Attempt::of(&status)),
            Err(_) => Err(Attempt::timed_out(limit)),
        }
    }

    /// Returns the backoff delay from the retry policy. There is no delay if this node will not be tried again, or if
    /// it did not respond and another node is available.
    fn pause(&self, attempt: u32, ended: &Attempt, another: bool) -> Duration {
        match ended {
            Attempt::Tls(_) | Attempt::Passive(_) => Duration::ZERO,
            Attempt::NotSent(_) | Attempt::Lost(_) if another => Duration::ZERO,
            Attempt::NotSent(_) | Attempt::Lost(_) | Attempt::Answered(_) => {
                self.options.policy.pause(attempt, None, rand::random())
            }
            Attempt::Busy(failure) => {
                self.options.policy.pause(attempt, failure.retry_after, rand::random())
            }
        }
    }

    fn note_failure(&self, address: &Arc<str>, ended: &Attempt) {
        match ended {
            Attempt::NotSent(_) | Attempt::Lost(_) | Attempt::Tls(_) | Attempt::Passive(_) => {
                self.avoid(address);
            }
            // A node that is cut off from its cluster would delay every call.
            Attempt::Busy(failure)
                if matches!(
                    Reason::parse(&failure.reason),
                    Some(Reason::NodeRemoved | Reason::AuthorizationStale)
                ) =>
            {
                self.avoid(address);
            }
            Attempt::Busy(_) | Attempt::Answered(_) => {}
        }
    }

    /// Makes later calls try the other nodes first.
    pub(crate) fn avoid(&self, address: &Arc<str>) {
        self.nodes().failed.insert(Arc::clone(address), Instant::now());
        self.discover_nodes(true);
    }

    /// Requests the topology from time to time, so that the client knows new nodes before the old ones leave.
    fn discover_nodes(&self, has_failed: bool) {
        let now = Instant::now();
        let ask = {
            let mut nodes = self.nodes();
            let last = nodes.topology_asked.or((!has_failed).then_some(nodes.created));
            let due = last.is_none_or(|at| now - at >= TOPOLOGY_INTERVAL);
            let ask = due && self.pinned.is_none() && (!has_failed || nodes.addresses.len() > 1);
            if ask {
                nodes.topology_asked = Some(now);
            }
            ask
        };
        if ask {
            let client = self.with_timeout(TOPOLOGY_TIMEOUT);
            // Update the addresses in the background, because they may have changed. The current call does not wait for
            // this.
            tokio::spawn(async move { client.refresh_topology().await.is_ok() });
        }
    }

    fn candidates(&self) -> Vec<Arc<str>> {
        if let Some(address) = &self.pinned {
            return vec![Arc::clone(address)];
        }
        let nodes = self.nodes();
        let mut addresses = nodes.in_order();
        let preferred = self.preferred.as_ref().filter(|a| !nodes.failed.contains_key(*a));
        if let Some(at) = preferred.and_then(|p| addresses.iter().position(|a| a == p)) {
            addresses[..=at].rotate_right(1);
        }
        addresses
    }

    fn channel_to(&self, address: &Arc<str>) -> Result<Channel, Attempt> {
        let mut nodes = self.nodes();
        if let Some(channel) = nodes.channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = connect::channel(address, &self.shared.trust)
            .map_err(|e| Attempt::no_address(&e.to_string()))?;
        if nodes.channels.len() >= ADDRESSES_MAX {
            nodes.channels.clear();
        }
        nodes.channels.insert(Arc::clone(address), channel.clone());
        Ok(channel)
    }

    /// Returns the configured request ID for the first write, and a new one for all others.
    pub(crate) fn next_request_id(&self) -> Uuid {
        let given = self.shared.request_id.lock().unwrap_or_else(PoisonError::into_inner).take();
        given.unwrap_or_else(Uuid::now_v7)
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.shared.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Nodes {
    /// Returns the healthy addresses first, then the failed ones, oldest failure first.
    fn in_order(&self) -> Vec<Arc<str>> {
        let mut addresses = self.addresses.clone();
        addresses.sort_by_key(|address| self.failed.get(address).copied());
        addresses
    }

    fn learn(&mut self, topology: &GetTopologyResponse) {
        for node in &topology.nodes {
            let known = self.addresses.iter().any(|address| **address == *node.client_address);
            if !known && !node.client_address.is_empty() && self.addresses.len() < ADDRESSES_MAX {
                self.addresses.push(Arc::from(node.client_address.as_str()));
            }
        }
    }
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn may_repeat(kind: Kind, ambiguous: bool, ended: &Attempt) -> bool {
    match ended {
        Attempt::Answered(_) => false,
        Attempt::Tls(_)
        | Attempt::Passive(_)
        | Attempt::NotSent(_)
        | Attempt::Lost(_)
        | Attempt::Busy(_) => match kind {
            Kind::Read | Kind::Write(_) => true,
            Kind::Secret(_) => !ambiguous,
        },
    }
}

fn give_up(kind: Kind, ambiguous: bool, ended: Attempt) -> Error {
    match kind {
        Kind::Write(request_id) | Kind::Secret(request_id) if ambiguous => {
            Error::Unknown { request_id, last: Box::new(ended.failure()) }
        }
        Kind::Read | Kind::Write(_) | Kind::Secret(_) => ended.into_error(),
    }
}

pub(crate) const fn message_bytes_max() -> usize {
    MESSAGE_BYTES_MAX
}

#[cfg(test)]
mod tests;
