//! The retry policy: attempts, timeouts and backoff.

use std::time::Duration;

/// Retry limits for one call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Maximum number of attempts, including the first.
    pub attempts_max: u32,
    /// Per-attempt timeout, after which the next node is tried.
    pub attempt_timeout: Duration,
    /// Backoff before the first retry. It doubles with each retry.
    pub pause_min: Duration,
    /// Upper bound on the exponential backoff.
    pub pause_max: Duration,
    /// Upper bound on a retry delay requested by a node.
    pub asked_pause_max: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            attempts_max: 40,
            attempt_timeout: Duration::from_secs(10),
            pause_min: Duration::from_millis(25),
            pause_max: Duration::from_secs(1),
            asked_pause_max: Duration::from_secs(5),
        }
    }
}

impl Policy {
    /// Returns a policy with a single attempt: errors are returned to the caller without a retry.
    #[must_use]
    pub fn once() -> Self {
        Self { attempts_max: 1, attempt_timeout: Duration::MAX, ..Self::default() }
    }

    /// Returns the exponential backoff after attempt number `attempt` (starting at 1). `fraction` (0 to 1) adds jitter,
    /// scaling the delay to between 50% and 100%. A longer delay requested by the node takes precedence, up to
    /// `asked_pause_max`.
    #[must_use]
    pub fn pause(&self, attempt: u32, retry_after: Option<Duration>, fraction: f64) -> Duration {
        let doubled = self.pause_min.saturating_mul(1 << attempt.saturating_sub(1).min(16));
        let whole = doubled.min(self.pause_max);
        let jittered = whole.mul_f64(0.5 + fraction.clamp(0.0, 1.0) / 2.0);
        jittered.max(retry_after.unwrap_or_default().min(self.asked_pause_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_is_exponential_jittered_and_bounded() {
        let ms = Duration::from_millis;
        let check = |attempt, retry_after, fraction, expected| {
            assert_eq!(Policy::default().pause(attempt, retry_after, fraction), expected);
        };
        check(1, None, 1.0, ms(25));
        check(1, None, 0.0, Duration::from_micros(12_500));
        check(2, None, 1.0, ms(50));
        check(5, None, 1.0, ms(400));
        check(7, None, 1.0, ms(1000));
        check(4_000_000_000, None, 1.0, ms(1000));
        check(1, Some(ms(300)), 0.5, ms(300));
        check(7, Some(ms(300)), 1.0, ms(1000));
        check(1, Some(Duration::from_secs(3600)), 0.5, ms(5000));
        check(1, None, f64::INFINITY, ms(25));
    }
}
