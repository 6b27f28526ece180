//! Logs the lines that a guest prints during a query. They have the level `debug`, because queries are many.

use crate::id::GroupId;
use crate::machine::call::LogLine;

/// Logs the lines of one query of the machine of `group`.
pub fn write(group: GroupId, lines: Vec<LogLine>) {
    for line in lines {
        tracing::debug!(%group, "query: {}", line.message);
    }
}
