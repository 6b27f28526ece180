//! Reads numbers with decimal commas and groups of thousands. The digits stay text, so they stay exact.

use clap::ValueEnum;

use crate::interface::Type;
use crate::interface::words::{fitted, plain, shifted};

const REMEDY: &str = "add --decimal point or --decimal comma";
const CURRENCIES: &str = "$€£¥₹₩₽₺₪₫₴฿";
/// Floats skip integers from this one on.
const FLOAT_INTEGERS_END: u128 = 1 << 53;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DecimalMark {
    #[value(alias = ".", alias = "dot")]
    Point,
    #[value(alias = ",")]
    Comma,
}

/// Reads the numbers of one file.
pub struct NumberReader {
    mark: Option<DecimalMark>,
    allows_exponents: bool,
    /// Between commas and from a database, 1.234 is a fraction, unless another number has a decimal comma.
    may_assume_point: bool,
    has_assumed_point: bool,
}

impl NumberReader {
    pub fn new(mark: Option<DecimalMark>, allows_exponents: bool, may_assume_point: bool) -> NumberReader {
        NumberReader { mark, allows_exponents, may_assume_point, has_assumed_point: false }
    }

    /// The number as in JSON; `None` if the text is in no known notation.
    pub fn read(&mut self, ty: &Type, text: &str) -> Result<Option<String>, String> {
        if !text.starts_with('0') && !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Ok(Some(text.to_owned()));
        }
        let (mantissa, exponent) = text.split_at(text.find(['e', 'E']).unwrap_or(text.len()));
        let (point, comma) = (plain(mantissa, '.'), plain(mantissa, ','));
        let is_integer = ty.integer_range().is_some();
        if !exponent.is_empty() {
            let has_comma = self.mark.map_or(mantissa.contains(','), |mark| mark == DecimalMark::Comma);
            let number = if has_comma { comma } else { point };
            let Some((number, power)) = number.zip(exponent[1..].parse::<i16>().ok()) else {
                return Ok(None);
            };
            return match ty {
                Type::F32 | Type::F64 => Ok(Some(number + exponent)),
                _ if self.allows_exponents => {
                    Ok(shifted(&number, power).map(|number| fitted(&number, is_integer)))
                }
                _ => {
                    Err("which may be rounded: save the column with all digits, or add --allow-exponents"
                        .into())
                }
            };
        }
        let number = match (self.mark, point, comma) {
            (_, None, None) => return Ok(None),
            (Some(DecimalMark::Point), number, _) | (Some(DecimalMark::Comma), _, number) => {
                number.ok_or("which does not fit --decimal")?
            }
            (None, Some(point), Some(comma)) if point != comma => {
                if is_integer || !self.may_assume_point || !point.contains('.') {
                    return Err(format!("which can mean {point} or {comma}: {REMEDY}"));
                }
                self.has_assumed_point = true;
                point
            }
            (None, Some(point), _) => point,
            (None, None, Some(_)) if self.has_assumed_point => {
                return Err(format!("which makes an earlier number such as 1.234 ambiguous: {REMEDY}"));
            }
            (None, None, Some(comma)) => {
                self.may_assume_point = false;
                comma
            }
        };
        // pandas turns the integers of a column with a none into floats.
        let float = number.strip_suffix(".0").and_then(|whole| whole.parse::<i128>().ok());
        if is_integer
            && !self.allows_exponents
            && float.is_some_and(|whole| whole.unsigned_abs() >= FLOAT_INTEGERS_END)
        {
            return Err("which may be rounded: save the column as integers, or add --allow-exponents".into());
        }
        Ok(Some(fitted(&number, is_integer)))
    }
}

/// Splits `$12.50`, `-$12.50`, `($12.50)` or `12,50 €` into the symbol and the number.
pub fn split_currency(text: &str) -> Option<(char, String)> {
    let debt = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    let (sign, rest) = debt.or_else(|| text.strip_prefix('-')).map_or(("", text), |rest| ("-", rest));
    let symbol = rest.chars().take(1).chain(rest.chars().next_back()).find(|c| CURRENCIES.contains(*c))?;
    Some((symbol, format!("{sign}{}", rest.replacen(symbol, "", 1).trim())))
}

/// If a number is a float with more digits than identify it: its shortest form, and the digits of that.
/// sqlite3 prints up to 20 digits, of which the last three can be wrong.
pub fn expanded_float(number: &str) -> Option<(String, usize)> {
    let significant = |number: &str| {
        let mantissa = number.chars().take_while(|c| !"eE".contains(*c));
        String::from_iter(mantissa.filter(char::is_ascii_digit)).trim_matches('0').to_owned()
    };
    let digits = Some(significant(number))
        .filter(|digits| number.contains('.') && (17..=20).contains(&digits.len()))?;
    let float = number.parse::<f64>().ok().filter(|float| float.is_normal())?;
    let padded = |digits: &str| format!("{digits:0<20}").parse::<u128>().ok();
    let (written, exact) = (padded(&digits)?, padded(&significant(&format!("{float:.19e}")))?);
    // The two may be on either side of a power of ten.
    let distance = written.abs_diff(exact).min(written.abs_diff(10 * exact));
    let shortest = significant(&format!("{float:e}")).len();
    (distance <= 1_000 && shortest < digits.len()).then(|| (float.to_string(), shortest))
}
