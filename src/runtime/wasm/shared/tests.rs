//! Tests of compilation in parts.

use std::collections::HashMap;

use super::*;
use crate::machine::guest::{Guest, World};
use crate::wasm::testing::{NOTES, answer, apply_once, linked, load, load_compiled};
use crate::wasm::{Compiler, GuestSettings, LoadedComponent};

/// A cache that counts the parts that it compiles.
#[derive(Default)]
struct Cache(HashMap<Vec<u8>, Vec<u8>>);

impl Cache {
    fn load(&mut self, component: &[u8]) -> LoadedComponent {
        let artefact = compile(component, |part| {
            let compile = || Compiler::InProcess.compile(part).unwrap();
            Ok(self.0.entry(part.to_vec()).or_insert_with(compile).clone())
        });
        load_compiled(&artefact.unwrap(), World::Stored).unwrap()
    }
}

/// Returns the answer and the fuel of two commands to one instance.
fn run(component: &LoadedComponent) -> [(Vec<u8>, u64); 2] {
    let mut instance = component.wasm_guest([7; 32], GuestSettings::default()).fresh().unwrap();
    [b"ab", b"cd"].map(|command| (answer(apply_once(&mut instance, command).1), instance.fuel_used()))
}

#[test]
fn answers_and_fuel_are_those_of_the_whole_component() {
    let mut cache = Cache::default();
    let in_parts = run(&cache.load(&linked("old ")));
    assert_eq!(cache.0.len(), 2);
    assert_eq!(in_parts, run(&load(&linked("old "))));
    assert_eq!(in_parts.map(|(answer, _)| answer), [&b"old ab"[..], b"old abcd"]);
}

#[test]
fn the_next_build_reuses_the_shared_module() {
    let mut cache = Cache::default();
    cache.load(&linked("old "));
    assert_eq!(run(&cache.load(&linked("new ")))[0].0, b"new ab");
    assert_eq!(cache.0.keys().filter(|part| wasmparser::Parser::is_core_wasm(part)).count(), 1);
    assert_eq!(cache.0.len(), 3);

    let mut annotated = linked("new ");
    binary::append(&mut annotated, 0, b"\x04note");
    cache.load(&annotated);
    assert_eq!(cache.0.len(), 3);
}

#[test]
fn an_input_with_a_larger_stack_has_the_shared_modules() {
    let component = Cache::default().load(&linked("old "));
    let mut instance = component.wasm_guest([7; 32], GuestSettings::default()).instance_with(2).unwrap();
    assert_eq!(answer(apply_once(&mut *instance, b"ab").1), b"old ab");
}

#[test]
fn a_component_without_shared_modules_is_compiled_whole() {
    assert_eq!(compile(NOTES, |part| Ok(part.to_vec())).unwrap(), NOTES);
}
