//! Validates uploaded bytes, which may be hostile, before anything compiles them.
//!
//! Checks, in this order: the size; the format; limits that keep a small file from taking minutes to compile;
//! validity with the features of the contract; and the imports and exports, types included, against exactly
//! one world. A core module with component metadata is converted into a component on the way, in the
//! compiler's process, because a small file can make the converter recurse without end.
//!
//! Promises: takes time linear in the size, and never panics or overflows the stack, whatever the bytes are.
//! An error names the fault, the value and the limit if there is one, and the remedy. For a valid component,
//! it lists every difference from the contract, not only the first. Must never parse the text format.

mod bounds;
mod features;
mod rejected;
mod world;

pub use bounds::Bounds;
pub(super) use features::shown;
pub use rejected::Rejected;

use std::borrow::Cow;

use super::compile::{CompileError, Compiler};
use super::{OPTIONAL_IMPORTS, OptionalImport};
use crate::interface::{Interface, section};
use crate::machine::guest::World;
use crate::tables::{self, Description};

/// Stack for the parser's recursion over nested types, which [`Bounds`] limits.
pub(super) const STACK_BYTES: usize = 64 << 20;

/// Limits on uploaded modules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a module, in bytes.
    pub bytes_max: u64,
    /// Maximum memory of an instance, in bytes. A module's initial memory must not exceed it.
    pub memory_bytes_max: usize,
    /// Limits on counts, sizes and nesting.
    pub bounds: Bounds,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { bytes_max: 64 << 20, memory_bytes_max: 256 << 20, bounds: Bounds::default() }
    }
}

/// A module that may be compiled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspected<'a> {
    /// The component: the uploaded bytes, or the result of converting them if they were a core module.
    pub component: Cow<'a, [u8]>,
    /// The world that it implements.
    pub world: World,
    /// Whether it imports any interface of WASI.
    pub wasi: bool,
    /// The names of its imports.
    pub imports: Vec<String>,
    /// The names of its exports.
    pub exports: Vec<String>,
}

impl Inspected<'_> {
    /// The optional import that needs the highest cluster version, if the module has any.
    pub fn newest_import(&self) -> Option<&'static OptionalImport> {
        let is_imported = |import: &&OptionalImport| has_import(&self.imports, import.name);
        OPTIONAL_IMPORTS.iter().filter(is_imported).max_by_key(|import| import.since)
    }
}

/// The description of a component, accepted or refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Look<'a> {
    /// The component. If it is refused, its world is the one that the names of its imports and exports
    /// suggest.
    pub inspected: Inspected<'a>,
    /// All reasons for refusing it; empty if it may be compiled.
    pub rejected: Vec<Rejected>,
}

/// Inspects uploaded bytes. Does not compile them: `compiler` only converts core modules into components.
pub fn inspect<'a>(bytes: &'a [u8], limits: &Limits, compiler: &Compiler) -> Result<Inspected<'a>, Rejected> {
    let Look { inspected, rejected } = look(bytes, limits, compiler)?;
    Rejected::all(rejected).map_or(Ok(inspected), Err)
}

/// Like [`inspect`], but also describes a component that is refused.
///
/// # Errors
/// If the bytes are not a component, or exceed the size limit: they cannot be described then.
pub fn look<'a>(bytes: &'a [u8], limits: &Limits, compiler: &Compiler) -> Result<Look<'a>, Rejected> {
    // A separate thread has the stack that nested types may need, and turns a panic of the parser into an
    // error, so that hostile bytes cannot end the caller.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("inspect".into()).stack_size(STACK_BYTES);
        let inspector = thread
            .spawn_scoped(scope, || look_here(bytes, limits, compiler))
            .map_err(|e| Rejected::NotInspected(format!("cannot start a thread: {e}")))?;
        inspector.join().unwrap_or_else(|_| Err(Rejected::Unreadable("the parser panicked".into())))
    })
}

/// Reads the interface of a module, if it has one. This is no part of [`inspect`], because modules that
/// earlier releases accepted must stay valid whatever their custom sections contain.
pub fn interface(module: &[u8]) -> Result<Option<Interface>, Rejected> {
    section::read(module).map_err(Rejected::Interface)
}

/// Reads the description of a module's tables, if it has one. Like [`interface`], it is checked separately.
pub fn description(module: &[u8]) -> Result<Option<Description>, Rejected> {
    tables::section::read(module).map_err(Rejected::Tables)
}

/// Whether an accepted component imports the contract's interface with this name.
pub fn imports(component: &[u8], interface: &str) -> bool {
    world::by_names(component).is_ok_and(|named| has_import(&named.imports, interface))
}

