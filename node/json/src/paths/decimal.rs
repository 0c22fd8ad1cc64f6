//! Exact sums and averages. Unlike sums of floats, they do not depend on the order of the additions.

use std::{fmt, ops::AddAssign};

use num_bigint::{BigInt, BigUint, Sign};

use super::Number;

/// The number of significant digits in an average.
const AVERAGE_DIGITS: u32 = 18;

/// An exact decimal number: `units` × 10^-`scale`. `Display` writes it like a [`Number`].
#[derive(Debug, Clone, Default)]
pub struct Decimal {
    units: BigInt,
    scale: i32,
}

impl Decimal {
    /// Returns the approximate size of the digits in memory, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.units.bits().div_ceil(8) as usize
    }

    /// Returns `units` rescaled to `scale`, which must be at least `self.scale`.
    fn units_at(&self, scale: i32) -> BigInt {
        &self.units * BigInt::from(power_of_ten(scale.abs_diff(self.scale)))
    }
}

impl From<Number<'_>> for Decimal {
    fn from(number: Number<'_>) -> Self {
        let sign = if number.sign().is_lt() { Sign::Minus } else { Sign::Plus };
        let digits: Vec<u8> = number.digits().collect();
        let units = BigInt::from_radix_be(sign, &digits, 10).unwrap_or_default();
        Self { units, scale: number.decimals() }
    }
}

impl AddAssign<&Decimal> for Decimal {
    fn add_assign(&mut self, other: &Self) {
        if self.scale < other.scale {
            *self = Self { units: self.units_at(other.scale), scale: other.scale };
        }
        if self.scale == other.scale {
            self.units += &other.units;
        } else {
            self.units += other.units_at(self.scale);
        }
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Self) -> bool {
        let scale = self.scale.max(other.scale);
        self.units_at(scale) == other.units_at(scale)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}e{}", self.units, -self.scale);
        write!(f, "{}", Number::new(text.as_bytes()))
    }
}

/// The total and the count of some numbers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sum {
    /// The exact total.
    pub total: Decimal,
    /// How many numbers were added.
    pub count: u64,
}

impl Sum {
    /// Adds a number.
    pub fn add(&mut self, number: Number<'_>) {
        self.total += &Decimal::from(number);
        self.count += 1;
    }

    /// Adds all numbers of another sum.
    pub fn merge(&mut self, other: &Self) {
        self.total += &other.total;
        self.count += other.count;
    }

    /// Reverts [`Sum::merge`]. Returns `None` if `other` has more numbers than this sum.
    #[must_use]
    pub fn subtract(&mut self, other: &Self) -> Option<()> {
        self.count = self.count.checked_sub(other.count)?;
        self.total += &Decimal { units: -&other.total.units, scale: other.total.scale };
        Some(())
    }

    /// Returns the average, rounded half to even to 18 significant digits, or `None` if there are no numbers.
    #[must_use]
    pub fn average(&self) -> Option<Decimal> {
        // A count has at most 20 digits, so this shift gives the quotient more digits than are kept.
        const SHIFT: u32 = AVERAGE_DIGITS + 21;
        if self.count == 0 {
            return None;
        }
        let dividend = self.total.units.magnitude() * power_of_ten(SHIFT);
        let digits = (&dividend / self.count).to_string().len() as u32;
        let dropped = digits.saturating_sub(AVERAGE_DIGITS);
        let divisor = power_of_ten(dropped) * self.count;
        let mut quotient = &dividend / &divisor;
        let twice_remainder = (&dividend % &divisor) * 2u32;
        if twice_remainder > divisor || (twice_remainder == divisor && quotient.bit(0)) {
            quotient += 1u32;
        }
        Some(Decimal {
            units: BigInt::from_biguint(self.total.units.sign(), quotient),
            scale: self.total.scale + SHIFT.cast_signed() - dropped.cast_signed(),
        })
    }
}

fn power_of_ten(exponent: u32) -> BigUint {
    10u64.checked_pow(exponent).map_or_else(|| BigUint::from(10u32).pow(exponent), BigUint::from)
}
