//! Turns the text of a cell, or another program's JSON, into the JSON of a type.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, ValueEnum};
use serde::de::IgnoredAny;

use super::dates::{self, DateOrder, TimeNotation};
use super::literals;
use super::numbers::{self, DecimalMark, NumberReader};
use crate::cli::table::columns::is_same_name;
use crate::interface::{Type, json_elements, json_members, json_string, words};
use crate::tables::{RowCase, RowField, RowType};

#[derive(Debug, Args)]
pub struct Notation {
    /// The mark before a fraction, for numbers such as 1,234
    #[arg(long, value_name = "MARK")]
    decimal: Option<DecimalMark>,
    /// Take integers and decimals such as 1.23E+15 as exact, although spreadsheets round them
    #[arg(long)]
    allow_exponents: bool,
    /// How to read a decimal such as 0.98999999999999999111 in JSON: as the float 0.99, or exactly
    #[arg(long, value_name = "DIGITS")]
    float_digits: Option<FloatDigits>,
    /// The notation of bytes
    #[arg(long, value_name = "NOTATION")]
    bytes: Option<BytesNotation>,
    #[command(flatten)]
    times: TimeNotation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FloatDigits {
    Shortest,
    Exact,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BytesNotation {
    Base64,
    Hex,
    Text,
}

/// Reads the values of one file. `name` is the column or field that a value belongs to.
pub struct ValueReader<'a> {
    notation: &'a Notation,
    numbers: NumberReader,
    pub resembles_export: bool,
    /// Whether the file has the layout of `sqlite3 -json`, whose fractions are all floats.
    pub resembles_sqlite: bool,
    /// The order of day and month, and the currency, that each column has shown so far.
    date_orders: BTreeMap<String, DateOrder>,
    currencies: BTreeMap<String, char>,
}

impl<'a> ValueReader<'a> {
    pub fn new(notation: &'a Notation, may_assume_point: bool) -> ValueReader<'a> {
        ValueReader {
            notation,
            numbers: NumberReader::new(notation.decimal, notation.allow_exponents, may_assume_point),
            resembles_export: false,
            resembles_sqlite: false,
            date_orders: BTreeMap::new(),
            currencies: BTreeMap::new(),
        }
    }

    /// The canonical JSON of a text.
    pub fn text(&mut self, name: &str, ty: &RowType, text: &str) -> Result<String, String> {
        match ty {
            RowType::Scalar(scalar) => {
                let rewritten = self.scalar(name, scalar, text).map_err(|why| doubt(ty, text, &why))?;
                ty.canonical_word(rewritten.as_deref().unwrap_or(text))
            }
            RowType::Enum(cases) => ty.canonical(&json_string(case_name(cases, text))),
            RowType::Variant(cases) if !text.starts_with(['{', '"']) => {
                ty.canonical(&json_string(case_name(cases, text)))
            }
            _ => match collection_json(ty, text) {
                Some(json) => ty.canonical(&self.json(name, ty, &json)?),
                None => ty.canonical_word(text),
            },
        }
    }

    /// Rewrites the parts of a value that have another program's notation. The result is not yet checked.
    pub fn json(&mut self, name: &str, ty: &RowType, json: &str) -> Result<String, String> {
        match (ty, json.bytes().next().unwrap_or_default()) {
            (RowType::Any, _) | (_, b'n') | (RowType::Scalar(Type::String | Type::Char), b'"') => {
                Ok(json.to_owned())
            }
            (RowType::Option(inner), _) => self.json(name, inner, json),
            (_, b'"') => match ty.canonical(json) {
                Ok(canonical) if *ty != RowType::Scalar(Type::Bytes) => Ok(canonical),
                _ => {
                    self.text(name, ty, &serde_json::from_str::<String>(json).map_err(|why| why.to_string())?)
                }
            },
            (RowType::Scalar(scalar), b'-' | b'0'..=b'9') => {
                let rewritten = self.number(name, scalar, json).map_err(|why| doubt(ty, json, &why))?;
                rewritten.map_or_else(|| ty.canonical(json), |word| ty.canonical_word(&word))
            }
            (RowType::List(item) | RowType::Set(item), b'[') => self.elements(name, |_| Some(item), json),
            (RowType::Tuple(types), b'[') => self.elements(name, |at| types.get(at), json),
            (RowType::Flags(flags), b'[') => {
                let flag = RowType::Enum(flags.clone());
                self.elements(name, |_| Some(&flag), json)
            }
            (RowType::Map(_, value), b'{') => {
                let mut entries = Vec::new();
                for (key, json) in json_members(json)? {
                    entries.push(format!("{}:{}", json_string(&key), self.json(name, value, json)?));
                }
                Ok(format!("{{{}}}", entries.join(",")))
            }
            (RowType::Record(fields), b'{') => {
                self.record(name, fields, json_members(json)?.iter().map(|(name, json)| (&**name, *json)))
            }
            _ => Ok(json.to_owned()),
        }
    }

    /// The same for the members of a record, which get the names as the table spells them.
    pub fn record<'j>(
        &mut self,
        path: &str,
        fields: &[RowField],
        members: impl Iterator<Item = (&'j str, &'j str)>,
    ) -> Result<String, String> {
        let mut rewritten = Vec::new();
        for (name, json) in members {
            let Some(field) = find_field(fields, name) else {
                rewritten.push(format!("{}:{json}", json_string(name)));
                continue;
            };
            let json = match &field.default {
                // As an empty cell does.
                Some(default) if json == "null" && field.ty.canonical(json).is_err() => default.clone(),
                _ => self
                    .json(&format!("{path}.{}", field.name), &field.ty, json)
                    .map_err(|why| format!("{name:.60}: {why}"))?,
            };
            let name = if field.formerly.iter().any(|former| former == name) { name } else { &field.name };
            rewritten.push(format!("{}:{json}", json_string(name)));
        }
        Ok(format!("{{{}}}", rewritten.join(",")))
    }

