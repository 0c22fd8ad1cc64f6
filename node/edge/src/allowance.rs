//! Request rate and memory limits, per certificate and per node.
//!
//! | limit | for a certificate | for the node | if exceeded |
//! | --- | --- | --- | --- |
//! | calls and bytes per second | token buckets, `[clients]` in the configuration | - | refused with a retry delay |
//! | memory, requests up to [`limits::LARGE_REQUEST_BYTES`] | as much as remains free | [`limits::REQUESTS_BYTES_MAX`] | refused |
//! | memory, larger requests | as much as remains free | a separate limit of the same size | refused |
//!
//! A request's memory is counted from the time its size is known until the handler responds. If no memory is available,
//! the request is refused rather than queued: its unread data would fill the connection's flow control window and block
//! the other requests. The checks take no lock and allocate no memory.

use std::{
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use rookery_base::config;
use rookery_proto::Reason;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};
use tonic::{Code, Status};

use crate::{convert, limits};

/// The limit that a request exceeded. Also used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// Calls per second, per certificate.
    Calls,
    /// Bytes per second, per certificate.
    Bytes,
    /// Memory for requests.
    Memory,
}

impl Limit {
    /// Returns the metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Calls => "calls",
            Self::Bytes => "bytes",
            Self::Memory => "memory",
        }
    }
}

/// An exceeded limit and the time to wait before a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExceededLimit {
    /// The exceeded limit.
    pub limit: Limit,
    /// Time until the same request can succeed.
    pub retry_after: Duration,
}

impl From<ExceededLimit> for Status {
    fn from(exceeded: ExceededLimit) -> Self {
        let (reason, message) = match exceeded.limit {
            Limit::Calls => (
                Reason::RateLimited,
                "This certificate exceeded the node's limit of calls per second. Retry later, or spread the calls \
                 across nodes. An administrator can raise clients.calls_per_second.",
            ),
            Limit::Bytes => (
                Reason::RateLimited,
                "This certificate exceeded the node's limit of bytes per second. Retry later, or spread the calls \
                 across nodes. An administrator can raise clients.mib_per_second.",
            ),
            Limit::Memory => (
                Reason::NodeBusy,
                "This node has reached its memory limit for requests. Retry in a moment, send smaller batches, or use \
                 another node.",
            ),
        };
        convert::Answer::new(Code::ResourceExhausted, reason, message)
            .with("limit", exceeded.limit.name())
            .retry_after(exceeded.retry_after)
            .status()
    }
}

/// A token bucket stored as a single number: the time at which the bucket will be full again (generic cell rate
/// algorithm).
#[derive(Debug, Default)]
struct Bucket(AtomicU64);

impl Bucket {
    /// Takes tokens that need `cost` nanoseconds to refill. If the bucket is empty, returns the time to wait. A single
    /// request may overdraw the bucket, so that requests larger than the bucket can still succeed.
    fn take(&self, now: u64, cost: u64) -> Result<(), Duration> {
        const BURST: u64 = limits::CLIENT_BURST.as_nanos() as u64;
        if cost == 0 {
            return Ok(()); // No limit.
        }
        let mut used = self.0.load(Relaxed);
        loop {
            let from = used.max(now);
            if from - now > BURST {
                return Err(Duration::from_nanos(from - now - BURST));
            }
            match self.0.compare_exchange_weak(used, from.saturating_add(cost), Relaxed, Relaxed) {
                Ok(_) => return Ok(()),
                Err(other) => used = other,
            }
        }
    }
}

/// Current usage across all connections that share a certificate. Anonymous connections are counted individually.
#[derive(Debug, Default)]
pub struct Allowance {
    calls: Bucket,
    bytes: Bucket,
    held: RequestMemory,
    pub(super) unread: super::unread::CertificateBudget,
}

/// Memory held by in-flight requests, in bytes. Small and large requests are counted separately, so that uploads do not
/// block small calls.
#[derive(Debug, Default)]
struct RequestMemory([AtomicUsize; 2]);

