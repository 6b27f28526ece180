//! The directory `.statehouse/dev` in a project, with the node's data and the files of the current build.

use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The directory of one project, locked until this is dropped.
pub struct Workspace {
    directory: PathBuf,
    _lock: File,
}

impl Workspace {
    /// Creates and locks the directory.
    pub fn open(project: &Path) -> anyhow::Result<Workspace> {
        let parent = std::path::absolute(project)?.join(".statehouse");
        let directory = parent.join("dev");
        let unwritable = || format!("cannot write to {}", directory.display());
        fs::create_dir_all(&directory).with_context(unwritable)?;
        fs::write(parent.join(".gitignore"), "*\n").with_context(unwritable)?;
        let path = directory.join("lock");
        let mut lock = File::options().append(true).create(true).open(&path).with_context(unwritable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!(
                "`statehouse module dev` is already running in {}, as process {}: use that one, or stop it \
                 first",
                project.display(),
                fs::read_to_string(&path).unwrap_or_default().trim()
            ),
            Err(TryLockError::Error(why)) => bail!("cannot lock {}: {why}", path.display()),
        }
        lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id())).with_context(unwritable)?;
        Ok(Workspace { directory, _lock: lock })
    }

    /// The node's data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// The component of a machine's last build.
    pub fn component(&self, machine: &str) -> PathBuf {
        self.directory.join(format!("{machine}.wasm"))
    }

    /// The configuration of a machine, for the checks.
    pub fn init(&self, machine: &str) -> PathBuf {
        self.directory.join(format!("{machine}.init"))
    }

    /// Writes that file. Without a value, a machine from an earlier run keeps the one that it was created
    /// with.
    pub fn write_init(&self, machine: &str, value: Option<&[u8]>, is_resumed: bool) -> anyhow::Result<()> {
        let file = self.init(machine);
        let former = if is_resumed { fs::read(&file).ok() } else { None };
        fs::write(&file, value.or(former.as_deref()).unwrap_or_default())
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// The names of the roles and destinations that the node has from the application's file.
    pub fn listed_access(&self) -> PathBuf {
        self.directory.join("listed-access")
    }

    /// The output of the running check.
    pub fn check_output(&self) -> PathBuf {
        self.directory.join("check.log")
    }

    /// Deletes the node's data.
    pub fn delete_data(&self) -> anyhow::Result<()> {
        match fs::remove_dir_all(self.data()) {
            Err(why) if why.kind() != ErrorKind::NotFound => {
                bail!("cannot delete {}: {why}", self.data().display())
            }
            _ => Ok(()),
        }
    }
}
