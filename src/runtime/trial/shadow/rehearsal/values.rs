//! Compares two values: as JSON if both are, and otherwise byte by byte.

use serde_json::Value;

use super::report::{FIELDS_MAX, quote};
use crate::interface::migrations::split_version;

/// How a value differs from a former one. Fields are named by their paths, such as `items[].price`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fields {
    pub lost: Vec<String>,
    pub added: Vec<String>,
    pub changed: Vec<String>,
    /// Whether something differs that is not a field.
    is_replaced: bool,
    /// Whether a new version of the value's table declares all these differences.
    pub is_declared: bool,
}

impl Fields {
    /// A difference of the whole value.
    pub(super) fn whole() -> Fields {
        Fields { is_replaced: true, ..Fields::default() }
    }

    /// Whether the new value has all that the former one had, or differs as declared.
    pub(super) fn is_harmless(&self) -> bool {
        self.is_declared || !self.is_replaced && self.lost.is_empty() && self.changed.is_empty()
    }

    /// Adds the differences between two values. Returns whether there are any.
    pub(super) fn add(&mut self, before: &[u8], after: &[u8]) -> bool {
        if before == after {
            return false;
        }
        let ((version_before, before), (version_after, after)) =
            (split_version(before), split_version(after));
        let (Ok(before), Ok(after)) = (serde_json::from_slice(before), serde_json::from_slice(after)) else {
            self.is_replaced = true;
            return true;
        };
        self.walk("", &before, &after);
        before != after || version_before != version_after
    }

    fn walk(&mut self, path: &str, before: &Value, after: &Value) {
        let below = |name: &str| {
            quote(if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }.as_bytes())
        };
        match (before, after) {
            _ if before == after => {}
            (Value::Object(before), Value::Object(after)) => {
                for (name, value) in before {
                    match after.get(name) {
                        Some(other) => self.walk(&below(name), value, other),
                        None => note(&mut self.lost, below(name)),
                    }
                }
                for name in after.keys().filter(|name| !before.contains_key(*name)) {
                    note(&mut self.added, below(name));
                }
            }
            (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
                let path = format!("{path}[]");
                before.iter().zip(after).for_each(|(before, after)| self.walk(&path, before, after));
            }
            _ if path.is_empty() => self.is_replaced = true,
            _ => note(&mut self.changed, path.to_owned()),
        }
    }
}

/// The differences between two values that may be absent; `None` if there are none.
pub(super) fn compare(before: Option<&[u8]>, after: Option<&[u8]>) -> Option<Fields> {
    let (Some(before), Some(after)) = (before, after) else { return (before != after).then(Fields::whole) };
    let mut fields = Fields::default();
    fields.add(before, after).then_some(fields)
}

fn note(paths: &mut Vec<String>, path: String) {
    if paths.len() < FIELDS_MAX && !paths.contains(&path) {
        paths.push(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(before: &str, after: &str) -> Option<Fields> {
        compare(Some(before.as_bytes()), Some(after.as_bytes()))
    }

    #[test]
    fn fields_are_named_by_their_paths() {
        let before = r#"{"a":1,"items":[{"price":1,"note":""},{"price":2,"note":""}]}"#;
        let fields = differences(before, r#"v2:{"a":1,"b":2,"items":[{"price":1},{"price":3}]}"#).unwrap();
        assert_eq!([fields.lost, fields.added, fields.changed], [["items[].note"], ["b"], ["items[].price"]]);
    }

    #[test]
    fn only_added_fields_and_versions_are_harmless() {
        assert_eq!(differences(r#"{"a":1,"b":2}"#, r#"{"b": 2, "a": 1}"#), None);
        for (before, after, is_harmless) in [
            (r#"{"a":1}"#, r#"{"a":1,"b":2}"#, true),
            ("v2:7", "v13:7", true),
            (r#"{"a":1}"#, "{}", false),
            (r#"{"a":1}"#, r#"{"a":null}"#, false),
            ("[1]", "[1,2]", false),
            ("1", "2", false),
            ("v1:text", "v2:text", false),
        ] {
            assert_eq!(differences(before, after).unwrap().is_harmless(), is_harmless, "{before} {after}");
        }
        assert_eq!((compare(None, None), compare(None, Some(b""))), (None, Some(Fields::whole())));
    }
}
