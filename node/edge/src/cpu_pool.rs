//! Limits the number of concurrent CPU-intensive jobs, such as deriving a key from a password, which takes up to a
//! second. Further jobs wait in a bounded queue.

use std::sync::Arc;

use rookery_proto::Reason;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};

use crate::{convert, limits};

/// Node-wide limits on running and queued jobs.
#[derive(Debug)]
pub struct Work {
    /// Permits for running and waiting jobs.
    admitted: Arc<Semaphore>,
    /// Permits for running jobs.
    running: Arc<Semaphore>,
}

impl Default for Work {
    fn default() -> Self {
        Self::new(limits::CERTIFICATE_WORK_MAX, limits::CERTIFICATE_WORK_WAITING_MAX)
    }
}

impl Work {
    fn new(running_max: usize, waiting_max: usize) -> Self {
        Self {
            admitted: Arc::new(Semaphore::new(running_max + waiting_max)),
            running: Arc::new(Semaphore::new(running_max)),
        }
    }

    /// Runs `job` on a blocking thread once a slot is free. A job still counts as running after its call was cancelled,
    /// so that cancelled calls cannot exceed the concurrency limit.
    ///
    /// # Errors
    /// RESOURCE_EXHAUSTED if too many jobs are waiting; INTERNAL if the job did not finish.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let place = self.place().await?;
        let working = tokio::task::spawn_blocking(move || {
            let done = job();
            drop(place);
            done
        });
        working.await.map_err(|error| convert::internal("A worker task failed", error))
    }

    async fn place(&self) -> Result<(OwnedSemaphorePermit, OwnedSemaphorePermit), Status> {
        let admitted = self.admitted.clone().try_acquire_owned().map_err(|_| busy())?;
        // The semaphore is never closed.
        let running = self.running.clone().acquire_owned().await.map_err(|_| busy())?;
        Ok((admitted, running))
    }
}

fn busy() -> Status {
    convert::Answer::new(
        Code::ResourceExhausted,
        Reason::LimitExceeded,
        "This node is processing too many certificates and PKCS#12 files. Retry in a moment, or use another node.",
    )
    .retry()
    .status()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn jobs_beyond_the_queue_limit_are_refused() {
        let work = Arc::new(Work::new(1, 1));
        let (release, wait) = mpsc::channel::<()>();
        let first = tokio::spawn({
            let work = work.clone();
            async move { work.run(move || wait.recv().is_ok()).await }
        });
        while work.running.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let second = tokio::spawn({
            let work = work.clone();
            async move { work.run(|| true).await }
        });
        while work.admitted.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        let third = work.run(|| true).await.unwrap_err();
        assert_eq!(third.code(), Code::ResourceExhausted);
        release.send(()).unwrap();
        assert!(first.await.unwrap().unwrap() && second.await.unwrap().unwrap());
        assert!(work.run(|| true).await.unwrap(), "the slots are free again");
    }

    #[tokio::test]
    async fn cancelled_call_keeps_its_slot_until_its_job_ends() {
        let work = Arc::new(Work::new(1, 0));
        let (release, wait) = mpsc::channel::<()>();
        let call = tokio::spawn({
            let work = work.clone();
            async move { work.run(move || wait.recv().is_ok()).await }
        });
        while work.running.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
        assert_eq!(work.run(|| true).await.unwrap_err().code(), Code::ResourceExhausted);
        release.send(()).unwrap();
        while work.admitted.available_permits() == 0 {
            tokio::task::yield_now().await;
        }
        assert!(work.run(|| true).await.unwrap());
    }
}
