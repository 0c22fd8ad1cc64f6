//! The codec for the gRPC services. It counts the elements of a request before memory is allocated for them.
//!
//! An empty element of a repeated field takes two bytes on the wire and about a hundred in memory, so a small message
//! can need a lot of memory when it is decoded. [`check`] walks the wire format without allocating and refuses requests
//! with too many elements. It skips strings and bytes, so its cost depends on the number of fields and not on their
//! size.
//!
//! Responses are not checked, because clients trust their server. Messages between members are not checked either.

use std::marker::PhantomData;

use prost::{Message, bytes::Buf as _};
use tonic::{
    Code, Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::Reason;

/// Maximum number of fields and elements in a request, across all nesting levels.
pub const ELEMENTS_MAX: u32 = 200_000;
/// Maximum nesting depth of messages in a request.
pub const DEPTH_MAX: u32 = 16;

/// The fields of a message type that can contain many elements. All other fields take about as much space in memory as
/// on the wire.
#[derive(Debug)]
pub struct Shape(pub &'static [Field]);

/// A field of a [`Shape`].
#[derive(Debug)]
pub struct Field {
    /// Field number in the `.proto` file.
    pub number: u64,
    /// Type of the field.
    pub kind: Kind,
    /// Name of the field and its maximum number of elements, if it has its own limit.
    pub bound: Option<(&'static str, u32)>,
}

/// The type of a field.
#[derive(Debug)]
pub enum Kind {
    /// A message.
    Message(&'static Shape),
    /// Packed varints.
    Varints,
    /// Packed numbers of this many bytes each.
    Fixed(usize),
}

/// A message that a service or a client receives.
pub trait Received: Message + Default {
    /// The shape to check before decoding; `None` for responses and for messages between members.
    const SHAPE: Option<&'static Shape>;
}

/// Why a message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The message is malformed.
    Malformed,
    /// The message has more than [`ELEMENTS_MAX`] fields and elements.
    Elements,
    /// The message is nested deeper than [`DEPTH_MAX`].
    Depth,
    /// The field has more elements than its limit.
    Field(&'static str, u32),
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let (code, reason, message) = match refusal {
            // The server replaces this status with a public error, as it does for prost decoding errors.
            Refusal::Malformed => return Self::internal("The message cannot be decoded."),
            Refusal::Elements => (
                Code::ResourceExhausted,
                Reason::LimitExceeded,
                format!(
                    "The message has more than {ELEMENTS_MAX} fields and elements. Send smaller requests."
                ),
            ),
            Refusal::Depth => (
                Code::ResourceExhausted,
                Reason::LimitExceeded,
                format!("The message is nested more than {DEPTH_MAX} levels deep."),
            ),
            Refusal::Field(name, most) => (
                Code::InvalidArgument,
                Reason::InvalidArgument,
                format!("{name}: has more than {most} elements. Send smaller requests."),
            ),
        };
        let mut details = ErrorDetails::with_error_info(reason.as_str(), "rookery", []);
        if let Refusal::Field(name, most) = refusal {
            details.add_bad_request_violation(name, format!("has more than {most} elements"));
        }
        Self::with_error_details(code, message, details)
    }
}

/// Counts the fields and elements of an encoded message.
///
/// `message` may be truncated. A limit violation in the available bytes is still reported; otherwise the truncation
/// causes [`Refusal::Malformed`].
///
/// # Errors
/// Returns a [`Refusal`] if the message is malformed or exceeds a limit. Only the first problem is reported.
pub fn check(shape: &Shape, message: &[u8]) -> Result<(), Refusal> {
    count(shape, message, DEPTH_MAX, &mut { ELEMENTS_MAX })
}

fn count(shape: &Shape, mut rest: &[u8], levels: u32, left: &mut u32) -> Result<(), Refusal> {
    let levels = levels.checked_sub(1).ok_or(Refusal::Depth)?;
    let mut bounded = 0; // A message has at most one field with its own limit; build.rs checks that.
    while !rest.is_empty() {
        take(left, 1)?;
        let key = varint(&mut rest)?;
        let length = match key & 7 {
            0 => {
                varint(&mut rest)?;
                continue;
            }
            1 => 8,
            2 => usize::try_from(varint(&mut rest)?).map_err(|_| Refusal::Malformed)?,
            5 => 4,
            _ => return Err(Refusal::Malformed), // Groups do not exist in proto3.
        };
        let (content, behind) = rest.split_at(length.min(rest.len()));
        if let Some(field) = shape.0.iter().find(|field| field.number == key >> 3) {
            if let Some((name, most)) = field.bound {
                bounded += 1;
                if bounded > most {
                    return Err(Refusal::Field(name, most));
                }
            }
            match field.kind {
                Kind::Message(shape) => count(shape, content, levels, left)?,
                Kind::Varints => take(left, content.iter().filter(|byte| **byte < 0x80).count())?,
                Kind::Fixed(width) => take(left, content.len() / width)?,
            }
        }
        if content.len() < length {
            return Err(Refusal::Malformed);
        }
        rest = behind;
    }
    Ok(())
}

fn take(left: &mut u32, count: usize) -> Result<(), Refusal> {
    let count = u32::try_from(count).map_err(|_| Refusal::Elements)?;
    *left = left.checked_sub(count).ok_or(Refusal::Elements)?;
    Ok(())
}

#[inline]
fn varint(rest: &mut &[u8]) -> Result<u64, Refusal> {
    if let [byte @ 0..0x80, behind @ ..] = *rest {
        *rest = behind;
        return Ok((*byte).into()); // Fast path for nearly all keys and lengths.
    }
    long_varint(rest)
}

fn long_varint(rest: &mut &[u8]) -> Result<u64, Refusal> {
    let mut value = 0;
    for place in 0..10 {
        let (byte, behind) = rest.split_first().ok_or(Refusal::Malformed)?;
        *rest = behind;
        value |= u64::from(byte & 0x7f) << (7 * place);
        if *byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Refusal::Malformed)
}

/// [`ProstCodec`] that runs [`check`] on each request before decoding it.
#[derive(Debug, Clone)]
pub struct CountingCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for CountingCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for CountingCodec<T, U>
where
    T: Message + Send + 'static,
    U: Received + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ReservingEncoder<T>;
    type Decoder = CountingDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ReservingEncoder(ProstCodec::<T, U>::default().encoder())
    }

    fn decoder(&mut self) -> Self::Decoder {
        CountingDecoder(ProstCodec::<T, U>::default().decoder())
    }
}

/// Returns the settings for the two buffers of each call. They start small, because a node wipes all memory that it
/// frees, and most messages are far smaller than tonic's default of 8 KiB. Streams yield after 32 KiB, as by default.
fn buffer_settings() -> BufferSettings {
    BufferSettings::new(512, 32 * 1024)
}

/// The encoder of [`CountingCodec`]. It grows the buffer at most once for each message.
#[derive(Debug, Clone)]
pub struct ReservingEncoder<T>(ProstEncoder<T>);

impl<T: Message> Encoder for ReservingEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        self.0.encode(message, buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// The decoder of [`CountingCodec`].
#[derive(Debug, Clone)]
pub struct CountingDecoder<U>(ProstDecoder<U>);

impl<U: Received> Decoder for CountingDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if let Some(shape) = U::SHAPE {
            let message = buffer.chunk();
            if message.len() < buffer.remaining() {
                return Err(Status::internal("The message buffer is not contiguous.")); // Tonic's buffer is contiguous.
            }
            check(shape, message)?;
        }
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

mod shapes {
    //! Generated by build.rs from the .proto files.
    use super::{Field, Kind, Received, Shape};
    include!(concat!(env!("OUT_DIR"), "/shapes.rs"));
}

/// The RPCs whose requests are checked, with the shapes of their requests, sorted by full name.
pub use shapes::REQUESTS;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{
        document::v1::{BatchWriteRequest, PutDocumentRequest, Write},
        security::v1::{GenerateCertificateRequest, Grant},
    };

    fn checked<M: Received>(message: &M) -> Result<(), Refusal> {
        check(M::SHAPE.unwrap(), &message.encode_to_vec())
    }

    #[test]
    fn requests_within_their_limits_pass() {
        let write = Write { ..Default::default() };
        let batch =
            |count| BatchWriteRequest { writes: vec![write.clone(); count], ..Default::default() };
        assert_eq!(checked(&batch(0)), Ok(()));
        assert_eq!(checked(&batch(10_000)), Ok(()));
        assert_eq!(checked(&batch(10_001)), Err(Refusal::Field("writes", 10_000)));
        let document = PutDocumentRequest { json: vec![0; 16 << 20], ..Default::default() };
        assert_eq!(checked(&document), Ok(()));
        let grants = |count| GenerateCertificateRequest {
            grants: vec![Grant::default(); count],
            ..Default::default()
        };
        assert_eq!(checked(&grants(200_000)), Ok(()));
        assert_eq!(checked(&grants(200_001)), Err(Refusal::Elements));
    }

    static NUMBERS: Shape = Shape(&[
        Field { number: 1, kind: Kind::Varints, bound: None },
        Field { number: 2, kind: Kind::Fixed(8), bound: None },
        Field { number: 3, kind: Kind::Message(&NUMBERS), bound: None },
    ]);

    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut message = vec![number << 3 | 2];
        prost::encoding::encode_varint(content.len() as u64, &mut message);
        message.extend_from_slice(content);
        message
    }

    #[test]
    fn elements_are_counted_in_every_encoding() {
        let check = |message: &[u8], expected| assert_eq!(check(&NUMBERS, message), expected);
        check(&field(1, &[1; 199_999]), Ok(()));
        check(&field(1, &[1; 200_000]), Err(Refusal::Elements));
        check(&field(2, &[0; 8 * 200_000]), Err(Refusal::Elements));
        check(&field(4, &[0; 8 * 200_000]), Ok(())); // Unknown fields are skipped as a whole.
        check(&[8, 1].repeat(200_000), Ok(())); // Not packed.
        check(&[8, 1].repeat(200_001), Err(Refusal::Elements));
        check(&[0x42, 0].repeat(200_001), Err(Refusal::Elements)); // Unknown fields count too.
        let nested = |levels| (1..levels).fold(Vec::new(), |inner, _| field(3, &inner));
        check(&nested(DEPTH_MAX), Ok(()));
        check(&nested(DEPTH_MAX + 1), Err(Refusal::Depth));
    }

    #[test]
    fn malformed_messages_are_refused_and_their_prefixes_counted() {
        let check = |message: &[u8], expected| assert_eq!(check(&NUMBERS, message), expected);
        for message in
            [&[0xff; 40][..], &[0x1a], &[0x1a, 2, 8], &[0x12, 9, 0], &[0x0b], &[0x0d, 0, 0]]
        {
            check(message, Err(Refusal::Malformed));
        }
        let whole = field(3, &field(1, &[1; 300_000]));
        check(&whole[..250_000], Err(Refusal::Elements));
        check(&whole[..100_000], Err(Refusal::Malformed));
    }

    #[test]
    fn every_request_shape_is_listed_under_its_rpc() {
        assert!(REQUESTS.len() > 60);
        assert!(REQUESTS.is_sorted_by(|a, b| a.0 < b.0));
        let name = "rookery.document.v1.DocumentService/BatchWrite";
        assert!(REQUESTS.binary_search_by(|(rpc, _)| (*rpc).cmp(name)).is_ok());
    }
}
