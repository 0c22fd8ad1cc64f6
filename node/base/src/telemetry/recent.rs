//! Keeps the newest log events in memory, so that Operators can read them remotely.
//!
//! **Invariant:** only text from the node's own log statements is kept. Libraries and external commands may print
//! headers, keys or documents, so their warnings and errors are kept without text, and their other events not at all.

use std::{fmt, sync::LazyLock};

use parking_lot::Mutex;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::layer::{Context, Layer};

use super::levels::ALL_TARGETS;
use crate::{
    clock::{Clock as _, SystemClock},
    limits,
    names::Timestamp,
    ring::{Cursor, Ring, Unread},
};

/// The target that logs the error output of configured commands, such as the one that prints the master key.
const COMMAND_OUTPUT: &str = "rookery_base::os::command";
/// Replaces the text of an event that the node did not write itself.
const WITHHELD: &str = "(the text is only in the standard error of the node)";

static EVENTS: LazyLock<Mutex<Ring<LogEvent>>> =
    LazyLock::new(|| Mutex::new(Ring::new(limits::RECENT_ITEMS_MAX, limits::RECENT_BYTES_MAX)));

/// A log event.
#[derive(Debug)]
pub struct LogEvent {
    /// When it was logged.
    pub at: Timestamp,
    /// Its level. Never `trace`.
    pub level: Level,
    /// Its target, which is usually the path of a module.
    pub target: &'static str,
    /// The source file of the log statement.
    pub file: &'static str,
    /// The line in that file.
    pub line: u32,
    /// The message.
    pub message: String,
    /// The other fields, by name.
    pub fields: Vec<(&'static str, String)>,
}

/// Returns the events after a cursor, or all events that are still in memory.
#[must_use]
pub fn events(after: Option<Cursor>) -> Unread<LogEvent> {
    EVENTS.lock().after(after)
}

/// The layer that stores events.
pub(super) struct Recent;

impl<S: Subscriber> Layer<S> for Recent {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let (level, target) = (*metadata.level(), metadata.target());
        let is_own = target.starts_with(ALL_TARGETS) && target != COMMAND_OUTPUT;
        let level_max = if is_own { Level::DEBUG } else { Level::WARN };
        if level > level_max {
            return;
        }
        let mut kept = LogEvent {
            at: SystemClock.wall(),
            level,
            target,
            file: metadata.file().unwrap_or_default(),
            line: metadata.line().unwrap_or_default(),
            message: String::new(),
            fields: Vec::new(),
        };
        if is_own {
            event.record(&mut kept);
        } else {
            kept.message = WITHHELD.to_owned();
        }
        let bytes = kept.bytes();
        EVENTS.lock().push(kept, bytes);
    }
}

impl LogEvent {
    fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|field| size_of_val(field) + field.1.len());
        size_of::<Self>() + self.message.len() + fields.sum::<usize>()
    }
}

impl Visit for LogEvent {
    fn record_str(&mut self, field: &Field, value: &str) {
        let text = value[..value.floor_char_boundary(limits::LOG_TEXT_BYTES_MAX)].to_owned();
        if field.name() != "message" {
            self.fields.push((field.name(), text));
        } else if self.message.is_empty() {
            // The summary of suppressed lines has a second message, which may be that of a library.
            self.message = text;
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn only_text_of_the_node_itself_is_kept() {
        let long = "é".repeat(limits::LOG_TEXT_BYTES_MAX);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Recent), || {
            tracing::debug!(group = 7, why = "late", "own {}", "text");
            tracing::trace!("secret");
            tracing::info!(target: "h2::codec", "secret");
            tracing::warn!(target: "rustls", key = "secret", "secret");
            tracing::warn!(target: COMMAND_OUTPUT, line = "secret", "secret");
            tracing::info!(lines = 3, message = "secret", "suppressed");
            tracing::error!("{long}");
        });
        let kept = events(None).items;
        let messages: Vec<&str> = kept.iter().map(|event| event.message.as_str()).collect();
        let cut = &long[..limits::LOG_TEXT_BYTES_MAX];
        assert_eq!(messages, ["own text", WITHHELD, WITHHELD, "suppressed", cut]);
        assert_eq!(kept[0].fields, [("group", "7".to_owned()), ("why", "late".to_owned())]);
        assert!(kept[0].file.ends_with("recent.rs") && kept[0].line > 0);
        assert!(!format!("{kept:?}").contains("secret"), "{kept:?}");
    }
}