/// Whether an accepted component is that of a resident machine.
pub fn is_resident(component: &[u8]) -> bool {
    world::by_names(component).is_ok_and(|named| named.world == World::Resident)
}

/// The properties of a component that its compiled code does not show.
#[derive(Clone, Copy, Debug)]
pub struct ComponentTraits {
    /// Whether it can draw random numbers, other than the seeds of hash maps.
    pub uses_randomness: bool,
    /// Whether it declares that its queries compare their caches with the store.
    pub checks_caches: bool,
    /// Whether it has an interface.
    pub is_typed: bool,
}

impl ComponentTraits {
    /// Examines a component that was accepted.
    pub fn of(component: &[u8]) -> ComponentTraits {
        let is_random = |name: &String| name.starts_with("wasi:random/") && !name.contains("insecure-seed");
        let is_declaration = |payload: wasmparser::Payload| match payload {
            wasmparser::Payload::CustomSection(section) => section.name() == "statehouse:checks-caches",
            _ => false,
        };
        let payloads = wasmparser::Parser::new(0).parse_all(component);
        ComponentTraits {
            uses_randomness: world::by_names(component)
                .is_ok_and(|named| named.imports.iter().any(is_random)),
            checks_caches: payloads.map_while(Result::ok).any(is_declaration),
            is_typed: matches!(section::read(component), Ok(Some(_))),
        }
    }
}

fn has_import(imports: &[String], interface: &str) -> bool {
    let prefix = format!("statehouse:machine/{interface}@");
    imports.iter().any(|name| name.starts_with(&prefix))
}

fn look_here<'a>(bytes: &'a [u8], limits: &Limits, compiler: &Compiler) -> Result<Look<'a>, Rejected> {
    check_size(bytes, limits)?;
    // The first eight bytes are the magic, a version and a layer.
    let component = match bytes.get(..8) {
        Some(b"\0asm\x0d\0\x01\0") => Cow::Borrowed(bytes),
        Some(b"\0asm\x01\0\0\0") => Cow::Owned(convert(bytes, limits, compiler)?),
        _ if looks_like_text(bytes) => return Err(Rejected::Text),
        _ if bytes.is_empty() => return Err(Rejected::NotWasm("it is empty".into())),
        start => {
            let start = hex::encode(start.unwrap_or(bytes));
            return Err(Rejected::NotWasm(format!("it begins with the bytes {start}")));
        }
    };
    check_size(&component, limits)?;
    let world::Comparison { world, imports, exports, rejected, .. } = match bounds::check(&component, limits)
    {
        Ok(()) => world::compare(&component)?,
        // Validation could take minutes or overflow the stack, so only the names are read.
        Err(over @ Rejected::OverBound { .. }) => {
            world::Comparison { rejected: vec![over], ..world::by_names(&component)? }
        }
        Err(why) => return Err(why),
    };
    let wasi = imports.iter().any(|name| name.starts_with("wasi:"));
    Ok(Look { inspected: Inspected { component, world, wasi, imports, exports }, rejected })
}

fn check_size(bytes: &[u8], limits: &Limits) -> Result<(), Rejected> {
    let (bytes, max) = (bytes.len() as u64, limits.bytes_max);
    if bytes <= max { Ok(()) } else { Err(Rejected::TooLarge { bytes, max }) }
}

fn looks_like_text(bytes: &[u8]) -> bool {
    let start = bytes.trim_ascii_start();
    start.starts_with(b"(module") || start.starts_with(b"(component") || start.starts_with(b";;")
}

/// Converts a core module into a component, with the metadata that wit-bindgen embedded in it.
fn convert(module: &[u8], limits: &Limits, compiler: &Compiler) -> Result<Vec<u8>, Rejected> {
    bounds::check(module, limits)?;
    if !bounds::has_component_metadata(module)? {
        return Err(Rejected::CoreModule);
    }
    if let Err(why) = wasmparser::Validator::new_with_features(super::engine::features()).validate_all(module)
    {
        return Err(Rejected::all(features::refused(module)).unwrap_or_else(|| invalid(&why)));
    }
    compiler.componentize(module).map_err(|error| match error {
        CompileError::Process { .. } => Rejected::NotInspected(error.to_string()),
        _ => Rejected::NotConvertible(error.to_string()),
    })
}

/// The error for a module that is not valid even with all features.
fn invalid(why: &wasmparser::BinaryReaderError) -> Rejected {
    Rejected::Invalid(why.to_string())
}

#[cfg(test)]
mod tests;
