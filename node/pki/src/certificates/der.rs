//! Strict DER validation: rejects every value that is not in its canonical encoding.
//!
//! A thumbprint is a hash of bytes, so two encodings of one certificate would be two identities. X.690 (sections 8, 10
//! and 11) defines which BER encodings DER forbids. This module requires definite and minimal lengths, minimal tags,
//! minimal integers, booleans encoded as 00 or FF, zero padding in bit strings, primitive strings, and no trailing
//! bytes. It does not check the order within a SET OF.

use super::InputError;

/// Maximum nesting depth of a certificate.
const DEPTH_MAX: usize = 24;

/// Checks that `bytes` contain exactly one DER value.
///
/// # Errors
/// [`InputError::TrailingBytes`] if bytes follow the value, [`InputError::Malformed`] if it is truncated or invalid,
/// and [`InputError::NotCanonical`] if it is valid BER but not DER.
pub(super) fn check(bytes: &[u8]) -> Result<(), InputError> {
    let (_, rest) = value(bytes, 0)?;
    if rest.is_empty() { Ok(()) } else { Err(InputError::TrailingBytes(rest.len())) }
}

/// Validates the first value of `bytes`. Returns its tag and the bytes that follow.
fn value(bytes: &[u8], depth: usize) -> Result<(u8, &[u8]), InputError> {
    if depth > DEPTH_MAX {
        return Err(InputError::Malformed("it is nested too deeply"));
    }
    let (tag, content, rest) = split_value(bytes)?;
    if tag & 0x20 != 0 {
        constructed(tag, content, depth)?;
    } else {
        primitive(tag, content)?;
    }
    Ok((tag, rest))
}

/// Splits the first value of `bytes` into its tag and content, and the bytes that follow. Does not check the content.
///
/// # Errors
/// Same as for [`check`].
pub(super) fn split_value(bytes: &[u8]) -> Result<(u8, &[u8], &[u8]), InputError> {
    let (tag, bytes) = split(bytes)?;
    if tag & 0x1f == 0x1f {
        // X.509 and related formats have no tags above 30, so the long form is never canonical.
        return Err(InputError::NotCanonical("a long-form tag"));
    }
    let (length, bytes) = length(bytes)?;
    let Some((content, rest)) = bytes.split_at_checked(length) else {
        return Err(InputError::Malformed("it is truncated"));
    };
    Ok((tag, content, rest))
}

fn split(bytes: &[u8]) -> Result<(u8, &[u8]), InputError> {
    let (first, rest) = bytes.split_first().ok_or(InputError::Malformed("it is truncated"))?;
    Ok((*first, rest))
}

fn length(bytes: &[u8]) -> Result<(usize, &[u8]), InputError> {
    let (first, mut rest) = split(bytes)?;
    if first < 0x80 {
        return Ok((usize::from(first), rest));
    }
    if first == 0x80 {
        return Err(InputError::NotCanonical("an indefinite length"));
    }
    let mut length = 0_usize;
    for place in 0..first & 0x7f {
        let (byte, behind) = split(rest)?;
        if place == 0 && byte == 0 || place >= 4 {
            return Err(InputError::NotCanonical("a non-minimal length encoding"));
        }
        length = length << 8 | usize::from(byte);
        rest = behind;
    }
    if length < 0x80 {
        return Err(InputError::NotCanonical("a non-minimal length encoding"));
    }
    Ok((length, rest))
}

fn constructed(tag: u8, mut content: &[u8], depth: usize) -> Result<(), InputError> {
    let universal = tag & 0xc0 == 0;
    if universal && tag != 0x30 && tag != 0x31 {
        return Err(InputError::NotCanonical("a constructed string"));
    }
    while !content.is_empty() {
        (_, content) = value(content, depth + 1)?;
    }
    Ok(())
}

fn primitive(tag: u8, content: &[u8]) -> Result<(), InputError> {
    match (tag, content) {
        (0x01, [0x00 | 0xff]) => Ok(()),
        (0x01, _) => Err(InputError::NotCanonical("a boolean other than 00 or FF")),
        (0x02 | 0x0a, []) => Err(InputError::Malformed("an empty integer")),
        (0x02 | 0x0a, [0x00, 0x00..=0x7f, ..] | [0xff, 0x80..=0xff, ..]) => {
            Err(InputError::NotCanonical("a non-minimal integer encoding"))
        }
        (0x03, content) => bit_string(content),
        (0x05, [_, ..]) => Err(InputError::Malformed("a non-empty NULL")),
        (0x06, []) => Err(InputError::Malformed("an empty object identifier")),
        (0x30 | 0x31 | 0x10 | 0x11, _) => Err(InputError::NotCanonical("a primitive sequence")),
        _ => Ok(()),
    }
}

fn bit_string(content: &[u8]) -> Result<(), InputError> {
    let unused = match content {
        [] => return Err(InputError::Malformed("a bit string without content")),
        [unused, bits @ ..] if *unused > 7 || (*unused > 0 && bits.is_empty()) => {
            return Err(InputError::Malformed("a bit string with too many unused bits"));
        }
        [unused, ..] => *unused,
    };
    let padding = content.last().copied().unwrap_or_default() & ((1_u8 << unused) - 1);
    if unused > 0 && padding != 0 {
        return Err(InputError::NotCanonical("a bit string with non-zero padding"));
    }
    Ok(())
}
