//! Limits the total rate of all clients. Operations start at fixed intervals, whether earlier ones have completed or
//! not (open loop). The number of clients limits the concurrency.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum lag that the workload tries to make up. Operations that are further behind schedule are skipped.
const CATCH_UP: Duration = Duration::from_secs(1);

/// The schedule of operations.
pub(crate) struct Pace(Mutex<Schedule>);

struct Schedule {
    distance: Option<Duration>,
    next: Instant,
}

fn distance(per_second: Option<f64>) -> Option<Duration> {
    let per_second = per_second.filter(|rate| *rate > 0.0)?;
    Some(Duration::from_secs_f64(1.0 / per_second))
}

impl Pace {
    /// Creates a schedule with this many operations per second. `None` means no limit.
    #[must_use]
    pub(crate) fn new(per_second: Option<f64>) -> Self {
        Self(Mutex::new(Schedule { distance: distance(per_second), next: Instant::now() }))
    }

    /// Changes the rate.
    pub(crate) fn set(&self, per_second: Option<f64>) {
        let schedule = &mut *self.0.lock();
        (schedule.distance, schedule.next) = (distance(per_second), Instant::now());
    }

    /// Waits until the next operation may start.
    pub(crate) async fn turn(&self) {
        let turn = {
            let schedule = &mut *self.0.lock();
            let Some(distance) = schedule.distance else { return };
            let earliest = Instant::now().checked_sub(CATCH_UP);
            let turn = earliest.map_or(schedule.next, |earliest| schedule.next.max(earliest));
            schedule.next = turn + distance;
            turn
        };
        tokio::time::sleep_until(turn.into()).await;
    }
}
