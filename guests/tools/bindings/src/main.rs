//! `bindings [--check]`: generates the C and Go bindings in `guests/templates` from `wit/machine.wit`.
//!
//! With `--check` it writes nothing, and fails if a committed file differs. It runs in the root of the
//! repository, with `gofmt` in `PATH`: use `make bindings`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use wit_bindgen_core::wit_parser::Resolve;
use wit_bindgen_core::{Files, WorldGenerator};

const TEMPLATES: &str = "guests/templates";

/// The generator's import paths, and those in a project. `gen/wit` replaces the generator's support module,
/// so that a project needs no download.
const GO_IMPORTS: [(&str, &str); 3] = [
    ("\"go.bytecodealliance.org/pkg/", "\"example.com/machine-name/gen/"),
    (
        "\"wit_component/export_statehouse_machine_behavior\"",
        "export_statehouse_machine_behavior \"example.com/machine-name/machine\"",
    ),
    (
        "\"wit_component/export_statehouse_machine_snapshot\"",
        "export_statehouse_machine_snapshot \"example.com/machine-name/machine\"",
    ),
];

/// The start of the C bindings' last part, which refers to the object file even if there is none.
const C_OBJECT_REFERENCE: &str = "\n// Ensure that the *_component_type.o object is linked in";

/// The texts of files, by their paths.
type Texts = BTreeMap<String, String>;

fn main() -> Result<()> {
    let is_check = match std::env::args().nth(1).as_deref() {
        None => false,
        Some("--check") => true,
        Some(_) => bail!("usage: bindings [--check]"),
    };
    for (name, text) in bindings()? {
        let path = Path::new(TEMPLATES).join(name);
        if std::fs::read_to_string(&path).is_ok_and(|committed| committed == text) {
            continue;
        }
        ensure!(!is_check, "{} is not current: run `make bindings`, and commit it", path.display());
        std::fs::create_dir_all(path.parent().unwrap_or(&path))?;
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        println!("wrote {}", path.display());
    }
    println!("the bindings are current");
    Ok(())
}

/// Generates all bindings, with their paths in [`TEMPLATES`].
fn bindings() -> Result<Texts> {
    let mut all = Texts::new();
    let (stored, resident) = (go("stored")?, go("resident")?);
    for (world, own, other) in [("stored", &stored, &resident), ("resident", &resident, &stored)] {
        for (name, text) in own {
            // The templates have one copy of the files that both worlds share.
            let folder = if other.get(name) == Some(text) { "go".into() } else { format!("go/{world}") };
            all.insert(format!("{folder}/{name}"), text.clone());
        }
        // `statehouse module build` adds the metadata that the object file would have.
        let options = wit_bindgen_c::Opts {
            no_object_file: true,
            rename_world: Some(world.into()),
            ..Default::default()
        };
        let files = generate(options.build(), world)?;
        for (name, mut text) in files {
            text.truncate(text.find(C_OBJECT_REFERENCE).unwrap_or(text.len()));
            all.insert(format!("c/{world}/gen/{name}"), text);
        }
    }
    Ok(all)
}

/// Generates the Go bindings of a world, with their paths in a project.
fn go(world: &str) -> Result<Texts> {
    let options =
        wit_bindgen_go::Opts { format: wit_bindgen_go::Format::False, quiet: true, ..Default::default() };
    let mut files = Texts::new();
    for (name, mut text) in generate(options.build(), world)? {
        if Path::new(&name).extension().is_some_and(|extension| extension == "go") {
            for (generated, ours) in GO_IMPORTS {
                text = text.replace(generated, ours);
            }
            text = gofmt(&text.replace("\"wit_component/", "\"example.com/machine-name/gen/"))?;
        }
        match name.as_str() {
            "go.mod" => None,
            // Aliases for the types of the exports, which nothing imports.
            _ if name.starts_with("statehouse_machine_behavior/") => None,
            "wit_exports.go" => files.insert(name, text),
            _ => files.insert(format!("gen/{name}"), text),
        };
    }
    Ok(files)
}

/// Runs a generator on a world with its optional imports.
fn generate(mut generator: Box<dyn WorldGenerator>, world: &str) -> Result<Texts> {
    let mut resolve = Resolve::default();
    let package = resolve.push_file("wit/machine.wit")?;
    let world = resolve.select_world(&[package], Some(&format!("{world}-extended")))?;
    let mut files = Files::default();
    generator.generate(&mut resolve, world, &mut files)?;
    files.iter().map(|(name, bytes)| Ok((name.to_owned(), String::from_utf8(bytes.to_vec())?))).collect()
}

fn gofmt(source: &str) -> Result<String> {
    let started = Command::new("gofmt").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut gofmt = started.context("cannot run gofmt")?;
    // It reads all of its input before it writes.
    gofmt.stdin.take().context("gofmt has no input")?.write_all(source.as_bytes())?;
    let output = gofmt.wait_with_output()?;
    ensure!(output.status.success(), "gofmt failed ({})", output.status);
    Ok(String::from_utf8(output.stdout)?)
}
