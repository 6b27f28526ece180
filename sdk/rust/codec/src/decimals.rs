//! Decimals, as the type of the crate rust_decimal. A value that it would round is refused.

use rust_decimal::Decimal;

use crate::sortable::Everyday;
use crate::{Error, Reader, Shape, Type, words};

const EXPECTED: &str = r#"decimal of up to 28 digits, such as "12.50""#;
/// A mantissa has 96 bits.
const DIGITS_MAX: usize = 29;
/// The first byte of a key.
const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;
const EXPONENT_BIAS: usize = 128;

impl Type for Decimal {
    const SHAPE: Shape = Shape::Primitive("decimal");

    fn write(&self, to: &mut Vec<u8>) {
        to.push(b'"');
        if self.mantissa() < 0 {
            to.push(b'-');
        }
        let (start, scale) = (to.len(), self.scale() as usize);
        write_digits(self, to);
        while to.len() - start <= scale {
            to.insert(start, b'0');
        }
        if scale > 0 {
            to.insert(to.len() - scale, b'.');
        }
        to.push(b'"');
    }

    fn read(reader: &mut Reader) -> Result<Decimal, Error> {
        reader.number_or_string(&EXPECTED, |text| {
            let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
            let (whole, fraction) = match unsigned.iter().position(|byte| *byte == b'.') {
                Some(point) if point + 1 < unsigned.len() => (&unsigned[..point], &unsigned[point + 1..]),
                _ => (unsigned, &[][..]),
            };
            let ([b'0'] | [b'1'..=b'9', ..]) = whole else { return None };
            from_digits(text.starts_with('-'), whole.iter().chain(fraction).copied(), fraction.len())
        })
    }

    fn write_sortable(&self, to: &mut Vec<u8>) {
        if self.is_zero() {
            return to.push(ZERO);
        }
        to.extend_from_slice(&[if self.is_sign_negative() { NEGATIVE } else { POSITIVE }, 0]);
        let start = to.len();
        write_digits(self, to);
        to[start - 1] = (EXPONENT_BIAS + to.len() - start - self.scale() as usize) as u8;
        while to.pop_if(|digit| *digit == b'0').is_some() {}
        to.push(0);
        if self.is_sign_negative() {
            to[start - 1..].iter_mut().for_each(|byte| *byte = !*byte);
        }
    }
}

impl Everyday for Decimal {
    fn read_sortable(bytes: &mut &[u8]) -> Option<Decimal> {
        let mask = match *bytes.split_off_first()? {
            NEGATIVE => 0xff,
            ZERO => return Some(Decimal::ZERO),
            POSITIVE => 0,
            _ => return None,
        };
        let exponent = usize::from(bytes.split_off_first()? ^ mask);
        let len = bytes.iter().position(|byte| *byte == mask)?;
        let digits = bytes.split_off(..=len)?[..len].iter().map(|byte| byte ^ mask);
        let zeros = std::iter::repeat_n(b'0', exponent.saturating_sub(EXPONENT_BIAS + len));
        from_digits(mask != 0, digits.chain(zeros), (EXPONENT_BIAS + len).saturating_sub(exponent))
    }
}

/// Appends the mantissa without its sign.
fn write_digits(decimal: &Decimal, to: &mut Vec<u8>) {
    let magnitude = decimal.mantissa().unsigned_abs();
    match u64::try_from(magnitude) {
        Ok(magnitude) => words::append_decimal(b"", magnitude, b"", to),
        Err(_) => to.extend(magnitude.to_string().bytes()),
    }
}

fn from_digits(is_negative: bool, digits: impl Iterator<Item = u8>, scale: usize) -> Option<Decimal> {
    let magnitude = digits.enumerate().try_fold(0, |sum: i128, (count, digit)| {
        (count < DIGITS_MAX && digit.is_ascii_digit()).then(|| sum * 10 + i128::from(digit - b'0'))
    })?;
    Decimal::try_from_i128_with_scale(if is_negative { -magnitude } else { magnitude }, scale as u32).ok()
}
