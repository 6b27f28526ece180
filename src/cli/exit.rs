//! The exit code, and the end of the process.

use std::io::Write;

/// Like [`std::process::ExitCode`], but can also end the process without its exit handlers.
#[derive(Clone, Copy, Debug)]
pub struct ExitCode(u8);

impl ExitCode {
    /// The command succeeded.
    pub const SUCCESS: ExitCode = ExitCode(0);

    /// Ends the process at once, without running exit handlers.
    ///
    /// Threads may still be running, for example after a second signal to a node. An ordinary exit would
    /// destroy RocksDB's static data while they use it, and crash. No data is lost: everything acknowledged
    /// is on disk.
    pub fn end(self) -> ! {
        // If standard output is closed, there is nowhere left to print to.
        let _ = std::io::stdout().flush();
        // SAFETY: `_exit` takes a number, has no preconditions and does not return.
        unsafe { libc::_exit(i32::from(self.0)) }
    }
}

impl From<u8> for ExitCode {
    fn from(code: u8) -> ExitCode {
        ExitCode(code)
    }
}
