//! The interfaces of typed machines: their functions and types, and the JSON of their values.
//!
//! Promises: no text or JSON, however hostile, causes a panic, deep recursion or exponential time. An
//! [`Interface`] that was parsed is within the limits in `parse`, so its types may be walked recursively.
//! Must never be needed to apply an entry: the log holds bytes, and guests check them again.
//!
//! # Layout
//! - `model`: an interface as plain data
//! - `parse`: reads and checks WIT; `print`: writes it; `summary`: describes an interface as JSON
//! - `section`: the custom section that carries an interface in a component
//! - `encode`: checks JSON against types, and writes its canonical form; `scan`: the tokens of JSON
//! - `form`: the view of a type that `encode` needs; `everyday`: timestamps, dates, decimals and UUIDs
//! - `words`: the notations of other programs for single values
//! - `sample`: generates arguments; `compare`: finds the changes that break clients
//! - `migrations`: reads the progress of the conversion of tables

mod compare;
mod encode;
pub(crate) mod everyday;
pub(crate) mod form;
pub mod migrations;
mod model;
mod parse;
mod print;
mod sample;
mod scan;
pub mod section;
mod summary;
#[cfg(test)]
mod tests;
pub mod words;

pub use self::compare::breaking_changes;
pub(crate) use self::encode::{Mismatch, canonical_value, word_as_json};
pub use self::encode::{json_elements, json_members, json_string, word_to_json};
pub use self::model::{Case, Definition, DefinitionKind, Field, Function, FunctionKind, Interface, Type};
pub use self::sample::Sampler;

/// The query that a guest library answers with the WIT of its machine.
pub const DESCRIBE_QUERY: &[u8] = br#"{"$describe":{}}"#;

/// The code of a refusal whose message is the JSON of a typed error.
pub const TYPED_ERROR_CODE: u32 = 1;

/// The code of a refusal for bad arguments or an unknown function. Its message is text.
pub const BAD_CALL_CODE: u32 = 2;

/// Maximum number of names that a message lists.
const LISTED_MAX: usize = 30;

/// Maximum number of bytes that a message quotes of a name, type or value.
const QUOTED_BYTES_MAX: usize = 100;

/// Shortens text from outside for a message, and escapes its control characters.
pub(crate) fn shorten(text: &str, bytes_max: usize) -> String {
    let mut short = String::new();
    for c in text[..text.floor_char_boundary(bytes_max)].chars() {
        if c.is_control() { short.extend(c.escape_default()) } else { short.push(c) }
    }
    if text.len() > bytes_max {
        short.push_str("...");
    }
    short
}

/// Shortens a name from outside for a message, and puts it in backticks.
pub(crate) fn quote(name: &str) -> String {
    format!("`{}`", shorten(name, QUOTED_BYTES_MAX))
}

/// Lists names for a message.
pub(crate) fn list(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| shorten(name.as_ref(), QUOTED_BYTES_MAX)).collect();
    match names.len() {
        0 => "none".into(),
        1..=LISTED_MAX => names.join(", "),
        count => format!("{} and {} more", names[..LISTED_MAX].join(", "), count - LISTED_MAX),
    }
}
