//! Explains in a machine's log why the users of a query with an access check share no run.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::id::Digest;
use crate::machine::call::{LogLevel, LogLine};
use crate::machine::observation::SharingObstacle;
use crate::node::replica::long_functions::function_of;

/// The most functions that are remembered. After that, each is reported again.
const FUNCTIONS_MAX: usize = 1_024;

/// The modules and functions that this replica has reported.
#[derive(Default)]
pub struct SharingNotices(Mutex<BTreeSet<(Digest, u64)>>);

impl SharingNotices {
    /// Returns a line for the first obstacle of each function.
    pub fn line_for(&self, module: Digest, request: &[u8], obstacle: SharingObstacle) -> Option<LogLine> {
        let mut reported = self.0.lock();
        if reported.len() > FUNCTIONS_MAX {
            reported.clear();
        }
        if !reported.insert((module, function_of(request)?)) {
            return None;
        }
        // A query may be personal on purpose.
        let (level, reason) = match obstacle {
            SharingObstacle::SideEffect => (
                LogLevel::Warn,
                "its access check changes a variable or an argument, or the library cannot rule that out. \
                 Let the check use only tables, plain arguments and small constants",
            ),
            SharingObstacle::LateCheck => {
                (LogLevel::Info, "it reads the user or the time before its access check. Check first")
            }
            SharingObstacle::UserAfterCheck => (
                LogLevel::Info,
                "it reads the user after its first access check. Move the personal part to another query",
            ),
        };
        Some(LogLine { level, message: format!("this query runs once for each user, because {reason}") })
    }
}
