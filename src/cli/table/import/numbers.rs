//! Reads numbers with decimal commas and groups of thousands. The digits stay text, so they stay exact.

use clap::ValueEnum;

use crate::interface::Type;

const REMEDY: &str = "add --decimal point or --decimal comma";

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
    /// Between commas, 1.234 is a fraction, as in an export, unless another number has a decimal comma.
    may_assume_point: bool,
    has_assumed_point: bool,
}

impl NumberReader {
    pub fn new(mark: Option<DecimalMark>, allows_exponents: bool, delimiter: u8) -> NumberReader {
        NumberReader { mark, allows_exponents, may_assume_point: delimiter == b',', has_assumed_point: false }
    }

    /// The number as in JSON; `None` if the text is in no known notation.
    pub fn read(&mut self, ty: &Type, text: &str) -> Result<Option<String>, String> {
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
        Ok(Some(fitted(&number, is_integer)))
    }
}

/// Drops a fraction of zeros from an integer.
fn fitted(number: &str, is_integer: bool) -> String {
    number.trim_end_matches('0').strip_suffix('.').filter(|_| is_integer).unwrap_or(number).to_owned()
}

/// Multiplies a plain number by a power of ten.
fn shifted(number: &str, power: i16) -> Option<String> {
    let (sign, unsigned) = number.split_at(usize::from(number.starts_with('-')));
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let places = usize::from(power.unsigned_abs());
    let (mut digits, point) = match power < 0 {
        true => (format!("{whole:0>places$}{fraction}"), whole.len().saturating_sub(places)),
        false => (format!("{whole}{fraction:0<places$}"), whole.len() + places),
    };
    digits.insert(point, '.');
    plain(&format!("{sign}{digits}"), '.')
}

/// The number without groups and with a point, if it is valid with this decimal mark.
fn plain(text: &str, mark: char) -> Option<String> {
    let sign = if text.starts_with(['-', '−']) { "-" } else { "" };
    let unsigned = text.strip_prefix(['-', '−', '+']).unwrap_or(text);
    let (whole, fraction) = unsigned.split_once(mark).unwrap_or((unsigned, ""));
    let separator = whole.chars().find(|c| ".,'’ \u{a0}\u{202f}".contains(*c));
    let groups = Vec::from_iter(whole.split(|c: char| Some(c) == separator));
    let (first, rest) = groups.split_first()?;
    let is_grouped = (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && rest.iter().all(|group| group.len() == 3);
    let digits = groups.concat();
    let is_valid = (rest.is_empty() || is_grouped)
        && digits.len() + fraction.len() > 0
        && digits.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    let point = if fraction.is_empty() { "" } else { "." };
    is_valid.then(|| format!("{sign}{:0>1}{point}{fraction}", digits.trim_start_matches('0')))
}
