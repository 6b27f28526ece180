//! Watches the source files of a project, by polling their metadata.
//!
//! Promises: takes at most a tenth of the time, and never reports the output of a build or the temporary file
//! of an editor.
//!
//! Polling works on every file system. The crate `notify` documents that its events may be missing on network
//! drives and on Windows's drives under WSL2, and that it fails in Docker's emulation on Apple's processors.
//!
//! The crate `ignore` would replace only the walk. The lists of names would stay, because a project's
//! `.gitignore` may lack its editor's files, and may name generated sources that the build reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;

use crate::time::Clock;
use crate::toolchain::project::FILE;

/// Maximum number of watched files and directories.
const ENTRIES_MAX: usize = 50_000;

/// Larger files are compared by their metadata alone.
const HASHED_BYTES_MAX: u64 = 16 << 20;

/// The pause between two scans is at least this long, and this many times as long as a scan.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PAUSE_FACTOR: u32 = 10;

/// A save is complete after this long without a change. Editors write in several steps.
const QUIET_TIME: Duration = Duration::from_millis(30);
const QUIET_WAITS_MAX: usize = 30;

/// Directories with build output. Deeper in a project, these names may have sources.
const IGNORED_AT_TOP: [&str; 3] = ["build", "target", "statehouse-data"];
/// Installed packages, caches, and the file with which Vim tests a directory.
const IGNORED_NAMES: [&str; 4] = ["node_modules", "__pycache__", "nohup.out", "4913"];
const IGNORED_ENDINGS: [&str; 17] = [
    "~",
    "#",
    ".swp",
    ".swo",
    ".swx",
    ".tmp",
    ".bak",
    ".orig",
    ".kate-swp",
    "___jb_tmp___",
    "___jb_old___",
    ".crswap",
    ".log",
    ".pyc",
    ".egg-info",
    ".component.wasm",
    ".wasm.unfinished",
];
/// Files that mark their directory as a virtual environment or a cache, whatever its name is.
const IGNORED_MARKERS: [&str; 2] = ["pyvenv.cfg", "CACHEDIR.TAG"];
/// The hidden directory that is watched: it has Cargo's settings.
const CARGO_SETTINGS: &str = ".cargo";

/// Files that package managers write during a build.
const LOCK_FILES: [&str; 10] = [
    "Cargo.lock",
    "Pipfile.lock",
    "bun.lock",
    "go.sum",
    "package-lock.json",
    "pdm.lock",
    "pnpm-lock.yaml",
    "poetry.lock",
    "uv.lock",
    "yarn.lock",
];

/// How a file has changed, from the least to the most important.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EditKind {
    /// It was written, but has the same content.
    Touched,
    /// It is a lock file with another content.
    LockFile,
    /// It is a source file that was created, removed or given another content.
    Source,
}

/// The most important change that a scan found.
#[derive(Debug)]
pub struct Edit {
    pub kind: EditKind,
    pub path: PathBuf,
    /// Started when the change was found.
    pub since: Clock,
}

/// The device and inode of a file.
type FileId = (u64, u64);

/// The metadata that differs after a file was written.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    id: FileId,
    bytes: u64,
    changed: (i64, i64),
}

/// The last known state of the watched files.
pub struct Sources {
    roots: Vec<PathBuf>,
    /// The files that this program's output is redirected to.
    outputs: Vec<FileId>,
    /// The files of generated clients.
    generated: BTreeSet<PathBuf>,
    files: BTreeMap<PathBuf, (Stamp, Option<blake3::Hash>)>,
    pause: Duration,
}

impl Sources {
    /// Starts to watch files and directories.
    pub fn watch(roots: Vec<PathBuf>) -> anyhow::Result<Sources> {
        let id = |stream: BorrowedFd| File::from(stream.try_clone_to_owned().ok()?).metadata().ok();
        let outputs = [id(io::stdout().as_fd()), id(io::stderr().as_fd())];
        let outputs = outputs.iter().flatten().map(file_id).collect();
        let mut sources = Sources {
            roots,
            outputs,
            generated: BTreeSet::new(),
            files: BTreeMap::new(),
            pause: POLL_INTERVAL,
        };
        sources.scan()?;
        Ok(sources)
    }

    /// Also watches a path, whose present files are no change.
    pub fn add(&mut self, root: PathBuf) -> anyhow::Result<()> {
        if self.roots.iter().any(|known| root.starts_with(known)) {
            return Ok(());
        }
        let wider = Sources::watch([&self.roots[..], &[root]].concat())?;
        let is_new = |path: &PathBuf| {
            !self.roots.iter().any(|known| path.starts_with(known)) && !self.generated.contains(path)
        };
        self.files.extend(wider.files.into_iter().filter(|(path, _)| is_new(path)));
        self.roots = wider.roots;
        Ok(())
    }