/// Node-wide limits and the current usage across all requests.
#[derive(Debug)]
pub struct Budget {
    began: Instant,
    call_cost: u64,
    kib_cost: u64,
    held: RequestMemory,
    forms: Semaphore,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(&config::Clients::default())
    }
}

impl Budget {
    /// Creates a budget with the configured rates.
    #[must_use]
    pub fn new(rates: &config::Clients) -> Self {
        const SECOND: u64 = 1_000_000_000;
        let cost = |per_second: u64| SECOND.checked_div(per_second).map_or(0, |cost| cost.max(1));
        Self {
            began: Instant::now(),
            call_cost: cost(rates.calls_per_second.into()),
            kib_cost: cost(u64::from(rates.mib_per_second) * 1024),
            held: RequestMemory::default(),
            forms: Semaphore::new(limits::STUDIO_LARGE_FORMS_MAX),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Counts a call against the certificate's rate limit.
    ///
    /// # Errors
    /// Fails if the certificate has exceeded its call rate.
    pub fn call(&self, of: &Allowance) -> Result<(), ExceededLimit> {
        let exceeded = |retry_after| ExceededLimit { limit: Limit::Calls, retry_after };
        of.calls.take(self.now(), self.call_cost).map_err(exceeded)
    }

    /// Waits for permission to read a large Studio form. Returns `None` after a timeout. Forms have a separate limit,
    /// because the page calls the services while the form is still in memory.
    pub async fn form(&self) -> Option<SemaphorePermit<'_>> {
        timeout(limits::STUDIO_FORM_WAIT, self.forms.acquire()).await.ok()?.ok()
    }

    /// Creates the memory counter for a request.
    #[must_use]
    pub fn request<'a>(&'a self, of: &'a Allowance) -> Memory<'a> {
        Memory { budget: self, of, bytes: 0, charged: [0; 2] }
    }

    /// Releases memory that [`Memory::detach`] kept reserved.
    pub fn release(&self, of: &Allowance, charge: Charge) {
        drop(Memory { budget: self, of, bytes: 0, charged: charge.0 });
    }
}

/// Reserved memory that must be passed to [`Budget::release`].
#[derive(Debug, Default)]
#[must_use]
pub struct Charge([usize; 2]);

/// Memory reserved for a request, released on drop.
#[derive(Debug)]
pub struct Memory<'a> {
    budget: &'a Budget,
    of: &'a Allowance,
    /// Size of the request so far.
    bytes: usize,
    /// Bytes charged to the small-request and large-request budgets.
    charged: [usize; 2],
}

impl Memory<'_> {
    /// Reserves memory for more bytes before they are read.
    ///
    /// # Errors
    /// Fails if there is not enough memory, or the certificate has exceeded its byte rate.
    pub fn take(&mut self, bytes: usize) -> Result<(), ExceededLimit> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes <= limits::TINY_REQUEST_BYTES {
            return Ok(()); // Not counted: smaller than the per-call overhead.
        }
        let cost = self.budget.kib_cost.saturating_mul(bytes.div_ceil(1024) as u64);
        let exceeded = |retry_after| ExceededLimit { limit: Limit::Bytes, retry_after };
        self.of.bytes.take(self.budget.now(), cost).map_err(exceeded)?;
        let class = usize::from(self.bytes > limits::LARGE_REQUEST_BYTES);
        self.charged[class] += bytes;
        let add =
            |held: &RequestMemory| held.0[class].fetch_add(bytes, Relaxed).saturating_add(bytes);
        let fits = limits::is_fair_share(
            add(&self.of.held),
            add(&self.budget.held),
            limits::REQUESTS_BYTES_MAX,
        );
        let retry_after = limits::REQUEST_MEMORY_RETRY;
        let full = ExceededLimit { limit: Limit::Memory, retry_after };
        if fits { Ok(()) } else { Err(full) }
    }

    /// Returns the size of the request so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps the memory reserved without borrowing the budget.
    pub fn detach(mut self) -> Charge {
        Charge(std::mem::take(&mut self.charged))
    }
}

