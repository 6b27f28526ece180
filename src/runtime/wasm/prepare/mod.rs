//! Rewrites components during a build. Nodes run none of this.
//!
//! # Layout
//! - `preinit`: runs a component's initialization; `link`: links its shared libraries
//! - `traps`: removes unused imports

pub mod link;
pub mod preinit;
pub mod traps;
