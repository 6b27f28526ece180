//! Tests of linking. Those with CPython are in `tests/cli/languages`.

use wasm_encoder::SectionId;

use super::*;
use crate::wasm::testing::{NOTES, answer, apply_once, guest, linked};
use crate::wasm::{Codegen, engine};

/// A component like Python's. Its `run` counts in a global, calls the host and both libraries, and returns
/// the sum. The first library calls the second through the table, which a module without exports fills.
const LIBRARIES: &str = r#"(component
    (import "add" (func $add (param "a" u32) (param "b" u32) (result u32)))
    (core module $main
        (memory (export "memory") 1)
        (table (export "table") 4 funcref)
        (global (export "count") (mut i32) (i32.const 0))
        (global (export "address") (mut i32) (i32.const 16))
        (global (export "base") i32 (i32.const 1))
        (func (export "later") (result i32) (call_indirect (result i32) (i32.const 3)))
        (data (i32.const 16) "DATA"))
    (core module $first
        (import "main" "table" (table 0 funcref))
        (import "main" "base" (global $base i32))
        (import "main" "count" (global $count (mut i32)))
        (import "main" "later" (func $later (result i32)))
        (global $slot (export "slot") i32 (i32.add (global.get $base) (i32.const 1)))
        (func $unused (param i64))
        (func $next (result i32)
            (global.set $count (i32.add (global.get $count) (i32.const 100)))
            (i32.add (global.get $count) (call $later)))
        (elem (global.get $base) $unused $next))
    (core module $second
        (import "main" "memory" (memory 1))
        (import "main" "table" (table 0 funcref))
        (import "main" "address" (global $address (mut i32)))
        (import "first" "slot" (global $slot i32))
        (import "host" "add" (func $add (param i32 i32) (result i32)))
        (func (export "byte") (result i32) (i32.load8_u (global.get $address)))
        (func $run (export "run") (result i32)
            (call $add (call_indirect (result i32) (global.get $slot)) (i32.const 7000))))
    (core module $init
        (import "main" "table" (table 0 funcref))
        (import "main" "address" (global $address (mut i32)))
        (import "second" "byte" (func $byte (result i32)))
        (func (global.set $address (i32.const 16)))
        (elem (i32.const 3) $byte))
    (core instance $main (instantiate $main))
    (core instance $first (instantiate $first (with "main" (instance $main))))
    (core func $add (canon lower (func $add)))
    (core instance $host (export "add" (func $add)))
    (core instance $second (instantiate $second
        (with "main" (instance $main)) (with "first" (instance $first)) (with "host" (instance $host))))
    (func (export "run") (result u32) (canon lift (core func $second "run")))
    (core instance (instantiate $init (with "main" (instance $main)) (with "second" (instance $second)))))"#;

fn libraries(edit: (&str, &str)) -> Vec<u8> {
    assert!(LIBRARIES.contains(edit.0));
    wat::parse_str(LIBRARIES.replace(edit.0, edit.1)).unwrap()
}

/// Returns the result and the fuel of two calls to one instance.
fn run(component: &[u8]) -> [(u32, u64); 2] {
    let engine = engine::compiler(Codegen::Optimised).unwrap();
    let mut linker = wasmtime::component::Linker::new(&engine);
    linker.root().func_wrap("add", |_, (a, b): (u32, u32)| Ok((a + b,))).unwrap();
    let mut store = wasmtime::Store::new(&engine, ());
    store.set_fuel(1_000_000).unwrap();
    store.set_epoch_deadline(1);
    let component = wasmtime::component::Component::new(&engine, component).unwrap();
    let instance = linker.instantiate(&mut store, &component).unwrap();
    let run = instance.get_typed_func::<(), (u32,)>(&mut store, "run").unwrap();
    [(); 2].map(|()| {
        store.set_fuel(1_000).unwrap();
        (run.call(&mut store, ()).unwrap().0, 1_000 - store.get_fuel().unwrap())
    })
}

fn core_modules(component: &[u8]) -> Vec<&[u8]> {
    let sections = binary::sections(component).unwrap().into_iter();
    sections.filter(|(id, _)| *id == ComponentSectionId::CoreModule as u8).map(|(_, module)| module).collect()
}

#[test]
fn results_and_fuel_are_those_of_the_separate_libraries() {
    let separate = libraries(("DATA", "\\05"));
    let results = run(&link(&separate).unwrap());
    assert_eq!(results.map(|(result, _)| result), [7_105, 7_205]);
    assert_eq!(results, run(&separate));
}

#[test]
fn the_linked_module_has_its_own_table_and_only_the_globals_that_change() {
    let component = link(&libraries(("DATA", ""))).unwrap();
    let [code, _memory] = core_modules(&component)[..] else { panic!("two modules were expected") };
    let count = |id: SectionId| binary::section(code, id).unwrap().unwrap()[0];
    assert_eq!((count(SectionId::Table), count(SectionId::Global)), (1, 1));
    // The import of `add` is function 0, and `later` is function 1.
    assert!(code.ends_with(b"\x02\x06unused\x03\x04next\x05\x03run"), "the names of the functions");
    assert!(has_libraries(&component) && !has_libraries(NOTES));
}

#[test]
fn other_data_leaves_the_linked_module_as_it_is() {
    let [one, other] = ["one", "another"].map(|data| link(&libraries(("DATA", data))).unwrap());
    assert_eq!(core_modules(&one)[0], core_modules(&other)[0]);
    assert_ne!(one, other);
}

#[test]
fn a_linked_machine_is_accepted_and_answers_as_before() {
    let mut instance = guest(&link(&linked("old ")).unwrap()).fresh().unwrap();
    assert_eq!(answer(apply_once(&mut instance, b"ab").1), b"old ab");
    // A machine that imports from the host has modules between it and the imports.
    let reply = |component: &[u8]| apply_once(&mut guest(component).fresh().unwrap(), b"a note").1;
    assert_eq!(format!("{:?}", reply(&link(NOTES).unwrap())), format!("{:?}", reply(NOTES)));
}

#[test]
fn a_component_of_another_structure_is_refused_with_the_reason() {
    let byte = r#"(func (export "byte")"#;
    let with = |item: &str| libraries((byte, &format!("{item} {byte}")));
    for (component, reason) in [
        (with("(func $start) (start $start)"), "a start function"),
        (with(r#"(data (i32.const 0) "x")"#), "data or a table of its own"),
        (with("(table 1 funcref)"), "data or a table of its own"),
        (with("(elem func $run)"), "not for the shared table"),
        (with("(global i32 (i32.mul (i32.const 2) (i32.const 3)))"), "the operator I32Mul"),
        (libraries(("(i32.const 3) $byte", "(i32.const 3) 1")), "a library without exports"),
        (wat::parse_str("(component)").unwrap(), "0 memories instead of one"),
    ] {
        let error = format!("{:#}", link(&component).unwrap_err());
        assert!(error.contains(reason), "{error}");
    }
}
