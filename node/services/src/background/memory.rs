//! Keeps freed memory for reuse while the node is busy, and returns it to the system afterwards.

use std::{sync::Arc, time::Duration};

use rookery_base::os;
use tokio_util::sync::CancellationToken;

use super::Background;

const INTERVAL: Duration = Duration::from_secs(1);
/// A node is idle if it uses less processor time than this in one interval.
const IDLE_TIME_MAX: Duration = Duration::from_millis(100);
/// The processor time after which trimming again is worthwhile.
const WORK_TIME_MIN: Duration = Duration::from_millis(100);

pub(super) async fn trim_when_idle(_: Arc<Background>, _: CancellationToken) {
    os::reuse_freed_memory();
    let (mut used, mut used_at_trim) = (Duration::ZERO, Duration::ZERO);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let before = used;
        used = os::process_time(std::process::id()).unwrap_or(before);
        if used < before + IDLE_TIME_MAX && used >= used_at_trim + WORK_TIME_MIN {
            used_at_trim = used;
            // This fails only while the runtime shuts down.
            drop(tokio::task::spawn_blocking(os::trim_heaps).await);
        }
    }
}
