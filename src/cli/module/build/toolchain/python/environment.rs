//! Finds the packages of a Python project, and installs those that it declares into its `.venv`.
//!
//! Must never use the system's packages, nor those of another environment without saying so.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use super::super::{Tools, missing};
use super::{list, write};
use crate::cli::input::text;
use crate::cli::output;
use crate::id::Digest;

const VENV: &str = ".venv";
const REQUIREMENTS: &str = "requirements.txt";
const PYPROJECT: &str = "pyproject.toml";
const UV_LOCK: &str = "uv.lock";

/// Lock files that only their own tool can install, each with the command that installs it into `.venv`.
const OTHER_LOCKS: [(&str, &str); 3] = [
    ("poetry.lock", "POETRY_VIRTUALENVS_IN_PROJECT=true poetry install"),
    ("Pipfile.lock", "PIPENV_VENV_IN_PROJECT=1 pipenv sync"),
    ("pdm.lock", "pdm sync"),
];

/// The packages that a machine may import.
pub struct Environment {
    pub site_packages: Option<PathBuf>,
    /// The folders of editable packages, other than the project's own folder.
    pub editable: Vec<PathBuf>,
    /// Advice for a missing package. `NAME` stands for the package.
    pub how_to_add: &'static str,
}

impl Environment {
    /// Finds the project's environment, after installing the declared packages if necessary. `scratch` keeps
    /// the record of the last installation.
    pub fn prepare(tools: &Tools, scratch: &Path) -> anyhow::Result<Environment> {
        let declared = Declared::read(tools.directory)?;
        let Some(root) = select(tools, &declared)? else {
            return Ok(Environment {
                site_packages: None,
                editable: Vec::new(),
                how_to_add: declared.advice(),
            });
        };
        if root == tools.directory.join(VENV) && !declared.is_empty() {
            declared.install_if_changed(tools, &scratch.join("installed"))?;
        }
        let site_packages = site_packages(&root)?;
        let how_to_add = match setting(&root, "include-system-site-packages").as_deref() {
            // An installer takes a package of the system as installed.
            Some("true") => "the system's packages are not used, so run `.venv/bin/pip install -I NAME`",
            _ => declared.advice(),
        };
        let mut editable = editable(&site_packages);
        editable.retain(|folder| folder != tools.directory);
        Ok(Environment { site_packages: Some(site_packages), editable, how_to_add })
    }
}

/// Selects the folder of the environment. The project's own may not exist yet.
fn select(tools: &Tools, declared: &Declared) -> anyhow::Result<Option<PathBuf>> {
    let own = tools.directory.join(VENV);
    let other_lock = OTHER_LOCKS.iter().find(|(file, _)| tools.directory.join(file).is_file());
    if own.exists() || (other_lock.is_none() && !declared.is_empty()) {
        return Ok(Some(own));
    }
    let active = std::env::var_os("VIRTUAL_ENV").and_then(|root| Path::new(&root).canonicalize().ok());
    match (&active, other_lock) {
        (Some(root), _) => output::notice(format_args!(
            "warning: the project has no {VENV}, so its packages are those of the active environment, {}",
            root.display()
        )),
        (None, Some((file, command))) => bail!("the project has {file}, but no {VENV}: run `{command}`"),
        (None, None) => {}
    }
    Ok(active)
}

/// The packages that a project declares.
struct Declared {
    uses_uv: bool,
    has_requirements: bool,
    /// Those of `[project]` in `pyproject.toml`, if it has that table.
    dependencies: Option<Vec<String>>,
}

impl Declared {
    fn read(project: &Path) -> anyhow::Result<Declared> {
        let pyproject = project.join(PYPROJECT);
        let mut dependencies = None;
        if pyproject.is_file() {
            let file: toml::Table = text::file(&pyproject)?.parse().context("pyproject.toml is not valid")?;
            if let Some(table) = file.get("project") {
                let listed = table.get("dependencies").cloned().map(toml::Value::try_into).transpose();
                let listed = listed.context("`dependencies` in pyproject.toml must be a list of strings")?;
                dependencies = Some(listed.unwrap_or_default());
            }
        }
        Ok(Declared {
            uses_uv: pyproject.is_file() && project.join(UV_LOCK).is_file(),
            has_requirements: !lines(&project.join(REQUIREMENTS)).is_empty(),
            dependencies,
        })
    }

    fn is_empty(&self) -> bool {
        !self.uses_uv && self.arguments().is_empty()
    }

