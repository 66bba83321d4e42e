//! The 80-bit `long double` of x86, in which Redis computes INCRBYFLOAT and HINCRBYFLOAT.
//!
//! Redis parses both operands with `strtold`, adds them, and prints the sum with 17 decimal places. The 64-bit
//! mantissa is what makes 0.1 + 0.2 print as 0.3. All three steps are correctly rounded here, in integer arithmetic,
//! so the result is the same on every processor.

/// Redis rejects longer numbers.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The exponent of the subnormal numbers.
const EXPONENT_MIN: i64 = -16_445;
const EXPONENT_MAX: i64 = 16_320;
/// Beyond this power of ten, a number certainly overflows or underflows.
const DECIMAL_EXPONENT_MAX: i64 = 4_960;
const PLACES: u32 = 17;
const BILLION: u32 = 1_000_000_000;

/// A number that is not NaN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extended {
    Finite(Finite),
    Infinite,
}

/// `mantissa * 2^exponent`. The mantissa has its highest bit set, unless the exponent is `EXPONENT_MIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finite {
    is_negative: bool,
    exponent: i64,
    mantissa: u64,
}

impl Extended {
    pub const ZERO: Self = Self::Finite(Finite { is_negative: false, exponent: EXPONENT_MIN, mantissa: 0 });

    /// Parses a decimal or hexadecimal number. Like Redis, it rejects spaces, NaN, overflow and underflow to zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text =
            str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?.to_ascii_lowercase();
        let (is_negative, text) = split_sign(&text);
        if matches!(text, "inf" | "infinity") {
            return Some(Self::Infinite);
        }
        let (radix, marker, text) = text.strip_prefix("0x").map_or((10, 'e', text), |rest| (16, 'p', rest));
        let (digits, exponent) = text.split_once(marker).unwrap_or((text, "0"));
        let exponent = parse_exponent(exponent)?;
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let (mut natural, mut significant_digits) = (Natural::default(), 0);
        for digit in whole.chars().chain(fraction.chars()) {
            natural.multiply_add(radix, digit.to_digit(radix)?);
            significant_digits += i64::from(!natural.0.is_empty());
        }
        if significant_digits == 0 {
            return Some(Self::ZERO);
        }
        let places = fraction.len() as i64;
        let (bits, exponent) = if radix == 16 {
            natural.leading_bits(exponent - 4 * places)
        } else if (exponent - places + significant_digits).abs() <= DECIMAL_EXPONENT_MAX {
            natural.times_power_of_ten(exponent - places)
        } else {
            return None;
        };
        Finite::round(is_negative, bits, exponent).filter(|number| number.mantissa != 0).map(Self::Finite)
    }

    /// Returns the sum, or `None` if it is not finite.
    pub fn checked_add(self, other: Self) -> Option<Finite> {
        let (Self::Finite(a), Self::Finite(b)) = (self, other) else { return None };
        let (large, small) =
            if (a.exponent, a.mantissa) >= (b.exponent, b.mantissa) { (a, b) } else { (b, a) };
        let widen = |number: Finite| u128::from(number.mantissa) << 62;
        let shift = (large.exponent - small.exponent).min(127) as u32;
        // The lowest bit records that bits were lost, which is all that rounding needs to know about them.
        let aligned = widen(small) >> shift | u128::from(widen(small) & ((1 << shift) - 1) != 0);
        let sum = if large.is_negative == small.is_negative {
            widen(large) + aligned
        } else {
            widen(large) - aligned
        };
        Finite::round(large.is_negative, sum, large.exponent - 62)
    }
}

impl Finite {
    /// Rounds `bits * 2^exponent` to the nearest number, or returns `None` if it is too large.
    fn round(is_negative: bool, bits: u128, exponent: i64) -> Option<Self> {
        if bits == 0 {
            return Some(Self { is_negative: false, exponent: EXPONENT_MIN, mantissa: 0 });
        }
        let shift = (64 - i64::from(bits.leading_zeros())).max(EXPONENT_MIN - exponent);
        let rounded = if shift <= 0 { bits << -shift } else { shift_to_nearest(bits, shift) };
        // Rounding up can carry into a 65th bit.
        let carry = (rounded >> 64) as i64;
        let exponent = exponent + shift + carry;
        (exponent <= EXPONENT_MAX).then_some(Self {
            is_negative,
            exponent,
            mantissa: (rounded >> carry) as u64,
        })
    }

