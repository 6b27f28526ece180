//! A row as flat cells: one for each part of its key, and for each field of its records.

use std::borrow::Cow;

use crate::interface::{Type, json_elements, json_members, json_string};
use crate::tables::{RowType, TableDescription};

pub struct RowColumn<'a> {
    /// `key` or `key.1`; `title` or `address.city`; `value` if the row is no record.
    pub name: String,
    /// Other names that a file may use.
    aliases: Vec<String>,
    /// The type inside an option.
    pub ty: &'a RowType,
    pub is_optional: bool,
    pub has_default: bool,
}

pub struct RowColumns<'a> {
    pub table: &'a TableDescription,
    /// Those of the key come first.
    pub all: Vec<RowColumn<'a>>,
    pub key_parts: usize,
}

impl<'a> RowColumn<'a> {
    pub fn new(name: String, ty: &'a RowType) -> RowColumn<'a> {
        let (ty, is_optional) = match ty {
            RowType::Option(inner) => (&**inner, true),
            _ => (ty, false),
        };
        RowColumn { name, aliases: Vec::new(), ty, is_optional, has_default: false }
    }

    /// Whether an empty text is a value of its type.
    pub fn may_be_empty(&self) -> bool {
        matches!(self.ty, RowType::Scalar(Type::String | Type::Bytes))
    }

    pub fn is_number(&self) -> bool {
        let RowType::Scalar(ty) = self.ty else { return false };
        ty.integer_range().is_some() || matches!(ty, Type::Decimal | Type::F32 | Type::F64)
    }

    /// The text of a cell, without the quotes of JSON; `None` for none.
    pub fn text<'j>(&self, json: &'j str) -> Option<Cow<'j, str>> {
        if self.is_optional && json == "null" {
            return None;
        }
        let is_quoted = json.starts_with('"') && *self.ty != RowType::Any;
        let bare = is_quoted.then(|| serde_json::from_str::<String>(json).ok()).flatten();
        Some(bare.map_or(Cow::Borrowed(json), Cow::Owned))
    }
}

impl<'a> RowColumns<'a> {
    pub fn of(table: &'a TableDescription) -> RowColumns<'a> {
        let mut all = match &table.key {
            RowType::Tuple(parts) => Vec::from_iter(
                parts.iter().zip(1..).map(|(ty, at): (_, u32)| RowColumn::new(format!("key.{at}"), ty)),
            ),
            key => vec![RowColumn::new("key".into(), key)],
        };
        let key_parts = all.len();
        if !add_fields(table.value(), "", false, &mut all) {
            all.push(RowColumn::new("value".into(), table.value()));
        }
        let is_in = |column: &RowColumn, field: &str| column.name.split('.').next() == Some(field);
        if all[key_parts..].iter().any(|column| is_in(column, "key")) {
            for column in
                all[key_parts..].iter_mut().filter(|column| is_in(column, "key") || is_in(column, "value"))
            {
                column.aliases.push(column.name.clone());
                column.name.insert_str(0, "value.");
            }
        }
        RowColumns { table, all, key_parts }
    }

    /// Finds the one column, from `first` on, that a name means.
    pub fn find(&self, name: &str, first: usize) -> Option<usize> {
        let only = |is_meant: &dyn Fn(&RowColumn) -> bool| {
            let mut found = (first..self.all.len()).filter(|at| is_meant(&self.all[*at]));
            found.next().filter(|_| found.next().is_none())
        };
        only(&|column| column.name == name)
            .or_else(|| only(&|column| is_same_name(&column.name, name)))
            .or_else(|| only(&|column| column.aliases.iter().any(|alias| is_same_name(alias, name))))
    }

    /// The names of the columns from `first` on, for a message.
    pub fn names(&self, first: usize) -> String {
        Vec::from_iter(self.all[first..].iter().map(|column| column.name.as_str())).join(", ")
    }

    /// The JSON of each cell of a canonical row.
    pub fn split<'j>(&self, key: &'j str, value: &'j str) -> Result<Vec<&'j str>, String> {
        let mut cells =
            if matches!(self.table.key, RowType::Tuple(_)) { json_elements(key)? } else { vec![key] };
        split_value(self.table.value(), value, &mut cells)?;
        Ok(cells)
    }

    /// The key with these canonical parts.
    pub fn join_key(&self, parts: &[String]) -> String {
        if matches!(self.table.key, RowType::Tuple(_)) {
            format!("[{}]", parts.join(","))
        } else {
            parts.concat()
        }
    }

    /// The canonical value with the JSON of these cells. A missing one takes its default.
    pub fn join_value(&self, cells: Vec<Option<String>>) -> Result<String, String> {
        let json = join_value(self.table.value(), None, &mut cells.into_iter());
        self.table.value().canonical(json.as_deref().unwrap_or("null"))
    }
}

/// Whether two names differ only in case and in the separators of their words.
pub fn is_same_name(one: &str, other: &str) -> bool {
    fn folded(name: &str) -> impl Iterator<Item = char> {
        name.chars().filter(|c| !c.is_whitespace() && !"-_.".contains(*c)).flat_map(char::to_lowercase)
    }
    folded(one).eq(folded(other))
}

/// Adds the columns of a record. Returns false for a type that has no fields.
fn add_fields<'a>(ty: &'a RowType, path: &str, has_default: bool, all: &mut Vec<RowColumn<'a>>) -> bool {
    let RowType::Record(fields) = ty else { return false };
    for field in fields {
        let (name, has_default) = (format!("{path}{}", field.name), has_default || field.default.is_some());
        if !add_fields(&field.ty, &format!("{name}."), has_default, all) {
            let aliases = field.formerly.iter().map(|former| format!("{path}{former}")).collect();
            all.push(RowColumn { aliases, has_default, ..RowColumn::new(name, &field.ty) });
        }
    }
    !fields.is_empty()
}

/// Adds the JSON of each cell of a canonical value.
pub fn split_value<'j>(ty: &RowType, json: &'j str, cells: &mut Vec<&'j str>) -> Result<(), String> {
    match ty {
        RowType::Record(fields) if !fields.is_empty() => {
            let members = json_members(json)?;
            for field in fields {
                split_value(&field.ty, member(&members, &field.name).unwrap_or("null"), cells)?;
            }
        }
        _ => cells.push(json),
    }
    Ok(())
}

fn join_value(
    ty: &RowType,
    default: Option<&str>,
    cells: &mut impl Iterator<Item = Option<String>>,
) -> Option<String> {
    let fields = match ty {
        RowType::Record(fields) if !fields.is_empty() => fields,
        _ => return cells.next().flatten().or_else(|| default.map(str::to_owned)),
    };
    let defaults = default.and_then(|default| json_members(default).ok()).unwrap_or_default();
    let mut object = String::with_capacity(32 * fields.len());
    object.push('{');
    for field in fields {
        let default = member(&defaults, &field.name).or(field.default.as_deref());
        if let Some(json) = join_value(&field.ty, default, cells) {
            object.extend([if object.len() > 1 { "," } else { "" }, &json_string(&field.name), ":", &json]);
        }
    }
    Some(object + "}")
}

/// The JSON of an object's member.
pub fn member<'j>(members: &[(Cow<'_, str>, &'j str)], name: &str) -> Option<&'j str> {
    members.iter().find(|member| member.0 == name).map(|member| member.1)
}
