//! Expiry and refresh times in files.

use std::fmt;

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use serde::{Deserialize, Deserializer, de};

/// Milliseconds since 1970; 0 means never. Durations are not accepted, because a resumed import would compute different
/// times from them.
#[derive(Clone, Copy, Default)]
pub(super) struct Time(pub i64);

impl Time {
    /// Returns an RFC 3339 string, or the number if the time is too far in the future for that.
    pub(super) fn to_json(self) -> serde_json::Value {
        Timestamp::from_millisecond(self.0).map_or(self.0.into(), |time| time.to_string().into())
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        if text == "never" {
            return Some(Self(0));
        }
        let time = text.parse::<Timestamp>().ok().or_else(|| {
            // RavenDB omits the offset of some UTC times, and .NET's latest time is just outside the range of jiff.
            let civil: DateTime = text.trim_end_matches('Z').parse().ok()?;
            let nearest = if civil.year() > 0 { Timestamp::MAX } else { Timestamp::MIN };
            Some(Offset::UTC.to_timestamp(civil).unwrap_or(nearest))
        })?;
        Some(Self(time.as_millisecond().max(1)))
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Visitor)
    }
}

struct Visitor;

impl de::Visitor<'_> for Visitor {
    type Value = Time;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a time such as 2030-01-31T12:00:00Z")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Time, E> {
        Time::parse(text).ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
    }

    /// Accepts only the numbers that [`Time::to_json`] writes. Others could be seconds, and would expire at once.
    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Time, E> {
        let unix_ms =
            i64::try_from(number).ok().filter(|ms| Timestamp::from_millisecond(*ms).is_err());
        unix_ms.map(Time).ok_or_else(|| E::invalid_value(de::Unexpected::Unsigned(number), &self))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Time, E> {
        Ok(Time(0))
    }
}
