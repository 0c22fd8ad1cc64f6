//! Background jobs and their supervisor.
//!
//! A module lists its jobs in a table of [`Job`]s, and [`Jobs`] runs them. `server/jobs.golden.txt` lists all jobs.
//!
//! **Invariant:** if a job fails unexpectedly, the node stops. Otherwise the node would continue without the job,
//! possibly unnoticed.

use std::{fmt::Display, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// What happens to a job when the node shuts down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownPolicy {
    /// The job is cancelled immediately, even in the middle of its work.
    Drop,
    /// The job watches its cancellation token and finishes on its own.
    Finish,
}

/// A background job. `T` is the data that it works on.
pub struct Job<T: 'static> {
    /// What the job does.
    pub name: &'static str,
    /// When the job runs.
    pub when: &'static str,
    /// What happens to the job when the node shuts down.
    pub at_end: ShutdownPolicy,
    /// The function that runs the job.
    pub run: fn(Arc<T>, CancellationToken) -> BoxFuture<'static, ()>,
}

/// Runs jobs until the node stops.
pub struct Jobs {
    tasks: TaskTracker,
    stop: CancellationToken,
    on_fatal: Arc<dyn Fn(String) + Send + Sync>,
}

impl Jobs {
    /// Creates a supervisor. `on_fatal` stops the node for the given reason.
    #[must_use]
    pub fn new(on_fatal: Arc<dyn Fn(String) + Send + Sync>) -> Self {
        Self { tasks: TaskTracker::new(), stop: CancellationToken::new(), on_fatal }
    }

    /// Starts all jobs in a table.
    pub fn start<T: Send + Sync>(&self, jobs: &[Job<T>], of: &Arc<T>) {
        for job in jobs {
            self.spawn(job.name, job.at_end, (job.run)(of.clone(), self.stop.clone()));
        }
    }

    /// Starts an additional task, which is stopped together with the jobs.
    pub fn spawn(
        &self,
        name: &'static str,
        at_end: ShutdownPolicy,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (stop, on_fatal) = (self.stop.clone(), self.on_fatal.clone());
        let work = AssertUnwindSafe(work).catch_unwind();
        self.tasks.spawn(async move {
            let ended = match at_end {
                ShutdownPolicy::Finish => work.await,
                ShutdownPolicy::Drop => tokio::select! {
                    ended = work => ended,
                    () = stop.cancelled() => Ok(()),
                },
            };
            if ended.is_err() {
                on_fatal(format!(
                    "the background job \"{name}\" failed unexpectedly; see the log for details"
                ));
            }
        });
    }

    /// Returns whether the jobs are being stopped.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Stops all jobs and waits up to `patience` for them to exit.
    pub async fn end(&self, patience: Duration) {
        self.stop.cancel();
        self.tasks.close();
        drop(tokio::time::timeout(patience, self.tasks.wait()).await);
    }
}

/// Runs `round` immediately and then repeatedly, sleeping for `pause` in between. Errors are logged, and the next round
/// acts as the retry.
pub async fn every<F, E: Display>(pause: Duration, mut round: impl FnMut() -> F)
where
    F: Future<Output = Result<(), E>>,
{
    loop {
        if let Err(error) = round().await {
            tracing::debug!(%error, "background job failed; will retry");
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn panicking_job_stops_the_node_and_the_other_jobs() {
        let (fatal, mut reasons) = tokio::sync::mpsc::unbounded_channel();
        let jobs = Jobs::new(Arc::new(move |why| drop(fatal.send(why))));
        let finished = Arc::new(AtomicUsize::new(0));
        const JOBS: &[Job<AtomicUsize>] = &[
            Job {
                name: "finishes",
                when: "once",
                at_end: ShutdownPolicy::Finish,
                run: |finished, stop| {
                    Box::pin(async move {
                        stop.cancelled().await;
                        finished.fetch_add(1, Ordering::Relaxed);
                    })
                },
            },
            Job {
                name: "is dropped",
                when: "never",
                at_end: ShutdownPolicy::Drop,
                run: |_, _| Box::pin(std::future::pending()),
            },
        ];
        jobs.start(JOBS, &finished);
        #[allow(clippy::panic)]
        jobs.spawn("panics", ShutdownPolicy::Drop, async { panic!("as a test") });
        let why = reasons.recv().await.unwrap_or_default();
        assert!(why.contains("\"panics\""), "{why}");
        jobs.end(Duration::from_secs(10)).await;
        assert_eq!(finished.load(Ordering::Relaxed), 1);
    }
}
