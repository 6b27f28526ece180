//! Rewrites components during a build. Nodes run none of this.
//!
//! # Layout
//! - `preinit`: runs a component's initialization; `link`: links its shared libraries
//! - `traps`: removes unused imports from a core module; `narrow`: from a component
//! - `program`: joins a WASI program with the component of its tables

pub mod link;
pub mod narrow;
pub mod preinit;
pub mod program;
pub mod traps;
