//! The syntax of durations on the command line and in forms.

use std::time::Duration;

/// The units of whole seconds, longest first, each with its length in seconds.
pub const UNITS: [(&str, u64); 4] =
    [("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1)];

/// Parses a positive duration such as `250ms`, `90d` or `90 days`. A unit may be shortened to any prefix of its name.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let number = number.parse::<u64>().ok().filter(|number| *number > 0)?;
    let unit = unit.trim_start();
    if unit == "ms" {
        return Some(Duration::from_millis(number));
    }
    let (_, seconds) = UNITS.iter().find(|(name, _)| format!("{name}s").starts_with(unit))?;
    number.checked_mul(*seconds).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_positive_number_and_a_unit() {
        for (text, ms) in [("5ms", 5), ("2m", 120_000), ("2 min", 120_000), (" 1 day ", 86_400_000)]
        {
            assert_eq!(parse(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "30", "30 ", "d", "0s", "-1d", "1.5h", "3 months", "999999999999999999d"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
