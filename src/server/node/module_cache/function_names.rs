//! Knows the functions of the loaded modules, so that clients cannot invent names for logs and metrics.

use std::collections::{HashMap, HashSet};

use parking_lot::RwLock;

use crate::id::Digest;
use crate::machine::input_records::CallKind;
use crate::wasm::validate;

/// A call with a longer name counts as one without a name.
const NAME_BYTES_MAX: usize = 128;
/// The functions that the guest libraries add for `statehouse table`.
const OF_TABLES: [&str; 3] = ["$put", "$delete", "$reindex"];

/// The commands and queries of each loaded module that has an interface.
#[derive(Default)]
pub struct FunctionNames(RwLock<HashMap<Digest, HashSet<String>>>);

impl FunctionNames {
    pub(super) fn read(&self, module: Digest, component: &[u8]) {
        // A module with an invalid interface is served without types.
        if let Ok(Some(interface)) = validate::interface(component) {
            let names = interface.functions().map(|(_, function)| function.name.clone());
            self.0.write().insert(module, names.collect());
        }
    }

    pub(super) fn remove(&self, module: Digest) {
        self.0.write().remove(&module);
    }

    /// Returns `name` if it is a function of the module, and otherwise the empty name.
    pub fn checked<'a>(&self, module: Option<Digest>, kind: CallKind, name: &'a str) -> &'a str {
        // The machine writes these commands itself, and its tasks are not in the interface.
        let is_own = matches!(kind, CallKind::Timer | CallKind::Reply);
        let has = |names: &HashSet<String>| is_own || names.contains(name) || OF_TABLES.contains(&name);
        if module.is_some_and(|module| self.0.read().get(&module).is_some_and(has)) { name } else { "" }
    }
}

/// The name in a call of the form `{"NAME":...`; empty if there is none. It needs no escaping anywhere.
pub fn claimed_name(call: &[u8]) -> &str {
    let name = || {
        let rest = call.trim_ascii_start().strip_prefix(b"{")?.trim_ascii_start().strip_prefix(b"\"")?;
        let is_end = |byte: &u8| !byte.is_ascii_alphanumeric() && !matches!(byte, b'-' | b'_' | b'$');
        let end = rest.iter().take(NAME_BYTES_MAX + 1).position(is_end).filter(|end| rest[*end] == b'"')?;
        str::from_utf8(&rest[..end]).ok()
    };
    name().unwrap_or_default()
}

/// Whether the first bytes of a call show that its [`claimed_name`] is `name`. Quicker than that function,
/// but false for a call with white space.
pub fn begins_with_name(call: &[u8], name: &str) -> bool {
    match call {
        [b'{', b'"', rest @ ..] => rest.get(name.len()) == Some(&b'"') && rest.starts_with(name.as_bytes()),
        _ => name.is_empty() && !call.trim_ascii_start().starts_with(b"{"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_bytes_show_only_the_claimed_name() {
        for call in ["", "bid", "{\"\":1}", "{\"bid\":1}", "{\"bids\":1}", "{\"ask\":1}", " {\"bid\":1}"] {
            for name in ["", "bid", "bids"] {
                let expected = claimed_name(call.as_bytes()) == name && !call.starts_with(' ');
                assert_eq!(begins_with_name(call.as_bytes(), name), expected, "{call} {name}");
            }
        }
    }

    #[test]
    fn only_a_plain_first_key_is_a_name() {
        assert_eq!(claimed_name(b" {\n \"my-bids\": {}}"), "my-bids");
        let long = format!("{{\"{}\":1}}", "a".repeat(NAME_BYTES_MAX + 1));
        for call in ["", "{", "{\"bid", "bid", "{\"a\\\"b\":1}", "{\"a\nb\":1}", &long] {
            assert_eq!(claimed_name(call.as_bytes()), "", "{call}");
        }
    }
}
