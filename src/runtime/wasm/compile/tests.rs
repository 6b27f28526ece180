//! The compile process is this test binary, called through a script: see [`child_entry`].

use std::fs;
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;
use crate::machine::guest::World;
use crate::wasm::testing::*;
use crate::wasm::validate;

/// The entry point of the compiler process. Does nothing unless the script started it.
#[test]
#[ignore = "the other tests start it as the compiler process"]
fn child_entry() {
    let Ok(arguments) = std::env::var("STATEHOUSE_TEST_COMPILE") else { return };
    // SAFETY: the script opened 3 as a copy of its own output, and 1 is open in any process that cargo
    // starts; nothing else in this process owns either.
    let (pipe, mut stdout) = unsafe { (OwnedFd::from_raw_fd(3), OwnedFd::from_raw_fd(1)) };
    rustix::io::dup2(&pipe, &mut stdout).unwrap();
    let arguments: Vec<String> = arguments.split(' ').skip(1).map(str::to_owned).collect();
    std::process::exit(child(&arguments).into());
}

/// Creates a script that compiles as `statehouse` does, after it has run `first`. It keeps the test harness's
/// own output out of the pipe.
fn program(directory: &Path, first: &str) -> PathBuf {
    let path = directory.join("statehouse");
    let binary = std::env::current_exe().unwrap();
    let script = format!(
        "#!/bin/sh\n{first}\nexport STATEHOUSE_TEST_COMPILE=\"$*\"\nexec '{}' --exact \
         wasm::compile::tests::child_entry --ignored --nocapture --test-threads 1 3>&1 1>/dev/null\n",
        binary.display()
    );
    fs::write(&path, script).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

/// Calls `work` with a compiler whose process runs `first`, and then its task.
fn with_compiler<T>(first: &str, limits: CompileLimits, work: impl FnOnce(&Compiler) -> T) -> T {
    let directory = tempfile::tempdir().unwrap();
    work(&Compiler::Process { program: program(directory.path(), first), limits })
}

fn compile(component: &[u8], limits: CompileLimits) -> Result<Vec<u8>, CompileError> {
    with_compiler("", limits, |compiler| compiler.compile(component))
}

fn world_of(module: &[u8]) -> Result<World, validate::Rejected> {
    with_compiler("", CompileLimits::default(), |compiler| {
        validate::inspect(module, &validate::Limits::default(), compiler).map(|inspected| inspected.world)
    })
}

#[test]
fn code_from_the_compiler_process_can_be_loaded() {
    let compiled = compile(NOTES, CompileLimits::default()).unwrap();
    load_compiled(&compiled, World::Stored).unwrap().try_instance().unwrap();
    assert!(compiled == Compiler::InProcess.compile(NOTES).unwrap(), "the code depends on the process");
}

#[test]
fn a_module_that_takes_too_much_memory_is_refused_with_the_limit() {
    let limits = CompileLimits { memory_bytes_max: 64 << 20, ..Default::default() };
    let error = compile(&slow_component(1, 120_000), limits).err().unwrap();
    assert!(
        matches!(error, CompileError::TooMuchMemory { memory_bytes_max } if memory_bytes_max == 64 << 20),
        "{error}"
    );
}

#[test]
fn a_module_that_takes_too_long_is_refused_with_the_limit() {
    let limits = CompileLimits { seconds_max: 1, ..Default::default() };
    let error = compile(&slow_component(1, 120_000), limits).err().unwrap();
    assert!(matches!(error, CompileError::TooLong { seconds_max: 1 }), "{error}");
}

#[test]
fn a_process_that_gives_way_and_starves_starts_again_at_normal_priority() {
    // Field 41 is the scheduling policy, and 5 is `SCHED_IDLE`. The input comes after the policy is set.
    let script = r#"cat >/dev/null; policy=$(cut -d ' ' -f 41 /proc/$$/stat); echo $policy >>"$0.policies"
        [ $policy = 5 ] && exec sleep 1000; printf code; exit"#;
    let directory = tempfile::tempdir().unwrap();
    let program = program(directory.path(), script);
    let policies = program.with_extension("policies");
    let compiler = Compiler::Process { program, limits: CompileLimits::default() };
    assert_eq!(compiler.compile_with(NOTES, Urgency::GiveWay).unwrap(), b"code");
    // On a saturated computer, the first process may starve before it has written its line.
    let policies = fs::read_to_string(policies).unwrap();
    assert!(["5\n0\n", "0\n"].contains(&&*policies), "{policies:?}");
}

#[test]
fn a_process_that_hangs_is_killed() {
    let limits = CompileLimits { seconds_max: 1, ..Default::default() };
    let error = with_compiler("exec sleep 1000", limits, |compiler| compiler.compile(NOTES)).err().unwrap();
    assert!(matches!(error, CompileError::TooLong { .. }), "{error}");
}

#[test]
fn a_process_that_says_nothing_or_crashes_is_reported() {
    let error = |first| with_compiler(first, CompileLimits::default(), |it| it.compile(NOTES)).err().unwrap();
    assert!(matches!(error("exit 7"), CompileError::Process { .. }));
    let crashed = error("kill -SEGV $$");
    assert!(matches!(&crashed, CompileError::Refused(why) if why.contains("signal")), "{crashed}");
}

#[test]
fn a_program_that_is_not_there_is_named() {
    let program = PathBuf::from("/nowhere/statehouse");
    let error = Compiler::Process { program, limits: CompileLimits::default() }.compile(NOTES).err().unwrap();
    assert!(error.to_string().contains("/nowhere/statehouse"), "{error}");
}

#[test]
fn a_module_that_does_not_compile_is_refused_with_a_reason() {
    let error = compile(b"no component", CompileLimits::default()).err().unwrap();
    assert!(matches!(&error, CompileError::Refused(why) if !why.is_empty()), "{error}");
}

#[test]
fn a_damaged_artefact_is_stale_and_not_loaded() {
    let compiled = Compiler::InProcess.compile(NOTES).unwrap();
    let error = load_compiled(&compiled[..compiled.len() / 2], World::Stored).err().unwrap();
    assert!(matches!(error, crate::wasm::LoadError::Stale(_)), "{error}");
}

#[test]
fn a_core_module_becomes_a_component_in_the_process() {
    let module = core_module(&guest_text("", "(call $ok)", "(call $ok)"), "stored");
    assert_eq!(world_of(&module).unwrap(), World::Stored);
}

/// Metadata whose packages depend on each other makes the converter recurse until its stack overflows.
/// Changing one byte of a name is enough: the world then exports an interface of another package that uses
/// types of the world's.
#[test]
fn a_core_module_that_crashes_the_converter_is_refused() {
    let mut module = core_module(&guest_text("", "(call $ok)", "(call $ok)"), "stored");
    let name = b"statehouse:machine/behavior@";
    for at in 0..module.len() - name.len() {
        if module[at..].starts_with(name) {
            module[at] = b'z';
        }
    }
    let rejected = world_of(&module).unwrap_err();
    assert!(rejected.to_string().contains("overflowed its stack"), "{rejected}");
}