    fn elements<'t>(
        &mut self,
        name: &str,
        type_at: impl Fn(usize) -> Option<&'t RowType>,
        json: &str,
    ) -> Result<String, String> {
        let mut elements = Vec::new();
        for (at, json) in json_elements(json)?.into_iter().enumerate() {
            elements.push(self.json(name, type_at(at).unwrap_or(&RowType::Any), json)?);
        }
        Ok(format!("[{}]", elements.join(",")))
    }

    /// Rewrites a text as a word of its type; `None` if it is in no other known notation.
    fn scalar(&mut self, name: &str, ty: &Type, text: &str) -> Result<Option<String>, String> {
        if let Some(constant) = words::constant(ty, text) {
            return Ok(Some(constant.into()));
        }

        match ty {
            Type::Bytes => self.bytes(text),
            Type::Date | Type::Timestamp => {
                let times = &self.notation.times;
                if times.date_order.is_none()
                    && let Some(order) = dates::evident_order(text)
                    && *self.date_orders.entry(name.to_owned()).or_insert(order) != order
                {
                    return Err(
                        "which has day and month in another order than an earlier row: write all dates alike"
                            .into(),
                    );
                }
                if *ty == Type::Date { times.date(text) } else { times.timestamp(text) }
            }
            _ if matches!(ty, Type::Decimal | Type::F32 | Type::F64) || ty.integer_range().is_some() => {
                let Some((currency, amount)) = numbers::split_currency(text) else {
                    return self.numbers.read(ty, text);
                };
                match *self.currencies.entry(name.to_owned()).or_insert(currency) {
                    first if first == currency => self.numbers.read(ty, &amount),
                    first => Err(format!("but an earlier row has {first}: use one currency in a column")),
                }
            }
            _ => Ok(None),
        }
    }

