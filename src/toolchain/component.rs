//! Turns a core module into a component, like `wasm-tools component embed` and `new`.
//!
//! If the bindings of a language do not include the contract's metadata, it is added here, for the project's
//! world. An adapter (`preview1.wat`) provides the functions of WASI preview 1 that Go's runtime and C's
//! library import. Function names are kept for the stack traces of traps; debug information is removed.

use anyhow::{Context, anyhow, bail};
use wasmparser::{BinaryReaderError, Parser, Payload};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata, metadata};
use wit_parser::Resolve;

use super::origin::Import;
use crate::machine::guest::World;
use crate::project::{Language, Project};

/// The contract of this build.
const CONTRACT: &str = include_str!("embedded/machine.wit");

/// `preview1.wat`, assembled. A test compares them.
const PREVIEW1: &[u8] = include_bytes!("component/preview1.wasm");
/// The world of that adapter: its imports from the host.
const PREVIEW1_WORLD: &str = include_str!("component/preview1.wit");
/// The name under which core modules import WASI preview 1.
const PREVIEW1_NAME: &str = "wasi_snapshot_preview1";

/// Turns a core module into a component. `origin` describes where the project uses an import.
pub fn of(core: &[u8], project: &Project, origin: impl Fn(Import) -> String) -> anyhow::Result<Vec<u8>> {
    let mut core = without_debug_information(core)?;
    check_imports(&core, project, origin)?;
    if !has_metadata(&core)? {
        if project.language == Language::Rust {
            bail!(
                "the core module has no component metadata: the crate must use `statehouse-guest` and call \
                 `statehouse_guest::stored!(Machine);` or `resident!`, or call `wit_bindgen::generate!` and \
                 `export!`"
            );
        }
        // Imports that the module does not use are left out of the component.
        embed(&mut core, CONTRACT, World::from(project.world).extended_name())?;
    }
    let mut encoder = ComponentEncoder::default().validate(true).module(&core).map_err(unfit)?;
    if is_answered(project) {
        encoder = with_preview1(encoder)?;
    }
    encoder.encode().map_err(unfit)
}

/// Turns the core module of an engine into a component. `adapter` is a module that it imports, with its name.
pub fn of_engine(mut core: Vec<u8>, world: World, adapter: (&str, &[u8])) -> anyhow::Result<Vec<u8>> {
    embed(&mut core, CONTRACT, world.extended_name())?;
    let encoder = ComponentEncoder::default().module(&core).map_err(unfit)?;
    with_preview1(encoder.adapter(adapter.0, adapter.1).map_err(unfit)?)?.encode().map_err(unfit)
}

fn with_preview1(encoder: ComponentEncoder) -> anyhow::Result<ComponentEncoder> {
    let mut preview1 = PREVIEW1.to_vec();
    embed(&mut preview1, PREVIEW1_WORLD, "asked")?;
    encoder.adapter(PREVIEW1_NAME, &preview1).map_err(unfit)
}

/// Whether the adapter for WASI preview 1 is added. The tools of other languages do not need it, or include
/// their own.
fn is_answered(project: &Project) -> bool {
    matches!(project.language, Language::Go | Language::C | Language::Zig | Language::Other)
}

/// Checks that each import can become an import of the component. The error names the first that cannot.
fn check_imports(core: &[u8], project: &Project, origin: impl Fn(Import) -> String) -> anyhow::Result<()> {
    for payload in Parser::new(0).parse_all(core) {
        let Payload::ImportSection(section) = payload.map_err(unreadable)? else { continue };
        for import in section.into_imports() {
            let import = import.map_err(unreadable)?;
            let (module, function) = (import.module, import.name);
            if is_known(module) || (module == PREVIEW1_NAME && is_answered(project)) {
                continue;
            }
            bail!(
                "the core module imports `{function}` from `{module}`, which machines cannot use{}: do \
                 without it, or disable the feature that imports it",
                origin(Import { module, function })
            );
        }
    }
    Ok(())
}

/// Whether the encoder accepts imports from `module`: an interface, or a name that only bindings use.
fn is_known(module: &str) -> bool {
    ["statehouse:machine/", "wasi:", "[export]", "cm32p2"].iter().any(|start| module.starts_with(start))
        || module == "$root"
}

fn unreadable(error: BinaryReaderError) -> anyhow::Error {
    anyhow!("the core module cannot be read: {error:#}")
}

fn unfit(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("the core module does not fit the contract: {error:#}")
}