    /// Stops watching a file that this program writes.
    pub fn ignore(&mut self, file: &Path) {
        self.files.remove(file);
        self.generated.insert(file.to_owned());
    }

    /// Waits for the next change. Cancel safe.
    pub async fn next(&mut self) -> anyhow::Result<Edit> {
        loop {
            tokio::time::sleep(self.pause).await;
            if let Some(edit) = self.scan()? {
                return Ok(edit);
            }
        }
    }

    /// Waits until the files have stopped changing, for about a second at most.
    pub async fn settle(&mut self) -> anyhow::Result<()> {
        for _ in 0..QUIET_WAITS_MAX {
            tokio::time::sleep(QUIET_TIME).await;
            if self.scan()?.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the most important change since the last scan. Blocks.
    pub fn scan(&mut self) -> anyhow::Result<Option<Edit>> {
        let since = Clock::start();
        let stamps = self.list()?;
        self.pause = POLL_INTERVAL.max(Duration::from_nanos(since.elapsed_ns()) * PAUSE_FACTOR);
        let (mut before, mut edits) = (std::mem::take(&mut self.files), Vec::new());
        for (path, stamp) in stamps {
            let hash = match before.remove(&path) {
                Some((known, hash)) if known == stamp => hash,
                known => {
                    let hash = hash_of(&path, stamp);
                    let is_same = hash.is_some() && known.is_some_and(|(_, known)| known == hash);
                    edits.push((if is_same { EditKind::Touched } else { kind_of(&path) }, path.clone()));
                    hash
                }
            };
            self.files.insert(path, (stamp, hash));
        }
        edits.extend(before.into_keys().map(|path| (kind_of(&path), path)));
        Ok(edits.into_iter().max().map(|(kind, path)| Edit { kind, path, since }))
    }

    /// Lists the watched files. Leaves out entries that cannot be read, which the build cannot read either.
    fn list(&self) -> anyhow::Result<BTreeMap<PathBuf, Stamp>> {
        let (mut files, mut directories) = (BTreeMap::new(), BTreeSet::new());
        let mut pending: Vec<(PathBuf, usize)> = self.roots.iter().map(|root| (root.clone(), 0)).collect();
        while let Some((path, depth)) = pending.pop() {
            let Ok(metadata) = path.metadata() else { continue };
            let id = file_id(&metadata);
            if metadata.is_file() && !self.outputs.contains(&id) && !self.generated.contains(&path) {
                let changed = (metadata.ctime(), metadata.ctime_nsec());
                files.insert(path, Stamp { id, bytes: metadata.len(), changed });
                continue;
            }
            let is_marked = || depth > 0 && IGNORED_MARKERS.iter().any(|marker| path.join(marker).exists());
            // Symbolic links may lead to a directory twice.
            if !metadata.is_dir() || is_marked() || !directories.insert(id) {
                continue;
            }
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            // The installation of a Python package writes its folder `build` each time.
            let is_top = self.roots.contains(&path)
                || [FILE, "pyproject.toml", "setup.py"].iter().any(|name| path.join(name).exists());
            let watched = entries.filter(|entry| !is_ignored(&entry.file_name().to_string_lossy(), is_top));
            pending.extend(watched.take(ENTRIES_MAX).map(|entry| (entry.path(), depth + 1)));
            ensure!(
                files.len() + directories.len() + pending.len() <= ENTRIES_MAX,
                "cannot watch more than {ENTRIES_MAX} files and directories, and reached that limit in {}: \
                 move data out of the project, or into a directory whose name begins with a dot",
                path.display()
            );
        }
        Ok(files)
    }
}

fn is_ignored(name: &str, is_at_top: bool) -> bool {
    (name.starts_with('.') && name != CARGO_SETTINGS)
        || (is_at_top && IGNORED_AT_TOP.contains(&name))
        || IGNORED_NAMES.contains(&name)
        || IGNORED_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

fn kind_of(path: &Path) -> EditKind {
    match LOCK_FILES.iter().any(|name| path.ends_with(name)) {
        true => EditKind::LockFile,
        false => EditKind::Source,
    }
}

fn file_id(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

fn hash_of(path: &Path, stamp: Stamp) -> Option<blake3::Hash> {
    let content = (stamp.bytes <= HASHED_BYTES_MAX).then(|| fs::read(path).ok())??;
    Some(blake3::hash(&content))
}
