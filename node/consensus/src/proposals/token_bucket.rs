//! Token buckets, which allow a burst and then a steady rate.

use std::time::Duration;

/// The limits of a token bucket.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rate {
    /// Tokens in a full bucket.
    pub burst: u32,
    /// Time to refill one token.
    pub refill: Duration,
}

/// A token bucket on the boot clock. It starts full.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenBucket {
    rate: Rate,
    left: u32,
    /// The time up to which refills are counted; `None` before the first use.
    refilled: Option<Duration>,
}

impl TokenBucket {
    pub(crate) fn new(rate: Rate) -> Self {
        Self { rate, left: rate.burst, refilled: None }
    }

    /// Returns the tokens that are left at `now`.
    pub(crate) fn left(&mut self, now: Duration) -> u32 {
        let since = *self.refilled.get_or_insert(now);
        let refills = now.saturating_sub(since).as_millis() / self.rate.refill.as_millis().max(1);
        let refills = u32::try_from(refills).unwrap_or(u32::MAX);
        if refills > 0 {
            self.left = self.left.saturating_add(refills).min(self.rate.burst);
            self.refilled = Some(since + self.rate.refill.saturating_mul(refills));
        }
        self.left
    }

    /// Takes a token; returns false if the budget is exhausted.
    pub(crate) fn take(&mut self, now: Duration) -> bool {
        self.take_many(1, now)
    }

    /// Takes all of these tokens, or none and returns false.
    pub(crate) fn take_many(&mut self, tokens: u32, now: Duration) -> bool {
        self.left(now).checked_sub(tokens).map(|left| self.left = left).is_some()
    }

    /// Returns a token to the bucket.
    pub(crate) fn give_back(&mut self) {
        self.left = self.left.saturating_add(1).min(self.rate.burst);
    }

    pub(crate) fn is_full(&mut self, now: Duration) -> bool {
        self.left(now) == self.rate.burst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_allows_a_burst_and_then_refills_slowly() {
        let second = Duration::from_secs;
        let mut budget = TokenBucket::new(Rate { burst: 3, refill: second(5) });
        let mut taken =
            |at: u64, times: usize| (0..times).filter(|_| budget.take(second(at))).count();
        assert_eq!(taken(100, 10), 3);
        assert_eq!(taken(104, 10), 0);
        assert_eq!(taken(105, 10), 1);
        assert_eq!(
            taken(109, 10),
            0,
            "refills are timed from the last refill, not from the last check"
        );
        assert_eq!(taken(110, 10), 1);
        assert_eq!(taken(100_000, 10), 3);
        assert!(!budget.is_full(second(100_000)));
        budget.give_back();
        assert!(budget.take(second(100_000)));
    }
}
