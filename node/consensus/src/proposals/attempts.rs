//! Decides whether a failed proposal is retried, and whether its outcome is known.

use crate::Error;

/// What has happened to a proposal so far.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// Whether an earlier attempt has failed.
    pub(super) is_retry: bool,
    /// Whether any attempt may have reached a log.
    pub(super) was_sent: bool,
}

impl Attempts {
    /// Records a failed attempt. Returns the error for the caller, unless another attempt should follow.
    pub(super) fn retry_after(&mut self, error: Error, has_time: bool) -> Result<(), Error> {
        // These errors describe only the last attempt. An earlier one may be in the log.
        let hides_outcome = self.is_retry && matches!(error, Error::Stale | Error::Stopped(_));
        let error = if hides_outcome { self.give_up(error) } else { error };
        self.is_retry = true;
        let may_succeed =
            error.is_transient() || (self.was_sent && matches!(error, Error::Timeout));
        match (may_succeed, has_time) {
            (true, true) => Ok(()),
            (true, false) => Err(self.give_up(error)),
            (false, _) => Err(error),
        }
    }

    /// Returns `error` if the command was certainly not applied, and [`Error::Timeout`] if that is unknown.
    pub(super) fn give_up(&self, error: Error) -> Error {
        if self.was_sent { Error::Timeout } else { error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_is_unknown_once_an_attempt_may_be_in_the_log() {
        use Error::{NoLeader, NotLeader, Stale, Timeout};
        // The columns are `is_retry`, `was_sent`, the error, whether there is time, and the result.
        for (is_retry, was_sent, error, has_time, expected) in [
            (false, false, NoLeader, true, "Ok(())"),
            (true, false, NoLeader, false, "Err(NoLeader)"),
            (true, true, NotLeader, true, "Ok(())"),
            (true, true, NotLeader, false, "Err(Timeout)"),
            (false, true, Timeout, true, "Ok(())"),
            (false, false, Timeout, true, "Err(Timeout)"),
            (false, true, Stale, true, "Err(Stale)"),
            (true, false, Stale, true, "Err(Stale)"),
            (true, true, Stale, true, "Ok(())"),
            (true, true, Stale, false, "Err(Timeout)"),
        ] {
            let case = format!("{is_retry} {was_sent} {error:?} {has_time}");
            let result = Attempts { is_retry, was_sent }.retry_after(error, has_time);
            assert_eq!(format!("{result:?}"), expected, "{case}");
        }
    }
}
