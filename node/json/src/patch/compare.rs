//! Compares JSON values: equality for the `test` operation, and the diff between two documents.

use super::tree::{self, Container, Value};
use crate::limits;

/// Returns whether two values are equal according to RFC 6902, section 4.6.
pub(super) fn are_equal(a: &Value<'_>, b: &Value<'_>) -> bool {
    match (a, b) {
        (Value::Scalar(a), Value::Scalar(b)) => match (a.first(), b.first()) {
            (Some(b'"'), Some(b'"')) => crate::unquote(a) == crate::unquote(b),
            (Some(b'-' | b'0'..=b'9'), Some(b'-' | b'0'..=b'9')) => {
                Decimal::parse(a).equals(&Decimal::parse(b))
            }
            _ => a == b,
        },
        // Members are sorted by name, so objects can be compared like arrays.
        (Value::Array(a), Value::Array(b)) | (Value::Object(a), Value::Object(b)) => {
            let mut pairs = a.items.iter().zip(&b.items);
            a.items.len() == b.items.len()
                && pairs.all(|(a, b)| a.name == b.name && are_equal(&a.value, &b.value))
        }
        _ => false,
    }
}

/// The exact value of a number: `sign * 0.digits * 10 ^ (point + exponent_sign * exponent)`.
struct Decimal<'a> {
    sign: i128,
    /// Has no leading or trailing zeros, and is empty for zero.
    digits: Vec<u8>,
    point: i128,
    exponent_sign: i128,
    /// Kept as text, because JSON does not limit its length.
    exponent: &'a [u8],
}

impl<'a> Decimal<'a> {
    fn parse(text: &'a [u8]) -> Self {
        let mut parts = text.split(|byte| matches!(byte, b'e' | b'E'));
        let (sign, mantissa) = split_sign(parts.next().unwrap_or_default());
        let (exponent_sign, exponent) = split_sign(parts.next().unwrap_or_default());
        let integer_digits = mantissa.iter().take_while(|byte| **byte != b'.').count();
        let all_digits = mantissa.iter().copied().filter(u8::is_ascii_digit);
        let leading_zeros = all_digits.clone().take_while(|digit| *digit == b'0').count();
        let mut digits: Vec<u8> = all_digits.skip(leading_zeros).collect();
        while digits.last() == Some(&b'0') {
            digits.pop();
        }
        let point = integer_digits as i128 - leading_zeros as i128;
        Self { sign, digits, point, exponent_sign, exponent }
    }

    fn equals(&self, other: &Self) -> bool {
        if self.digits != other.digits {
            return false;
        }
        // Subtract the exponents digit by digit. If the difference saturates, it is too large for `point` to cancel
        // out.
        let places = (0..self.exponent.len().max(other.exponent.len())).rev();
        let difference = places.fold(0_i128, |difference, place| {
            let next = self.exponent_digit(place) - other.exponent_digit(place);
            difference.saturating_mul(10).saturating_add(next)
        });
        let is_zero = self.digits.is_empty();
        is_zero || (self.sign == other.sign && difference == other.point - self.point)
    }

    /// Returns a signed digit of the exponent. Place 0 is the least significant.
    fn exponent_digit(&self, place: usize) -> i128 {
        let digit = self.exponent.iter().nth_back(place);
        digit.map_or(0, |digit| self.exponent_sign * i128::from(digit - b'0'))
    }
}

fn split_sign(text: &[u8]) -> (i128, &[u8]) {
    match text {
        [b'-', rest @ ..] => (-1, rest),
        [b'+', rest @ ..] | rest => (1, rest),
    }
}

/// Returns a JSON Patch that turns `old` into `new`, or `None` if it would exceed `limits::DIFF_BYTES_MAX`.
pub(super) fn diff(old: &Value<'_>, new: &Value<'_>) -> Option<Vec<u8>> {
    let mut diff = Diff { path: Vec::new(), patch: vec![b'['] };
    diff.compare(Some(old), Some(new))?;
    diff.patch.push(b']');
    Some(diff.patch)
}

/// A diff under construction. Its methods return `None` as soon as the patch is too large.
struct Diff {
    /// The pointer to the values that are being compared.
    path: Vec<u8>,
    patch: Vec<u8>,
}

impl Diff {
    fn compare(&mut self, old: Option<&Value<'_>>, new: Option<&Value<'_>>) -> Option<()> {
        match (old, new) {
            // Documents keep their bytes, so a change from `1.0` to `1` is a difference.
            (Some(Value::Scalar(old)), Some(Value::Scalar(new))) if old == new => Some(()),
            (Some(Value::Array(old)), Some(Value::Array(new))) => self.compare_arrays(old, new),
            (Some(Value::Object(old)), Some(Value::Object(new))) => self.compare_objects(old, new),
            (Some(_), Some(_)) => self.push("replace", new),
            (Some(_), None) => self.push("remove", None),
            (None, _) => self.push("add", new),
        }
    }

    fn compare_arrays(&mut self, old: &Container<'_>, new: &Container<'_>) -> Option<()> {
        // Remove from the end, so that the remaining indexes stay valid.
        let removed = (new.items.len()..old.items.len()).rev();
        (0..new.items.len()).chain(removed).try_for_each(|index| {
            let [old, new] = [old, new].map(|array| array.items.get(index).map(|it| &it.value));
            self.descend(index.to_string().as_bytes(), old, new)
        })
    }

    fn compare_objects(&mut self, old: &Container<'_>, new: &Container<'_>) -> Option<()> {
        for (item, new_value) in old.matched(new) {
            self.descend(&item.name, Some(&item.value), new_value)?;
        }
        let mut added = new.matched(old).into_iter().filter(|(_, old_value)| old_value.is_none());
        added.try_for_each(|(item, _)| self.descend(&item.name, None, Some(&item.value)))
    }

    fn descend(
        &mut self,
        token: &[u8],
        old: Option<&Value<'_>>,
        new: Option<&Value<'_>>,
    ) -> Option<()> {
        let parent_length = self.path.len();
        self.path.push(b'/');
        for byte in token {
            match byte {
                b'~' => self.path.extend(b"~0"),
                b'/' => self.path.extend(b"~1"),
                _ => self.path.push(*byte),
            }
        }
        self.compare(old, new)?;
        self.path.truncate(parent_length);
        Some(())
    }

    fn push(&mut self, op: &str, value: Option<&Value<'_>>) -> Option<()> {
        if self.patch.len() > 1 {
            self.patch.push(b',');
        }
        self.patch.extend_from_slice(format!(r#"{{"op":"{op}","path":"#).as_bytes());
        tree::write_string(&self.path, &mut self.patch);
        if let Some(value) = value {
            self.patch.extend_from_slice(br#","value":"#);
            value.write(&mut self.patch);
        }
        self.patch.push(b'}');
        (self.patch.len() < limits::DIFF_BYTES_MAX).then_some(())
    }
}
