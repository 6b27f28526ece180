//! A guest with a cache, when the host undoes a command that the guest has accepted.

use bytes::Bytes;
use statehouse::machine::batch::Operation;
use statehouse::machine::outcome::{HostCode, Outcome};
use statehouse::machine::quota::Quota;
use statehouse::machine::settings::Settings;
use statehouse::machine::versions::VersionAct;
use statehouse::trial::{Host, Inspected, START_MS, engine};
use statehouse::wasm::{Codegen, Compiler};

use crate::text::{guest_text, stored};

/// Stores each command, and answers with the command before it, which it caches. A fresh instance has none.
fn caching() -> Vec<u8> {
    let items = r#"
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (global $at (mut i32) (i32.const 0))
        (global $length (mut i32) (i32.const 0))"#;
    let apply = "(call $answer (global.get $at) (global.get $length))
        (global.set $at (i32.wrap_i64 (local.get $a)))
        (global.set $length (local.get $b))
        (call $set (i32.const 0) (i32.const 1) (global.get $at) (global.get $length))";
    stored(&guest_text(items, apply, "(call $ok)"))
}

/// The machine in memory applies batches with the code of a node, and lets a test choose them.
#[test]
fn no_later_command_of_the_batch_sees_an_undone_one() {
    let inspected = Inspected::of(&caching(), &Compiler::InProcess).unwrap();
    let module = inspected.load(&engine(Codegen::Optimised).unwrap(), &Compiler::InProcess).unwrap();
    let mut host = Host::of_module(&module, inspected.digest, START_MS);
    let settings = Settings { state_bytes_max: Some(100), ..Settings::default() };
    host.submit(vec![Operation::create_settled(inspected.digest, Bytes::new(), Some(settings))]).unwrap();

    host.submit(vec![VersionAct::ShareInstances(true).into()]).unwrap();

    let command = |text: &str| Operation::command(text.to_owned().into());
    let quota = Some(Box::new(Quota { state_bytes_max: Some(10), ..Quota::default() }));
    let over_quota = Operation { user: "ann".into(), quota, ..command(&"x".repeat(50)) };
    let batch = vec![command(&"x".repeat(200)), command("a"), over_quota, command("b"), command("c")];
    let outcomes = Vec::from_iter(host.submit(batch).unwrap().outcomes.into_iter().map(|at| at.outcome));
    let cached = |text: &'static str| Outcome::Ok(text.into());
    let (full, user_full) = (Outcome::Host(HostCode::StateFull), Outcome::Host(HostCode::UserStateFull));
    assert_eq!(outcomes, [full, cached(""), user_full, cached(""), cached("b")]);
}
