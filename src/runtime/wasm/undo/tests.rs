//! Compares instances whose calls are undone, or that begin with an image, with one that has only run the
//! accepted inputs.

use bytes::Bytes;

use super::*;
use crate::machine::guest::{GuestMemory, Instance, World};
use crate::machine::random::RecordedKeys;
use crate::wasm::guest::WasmGuest;
use crate::wasm::instance::WasmInstance;
use crate::wasm::testing::*;
use crate::wasm::{Codegen, Compiler, Engine, EngineSettings, GuestSettings, LoadedComponent};

const WASI: &str = "
package test:guest;

world guest {
  include statehouse:machine/resident@0.1.0;
  import wasi:cli/stdout@0.2.6;
  import wasi:cli/stdin@0.2.6;
  import wasi:random/random@0.2.6;
}

package wasi:io@0.2.6 { interface streams { resource input-stream; resource output-stream; } }
package wasi:random@0.2.6 { interface random { get-random-u64: func() -> u64; } }
package wasi:cli@0.2.6 {
  interface stdout { use wasi:io/streams@0.2.6.{output-stream}; get-stdout: func() -> output-stream; }
  interface stdin { use wasi:io/streams@0.2.6.{input-stream}; get-stdin: func() -> input-stream; }
}
";

/// A call has an ending (1 refuses, 2 traps), a step, and two bytes of chance. Whatever it learns enters four
/// globals and some page, and its answer. The table at 256 has its handles.
const ITEMS: &str = r#"
    (import "wasi:cli/stdout@0.2.6" "get-stdout" (func $stdout (result i32)))
    (import "wasi:cli/stdin@0.2.6" "get-stdin" (func $stdin (result i32)))
    (import "wasi:io/streams@0.2.6" "[resource-drop]output-stream" (func $close_output (param i32)))
    (import "wasi:io/streams@0.2.6" "[resource-drop]input-stream" (func $close_input (param i32)))
    (import "wasi:random/random@0.2.6" "get-random-u64" (func $random (result i64)))
    (import "statehouse:machine/leases@0.1.0" "grant" (func $grant (param i64 i32)))
    (import "statehouse:machine/leases@0.1.0" "remaining" (func $remaining (param i64 i32)))
    (import "statehouse:machine/events@0.1.0" "emit" (func $emit (param i32 i32 i32 i32 i32)))
    (global $i32 (mut i32) (i32.const 1)) (global $i64 (mut i64) (i64.const 1))
    (global $f32 (mut f32) (f32.const 1)) (global $f64 (mut f64) (f64.const 1))
    (data (i32.const 70000) "initial")
    (func $mix (param i64)
        (global.set $i64 (i64.add (i64.mul (global.get $i64) (i64.const 6364136223846793005)) (local.get 0)))
        (global.set $i32 (i32.add (global.get $i32) (i32.const 1)))
        (global.set $f32 (f32.add (global.get $f32) (f32.const 0.5)))
        (global.set $f64 (f64.neg (global.get $f64))))
    (func $toggle (param $slot i32) (local $at i32) (local $is_input i32)
        (local.set $at (i32.add (i32.const 256) (i32.shl (local.get $slot) (i32.const 2))))
        (local.set $is_input (i32.and (local.get $slot) (i32.const 1)))
        (if (i32.load (local.get $at))
            (then (if (local.get $is_input) (then (call $close_input (i32.load (local.get $at))))
                    (else (call $close_output (i32.load (local.get $at)))))
                (i32.store (local.get $at) (i32.const 0)))
            (else (i32.store (local.get $at)
                (if (result i32) (local.get $is_input) (then (call $stdin)) (else (call $stdout))))))
        (call $mix (i64.load32_u (local.get $at))))
    (func $run (param $call i32) (result i32) (local $step i32) (local $chance i32) (local $at i32)
        (local.set $step (i32.load8_u offset=1 (local.get $call)))
        (local.set $chance (i32.load16_u offset=2 (local.get $call)))
        (if (i32.eq (local.get $step) (i32.const 0)) (then (call $mix (call $random))))
        (if (i32.eq (local.get $step) (i32.const 1)) (then (drop (memory.grow (i32.const 1)))))
        (if (i32.eq (local.get $step) (i32.const 2)) (then
            (call $grant (i64.const 1000) (i32.const 160)) (call $mix (i64.load (i32.const 168)))
            (call $emit (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 0) (i32.const 1))))
        (if (i32.eq (local.get $step) (i32.const 3)) (then
            (memory.fill (i32.const 65536) (i32.and (local.get $chance) (i32.const 1)) (i32.const 5000000))))
        (if (i32.eq (local.get $step) (i32.const 4)) (then (loop
            (call $remaining (i64.const 1) (i32.const 160)) (call $mix (i64.load8_u (i32.const 160)))
            (br_if 0 (i32.and (global.get $i32) (i32.const 2047))))))
        (if (i32.gt_u (local.get $step) (i32.const 9))
            (then (call $toggle (i32.and (local.get $chance) (i32.const 7)))))
        (local.set $at (i32.add (i32.const 65536) (i32.rem_u (i32.mul (local.get $chance) (i32.const 4099))
            (i32.sub (i32.shl (memory.size) (i32.const 16)) (i32.const 65544)))))
        (call $mix (i64.load (local.get $at)))
        (i64.store (local.get $at) (global.get $i64))
        (if (i32.eq (i32.load8_u (local.get $call)) (i32.const 1))
            (then (return (call $refuse (i32.const 3) (i32.const 0) (i32.const 0)))))
        (if (i32.eq (i32.load8_u (local.get $call)) (i32.const 2)) (then unreachable))
        (i64.store (i32.const 128) (global.get $i64)) (i32.store (i32.const 136) (global.get $i32))
        (f32.store (i32.const 140) (global.get $f32)) (f64.store (i32.const 144) (global.get $f64))
        (call $answer (i32.const 128) (i32.const 24)))
    (func (export "statehouse:machine/snapshot@0.1.0#save") (result i32) (i32.const 96))
    (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32) (i32.const 96))"#;

