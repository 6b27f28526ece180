//! Shows on standard error that a long step, such as a compilation, is still running.
//!
//! A terminal gets a spinner with the elapsed time. A file or a pipe gets a line now and then, and nothing
//! for a short step.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::terminal::output;

/// Interval at which the spinner is redrawn.
const TICK_INTERVAL: Duration = Duration::from_millis(200);

/// Time before the first line, and between later lines.
const FIRST_LINE_AFTER: Duration = Duration::from_secs(5);
const LINE_INTERVAL: Duration = Duration::from_secs(15);

static LINES_ENABLED: AtomicBool = AtomicBool::new(true);

/// Turns off the lines for files and pipes, whose reader expects only JSON.
pub fn disable_lines() {
    LINES_ENABLED.store(false, Ordering::Relaxed);
}

/// Whether files and pipes get lines.
pub fn has_lines() -> bool {
    LINES_ENABLED.load(Ordering::Relaxed)
}

/// Shows the progress of one step until it is dropped.
#[must_use]
pub struct Progress {
    spinner: Option<ProgressBar>,
    /// Dropping it ends the thread that prints lines.
    _running: Option<Sender<()>>,
}

impl Progress {
    /// Starts to show a step. `step` is a phrase such as "compiling the component".
    pub fn start(step: impl Into<String>) -> Progress {
        let step = step.into();
        if std::io::stderr().is_terminal() {
            let style = ProgressStyle::with_template("{spinner} {elapsed} {wide_msg}");
            let spinner = ProgressBar::new_spinner().with_style(style.expect("the template is valid"));
            spinner.set_message(step);
            spinner.enable_steady_tick(TICK_INTERVAL);
            return Progress { spinner: Some(spinner), _running: None };
        }
        let running = LINES_ENABLED.load(Ordering::Relaxed).then(|| {
            let (running, ended) = mpsc::channel();
            // The step does not depend on the thread, so it goes on if the system has no room for one.
            drop(
                std::thread::Builder::new().name("progress".into()).spawn(move || print_lines(&step, &ended)),
            );
            running
        });
        Progress { spinner: None, _running: running }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(spinner) = &self.spinner {
            spinner.finish_and_clear();
        }
    }
}

fn print_lines(step: &str, ended: &Receiver<()>) {
    let (mut elapsed, mut pause) = (Duration::ZERO, FIRST_LINE_AFTER);
    while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        elapsed += pause;
        pause = LINE_INTERVAL;
        output::notice(format_args!("{step} ({} s so far)", elapsed.as_secs()));
    }
}
