//! Converts keys and indexed fields between JSON and bytes that sort as the values do.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::RowType;
use crate::interface::{Type, everyday, json_elements, json_string, quote};

const TOP_BIT: u64 = 1 << 63;
const NAN_BITS: u64 = 0x7ff8 << 48;

/// The first bytes of decimals.
const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;
/// Added to a decimal's exponent.
const EXPONENT_BIAS: usize = 128;

impl RowType {
    /// Checks the JSON of a key or an indexed field, and returns its bytes.
    pub fn encode_key(&self, json: &str) -> Result<Vec<u8>, String> {
        encode(self, &self.canonical(json)?)
            .ok_or_else(|| format!("the bytes of a key of type {} are unknown", quote(&self.to_string())))
    }

    /// Returns the canonical JSON of a key. `None` unless exactly these bytes are a key of this type.
    pub fn decode_key(&self, bytes: &[u8]) -> Option<String> {
        let mut rest = bytes;
        let json = self.canonical(&read(self, &mut rest)?).ok()?;
        (encode(self, &json)? == bytes).then_some(json)
    }
}

/// Returns the letter that stands for a type in the definition of an index; `None` if it cannot be indexed.
pub(super) fn letter(ty: &RowType) -> Option<char> {
    Some(match ty {
        RowType::Scalar(Type::U8 | Type::U16 | Type::U32 | Type::U64) => 'u',
        RowType::Scalar(Type::S8 | Type::S16 | Type::S32 | Type::S64) => 'i',
        RowType::Scalar(Type::Bool) => 'b',
        RowType::Scalar(Type::String | Type::Char) | RowType::Enum(_) => 's',
        RowType::Scalar(Type::Bytes) => 'y',
        RowType::Scalar(Type::Timestamp) => 't',
        RowType::Scalar(Type::Date) => 'd',
        RowType::Scalar(Type::Decimal) => 'n',
        RowType::Scalar(Type::Uuid) => 'g',
        RowType::Scalar(Type::F32 | Type::F64) => 'f',
        _ => return None,
    })
}

/// Encodes canonical JSON.
fn encode(ty: &RowType, json: &str) -> Option<Vec<u8>> {
    match ty {
        RowType::Scalar(ty) => encode_scalar(ty, json),
        RowType::Enum(_) => encode_scalar(&Type::String, json),
        RowType::Option(_) if json == "null" => Some(vec![0]),
        RowType::Option(inner) => Some([vec![1], encode(inner, json)?].concat()),
        RowType::Tuple(types) => {
            let parts = types.iter().zip(json_elements(json).ok()?).map(|(ty, json)| encode(ty, json));
            Some(parts.collect::<Option<Vec<_>>>()?.concat())
        }
        _ => None,
    }
}

fn encode_scalar(ty: &Type, json: &str) -> Option<Vec<u8>> {
    let text = json.trim_matches('"');
    let signed = |number: i64| (number.cast_unsigned() ^ TOP_BIT).to_be_bytes().to_vec();
    Some(match ty {
        Type::Bool => vec![u8::from(text == "true")],
        Type::U8 | Type::U16 | Type::U32 | Type::U64 => text.parse::<u64>().ok()?.to_be_bytes().to_vec(),
        Type::S8 | Type::S16 | Type::S32 | Type::S64 => signed(text.parse().ok()?),
        Type::F32 => encode_float(text.parse::<f32>().ok()?.into()),
        Type::F64 => encode_float(text.parse().ok()?),
        Type::Char | Type::String => escape(serde_json::from_str::<String>(json).ok()?.as_bytes()),
        Type::Bytes => escape(&STANDARD.decode(text).ok()?),
        Type::Timestamp => signed(everyday::parse_timestamp(text)?),
        Type::Date => signed(everyday::parse_date(text)?),
        Type::Decimal => encode_decimal(text),
        Type::Uuid => everyday::parse_uuid(text)?.to_vec(),
        _ => return None,
    })
}

fn encode_float(number: f64) -> Vec<u8> {
    // The addition turns -0 into 0.
    let bits = if number.is_nan() { NAN_BITS } else { (number + 0.0).to_bits() };
    let flipped = if bits & TOP_BIT == 0 { bits ^ TOP_BIT } else { !bits };
    flipped.to_be_bytes().to_vec()
}

