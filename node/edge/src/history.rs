//! Metrics for the last hour: number of calls, failures, denials, and latency.
//!
//! ```text
//! call ─► counters: latency bucket +1, and failed or denied +1          (relaxed atomic additions, no lock)
//!            └── every 10 s: read and reset ─► a sample, one of 360     (the sampler's task)
//! ```
//!
//! A bucket's width is at most an eighth of the latency that it represents, so percentiles are accurate to within 12.5
//! %. This module uses its own array of counters, because recording into an hdrhistogram needs exclusive access or a
//! queue.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use rookery_base::{
    clock::{Clock, SystemClock},
    names::{DatabaseId, Timestamp},
};
use rookery_proto::monitoring::v1::Sample;
use tonic::Code;

use crate::{limits, metrics::Metrics};

/// Each power of two is divided into `1 << SUB_BITS` buckets.
const SUB_BITS: u32 = 3;
const SUB: u64 = 1 << SUB_BITS;
/// Latencies of 2^28 µs (268 s) or more share the last bucket. The maximum call timeout is shorter than that.
const TOP_BITS: u32 = 27;
const BUCKETS: usize = ((TOP_BITS - SUB_BITS + 2) as usize) * SUB as usize;

/// Outcome of a call, as shown to administrators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The call was served, even if the result was an error such as "not found".
    Answered,
    /// The node could not serve the call.
    Failed,
    /// The caller was denied.
    Denied,
}

impl Fate {
    /// Returns the outcome for a gRPC status code.
    #[must_use]
    pub fn of(code: Code) -> Self {
        match code {
            Code::Ok
            | Code::Cancelled
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unimplemented => Self::Answered,
            Code::Unknown
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss => Self::Failed,
            Code::PermissionDenied | Code::Unauthenticated => Self::Denied,
        }
    }
}

/// Call counters since the last sample, and the samples for the last hour.
pub struct History {
    buckets: [AtomicU64; BUCKETS],
    failed: AtomicU64,
    denied: AtomicU64,
    /// The samples, oldest first. Calls never lock this mutex.
    samples: Mutex<VecDeque<Sample>>,
}

impl Default for History {
    fn default() -> Self {
        Self {
            buckets: std::array::from_fn(|_| AtomicU64::new(0)),
            failed: AtomicU64::new(0),
            denied: AtomicU64::new(0),
            samples: Mutex::default(),
        }
    }
}

