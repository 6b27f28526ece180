//! The reasons for refusing a module. Each message names the fault, the value and the limit if there is one,
//! and the remedy.
//!
//! Promises: messages of bounded length, whatever is in the module.

use std::borrow::Cow;
use std::collections::BTreeMap;

/// Maximum number of reasons in one message, and of names in one reason. A gRPC status has room for some
/// kilobytes.
const REASONS_MAX: usize = 6;

/// Maximum number of bytes of a name in a message. Names of the contract have 40.
const NAME_BYTES_MAX: usize = 120;

/// Why a module is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The module exceeds the size limit.
    #[error(
        "the module has {bytes} bytes, at most {max} are allowed: strip debug information, or raise \
         `limits.module_bytes_max`"
    )]
    TooLarge {
        /// Its size.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// Not WebAssembly.
    #[error(
        "this is not a WebAssembly component: {0}, while a component begins with 0061736d0d000100; use the \
         final output of the build, often NAME.component.wasm"
    )]
    NotWasm(String),
    /// WebAssembly's text format.
    #[error(
        "this is WebAssembly's text format, which is not accepted: convert it to a binary with `wasm-tools \
         parse`"
    )]
    Text,
    /// A core module without component metadata.
    #[error(
        "this is a core module without component metadata: build it with wit-bindgen for one of the worlds \
         of statehouse:machine, or run `wasm-tools component embed` and `wasm-tools component new`"
    )]
    CoreModule,
    /// A core module with metadata that does not fit it.
    #[error(
        "this core module cannot be converted into a component: {0}; build it with the version of \
         wit-bindgen that its bindings were made with, or use the output of `wasm-tools component new`"
    )]
    NotConvertible(String),
    /// The module exceeds one of the [`Bounds`](super::Bounds).
    #[error("the module has {value} {what}, at most {max} are allowed: {advice}")]
    OverBound {
        /// What was counted.
        what: &'static str,
        /// The count at which the check stopped.
        value: u64,
        /// The limit.
        max: u64,
        /// The remedy.
        advice: &'static str,
    },
    /// Not valid, even with all features.
    #[error("the module is not valid: {0}; is it damaged, or made by a tool that is newer than this node?")]
    Invalid(String),
    /// The module needs a feature that the contract excludes.
    #[error("the feature {name} of WebAssembly is not given to machines ({found}): {advice}")]
    Feature {
        /// Its name.
        name: String,
        /// Where the module uses it first.
        found: String,
        /// The remedy.
        advice: &'static str,
    },
    /// An import that no machine may have.
    #[error("the import {} is not allowed: {why}", short(name))]
    Import {
        /// Its name.
        name: String,
        /// The reason and the remedy.
        why: String,
    },
    /// An import or export whose type differs from the contract's.
    #[error(
        "{} does not have the type that statehouse:machine@0.1.0 gives it: {detail}; build the guest with \
         the machine.wit of this version, which `statehouse module new` writes",
        short(name)
    )]
    Type {
        /// Its name.
        name: String,
        /// Which part differs.
        detail: String,
    },
    /// An export that the world requires is missing.
    #[error("the export {name} is missing, which the world {world} demands{}", missing(instead.as_deref()))]
    MissingExport {
        /// Its name.
        name: String,
        /// The world's name.
        world: &'static str,
        /// The same export in another version, if there is one.
        instead: Option<String>,
    },
    /// More than one reason. None of them is a `Several`.
    #[error("the module is refused: {}", reasons(.0))]
    Several(Vec<Rejected>),
    /// This computer could not inspect it: try again.
    #[error("the module could not be inspected: {0}; try again")]
    NotInspected(String),
    /// The parser failed: the module is damaged or hostile.
    #[error(
        "the module cannot be read: {0}; is it damaged or cut short? Compare its sha256 with the original's"
    )]
    Unreadable(String),
    /// The custom section with the machine's interface is invalid.
    #[error(
        "the section statehouse:interface is invalid: {0}; `statehouse module build` and `statehouse module \
         embed` write a valid one"
    )]
    Interface(String),
    /// The description of the component's tables is invalid.
    #[error(
        "the section statehouse:tables is invalid: {0}; `statehouse module build` and `statehouse module \
         embed` write a valid one"
    )]
    Tables(String),
}

