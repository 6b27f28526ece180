//! Builds a project of C or Zig, which share their bindings.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use clap::ValueEnum;

use crate::project::{FILE, ProjectWorld};
use crate::project_build::Built;
use crate::tools::{Tools, is_at_least, missing};

/// The ways to install Zig, which also compiles C.
const ZIG_WAYS: &[&str] = &["pip install ziglang==0.17.0", "https://ziglang.org/download"];

impl Tools<'_> {
    /// Checks that the bindings for C were generated for the project's world.
    fn check_bindings(&self) -> anyhow::Result<()> {
        let world = self.world.name();
        let header = |world: &str| self.directory.join("gen").join(format!("{world}.h"));
        let has_own = header(world).is_file();
        let other = ProjectWorld::value_variants().iter().find(|world| header(world.name()).is_file());
        match other.filter(|_| !has_own) {
            None => Ok(()),
            Some(other) => bail!(
                "gen/{0}.h is missing: there are only bindings for the world `{1}`, but the project has the \
                 world `{0}`: change `world` in {FILE}, or generate bindings with `wit-bindgen c wit --world \
                 {0} --out-dir gen`",
                world,
                other.name(),
            ),
        }
    }

    pub(super) fn c(&self) -> anyhow::Result<Built> {
        self.check_bindings()?;
        let core = self.scratch("core.wasm")?;
        let mut command = match (self.zig_command(), self.clang()) {
            (Some(mut zig), _) => {
                zig.args(["cc", "-target", "wasm32-wasi", "-flto"]);
                zig
            }
            (None, Some(clang)) => {
                let mut command = Command::new(clang);
                command.arg("--target=wasm32-wasi");
                command
            }
            (None, None) => {
                let debian = "apt-get install clang lld wasi-libc libclang-rt-dev-wasm32";
                return Err(missing("a C compiler for WebAssembly", &[ZIG_WAYS, &[debian]].concat()));
            }
        };
        // Debug information includes the names of functions. The rest of it is removed later.
        command.args(["-mexec-model=reactor", "-Os", "-g", "-I."]).args(self.sources()?).arg("-o").arg(&core);
        self.finish(&mut command)?;
        Ok(Built::Core(core))
    }

    /// The C files of the project and of its bindings, without the tests.
    fn sources(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut sources = Vec::new();
        for folder in ["", "gen"] {
            let path = self.directory.join(folder);
            let entries =
                std::fs::read_dir(&path).with_context(|| format!("cannot read {}", path.display()))?;
            for entry in entries {
                let name = PathBuf::from(entry?.file_name());
                let is_test = name.to_string_lossy().starts_with("test");
                if name.extension() == Some(OsStr::new("c")) && !is_test {
                    sources.push(Path::new(folder).join(name));
                }
            }
        }
        // Directories list files in any order, and the linker keeps the order of its arguments.
        sources.sort();
        Ok(sources)
    }

    pub(super) fn zig(&self) -> anyhow::Result<Built> {
        self.check_bindings()?;
        let zig = || {
            let zig = self
                .zig_command()
                .filter(|zig| is_at_least((0, 17), Path::new(zig.get_program()), &["version"]));
            zig.ok_or_else(|| missing("Zig 0.17 or newer", ZIG_WAYS))
        };
        let bindings = self.scratch("c.zig")?;
        let (header, source) = ["h", "c"].map(|end| format!("gen/{}.{end}", self.world.name())).into();
        let mut translate = zig()?;
        translate.args(["translate-c", "-target", "wasm32-wasi", "-lc", &header]);
        let translated = translate.current_dir(self.directory).stderr(Stdio::inherit()).output()?;
        if !translated.status.success() {
            bail!("`zig translate-c {header}` ended with {}", translated.status);
        }
        std::fs::write(&bindings, translated.stdout)?;
        let core = self.scratch("core.wasm")?;
        let mut command = zig()?;
        command.args([
            "build-exe",
            "-target",
            "wasm32-wasi",
            "-mexec-model=reactor",
            "-fno-entry",
            "-rdynamic",
        ]);
        // With safety checks: an undetected overflow may have another result on another replica. A C file
        // belongs to the module that follows it on the command line.
        command.args(["-OReleaseSafe", "-lc", &source, "--dep", "c", "-Mroot=machine.zig"]);
        command.arg(format!("-Mc={}", bindings.display()));
        command.arg(format!("-femit-bin={}", core.display()));
        self.finish(&mut command)?;
        Ok(Built::Core(core))
    }

    /// Finds `zig`, or `python-zig`, as PyPI's package installs it.
    fn zig_command(&self) -> Option<Command> {
        self.find("zig").or_else(|| self.find("python-zig")).map(Command::new)
    }

    /// Finds a clang with a C library, a linker and a runtime library for WebAssembly.
    fn clang(&self) -> Option<PathBuf> {
        let has_library =
            ["/usr/lib/wasm32-wasi", "/usr/include/wasm32-wasi"].iter().any(|at| Path::new(at).is_dir());
        let clang = self.find("clang").filter(|_| has_library)?;
        // For a missing part, clang prints a bare name or the path of a file that does not exist.
        let has = |part: &str| {
            let output = Command::new(&clang).args(["--target=wasm32-wasi", part]).output();
            output.is_ok_and(|printed| Path::new(String::from_utf8_lossy(&printed.stdout).trim()).is_file())
        };
        (has("-print-prog-name=wasm-ld") && has("-print-libgcc-file-name")).then_some(clang)
    }
}
