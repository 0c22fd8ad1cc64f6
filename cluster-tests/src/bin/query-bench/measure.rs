//! Measures latencies and rates.

use std::{
    fmt,
    time::{Duration, Instant},
};

use anyhow::Result;
use futures::future::try_join_all;

/// The measurements for one kind of call, collected over several rounds.
#[derive(Default)]
pub(crate) struct Samples {
    latencies: Vec<Duration>,
    elapsed: Duration,
}

impl Samples {
    /// Repeats the call on each client until `duration` has passed.
    pub(crate) async fn record<C>(
        &mut self,
        duration: Duration,
        clients: &mut [C],
        call: impl AsyncFn(&mut C) -> Result<()>,
    ) -> Result<()> {
        let start = Instant::now();
        let loops = clients.iter_mut().map(async |client| {
            let mut latencies = Vec::new();
            while latencies.is_empty() || start.elapsed() < duration {
                latencies.push(timed(call(&mut *client)).await?);
            }
            anyhow::Ok(latencies)
        });
        self.latencies.extend(try_join_all(loops).await?.concat());
        self.elapsed += start.elapsed();
        self.latencies.sort();
        Ok(())
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64()
    }

    fn percentile_ms(&self, percent: usize) -> f64 {
        let latency = self.latencies.get(self.latencies.len() * percent / 100);
        latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}

impl fmt::Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (p50, p99) = (self.percentile_ms(50), self.percentile_ms(99));
        write!(f, "p50 {p50:.3} ms, p99 {p99:.3} ms, {:.0}/s", self.per_second())
    }
}

pub(crate) async fn timed<T>(work: impl Future<Output = Result<T>>) -> Result<Duration> {
    let start = Instant::now();
    work.await?;
    Ok(start.elapsed())
}
