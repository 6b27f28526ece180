//! WebAssembly guests: validates and compiles uploaded components, which may be hostile, and runs them.
//!
//! Promises: the outcome of an input is a function of the component, the call state and the earlier calls
//! into the same instance. An outcome contains no text, path, address or time of this computer. A guest
//! cannot take the node down. Must never create a `wasmtime::Config` outside [`engine`], give inputs a clock
//! or random numbers that are not derived from the log, or parse the text format.
//!
//! # Layout
//! - [`engine`]: the only `wasmtime::Config`; [`limits`]: limits on guests, and the fuel costs of host calls
//! - [`rules`]: what guests can observe, and the names that machines of the first release have for it
//! - [`validate`]: checks a module before anything compiles it
//! - [`describe`]: describes a component: its features, its WASI imports, the words in its data
//! - [`compile`]: compiles modules, with limits, in a separate process
//! - [`module`]: a loaded module, which is a compiled component; [`instance`]: one instance of it
//! - `rewind`: makes a used instance pristine; `factory`: rewinds or replaces instances, and counts both
//! - `undo`: takes calls of a resident machine back, and writes and reads its images
//! - [`guest`]: the instances for a machine's inputs; [`query`]: those for its queries; `parts`: the second
//!   part of a query with an access function
//! - `shared`: compiles a component in parts, for development; `prepare`: rewrites components during a build;
//!   `binary`: the sections that these rewrite; `additions`: appends to them
//! - `heap`: the rules for WasmGC and exceptions; `cursors`: seals the cursors of pages
//! - `epoch`: advances wasmtime's epochs, which enforce time limits
//! - `bindings`: the types of the contract; `host`: its functions; `wasi`: the small deterministic part of
//!   WASI; `store_data`: the data in an instance's wasmtime store

pub mod compile;
pub mod describe;
pub mod engine;
pub mod guest;
pub mod instance;
pub mod limits;
pub mod module;
pub mod prepare;
pub mod query;
pub mod rules;
pub mod validate;

mod additions;
mod binary;
mod bindings;
mod cursors;
mod epoch;
mod factory;
mod heap;
mod host;
mod parts;
mod rewind;
mod shared;
mod store_data;
mod undo;
mod wasi;

#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use compile::Compiler;
pub use engine::{Codegen, Engine, EngineSettings};
pub use factory::InstanceCounts;
pub use host::{OPTIONAL_IMPORTS, OptionalImport};
pub use instance::{Budget, GuestSettings};
pub use module::{LoadError, LoadedComponent};

pub use query::QueryPool;
pub use validate::{Inspected, Limits, Look, Rejected, inspect, look};
pub use wasi::ALLOWED as WASI_ALLOWED;
