//! The quick builds of `module dev` for Python: they give the answers and errors of a full build, without
//! running componentize-py again.

use std::path::{Path, PathBuf};

use statehouse::wasm::{Compiler, Limits, inspect};

use super::{in_project, new_project, path, tools, write_script};
use crate::harness::process::{Done, assert_has, directory, finish, program, run_with, write_file};

/// A resident machine that reads a file and prints at import, and imports a module at run time.
const MACHINE: &str = r#"
import os, pathlib, sys
from wit_world import exports
from wit_world.imports import snapshot_stream
from wit_world.imports.types import Input_Command

print("importing")
RATE = int(pathlib.Path("rate.txt").read_text())
AT_IMPORT = (sorted(os.environ), sys.argv[:], __file__)
os.environ["SET"] = "at import"
total = 100

class Behavior(exports.Behavior):
    def apply(self, context, input):
        global total
        if isinstance(input, Input_Command):
            print("adding", input.value)
            total += RATE * int(input.value)
        return str(total)

    def query(self, view, request):
        import fractions
        return repr((fractions.Fraction(total, 8), AT_IMPORT, dict(os.environ), sys.argv, os.getcwd()))

class Snapshot(exports.Snapshot):
    def save(self):
        snapshot_stream.write(b"%d" % total)

    def restore(self):
        global total
        total = int(snapshot_stream.read(100))
"#;

const SCRIPT: &[u8] = b"apply 2\nsnapshot\napply 5\nrestore\n! apply x\napply 0\nquery all\n";

/// A project whose componentize-py counts its builds.
struct Project(PathBuf);

impl Project {
    fn new(parent: &Path) -> Project {
        let project = Project(new_project(parent, "python", "resident"));
        project.write("machine.py", MACHINE);
        project.write("rate.txt", "3");
        let tool = tools().join("py/bin/componentize-py");
        let counting = "[ \"$1\" = --version ] || echo >>../builds";
        write_script(parent, "bin/componentize-py", &format!("{counting}\nexec {tool:?} \"$@\""));
        project
    }

    fn write(&self, name: &str, text: &str) {
        write_file(&self.0, name, text);
    }

    fn tool_runs(&self) -> usize {
        std::fs::read(self.0.join("../builds")).expect("a build").len()
    }

    /// Builds quickly, without a time limit.
    fn build(&self) -> Done {
        self.build_with(&["--quick"])
    }

    fn build_with(&self, options: &[&str]) -> Done {
        let mut path_with_tool = self.0.join("../bin:").into_os_string();
        path_with_tool.push(path());
        let mut command = program();
        command.args(["module", "build", "--out", "../quick.wasm"]).args(options).env_remove("VIRTUAL_ENV");
        finish(in_project(&mut command, &self.0, path_with_tool))
    }

    /// Whether the last build's component imports the interface `messages`.
    fn has_messages(&self) -> bool {
        let bytes = std::fs::read(self.0.join("../quick.wasm")).unwrap();
        inspect(&bytes, &Limits::default(), &Compiler::InProcess).unwrap().newest_import().is_some()
    }

    /// Returns the answers and the log of the last build's component.
    fn run(&self) -> String {
        let done = run_with(program().args(["module", "run", "../quick.wasm"]).current_dir(&self.0), SCRIPT);
        let log = done.stderr.lines().filter(|line| !line.contains("compiling"));
        log.chain([done.ok()]).collect::<Vec<_>>().join("\n")
    }
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn a_quick_build_of_python_behaves_like_a_full_build() {
    let directory = directory();
    let project = Project::new(directory.path());
    project.build().ok();
    let answers = project.run();
    assert_has(&answers, &["adding b'5'", "121", "Fraction(53, 4)"]);

    // A build for a cluster takes the same base, without the imports that would need a later cluster.
    project.build_with(&[]).ok();
    assert_eq!(project.run(), answers);
    assert!(!project.has_messages());

    // Each edit follows the last one at once, and keeps the size of the file.
    project.write("rate.txt", "4");
    project.write("machine.py", &MACHINE.replace("total = 100", "total = 200"));
    project.build().ok();
    assert!(project.run().contains("228"));
    for (line, part) in [
        ("def broken(:", "SyntaxError"),
        ("import absent", "`absent`"),
        ("import time; time.time()", "reads the clock at import"),
        ("import random; random.random()", "draws a random number at import"),
        ("raise ValueError('no rate')", "ValueError: no rate"),
    ] {
        project.write("machine.py", &format!("{line}\n{MACHINE}"));
        project.build().failed(1, &["machine.py", part]);
    }
    project.write("machine.py", &format!("from wit_world.imports import messages\n{MACHINE}"));
    project.build().ok();
    assert!(project.has_messages());
    assert_eq!(project.tool_runs(), 1, "only the base needs componentize-py");
    assert!(!project.0.join("tally.component.wasm").exists());

    // A package with settings for componentize-py needs the tool itself.
    project.write("rate.txt", "3");
    project.write("machine.py", MACHINE);
    project.write("bound/__init__.py", "");
    project.write("bound/componentize-py.toml", "");
    let built = project.build();
    assert!(built.code == 0 && built.stderr.contains("a full build is needed"), "{built:?}");
    assert_eq!(project.tool_runs(), 2);
    assert_eq!(project.run(), answers);
}
