//! Starts Go's runtime and a typed machine's packages during the build, and saves the memory that results.
//!
//! Each call of a stored machine begins pristine, and starting the runtime costs as much as dozens of
//! commands. Promises: the initializers get the same time and random bytes as on a node, so results stay the
//! same.

use crate::compiler;
use crate::project::{Language, Project, ProjectWorld};
use crate::terminal::output;
use crate::terminal::progress::Progress;
use crate::wasm::Codegen;
use crate::wasm::prepare::preinit::{Initialization, START, preinitialize};

const PREPARE_QUERY: &[u8] = br#"{"$prepare":{}}"#;

/// The most bytes by which the saved memory may enlarge a component.
const ADDED_BYTES_MAX: usize = 16 << 20;

/// Whether the memory of a project's component can be saved.
pub fn is_possible(project: &Project) -> bool {
    project.language == Language::Go && project.typed && project.world == ProjectWorld::Stored
}

/// Returns the component with its memory, or with a warning the same component. It must have started within a
/// node's limits before, since there are none here.
pub fn run(base: Vec<u8>) -> anyhow::Result<Vec<u8>> {
    let compiler = compiler::cached()?.with_draft(true);
    let initialization =
        Initialization { request: PREPARE_QUERY, mounts: Vec::new(), time_ms: 0, resets: &[START] };
    let compile = |component: &[u8]| {
        let _progress = Progress::start("initializing the component");
        compiler.compile_quickly(component, Codegen::Optimised)
    };
    let reason = match preinitialize(&base, &initialization, compile) {
        Ok(component) if component.len() <= base.len() + ADDED_BYTES_MAX => return Ok(component),
        Ok(component) => format!(
            "they fill {} bytes of memory, and the limit is {ADDED_BYTES_MAX}",
            component.len() - base.len()
        ),
        Err(why) => why.to_string(),
    };
    output::notice(format_args!(
        "warning: each call will initialize the packages again, unless their initializers do less: {}",
        output::printable_lines(&reason)
    ));
    Ok(base)
}