    fn advice(&self) -> &'static str {
        match self {
            Declared { uses_uv: true, .. } => "run `uv add NAME`",
            Declared { has_requirements: false, dependencies: Some(_), .. } => {
                "add the package to `dependencies` in pyproject.toml"
            }
            _ => "add the package to requirements.txt",
        }
    }

    /// The arguments of `pip install`.
    fn arguments(&self) -> Vec<&str> {
        let file = ["-r", REQUIREMENTS].into_iter().filter(|_| self.has_requirements);
        file.chain(self.dependencies.iter().flatten().map(String::as_str)).collect()
    }

    /// Runs the installer, unless neither the declarations nor the environment changed since its last run.
    fn install_if_changed(&self, tools: &Tools, record: &Path) -> anyhow::Result<()> {
        if std::fs::read_to_string(record).is_ok_and(|last| last == fingerprint(tools.directory)) {
            return Ok(());
        }
        output::notice(format_args!("installing the project's packages into {VENV}"));
        let mut command = self.installer(tools)?;
        // These would make the installer look at other packages than those of `.venv`.
        for name in ["PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV", "UV_PROJECT_ENVIRONMENT"] {
            command.env_remove(name);
        }
        tools.finish(&mut command).with_context(|| {
            format!(
                "cannot install the project's packages; correct them, and try `{}`",
                shown(&command, tools)
            )
        })?;
        write(record, fingerprint(tools.directory))
    }

    /// Returns the command that installs the packages. Creates `.venv` if that command needs it.
    fn installer(&self, tools: &Tools) -> anyhow::Result<Command> {
        let (root, uv, system) = (tools.directory.join(VENV), tools.find("uv"), tools.find("python3"));
        let command = |program: &Path, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments);
            command
        };
        if self.uses_uv {
            let uv = uv.ok_or_else(|| missing("uv, which installs uv.lock,", &["pip install uv"]))?;
            // Without `--inexact`, it would remove a componentize-py that was installed by hand.
            return Ok(command(&uv, &["sync", "--inexact"]));
        }
        let no_python = || missing("Python", &["https://www.python.org", "apt-get install python3-venv"]);
        // The marker lets the next build continue after a failure or an interruption.
        let unfinished = root.join(".unfinished");
        if !root.exists() || unfinished.exists() {
            let mut create = match &system {
                Some(python) => command(python, &["-m", "venv", VENV]),
                None => command(uv.as_deref().ok_or_else(no_python)?, &["venv", "--allow-existing", VENV]),
            };
            write(&unfinished, "")?;
            tools.finish(&mut create)?;
            std::fs::remove_file(&unfinished).with_context(|| format!("cannot change {VENV}"))?;
        }
        let python = ".venv/bin/python";
        let quiet = "--disable-pip-version-check";
        let mut install = match uv {
            _ if site_packages(&root)?.join("pip").is_dir() => {
                command(&tools.directory.join(python), &["-m", "pip", "install", quiet])
            }
            Some(uv) => command(&uv, &["pip", "install", "--python", python]),
            None => {
                command(&system.ok_or_else(no_python)?, &["-m", "pip", "--python", python, "install", quiet])
            }
        };
        install.args(self.arguments());
        Ok(install)
    }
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

/// A digest of the project's declarations and of the names and versions of its installed packages.
fn fingerprint(project: &Path) -> String {
    let mut files = [PYPROJECT, UV_LOCK, REQUIREMENTS].map(|name| project.join(name)).to_vec();
    let mut state = Vec::new();
    let mut next = 0;
    while let Some(file) = files.get(next).cloned() {
        next += 1;
        state.extend(std::fs::read(&file).unwrap_or_default());
        for line in lines(&file) {
            let options = ["--requirement", "--constraint", "-r", "-c"];
            let name = options.iter().find_map(|option| line.strip_prefix(option));
            let included = name.map(|name| file.with_file_name(name.trim_start_matches([' ', '\t', '='])));
            files.extend(
                included.and_then(|path| path.canonicalize().ok()).filter(|path| !files.contains(path)),
            );
        }
    }
    let installed = site_packages(&project.join(VENV)).map(|folder| list(&folder)).unwrap_or_default();
    for path in installed.iter().filter(|path| path.extension().is_some_and(|end| end == "dist-info")) {
        state.extend(path.as_os_str().as_encoded_bytes());
    }
    Digest::of(&state).to_string()
}

/// The lines of a file, without comments and empty lines. A file that cannot be read has none.
fn lines(file: &Path) -> Vec<String> {
    let bytes = std::fs::read(file).unwrap_or_default();
    // Installers accept UTF-16, which PowerShell writes. Its ASCII remains when the other bytes are removed.
    let text = String::from_utf8_lossy(&bytes).replace(['\0', '\u{feff}', char::REPLACEMENT_CHARACTER], "");
    let lines = text.lines().map(|line| line.split(" #").next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Reads a value of an environment's `pyvenv.cfg`.
fn setting(root: &Path, name: &str) -> Option<String> {
    lines(&root.join("pyvenv.cfg")).iter().find_map(|line| {
        let (key, value) = line.split_once('=')?;
        (key.trim() == name).then(|| value.trim().to_owned())
    })
}

/// Finds the packages of an environment. One that was created again with another Python has several folders.
fn site_packages(root: &Path) -> anyhow::Result<PathBuf> {
    let version = setting(root, "version").or_else(|| setting(root, "version_info")).unwrap_or_default();
    let minor = version.split('.').take(2).collect::<Vec<_>>().join(".");
    let mut folders = list(&root.join("lib"));
    folders.retain(|folder| folder.join("site-packages").is_dir());
    let current =
        folders.iter().find(|folder| folder.to_string_lossy().trim_end_matches('t').ends_with(&minor));
    let Some(folder) = current.or(folders.first()) else {
        bail!(
            "{} has no lib/python*/site-packages: remove it, and run `python3 -m venv {VENV}`",
            root.display()
        );
    };
    Ok(folder.join("site-packages"))
}

/// Returns the folders that the `.pth` files of editable packages add to Python's path.
fn editable(site_packages: &Path) -> Vec<PathBuf> {
    let files =
        list(site_packages).into_iter().filter(|path| path.extension().is_some_and(|end| end == "pth"));
    let folders = files.flat_map(|file| lines(&file)).map(|line| site_packages.join(line));
    folders.filter_map(|folder| folder.canonicalize().ok()).filter(|folder| folder.is_dir()).collect()
}
