//! Runs a committed module of Kotlin's compiler by itself, to notice when an engine changes its costs.

use wasmtime::{Caller, Extern, Linker, Module, Store};

use crate::wasm::{Codegen, engine};

const KOTLIN: &[u8] = include_bytes!("../../../../tests/programs/conformance/kotlin.wasm");

/// Standard input and output.
type Streams = (Vec<u8>, Vec<u8>);

/// Calls `copy` with the first buffer of `list`, and stores the number of bytes that it returns at `count`.
fn transfer(
    mut caller: Caller<Streams>,
    list: u32,
    count: u32,
    copy: fn(&mut Streams, &mut [u8]) -> usize,
) -> u32 {
    let memory = caller.get_export("memory").and_then(Extern::into_memory).unwrap();
    let (memory, streams) = memory.data_and_store_mut(&mut caller);
    let word = |at: u32| u32::from_le_bytes(memory[at as usize..][..4].try_into().unwrap()) as usize;
    let (start, length) = (word(list), word(list + 4));
    let copied = copy(streams, &mut memory[start..][..length]) as u32;
    memory[count as usize..][..4].copy_from_slice(&copied.to_le_bytes());
    0
}

/// Returns the output, the fuel and the size of the heap.
fn run(codegen: Codegen, input: &str) -> (String, u64, usize) {
    let engine = engine::compiler(codegen).unwrap();
    let module = Module::new(&engine, KOTLIN).unwrap();
    let mut store = Store::new(&engine, (input.as_bytes().to_vec(), Vec::new()));
    store.set_fuel(u64::MAX).unwrap();
    store.set_epoch_deadline(u64::MAX / 2);
    let mut linker = Linker::new(&engine);
    let read = |caller: Caller<Streams>, _: u32, list, _: u32, count| {
        transfer(caller, list, count, |(input, _), buffer| {
            buffer[0] = input.remove(0);
            1
        })
    };
    let write = |caller: Caller<Streams>, _: u32, list, _: u32, count| {
        transfer(caller, list, count, |(_, output), buffer| {
            output.extend_from_slice(buffer);
            buffer.len()
        })
    };
    linker.func_wrap("wasi_snapshot_preview1", "fd_read", read).unwrap();
    linker.func_wrap("wasi_snapshot_preview1", "fd_write", write).unwrap();
    // The first subscription is always ready.
    let poll = |mut caller: Caller<Streams>, asked: u32, event: u32, _: u32, count: u32| {
        let memory = caller.get_export("memory").and_then(Extern::into_memory).unwrap();
        let (memory, asked, event) = (memory.data_mut(&mut caller), asked as usize, event as usize);
        memory[event..][..32].fill(0);
        memory.copy_within(asked..asked + 8, event);
        (memory[event + 10], memory[event + 16]) = (memory[asked + 8], 1);
        memory[count as usize..][..4].copy_from_slice(&1u32.to_le_bytes());
        0
    };
    linker.func_wrap("wasi_snapshot_preview1", "poll_oneoff", poll).unwrap();
    linker.define_unknown_imports_as_default_values(&mut store, &module).unwrap();
    let instance = linker.instantiate(&mut store, &module).unwrap();
    instance.get_typed_func::<(), ()>(&mut store, "_start").unwrap().call(&mut store, ()).unwrap();
    let (fuel, heap) = (u64::MAX - store.get_fuel().unwrap(), store.gc_heap_capacity());
    (String::from_utf8(store.into_data().1).unwrap(), fuel, heap)
}

/// Replicas agree only while no engine takes twice the fuel or the heap of another. If an upgrade of wasmtime
/// changes these figures, compare them with those of the first release that ran Kotlin.
#[test]
fn kotlin_has_the_same_answers_and_costs_also_in_code_made_otherwise() {
    for codegen in [
        Codegen::Optimised,
        Codegen::Plain,
        #[cfg(feature = "pulley")]
        Codegen::Interpreted,
    ] {
        let thrown = run(codegen, "{\"recover\":{}}\n");
        let allocated = run(codegen, "{\"allocate\":{\"megabytes\":25}}\n");
        assert_eq!(
            [thrown, allocated],
            [
                ("{\"ok\":\"caught\"}\n".into(), 31_223, 64 << 10),
                ("{\"ok\":25}\n".into(), 25_044_617, 32 << 20)
            ],
            "{codegen:?}"
        );
    }
}
