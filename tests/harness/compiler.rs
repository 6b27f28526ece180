//! Gives the nodes of all tests a compiler that compiles each component once for each build of the program.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use statehouse::node::config::CompileIn;

/// Names the compiler of a process.
pub const VARIABLE: &str = "STATEHOUSE_COMPILER";

const PROGRAM: &str = env!("CARGO_BIN_EXE_statehouse");
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/harness/compiler.sh");

/// The path of the caching compiler. `None` in the benches' optimized builds, which measure compilations too.
pub fn caching() -> Option<&'static Path> {
    static COMPILER: LazyLock<PathBuf> = LazyLock::new(install);
    cfg!(all(debug_assertions, target_os = "linux")).then(|| COMPILER.as_path())
}

/// The same for a node in the test's own process.
pub fn compile_in() -> CompileIn {
    caching().map_or(CompileIn::ThisProcess, |path| CompileIn::Process(path.into()))
}

/// Prepares the script's directory, and removes the results of earlier builds. Other test programs may do
/// the same meanwhile.
fn install() -> PathBuf {
    let paths = blake3::hash(format!("{PROGRAM} {SCRIPT}").as_bytes()).to_hex();
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("compiler-{}", &paths[..16]));
    fs::create_dir_all(&directory).expect("writable");
    for (name, target) in [("compile", SCRIPT), ("program", PROGRAM)] {
        if let Err(why) = std::os::unix::fs::symlink(target, directory.join(name)) {
            assert_eq!(why.kind(), ErrorKind::AlreadyExists, "{}", directory.display());
        }
    }
    let built = fs::metadata(PROGRAM).and_then(|program| program.modified()).expect("the program is built");
    let is_outdated = |file: fs::Metadata| file.is_file() && file.modified().is_ok_and(|time| time < built);
    for entry in fs::read_dir(&directory).expect("readable").flatten() {
        if entry.metadata().is_ok_and(is_outdated) {
            let _ = fs::remove_file(entry.path());
        }
    }
    directory.join("compile")
}
