//! Finds a Rust compiler for WebAssembly: rustup's if the target is installed, else Debian's.
//!
//! Debian packages the standard library only as source. Cargo then compiles it with the project, which needs
//! unstable features. Debian's programs are called by their paths, because `PATH` may have rustup's first.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::tools::{find, missing};

/// The compilation target of machines.
pub const TARGET: &str = "wasm32-unknown-unknown";

/// An additional argument for Debian's cargo.
const BUILD_STD: &str = "-Zbuild-std=std,panic_abort";

/// A compiler and how to call it.
pub enum Toolchain {
    /// The one in `PATH`, with the target installed.
    Installed(PathBuf),
    /// Debian's, with a linker.
    Debian { linker: PathBuf },
}

impl Toolchain {
    /// Finds the first compiler that supports the target.
    pub fn find() -> anyhow::Result<Toolchain> {
        let sysroot = sysroot(Path::new("rustc"));
        let has_target = |sysroot: &PathBuf| sysroot.join("lib/rustlib").join(TARGET).join("lib").is_dir();
        let installed = find("cargo", []).filter(|_| sysroot.as_ref().is_some_and(has_target));
        let linker = || sysroot_of_debian().and_then(|_| linker(sysroot.as_deref()));
        Toolchain::of(installed, linker)
    }

    /// Chooses `installed`, a cargo with the target, or else Debian's compiler. `linker` is called only for
    /// the latter.
    fn of(installed: Option<PathBuf>, linker: impl Fn() -> Option<PathBuf>) -> anyhow::Result<Toolchain> {
        let debian = || linker().map(|linker| Toolchain::Debian { linker });
        installed.map(Toolchain::Installed).or_else(debian).ok_or_else(|| {
            let ways = [
                "rustup target add wasm32-unknown-unknown",
                "apt-get install rustc-web cargo-web rust-web-src lld   (Debian, if rustup cannot download \
                 it)",
                "https://rustup.rs, and then the first of these",
            ];
            missing("a Rust compiler for WebAssembly", &ways)
        })
    }

    /// Creates a `cargo` command for the target. The caller adds the arguments.
    pub fn cargo(&self) -> Command {
        let mut command = Command::new(match self {
            Toolchain::Installed(cargo) => cargo.as_path(),
            Toolchain::Debian { .. } => Path::new("/usr/bin/cargo"),
        });
        command.env("CARGO_BUILD_TARGET", TARGET);
        if let Toolchain::Debian { linker } = self {
            command.env("RUSTC", "/usr/bin/rustc").env("RUSTC_BOOTSTRAP", "1");
            command.env("CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER", linker).arg(BUILD_STD);
        }
        command
    }
}

fn sysroot(rustc: &Path) -> Option<PathBuf> {
    let output = Command::new(rustc).args(["--print", "sysroot"]).output().ok()?;
    output.status.success().then(|| PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()))
}

/// The sysroot of Debian's compiler, if the sources of the standard library are installed.
fn sysroot_of_debian() -> Option<PathBuf> {
    let cargo = Path::new("/usr/bin/cargo").is_file();
    let sysroot = sysroot(Path::new("/usr/bin/rustc")).filter(|_| cargo)?;
    sysroot.join("lib/rustlib/src/rust/library").is_dir().then_some(sysroot)
}

/// Finds a linker for WebAssembly: Debian's lld, or the one of rustup's compiler.
fn linker(sysroot: Option<&Path>) -> Option<PathBuf> {
    let debian = find("wasm-ld", []).or_else(|| find("rust-lld", []));
    let versions = (14..30).rev().filter_map(|version| find(&format!("wasm-ld-{version}"), []));
    let of_rustup = || {
        let hosts = std::fs::read_dir(sysroot?.join("lib/rustlib")).ok()?;
        hosts.flatten().map(|host| host.path().join("bin/rust-lld")).find(|file| file.is_file())
    };
    debian.or_else(|| versions.into_iter().next()).or_else(of_rustup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rustups_compiler_is_preferred_to_debians_and_without_either_the_error_says_how_to_get_one() {
        let at = |path: &str| Some(PathBuf::from(path));
        let first = Toolchain::of(at("/cargo"), || at("/lld")).unwrap();
        assert!(matches!(first, Toolchain::Installed(cargo) if cargo == Path::new("/cargo")));
        let second = Toolchain::of(None, || at("/lld")).unwrap();
        assert!(matches!(second, Toolchain::Debian { linker } if linker == Path::new("/lld")));
        let Err(none) = Toolchain::of(None, || None) else { panic!("there should be no compiler") };
        let message = none.to_string();
        for way in ["Rust compiler for WebAssembly is missing", "rustup target add", "rust-web-src lld"] {
            assert!(message.contains(way), "{message}");
        }
    }
}
