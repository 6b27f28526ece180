//! Shifted clocks: a library that is loaded before the C library (`LD_PRELOAD`) shifts the time of day that a
//! process reads. The program under test is unchanged.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The clock shift of each node, in seconds, and the library that applies it.
pub struct Clocks {
    library: PathBuf,
    pub shifts_s: Vec<i64>,
}

impl Clocks {
    /// Builds the library in `directory`, with the C compiler that RocksDB needs too.
    pub fn shifted(directory: &Path, shifts_s: Vec<i64>) -> Clocks {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lockstep/clock.c");
        let library = directory.join("clock.so");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(source);
        assert!(cc.status().expect("a C compiler is installed").success(), "{source} does not compile");
        Clocks { library, shifts_s }
    }

    /// Makes `command` read the shifted clock of a node.
    pub fn show(&self, node: usize, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library).env("CLOCK_SHIFT_S", self.shifts_s[node].to_string());
    }
}
