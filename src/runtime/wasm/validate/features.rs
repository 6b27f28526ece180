//! Finds the WebAssembly features that a module needs and the contract excludes.
//!
//! Promises: takes time linear in the size, for each of some thirty features.

use wasmparser::Validator;

use super::Rejected;
use crate::machine::guest::World;
use crate::wasm::{engine, heap};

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

/// Checks the use of WasmGC and exceptions in a valid component.
pub fn check_heap(component: &[u8], world: World) -> Result<(), Rejected> {
    if world == World::Resident && heap::uses_features(component) {
        return Err(Rejected::Feature {
            name: "gc or exceptions".into(),
            found: "the machine is resident".into(),
            advice: "their objects are on a heap that is never collected, because no fuel would bound that \
                     time, and a resident machine's one instance would fill it; use the world `stored`, or \
                     build without them (clang: no -fwasm-exceptions)",
        });
    }
    let value = if heap::is_needed(component) { heap::most_catch_clauses(component) } else { 0 };
    if value > heap::CATCH_CLAUSES_MAX {
        let (unit, advice) =
            ("catch clauses in one `try_table`", "nest several, or catch one tag that carries the type");
        return Err(Rejected::OverBound { what: unit, value, max: heap::CATCH_CLAUSES_MAX, advice });
    }
    Ok(())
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
        "legacy-exceptions" => {
            "build with the standard form of exceptions (clang: -mllvm -wasm-use-legacy-eh=false; Kotlin: \
             -Xwasm-use-new-exception-proposal), or translate them (wasm-opt --translate-to-exnref)"
        }
        name if name.starts_with("cm-") => {
            "build with bindings that do without it: a plain wit-bindgen for the world, with nothing async"
        }
        _ => "switch it off where the guest is built (clang: -mno-NAME; rustc: -C target-feature=-NAME)",
    }
}
