//! Compares and prints JSON numbers exactly, without converting them to floats.

use std::{cmp::Ordering, fmt};

use crate::limits;

/// A number as ±0.d₁d₂…dₙ × 10^exponent, where d₁ and dₙ are not zero. Zero has no digits and no sign.
///
/// `Display` omits trailing zeros. It uses scientific notation only if the magnitude is at least 1e21 or less than
/// 1e-6.
#[derive(Debug, Clone, Copy, Default)]
pub struct Number<'a> {
    is_negative: bool,
    /// The significant digits before and after the decimal point of the text, in ASCII.
    digits: [&'a [u8]; 2],
    exponent: i32,
}

impl<'a> Number<'a> {
    /// Reads the JSON number at the start of `text`.
    #[must_use]
    pub fn new(text: &'a [u8]) -> Self {
        let unsigned = text.strip_prefix(b"-");
        let (whole, rest) = split_digits(unsigned.unwrap_or(text));
        let (mut fraction, rest) = split_digits(rest.strip_prefix(b".").unwrap_or(rest));
        let mut whole = trim_leading_zeros(whole);
        let mut exponent = written_exponent(rest) + whole.len() as i64;
        if whole.is_empty() {
            let significant = trim_leading_zeros(fraction);
            exponent -= (fraction.len() - significant.len()) as i64;
            fraction = significant;
        }
        let exponent =
            exponent.clamp(-limits::NUMBER_DECIMALS_MAX, limits::NUMBER_WHOLE_DIGITS_MAX);
        let kept = (exponent + limits::NUMBER_DECIMALS_MAX) as usize;
        whole = &whole[..whole.len().min(kept)];
        fraction = trim_trailing_zeros(&fraction[..fraction.len().min(kept - whole.len())]);
        if fraction.is_empty() {
            whole = trim_trailing_zeros(whole);
            if whole.is_empty() {
                return Self::default();
            }
        }
        Self {
            is_negative: unsigned.is_some(),
            digits: [whole, fraction],
            exponent: exponent as i32,
        }
    }

    /// Returns how the number compares to zero.
    #[must_use]
    pub fn sign(&self) -> Ordering {
        if self.is_negative { Ordering::Less } else { self.digit_count().cmp(&0) }
    }

    /// Returns the significant digits, each from 0 to 9.
    pub fn digits(&self) -> impl Iterator<Item = u8> + use<'a> {
        let [whole, fraction] = self.digits;
        whole.iter().chain(fraction).map(|digit| digit - b'0')
    }

    /// Returns the position of the decimal point, counted from the first significant digit.
    #[must_use]
    pub fn exponent(&self) -> i32 {
        self.exponent
    }

    /// Returns the number of decimal places. It is negative for a whole number that ends in zeros.
    #[must_use]
    pub fn decimals(&self) -> i32 {
        self.digit_count() - self.exponent
    }

    /// Compares two numbers by value.
    #[must_use]
    pub fn compare(&self, other: &Number<'_>) -> Ordering {
        self.sign().cmp(&other.sign()).then_with(|| {
            let magnitude =
                self.exponent.cmp(&other.exponent).then_with(|| self.digits().cmp(other.digits()));
            if self.is_negative { magnitude.reverse() } else { magnitude }
        })
    }

    /// Returns the value if it is an integer that fits in a `u64`.
    #[must_use]
    pub fn to_u64(&self) -> Option<u64> {
        self.to_string().parse().ok()
    }

    fn digit_count(&self) -> i32 {
        (self.digits[0].len() + self.digits[1].len()) as i32
    }
}

impl fmt::Display for Number<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits: String = self.digits().map(|digit| char::from(b'0' + digit)).collect();
        let sign = if self.is_negative { "-" } else { "" };
        let places = self.exponent.unsigned_abs() as usize;
        match self.exponent {
            _ if digits.is_empty() => f.write_str("0"),
            -5..=0 => write!(f, "{sign}0.{}{digits}", "0".repeat(places)),
            1..=21 if digits.len() <= places => write!(f, "{sign}{digits:0<places$}"),
            1..=21 => write!(f, "{sign}{}.{}", &digits[..places], &digits[places..]),
            exponent if digits.len() == 1 => write!(f, "{sign}{digits}e{}", exponent - 1),
            exponent => write!(f, "{sign}{}.{}e{}", &digits[..1], &digits[1..], exponent - 1),
        }
    }
}

/// Reads the exponent at the start of `text`. It saturates far beyond the number of digits that a document can hold.
fn written_exponent(text: &[u8]) -> i64 {
    let (sign, rest) = match text {
        [b'e' | b'E', b'-', rest @ ..] => (-1, rest),
        [b'e' | b'E', b'+', rest @ ..] | [b'e' | b'E', rest @ ..] => (1, rest),
        _ => return 0,
    };
    let digits = split_digits(rest).0.iter();
    sign * digits.fold(0i64, |sum, digit| (sum * 10 + i64::from(digit - b'0')).min(1 << 40))
}

fn split_digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(text.len()))
}

fn trim_leading_zeros(mut digits: &[u8]) -> &[u8] {
    while let [b'0', rest @ ..] = digits {
        digits = rest;
    }
    digits
}

fn trim_trailing_zeros(mut digits: &[u8]) -> &[u8] {
    while let [rest @ .., b'0'] = digits {
        digits = rest;
    }
    digits
}
