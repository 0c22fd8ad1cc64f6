//! Writes log lines on a separate thread, so that a slow log consumer does not block other threads.

use std::{
    fs::File,
    io::{self, Write},
    os::fd::AsFd as _,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use crate::limits;

/// A handle to the log thread, which runs until the process exits.
#[derive(Clone, Default)]
pub(super) struct Output {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    buffer: Mutex<Buffer>,
    /// Wakes the log thread.
    filled: Condvar,
    /// Wakes callers of `flush` when everything is written.
    written: Condvar,
    dropped: AtomicU64,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<u8>,
    /// Whether the thread is currently writing lines that it has removed from the buffer.
    is_writing: bool,
}

/// Returns a separate file handle for standard error. The standard library's handle would hold a lock while it waits
/// for a slow reader.
pub(super) fn standard_error() -> io::Result<File> {
    Ok(File::from(io::stderr().as_fd().try_clone_to_owned()?))
}

impl Output {
    /// Starts the log thread. It calls `between` after each write and at least once per [`limits::LOG_REPEATS_WINDOW`].
    pub(super) fn start(
        to: impl Write + Send + 'static,
        between: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let output = Self::default();
        let shared = output.shared.clone();
        thread::Builder::new().name("log".to_owned()).spawn(move || shared.run(to, between))?;
        Ok(output)
    }

    /// Returns the number of dropped lines.
    pub(super) fn dropped(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }

    /// Waits up to `limit` for all lines to be written.
    pub(super) fn flush(&self, limit: Duration) {
        let mut buffer = self.shared.buffer.lock();
        let is_busy = |buffer: &mut Buffer| buffer.is_writing || !buffer.lines.is_empty();
        // The result does not matter: after a timeout, the process must still be able to exit.
        let _in_time = self.shared.written.wait_while_for(&mut buffer, is_busy, limit);
    }

    fn put(&self, line: &[u8], bytes_max: usize) {
        let mut buffer = self.shared.buffer.lock();
        if buffer.lines.len() + line.len() > bytes_max {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        buffer.lines.extend_from_slice(line);
        self.shared.filled.notify_one();
    }
}

impl Shared {
    fn run(&self, mut to: impl Write, between: impl Fn()) {
        let mut lines = Vec::new();
        let mut reported = 0;
        loop {
            self.take(&mut lines);
            // Handle a write error like a slow reader: drop the lines.
            if to.write_all(&lines).and_then(|()| to.flush()).is_err() {
                let lost = lines.iter().filter(|byte| **byte == b'\n').count();
                self.dropped.fetch_add(lost as u64, Ordering::Relaxed);
            }
            lines.clear();
            let dropped = self.dropped.load(Ordering::Relaxed);
            if dropped != reported {
                tracing::warn!(
                    lines = dropped - reported,
                    "log lines were dropped because the log consumer is too slow"
                );
                reported = dropped;
            }
            between();
        }
    }

    /// Removes all lines from the buffer. If it is empty, waits for up to [`limits::LOG_REPEATS_WINDOW`] and may
    /// return without lines.
    fn take(&self, lines: &mut Vec<u8>) {
        let mut buffer = self.buffer.lock();
        buffer.is_writing = false;
        if buffer.lines.is_empty() {
            self.written.notify_all();
            let _woken = self.filled.wait_for(&mut buffer, limits::LOG_REPEATS_WINDOW);
        }
        std::mem::swap(&mut buffer.lines, lines);
        buffer.is_writing = true;
    }
}

impl<'a> MakeWriter<'a> for Output {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { output: self, bytes_max: limits::LOG_BUFFER_BYTES_MAX }
    }

    /// Errors get extra buffer space, because the last error explains why the node stopped.
    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line<'a> {
        let reserve = if *metadata.level() == Level::ERROR { limits::LOG_ERRORS_BYTES } else { 0 };
        Line { output: self, bytes_max: limits::LOG_BUFFER_BYTES_MAX + reserve }
    }
}

/// Writes a single line. The subscriber writes each line with one call.
pub(super) struct Line<'a> {
    output: &'a Output,
    bytes_max: usize,
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.output.put(line, self.bytes_max);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{io::Read as _, time::Instant};

    use super::*;

    #[test]
    fn blocked_reader_does_not_block_logging_and_dropped_lines_are_counted() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let output = Output::start(pipe, || {}).unwrap();
        let line = [&[b'x'; 1023][..], b"\n"].concat();
        let lines = 3 * limits::LOG_BUFFER_BYTES_MAX / line.len();
        let put = |line: &[u8]| output.make_writer().write_all(line).unwrap();
        for _ in 0..lines {
            put(&line); // This would block forever if `put` wrote directly to the pipe.
        }
        let dropped = usize::try_from(output.dropped()).unwrap();
        assert!(dropped > 0, "the buffer has a bound");
        let begun = Instant::now();
        output.flush(Duration::from_millis(50));
        assert!(begun.elapsed() < Duration::from_secs(5), "a flush is bounded");

        output.put(b"the last error\n", limits::LOG_BUFFER_BYTES_MAX + limits::LOG_ERRORS_BYTES);
        let mut read = vec![0; (lines - dropped) * line.len()];
        reader.read_exact(&mut read).unwrap();
        assert!(
            read == line.repeat(lines - dropped),
            "the remaining lines are complete and in order"
        );
        let mut last = [0; 15];
        reader.read_exact(&mut last).unwrap();
        assert_eq!(&last, b"the last error\n");
        assert_eq!(output.dropped(), dropped as u64);

        put(b"again\n");
        output.flush(Duration::from_secs(10));
        let mut again = [0; 6];
        reader.read_exact(&mut again).unwrap();
        assert_eq!(&again, b"again\n");
    }
}