    /// The same for a number of JSON.
    fn number(&mut self, name: &str, ty: &Type, json: &str) -> Result<Option<String>, String> {
        match ty {
            Type::Bool | Type::Date | Type::Timestamp => self.scalar(name, ty, json),
            Type::String => Ok(json.parse::<i128>().is_ok().then(|| json.to_owned())),
            // sqlite3's notations of infinity.
            Type::F32 | Type::F64 => {
                let sign = json.strip_suffix("1e999").or_else(|| json.strip_suffix("9.0e+999"));
                Ok(sign.map(|sign| format!("{sign}Infinity")))
            }
            Type::Decimal => match (numbers::expanded_float(json), self.notation.float_digits) {
                (Some((shortest, _)), Some(FloatDigits::Shortest)) => Ok(Some(shortest)),
                (Some((shortest, ..=15)), None) if self.resembles_sqlite => Ok(Some(shortest)),
                // Many exact numbers are that close to a float with more digits.
                (Some((shortest, digits)), None) if self.resembles_sqlite || digits <= 12 => Err(format!(
                    "which may be the float {shortest}: add --float-digits shortest or --float-digits exact"
                )),
                _ if RowType::Scalar(Type::Decimal).canonical(json).is_ok() => Ok(None),
                _ => NumberReader::new(Some(DecimalMark::Point), true, true).read(ty, json),
            },
            _ if ty.integer_range().is_some() => {
                NumberReader::new(Some(DecimalMark::Point), self.notation.allow_exponents, true)
                    .read(ty, json)
            }
            _ => Ok(None),
        }
    }

    fn bytes(&self, text: &str) -> Result<Option<String>, String> {
        let marked = || {
            text.strip_prefix(r"\x")
                .map_or_else(|| literals::python_bytes(text), |digits| hex::decode(digits).ok())
        };
        let bytes = match (self.notation.bytes, marked()) {
            (Some(BytesNotation::Text), _) => text.into(),
            (_, Some(bytes)) => bytes,
            (Some(BytesNotation::Hex), _) => {
                hex::decode(text).map_err(|_| "which does not fit --bytes hex")?
            }
            (None, _)
                if !self.resembles_export
                    && !text.is_empty()
                    && (self.resembles_sqlite
                        || hex::decode(text).is_ok()
                        || STANDARD.decode(text).is_err()) =>
            {
                return Err(
                    "whose notation is unclear: add --bytes base64, --bytes hex or --bytes text".into()
                );
            }
            _ => return Ok(None),
        };
        Ok(Some(STANDARD.encode(bytes)))
    }
}

fn doubt(ty: &RowType, text: &str, why: &str) -> String {
    format!("expected {ty}, found `{text:.60}`, {why}")
}

/// The field that a name means.
pub fn find_field<'f>(fields: &'f [RowField], name: &str) -> Option<&'f RowField> {
    (fields.iter().find(|field| field.name == name))
        .or_else(|| fields.iter().find(|field| is_same_name(&field.name, name)))
        .or_else(|| {
            fields.iter().find(|field| field.formerly.iter().any(|former| is_same_name(former, name)))
        })
}

/// The name of the one case that a text means, or else the text.
fn case_name<'n>(cases: &'n [RowCase], text: &'n str) -> &'n str {
    // The hyphen of `A-` separates no words, so that is not the case `a`.
    let has_sign = text.starts_with('-') || text.ends_with('-');
    let mut similar = cases.iter().filter(|case| !has_sign && is_same_name(&case.name, text));
    similar.next().filter(|_| similar.next().is_none()).map_or(text, |case| &case.name)
}

/// The JSON of a list or an object, in the notation of JSON, PostgreSQL or Python.
fn collection_json(ty: &RowType, text: &str) -> Option<String> {
    let is_list = matches!(ty, RowType::List(_) | RowType::Set(_) | RowType::Tuple(_) | RowType::Flags(_));
    // Python's `{'a'}` is also an array of PostgreSQL, with apostrophes in its element.
    let is_python_set = matches!(ty, RowType::Set(_) | RowType::Flags(_)) || text.contains("', '");
    let json = match text.as_bytes() {
        [b'{', b'\'', ..] if is_list && is_python_set => literals::python_value(text),
        [b'{', ..] if is_list => literals::postgres_array(text),
        _ if serde_json::from_str::<IgnoredAny>(text).is_ok() => Some(text.to_owned()),
        _ => literals::python_value(text),
    };
    json.filter(|json| json.starts_with(['[', '{']))
}
