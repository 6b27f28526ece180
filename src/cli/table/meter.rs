//! Shows changing progress on standard error: a spinner on a terminal, and otherwise a line now and then.

use std::io::{self, IsTerminal};

use indicatif::{ProgressBar, ProgressFinish};

use crate::cli::output;
use crate::time::Clock;
use crate::toolchain::terminal::progress;

const LINE_INTERVAL_NS: u64 = 5_000_000_000;

pub struct ProgressMeter {
    spinner: ProgressBar,
    since_line: Clock,
}

impl ProgressMeter {
    pub fn start() -> ProgressMeter {
        let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        ProgressMeter { spinner, since_line: Clock::start() }
    }

    pub fn show(&mut self, text: String) {
        if io::stderr().is_terminal() {
            self.spinner.set_message(text);
            self.spinner.tick();
        } else if progress::has_lines() && self.since_line.elapsed_ns() >= LINE_INTERVAL_NS {
            self.since_line = Clock::start();
            output::notice(text);
        }
    }
}
