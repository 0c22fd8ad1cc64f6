//! Limits the log rate of each code location, so that repeated lines do not hide others.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Instant};

use parking_lot::Mutex;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::layer::{Context, Layer};

use crate::limits;

/// Allows [`limits::LOG_REPEATS_MAX`] lines per code location in each [`limits::LOG_REPEATS_WINDOW`], and counts the
/// others. There is no limit for `debug` and `trace`, because these levels are enabled only for troubleshooting.
#[derive(Clone, Default)]
pub(super) struct Repeats {
    places: Arc<Mutex<BTreeMap<Place, Window>>>,
}

/// The code location of an event: its module and its name, which contains the file and line.
type Place = (&'static str, &'static str);

struct Window {
    since: Instant,
    lines: u32,
    left_out: u64,
    /// The message of the first suppressed line.
    message: String,
}

impl Repeats {
    /// Returns whether this location may log now. If not, `message` provides the text for the summary.
    fn allows(&self, place: Place, now: Instant, message: impl FnOnce() -> String) -> bool {
        let mut places = self.places.lock();
        let new = || Window { since: now, lines: 0, left_out: 0, message: String::new() };
        let window = places.entry(place).or_insert_with(new);
        // A window with suppressed lines is kept until they have been reported.
        if window.is_over(now) && window.left_out == 0 {
            *window = new();
        }
        if window.lines < limits::LOG_REPEATS_MAX {
            window.lines += 1;
            return true;
        }
        if window.left_out == 0 {
            window.message = message();
        }
        window.left_out += 1;
        false
    }

    /// Logs a summary of the lines that were suppressed in completed windows.
    pub(super) fn tell(&self) {
        for (lines, message) in self.left_out(Instant::now()) {
            tracing::info!(lines, message, "repeated log lines were suppressed");
        }
    }

    fn left_out(&self, now: Instant) -> Vec<(u64, String)> {
        let mut places = self.places.lock();
        let over = places.extract_if(.., |_, window| window.is_over(now));
        over.filter(|(_, window)| window.left_out > 0)
            .map(|(_, window)| (window.left_out, window.message))
            .collect()
    }
}

impl Window {
    fn is_over(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) >= limits::LOG_REPEATS_WINDOW
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        *metadata.level() > Level::INFO
            || self.allows((metadata.target(), metadata.name()), Instant::now(), || {
                let mut message = Message::default();
                event.record(&mut message);
                message.0
            })
    }
}

/// Extracts the message of an event.
#[derive(Default)]
struct Message(String);

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_repeating_call_site_is_suppressed() {
        let repeats = Repeats::default();
        let begin = Instant::now();
        let denied = || "denied".to_owned();
        let log = |place, at| repeats.allows(place, begin + at, denied);
        let (one, other) = (("module", "event file:1"), ("module", "event file:2"));
        let allowed = (0..limits::LOG_REPEATS_MAX + 7).filter(|_| log(one, Duration::ZERO)).count();
        assert_eq!(allowed, limits::LOG_REPEATS_MAX as usize);
        assert!(log(other, Duration::ZERO));
        assert!(repeats.left_out(begin).is_empty(), "the window is not over");

        let later = limits::LOG_REPEATS_WINDOW;
        assert_eq!(repeats.left_out(begin + later), [(7, "denied".to_owned())]);
        assert!(repeats.left_out(begin + later).is_empty(), "it is reported once");
        assert!(log(one, later));
    }
}