fn component(items: &str) -> Vec<u8> {
    let (apply, query) = ("(call $run (i32.wrap_i64 (local.get $a)))", "(call $run (local.get $at))");
    let text = guest_text_with_memory(r#"(memory (export "memory") 80)"#, items, apply, query);
    component_of(&text, &[WASI], "guest")
}

/// A guest whose checkpoints are whole copies, and whose memory moves when it grows.
fn copying_guest(component: &[u8]) -> WasmGuest {
    let engine = Engine::of(EngineSettings::default(), Codegen::Plain).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), Compiler::InProcess.compile_as(component, Codegen::Plain).unwrap()).unwrap();
    let loaded = LoadedComponent::load(&engine, file.path(), World::Resident).unwrap();
    loaded.wasm_guest([7; 32], GuestSettings::default())
}

fn image_of(memory: &mut dyn GuestMemory) -> Vec<ImagePart> {
    let mut parts = Vec::new();
    let mut add = |key: &[u8], part: &[u8]| {
        parts.push((key.to_vec(), Bytes::copy_from_slice(part)));
        Ok(())
    };
    memory.write_image(&mut add).unwrap();
    parts
}

/// Applies a call as the input `number`, whose lease and random bytes are its own.
fn apply(instance: &mut WasmInstance, number: u32, call: &[u8]) -> (String, u64) {
    let mut applied_state = AppliedState::default();
    applied_state.leases.last = number.into();
    let mut call_state = CallState::for_batch(empty_view(), &applied_state);
    call_state.set_recorded_keys(RecordedKeys { random: Some([number as u8; 32]), cursors: None });
    call_state.begin(context(number));
    let (_, ending) = instance.apply(call_state, context(number), &command(call));
    (format!("{ending:?}"), instance.fuel_used())
}

