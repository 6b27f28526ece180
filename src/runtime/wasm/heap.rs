//! Components that use WasmGC or exceptions, whose objects are on a heap that wasmtime manages.
//!
//! Collecting garbage costs no fuel, so nothing would bound its time. The heap is therefore never collected,
//! and each call has a fresh instance. The size of an object depends on the engine, so a guest must not learn
//! that memory is full: a denial traps, and replicas agree on that trap as they do on fuel.

use std::borrow::Cow;

use wasmparser::{Operator, Parser, Payload, Validator, WasmFeatures};
use wasmtime::OperatorCost;

use super::{binary, engine};

/// The features that came with the heap.
pub(super) const FEATURES: WasmFeatures = WasmFeatures::GC
    .union(WasmFeatures::GC_TYPES)
    .union(WasmFeatures::FUNCTION_REFERENCES)
    .union(WasmFeatures::EXCEPTIONS);

/// The highest usual limit on the memory of such an instance. A heap ends at 4 GiB, and a replay needs more
/// room than any first attempt had.
pub(super) const MEMORY_BYTES_MAX: usize = 1 << 30;

/// The most catch clauses of one `try_table`, whose fuel pays for a throw's search through them.
pub(super) const CATCH_CLAUSES_MAX: u64 = 16;

/// The export by which compiled code shows that it has a heap.
pub(super) const MARK: &str = "statehouse:internal/has-heap";

fn former_validator() -> Validator {
    Validator::new_with_features(engine::features().difference(FEATURES))
}

/// Whether a valid binary needs one of the [`FEATURES`].
pub(super) fn uses_features(binary: &[u8]) -> bool {
    former_validator().validate_all(binary).is_err()
}

/// Whether a valid binary can allocate. It must declare a type or a tag for that, so this skips the code.
pub(super) fn is_needed(binary: &[u8]) -> bool {
    let mut validator = former_validator();
    Parser::new(0).parse_all(binary).any(|payload| payload.and_then(|it| validator.payload(&it)).is_err())
}

/// Adds the [`MARK`] to a component that needs it, before it is compiled.
pub(super) fn marked(component: &[u8]) -> Cow<'_, [u8]> {
    if is_needed(component) { binary::with_mark(component, MARK) } else { Cow::Borrowed(component) }
}

/// The fuel of each operator. Those that call the engine cost about as many instructions as take their time.
///
/// Released engines charged 1 for those that cost 8 here. A higher price could keep an input that they
/// completed from completing within the budget of a replay.
pub(super) fn operator_cost() -> OperatorCost {
    let mut cost = OperatorCost::new();
    (cost.Throw, cost.ThrowRef, cost.TryTable) = (255, 255, 4);
    (cost.variable.array_new_elem_per_element, cost.variable.array_init_elem_per_element) = (100, 100);
    (cost.RefFunc, cost.MemoryGrow, cost.TableGrow, cost.DataDrop, cost.ElemDrop) = (8, 8, 8, 8, 8);
    // A field with a function calls the engine, but most fields have none.
    cost.StructSet = 2;
    cost
}

/// The most catch clauses that a `try_table` of a valid binary has.
pub(super) fn most_catch_clauses(binary: &[u8]) -> u64 {
    let mut most = 0;
    for payload in Parser::new(0).parse_all(binary).map_while(Result::ok) {
        let Payload::CodeSectionEntry(body) = payload else { continue };
        for operator in body.get_operators_reader().into_iter().flatten().map_while(Result::ok) {
            if let Operator::TryTable { try_table } = operator {
                most = most.max(try_table.catches.len() as u64);
            }
        }
    }
    most
}

#[cfg(test)]
mod kotlin;
#[cfg(test)]
mod tests;
