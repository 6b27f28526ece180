//! Tells the changes that a table's new version declares from those that only its conversion makes.
//!
//! A version declares that a field goes, or gets another type. Another value in a field that keeps its name
//! and its type may as well be a mistake.

use std::mem::discriminant;

use serde_json::Value;

use super::values;
use crate::interface::migrations::split_version;
use crate::tables::{RowType, TableDescription};

/// Whether two rows have different versions, whose types explain all that the later row has lost or changed.
pub(super) fn is_declared(table: &TableDescription, before: &[u8], after: &[u8]) -> bool {
    let read = |row: &[u8]| {
        let (version, json) = split_version(row);
        let ty = &table.versions.iter().find(|own| own.version == version)?.ty;
        let json = str::from_utf8(json).ok()?;
        // Only a row without leftover fields has a canonical form.
        let value: Value = serde_json::from_str(ty.canonical(json).as_deref().unwrap_or(json)).ok()?;
        Some((version, ty, value))
    };
    let Some(((from, old, mut before), (to, new, after))) = read(before).zip(read(after)) else {
        return false;
    };
    adopt(old, new, &mut before, &after);
    let rest = values::compare(Some(before.to_string().as_bytes()), Some(after.to_string().as_bytes()));
    from < to && rest.is_none_or(|fields| fields.is_harmless())
}

/// Makes the declared changes to `before`.
fn adopt(old: &RowType, new: &RowType, before: &mut Value, after: &Value) {
    use RowType::{List, Map, Record, Scalar, Set, Tuple, Variant};
    match (old, new, before) {
        (RowType::Option(old), RowType::Option(new), before) => adopt(old, new, before, after),
        (RowType::Option(old), _, before) if !before.is_null() => adopt(old, new, before, after),
        (_, RowType::Option(new), before) => adopt(old, new, before, after),
        _ if after.is_null() => {}
        (Record(old), Record(new), Value::Object(members)) => members.retain(|name, member| {
            let [old, new] = [old, new].map(|fields| {
                fields.iter().find(|field| field.name == *name || field.formerly.contains(name))
            });
            let Some((old, new)) = old.zip(new) else { return false };
            adopt(&old.ty, &new.ty, member, &after[&new.name]);
            new.name == *name || *member != after[&new.name]
        }),
        (List(old), List(new), Value::Array(items)) | (Set(old), Set(new), Value::Array(items)) => {
            items.iter_mut().enumerate().for_each(|(at, item)| adopt(old, new, item, &after[at]));
        }
        (Tuple(old), Tuple(new), Value::Array(items)) if old.len() == new.len() => {
            for (at, item) in items.iter_mut().enumerate().take(old.len()) {
                adopt(&old[at], &new[at], item, &after[at]);
            }
        }
        (Map(_, old), Map(_, new), Value::Object(entries)) => {
            entries.iter_mut().for_each(|(key, value)| adopt(old, new, value, &after[key]));
        }
        (Variant(old), Variant(new), Value::Object(case))
            if case.keys().all(|name| after.get(name).is_some()) =>
        {
            for (name, value) in case {
                let types = [old, new].map(|cases| cases.iter().find(|own| own.name == *name)?.ty.as_ref());
                if let [Some(old), Some(new)] = types {
                    adopt(old, new, value, &after[name]);
                }
            }
        }
        (_, _, before) => {
            let is_other_kind = matches!(old, Scalar(_)) || discriminant(old) != discriminant(new);
            // A case or a flag must change only if the new type lacks it.
            if old != new && (is_other_kind || new.canonical(&before.to_string()).is_err()) {
                *before = after.clone();
            }
        }
    }
}
