//! Rewrites components during a build. Nodes run none of this.
//!
//! # Layout
//! - `preinit`: runs a component's initialization; `link`: links its shared libraries
//! - `traps`: removes unused imports from a core module; `narrow`: from a component

pub mod link;
pub mod narrow;
pub mod preinit;
pub mod traps;
