//! Reads rows from JSON: objects on lines of their own, spread over lines, or in an array.

use serde_json::Value;

use super::text::DecodedText;
use super::{FileShape, NO_KEY_REMEDY, ParsedRow, ROW_BYTES_MAX, RowSource, incomplete, too_long};
use crate::cli::table::INCOMPLETE;
use crate::cli::table::columns::{RowColumns, is_same_name, member};
use crate::interface::{json_elements, json_members, json_string};
use crate::messages::tables::KeyValue;
use crate::tables::{RowField, RowType};

pub(super) struct JsonRows<'a> {
    text: DecodedText,
    columns: &'a RowColumns<'a>,
    shape: &'a FileShape,
    is_in_array: bool,
    /// For each column, whether the last row lacks it.
    is_missing: Vec<bool>,
}

impl RowSource for JsonRows<'_> {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, String> {
        loop {
            let line = self.text.line;
            match self.text.next_byte()? {
                None if self.is_in_array => {
                    return Err(format!("line {line}: the file ends before the `]` of its array"));
                }
                None => return Ok(None),
                Some(b'{') => {
                    let object = self.rest_of_object(line)?;
                    return Ok(Some((line, self.row(&object).map_err(|why| format!("line {line}: {why}")))));
                }
                Some(b'[') if !self.is_in_array => self.is_in_array = true,
                Some(b']') if self.is_in_array => self.is_in_array = false,
                Some(byte) if byte == b',' || byte.is_ascii_whitespace() => {}
                Some(byte) => return Err(self.unexpected(line, byte)),
            }
        }
    }

    fn missing_columns(&self) -> Vec<usize> {
        (0..self.is_missing.len()).filter(|at| self.is_missing[*at]).collect()
    }
}

