//! Exact arithmetic on the digits of JSON numbers.

use std::cmp::Ordering;

/// Larger exponents count as this one.
const EXPONENT_MAX: i64 = 1_000_000_000_000_000_000;

/// A JSON number of any length. Numbers compare by value, so `1`, `1.0` and `10e-1` are equal.
#[derive(Clone, Copy, Debug)]
pub struct Number<'a> {
    /// -1, 0 or 1.
    sign: i8,
    /// The text from the first to the last digit that is not 0. It may contain the decimal point.
    significant: &'a [u8],
    /// The number is 0.`significant` times 10 to this power.
    magnitude: i64,
}

impl<'a> Number<'a> {
    /// Splits a number with valid syntax.
    pub(crate) fn new(text: &'a str) -> Self {
        let text = text.as_bytes();
        let (mut first, mut last, mut point, mut end) = (usize::MAX, 0, usize::MAX, 0);
        for character in text {
            match character {
                b'1'..=b'9' => (first, last) = (first.min(end), end),
                b'.' => point = end,
                b'e' | b'E' => break,
                _ => {}
            }
            end += 1;
        }
        if first > last {
            return Self { sign: 0, significant: &[], magnitude: 0 };
        }
        let (point, exponent) = (point.min(end), &text[end..]);
        let places = point as i64 - first as i64 + i64::from(first > point);
        let append = |sum: i64, digit| sum.saturating_mul(10).saturating_add(i64::from(digit)).min(EXPONENT_MAX);
        let power = digits(exponent).fold(0, append);
        Self {
            sign: if text.starts_with(b"-") { -1 } else { 1 },
            significant: &text[first..=last],
            magnitude: if exponent.get(1) == Some(&b'-') { places - power } else { places + power },
        }
    }

    /// Returns a sequence that is the same for equal numbers.
    pub(crate) fn parts(self) -> impl Iterator<Item = u64> {
        [self.sign as u64, self.magnitude as u64].into_iter().chain(digits(self.significant).map(u64::from))
    }

    /// The number is its significant digits, read as an integer, times 10 to this power.
    fn scale(self) -> i64 {
        self.magnitude - digits(self.significant).count() as i64
    }

    /// Whether the number has no fraction. That holds for `1.0` and `1.5e1`.
    #[must_use]
    pub fn is_integer(self) -> bool {
        self.scale() >= 0
    }

    /// Returns the number if it is an integer of at least 0. Larger ones than `usize::MAX` give that.
    #[must_use]
    pub fn to_count(self) -> Option<usize> {
        let zeros = std::iter::repeat_n(0, self.scale().clamp(0, 20) as usize);
        let append = |sum: usize, digit| sum.saturating_mul(10).saturating_add(usize::from(digit));
        (self.sign >= 0 && self.is_integer()).then(|| digits(self.significant).chain(zeros).fold(0, append))
    }

    /// Whether a division by `divisor` gives an integer.
    #[must_use]
    pub fn is_multiple_of(self, divisor: Divisor) -> bool {
        // The last significant digit is not 0, so a number with more decimals than the divisor is no multiple.
        let shift = self.scale() - divisor.scale;
        // Zeros add only the factors 2 and 5, and a divisor has fewer than 64 of each.
        let zeros = std::iter::repeat_n(0, shift.clamp(0, 64) as usize);
        let divide = |remainder: u64, digit| (remainder * 10 + u64::from(digit)) % divisor.digits;
        self.sign == 0 || (shift >= 0 && digits(self.significant).chain(zeros).fold(0, divide) == 0)
    }
}

fn digits(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().filter(|c| c.is_ascii_digit()).map(|c| c - b'0')
}

impl Ord for Number<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_digits = || digits(self.significant).cmp(digits(other.significant));
        let by_size = self.magnitude.cmp(&other.magnitude).then_with(by_digits);
        self.sign.cmp(&other.sign).then(if self.sign < 0 { by_size.reverse() } else { by_size })
    }
}

impl PartialOrd for Number<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Number<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Number<'_> {}

/// A positive number by which others can be divided exactly.
#[derive(Clone, Copy, Debug)]
pub struct Divisor {
    digits: u64,
    scale: i64,
}

impl Divisor {
    /// The most significant digits of a divisor. Ten times a remainder then fits 64 bits.
    pub const DIGITS_MAX: usize = 18;

    /// Returns `None` unless `number` is above 0, and has at most [`Self::DIGITS_MAX`] significant digits.
    #[must_use]
    pub fn new(number: Number<'_>) -> Option<Self> {
        let fits = number.sign > 0 && digits(number.significant).count() <= Self::DIGITS_MAX;
        let append = |sum: u64, digit| sum * 10 + u64::from(digit);
        fits.then(|| Self { digits: digits(number.significant).fold(0, append), scale: number.scale() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_compare_by_their_exact_values() {
        let ascending: [&[&str]; 14] = [
            &["-1e400"],
            &["-9007199254740993"],
            &["-9007199254740992"],
            &["-0.5", "-5e-1"],
            &["0", "-0", "0.000", "0e99", "-0.0E-7"],
            &["1e-400"],
            &["0.05", "5E-2", "0.0005e+2"],
            &["1", "1.0", "1e0", "10e-1", "0.1e1"],
            &["1.0000000000000000000001"],
            &["10.5", "1.05e1", "105e-1"],
            &["18446744073709551616"],
            &["18446744073709551617"],
            &["1e400", "10e399"],
            &["1e99999999999999999999999999"],
        ];
        let ranked = || ascending.iter().enumerate().flat_map(|(rank, all)| all.iter().map(move |text| (rank, *text)));
        for (rank, text) in ranked() {
            for (other_rank, other) in ranked() {
                assert_eq!(Number::new(text).cmp(&Number::new(other)), rank.cmp(&other_rank), "{text} and {other}");
            }
        }
    }

    #[test]
    fn multiples_agree_with_integer_arithmetic() {
        for step in [1, 2, 5, 7, 10, 25, 100, 125, 300] {
            let divisor = Divisor::new(Number::new(&format!("{step}e-2"))).expect("it is positive");
            for cents in 0..2_000 {
                let price = format!("-{}.{:02}", cents / 100, cents % 100);
                assert_eq!(Number::new(&price).is_multiple_of(divisor), cents % step == 0, "{price} and {step}");
            }
        }
        let divides = |divisor| Divisor::new(Number::new(divisor)).map(|it| Number::new("1e400").is_multiple_of(it));
        assert_eq!(["576460752303423488", "999999999999999999"].map(divides), [Some(true), Some(false)]);
        assert_eq!(["0", "-1", "1234567890123456789"].map(divides), [None; 3]);
    }

    #[test]
    fn a_count_is_an_integer_of_at_least_zero() {
        let counts = ["0", "2.0", "1.2e2", "1e400", "-1", "0.5"].map(|text| Number::new(text).to_count());
        assert_eq!(counts, [Some(0), Some(2), Some(120), Some(usize::MAX), None, None]);
    }
}
