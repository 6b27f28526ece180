//! Finds the tool that manages a Python project, and lets it install the project's packages.
//!
//! The tool runs in every build, because only it can tell whether the environment is current. Must never pass
//! the names of one tool's project to another tool, which would look for them in the wrong place.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

use super::environment::{LocalPackage, VENV, lines, local_packages, site_packages};
use super::write;
use crate::compiler;
use crate::project::FILE;
use crate::terminal::output;
use crate::terminal::text;
use crate::tools::{Tools, missing};

const REQUIREMENTS: &str = "requirements.txt";
const PYPROJECT: &str = "pyproject.toml";
/// The version of componentize-py that the build installs if it finds none.
const COMPONENTIZE_VERSION: &str = "0.25.1";
const PIP_QUIETLY: [&str; 2] = ["--quiet", "--disable-pip-version-check"];

/// A tool that keeps a project's environment in step with its lock file.
pub struct ProjectTool {
    pub program: &'static str,
    lock: &'static str,
    /// The keys of its table in pyproject.toml that say where packages come from.
    keys: &'static [&'static str],
    install: &'static [&'static str],
    run: &'static [&'static str],
    how_to_add: &'static str,
}

const UV: ProjectTool = ProjectTool {
    program: "uv",
    lock: "uv.lock",
    keys: &["sources", "workspace", "index", "index-url", "extra-index-url", "find-links"],
    // Without `--inexact`, it would remove the packages of the workspace's other members.
    install: &["sync", "--inexact", "--quiet"],
    run: &["run", "--no-sync"],
    how_to_add: "run `uv add NAME`",
};

const PROJECT_TOOLS: &[ProjectTool] = &[
    UV,
    ProjectTool {
        program: "poetry",
        lock: "poetry.lock",
        keys: &["dependencies", "source"],
        install: &["install", "--no-root"],
        run: &["run"],
        how_to_add: "run `poetry add NAME`",
    },
    ProjectTool {
        program: "pdm",
        lock: "pdm.lock",
        keys: &["source"],
        install: &["install", "--no-self"],
        run: &["run"],
        how_to_add: "run `pdm add NAME`",
    },
    ProjectTool {
        program: "pipenv",
        lock: "Pipfile.lock",
        keys: &[],
        install: &["install"],
        run: &["run"],
        how_to_add: "run `pipenv install NAME`",
    },
];

/// The way in which a project declares its packages.
pub struct Declared {
    /// `None` for pip.
    pub tool: Option<&'static ProjectTool>,
    has_requirements: bool,
    /// Those of `[project]` in `pyproject.toml`, if it has that table.
    dependencies: Option<Vec<String>>,
}

impl Declared {
    pub fn read(project: &Path) -> anyhow::Result<Declared> {
        let own = pyproject(project)?;
        let mut dependencies: Option<Vec<String>> = None;
        if let Some(table) = own.get("project") {
            let listed = table.get("dependencies").cloned().map(toml::Value::try_into).transpose();
            let listed = listed.context("`dependencies` in pyproject.toml must be a list of strings")?;
            dependencies = Some(listed.unwrap_or_default());
        }
        let has_requirements = !lines(&project.join(REQUIREMENTS)).is_empty();
        let has_only_requirements = has_requirements && dependencies.as_ref().is_none_or(Vec::is_empty);
        let mut tool = PROJECT_TOOLS.iter().find(|tool| project.join(tool.lock).is_file());
        if tool.is_none() && !has_only_requirements {
            tool = PROJECT_TOOLS.iter().find(|tool| tool.keys.iter().any(|key| tool.has_key(&own, key)));
            if tool.is_none() && dependencies.is_some() && is_under_uv(project)? {
                tool = Some(&UV);
            }
        }
        Ok(Declared { tool, has_requirements, dependencies })
    }

