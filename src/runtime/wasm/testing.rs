//! Helpers for the tests of `wasm`: an engine, components from text, and calls into them.

mod text;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub use self::text::*;
use super::compile::Compiler;
use super::engine::{Engine, EngineSettings};
use super::guest::WasmGuest;
use super::instance::GuestSettings;
use super::module::{LoadError, LoadedComponent};
use super::validate::{Limits, inspect};
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Input, Instance, QueryView, World};
use crate::machine::outcome::Context;
use crate::machine::view::MemoryView;

/// The example guests, as committed.
pub const KV: &[u8] = include_bytes!("../../../guests/kv/kv.component.wasm");
pub const COUNTER: &[u8] = include_bytes!("../../../guests/counter/counter.component.wasm");
pub const NOTES: &[u8] = include_bytes!("../../../guests/notes/notes.component.wasm");

/// One engine for all tests, because each reserves much address space.
pub fn engine() -> &'static Engine {
    static ENGINE: OnceLock<Engine> = OnceLock::new();
    ENGINE.get_or_init(|| {
        Engine::new(EngineSettings { instances_max: 256, query_instances_max: 64, ..Default::default() })
            .unwrap()
    })
}

/// Inspects, compiles in process and loads. Each component is compiled once for all tests.
pub fn load(bytes: &[u8]) -> LoadedComponent {
    type Compiled = Arc<OnceLock<(Vec<u8>, World)>>;
    static COMPILED: Mutex<BTreeMap<Vec<u8>, Compiled>> = Mutex::new(BTreeMap::new());
    let compiled = COMPILED.lock().entry(bytes.to_vec()).or_default().clone();
    let (code, world) = compiled.get_or_init(|| {
        let inspected = inspect(bytes, &Limits::default(), &Compiler::InProcess).unwrap();
        (Compiler::InProcess.compile(&inspected.component).unwrap(), inspected.world)
    });
    load_compiled(code, *world).unwrap()
}

pub fn load_compiled(compiled: &[u8], world: World) -> Result<LoadedComponent, LoadError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), compiled).unwrap();
    LoadedComponent::load(engine(), file.path(), world)
}

pub fn guest(bytes: &[u8]) -> WasmGuest {
    load(bytes).wasm_guest([7; 32], GuestSettings::default())
}

/// Creates a component with the structure of Python's: a module with the memory and the data, and a large
/// library with the code. Each command and query is appended to `text` in the memory, which is the answer.
pub fn linked(text: &str) -> Vec<u8> {
    let padding = "(nop)".repeat(40_000);
    let library = format!(
        r#"(import "env" "memory" (memory 2))
        (func (export "padding") {padding})
        (func $append (export "append") (param $at i32) (param $length i32) (result i32)
            (local $size i32)
            (local.set $size (i32.load (i32.const 99996)))
            (memory.copy (i32.add (i32.const 100000) (local.get $size)) (local.get $at) (local.get $length))
            (i32.store (i32.const 99996) (i32.add (local.get $size) (local.get $length)))
            (i32.load (i32.const 99996)))
        (func (export "add-dot") (drop (call $append (i32.const 99995) (i32.const 1))))"#
    );
    let append = |at: &str, length: &str| {
        let size = format!("(call_indirect (param i32 i32) (result i32) {at} {length} (i32.const 0))");
        format!("(call $answer (i32.const 100000) {size})")
    };
    let items = format!(
        r#"(table (export "table") 1 funcref) (data (i32.const 99995) ".\{:02x}\00\00\00{text}")"#,
        text.len()
    );
    let apply = append("(i32.wrap_i64 (local.get $a))", "(local.get $b)");
    let mut component =
        stored(&guest_text(&items, &apply, &append("(local.get $at)", "(local.get $length)")));
    // The library enters its function into the table of the main module, which is the first core instance.
    let table = r#"(import "env" "table" (table 1 funcref))"#;
    let library = wat::parse_str(format!("(module {table} {library} (elem (i32.const 0) $append))")).unwrap();
    section(&mut component, 1, &library);
    let mut instances = wasm_encoder::InstanceSection::new();
    instances.instantiate(1, [("env", wasm_encoder::ModuleArg::Instance(0))]);
    wasm_encoder::ComponentSection::append_to_component(&instances, &mut component);
    component
}

pub fn empty_view() -> Arc<MemoryView> {
    Arc::new(MemoryView::default())
}

/// The context of input `offset` in the batch at index 5.
pub fn context(offset: u32) -> Context {
    Context { index: 5, offset, time: 1_700_000_000_123, revision: 2 }
}

pub const VIEW: QueryView = QueryView { index: 5, time: 1_700_000_000_123, revision: 1 };

pub fn command(bytes: &[u8]) -> Input {
    Input::Command(bytes.to_vec().into())
}

/// Applies one command to an empty state.
pub fn apply_once(instance: &mut dyn Instance, bytes: &[u8]) -> (CallState, Ending) {
    let mut call_state = CallState::for_batch(empty_view(), &AppliedState::default());
    call_state.begin(context(0));
    instance.apply(call_state, context(0), &command(bytes))
}

pub fn query_frame() -> CallState {
    CallState::for_query(empty_view(), VIEW, &AppliedState::default())
}

/// Returns the guest's answer.
///
/// # Panics
/// If the call ended otherwise.
pub fn answer(ending: Ending) -> Vec<u8> {
    match ending {
        Ending::Answer(bytes) => bytes.to_vec(),
        other => panic!("an answer was expected: {other:?}"),
    }
}
