//! Encodes values as key components, whose byte order is the sort order of the values.
//!
//! | value | bytes |
//! | --- | --- |
//! | a large document; a field without values or terms | `00`; `01` |
//! | null, missing | `02` |
//! | string | `03`, the UTF-8 bytes with `00` replaced by `00 ff`, `00` |
//! | negative number; zero; positive number | `04` and the inverted magnitude; `05`; `06` and the magnitude |
//! | false; true | `07`; `08` |
//! | array; object | `09`, the elements, `00`; `0a`, each name and value in the order of the names, `00` |
//!
//! The magnitude of 0.d₁d₂…dₙ × 100ᵉ is e + 32,768 in two bytes, each base-100 digit plus 1, and `00`. A component that
//! is too long is truncated, and followed by `ff` and the SHA-256 of the full component.
//!
//! **Invariant:** if a component is a prefix of another one (`"a"` and `"a\0"`), the longer one continues with `ff`. No
//! component or document ID starts with `ff`, so concatenated components sort correctly. To reverse the order by
//! inverting the bytes of a component, append `00` first.

use std::{cmp::Ordering, ops::Range};

use rookery_json::{
    patch::tree,
    paths::{Kind, Number, Value},
};
use sha2::{Digest as _, Sha256};

use crate::limits::KEY_COMPONENT_BYTES_MAX;

/// The only component in the entry of a large document.
pub const LARGE: u8 = 0x00;
/// The component of an array path without values, or of a text field without terms.
pub const NO_VALUES: u8 = 0x01;
/// The component of null and of missing values.
pub const NULL: u8 = 0x02;
/// The first byte of strings.
pub const STRING: u8 = 0x03;
/// The first byte of negative numbers, which sort before all other numbers.
pub const NEGATIVE: u8 = 0x04;
const ZERO: u8 = 0x05;
const POSITIVE: u8 = 0x06;
/// The component of `false`, which follows all numbers.
pub const FALSE: u8 = 0x07;
const TRUE: u8 = 0x08;
const ARRAY: u8 = 0x09;
const OBJECT: u8 = 0x0a;
const END: u8 = 0x00;
const CONTINUED: u8 = 0xff;

/// Returns the component of a value.
#[must_use]
pub fn component(value: Value<'_>) -> Vec<u8> {
    let mut key = Vec::new();
    push(&mut key, value);
    key
}

/// Appends the component of a value to a key.
pub fn push(key: &mut Vec<u8>, value: Value<'_>) {
    let start = key.len();
    encode(key, value);
    truncate(key, start);
}

/// Returns the component of a decoded string or a term.
#[must_use]
pub fn string(text: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(text.len() + 2);
    encode_string(&mut key, text);
    truncate(&mut key, 0);
    key
}

/// Returns whether a component was truncated. Truncated components with the same prefix sort in arbitrary order.
#[must_use]
pub fn is_truncated(component: &[u8]) -> bool {
    component.len() > KEY_COMPONENT_BYTES_MAX
}

/// Returns the exclusive upper bound of the keys that start with exactly these components.
#[must_use]
pub fn after(components: &[u8]) -> Vec<u8> {
    [components, &[CONTINUED]].concat()
}

/// Returns the inclusive start of a scan for values that are greater than `value`, or equal to it if `inclusive`.
#[must_use]
pub fn lower_bound(value: Value<'_>, inclusive: bool) -> Vec<u8> {
    match component(value) {
        key if is_truncated(&key) => starting_with(key).start,
        key if inclusive => key,
        key => after(&key),
    }
}

/// Returns the exclusive end of a scan for values that are less than `value`, or equal to it if `inclusive`.
#[must_use]
pub fn upper_bound(value: Value<'_>, inclusive: bool) -> Vec<u8> {
    match component(value) {
        key if is_truncated(&key) => starting_with(key).end,
        key if inclusive => after(&key),
        key => key,
    }
}

/// Returns the range to scan for strings or terms that start with `prefix`.
#[must_use]
pub fn string_prefix(prefix: &[u8]) -> Range<Vec<u8>> {
    let mut key = Vec::new();
    encode_string(&mut key, prefix);
    key.pop();
    starting_with(key)
}

/// Returns the range of all components that match `start` up to the point of truncation.
fn starting_with(mut start: Vec<u8>) -> Range<Vec<u8>> {
    start.truncate(KEY_COMPONENT_BYTES_MAX);
    let end = crate::after_prefix(&start).unwrap_or_else(|| vec![CONTINUED]);
    start..end
}

fn truncate(key: &mut Vec<u8>, start: usize) {
    if is_truncated(&key[start..]) {
        let hash = Sha256::digest(&key[start..]);
        key.truncate(start + KEY_COMPONENT_BYTES_MAX);
        key.push(CONTINUED);
        key.extend_from_slice(&hash);
        key.shrink_to_fit();
    }
}

fn encode(key: &mut Vec<u8>, value: Value<'_>) {
    match value.kind() {
        Kind::Null => key.push(NULL),
        Kind::String => encode_string(key, &value.as_bytes().unwrap_or_default()),
        Kind::Number => encode_number(key, value.as_number().unwrap_or_default()),
        Kind::False => key.push(FALSE),
        Kind::True => key.push(TRUE),
        // Reading in place would scan the innermost values again for each level of nesting.
        Kind::Array | Kind::Object => encode_tree(key, &tree::parse(value.raw()).value),
    }
}

fn encode_tree(key: &mut Vec<u8>, value: &tree::Value<'_>) {
    let (tag, container) = match value {
        tree::Value::Scalar(text) => return encode(key, Value::new(text)),
        tree::Value::Array(array) => (ARRAY, array),
        tree::Value::Object(object) => (OBJECT, object),
    };
    key.push(tag);
    for item in &container.items {
        if tag == OBJECT {
            encode_string(key, &item.name);
        }
        encode_tree(key, &item.value);
    }
    key.push(END);
}

fn encode_string(key: &mut Vec<u8>, text: &[u8]) {
    key.push(STRING);
    for part in text.split_inclusive(|byte| *byte == END) {
        key.extend_from_slice(part);
        if part.last() == Some(&END) {
            key.push(CONTINUED);
        }
    }
    key.push(END);
}

fn encode_number(key: &mut Vec<u8>, number: Number<'_>) {
    let (tag, mask) = match number.sign() {
        Ordering::Less => (NEGATIVE, 0xffu8),
        Ordering::Equal => return key.push(ZERO),
        Ordering::Greater => (POSITIVE, 0x00),
    };
    key.push(tag);
    let exponent = ((number.exponent() + 1).div_euclid(2) + 0x8000) as u16;
    key.extend(exponent.to_be_bytes().map(|byte| byte ^ mask));
    // With an odd decimal exponent, a leading zero aligns the pairs of digits with the decimal point.
    let padding = (number.exponent() % 2 != 0).then_some(0u8);
    let mut digits = padding.into_iter().chain(number.digits());
    while let Some(tens) = digits.next() {
        key.push((tens * 10 + digits.next().unwrap_or(0) + 1) ^ mask);
    }
    key.push(END ^ mask);
}
