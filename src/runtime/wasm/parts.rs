//! Runs both parts of a query with an access function, for callers that keep no result of the first.

use super::instance::{QUERY_FUEL_USED, last_query_fuel};
use crate::machine::access;
use crate::machine::call::CallState;
use crate::machine::guest::Ending;

/// Continues a query whose first part has ended. If that has granted a verdict, `run_second` runs the rest in
/// a pristine instance. The log lines and the fuel are then those of both parts.
pub(super) fn continue_query(
    (mut call_state, ending): (CallState, Ending),
    run_second: impl FnOnce(CallState) -> (CallState, Ending),
) -> (CallState, Ending) {
    let Some(verdict) = access::granted(&mut call_state, &ending) else { return (call_state, ending) };
    let (lines, fuel) = (call_state.take_log_lines(), last_query_fuel());
    let (mut call_state, ending) = run_second(call_state.with_verdict(verdict));
    call_state.prepend_log_lines(lines);
    QUERY_FUEL_USED.set(fuel.saturating_add(last_query_fuel()));
    (call_state, ending)
}
