//! Converts JSON between the canonical form of `docs/encoding.md` and the style of an application's API.
//!
//! The types direct the conversion. So the keys of a map are never renamed, and numbers keep their digits.

use std::collections::HashSet;

use crate::access::v1::{JsonStyle, NameStyle};
use crate::interface::{
    Case, DefinitionKind, Field, Function, Type, json_elements, json_members, json_string,
};
use crate::json::below;

/// The most characters of a client's name in a message.
const SHOWN_CHARS_MAX: usize = 100;

/// A name of WIT in a style.
pub fn styled(style: NameStyle, name: &str) -> String {
    match style {
        NameStyle::Kebab => name.into(),
        NameStyle::Snake => name.replace('-', "_"),
        NameStyle::ScreamingSnake => name.replace('-', "_").to_ascii_uppercase(),
        NameStyle::Camel | NameStyle::Pascal => {
            let words = name.split('-').enumerate().map(|(position, word)| match word.split_at_checked(1) {
                Some((first, rest)) if position > 0 || style == NameStyle::Pascal => {
                    first.to_ascii_uppercase() + rest
                }
                _ => word.into(),
            });
            words.collect()
        }
    }
}

/// A value that does not fit its type.
#[derive(Debug)]
pub struct StyleError {
    /// Such as `items[1].name`.
    path: String,
    message: String,
}

impl From<String> for StyleError {
    fn from(message: String) -> StyleError {
        StyleError { path: String::new(), message }
    }
}

impl StyleError {
    pub(super) fn inside(self, step: &str) -> StyleError {
        let path = if self.path.is_empty() { step.to_owned() } else { below(step, &self.path) };
        StyleError { path, ..self }
    }

    pub fn into_message(self) -> String {
        if self.path.is_empty() { self.message } else { format!("{}: {}", self.path, self.message) }
    }
}

type Converted = Result<String, StyleError>;

/// A conversion in one direction.
#[derive(Clone, Copy)]
pub struct Restyler {
    pub style: JsonStyle,
    /// Whether it converts a client's JSON to the canonical names. Other checks follow that.
    pub is_inward: bool,
}

impl Restyler {
    pub fn value(self, ty: &Type, json: &str) -> Converted {
        let json = json.trim_ascii();
        match (ty, json.as_bytes().first()) {
            (Type::Option(inner), _) if json != "null" => self.value(inner, json),
            (Type::U64 | Type::S64, _) if !self.is_inward && self.style.has_plain_integers => {
                let digits = json.trim_matches('"');
                digits
                    .parse::<i128>()
                    .map(|_| digits.into())
                    .map_err(|_| "expected an integer".to_owned().into())
            }
            (Type::List(item), Some(b'[')) => self.array(json, |_| Some(item)),
            (Type::Tuple(types), Some(b'[')) => self.array(json, |at| types.get(at)),
            (Type::Map(_, value), Some(b'{')) => self.object(json, |_| Some(value)),
            (Type::Result(ok, err), Some(b'{')) => {
                self.object(json, |key| if key == "ok" { ok } else { err }.as_deref())
            }
            (Type::Named(definition), first) => match (&definition.kind, first) {
                (DefinitionKind::Record(fields), Some(b'{')) => self.record(fields, json),
                (DefinitionKind::Variant(cases) | DefinitionKind::Enum(cases), _) => self.case(cases, json),
                (DefinitionKind::Flags(flags), Some(b'[')) => {
                    let names = json_elements(json)?.into_iter().map(|flag| self.case(flags, flag));
                    Ok(format!("[{}]", names.collect::<Result<Vec<_>, _>>()?.join(",")))
                }
                _ => Ok(json.into()),
            },
            _ => Ok(json.into()),
        }
    }

    fn optional(self, ty: Option<&Type>, json: &str) -> Converted {
        ty.map_or_else(|| Ok(json.into()), |ty| self.value(ty, json))
    }

