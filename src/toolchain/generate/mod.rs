//! The source files that users receive for each language: typed projects, and generated clients.
//!
//! The libraries are not published, so both contain a copy. Their sources are in `sdk` and `guests`, which
//! `embedded` links to.

mod go;
mod python;
mod rust;
mod typescript;

use std::collections::HashSet;

use clap::ValueEnum;

pub(crate) use self::go::BINDINGS as GO_BINDINGS;
use crate::interface::Interface;

/// The path of a file in its project, and its text.
pub type File = (&'static str, &'static str);

/// Includes the text of a file in `embedded`. The arguments are the parts of its path.
macro_rules! embedded {
    ($($part:literal),*) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/embedded/", $($part),*))
    };
}
pub(crate) use embedded;

/// A list of files: `path in the output <- path in embedded`.
macro_rules! files {
    ($($path:literal <- $from:literal),* $(,)?) => {
        &[$(($path, $crate::generate::embedded!($from))),*]
    };
}
pub(crate) use files;

/// A language with libraries for typed machines and their clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Sdk {
    Rust,
    Go,
    #[value(alias = "javascript")]
    Js,
    #[value(alias = "typescript")]
    Ts,
    Python,
}

impl Sdk {
    /// The files of a new typed project, with placeholders for its name.
    pub fn project(self) -> Vec<File> {
        let files = match self {
            Sdk::Rust => rust::PROJECT,
            Sdk::Go => &[go::PROJECT, go::TYPED_BINDINGS].concat(),
            Sdk::Js => typescript::JS_PROJECT,
            Sdk::Ts => typescript::TS_PROJECT,
            Sdk::Python => python::PROJECT,
        };
        let scenario = ("scenario.txt", embedded!("templates/typed/scenario.txt"));
        [files, &[scenario]].concat()
    }

    /// The paths and texts of the files of a client for the machine `name`.
    pub fn client(self, interface: &Interface, name: &str) -> Vec<(String, String)> {
        match self {
            Sdk::Rust => rust::client(interface, name),
            Sdk::Go => go::client(interface, name),
            Sdk::Js | Sdk::Ts => typescript::client(interface, name),
            Sdk::Python => python::client(interface, name),
        }
    }
}

/// The identifiers of one scope.
struct Identifiers(HashSet<String>);

impl Identifiers {
    fn without(reserved: &str) -> Identifiers {
        Identifiers(reserved.split_whitespace().map(str::to_owned).collect())
    }

    /// Takes an identifier, with underscores appended until it is free.
    fn take(&mut self, mut identifier: String) -> String {
        while !self.0.insert(identifier.clone()) {
            identifier.push('_');
        }
        identifier
    }
}