impl<'a> JsonRows<'a> {
    pub fn new(text: DecodedText, columns: &'a RowColumns<'a>, shape: &'a FileShape) -> JsonRows<'a> {
        JsonRows { text, columns, shape, is_in_array: false, is_missing: Vec::new() }
    }

    fn unexpected(&mut self, line: u64, first: u8) -> String {
        let rest = std::iter::successors(Some(first), |_| self.text.next_byte().ok().flatten());
        let found = Vec::from_iter(rest.take(60).take_while(|byte| !byte.is_ascii_control()));
        match &*String::from_utf8_lossy(&found) {
            INCOMPLETE => incomplete(line),
            found => {
                format!(r#"line {line}: expected an object such as {{"key":7,"value":...}}, found `{found}`"#)
            }
        }
    }

    /// Finds the end of an object. Its syntax is checked with its type.
    fn rest_of_object(&mut self, line: u64) -> Result<String, String> {
        let (mut object, mut depth, mut is_in_string, mut is_escaped) = (vec![b'{'], 1, false, false);
        while depth > 0 {
            let byte = self.text.next_byte()?.filter(|byte| !(is_in_string && *byte == b'\n'));
            let byte =
                byte.ok_or_else(|| format!("line {line}: the object lacks a closing quote or `}}`"))?;
            match byte {
                _ if object.len() == ROW_BYTES_MAX => return Err(too_long(line)),
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_in_string = !is_in_string,
                b'{' if !is_in_string => depth += 1,
                b'}' if !is_in_string => depth -= 1,
                _ => {}
            }
            object.push(byte);
        }
        String::from_utf8(object).map_err(|why| why.to_string())
    }

    fn row(&mut self, object: &str) -> Result<KeyValue, String> {
        let (table, shape) = (self.columns.table, self.shape);
        let mut members = json_members(object)?;
        let mut key = String::new();
        if shape.has_own_keys() {
            let at = members.iter().position(|(name, _)| is_same_name(name, "key"));
            let at = at.ok_or_else(|| format!("the object has no field `key`: {NO_KEY_REMEDY}"))?;
            key = key_json(&table.key, members.remove(at).1)?;
        }
        members.retain(|(name, _)| !shape.ignores(name) || shape.key_part(name).is_some());
        let is_key = |name: &str| shape.key_part(name).is_some();
        let wrapped = member(&members, "value")
            .filter(|_| members.iter().all(|(name, _)| name == "value" || is_key(name)));
        let value = match (table.value(), wrapped) {
            (RowType::Record(fields), Some(json)) if json.starts_with('{') => {
                let inner = json_members(json)?;
                let record = self.record(fields, inner.iter().map(|(name, json)| (&**name, *json)));
                members.extend(inner);
                record
            }
            (RowType::Record(fields), _) => {
                self.record(fields, members.iter().map(|(name, json)| (&**name, *json)))
            }
            (_, Some(json)) => json.to_owned(),
            (ty, None) => return Err(format!("expected only the key and a field `value` of the type {ty}")),
        };
        if !shape.key.is_empty() {
            let parts = shape.key.iter().zip(&self.columns.all).map(|(part, column)| {
                let found = members.iter().find(|(name, _)| is_same_name(name, part));
                key_json(
                    column.ty,
                    found.ok_or_else(|| format!("the object has no field `{part}` for --key"))?.1,
                )
            });
            key = self.columns.join_key(&parts.collect::<Result<Vec<_>, String>>()?);
        }
        self.is_missing = vec![false; self.columns.key_parts];
        // An export has whole values, and leaves out the fields that are none.
        let is_whole = wrapped.is_some_and(|json| json.starts_with('{')) && shape.ignore.is_empty();
        if !is_whole {
            note_missing(table.value(), Some(value.as_str()), &mut self.is_missing);
        }
        Ok(KeyValue { key, value: table.value().canonical(&value)? })
    }

    /// An object with the names as the table spells them, without those that are ignored or only keys.
    fn record<'j>(&self, fields: &[RowField], members: impl Iterator<Item = (&'j str, &'j str)>) -> String {
        let members = members.filter(|(name, _)| !self.shape.ignores(name)).filter_map(|(name, json)| {
            let names = || fields.iter().map(|field| field.name.as_str());
            let known =
                names().find(|own| *own == name).or_else(|| names().find(|own| is_same_name(own, name)));
            let name = known.or_else(|| self.shape.key_part(name).is_none().then_some(name))?;
            Some(format!("{}:{json}", json_string(name)))
        });
        format!("{{{}}}", Vec::from_iter(members).join(","))
    }
}

/// Reads a key, also from the export of a table with another type of key: 7 and "7" stand for each other.
fn key_json(ty: &RowType, json: &str) -> Result<String, String> {
    ty.canonical(json).or_else(|why| converted_key(ty, json).ok_or_else(|| format!("the key: {why}")))
}

fn converted_key(ty: &RowType, json: &str) -> Option<String> {
    if let RowType::Tuple(types) = ty {
        let parts = json_elements(json).ok().filter(|parts| parts.len() == types.len())?;
        let parts = types.iter().zip(parts).map(|(ty, part)| key_json(ty, part).ok());
        return Some(format!("[{}]", parts.collect::<Option<Vec<_>>>()?.join(",")));
    }
    match serde_json::from_str::<Value>(json).ok()? {
        Value::String(text) => ty.canonical_word(&text).ok(),
        Value::Number(_) | Value::Bool(_) => ty.canonical_word(json).ok(),
        _ => None,
    }
}

/// Notes for each column of a value whether its JSON lacks it.
fn note_missing(ty: &RowType, json: Option<&str>, is_missing: &mut Vec<bool>) {
    match ty {
        RowType::Record(fields) if !fields.is_empty() => {
            let members = json.and_then(|json| json_members(json).ok()).unwrap_or_default();
            for field in fields {
                let former = || field.formerly.iter().find_map(|name| member(&members, name));
                note_missing(&field.ty, member(&members, &field.name).or_else(former), is_missing);
            }
        }
        _ => is_missing.push(json.is_none()),
    }
}