impl History {
    /// Counts a completed call.
    pub fn note(&self, code: Code, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(bucket) = self.buckets.get(bucket(us)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        match Fate::of(code) {
            Fate::Answered => {}
            Fate::Failed => {
                self.failed.fetch_add(1, Ordering::Relaxed);
            }
            Fate::Denied => {
                self.denied.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Records a sample covering all calls since the previous sample. `from` is the start time of the sample.
    fn close(&self, from: Timestamp, counted: Duration) {
        let counts: Vec<u64> =
            self.buckets.iter().map(|bucket| bucket.swap(0, Ordering::Relaxed)).collect();
        let calls = counts.iter().sum();
        // A concurrent call may have its latency counted in this sample and its failure in the next. `min` ensures that
        // a sample never has more failed calls than total calls.
        let taken = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed).min(calls);
        let sample = Sample {
            from_unix_ms: from.0,
            duration_ms: u32::try_from(counted.as_millis()).unwrap_or(u32::MAX),
            calls,
            failed: taken(&self.failed),
            denied: taken(&self.denied),
            p50_us: percentile(&counts, calls, 50),
            p99_us: percentile(&counts, calls, 99),
        };
        self.keep(sample);
    }

    /// Adds a sample and removes old ones. If the clock was set back, also removes the samples that are now in the
    /// future.
    fn keep(&self, sample: Sample) {
        let mut samples = self.samples.lock();
        let from = sample.from_unix_ms;
        while samples.back().is_some_and(|last| last.from_unix_ms >= from) {
            samples.pop_back();
        }
        let kept = i64::try_from(limits::METRICS_KEPT.as_millis()).unwrap_or(i64::MAX);
        let oldest = from.saturating_sub(kept);
        while samples.front().is_some_and(|first| first.from_unix_ms <= oldest) {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Returns the samples for the last hour, oldest first.
    #[must_use]
    pub fn samples(&self) -> Vec<Sample> {
        self.samples.lock().iter().cloned().collect()
    }
}

/// A request extension that receives the database of the call. The name is known only after the request is decoded.
#[derive(Clone, Default)]
pub(crate) struct CalledDatabase(Arc<OnceLock<DatabaseId>>);

impl CalledDatabase {
    /// Sets the database, unless it is already set.
    pub(crate) fn set(&self, id: DatabaseId) {
        self.0.get_or_init(|| id);
    }

    /// Returns the database, or `None` if the call names no existing database.
    pub(crate) fn get(&self) -> Option<DatabaseId> {
        self.0.get().copied()
    }
}

/// The histories of the databases that were called in the last hour.
#[derive(Default)]
pub(crate) struct DatabaseHistories(RwLock<BTreeMap<DatabaseId, Arc<History>>>);

impl DatabaseHistories {
    /// Counts a completed call to a database.
    pub(crate) fn note(&self, id: DatabaseId, code: Code, took: Duration) {
        {
            let all = self.0.read();
            match all.get(&id) {
                Some(history) => return history.note(code, took),
                None if all.len() >= limits::METRICS_DATABASES_MAX => return,
                None => {}
            }
        }
        let mut all = self.0.write();
        if all.len() < limits::METRICS_DATABASES_MAX {
            all.entry(id).or_default().note(code, took);
        }
    }

    /// Records a sample for each database, and forgets those without calls in the last hour.
    fn close(&self, from: Timestamp, counted: Duration) {
        // Works on a copy, so that calls do not wait for the lock.
        let all = self.0.read().clone();
        for (id, history) in all {
            history.close(from, counted);
            let is_idle = history.samples.lock().iter().rev().all(|sample| sample.calls == 0);
            if is_idle {
                self.0.write().remove(&id);
            }
        }
    }

    /// Returns a database's sample for each sample of the node. Returns no samples if the limit excludes the database.
    pub(crate) fn samples(&self, id: DatabaseId, of_node: Vec<Sample>) -> Vec<Sample> {
        let all = self.0.read();
        let own = match all.get(&id) {
            Some(history) => history.samples(),
            None if all.len() >= limits::METRICS_DATABASES_MAX => return Vec::new(),
            None => Vec::new(),
        };
        let mut own: BTreeMap<i64, Sample> =
            own.into_iter().map(|sample| (sample.from_unix_ms, sample)).collect();
        let samples = of_node.into_iter().map(|Sample { from_unix_ms, duration_ms, .. }| {
            let idle = Sample { from_unix_ms, duration_ms, ..Sample::default() };
            own.remove(&from_unix_ms).unwrap_or(idle)
        });
        samples.collect()
    }
}

/// Returns the bucket for a latency.
fn bucket(us: u64) -> usize {
    let index = match us.checked_ilog2() {
        Some(bits) if bits >= SUB_BITS => {
            let shift = bits - SUB_BITS;
            u64::from(shift + 1) * SUB + ((us >> shift) - SUB)
        }
        Some(_) | None => us,
    };
    usize::try_from(index).unwrap_or(usize::MAX).min(BUCKETS - 1)
}

/// Returns the midpoint of a bucket in microseconds.
fn middle(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < SUB {
        return bucket;
    }
    let shift = bucket / SUB - 1;
    let from = (SUB + bucket % SUB) << shift;
    from + (1_u64 << shift) / 2
}

/// Returns a latency percentile in microseconds: at least 1, or 0 if there were no calls.
fn percentile(counts: &[u64], calls: u64, percent: u64) -> u64 {
    let rank = calls.saturating_mul(percent).div_ceil(100);
    let mut seen = 0;
    for (bucket, count) in counts.iter().enumerate() {
        seen += count;
        if seen >= rank && seen > 0 {
            return middle(bucket).max(1);
        }
    }
    0
}

/// Returns the time until the next sample and the start of its interval. Samples end at multiples of the interval. If
/// the next multiple is less than half an interval away, the one after it is used. This happens after startup, or if
/// the last sample was taken slightly too early.
fn next_sample(now: Timestamp, every_ms: i64) -> (Duration, Timestamp) {
    let left = every_ms - now.0.rem_euclid(every_ms);
    let left = if left < every_ms / 2 { left + every_ms } else { left };
    let wait = Duration::from_millis(u64::try_from(left).unwrap_or(1));
    (wait, Timestamp(now.0.saturating_add(left).saturating_sub(every_ms)))
}

/// Creates samples at multiples of the interval, so that samples are aligned across nodes.
pub async fn sample_regularly(metrics: &Metrics) {
    let every = i64::try_from(limits::METRICS_INTERVAL.as_millis()).unwrap_or(i64::MAX);
    let mut counted = Instant::now();
    loop {
        let (wait, from) = next_sample(SystemClock.wall(), every);
        tokio::time::sleep(wait).await;
        // The databases come first, because a sample of the node without one of a database means "no calls".
        metrics.databases.close(from, counted.elapsed());
        metrics.history.close(from, counted.elapsed());
        counted = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn last(history: &History) -> Sample {
        history.samples().last().cloned().unwrap_or_default()
    }

    #[test]
    fn bucket_width_is_at_most_an_eighth_of_the_latency() {
        let sizes = (0..27).flat_map(|bits| [(1 << bits) - 1, 1 << bits, 3 << bits]);
        for us in (0..5_000_u64).chain(sizes) {
            let middle = middle(bucket(us));
            let off = middle.abs_diff(us);
            assert!(off * 8 <= us.max(1), "{us} µs became {middle}");
        }
        for pair in (0..1_000_000_u64).step_by(7).collect::<Vec<_>>().windows(2) {
            assert!(bucket(pair[0]) <= bucket(pair[1]), "{pair:?}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
        assert_eq!(bucket(1 << TOP_BITS), BUCKETS - SUB as usize);
    }

    #[test]
    fn sample_covers_the_calls_since_the_previous_sample() {
        let history = History::default();
        history.close(Timestamp(0), ms(3_000));
        assert_eq!(last(&history), Sample { duration_ms: 3_000, ..Sample::default() });
        for n in 0..100 {
            let code = match n {
                0..3 => Code::PermissionDenied,
                3..5 => Code::Unavailable,
                5..9 => Code::NotFound,
                _ => Code::Ok,
            };
            history.note(code, if n == 99 { ms(800) } else { ms(2) });
        }
        history.close(Timestamp(10_000), ms(10_000));
        let sample = last(&history);
        assert_eq!((sample.calls, sample.failed, sample.denied), (100, 2, 3));
        assert!((1_800..=2_200).contains(&sample.p50_us), "{sample:?}");
        assert!((1_800..=2_200).contains(&sample.p99_us), "p99 is 2 ms: {sample:?}");
        history.note(Code::Ok, ms(800));
        history.close(Timestamp(20_000), ms(10_000));
        let sample = last(&history);
        assert_eq!((sample.calls, sample.failed, sample.denied), (1, 0, 0));
        assert!((700_000..=900_000).contains(&sample.p50_us) && sample.p99_us == sample.p50_us);
        history.note(Code::Ok, Duration::ZERO);
        history.close(Timestamp(30_000), ms(10_000));
        assert_eq!(last(&history).p50_us, 1, "latency is never zero");
    }

    #[test]
    fn history_keeps_one_hour_in_chronological_order() {
        let history = History::default();
        let times = |history: &History| -> Vec<i64> {
            history.samples().iter().map(|it| it.from_unix_ms).collect()
        };
        (0..1_000).for_each(|n| history.close(Timestamp(n * 10_000), ms(10_000)));
        let kept = times(&history);
        assert_eq!((kept.len(), kept[0], kept[359]), (360, 6_400_000, 9_990_000));
        // The clock is set back: later samples are removed.
        history.close(Timestamp(9_000_000), ms(10_000));
        let kept = times(&history);
        assert!(kept.is_sorted() && kept.last() == Some(&9_000_000) && kept.len() == 261);
        // The clock is set forward: samples older than an hour are removed.
        history.close(Timestamp(90_000_000), ms(10_000));
        assert_eq!(times(&history), [90_000_000]);
    }

    #[test]
    fn databases_are_counted_separately_up_to_the_limit() {
        let (node, databases) = (History::default(), DatabaseHistories::default());
        let close = |from: i64| {
            databases.close(Timestamp(from), ms(10_000));
            node.close(Timestamp(from), ms(10_000));
        };
        let calls = |id: u64| -> Vec<u64> {
            databases.samples(DatabaseId(id), node.samples()).iter().map(|it| it.calls).collect()
        };
        let note = |id: u64| databases.note(DatabaseId(id), Code::Ok, ms(1));
        close(0);
        note(1);
        note(1);
        close(10_000);
        assert_eq!((calls(1), calls(2)), (vec![0, 2], vec![0, 0]));

        let excluded = limits::METRICS_DATABASES_MAX as u64 + 1;
        (2..=excluded).for_each(note);
        close(20_000);
        assert_eq!(calls(2), [0, 0, 1]);
        assert!(calls(excluded).is_empty());

        close(3_620_000); // After an idle hour, there is room again.
        note(excluded);
        close(3_630_000);
        assert_eq!(calls(excluded), [0, 1]);
    }

    #[test]
    fn samples_are_aligned_to_the_interval() {
        for (now, wait, from) in [
            (0, 10_000, 0),
            (1, 9_999, 0),
            (9_999, 10_001, 10_000),
            (5_000, 5_000, 0),
            (5_001, 14_999, 10_000),
            (10_000, 10_000, 10_000),
            (1_795_334_404_321, 5_679, 1_795_334_400_000),
            (-1, 10_001, 0),
        ] {
            assert_eq!(next_sample(Timestamp(now), 10_000), (ms(wait), Timestamp(from)), "{now}");
        }
    }
}