    /// Advice for a missing package. `NAME` stands for the package.
    pub fn advice(&self) -> &'static str {
        match self {
            Declared { tool: Some(tool), .. } => tool.how_to_add,
            Declared { has_requirements: false, dependencies: Some(_), .. } => {
                "add the package to `dependencies` in pyproject.toml"
            }
            _ => "add the package to requirements.txt",
        }
    }

    /// Installs the packages. Returns the folder of their environment, or `None` if no tool has run.
    pub fn install(&self, tools: &Tools) -> anyhow::Result<Option<PathBuf>> {
        if let Some(tool) = self.tool {
            return tool.install(tools);
        }
        let file = ["-r", REQUIREMENTS].into_iter().filter(|_| self.has_requirements);
        let arguments = Vec::from_iter(file.chain(self.dependencies.iter().flatten().map(String::as_str)));
        if arguments.is_empty() {
            return Ok(None);
        }
        output::notice(format_args!("installing the project's packages into {VENV}"));
        let root = tools.directory.join(VENV);
        create(tools, &root)?;
        let before = copies(&root)?;
        run(tools, pip(tools, &root)?.args(arguments))?;
        // pip builds a folder again each time, but skips an archive of the same version. uv skips both.
        let mut skipped = copies(&root)?;
        if has_pip(&root)? {
            skipped.retain(|copy| before.contains(copy));
        }
        reinstall(tools, &root, &skipped)?;
        Ok(Some(root))
    }
}

impl ProjectTool {
    fn has_key(&self, pyproject: &toml::Table, key: &str) -> bool {
        pyproject.get("tool").and_then(|tools| tools.get(self.program)?.get(key)).is_some()
    }

    fn install(&self, tools: &Tools) -> anyhow::Result<Option<PathBuf>> {
        let (name, is_uv) = (self.program, self.program == UV.program);
        let Some(program) = tools.find(name) else {
            anyhow::bail!(
                "{name} manages the project's packages, but is not in PATH, so they may not be the declared \
                 ones: run `pipx install {name}`, or set `install = false` in {FILE}"
            );
        };
        output::notice(format_args!("installing the project's packages with {name}"));
        let tool = |arguments: &[&str]| {
            let mut command = isolated(&program, arguments);
            if is_uv || tools.directory.join(VENV).exists() {
                command.env_remove("VIRTUAL_ENV");
            }
            command.env("PDM_CHECK_UPDATE", "false");
            command
        };
        run(tools, &mut tool(self.install))?;
        let printed =
            ask(tools, tool(self.run).args(["python", "-I", "-c", "import sys; print(sys.prefix)"]))?;
        let root = PathBuf::from(printed.lines().last().unwrap_or_default());
        // These tools do not notice an edit in the sources of a package that they have copied.
        let copies = copies(&root)?;
        if is_uv && !copies.is_empty() {
            let names = copies.iter().map(|copy| format!("--reinstall-package={}", copy.name));
            run(tools, tool(self.install).args(names))?;
        } else {
            reinstall(tools, &root, &copies)?;
        }
        Ok(Some(root))
    }
}

/// Reads the pyproject.toml of a folder. A missing one is empty.
fn pyproject(folder: &Path) -> anyhow::Result<toml::Table> {
    let file = folder.join(PYPROJECT);
    if !file.is_file() {
        return Ok(toml::Table::new());
    }
    text::file(&file)?.parse().with_context(|| format!("{} is not valid", file.display()))
}

