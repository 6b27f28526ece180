//! Finds the WebAssembly features that a module needs and the contract excludes.
//!
//! Promises: takes time linear in the size, for each of some thirty features.

use wasmparser::Validator;

use super::Rejected;
use crate::wasm::engine;

/// Returns a refusal for each excluded feature that a module needs. Empty if the module is not valid even
/// with all features.
pub fn refused(module: &[u8]) -> Vec<Rejected> {
    let valid_with = |features| Validator::new_with_features(features).validate_all(module);
    let all = engine::features() | engine::features_off();
    if valid_with(all).is_err() {
        return Vec::new();
    }
    let off = engine::features_off();
    let needed = off.iter_names().filter_map(|(name, feature)| {
        let why = valid_with(all.difference(feature)).err()?;
        Some(refusal(&shown(name), why.to_string()))
    });
    needed.collect()
}

/// Creates the refusal of a feature. `found` describes its use in the module.
pub fn refusal(name: &str, found: String) -> Rejected {
    Rejected::Feature { name: name.to_owned(), found, advice: advice(name) }
}

/// Formats a feature's name as proposals and compilers write it.
pub fn shown(name: &str) -> String {
    name.to_lowercase().replace('_', "-")
}

fn advice(name: &str) -> &'static str {
    match name {
        "threads" | "shared-everything-threads" => {
            "a machine has one thread: build without them (clang: no -pthread and no -matomics; rustc: no \
             +atomics)"
        }
        "relaxed-simd" => {
            "its results are the processor's choice, so replicas would differ: build with plain SIMD (clang: \
             -mno-relaxed-simd; rustc: -C target-feature=-relaxed-simd)"
        }
        "multi-memory" => {
            "give each core module one memory (clang: -mno-multimemory); a component that is composed of \
             others may have one in each"
        }
        "memory64" | "cm64" => "build for wasm32, which has room for all the memory that a machine may have",
        "exceptions" | "legacy-exceptions" => {
            "build without them (clang: no -fwasm-exceptions; rustc: panic = \"abort\")"
        }
        "gc" | "gc-types" | "function-references" => {
            "a language that needs the garbage collector of its host cannot be a machine yet: use one that \
             brings its own"
        }
        name if name.starts_with("cm-") => {
            "build with bindings that do without it: a plain wit-bindgen for the world, with nothing async"
        }
        _ => "switch it off where the guest is built (clang: -mno-NAME; rustc: -C target-feature=-NAME)",
    }
}
