//! The rules that a machine's inputs run under, and the names that the first release gave them.
//!
//! The rules are what a guest can observe: the limits of the contract, the fuel of host calls, WebAssembly's
//! features and the memory limit. All engines of this release follow them, whatever the version of wasmtime
//! or the processor. Only the memory limit differs between machines.
//!
//! The first release recorded a fingerprint of its engine instead, which also depends on its version of
//! wasmtime and on the processor. Since it is a hash, its memory limit is found by trying all possible ones.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::error::Error;

/// The version of wasmtime in the first release.
const FIRST_WASMTIME: &str = "48.0.8";
/// Its engine's features, limits and so on, as its fingerprints cover them, before and after the memory
/// limit.
const FIRST_ENGINE: [&str; 2] = [
    "features c00018c7f; stack 1048576; memory ",
    "; instantiation 500000000; call 500; byte 1; item 300; arguments 8388608; memories 4; tables 16 4 \
     100000; handles 1024; contract [65536, 4194304, 4194304, 4096, 10000, 10000, 64, 4096, 16777216, 1024, \
     4194304, 1048576, 1048576]; shims 2",
];
/// The processors that it runs on, as Rust names them.
const PROCESSORS: [&str; 2] = ["x86_64", "aarch64"];
/// The memory limits that nodes accept are multiples of this, from 1 MiB to 4 GiB.
const MEMORY_STEP_BYTES: usize = 64 << 10;

/// The name that the first release gives to the rules with this memory limit, for machines that its nodes
/// must be able to run.
pub fn name(memory_bytes_max: usize) -> String {
    Namer::new(std::env::consts::ARCH).name(memory_bytes_max)
}

/// The memory limit in the rules with this name. `None` if no release that this one can follow wrote it.
pub fn memory_bytes_max(name: &str) -> Option<usize> {
    static KNOWN: Mutex<BTreeMap<String, Option<usize>>> = Mutex::new(BTreeMap::new());
    let mut known = KNOWN.lock();
    if let Some(found) = known.get(name) {
        return *found;
    }
    let steps = (1 << 20..=4 << 30).step_by(MEMORY_STEP_BYTES);
    let limits = [256 << 20, 512 << 20, 1 << 30].into_iter().chain(steps);
    let namers = PROCESSORS.map(Namer::new);
    let is_named = |limit: &usize| namers.iter().any(|namer| namer.name(*limit) == name);
    let found = name.starts_with(FIRST_WASMTIME).then(|| limits.into_iter().find(is_named)).flatten();
    known.insert(name.to_owned(), found);
    found
}

/// Checks that this release follows the rules with this name. Without a name, they are those of all releases.
///
/// # Errors
/// `FailedPrecondition`, with the name and the remedy.
pub fn check(name: &str) -> Result<(), Error> {
    if name.is_empty() || memory_bytes_max(name).is_some() {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "it runs under the rules {name}, which this release does not know: run the release that created the \
         machine, or a later one"
    )))
}

/// Names rules as nodes with one kind of processor do.
struct Namer {
    before: blake3::Hasher,
}

impl Namer {
    fn new(processor: &str) -> Namer {
        let before = format!("wasmtime {FIRST_WASMTIME} {processor}; {}", FIRST_ENGINE[0]);
        Namer { before: blake3::Hasher::new().update(before.as_bytes()).clone() }
    }

    fn name(&self, memory_bytes_max: usize) -> String {
        let mut hasher = self.before.clone();
        hasher.update(memory_bytes_max.to_string().as_bytes()).update(FIRST_ENGINE[1].as_bytes());
        format!("{FIRST_WASMTIME}_{}", &hasher.finalize().to_hex()[..16])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wasm::{limits, wasi};

    /// Existing machines count on these limits and functions. A change must apply only to batches of a new
    /// cluster version.
    #[test]
    fn the_rules_are_those_of_the_first_release() {
        let present = format!("; {}; shims {}", limits::description(), wasi::EDITION);
        assert_eq!(present, FIRST_ENGINE[1]);
        let names = PROCESSORS.map(|processor| Namer::new(processor).name(256 << 20));
        assert_eq!(names, ["48.0.8_239d687558ef185e", "48.0.8_22fbc95a34ee98d6"]);
    }

    #[test]
    fn the_memory_limit_is_found_again() {
        for limit in [1 << 20, 256 << 20, (256 << 20) + MEMORY_STEP_BYTES, 4 << 30] {
            assert_eq!(memory_bytes_max(&name(limit)), Some(limit));
            assert_eq!(memory_bytes_max(&Namer::new("aarch64").name(limit)), Some(limit));
        }
        assert_eq!(memory_bytes_max("48.0.8_0000000000000000"), None);
        let why = check("49.0.0_0000000000000000").unwrap_err().to_string();
        assert!(why.contains("49.0.0_0000000000000000") && why.contains("a later one"), "{why}");
    }
}
