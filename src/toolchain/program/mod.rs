//! Makes a typed machine of a WASI program, which reads its call from standard input and prints its answer.
//!
//! The tables are an ordinary machine in JavaScript, from a finished bundle. That bundle and the runner
//! become part of the component, so their protocol is no replicated rule. `guests/runner` has their sources.

mod declarations;

use anyhow::{anyhow, bail};
use wasmparser::{Parser, Payload};

use crate::component;
use crate::interface::Interface;
use crate::javascript::quickjs;
use crate::machine::guest::World;
use crate::project::{FILE, Project, ProjectWorld};
use crate::tables::Description;
use crate::wasm::prepare::program::{ProgramParts, WASI, join};

const BUNDLE: &str = include_str!("../embedded/runner-bundle.txt");
const RUNNER: &[u8] = include_bytes!("../embedded/runner.wasm");
const MEMORY: &[u8] = include_bytes!("../embedded/runner-memory.wasm");

/// Whether a core module is a program with `main`, and not a library that implements the contract.
pub(crate) fn is_program(core: &[u8]) -> bool {
    let exports = exports(core);
    exports.contains(&"_start") && !exports.iter().any(|name| name.contains("statehouse:machine/behavior"))
}

/// Returns the component of a program.
pub(crate) fn build(
    core: &[u8],
    project: &Project,
    interface: Option<&Interface>,
    description: &Description,
) -> anyhow::Result<Vec<u8>> {
    if project.world != ProjectWorld::Stored {
        bail!(
            "a program with `main` starts again for each call, so it keeps its state in tables: set `world = \
             \"stored\"` in {FILE}"
        );
    }
    let Some(interface) = interface else {
        bail!(
            "a program with `main` needs a file interface.wit that lists its commands and queries, and no \
             `typed = true` in {FILE}; `statehouse module new NAME --lang program` writes an example"
        );
    };
    check_linking(core)?;
    let declared = serde_json::to_string(&declarations::to_json(interface, description)?)?;
    // At a fixed time, so that equal sources give an equal digest: `deploy` compares that.
    let tables = quickjs::build(&format!("globalThis.program = {declared};\n{BUNDLE}"), World::Stored, 0)?;
    let program = component::without_debug_information(core)?;
    join(&tables, &ProgramParts { runner: RUNNER, program: &program, memory: MEMORY })
        .map_err(|error| anyhow!("cannot link the program: {error:#}"))
}

fn payloads(core: &[u8]) -> impl Iterator<Item = Payload<'_>> {
    // The check of the finished component reports an invalid module.
    Parser::new(0).parse_all(core).map_while(Result::ok)
}

fn exports(core: &[u8]) -> Vec<&str> {
    let sections =
        payloads(core).filter_map(|it| if let Payload::ExportSection(it) = it { Some(it) } else { None });
    sections.flatten().map_while(Result::ok).map(|export| export.name).collect()
}

fn wasi_functions() -> Vec<&'static str> {
    exports(RUNNER).into_iter().filter(|name| !["table", "apply", "query"].contains(name)).collect()
}

/// Checks that the runner has all that the program imports, and can reach its memory.
fn check_linking(core: &[u8]) -> anyhow::Result<()> {
    let provided = wasi_functions();
    for payload in payloads(core) {
        let Payload::ImportSection(section) = payload else { continue };
        let mut imports = section.into_imports().map_while(Result::ok);
        if let Some(import) = imports.find(|it| it.module != WASI || !provided.contains(&it.name)) {
            bail!(
                "the program imports `{}` from `{}`, but gets only the functions of WASI preview 1: compile \
                 it for the target wasm32-wasi (or wasip1), and link all of its libraries",
                import.name,
                import.module
            );
        }
    }
    if !exports(core).contains(&"memory") {
        bail!("the program does not export `memory`, as WASI demands: link it with --export-memory");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_modules_match_their_text() {
        for (name, committed) in [("runner", RUNNER), ("memory", MEMORY)] {
            let path = format!("{}/../../guests/runner/{name}", env!("CARGO_MANIFEST_DIR"));
            let assembled = wat::parse_file(format!("{path}.wat")).unwrap();
            if std::env::var_os("UPDATE").is_some() {
                std::fs::write(format!("{path}.wasm"), assembled).unwrap();
            } else {
                assert!(assembled == committed, "{name}.wasm is outdated: run `make generated`");
            }
        }
    }

    #[test]
    fn the_runner_has_every_function_of_wasi() {
        assert_eq!(wasi_functions().len(), 46);
    }

    #[test]
    fn a_module_that_cannot_be_a_program_is_refused_with_a_remedy() {
        let refusal = |items: &str| {
            let core = wat::parse_str(format!(r#"(module {items} (func (export "_start")))"#)).unwrap();
            assert!(is_program(&core));
            check_linking(&core).unwrap_err().to_string()
        };
        assert!(refusal(r#"(import "env" "abort" (func))"#).contains("`abort` from `env`"));
        assert!(refusal(r#"(import "wasi_snapshot_preview1" "sock_open" (func))"#).contains("`sock_open`"));
        assert!(refusal("(memory 1)").contains("--export-memory"));
    }
}