impl Drop for Memory<'_> {
    fn drop(&mut self) {
        for (class, charged) in self.charged.into_iter().enumerate().filter(|(_, bytes)| *bytes > 0)
        {
            self.of.held.0[class].fetch_sub(charged, Relaxed);
            self.budget.held.0[class].fetch_sub(charged, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const MIB: usize = 1024 * 1024;

    fn budget(calls_per_second: u32, mib_per_second: u32) -> Budget {
        Budget::new(&config::Clients { calls_per_second, mib_per_second })
    }

    #[test]
    fn token_bucket_enforces_rate_and_burst() {
        const MS: u64 = 1_000_000;
        let burst = u64::try_from(limits::CLIENT_BURST.as_nanos()).unwrap();
        let (bucket, cost) = (Bucket::default(), 10 * MS);
        let at_once = |now| (0..10_000).take_while(|_| bucket.take(now, cost).is_ok()).count();
        assert_eq!(at_once(MS) as u64, burst / cost + 1);
        assert_eq!(bucket.take(MS, cost), Err(Duration::from_millis(10)));
        assert_eq!(at_once(501 * MS), 50);
        assert_eq!(bucket.take(501 * MS, 0), Ok(()), "a cost of 0 means no limit");
        // A very large request is allowed once. The next requests must wait until the tokens are refilled.
        let bucket = Bucket::default();
        assert_eq!(bucket.take(0, 3 * burst), Ok(()));
        assert_eq!(bucket.take(0, cost), Err(Duration::from_nanos(2 * burst)));
        assert_eq!(bucket.take(2 * burst, cost), Ok(()));
    }

    #[test]
    fn calls_and_bytes_are_counted_by_certificate() {
        let (budget, of, other) = (budget(1, 1), Allowance::default(), Allowance::default());
        let refused = (0..1_000).find_map(|_| budget.call(&of).err()).unwrap();
        assert_eq!(refused.limit, Limit::Calls);
        assert_eq!(budget.call(&other), Ok(()));
        budget.request(&of).take(16 * MIB).unwrap();
        assert_eq!(budget.request(&of).take(2048).unwrap_err().limit, Limit::Bytes);
        assert!(budget.request(&of).take(10).is_ok(), "tiny requests count as calls");
        assert!(budget.request(&other).take(2048).is_ok());
    }

    #[test]
    fn memory_is_limited_per_certificate_and_reserved_for_small_requests() {
        let budget = budget(0, 0);
        let (greedy, other) = (Allowance::default(), Allowance::default());
        for size in [16 * MIB, MIB] {
            let mut held = Vec::new();
            let refused = loop {
                let mut memory = budget.request(&greedy);
                match memory.take(size) {
                    Ok(()) => held.push(memory),
                    Err(refused) => break refused,
                }
            };
            assert_eq!(refused.limit, Limit::Memory);
            assert_eq!(held.len(), limits::REQUESTS_BYTES_MAX / 2 / size);
            let second = Allowance::default();
            let take = |_| {
                Some(budget.request(&second)).and_then(|mut it| it.take(size).ok().map(|()| it))
            };
            let held_by_second: Vec<_> = (0..1_000).map_while(take).collect();
            assert_eq!(held_by_second.len(), held.len() / 2);
            assert!(budget.request(&other).take(size).is_ok());
            assert_eq!(budget.request(&greedy).take(2048).is_ok(), size > MIB);
        }
        for held in [&budget.held, &greedy.held, &other.held] {
            assert!(held.0.iter().all(|held| held.load(Relaxed) == 0), "all memory is released");
        }
    }

    #[test]
    fn detached_memory_counts_until_it_is_released() {
        let budget = Budget::new(&config::Clients { calls_per_second: 0, mib_per_second: 0 });
        let (allowance, all) = (Allowance::default(), limits::REQUESTS_BYTES_MAX / 2);
        let mut memory = budget.request(&allowance);
        memory.take(all).unwrap();
        let charge = memory.detach();
        assert!(budget.request(&allowance).take(all).is_err());
        budget.release(&allowance, charge);
        assert!(budget.request(&allowance).take(all).is_ok());
    }
}
