//! Arguments that several kinds of writes share: preconditions, and expiry and refresh times.

use clap::Args;
use rookery_client::proto::document::v1::{Precondition, precondition::Condition};

use super::{CommandError, output::time};

#[derive(Debug, Args)]
pub(super) struct ConditionArgs {
    /// Fail unless the current etag matches this value
    #[arg(long, conflicts_with = "new")]
    etag: Option<String>,
    /// Fail if the document or value already exists
    #[arg(long)]
    new: bool,
}

impl ConditionArgs {
    pub(super) fn into_condition(self) -> Option<Condition> {
        self.etag.map(Condition::Etag).or(self.new.then_some(Condition::MustNotExist(true)))
    }
}

pub(super) fn precondition(condition: Option<Condition>) -> Option<Precondition> {
    condition.map(|condition| Precondition { condition: Some(condition) })
}

/// An expiry or refresh time: a duration from now, an RFC 3339 time, or `never`.
#[derive(Debug, Clone, Copy, Default, serde::Deserialize)]
#[serde(try_from = "String")]
pub(super) struct DueTime {
    /// 0 means never.
    pub(super) unix_ms: i64,
    is_relative: bool,
}

impl std::str::FromStr for DueTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse_at(text, jiff::Timestamp::now())
    }
}

impl DueTime {
    /// Parses a time in JSON. Accepts only the numbers that [`time`] writes, because others could be seconds.
    pub(super) fn from_json(
        json: &serde_json::Value,
        now: jiff::Timestamp,
    ) -> Result<Self, &'static str> {
        match json.as_i64().filter(|unix_ms| *unix_ms > 0 && time(*unix_ms).is_number()) {
            Some(unix_ms) => Ok(Self { unix_ms, is_relative: false }),
            None => Self::parse_at(json.as_str().unwrap_or_default(), now),
        }
    }

    /// Parses a time. A duration is counted from `now`.
    pub(super) fn parse_at(text: &str, now: jiff::Timestamp) -> Result<Self, &'static str> {
        const EXPECTED: &str =
            "expected a duration such as 30m, a time such as 2030-01-31T12:00:00Z, or \"never\"";
        if text == "never" {
            return Ok(Self::default());
        }
        let duration = super::duration(text).ok();
        let timestamp = match duration {
            Some(duration) => now.checked_add(duration),
            None => text.parse(),
        };
        let unix_ms = timestamp.map_err(|_| EXPECTED)?.as_millisecond();
        if unix_ms <= 0 {
            return Err("the time must be after 1970-01-01T00:00:00Z");
        }
        Ok(Self { unix_ms, is_relative: duration.is_some() })
    }
}

impl TryFrom<String> for DueTime {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Converts the error of a write with time options. A retry must send the same times, so if the outcome is unknown, the
/// error gives the absolute time for each duration.
pub(super) fn retry_error(
    error: rookery_client::Error,
    options: &[(&str, Option<DueTime>)],
) -> CommandError {
    let is_unknown = matches!(error, rookery_client::Error::Unknown { .. });
    let mut error = CommandError::from(error);
    for (option, due) in options {
        if let Some(due) = due.filter(|due| is_unknown && due.is_relative) {
            error = error.hint(&format!("When retrying, use {option} {}", time(due.unix_ms)));
        }
    }
    error
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn times_are_absolute_relative_or_never() {
        let parse = |text: &str| text.parse::<DueTime>().ok().map(|due| due.unix_ms);
        assert_eq!(parse("never"), Some(0));
        assert_eq!(parse("2027-01-15T09:00:00+01:00"), Some(1_800_000_000_000));
        let now = jiff::Timestamp::now().as_millisecond();
        assert_eq!((parse("30m").unwrap() - now) / 60_000, 30);
        for invalid in ["", "soon", "-5s", "2027-01-15T09:00:00", "1970-01-01T00:00:00Z"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn unknown_outcome_names_the_time_for_the_retry() {
        let last = rookery_client::Failure::from_status(&tonic::Status::unavailable("gone"));
        let unknown =
            rookery_client::Error::Unknown { request_id: uuid::Uuid::nil(), last: Box::new(last) };
        let due = DueTime { unix_ms: 1_800_000_000_000, is_relative: true };
        let text =
            retry_error(unknown, &[("--expires", Some(due)), ("--refresh", None)]).to_string();
        assert!(text.ends_with("use --expires \"2027-01-15T08:00:00Z\""), "{text}");
    }
}
