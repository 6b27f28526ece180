//! Which code a build of Python takes, with the real uv and pip. No component is built: a script in the place
//! of componentize-py imports the machine from the same folders, in this computer's Python.

use std::path::PathBuf;
use std::process::Command;

use super::{build_command, in_project, new_project, path, write_script};
use crate::harness::process::{assert_has, directory, finish, write_file};

const IMPORT: &str = r#"exec python3 -BIS -c '
import importlib, json, sys
sys.path += [folder for option, folder in zip(sys.argv, sys.argv[1:]) if option == "-p"]
machine = importlib.import_module(json.load(open("build/statehouse/settings.json"))["machine"])
sys.exit("the answer is " + machine.ANSWER)' "$@""#;
const RULES: &str = "[project]\nname = 'shoprules'\nversion = '1'\n\
    [build-system]\nrequires = ['setuptools']\nbuild-backend = 'setuptools.build_meta'\n";
const TALLY: &str = "[project]\nname = 'tally'\nversion = '1'\ndependencies = ['shoprules']\n";

/// The project `tally` beside the package `rules`, and an index with another package of that name.
struct Siblings {
    root: tempfile::TempDir,
    project: PathBuf,
}

impl Siblings {
    fn new() -> Siblings {
        let root = directory();
        let siblings = Siblings { project: new_project(root.path(), "python", "stored"), root };
        write_script(siblings.root.path(), "bin/componentize-py", IMPORT);
        siblings.write("tally/machine.py", "from shoprules import ANSWER");
        siblings.write("rules/pyproject.toml", RULES);
        siblings.set_answer("foreign");
        siblings.shell("uv build --out-dir ../index ../rules");
        siblings.shell("python3 -m pip download --disable-pip-version-check -d ../index setuptools==80.9.0");
        siblings.set_answer("sibling");
        siblings
    }

    fn write(&self, name: &str, text: &str) {
        write_file(self.root.path(), name, text);
    }

    fn set_answer(&self, answer: &str) {
        self.write("rules/shoprules/__init__.py", &format!("ANSWER = '{answer}'"));
    }

    fn shell(&self, line: &str) {
        finish(in_project(Command::new("sh").args(["-c", line]), &self.project, path())).ok();
    }

    /// Checks the messages of a build that has only the local index.
    fn prints(&self, part: &str) {
        let (root, mut command) = (self.root.path(), build_command(&self.project));
        let mut path_with_tool = root.join("bin:").into_os_string();
        path_with_tool.push(path());
        command.env("PATH", path_with_tool).env_remove("VIRTUAL_ENV").env("UV_CACHE_DIR", root.join("cache"));
        command.envs(["PIP_FIND_LINKS", "UV_FIND_LINKS"].map(|name| (name, root.join("index"))));
        command.envs([("PIP_NO_INDEX", "1"), ("UV_OFFLINE", "1")]);
        assert_has(&finish(&mut command).stderr, &[part]);
    }

    fn follows_an_edit(&self) {
        self.set_answer("sibling");
        self.prints("the answer is sibling");
        self.set_answer("edited");
        self.prints("the answer is edited");
    }
}

#[test]
#[ignore = "needs uv and PyPI: make test-guests"]
fn a_member_of_a_uv_workspace_gets_its_sibling_and_not_the_package_of_the_index() {
    let siblings = Siblings::new();
    let root = "[tool.uv]\nworkspace.members = ['tally', 'rules']\nsources.shoprules.workspace = true";
    siblings.write("pyproject.toml", root);
    siblings.write("tally/pyproject.toml", TALLY);
    // An earlier installation has left the index's package behind.
    siblings.write("tally/.venv/lib/python3.11/site-packages/shoprules.py", "ANSWER = 'foreign'");
    siblings.follows_an_edit();
}

#[test]
#[ignore = "needs uv and PyPI: make test-guests"]
fn uv_installs_an_edited_folder_again() {
    let siblings = Siblings::new();
    siblings.write("tally/pyproject.toml", &format!("{TALLY}[tool.uv.sources]\nshoprules.path = '../rules'"));
    siblings.follows_an_edit();
}

#[test]
#[ignore = "needs uv and PyPI: make test-guests"]
fn pip_installs_the_current_sibling_and_never_its_namesake_in_silence() {
    let siblings = Siblings::new();
    siblings.shell("uv venv ../.venv && uv pip install --python ../.venv -e ../rules");
    siblings.write("tally/pyproject.toml", TALLY);
    siblings.prints("error: the project's .venv has `shoprules` from a package index");
    for requirement in ["-e ../rules", "../rules"] {
        siblings.write("tally/requirements.txt", requirement);
        siblings.follows_an_edit();
    }
}

#[test]
#[ignore = "needs uv and PyPI: make test-guests"]
fn the_machine_is_found_in_src() {
    let siblings = Siblings::new();
    std::fs::remove_file(siblings.project.join("machine.py")).unwrap();
    siblings.write("tally/src/shop/machine.py", "from .prices import ANSWER");
    siblings.write("tally/src/shop/prices.py", "ANSWER = 'packaged'");
    siblings.prints("the answer is packaged");
    siblings.write("tally/src/other/machine.py", "");
    siblings.prints("the machine could be in");
    siblings.write("tally/src/machine.py", "ANSWER = 'plain'");
    siblings.prints("the answer is plain");
}
