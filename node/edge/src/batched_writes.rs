//! Combines all that a connection writes in one poll of its task into one write to the socket.
//!
//! The HTTP/2 library flushes after each DATA frame of 256 bytes or more. A gRPC response would take two TLS records,
//! system calls and TCP segments, because its trailers follow its message, and responses could not share a write.
//!
//! **Invariant:** no timer delays a write. The bytes leave before the task waits, unless the socket is full.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits;

/// The initial size of a batch. It fits the response to a typical small call.
const FIRST_CAPACITY_BYTES: usize = 1024;

/// Splits a stream into a half for the HTTP library, and a half for the task that polls it.
pub(crate) fn split<T>(stream: T) -> (BatchedStream<T>, Flusher<T>) {
    let batch = Arc::new(Mutex::new(Batch { stream, bytes: Vec::new(), sent: 0 }));
    (BatchedStream(batch.clone()), Flusher(batch))
}

/// A stream that collects writes and leaves flushing to its [`Flusher`].
pub(crate) struct BatchedStream<T>(Arc<Mutex<Batch<T>>>);

/// Sends what a [`BatchedStream`] has collected.
pub(crate) struct Flusher<T>(Arc<Mutex<Batch<T>>>);

struct Batch<T> {
    stream: T,
    /// Allocated only until the next flush. This wipes the plaintext, and an idle connection keeps no buffer.
    bytes: Vec<u8>,
    /// The number of `bytes` that the stream has accepted.
    sent: usize,
}

impl<T: AsyncWrite + Unpin> Flusher<T> {
    /// Polls the future that uses the stream, and sends what it wrote. Returns `Ready` if that future has ended or the
    /// stream has failed.
    pub(crate) fn poll_serving<F: Future>(
        &self,
        serving: Pin<&mut F>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        // Earlier bytes go first, because a flood of input can use up tokio's budget for this poll.
        let has_ended = self.flush_fails(context) || serving.poll(context).is_ready();
        if self.flush_fails(context) || has_ended { Poll::Ready(()) } else { Poll::Pending }
    }

    fn flush_fails(&self, context: &mut Context<'_>) -> bool {
        matches!(self.0.lock().poll_flush(context), Poll::Ready(Err(_)))
    }
}

impl<T: AsyncWrite + Unpin> Batch<T> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.bytes.len() {
            let rest = &self.bytes[self.sent..];
            match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.bytes.capacity() > 0 {
            ready!(self.poll_send(context))?;
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.bytes = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for BatchedStream<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut batch = self.0.lock();
        if batch.bytes.len() == limits::WRITE_BATCH_BYTES_MAX {
            ready!(batch.poll_send(context))?;
        }
        let before = batch.bytes.len();
        for slice in slices {
            let length = batch.bytes.len();
            let count = slice.len().min(limits::WRITE_BATCH_BYTES_MAX - length);
            let capacity = (length + count).next_power_of_two().max(FIRST_CAPACITY_BYTES);
            batch.bytes.reserve_exact(capacity - length);
            batch.bytes.extend_from_slice(&slice[..count]);
        }
        Poll::Ready(Ok(batch.bytes.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        ready!(batch.poll_flush(context))?;
        Pin::new(&mut batch.stream).poll_shutdown(context)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for BatchedStream<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        Pin::new(&mut batch.stream).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, poll_fn},
        pin::pin,
        task::Waker,
    };

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[test]
    fn writes_of_one_poll_leave_together_at_its_end() {
        let (mut stream, flusher) = split(Vec::<u8>::new());
        let sent = || flusher.0.lock().stream.clone();
        let serving = pin!(async {
            for part in ["message", ", trailers"] {
                stream.write_all(part.as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
            }
            assert!(sent().is_empty());
            pending::<()>().await;
        });
        assert!(
            flusher.poll_serving(serving, &mut Context::from_waker(Waker::noop())).is_pending()
        );
        assert_eq!(sent(), b"message, trailers");
        assert_eq!(flusher.0.lock().bytes.capacity(), 0);
    }

    #[tokio::test]
    async fn slow_reader_gets_all_bytes_through_a_bounded_buffer() {
        let bytes: Vec<u8> = (0..100_000_u32).map(|number| (number % 251) as u8).collect();
        let (near, mut far) = duplex(1_000);
        let (mut stream, flusher) = split(near);
        let mut serving = pin!(async {
            stream.write_all(&bytes).await.unwrap();
            stream.shutdown().await.unwrap();
        });
        let sending = poll_fn(|context| {
            assert!(flusher.0.lock().bytes.capacity() <= limits::WRITE_BATCH_BYTES_MAX);
            flusher.poll_serving(serving.as_mut(), context)
        });
        let mut received = Vec::new();
        let ((), read) = tokio::join!(sending, far.read_to_end(&mut received));
        assert_eq!(read.unwrap(), bytes.len());
        assert!(received == bytes);
    }

    #[tokio::test]
    async fn failed_write_ends_the_connection() {
        let (near, far) = duplex(1_000);
        drop(far);
        let (mut stream, flusher) = split(near);
        stream.write_all(b"lost").await.unwrap();
        let mut context = Context::from_waker(Waker::noop());
        assert!(flusher.poll_serving(pin!(pending::<()>()), &mut context).is_ready());
    }
}
