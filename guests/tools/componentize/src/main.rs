//! `componentize CORE.wasm COMPONENT.wasm [INTERFACE.wit]`: does the work of `wasm-tools component new`, and
//! adds the interface of a typed machine.
//!
//! The host does the same at upload; this is for components that are committed or built in.

use std::error::Error;
use std::process::ExitCode;

/// The custom section that holds an interface, as WIT.
const SECTION: &str = "statehouse:interface";

fn main() -> ExitCode {
    let paths: Vec<String> = std::env::args().skip(1).collect();
    let ([core, component] | [core, component, _]) = paths.as_slice() else {
        eprintln!("usage: componentize CORE.wasm COMPONENT.wasm [INTERFACE.wit]");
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

fn convert(core: &str, component: &str, interface: Option<&String>) -> Result<(), Box<dyn Error>> {
    let module = std::fs::read(core)?;
    let mut bytes = wit_component::ComponentEncoder::default()
        .module(&module)
        .and_then(|encoder| encoder.validate(true).encode())
        .map_err(|error| format!("{error:#}"))?;
    if let Some(path) = interface {
        append_interface(&mut bytes, &std::fs::read_to_string(path)?);
    }
    std::fs::write(component, bytes)?;
    Ok(())
}

/// Appends a custom section: the id 0, its size in LEB128, the length of its name, the name and the content.
fn append_interface(component: &mut Vec<u8>, wit: &str) {
    component.push(0);
    let mut size = 1 + SECTION.len() + wit.len();
    while size >= 0x80 {
        component.push(size as u8 | 0x80);
        size >>= 7;
    }
    component.extend([size as u8, SECTION.len() as u8]);
    component.extend(SECTION.bytes().chain(wit.bytes()));
}