impl Rejected {
    /// Combines all reasons into one. `None` if there are none.
    pub fn all(mut rejected: Vec<Rejected>) -> Option<Rejected> {
        match rejected.len() {
            0 | 1 => rejected.pop(),
            _ => Some(Rejected::Several(rejected)),
        }
    }

    /// Returns the individual reasons.
    pub fn each(&self) -> &[Rejected] {
        match self {
            Rejected::Several(all) => all,
            one => std::slice::from_ref(one),
        }
    }

    /// Returns the name of what is refused, if it has one.
    pub fn name(&self) -> Option<&str> {
        match self {
            Rejected::Feature { name, .. }
            | Rejected::Import { name, .. }
            | Rejected::Type { name, .. }
            | Rejected::MissingExport { name, .. } => Some(name),
            _ => None,
        }
    }
}

fn missing(instead: Option<&str>) -> String {
    match instead {
        Some(export) => format!(
            "; it has {}, which is another version: build it with the machine.wit of this one, which \
             `statehouse module new` writes",
            short(export)
        ),
        None => {
            ": build the guest for one of the worlds of statehouse:machine, `stored` or `resident`".into()
        }
    }
}

/// Shortens a name for a message.
fn short(name: &str) -> Cow<'_, str> {
    match name.len() <= NAME_BYTES_MAX {
        true => name.into(),
        false => {
            let shown = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
            format!("{shown}... ({} bytes)", name.len()).into()
        }
    }
}

/// Joins all reasons in one line. Imports that are refused for the same reason are listed together.
fn reasons(all: &[Rejected]) -> String {
    let mut texts: Vec<String> = Vec::new();
    let mut unreported: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for rejected in all {
        if let Rejected::Import { name, why } = rejected {
            unreported.entry(why.as_str()).or_default().push(short(name).into_owned());
        }
    }
    for rejected in all {
        let Rejected::Import { why, .. } = rejected else {
            texts.push(rejected.to_string());
            continue;
        };
        let Some(names) = unreported.remove(why.as_str()) else { continue };
        texts.push(match names.len() {
            1 => rejected.to_string(),
            _ => format!("the imports {} are not allowed: {why}", listed(&names, ", ", "others")),
        });
    }
    match texts.as_slice() {
        [one] => one.clone(),
        _ => listed(&texts, "; ", "more reasons, which `statehouse module check FILE` lists"),
    }
}

/// Joins the first [`REASONS_MAX`] texts, and counts the others.
fn listed(texts: &[String], between: &str, more: &str) -> String {
    let shown = texts[..texts.len().min(REASONS_MAX)].join(between);
    match texts.len().saturating_sub(REASONS_MAX) {
        0 => shown,
        left => format!("{shown}{between}and {left} {more}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn import(name: &str, why: &str) -> Rejected {
        Rejected::Import { name: name.into(), why: why.into() }
    }

    #[test]
    fn reasons_fit_one_line_and_imports_with_the_same_reason_are_grouped() {
        let missing = Rejected::MissingExport { name: "b".into(), world: "stored", instead: None };
        let all = Rejected::all(vec![import("x", "no"), import("y", "never"), import("z", "no"), missing]);
        let message = all.unwrap().to_string();
        assert!(
            message.starts_with(
                "the module is refused: the imports x, z are not allowed: no; the import y is not allowed: \
                 never; the export b is missing, which the world stored demands: build"
            ),
            "{message}"
        );
        assert_eq!(Rejected::all(vec![import("x", "no")]), Some(import("x", "no")));
        assert_eq!(Rejected::all(Vec::new()), None);
    }

    #[test]
    fn a_text_is_bounded_whatever_the_names_are() {
        let long = "é".repeat(50_000);
        let one = import(&long, "no").to_string();
        assert!(one.contains("... (100000 bytes)") && one.len() < 200, "{one}");
        // With long names only, a list would have 2 GB.
        let name = |n: usize| if n < 100 { long.as_str() } else { &long[..2 * NAME_BYTES_MAX] };
        let same = Rejected::Several((0..20_000).map(|n| import(name(n), "no")).collect()).to_string();
        assert!(same.contains("and 19994 others are not allowed: no") && same.len() < 2_000, "{same}");
        let other = (0..20_000).map(|n| import(name(n), &n.to_string())).collect();
        let other = Rejected::Several(other).to_string();
        assert!(other.contains("and 19994 more reasons") && other.len() < 2_000, "{other}");
    }
}
