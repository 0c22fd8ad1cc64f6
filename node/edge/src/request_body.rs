//! Reads the message of a call and enforces its limits, before the message reaches the service.
//!
//! Tonic would read, decompress and decode the whole message at once. This module instead gets the size from the
//! message header, reserves memory before reading, and decompresses incrementally. Tonic then receives an uncompressed
//! message. The memory stays reserved until the handler responds.

use std::{
    collections::VecDeque,
    io::{self, Read},
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::{Body, Bytes, HttpBody};
use bytes::{Buf as _, BufMut as _, BytesMut};
use flate2::read::GzDecoder;
use futures::FutureExt as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Frame, SizeHint};
use rookery_proto::codec::{self, Refusal, Shape};
use tonic::Status;

use crate::{
    allowance::{ExceededLimit, Memory},
    convert,
    http_api::Encoder,
    limits,
};

/// Compressed flag and length (gRPC over HTTP/2, "Length-Prefixed-Message").
const HEADER_BYTES: usize = 5;
/// A message that arrives in several frames is stored in chunks of this size. Each chunk is freed after tonic has
/// copied it.
const PIECE_BYTES: usize = 64 * 1024;

/// Limits for a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// Maximum size, before and after decompression.
    pub bytes_max: usize,
    /// The message layout, used to count its elements before decoding.
    pub shape: Option<&'static Shape>,
    /// Whether the message may be compressed with gzip, according to the request headers.
    pub gzip: bool,
}

/// Why a message was not read completely.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The message is malformed or too large.
    Refused(Status),
    /// The node or the certificate has exceeded a limit.
    Exceeded(ExceededLimit),
}

impl From<Status> for ReadError {
    fn from(status: Status) -> Self {
        Self::Refused(status)
    }
}

impl From<ExceededLimit> for ReadError {
    fn from(exceeded: ExceededLimit) -> Self {
        Self::Exceeded(exceeded)
    }
}

/// Reads the body of a call that has a single request message.
///
/// # Errors
/// Fails if the message is malformed or too large, or a limit is exceeded.
pub(crate) async fn read(
    mut body: Body,
    bounds: Bounds,
    memory: &mut Memory<'_>,
) -> Result<Message, ReadError> {
    let Some(mut first) = data(&mut body).await? else { return Ok(Message::default()) };
    while first.len() < HEADER_BYTES {
        let Some(more) = data(&mut body).await? else { return Err(convert::malformed().into()) };
        first = [first, more].concat().into();
    }
    let mut header = &first[..HEADER_BYTES];
    let (flag, length) = (header.get_u8(), header.get_u32() as usize);
    if length > bounds.bytes_max {
        return Err(convert::too_large(bounds.bytes_max).into());
    }
    memory.take(length)?;
    let whole = HEADER_BYTES + length;
    let mut message = Message::default();
    if first.len() == whole {
        message.pieces.push_back(first); // The usual case: the whole message is one frame, which is not copied.
    } else {
        let mut pieces = Pieces::new(whole);
        pieces.put(&first)?;
        drop(first);
        let mut looked = flag != 0;
        while pieces.missing > 0 {
            if !looked && let Some(beginning) = pieces.done.front() {
                look_at(&beginning[HEADER_BYTES..], bounds.shape)?;
                looked = true;
            }
            let Some(more) = data(&mut body).await? else {
                return Err(convert::malformed().into());
            };
            pieces.put(&more)?;
        }
        message.pieces = pieces.done;
    }
    if data(&mut body).await?.is_some() {
        return Err(convert::malformed().into()); // The call contains a second message, which is not allowed.
    }
    match flag {
        0 => Ok(message),
        // Boxed to keep the futures of ordinary calls small.
        1 if bounds.gzip => Box::pin(unpack(message, bounds, memory)).await,
        _ => Err(convert::malformed().into()),
    }
}

/// Reads the body of an HTTP request and converts it to a message. `bytes_max` applies to both.
///
/// # Errors
/// Fails if the body is invalid or too large, or a limit is exceeded.
pub(crate) async fn encode(
    mut body: Body,
    bytes_max: usize,
    encoder: Encoder,
    memory: &mut Memory<'_>,
) -> Result<Message, ReadError> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    reserve(memory, declared, bytes_max)?;
    let mut content = Vec::with_capacity(declared);
    while let Some(more) = data(&mut body).await? {
        reserve(memory, content.len() + more.len(), bytes_max)?;
        content.extend_from_slice(&more);
    }
    if content.len() > limits::LIGHT_JSON_BYTES_MAX {
        rookery_base::cpu::heavy_step().await;
    }
    let message = (*encoder)(content.as_slice())?;
    reserve(memory, message.len(), bytes_max)?;
    let mut header = BytesMut::with_capacity(HEADER_BYTES);
    header.put_u8(0);
    header.put_u32(u32::try_from(message.len()).map_err(|_| convert::too_large(bytes_max))?);
    Ok(Message { pieces: VecDeque::from([header.freeze(), Bytes::from(message)]) })
}