/// Whether the project or a folder above it has a workspace or settings of uv, which finds the root itself.
fn is_under_uv(project: &Path) -> anyhow::Result<bool> {
    for folder in project.ancestors() {
        if folder.join("uv.toml").is_file() || UV.has_key(&pyproject(folder)?, "workspace") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists the packages of an environment that are copies of a folder or an archive on this computer.
fn copies(root: &Path) -> anyhow::Result<Vec<LocalPackage>> {
    let mut packages = local_packages(&site_packages(root)?);
    packages.retain(|package| !package.is_editable && package.source.exists());
    Ok(packages)
}

fn reinstall(tools: &Tools, root: &Path, copies: &[LocalPackage]) -> anyhow::Result<()> {
    if copies.is_empty() {
        return Ok(());
    }
    let sources = copies.iter().map(|copy| &copy.source);
    run(tools, pip(tools, root)?.args(["--force-reinstall", "--no-deps"]).args(sources))
}

/// Returns componentize-py from the user's cache, where the first call installs it.
pub fn cached_componentize(tools: &Tools) -> anyhow::Result<PathBuf> {
    let cache = compiler::cache_directory().unwrap_or_else(|| tools.directory.join(".statehouse"));
    let folder = std::path::absolute(cache)?.join(format!("componentize-py-{COMPONENTIZE_VERSION}"));
    let lock = std::fs::create_dir_all(&folder).and_then(|()| std::fs::File::open(&folder));
    let lock = lock.with_context(|| format!("cannot create {}", folder.display()))?;
    // Waits for the builds of other projects, except on a file system without locks.
    let _ = lock.lock();
    let root = folder.join("environment");
    let program = root.join("bin/componentize-py");
    // This fails after an interrupted installation, and after an upgrade of the system's Python.
    if Command::new(&program).arg("--version").output().is_ok_and(|done| done.status.success()) {
        return Ok(program);
    }
    let package = format!("componentize-py=={COMPONENTIZE_VERSION}");
    output::notice(format_args!("installing {package} in {}", folder.display()));
    if root.exists() {
        std::fs::remove_dir_all(&root).with_context(|| format!("cannot remove {}", root.display()))?;
    }
    create(tools, &root)
        .and_then(|()| tools.finish(pip(tools, &root)?.args(["--only-binary=:all:", package.as_str()])))
        .with_context(|| format!("{package} is not in PATH, and cannot be installed"))?;
    Ok(program)
}

/// Creates a virtual environment, unless it exists.
fn create(tools: &Tools, root: &Path) -> anyhow::Result<()> {
    // The marker lets the next build continue after a failure or an interruption.
    let unfinished = root.join(".unfinished");
    if root.exists() && !unfinished.exists() {
        return Ok(());
    }
    // Debian's Python lacks this module without the package python3-venv.
    let is_complete = |python: &PathBuf| {
        isolated(python, &["-I", "-c", "import ensurepip"]).output().is_ok_and(|done| done.status.success())
    };
    let mut command = match tools.find("python3").filter(is_complete) {
        Some(python) => isolated(&python, &["-I", "-m", "venv"]),
        None => isolated(&tools.find("uv").ok_or_else(no_python)?, &["venv", "--allow-existing"]),
    };
    write(&unfinished, "")?;
    tools.finish(command.arg(root))?;
    std::fs::remove_file(&unfinished).with_context(|| format!("cannot change {}", root.display()))
}

fn no_python() -> anyhow::Error {
    missing("Python with its module venv", &["apt-get install python3-venv", "https://www.python.org"])
}

fn has_pip(root: &Path) -> anyhow::Result<bool> {
    Ok(site_packages(root)?.join("pip").is_dir())
}

/// Returns the command that installs packages into an environment, without the packages.
fn pip(tools: &Tools, root: &Path) -> anyhow::Result<Command> {
    let python = root.join("bin/python");
    let mut command;
    if has_pip(root)? {
        command = isolated(&python, &["-I", "-m", "pip", "install"]);
        command.args(PIP_QUIETLY);
    } else if let Some(uv) = tools.find("uv") {
        command = isolated(&uv, &["pip", "install", "--quiet", "--python"]);
        command.arg(python);
    } else {
        command = isolated(&tools.find("python3").ok_or_else(no_python)?, &["-m", "pip", "--python"]);
        command.arg(python).arg("install").args(PIP_QUIETLY);
    }
    Ok(command)
}

/// Creates a command without the variables that would show it other packages than those of its environment.
fn isolated(program: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).env_remove("PYTHONPATH").env_remove("PYTHONHOME");
    command
}

fn run(tools: &Tools, command: &mut Command) -> anyhow::Result<()> {
    tools.finish(command).with_context(|| {
        format!(
            "cannot install the project's packages with `{}`; correct the cause, or install them yourself \
             and set `install = false` in {FILE}",
            shown(command, tools)
        )
    })
}

/// Runs a command in the project's folder, and returns its standard output.
pub fn ask(tools: &Tools, command: &mut Command) -> anyhow::Result<String> {
    let program = PathBuf::from(command.get_program());
    let done = command.current_dir(tools.directory).stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("cannot run {}", program.display()))?;
    if !done.status.success() {
        bail!("{} failed ({}); its output is above", program.display(), done.status);
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// A command as a user would type it in the project's folder.
fn shown(command: &Command, tools: &Tools) -> String {
    let program = Path::new(command.get_program());
    let program = program.strip_prefix(tools.directory).unwrap_or(program).as_os_str();
    let quoted = std::iter::once(program).chain(command.get_args()).map(|word| {
        let word = word.to_string_lossy();
        match word.chars().all(|c| c.is_alphanumeric() || "-_./=".contains(c)) {
            true => word.into_owned(),
            false => format!("'{}'", word.replace('\'', r"'\''")),
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}
