//! Finds the interface of a project: in a file of WIT, or by asking its component.

use std::path::Path;

use anyhow::{Context, anyhow, bail};

use crate::compiler;
use crate::interface::{DESCRIBE_QUERY, Interface};
use crate::machine::guest::{Ending, World};
use crate::project::{self, Project};
use crate::terminal::{Usage, output, text};
use crate::trial::{Host, Inspected, START_MS, engine};
use crate::wasm::Codegen;
use crate::wasm::compile::LocalCompiler;

/// The file with a project's interface, if that is written by hand.
const FILE: &str = "interface.wit";

/// Reads and checks a file of WIT.
pub fn read_interface(path: &Path) -> anyhow::Result<Interface> {
    let (name, wit) = (path.display().to_string(), text::file(path)?);
    text::check_line_ends(wit.as_bytes(), &name)?;
    Ok(Interface::parse(&wit).map_err(|why| Usage(format!("{name}: {why}")))?)
}

/// Reads the interface that a project supplies by hand, if it has one.
pub fn supplied(directory: &Path, project: &Project) -> anyhow::Result<Option<Interface>> {
    let path = directory.join(FILE);
    match (path.symlink_metadata().is_ok(), project.typed) {
        (false, _) => Ok(None),
        (true, false) => read_interface(&path).map(Some),
        (true, true) => bail!(
            "the project has two interfaces: remove {FILE} to take the types from the code, or `typed = \
             true` from {} to take them from that file",
            project::FILE
        ),
    }
}

/// Runs a component in memory so that it can be asked.
pub(crate) fn start(inspected: &Inspected, compiler: &LocalCompiler) -> anyhow::Result<Host> {
    // `module run` and `module dev` find this code in the cache.
    let code = compiler::compile_quickly(compiler, &inspected.component)?;
    let module = inspected.load_compiled(&engine(Codegen::Optimised)?, &code)?;
    let mut host = Host::of_module(&module, inspected.digest, START_MS);
    // A resident machine has no instance to ask before it is created.
    if inspected.world == World::Resident {
        output::answer(&host.create("".into())?.last().outcome).context("the machine was not created")?;
    }
    Ok(host)
}

/// Asks a component for its interface.
pub(crate) fn ask(host: &mut Host) -> anyhow::Result<Interface> {
    let (ending, log) = host.ask(host.head().index.0, DESCRIBE_QUERY)?;
    let wit = answer(ending, log.iter().map(|line| &*line.message)).map_err(|why| {
        anyhow!(
            "the component did not describe its interface; {why}\nIf it does not use a typed library, remove \
             `typed = true` from {}",
            project::FILE
        )
    })?;
    parse_answer(&wit)
}

/// Returns the text that a query has answered. If there is none, prints the guest's `log`.
pub(crate) fn answer<'a>(ending: Ending, log: impl Iterator<Item = &'a str>) -> anyhow::Result<String> {
    let failure = match ending {
        Ending::Answer(text) => return String::from_utf8(text.to_vec()).context("its answer is not UTF-8"),
        Ending::Refused(refusal) => format!("it refused with code {}: {}", refusal.code, refusal.message),
        Ending::Trapped(why) => format!("it trapped: {why}"),
        Ending::Exhausted(why) => format!("it used up its budget: {why}"),
        Ending::Fault(fault) => return Err(fault.into()),
    };
    for line in log {
        output::notice(output::printable_lines(line));
    }
    bail!("{}", output::printable_lines(&failure))
}

fn parse_answer(wit: &str) -> anyhow::Result<Interface> {
    Interface::parse(wit).map_err(|why| {
        // The user has no file in which to look up the line.
        let number = why.strip_prefix("line ").and_then(|rest| rest.split(':').next()?.parse::<usize>().ok());
        let line =
            number.and_then(|number| wit.lines().nth(number.checked_sub(1)?)).unwrap_or_default().trim();
        let line = output::printable(&line.as_bytes()[..line.floor_char_boundary(200)]);
        anyhow!("{}", format!("the component describes an invalid interface: {why}\n    {line}").trim_end())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::section;
    use crate::project::{Language, ProjectWorld};
    use crate::wasm::Compiler;

    fn ask(component: &[u8]) -> anyhow::Result<Interface> {
        let inspected = Inspected::of(component, &Compiler::InProcess)?;
        super::ask(&mut start(&inspected, &LocalCompiler::new(Compiler::InProcess, None))?)
    }

    #[test]
    fn a_project_supplies_its_interface_in_one_way() {
        let directory = tempfile::tempdir().unwrap();
        let supplied = |typed| {
            let project = Project::new("x", Language::C, ProjectWorld::Stored, typed);
            supplied(directory.path(), &project).map_err(|why| why.to_string())
        };
        assert_eq!((supplied(false), supplied(true)), (Ok(None), Ok(None)));
        std::fs::write(directory.path().join(FILE), "\u{feff}package a:b;\r\n").unwrap();
        assert_eq!(supplied(false).unwrap().unwrap().package, "a:b");
        assert!(supplied(true).unwrap_err().contains("two interfaces"));
    }

    #[test]
    fn a_typed_component_answers_with_the_interface_that_it_was_built_with() {
        let bank = include_bytes!("../../guests/bank/bank.component.wasm");
        assert_eq!(section::read(bank), Ok(Some(ask(bank).unwrap())));
    }

    #[test]
    fn a_component_without_a_typed_library_is_refused_with_its_answer() {
        let notes = include_bytes!("../../guests/notes/notes.component.wasm");
        let message = ask(notes).unwrap_err().to_string();
        assert!(message.contains("no such note") && message.contains("remove `typed = true`"), "{message}");
    }

    #[test]
    fn an_invalid_description_is_shown_with_its_line() {
        let wit = "package a:b;\ninterface commands {\n  f: func(x: option<option<u8>>);\n}";
        let message = parse_answer(wit).unwrap_err().to_string();
        assert!(message.ends_with("\n    f: func(x: option<option<u8>>);"), "{message}");
    }
}
