//! Turns a cell of CSV into the JSON of its column's type.

use std::collections::BTreeMap;

use clap::Args;

use super::dates::{self, DateOrder};
use super::numbers::{DecimalMark, NumberReader};
use crate::cli::table::columns::{RowColumn, is_same_name};
use crate::cli::table::formulas;
use crate::interface::{Type, json_string};
use crate::tables::RowType;

/// The words of spreadsheets in several languages.
const TRUE_WORDS: [&str; 10] = ["true", "t", "yes", "y", "1", "wahr", "vrai", "verdadero", "vero", "waar"];
const FALSE_WORDS: [&str; 9] = ["false", "f", "no", "n", "0", "falsch", "faux", "falso", "onwaar"];

#[derive(Debug, Args)]
pub struct Notation {
    /// The mark before a fraction in CSV, for numbers such as 1,234
    #[arg(long, value_name = "MARK")]
    decimal: Option<DecimalMark>,
    /// Take integers and decimals such as 1.23E+15 in CSV as exact, although spreadsheets round them
    #[arg(long)]
    allow_exponents: bool,
    /// The order of day and month in CSV, for dates such as 01/02/2027
    #[arg(long, value_name = "ORDER", ignore_case = true)]
    date_order: Option<DateOrder>,
    /// The offset of the times in CSV that have none, such as +01:00 or UTC
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = dates::offset)]
    utc_offset: Option<String>,
}

/// Reads the cells of one file.
pub struct CellReader<'a> {
    notation: &'a Notation,
    numbers: NumberReader,
    /// The order of day and month that each column has shown so far.
    date_orders: BTreeMap<String, DateOrder>,
}

impl<'a> CellReader<'a> {
    pub fn new(notation: &'a Notation, delimiter: u8) -> CellReader<'a> {
        CellReader {
            notation,
            date_orders: BTreeMap::new(),
            numbers: NumberReader::new(notation.decimal, notation.allow_exponents, delimiter),
        }
    }

    /// The canonical JSON of a cell; `None` if it takes the default.
    pub fn read(&mut self, column: &RowColumn, cell: &str) -> Result<Option<String>, String> {
        let ty = column.ty;
        let is_text = matches!(ty, RowType::Scalar(Type::String | Type::Char));
        let cell = if is_text { cell } else { cell.trim() };
        if cell.is_empty() && column.is_optional {
            return Ok(Some("null".into()));
        }
        if cell.is_empty() && !column.may_be_empty() {
            return if column.has_default {
                Ok(None)
            } else {
                Err(format!("expected {ty}, found an empty cell"))
            };
        }
        let text = formulas::unescape(cell);
        let is_among = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(&text));
        let Notation { date_order, utc_offset, .. } = self.notation;
        if date_order.is_none()
            && matches!(ty, RowType::Scalar(Type::Date | Type::Timestamp))
            && let Some(order) = dates::evident_order(&text)
            && *self.date_orders.entry(column.name.clone()).or_insert(order) != order
        {
            return Err(format!(
                "`{text:.60}` has day and month in another order than an earlier row: write all dates alike"
            ));
        }
        let rewritten = match ty {
            RowType::Scalar(scalar) if column.is_number() => self.numbers.read(scalar, &text),
            RowType::Scalar(Type::Bool) if is_among(&TRUE_WORDS) => Ok(Some("true".into())),
            RowType::Scalar(Type::Bool) if is_among(&FALSE_WORDS) => Ok(Some("false".into())),
            RowType::Scalar(Type::Date) => dates::date(&text, *date_order),
            RowType::Scalar(Type::Timestamp) => dates::timestamp(&text, *date_order, utc_offset.as_deref()),
            // The hyphen of `A-` separates no words, so that is not the case `a`.
            RowType::Enum(cases) if !text.starts_with('-') && !text.ends_with('-') => {
                let mut similar = cases.iter().filter(|case| is_same_name(&case.name, &text));
                Ok(similar.next().filter(|_| similar.next().is_none()).map(|case| case.name.clone()))
            }
            _ => Ok(None),
        };
        let rewritten = rewritten.map_err(|why| format!("expected {ty}, found `{text:.60}`, {why}"))?;
        let word = rewritten.as_deref().unwrap_or(&text);
        match ty {
            RowType::Enum(_) => ty.canonical(&json_string(word)).map(Some),
            _ => ty.canonical_word(word).map(Some),
        }
    }
}
