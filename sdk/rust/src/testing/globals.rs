//! Finds state that a stored machine keeps in globals, by running each call twice from the same state.

use std::any::Any;
use std::cell::Cell;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::{DRAWN, TestHost};
use crate::Answer;

/// With the feature `random`, crates draw the computer's random numbers in tests, so no two runs are alike.
pub const IS_CHECKED_BY_DEFAULT: bool = cfg!(all(feature = "strict", not(feature = "random")));

const FINDING: &str = "the machine seems to keep state in a global";

thread_local!(static HOST_CALLS: Cell<Option<u64>> = const { Cell::new(None) });

/// Adds a call of the host to the digest of the current run. The order does not count, because that of a
/// `HashMap` differs between runs.
pub fn note(call: impl Hash) {
    if let Some(digest) = HOST_CALLS.get() {
        let mut hasher = DefaultHasher::new();
        call.hash(&mut hasher);
        HOST_CALLS.set(Some(digest.wrapping_add(hasher.finish())));
    }
}

/// Whether a panic reports a global. It must end the test, even where a crash would be tried again.
pub fn is_finding(panic: &(dyn Any + Send)) -> bool {
    panic.downcast_ref::<String>().is_some_and(|message| message.starts_with(FINDING))
}

/// Runs a call, undoes it, and runs it again. Panics if the two runs differ.
pub fn run_twice(name: &dyn Display, mut call: impl FnMut() -> Answer, undo: impl FnOnce()) -> Answer {
    let drawn = DRAWN.get();
    let mut run = || {
        DRAWN.set(drawn);
        HOST_CALLS.set(Some(0));
        (call(), HOST_CALLS.take(), DRAWN.get())
    };
    let first = run();
    undo();
    let second = run();
    assert!(
        first == second,
        "{FINDING}: {name} ran twice from the same state, and {}. Nodes reset globals at any time: keep the \
         value in a table, and do not cache rows. If the cause is the order of a `HashMap`, use a \
         `BTreeMap`. `set_checks_globals(false)` turns this check off",
        if first.0 == second.0 { "made other calls to the host" } else { "gave another result" }
    );
    second.0
}

impl TestHost {
    /// Chooses whether each call of a stored machine runs twice, to find state in globals. The default is
    /// true with the feature `strict`, unless the feature `random` is also enabled.
    pub fn set_checks_globals(&mut self, checks: bool) {
        self.checks_globals = checks;
    }
}
