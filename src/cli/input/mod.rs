//! Parses arguments and input files, in the same way for all commands.
//!
//! # Layout
//! - `payload`: arguments that stand for bytes: `TEXT`, `@FILE` or `-`
//! - `object`: JSON objects, with errors that name the place and the expected value; `json_lines`: one on
//!   each line; `export_lines`: those of an export, between its header and its trailer
//! - `password`: passwords, without showing them; `confirmation`: yes or no
//! - `duration`: times, such as `1m30s`
//!
//! `crate::address` parses addresses, also for the client and the configuration file.

pub mod confirmation;
pub mod duration;
pub mod export_lines;
pub mod json_lines;
pub mod object;
pub mod password;
pub mod payload;
