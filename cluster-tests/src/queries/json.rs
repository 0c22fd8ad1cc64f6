//! JSON values with exact numbers. Values keep their original text and use the query sort order.

use std::{cmp::Ordering, collections::BTreeMap, rc::Rc};

use anyhow::Result;
use num_bigint::{BigInt, BigUint};
use serde_json::value::RawValue;

/// Numbers are integers in units of 10^-80, which is exact for all test data and its averages.
const DECIMALS: i32 = 80;
/// Significant digits of an average.
const AVERAGE_DIGITS: usize = 18;

/// A value and its text. Comparisons ignore the text.
#[derive(Debug, Clone)]
pub(super) struct Json(Rc<(Value, String)>);

/// The derived `Ord` matches the sort order of `order by`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    Null,
    String(String),
    Number(BigInt),
    Bool(bool),
    Array(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl Json {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let value = match text.chars().next() {
            Some('n') => serde_json::from_str::<()>(text).map(|()| Value::Null)?,
            Some('t' | 'f') => Value::Bool(text.parse()?),
            Some('"') => Value::String(serde_json::from_str(text)?),
            Some('[') => {
                let elements: Vec<&RawValue> = serde_json::from_str(text)?;
                let elements = elements.iter().map(|raw| Self::parse(raw.get()));
                Value::Array(elements.collect::<Result<_>>()?)
            }
            Some('{') => {
                let mut members = BTreeMap::new();
                for (name, raw) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                    members.insert(name, Self::parse(raw.get())?);
                }
                Value::Object(members)
            }
            _ => Value::Number(parse_number(text)?),
        };
        Ok(Self(Rc::new((value, text.to_owned()))))
    }

    pub(super) fn null() -> Self {
        Self(Rc::new((Value::Null, "null".into())))
    }

    pub(super) fn string(text: &str) -> Self {
        Self(Rc::new((Value::String(text.into()), serde_json::Value::from(text).to_string())))
    }

    pub(super) fn count(count: usize) -> Self {
        let units = BigInt::from(count) * BigInt::from(10).pow(DECIMALS.unsigned_abs());
        Self(Rc::new((Value::Number(units), count.to_string())))
    }

    pub(super) fn number(units: BigInt) -> Self {
        let digits = units.to_string();
        let text = match digits.trim_end_matches('0') {
            "" => "0".to_owned(),
            short => format!("{short}e{}", (digits.len() - short.len()) as i32 - DECIMALS),
        };
        Self(Rc::new((Value::Number(units), text)))
    }

    /// Divides a sum by a positive count, rounding half to even.
    pub(super) fn average(sum: &BigInt, count: usize) -> Self {
        let digits = (sum.magnitude() / count).to_string().len();
        let unit = BigUint::from(10_u32).pow(digits.saturating_sub(AVERAGE_DIGITS) as u32);
        let divisor = &unit * count;
        let mut quotient = sum.magnitude() / &divisor;
        let twice_remainder = sum.magnitude() % &divisor * 2_u32;
        if twice_remainder > divisor || (twice_remainder == divisor && quotient.bit(0)) {
            quotient += 1_u32;
        }
        Self::number(BigInt::from_biguint(sum.sign(), quotient * unit))
    }

    pub(super) fn value(&self) -> &Value {
        &self.0.0
    }

    pub(super) fn text(&self) -> &str {
        &self.0.1
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.value(), Value::Null)
    }

    pub(super) fn is_scalar(&self) -> bool {
        !matches!(self.value(), Value::Array(_) | Value::Object(_))
    }

    /// Returns whether both values are numbers or both are strings.
    pub(super) fn is_comparable_to(&self, other: &Self) -> bool {
        matches!(
            (self.value(), other.value()),
            (Value::Number(_), Value::Number(_)) | (Value::String(_), Value::String(_))
        )
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        if let Value::String(text) = self.value() { Some(text) } else { None }
    }

    pub(super) fn as_number(&self) -> Option<&BigInt> {
        if let Value::Number(units) = self.value() { Some(units) } else { None }
    }

    pub(super) fn member(&self, name: &str) -> Option<&Self> {
        if let Value::Object(members) = self.value() { members.get(name) } else { None }
    }

    pub(super) fn elements(&self) -> &[Self] {
        if let Value::Array(elements) = self.value() { elements } else { &[] }
    }
}

fn parse_number(text: &str) -> Result<BigInt> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}").parse::<BigInt>().map_err(anyhow::Error::msg)?;
    let shift = DECIMALS + exponent.parse::<i32>()? - i32::try_from(fraction.len())?;
    Ok(digits * BigInt::from(10).pow(u32::try_from(shift)?))
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        self.value() == other.value()
    }
}

impl Eq for Json {}

impl PartialOrd for Json {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Json {
    fn cmp(&self, other: &Self) -> Ordering {
        self.value().cmp(other.value())
    }
}
