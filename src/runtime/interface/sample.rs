//! Generates arguments from their types, to test machines.
//!
//! Most values come from a few short strings and small numbers, so that calls meet each other's state. The
//! rest are the extremes of their types.

use std::collections::BTreeSet;

use super::encode::json_string;
use super::{Case, DefinitionKind, Field, Function, Type};

/// The number of values in one call after which collections stay empty and options are none.
const VALUES_MAX: usize = 200;

/// One value in this many is an extreme.
const EXTREME_ONE_IN: usize = 10;

const STRINGS: [&str; 4] = ["a", "b", "c", "d"];
const EXTREME_STRINGS: [&str; 5] = ["", " ", "a\0", "\"\\\n", "Grüße, 世界 😀"];
const FLOATS: [&str; 5] = ["0", "1", "0.1", "2.5", "-7"];
const EXTREME_FLOATS: [&str; 6] = ["-0.0", "1e-40", "3e+38", "\"NaN\"", "\"Infinity\"", "\"-Infinity\""];
const DATES: [&str; 4] = ["2024-02-29", "2026-01-01", "2030-06-15", "2099-12-31"];
const EXTREME_DATES: [&str; 3] = ["0001-01-01", "1969-12-31", "9999-12-31"];
const CLOCKS: [&str; 3] = ["00:00:00", "12:30:00.250", "23:59:59.999999"];
const DECIMALS: [&str; 5] = ["1", "2.5", "2.50", "19.99", "100"];
/// These fit the decimal types of all languages.
const EXTREME_DECIMALS: [&str; 4] = ["0", "-0.01", "0.000000000000000001", "99999999999999999999.99"];

/// Generates JSON that fits a type.
pub struct Sampler<R> {
    /// Returns a random number below its argument.
    below: R,
    /// Whether extremes are generated.
    has_extremes: bool,
    /// The number of values in the current call.
    values: usize,
}

impl<R: FnMut(usize) -> usize> Sampler<R> {
    /// Creates a sampler. `below` must return a random number below its argument.
    pub fn new(below: R) -> Sampler<R> {
        Sampler { below, has_extremes: true, values: 0 }
    }

    /// Leaves out the extremes, which machines often refuse.
    pub fn without_extremes(self) -> Sampler<R> {
        Sampler { has_extremes: false, ..self }
    }

    /// Returns an object of arguments for `function`.
    pub fn arguments(&mut self, function: &Function) -> String {
        self.values = 0;
        self.fields(&function.parameters)
    }

    /// Returns one of `items`, which must not be empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[(self.below)(items.len())]
    }

    fn value(&mut self, ty: &Type) -> String {
        self.values += 1;
        let is_extreme = self.has_extremes && (self.below)(EXTREME_ONE_IN) == 0;
        let length = if self.values > VALUES_MAX { 0 } else { (self.below)(4) };
        match ty {
            Type::Bool => self.choose(&[true, false]).to_string(),
            Type::F32 | Type::F64 if is_extreme => self.choose(&EXTREME_FLOATS).to_string(),
            Type::F32 | Type::F64 => self.choose(&FLOATS).to_string(),
            Type::Char if is_extreme => json_string(self.choose::<&str>(&["\0", "\"", "😀"])),
            Type::String if is_extreme => json_string(self.choose::<&str>(&EXTREME_STRINGS)),
            Type::Char | Type::String => json_string(self.choose::<&str>(&STRINGS)),
            Type::Bytes => json_string(self.choose::<&str>(&["", "YQ==", "Yg==", "AP8="])),
            Type::Timestamp => format!("\"{}T{}Z\"", self.date(is_extreme), self.choose(&CLOCKS)),
            Type::Date => json_string(self.date(is_extreme)),
            Type::Decimal if is_extreme => json_string(self.choose::<&str>(&EXTREME_DECIMALS)),
            Type::Decimal => json_string(self.choose::<&str>(&DECIMALS)),
            Type::Uuid if is_extreme => json_string("ffffffff-ffff-ffff-ffff-ffffffffffff"),
            Type::Uuid => format!("\"00000000-0000-4000-8000-00000000000{}\"", self.choose(&STRINGS)),
            Type::Option(_) if length == 0 => "null".into(),
            Type::Option(inner) => self.value(inner),
            Type::List(item) => array((0..length).map(|_| self.value(item))),
            Type::Tuple(types) => array(types.iter().map(|ty| self.value(ty))),
            Type::Map(key, value) => {
                let keys: BTreeSet<String> = (0..length).map(|_| self.key(key)).collect();
                object(keys.iter().map(|key| format!("{key}:{}", self.value(value))))
            }
            Type::Result(ok, err) => {
                let (name, ty) = if is_extreme { ("err", err) } else { ("ok", ok) };
                format!("{{\"{name}\":{}}}", ty.as_ref().map_or("null".into(), |ty| self.value(ty)))
            }
            Type::Named(definition) => match &definition.kind {
                DefinitionKind::Record(fields) => self.fields(fields),
                DefinitionKind::Variant(cases) | DefinitionKind::Enum(cases) => match self.choose(cases) {
                    Case { name, ty: Some(ty), .. } => format!("{{\"{name}\":{}}}", self.value(ty)),
                    Case { name, .. } => json_string(name),
                },
                DefinitionKind::Flags(flags) => {
                    array(flags.iter().filter(|_| (self.below)(2) == 0).map(|flag| json_string(&flag.name)))
                }
            },
            Type::U64 | Type::S64 => json_string(&self.integer(ty, is_extreme).to_string()),
            _ => self.integer(ty, is_extreme).to_string(),
        }
    }

    fn date(&mut self, is_extreme: bool) -> &'static str {
        let dates: &[&str] = if is_extreme { &EXTREME_DATES } else { &DATES };
        dates[(self.below)(dates.len())]
    }

    fn integer(&mut self, ty: &Type, is_extreme: bool) -> i128 {
        match ty.integer_range().map(|range| range.into_inner()) {
            Some((min, max)) if is_extreme => *self.choose(&[min, min.max(-1), 0, max - 1, max]),
            _ => {
                let end = *self.choose(&[5, 5, 100]);
                1 + (self.below)(end) as i128
            }
        }
    }

    fn key(&mut self, ty: &Type) -> String {
        let value = self.value(ty);
        if value.starts_with('"') { value } else { json_string(&value) }
    }

    fn fields(&mut self, fields: &[Field]) -> String {
        object(fields.iter().map(|field| format!("\"{}\":{}", field.name, self.value(&field.ty))))
    }
}

fn array(elements: impl Iterator<Item = String>) -> String {
    format!("[{}]", elements.collect::<Vec<_>>().join(","))
}

fn object(entries: impl Iterator<Item = String>) -> String {
    format!("{{{}}}", entries.collect::<Vec<_>>().join(","))
}