#[test]
fn undone_calls_and_images_leave_an_instance_equal_to_one_that_ran_only_the_accepted_inputs() {
    let component = component(ITEMS);
    let mut guests = [guest(&component), copying_guest(&component)];
    for seed in 0..8_usize {
        let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let [mut plain, mut undone] = [0, seed % 2].map(|kind| guests[kind].fresh().unwrap());
        for number in 0..200 {
            let mut bytes = [0; 4];
            random.fill(&mut bytes);
            let [choice, step, a, b] = bytes;
            match choice % 16 {
                ending @ (1 | 2) => {
                    undone.savepoint().unwrap();
                    assert!(!apply(&mut undone, number, &[ending, step % 20, a, b]).0.starts_with("Answer"));
                    undone.undo().unwrap();
                }
                3 => {
                    undone.checkpoint().unwrap();
                    undone.query(query_frame(), VIEW, &[a % 3, step % 20, a, b]);
                    undone.undo().unwrap();
                }
                4 => {
                    let image = image_of(&mut undone);
                    undone = guests[usize::from(a % 2)].fresh().unwrap();
                    undone.read_image(&mut image.into_iter()).unwrap();
                }
                _ => {
                    undone.savepoint().unwrap();
                    let call = [0, step % 20, a, b];
                    let expected = apply(&mut plain, number, &call);
                    assert!(expected.0.starts_with("Answer"), "{expected:?}");
                    assert_eq!(apply(&mut undone, number, &call), expected, "seed {seed}, call {number}");
                }
            }
        }
        assert!(image_of(&mut undone) == image_of(&mut plain), "seed {seed}");
    }
}

#[test]
fn an_image_keeps_its_bytes_in_every_release() {
    let mut instance = guest(&component(ITEMS)).fresh().unwrap();
    for (number, call) in
        (0..).zip([[0, 10, 0, 0], [0, 10, 1, 0], [0, 10, 2, 0], [0, 10, 0, 0], [0, 1, 9, 9]])
    {
        apply(&mut instance, number, &call);
    }

    let image = image_of(&mut instance);
    let pages = Vec::from_iter(image[1..].iter().map(|(key, _)| hex::encode(key)));
    // 81 pages; five globals; the handles 2 and 3, and the free number 1.
    let registers = [
        "0a0151",
        "120318c420",
        "12041001180a",
        "120c100218f1c1b5b8baa2e0b157",
        "12081003188080c08504",
        "120d10041880808080808080f8bf01",
        "1a080a03000301120101",
    ];
    assert_eq!(hex::encode(&image[0].1), registers.concat());
    assert_eq!(pages, ["010000000000", "010000000001", "010000000041"]);
}

#[test]
fn a_wrong_image_is_refused() {
    let mut guest = guest(&component(ITEMS));
    let whole = image_of(&mut guest.fresh().unwrap());
    let with_page = |key: &[u8], bytes| vec![whole[0].clone(), (key.to_vec(), vec![1; bytes].into())];
    let with_registers = |more: &[u8]| vec![(vec![0], [&whole[0].1[..], more].concat().into())];
    for (image, reason) in [
        (whole[1..].to_vec(), "lacks the first part"),
        (with_page(&[1, 0, 0, 0, 0, 80], 1 << 16), "outside the memory"),
        (with_page(&[1, 1, 0, 0, 0, 0], 1 << 16), "outside the memory"),
        (with_page(&[1, 0, 0, 0, 0, 0], 7), "a page of 7 bytes"),
        (with_page(&[2], 7), "an unknown part"),
        (vec![(vec![0], Bytes::from_static(&[8, 79]))], "cannot have 79 pages"),
        (vec![(vec![0], Bytes::from_static(&[8, 0x81, 0x80, 4]))], "cannot have 65537 pages"),
        (with_registers(&[8, 1]), "other memories"),
        (with_registers(&[0x12, 2, 8, 9]), "an unknown global"),
        (with_registers(&[0x1a, 2, 0x10, 1]), "invalid handles"),
    ] {
        let fault = guest.fresh().unwrap().read_image(&mut image.into_iter()).unwrap_err();
        assert!(fault.to_string().contains(reason), "{fault}");
    }
}

#[test]
fn only_a_resident_component_whose_whole_state_the_host_can_reach_has_images() {
    let has_images = |component: &[u8]| guest(component).fresh().unwrap().memory().is_some();
    assert!(has_images(COUNTER) && !has_images(KV));
    for more in [r#"(data $d "x") (func (data.drop $d))"#, "(global (mut v128) (v128.const i64x2 0 0))"] {
        assert!(!has_images(&component(&format!("{ITEMS} {more}"))), "{more}");
    }
}
