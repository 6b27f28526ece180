//! Remembers the functions of a typed machine whose last query needed more than the short budget, so that
//! the next one does not run twice.

use std::hash::BuildHasher;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use foldhash::fast::FixedState;

/// The most functions that are remembered.
const FUNCTIONS_MAX: usize = 128;

/// The hashes of their names. It is only a hint, so one of two concurrent changes may be lost.
#[derive(Default)]
pub struct LongFunctions(ArcSwapOption<Vec<u64>>);

impl LongFunctions {
    pub fn contains(&self, request: &[u8]) -> bool {
        let known = self.0.load();
        known.as_ref().is_some_and(|known| function_of(request).is_some_and(|it| known.contains(&it)))
    }

    /// Records whether the function of a request was long.
    pub fn set(&self, request: &[u8], is_long: bool) {
        let Some(function) = function_of(request).filter(|_| self.contains(request) != is_long) else {
            return;
        };
        let known = self.0.load_full().unwrap_or_default();
        let others = known.iter().copied().filter(|other| *other != function);
        let changed = is_long.then_some(function).into_iter().chain(others).take(FUNCTIONS_MAX);
        self.0.store(Some(Arc::new(changed.collect())));
    }
}

/// The hash of the function's name in a typed request.
fn function_of(request: &[u8]) -> Option<u64> {
    let name = request.strip_prefix(b"{\"")?.split(|byte| *byte == b'"').next()?;
    Some(FixedState::default().hash_one(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_is_long_with_any_arguments_until_it_was_short() {
        let long = LongFunctions::default();
        long.set(br#"{"page":{"from":1}}"#, true);
        long.set(b"untyped", true);
        assert!(long.contains(br#"{"page":{"from":2}}"#));
        assert!(!long.contains(br#"{"pages":{}}"#) && !long.contains(b"untyped"));
        long.set(br#"{"page":{"from":3}}"#, false);
        assert!(!long.contains(br#"{"page":{"from":1}}"#));
    }
}