/// Whether the core module contains component metadata.
fn has_metadata(core: &[u8]) -> anyhow::Result<bool> {
    let (described, _) =
        metadata::decode(core).map_err(|e| anyhow!("the core module cannot be read: {e:#}"))?;
    Ok(described.is_some())
}

/// Adds the metadata of a world to a core module.
fn embed(core: &mut Vec<u8>, source: &str, world: &str) -> anyhow::Result<()> {
    let mut resolve = Resolve::default();
    let world = resolve
        .push_source("world.wit", source)
        .and_then(|package| resolve.select_world(&[package], Some(world)));
    let world = world.map_err(|e| anyhow!("{e:#}")).context("the contract of this build is invalid")?;
    embed_component_metadata(core, &resolve, world, StringEncoding::UTF8).map_err(unfit)
}

/// Removes the sections that only debuggers read. They can be larger than the code.
pub(crate) fn without_debug_information(core: &[u8]) -> anyhow::Result<Vec<u8>> {
    const PREAMBLE_BYTES: usize = 8;
    let mut kept = core.get(..PREAMBLE_BYTES).unwrap_or(core).to_vec();
    let mut begun = PREAMBLE_BYTES;
    for payload in Parser::new(0).parse_all(core) {
        let payload = payload.map_err(unreadable)?;
        let is_for_debuggers = matches!(&payload, Payload::CustomSection(section)
            if section.name().starts_with(".debug_") || section.name().starts_with("reloc..debug_"));
        // Sections follow each other without gaps, and each ends where its contents do.
        let Some((_, contents)) = payload.as_section() else { continue };
        if !is_for_debuggers {
            kept.extend_from_slice(&core[begun..contents.end]);
        }
        begun = contents.end;
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::ProjectWorld;

    fn of(core: &[u8], project: &Project) -> anyhow::Result<Vec<u8>> {
        super::of(core, project, |import| format!("; {} is asked for here", import.function))
    }

    fn project(language: Language) -> Project {
        Project::new("tally", language, ProjectWorld::Stored, false)
    }

    #[test]
    fn the_committed_module_matches_its_text() {
        let assembled = wat::parse_str(include_str!("component/preview1.wat")).unwrap();
        assert_eq!(assembled, PREVIEW1, "assemble preview1.wat and commit preview1.wasm");
    }

    #[test]
    fn debug_information_goes_and_names_stay() {
        let text = r#"(module
            (@custom ".debug_info" (before first) "large")
            (func $add (export "add") (result i32) (i32.const 7))
            (@custom ".debug_line" "lines") (@custom "other" "kept"))"#;
        let core = wat::parse_str(text).unwrap();
        let kept = without_debug_information(&core).unwrap();
        let has = |needle: &str| kept.windows(needle.len()).any(|at| at == needle.as_bytes());
        assert!(has("name") && has("add") && has("other") && !has(".debug") && !has("large"));
        wasmparser::validate(&kept).unwrap();
        let plain = wat::parse_str("(module (func $add))").unwrap();
        assert_eq!(without_debug_information(&plain).unwrap(), plain);
    }

    #[test]
    fn a_core_module_without_metadata_fails_the_build_with_a_remedy() {
        let core = wat::parse_str("(module)").unwrap();
        let message = of(&core, &project(Language::Rust)).unwrap_err().to_string();
        assert!(message.contains("metadata") && message.contains("statehouse_guest::stored!"), "{message}");
        let message = of(&core, &project(Language::C)).unwrap_err().to_string();
        assert!(message.contains("behavior"), "what is missing is named: {message}");
        let message = of(b"no module", &project(Language::C)).unwrap_err().to_string();
        assert!(message.contains("cannot be read"), "{message}");
    }

    #[test]
    fn an_unsupported_import_is_reported_with_its_origin() {
        let core = wat::parse_str(r#"(module (import "env" "dial" (func)))"#).unwrap();
        for language in [Language::Rust, Language::C] {
            let message = of(&core, &project(language)).unwrap_err().to_string();
            for part in ["`dial` from `env`", "; dial is asked for here", "do without it"] {
                assert!(message.contains(part), "{message}");
            }
        }
        let preview1 =
            r#"(module (import "wasi_snapshot_preview1" "fd_sync" (func (param i32) (result i32))))"#;
        let core = wat::parse_str(preview1).unwrap();
        let message = of(&core, &project(Language::Rust)).unwrap_err().to_string();
        assert!(message.contains("`fd_sync` from `wasi_snapshot_preview1`"), "{message}");
        let message = of(&core, &project(Language::Go)).unwrap_err().to_string();
        assert!(
            message.contains("behavior"),
            "the adapter provides it, and only the exports are missing: {message}"
        );
    }
}