    /// Prints the number with 17 decimal places, and then removes trailing zeros.
    pub fn text(self) -> String {
        let digits = if self.exponent >= 0 {
            let mut natural = Natural(vec![self.mantissa as u32, (self.mantissa >> 32) as u32]);
            natural.shift_left(self.exponent as usize);
            natural.decimal()
        } else {
            let unit = 10u128.pow(PLACES);
            let scaled = shift_to_nearest(u128::from(self.mantissa) * unit, -self.exponent);
            let text = format!("{}.{:017}", scaled / unit, scaled % unit);
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        };
        if self.is_negative && digits != "0" { format!("-{digits}") } else { digits }
    }
}

fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['-', '+']).unwrap_or(text))
}

/// Parses an exponent. An absurdly large one is clamped to a value that is still out of range.
fn parse_exponent(text: &str) -> Option<i64> {
    let (is_negative, digits) = split_sign(text);
    let add = |n: i64, digit: char| Some((n * 10 + i64::from(digit.to_digit(10)?)).min(1_000_000));
    let magnitude = digits.chars().try_fold(0, add).filter(|_| !digits.is_empty())?;
    Some(if is_negative { -magnitude } else { magnitude })
}

/// Divides by `2^shift`, and rounds a tie to the even neighbour. `bits` is below `2^127`, and `shift` is positive.
fn shift_to_nearest(bits: u128, shift: i64) -> u128 {
    if shift > 127 {
        return 0;
    }
    let (quotient, remainder, half) = (bits >> shift, bits & ((1 << shift) - 1), 1 << (shift - 1));
    quotient + u128::from(remainder > half || (remainder == half && quotient % 2 == 1))
}

/// An integer of any size, with its least significant limb first and no leading zero limb.
#[derive(Default)]
struct Natural(Vec<u32>);

impl Natural {
    fn multiply_add(&mut self, factor: u32, addend: u32) {
        let mut carry = u64::from(addend);
        for limb in &mut self.0 {
            carry += u64::from(*limb) * u64::from(factor);
            (*limb, carry) = (carry as u32, carry >> 32);
        }
        if carry > 0 {
            self.0.push(carry as u32);
        }
    }

    /// Divides in place, and returns the remainder.
    fn divide(&mut self, divisor: u32) -> u32 {
        let mut remainder = 0;
        for limb in self.0.iter_mut().rev() {
            let dividend = remainder << 32 | u64::from(*limb);
            (*limb, remainder) = ((dividend / u64::from(divisor)) as u32, dividend % u64::from(divisor));
        }
        self.0.pop_if(|limb| *limb == 0);
        remainder as u32
    }

    fn shift_left(&mut self, bits: usize) {
        self.multiply_add(1 << (bits % 32), 0);
        self.0.splice(..0, std::iter::repeat_n(0, bits / 32));
    }

    /// Returns `self * 10^power` in the form of `leading_bits`.
    fn times_power_of_ten(mut self, power: i64) -> (u128, i64) {
        // A division by ten loses less than 4 bits, so the quotient keeps more than the three limbs that are used.
        let shift = if power < 0 { 128 - 4 * power } else { 0 };
        self.shift_left(shift as usize);
        let (mut left, mut is_inexact) = (power.unsigned_abs() as u32, false);
        while left > 0 {
            let step = left.min(9);
            if power > 0 {
                self.multiply_add(10u32.pow(step), 0);
            } else {
                is_inexact |= self.divide(10u32.pow(step)) != 0;
            }
            left -= step;
        }
        let (bits, exponent) = self.leading_bits(-shift);
        (bits | u128::from(is_inexact), exponent)
    }

    /// Approximates `self * 2^exponent` by its three highest limbs and a new exponent. The lowest bit of the result is
    /// an additional one, which is set if any dropped bit was set.
    fn leading_bits(&self, exponent: i64) -> (u128, i64) {
        let (dropped, kept) = self.0.split_at(self.0.len().saturating_sub(3));
        let bits = kept.iter().rev().fold(0, |bits, limb| bits << 32 | u128::from(*limb));
        (
            bits << 1 | u128::from(dropped.iter().any(|limb| *limb != 0)),
            exponent + 32 * dropped.len() as i64 - 1,
        )
    }

    fn decimal(mut self) -> String {
        let mut groups = Vec::new();
        while !self.0.is_empty() {
            groups.push(format!("{:09}", self.divide(BILLION)));
        }
        groups.reverse();
        groups.concat().trim_start_matches('0').to_owned()
    }
}
