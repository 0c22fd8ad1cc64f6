//! Follows a stream that merges the logs or the traffic of several nodes, and resumes it if its node fails.

use std::time::Duration;

use rookery_client::{Error, proto::monitoring::v1 as proto};
use tonic::Streaming;

use super::{Result, message, monitoring::all_answered, output::printable};

/// Delay before a stream is opened again.
const RESUME_PAUSE: Duration = Duration::from_millis(500);

/// The state of each node after the last complete batch.
pub(super) struct Progress {
    /// What the stream contains, in the plural.
    items: &'static str,
    follows: bool,
    nodes: Vec<proto::NodeAnswer>,
    cursors: Vec<proto::Cursor>,
}

impl Progress {
    pub(super) fn new(items: &'static str, follows: bool) -> Self {
        Self { items, follows, nodes: Vec::new(), cursors: Vec::new() }
    }

    /// Returns the next message, or `None` if the stream has ended or can be resumed.
    pub(super) async fn next<M>(&self, stream: &mut Streaming<M>) -> Result<Option<M>> {
        let error = match stream.message().await {
            Ok(next) => return Ok(next),
            Err(status) => Error::from(&status),
        };
        // Errors of a node have a reason. Those of a broken connection do not.
        let is_temporary = matches!(error, Error::Unavailable(_)) || error.reason().is_empty();
        if self.follows && is_temporary { Ok(None) } else { Err(error.into()) }
    }

    /// Remembers the end of a batch, and reports gaps in the output on standard error.
    pub(super) fn update(&mut self, batch: Vec<proto::NodeProgress>) {
        if batch.is_empty() {
            return;
        }
        self.cursors = batch.iter().filter_map(|it| it.cursor).collect();
        let before = std::mem::take(&mut self.nodes);
        for proto::NodeProgress { node, left_out, .. } in batch {
            let node = node.unwrap_or_default();
            let note = |text: &str| message(&printable(&format!("{}: {text}", node.node)));
            let was_silent = before.iter().any(|it| it.node_id == node.node_id && !it.answered);
            if self.follows && node.answered == was_silent {
                note(if node.answered { "the node responds again" } else { node.why.as_str() });
            }
            if left_out > 0 {
                note(&format!("{left_out} {} were left out", self.items));
            }
            self.nodes.push(node);
        }
    }

    /// Waits a moment, and returns the cursors for the next stream.
    pub(super) async fn resume(&self) -> Vec<proto::Cursor> {
        tokio::time::sleep(RESUME_PAUSE).await;
        self.cursors.clone()
    }

    /// Fails if a node is missing from the output.
    pub(super) fn finish(&self) -> Result<()> {
        all_answered(&self.nodes)
    }
}

/// Formats a time with a fixed width.
pub(super) fn clock(unix_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(unix_ms)
        .map_or_else(|_| unix_ms.to_string(), |time| format!("{time:.3}"))
}