/// Raises the memory of a request to `bytes`.
fn reserve(memory: &mut Memory<'_>, bytes: usize, bytes_max: usize) -> Result<(), ReadError> {
    if bytes > bytes_max {
        return Err(convert::too_large(bytes_max).into());
    }
    let missing = bytes.saturating_sub(memory.bytes());
    if missing > 0 {
        memory.take(missing)?;
    }
    Ok(())
}

/// The body of a call that has a stream of request messages.
pub(crate) struct StreamBody {
    body: Body,
    bounds: Bounds,
    /// The unread part of the last frame.
    rest: Bytes,
}

/// The validated header of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Header {
    /// Size of the message on the wire.
    pub length: usize,
    is_compressed: bool,
}

impl StreamBody {
    pub(crate) fn new(body: Body, bounds: Bounds) -> Self {
        Self { body, bounds, rest: Bytes::new() }
    }

    /// Reads the header of the next message. Returns `None` at the end of the stream.
    pub(crate) async fn header(&mut self) -> Result<Option<Header>, Status> {
        if !self.has_more().await? {
            return Ok(None);
        }
        let header = self.read_exact(HEADER_BYTES).await?;
        let mut header = header.as_slice();
        let (flag, length) = (header.get_u8(), header.get_u32() as usize);
        if length > self.bounds.bytes_max {
            return Err(convert::too_large(self.bounds.bytes_max));
        }
        if flag > u8::from(self.bounds.gzip) {
            return Err(convert::malformed());
        }
        Ok(Some(Header { length, is_compressed: flag == 1 }))
    }

    /// Reads and decompresses the message after a header, and counts its elements. `memory` must already cover the
    /// length in the header.
    pub(crate) async fn message(
        &mut self,
        header: Header,
        memory: &mut Memory<'_>,
    ) -> Result<Vec<u8>, ReadError> {
        let mut bytes = self.read_exact(header.length).await?;
        if header.is_compressed {
            let pieces = VecDeque::from([Bytes::from_static(&[0; HEADER_BYTES]), bytes.into()]);
            let mut unpacked = unpack(Message { pieces }, self.bounds, memory).await?;
            unpacked.skip(HEADER_BYTES);
            bytes = unpacked.pieces.make_contiguous().concat();
        }
        if bytes.len() > limits::LIGHT_MESSAGE_BYTES_MAX {
            rookery_base::cpu::heavy_step().await;
        }
        match self.bounds.shape.map_or(Ok(()), |shape| codec::check(shape, &bytes)) {
            Ok(()) => Ok(bytes),
            Err(Refusal::Malformed) => Err(convert::malformed().into()),
            Err(refusal) => Err(Status::from(refusal).into()),
        }
    }

    async fn read_exact(&mut self, length: usize) -> Result<Vec<u8>, Status> {
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            if !self.has_more().await? {
                return Err(convert::malformed());
            }
            let count = self.rest.len().min(length - bytes.len());
            bytes.extend_from_slice(&self.rest.split_to(count));
        }
        Ok(bytes)
    }

    async fn has_more(&mut self) -> Result<bool, Status> {
        if self.rest.is_empty() {
            self.rest = data(&mut self.body).await?.unwrap_or_default();
        }
        Ok(!self.rest.is_empty())
    }
}

/// Receives and discards the rest of a refused request in the background, so that its stream ends normally. HTTP/2
/// closes a connection after too many stream resets. The stream is still reset if the request is too large or too slow.
pub(crate) fn discard(body: Body) {
    if body.is_end_stream() {
        return;
    }
    let mut rest = Box::pin(async move {
        let mut body = Limited::new(body, limits::REQUEST_BYTES_MAX);
        while let Some(Ok(_)) = body.frame().await {}
    });
    // The body has usually arrived in full already, so spawn a task only if more data is pending.
    if rest.as_mut().now_or_never().is_none() {
        tokio::spawn(tokio::time::timeout(limits::DISCARD_TIMEOUT, rest));
    }
}

/// Returns the next bytes of a body; `None` at its end.
async fn data(body: &mut Body) -> Result<Option<Bytes>, Status> {
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| Status::cancelled("The request is truncated."))?;
        match frame.into_data() {
            Ok(data) if data.is_empty() => {}
            Ok(data) => return Ok(Some(data)),
            Err(_trailers) => {}
        }
    }
    Ok(None)
}

/// Counts the elements in the first part of a message, so that a message with too many elements is refused early. The
/// codec later checks the whole message.
fn look_at(beginning: &[u8], shape: Option<&'static Shape>) -> Result<(), Status> {
    match shape.map_or(Ok(()), |shape| codec::check(shape, beginning)) {
        Ok(()) | Err(Refusal::Malformed) => Ok(()), // The message is still incomplete.
        Err(refusal) => Err(refusal.into()),
    }
}

