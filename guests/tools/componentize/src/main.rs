//! `componentize CORE.wasm COMPONENT.wasm [FOLDER]`: does the work of `wasm-tools component new`, and
//! adds a typed machine's interface and tables, if the folder has their files.
//!
//! The host does the same at upload; this is for components that are committed or built in.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

/// The custom sections, with their files.
const SECTIONS: [(&str, &str); 2] =
    [("statehouse:interface", "interface.wit"), ("statehouse:tables", "tables.json")];

fn main() -> ExitCode {
    let paths: Vec<String> = std::env::args().skip(1).collect();
    let ([core, component] | [core, component, _]) = paths.as_slice() else {
        eprintln!("usage: componentize CORE.wasm COMPONENT.wasm [FOLDER]");
        return ExitCode::from(2);
    };
    match convert(core, component, paths.get(2)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("componentize {core}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn convert(core: &str, component: &str, folder: Option<&String>) -> Result<(), Box<dyn Error>> {
    let module = std::fs::read(core)?;
    let mut bytes = wit_component::ComponentEncoder::default()
        .module(&module)
        .and_then(|encoder| encoder.validate(true).encode())
        .map_err(|error| format!("{error:#}"))?;
    for (name, file) in SECTIONS {
        if let Some(path) = folder.map(|folder| Path::new(folder).join(file)).filter(|path| path.exists()) {
            append_section(&mut bytes, name, &std::fs::read_to_string(path)?);
        }
    }
    std::fs::write(component, bytes)?;
    Ok(())
}

/// Appends a custom section: the id 0, its size in LEB128, the length of its name, the name and the content.
fn append_section(component: &mut Vec<u8>, name: &str, text: &str) {
    component.push(0);
    let mut size = 1 + name.len() + text.len();
    while size >= 0x80 {
        component.push(size as u8 | 0x80);
        size >>= 7;
    }
    component.extend([size as u8, name.len() as u8]);
    component.extend(name.bytes().chain(text.bytes()));
}