fn escape(bytes: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(bytes.len() + 2);
    for byte in bytes {
        escaped.push(*byte);
        escaped.extend((*byte == 0).then_some(u8::MAX));
    }
    escaped.extend_from_slice(&[0, 1]);
    escaped
}

fn encode_decimal(text: &str) -> Vec<u8> {
    let unsigned = text.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let padded = [whole, fraction].concat();
    let digits = padded.trim_start_matches('0');
    if digits.is_empty() {
        return vec![ZERO];
    }
    let exponent = (EXPONENT_BIAS + digits.len() - fraction.len()) as u8;
    let (sign, mask) = if text.starts_with('-') { (NEGATIVE, u8::MAX) } else { (POSITIVE, 0) };
    let magnitude = [exponent].into_iter().chain(digits.trim_end_matches('0').bytes()).chain([0]);
    [sign].into_iter().chain(magnitude.map(|byte| byte ^ mask)).collect()
}

/// Takes one value from the front of `bytes`, and returns its JSON, which is not yet checked against `ty`.
pub(super) fn read(ty: &RowType, bytes: &mut &[u8]) -> Option<String> {
    match ty {
        RowType::Scalar(ty) => read_scalar(ty, bytes),
        RowType::Enum(_) => read_scalar(&Type::String, bytes),
        RowType::Option(inner) => match take_byte(bytes)? {
            0 => Some("null".into()),
            _ => read(inner, bytes),
        },
        RowType::Tuple(types) => {
            let parts: Vec<String> = types.iter().map(|ty| read(ty, bytes)).collect::<Option<_>>()?;
            Some(format!("[{}]", parts.join(",")))
        }
        _ => None,
    }
}

fn read_scalar(ty: &Type, bytes: &mut &[u8]) -> Option<String> {
    let signed = |chunk: [u8; 8]| (u64::from_be_bytes(chunk) ^ TOP_BIT).cast_signed();
    Some(match ty {
        Type::Bool => (take_byte(bytes)? != 0).to_string(),
        Type::U8 | Type::U16 | Type::U32 | Type::U64 => u64::from_be_bytes(take(bytes)?).to_string(),
        Type::S8 | Type::S16 | Type::S32 | Type::S64 => signed(take(bytes)?).to_string(),
        Type::F32 | Type::F64 => float_json(u64::from_be_bytes(take(bytes)?)),
        Type::Char | Type::String => json_string(str::from_utf8(&unescape(bytes)?).ok()?),
        Type::Bytes => json_string(&STANDARD.encode(unescape(bytes)?)),
        Type::Timestamp => json_string(&everyday::timestamp_text(signed(take(bytes)?))?),
        Type::Date => json_string(&everyday::date_text(signed(take(bytes)?))?),
        Type::Decimal => json_string(&read_decimal(bytes)?),
        Type::Uuid => json_string(&everyday::uuid_text(&take::<16>(bytes)?)),
        _ => return None,
    })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

fn take_byte(bytes: &mut &[u8]) -> Option<u8> {
    bytes.split_off_first().copied()
}

fn float_json(flipped: u64) -> String {
    match f64::from_bits(if flipped & TOP_BIT == 0 { !flipped } else { flipped ^ TOP_BIT }) {
        number if number.is_finite() => format!("{number:e}"),
        number if number.is_nan() => json_string("NaN"),
        number => json_string(if number > 0.0 { "Infinity" } else { "-Infinity" }),
    }
}

fn unescape(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    loop {
        let byte = take_byte(bytes)?;
        if byte == 0 && take_byte(bytes)? != u8::MAX {
            return Some(plain);
        }
        plain.push(byte);
    }
}

fn read_decimal(bytes: &mut &[u8]) -> Option<String> {
    let (sign, mask) = match take_byte(bytes)? {
        NEGATIVE => ("-", u8::MAX),
        ZERO => return Some("0".into()),
        POSITIVE => ("", 0),
        _ => return None,
    };
    let (exponent, mut digits) = (usize::from(take_byte(bytes)? ^ mask), String::new());
    while let digit @ b'0'..=b'9' = take_byte(bytes)? ^ mask {
        digits.push(char::from(digit));
    }
    Some(match exponent.saturating_sub(EXPONENT_BIAS) {
        0 => format!("{sign}0.{}{digits}", "0".repeat(EXPONENT_BIAS - exponent)),
        places if digits.len() <= places => format!("{sign}{digits:0<places$}"),
        places => format!("{sign}{}.{}", &digits[..places], &digits[places..]),
    })
}
