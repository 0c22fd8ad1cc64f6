//! Times and durations in form fields. Formatting is lossless, so an unchanged field keeps its value.

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use rookery_base::duration::{self, UNITS};

use super::words;

/// Formats a time in UTC; empty for 0. A time after the year 9999 is shown as milliseconds.
pub(crate) fn format_time(unix_ms: i64) -> String {
    match Timestamp::from_millisecond(unix_ms) {
        Ok(_) if unix_ms == 0 => String::new(),
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S%.f").to_string(),
        Err(_) => unix_ms.to_string(),
    }
}

/// Parses a time after 1970, which is in UTC unless it has an offset. Returns 0 for an empty field.
pub(crate) fn parse_time(text: &str) -> Option<i64> {
    let text = text.trim();
    if text.is_empty() {
        return Some(0);
    }
    if let Ok(unix_ms) = text.parse::<i64>() {
        return (unix_ms > 0 && Timestamp::from_millisecond(unix_ms).is_err()).then_some(unix_ms);
    }
    let in_utc = |_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?);
    let time = text.parse::<Timestamp>().or_else(in_utc).ok()?;
    Some(time.as_millisecond()).filter(|unix_ms| *unix_ms > 0)
}

/// Formats a duration in the largest unit that divides it evenly, such as `90 days`; empty for 0.
pub(crate) fn format_duration(seconds: u64) -> String {
    let unit = UNITS.iter().find(|(_, length)| seconds > 0 && seconds.is_multiple_of(*length));
    unit.map_or_else(String::new, |(name, length)| {
        format!("{} {}", seconds / length, words::plural(seconds / length, name))
    })
}

/// Parses a duration such as `90 days` or `90d`, which must be a whole number of seconds.
pub(crate) fn parse_duration(text: &str) -> Option<u64> {
    duration::parse(text).filter(|it| it.subsec_nanos() == 0).map(|it| it.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_round_trip_and_default_to_utc() {
        for unix_ms in [0, 1, 1_795_334_400_000, 1_795_334_407_120, i64::MAX] {
            assert_eq!(parse_time(&format_time(unix_ms)), Some(unix_ms));
        }
        for text in ["2026-11-22 08:00", " 2026-11-22T08:00:00Z", "2026-11-22 09:00+01:00"] {
            assert_eq!(parse_time(text), Some(1_795_334_400_000), "{text}");
        }
        for text in ["2027", "-1", "tomorrow", "2026-02-30 08:00", "1970-01-01 00:00"] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }

    #[test]
    fn durations_round_trip_and_need_a_unit() {
        for seconds in [1, 90, 3_600, 90_000, 86_400_000, u64::MAX] {
            assert_eq!(parse_duration(&format_duration(seconds)), Some(seconds));
        }
        assert_eq!(format_duration(172_800), "2 days");
        assert_eq!(parse_duration("30m"), Some(1_800));
        for text in ["", "30", "d", "0s", "-1d", "1.5h", "5ms", "3 months", "999999999999999999d"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
