//! Checks, compiles and runs WebAssembly components, and reads their interfaces.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.

pub mod interface;
pub mod json;
pub mod native_kv;
pub mod tables;
pub mod trial;
pub mod wasm;

use statehouse_internal_core::{error, id, kv, kv_requests, limit, machine, memory, priority, time};
