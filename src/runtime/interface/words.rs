//! Reads values in the notations of people and of other programs, for routes and for imported files.
//!
//! Promises: digits stay text, so they stay exact; [`rewrite`] takes only notations that have one meaning.

use super::Type;

/// The words of databases, of checkboxes, and of spreadsheets in several languages.
const TRUE_WORDS: [&str; 12] =
    ["true", "t", "yes", "y", "on", "1", "1.0", "wahr", "vrai", "verdadero", "vero", "waar"];
const FALSE_WORDS: [&str; 11] =
    ["false", "f", "no", "n", "off", "0", "0.0", "falsch", "faux", "falso", "onwaar"];

/// Rewrites a word such as `True`, `.5`, `007` or `2027-01-05T10:00+0100` in the notation of the encoding.
/// `None` if the word is in no known notation. The result is not yet checked against the type.
pub fn rewrite(ty: &Type, word: &str) -> Option<String> {
    if let Some(constant) = constant(ty, word) {
        return Some(constant.into());
    }

    match ty {
        Type::Timestamp => timestamp(word),
        Type::Decimal | Type::F32 | Type::F64 => ungrouped_number(ty, word),
        _ if ty.integer_range().is_some() => ungrouped_number(ty, word),
        _ => None,
    }
}

/// Reads the name of a boolean, or of a float that is not finite.
pub fn constant(ty: &Type, word: &str) -> Option<&'static str> {
    let is_among = |words: &[&str]| words.iter().any(|known| known.eq_ignore_ascii_case(word));
    match ty {
        Type::Bool if is_among(&TRUE_WORDS) => Some("true"),
        Type::Bool if is_among(&FALSE_WORDS) => Some("false"),
        Type::F32 | Type::F64 if is_among(&["inf", "+inf"]) => Some("Infinity"),
        Type::F32 | Type::F64 if is_among(&["-inf"]) => Some("-Infinity"),
        Type::F32 | Type::F64 if is_among(&["nan"]) => Some("NaN"),
        _ => None,
    }
}

/// Reads a number as a browser's number field sends it. A comma or a space could mean several things.
fn ungrouped_number(ty: &Type, word: &str) -> Option<String> {
    let (mantissa, exponent) = word.split_at(word.find(['e', 'E']).unwrap_or(word.len()));
    if !mantissa.bytes().all(|byte| byte.is_ascii_digit() || b"+-.".contains(&byte)) {
        return None;
    }
    let number = plain(mantissa, '.')?;
    let is_integer = ty.integer_range().is_some();

    match ty {
        // 1.000 is a thousand in many countries, so an integer keeps its point, and is refused for it.
        _ if exponent.is_empty() => Some(number),
        Type::F32 | Type::F64 => exponent[1..].parse::<i32>().ok().map(|power| format!("{number}e{power}")),
        _ => {
            // No integer or decimal has more digits, and a short word must not become a long one.
            let power = exponent[1..].parse::<i8>().ok()?;
            Some(fitted(&shifted(&number, power.into())?, is_integer))
        }
    }
}

/// Reads a time of ISO 8601 that has an offset.
fn timestamp(word: &str) -> Option<String> {
    let (day, rest) = word.split_once(['T', 't', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z'])?);
    Some(format!("{day}T{}{}", time_of_day(clock)?, offset(zone).ok()?))
}

/// Drops a fraction of zeros from an integer.
pub fn fitted(number: &str, is_integer: bool) -> String {
    number.trim_end_matches('0').strip_suffix('.').filter(|_| is_integer).unwrap_or(number).to_owned()
}

/// Multiplies a plain number by a power of ten.
pub fn shifted(number: &str, power: i16) -> Option<String> {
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
pub fn plain(text: &str, mark: char) -> Option<String> {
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

/// Parses an offset from UTC.
pub fn offset(text: &str) -> Result<String, String> {
    if ["Z", "UTC", "GMT", "0"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Ok("Z".into());
    }
    let parse = || {
        let digits = text.strip_prefix(['+', '-'])?;
        let compact = digits.split_at_checked(2).filter(|_| digits.len() == 4);
        let (hours, minutes) = digits.split_once(':').or(compact).unwrap_or((digits, "0"));
        let (hours, minutes) = (number(hours)?, number(minutes)?);
        (hours < 24 && minutes < 60).then(|| format!("{}{hours:02}:{minutes:02}", &text[..1]))
    };
    parse().ok_or_else(|| "expected UTC, or an offset such as +01:00".into())
}

/// Reads the digits of a part of a date or time.
pub fn number(digits: &str) -> Option<u32> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Reads `14:30`, `2:30:15.5 PM`, or nothing as midnight.
pub fn time_of_day(text: &str) -> Option<String> {
    let text = if text.is_empty() { "0:00".to_owned() } else { text.trim().to_ascii_uppercase() };
    let half_day = text.strip_suffix("AM").or_else(|| text.strip_suffix("PM"));
    let (hours, rest) = half_day.unwrap_or(&text).trim_end().split_once(':')?;
    let hours = match (number(hours)?, half_day) {
        (hours, None) => hours,
        (hours @ 1..=12, Some(_)) => hours % 12 + if text.ends_with("PM") { 12 } else { 0 },
        _ => return None,
    };
    Some(format!("{hours:02}:{}{}", rest.replace(',', "."), if rest.contains(':') { "" } else { ":00" }))
}