async fn unpack(
    mut packed: Message,
    bounds: Bounds,
    memory: &mut Memory<'_>,
) -> Result<Message, ReadError> {
    packed.skip(HEADER_BYTES);
    let mut unpacking = GzDecoder::new(packed);
    let mut message = Message::default();
    let mut length = 0;
    loop {
        let mut piece = Vec::new();
        let read = (&mut unpacking).take(PIECE_BYTES as u64).read_to_end(&mut piece);
        let read = read.map_err(|_| convert::malformed())?;
        if read == 0 {
            break;
        }
        length += read;
        if length > bounds.bytes_max {
            return Err(convert::too_large(bounds.bytes_max).into());
        }
        if length == PIECE_BYTES {
            look_at(&piece, bounds.shape)?;
        }
        memory.take(read)?;
        message.pieces.push_back(piece.into());
        if message.pieces.len() % 16 == 2 {
            rookery_base::cpu::heavy_step().await; // Each further megabyte is one step.
        }
    }
    let mut header = BytesMut::with_capacity(HEADER_BYTES);
    header.put_u8(0);
    header.put_u32(u32::try_from(length).map_err(|_| convert::too_large(bounds.bytes_max))?);
    message.pieces.push_front(header.freeze());
    Ok(message)
}

/// Combines frames into larger chunks, because a client can send single-byte frames.
struct Pieces {
    done: VecDeque<Bytes>,
    open: BytesMut,
    missing: usize,
}

impl Pieces {
    fn new(bytes: usize) -> Self {
        Self { done: VecDeque::new(), open: BytesMut::new(), missing: bytes }
    }

    fn put(&mut self, mut data: &[u8]) -> Result<(), Status> {
        if data.len() > self.missing {
            return Err(convert::malformed());
        }
        while !data.is_empty() {
            if self.open.capacity() == 0 {
                self.open = BytesMut::with_capacity(self.missing.min(PIECE_BYTES));
            }
            let room = self.open.capacity() - self.open.len();
            let (now, later) = data.split_at(room.min(data.len()));
            self.open.put_slice(now);
            self.missing -= now.len();
            data = later;
            if self.open.len() == self.open.capacity() || self.missing == 0 {
                self.done.push_back(std::mem::take(&mut self.open).freeze());
            }
        }
        Ok(())
    }
}

/// A message and its header, in chunks. Tonic reads it as the request body.
#[derive(Debug, Default)]
pub(crate) struct Message {
    pieces: VecDeque<Bytes>,
}

impl Message {
    fn skip(&mut self, mut bytes: usize) {
        while let Some(piece) = self.pieces.front_mut() {
            if piece.len() > bytes {
                piece.advance(bytes);
                return;
            }
            bytes -= piece.len();
            self.pieces.pop_front();
        }
    }
}

impl Read for Message {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let Some(piece) = self.pieces.front() else { return Ok(0) };
        let count = piece.len().min(to.len());
        to[..count].copy_from_slice(&piece[..count]);
        self.skip(count);
        Ok(count)
    }
}

impl HttpBody for Message {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Poll::Ready(self.pieces.pop_front().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.pieces.iter().map(|piece| piece.len() as u64).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn http_bodies_are_limited_before_and_after_they_are_encoded() {
        use crate::allowance::{Allowance, Budget};

        let (budget, allowance) = (Budget::default(), Allowance::default());
        let doubling: Encoder = std::sync::Arc::new(|body: &[u8]| {
            assert!(body.len() <= 4_000, "a body over the limit was parsed");
            Ok::<_, Status>(body.repeat(2))
        });
        for (bytes, fits) in [(0, true), (2_000, true), (2_001, false), (4_001, false)] {
            let frames = (0..bytes).map(|_| std::io::Result::Ok(vec![b'x']));
            let undeclared = Body::from_stream(futures::stream::iter(frames));
            for body in [Body::from(vec![b'x'; bytes]), undeclared] {
                let mut memory = budget.request(&allowance);
                let message = encode(body, 4_000, doubling.clone(), &mut memory).await;
                assert_eq!(message.is_ok(), fits, "{bytes}");
                assert!(!fits || memory.bytes() == 2 * bytes, "{bytes}");
            }
        }
    }

    #[tokio::test]
    async fn messages_do_not_depend_on_frame_boundaries() {
        use crate::allowance::{Allowance, Budget};

        let messages: [&[u8]; 3] = [b"first", b"", b"third"];
        let framed = |message: &[u8]| [&[0, 0, 0, 0, message.len() as u8], message].concat();
        let bytes = messages.map(framed).concat();
        let (budget, allowance) = (Budget::default(), Allowance::default());
        for size in 1..=bytes.len() {
            let frames =
                Vec::from_iter(bytes.chunks(size).map(|it| std::io::Result::Ok(it.to_vec())));
            let body = Body::from_stream(futures::stream::iter(frames));
            let mut body = StreamBody::new(body, Bounds { bytes_max: 5, shape: None, gzip: false });
            let mut received = Vec::new();
            while let Some(header) = body.header().await.unwrap() {
                received.push(body.message(header, &mut budget.request(&allowance)).await.unwrap());
            }
            assert_eq!(received, messages, "frames of {size} bytes");
        }
    }
}
