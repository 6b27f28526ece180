//! Builds the components of projects with the tools of their languages, and writes new projects and clients.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.
//!
//! Must never download anything itself: that is left to the languages' package managers.
//!
//! # Layout
//! - `project`: a project's settings; `templates`: the files of new projects
//! - `generate`: the files of typed projects, and generated clients
//! - `project_build`: the steps of a build; `tools`: finds and runs the tools
//! - `rust`, `go`, `javascript`, `python`, `c`, `other`: each language's build, with its scripts
//! - `program`: makes a typed machine of a WASI program
//! - `component`: turns a core module into a component; `origin`: finds where the project uses an import
//! - `project_interface`, `project_tables`: read a project's interface and tables, or ask its component
//! - `inputs`: the sources of a build, as a fingerprint and as paths to watch
//! - `library`: checks the version of a guest library that is a package
//! - `compiler`: compiles components on this computer, with the user's cache
//! - `terminal`: notices, progress and text files, which the command line shares

mod c;
pub mod compiler;
mod component;
pub mod generate;
mod go;
pub mod inputs;
mod javascript;
mod library;
mod origin;
mod other;
mod program;
pub mod project;
pub mod project_build;
pub mod project_interface;
pub mod project_tables;
mod python;
mod rust;
pub mod templates;
pub mod terminal;
mod tools;

use statehouse_internal_core::{error, id, machine, time};
use statehouse_internal_runtime::{interface, tables, trial, wasm};

pub use self::javascript::type_checker;
