//! Tests of initialization at build time. Those with files need Python: see `tests/cli/languages/quick.rs`.

use super::*;
use crate::wasm::testing::{answer, apply_once, guest, linked};
use crate::wasm::{Compiler, shared};

fn initialize(request: &[u8], resets: &[&str]) -> Result<Vec<u8>, PreinitError> {
    let initialization = Initialization { request, mounts: Vec::new(), time_ms: 0, resets };
    let compile = |component: &[u8]| shared::compile(component, |part| Compiler::InProcess.compile(part));
    preinitialize(&linked("base "), &initialization, compile)
}

#[test]
fn every_instance_starts_with_the_memory_after_the_query_and_the_resets() {
    let mut guest = guest(&initialize(b"program", &["add-dot"]).unwrap());
    for _ in 0..2 {
        assert_eq!(answer(apply_once(&mut guest.fresh().unwrap(), b" input").1), b"base program. input");
    }
}

#[test]
fn a_trap_is_the_failure_of_the_program() {
    let error = initialize(&[b'x'; 40_000], &[]).unwrap_err();
    assert!(matches!(&error, PreinitError::Failed(why) if why.contains("out of bounds")), "{error:?}");
}

#[test]
fn a_component_of_another_structure_is_unsupported() {
    let error = initialize(b"", &["forget"]).unwrap_err();
    assert!(
        matches!(&error, PreinitError::Unsupported(why) if why == "no module exports forget"),
        "{error:?}"
    );
}
