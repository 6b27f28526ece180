//! The types of keys and rows, and the check of their JSON.

use crate::interface::form::{JsonField, JsonForm, JsonType};
use crate::interface::{Case, Type, canonical_value, word_as_json};

/// Maximum size of all defaults that are filled into one row. A long list of empty records would otherwise
/// multiply a large default.
const FILLED_BYTES_MAX: usize = 16 << 20;

/// The type of a key, a row or a part of one. Unlike those of an interface, these types have no names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowType {
    /// A type without parts.
    Scalar(Type),
    /// A type that the guest library cannot describe.
    Any,
    List(Box<RowType>),
    Set(Box<RowType>),
    Option(Box<RowType>),
    Tuple(Vec<RowType>),
    /// Keys are strings or integers.
    Map(Type, Box<RowType>),
    Record(Vec<RowField>),
    Enum(Vec<RowCase>),
    Flags(Vec<RowCase>),
    Variant(Vec<RowCase>),
    /// The `ok` and `err` types.
    Result(Option<Box<RowType>>, Option<Box<RowType>>),
}

/// A field of a record, or a parameter of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowField {
    pub name: String,
    pub ty: RowType,
    /// The former names, oldest first.
    pub formerly: Vec<String>,
    /// The canonical JSON that a missing field reads as.
    pub default: Option<String>,
}

/// A case of a variant or enum, or a flag.
pub type RowCase = Case<RowType>;

impl RowType {
    /// Checks a value strictly, and returns its canonical form, with present names and with the defaults of
    /// missing fields. The entries of maps keep their order.
    pub fn canonical(&self, json: &str) -> Result<String, String> {
        canonical_value(self, json, FILLED_BYTES_MAX)
    }

    /// Like [`canonical`](Self::canonical), for a word in which text, dates and cases have no quotes.
    pub fn canonical_word(&self, word: &str) -> Result<String, String> {
        self.canonical(&word_as_json(self, word))
    }
}

impl JsonType for RowType {
    type Field = RowField;

    const KEEPS_ORDER: bool = true;

    fn form(&self) -> JsonForm<'_, RowType> {
        match self {
            RowType::Scalar(ty) => JsonForm::Scalar(ty),
            RowType::Any => JsonForm::Any,
            RowType::List(item) => JsonForm::List(item.as_ref()),
            RowType::Set(item) => JsonForm::Set(item.as_ref()),
            RowType::Option(inner) => JsonForm::Option(inner.as_ref()),
            RowType::Tuple(types) => JsonForm::Tuple(types.as_slice()),
            RowType::Map(key, value) => JsonForm::Map(key, value.as_ref()),
            RowType::Record(fields) => JsonForm::Record(fields.as_slice()),
            RowType::Enum(cases) | RowType::Variant(cases) => JsonForm::Cases(cases),
            RowType::Flags(flags) => JsonForm::Flags(flags),
            RowType::Result(ok, err) => JsonForm::Result(ok.as_deref(), err.as_deref()),
        }
    }

    fn name(&self) -> String {
        match self {
            RowType::Record(_) => "record".into(),
            RowType::Enum(_) => "enum".into(),
            RowType::Flags(_) => "flags".into(),
            RowType::Variant(_) => "variant".into(),
            _ => self.to_string(),
        }
    }
}

impl JsonField for RowField {
    type Type = RowType;

    fn name(&self) -> &str {
        &self.name
    }

    fn ty(&self) -> &RowType {
        &self.ty
    }

    fn former_names(&self) -> &[String] {
        &self.formerly
    }

    fn default_json(&self) -> Option<&str> {
        self.default.as_deref()
    }
}
