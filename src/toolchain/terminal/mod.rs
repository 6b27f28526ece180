//! Input and output that builds share with the command line.
//!
//! # Layout
//! - `text`: reads text files as people save them
//! - `output`: prints notices and describes outcomes; `progress`: shows that a long step is still running

pub mod output;
pub mod progress;
pub mod text;

/// An argument that can be parsed but is wrong. The command exits with 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);