    fn array<'t>(self, json: &str, type_at: impl Fn(usize) -> Option<&'t Type>) -> Converted {
        let elements = json_elements(json)?.into_iter().enumerate();
        let converted = elements
            .map(|(at, it)| self.optional(type_at(at), it).map_err(|why| why.inside(&format!("[{at}]"))));
        Ok(format!("[{}]", converted.collect::<Result<Vec<_>, _>>()?.join(",")))
    }

    /// Converts the values of an object, and keeps its keys.
    fn object<'t>(self, json: &str, type_of: impl Fn(&str) -> Option<&'t Type>) -> Converted {
        let mut members = Vec::new();
        for (key, value) in json_members(json)? {
            let value = self
                .optional(type_of(&key), value)
                .map_err(|why| why.inside(&format!("[{}]", shown(&key))))?;
            members.push(format!("{}:{value}", json_string(&key)));
        }
        Ok(format!("{{{}}}", members.join(",")))
    }

    fn record(self, fields: &[Field], json: &str) -> Converted {
        let mut given = json_members(json)?;
        let mut members = Vec::new();
        let mut absent = Vec::new();
        for field @ Field { name, ty, .. } in fields {
            let (from, to) = self.spellings(self.style.names(), name);
            let is_optional = matches!(ty, Type::Option(_));
            let found = given.iter().position(|(key, _)| *key == from).map(|at| given.swap_remove(at));
            if found.is_none() {
                absent.push(field);
            }

            match found {
                Some((_, value)) => {
                    members.push(format!(
                        "\"{to}\":{}",
                        self.value(ty, value).map_err(|why| why.inside(&from))?
                    ));
                }
                None if is_optional && !self.is_inward && self.style.has_nulls => {
                    members.push(format!("\"{to}\":null"))
                }
                None if is_optional || !self.is_inward => {}
                None => return Err(format!("missing field `{from}` of type {ty}").into()),
            }
        }

        let ignores_unknown = self.is_inward && self.style.ignores_unknown_fields;
        match given.iter().find(|(key, _)| !ignores_unknown || is_misspelled(key, absent.iter().copied())) {
            Some((key, _)) => {
                Err(self.unknown("field", key, self.style.names(), fields.iter().map(|it| &it.name)))
            }
            None => Ok(format!("{{{}}}", members.join(","))),
        }
    }

    fn case(self, cases: &[Case], json: &str) -> Converted {
        let (name, value) = match split_case(json) {
            Some(parts) => parts,
            None => return Ok(json.into()),
        };
        let style = self.style.cases();
        let Some(case) = cases.iter().find(|case| self.spellings(style, &case.name).0 == name) else {
            return Err(self.unknown("case", &name, style, cases.iter().map(|it| &it.name)));
        };
        let (_, to) = self.spellings(style, &case.name);
        let Some(value) = value else { return Ok(format!("\"{to}\"")) };
        let value = self.optional(case.ty.as_ref(), value).map_err(|why| why.inside(&name))?;
        Ok(format!("{{\"{to}\":{value}}}"))
    }

    /// A name as it is read, and as it is written.
    fn spellings(self, style: NameStyle, name: &str) -> (String, String) {
        if self.is_inward { (styled(style, name), name.into()) } else { (name.into(), styled(style, name)) }
    }

    pub(super) fn unknown<'n>(
        self,
        noun: &str,
        given: &str,
        style: NameStyle,
        names: impl Iterator<Item = &'n String>,
    ) -> StyleError {
        let known = Vec::from_iter(names.map(|name| self.spellings(style, name).0));
        let known = if known.is_empty() { "none".into() } else { known.join(", ") };
        format!("unknown {noun} {} ({noun}s: {known})", shown(given)).into()
    }
}

/// Whether an unknown name is that of a field or parameter in another style. Its value must not be dropped.
pub(super) fn is_misspelled<'f>(name: &str, fields: impl IntoIterator<Item = &'f Field>) -> bool {
    let letters = |name: &str| {
        let stem = name.chars().take_while(|letter| *letter != '[');
        String::from_iter(stem.filter(char::is_ascii_alphanumeric)).to_ascii_lowercase()
    };
    let given = letters(name);
    fields.into_iter().any(|field| letters(&field.name) == given)
}

/// The name and the value of a variant's case.
pub fn split_case(json: &str) -> Option<(String, Option<&str>)> {
    if let Ok(name) = serde_json::from_str(json) {
        return Some((name, None));
    }
    let [(name, value)] = json_members(json).ok()?.try_into().ok()?;
    Some((name.into_owned(), Some(value)))
}

pub(super) fn shown(text: &str) -> String {
    format!("{:?}", String::from_iter(text.chars().take(SHOWN_CHARS_MAX)))
}

/// Fails if two names of a function's types would be equal in a style.
pub(super) fn check_names(style: JsonStyle, function: &Function) -> Result<(), String> {
    check_distinct(style.names(), function.parameters.iter().map(|it| &it.name))?;
    let mut open = Vec::from_iter(
        function.parameters.iter().map(|it| &it.ty).chain(&function.answer).chain(&function.error),
    );
    let mut seen = HashSet::new();
    while let Some(ty) = open.pop() {
        match ty {
            Type::List(inner) | Type::Option(inner) | Type::Map(_, inner) => open.push(inner),
            Type::Tuple(types) => open.extend(types),
            Type::Result(ok, err) => open.extend(ok.iter().chain(err).map(|it| &**it)),
            Type::Named(definition) if seen.insert(&definition.name) => match &definition.kind {
                DefinitionKind::Record(fields) => {
                    check_distinct(style.names(), fields.iter().map(|it| &it.name))?;
                    open.extend(fields.iter().map(|it| &it.ty));
                }
                DefinitionKind::Variant(cases)
                | DefinitionKind::Enum(cases)
                | DefinitionKind::Flags(cases) => {
                    check_distinct(style.cases(), cases.iter().map(|it| &it.name))?;
                    open.extend(cases.iter().flat_map(|it| &it.ty));
                }
            },
            _ => {}
        }
    }
    Ok(())
}

fn check_distinct<'n>(style: NameStyle, names: impl Iterator<Item = &'n String>) -> Result<(), String> {
    let mut seen = HashSet::new();
    match names.map(|name| styled(style, name)).find(|name| !seen.insert(name.clone())) {
        Some(name) => Err(format!("two names of the interface would both be `{name}`: rename one")),
        None => Ok(()),
    }
}
