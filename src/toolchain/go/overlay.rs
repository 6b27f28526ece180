//! Adapts Go's standard library and a project's exports to machines, by an overlay (`go build -overlay`).
//!
//! The overlay names changed copies of files, so neither Go's installation nor the project is modified. The
//! changes keep line numbers. Must fail if one of them does not apply: the machine would give wrong answers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::origin;

/// New files of the standard library, by their paths in its source.
const ADDED: &[(&str, &str)] = &[
    ("runtime/statehouse.go", include_str!("runtime.go")),
    ("internal/runtime/maps/statehouse.go", include_str!("maps.go")),
    ("time/statehouse.go", include_str!("time.go")),
];

/// A change to the standard library.
struct Patch {
    /// The files that have the text in one version of Go or another.
    files: &'static [&'static str],
    text: &'static str,
    /// The replacement, in which `$0` stands for the text.
    replacement: &'static str,
}

const TRACER: &[&str] = &["runtime/traceruntime.go"];
const RAND: &str = "//go:linkname runtime_rand runtime.rand";
const RAND_OF_INPUT: &str = "//go:linkname runtime_rand runtime.machineRand";

/// The changes, which mostly call the functions of [`ADDED`].
const PATCHES: &[Patch] = &[
    Patch {
        files: &["runtime/os_wasip1.go"],
        text: "func nanotime1() int64 {",
        replacement: "$0 return machineTime() }; func _() int64 {",
    },
    Patch {
        files: &["runtime/os_wasip1.go"],
        text: "return walltime1()",
        replacement: "return machineTime() / 1e9, int32(machineTime() % 1e9)",
    },
    Patch {
        files: &["runtime/time.go"],
        text: "func time_runtimeNow() (sec int64, nsec int32, mono int64) {",
        replacement: "$0 machineNeedsTime()",
    },
    Patch {
        files: &["runtime/time.go"],
        text: "func time_runtimeNano() int64 {",
        replacement: "$0 machineNeedsTime()",
    },
    Patch {
        files: &["runtime/lock_wasip1.go"],
        text: "return nil, false",
        replacement: "return machineIdle(), false",
    },
    Patch {
        files: &["runtime/select.go"],
        text: "cheaprandn(uint32(norder + 1))",
        replacement: "machineChoice() % uint64(norder+1)",
    },
    Patch {
        files: &["internal/runtime/maps/table.go"],
        text: "func (it *Iter) Next() {",
        replacement: "func (it *Iter) nextUnordered() {",
    },
    Patch {
        files: &["runtime/print.go"],
        text: "func gwrite(b []byte) {",
        replacement: "$0 b = b[:machineRoom(len(b))]",
    },
    // The order of `sync.Map`.
    Patch { files: &["internal/sync/hashtriemap.go"], text: "uintptr(runtime_rand())", replacement: "0" },
    Patch {
        files: &["hash/maphash/maphash.go", "hash/maphash/maphash_runtime.go"],
        text: RAND,
        replacement: "//go:linkname runtime_rand runtime.machineChoice",
    },
    Patch { files: &["math/rand/rand.go"], text: RAND, replacement: RAND_OF_INPUT },
    Patch { files: &["math/rand/v2/rand.go"], text: RAND, replacement: RAND_OF_INPUT },
    Patch {
        files: &["syscall/fs_wasip1.go"],
        text: "func RandomGet(b []byte) error {",
        replacement: "$0 runtime.MachineNeedsInput(\"draws random numbers\")",
    },
    // The adapter returns this error for every file.
    Patch {
        files: &["syscall/tables_wasip1.go"],
        text: "Bad file number",
        replacement: "a machine has no files: use go:embed, or the machine's state",
    },
    // Go would simulate a network inside the program.
    Patch {
        files: &["net/net_fake.go"],
        text: "syscall.RawConn) error) (*netFD, error) {",
        replacement: "$0 if true { return nil, errors.New(\"a machine has no network: emit an event, and let \
                      a client act on it\") }",
    },
    Patch { files: &["time/time.go"], text: "func Now() Time {", replacement: "$0 machineNeedsClock()" },
    Patch {
        files: &["time/zoneinfo.go"],
        text: "func LoadLocation(name string) (*Location, error) {",
        replacement: "$0 machineLoadZones()",
    },
    Patch {
        files: &["time/tzdata/tzdata.go"],
        text: "\nfunc init() {",
        replacement: "//go:linkname load time.machineLoadZones\nfunc load() {",
    },
    // A pinner need only keep objects alive: the heap never moves, and only the checks of cgo read the marks.
    Patch {
        files: &["runtime/pinner.go"],
        text: "func setPinned(ptr unsafe.Pointer, pin bool) bool {",
        replacement: "$0 return true }; func _(ptr unsafe.Pointer, pin bool) bool {",
    },
    // `_initialize` saves the registers if the runtime has started, and restores them if the memory has them.
    Patch {
        files: &["runtime/rt0_wasip1_wasm.s"],
        text: "Call _rt0_wasm_wasip1(SB)",
        replacement: "MOVD $runtime·machineSaved(SB), RET0; Get g; I64Eqz; I32Eqz; If; MOVD g, 0(RET0); \
                      MOVD SP, 8(RET0); Return; End; MOVD 0(RET0), g; MOVD 8(RET0), SP; Get g; I64Eqz; If; \
                      $0; End",
    },
    // The execution tracer cannot run in a machine. Without it, nodes have less code to compile.
    Patch { files: TRACER, text: "return trace.enabled\n", replacement: "return false\n" },
    Patch { files: TRACER, text: "return trace.enabledWithAllocFree", replacement: "return false" },
    Patch { files: TRACER, text: "return trace.shutdown.Load()", replacement: "return false" },
    Patch { files: TRACER, text: "return tl.gen != 0", replacement: "return false" },
];

/// The directive before each function that the host calls with an input, a query or a snapshot.
const EXPORT: &str = "//go:wasmexport statehouse:machine/";

/// The texts of the files to replace or add, by their paths.
pub struct Overlay(BTreeMap<PathBuf, String>);

impl Overlay {
    /// Creates the overlay for the installation of Go in `root`, which has this version.
    pub fn of_standard_library(root: &Path, version: &str) -> anyhow::Result<Overlay> {
        let source = root.join("src");
        let mut files: BTreeMap<PathBuf, String> =
            ADDED.iter().map(|(path, text)| (source.join(path), (*text).to_owned())).collect();
        for patch in PATCHES {
            let patched = patch.files.iter().map(|file| source.join(file)).find_map(|path| {
                let text = files.get(&path).cloned().or_else(|| std::fs::read_to_string(&path).ok())?;
                let replacement = patch.replacement.replace("$0", patch.text);
                (text.matches(patch.text).count() == 1)
                    .then(|| (path, text.replace(patch.text, &replacement)))
            });
            let Some((path, text)) = patched else {
                bail!(
                    "cannot adapt {version} to machines, because {} is missing or has changed: build with Go \
                     1.24 to 1.27, as by GOTOOLCHAIN=go1.27.3, or upgrade statehouse",
                    source.join(patch.files[0]).display()
                );
            };
            files.insert(path, text);
        }
        Ok(Overlay(files))
    }

    /// Adds the project's files with exports, changed so that the runtime learns when a call begins and ends.
    pub fn add_exports(&mut self, directory: &Path) -> anyhow::Result<()> {
        let before = self.0.len();
        let is_go = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "go");
        for path in origin::sources(directory).into_iter().filter(is_go) {
            // The compiler reports the files that cannot be read.
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            if text.lines().any(|line| line.starts_with(EXPORT)) {
                self.0.insert(path, with_hooks(&text));
            }
        }
        if self.0.len() == before {
            bail!(
                "no Go file of the project has a line `{EXPORT}...`: copy wit_exports.go and gen/ from a \
                 project of `statehouse module new`"
            );
        }
        Ok(())
    }

    /// Writes the files into `folder`. Returns the path of their list, for `-overlay`.
    pub fn write(&self, folder: &Path) -> anyhow::Result<PathBuf> {
        let write = |name: String, text: &str| {
            let file = folder.join(name);
            std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
            anyhow::Ok(file)
        };
        let mut replaced = BTreeMap::new();
        for (number, (path, text)) in self.0.iter().enumerate() {
            let name = path.file_name().unwrap_or_default().display();
            replaced.insert(path, write(format!("{number}-{name}"), text)?);
        }
        let list = serde_json::to_string(&BTreeMap::from([("Replace", replaced)]));
        write("overlay.json".into(), &list.context("Go needs paths in UTF-8")?)
    }
}

/// Inserts the calls of the runtime into each export of a file.
fn with_hooks(text: &str) -> String {
    let (mut is_imported, mut is_export) = (false, false);
    let mut hooked = String::new();
    for line in text.trim_start_matches('\u{feff}').lines() {
        is_export |= line.starts_with(EXPORT);
        let mut line = line.to_owned();
        if !is_imported && line.starts_with("package ") {
            is_imported = true;
            line.insert_str(
                line.find(['/', ';']).unwrap_or(line.len()),
                "; import machineRuntime \"runtime\"",
            );
        } else if let Some(brace) = line.find('{').filter(|_| is_export && !line.starts_with("//")) {
            is_export = false;
            // In the generated bindings, the third parameter is the revision.
            let is_query = line.contains("_query(arg0 int64, arg1 int64, arg2 int64,");
            let begin = if is_query { "MachineBeginQuery(arg2)" } else { "MachineBegin()" };
            line.insert_str(
                brace + 1,
                &format!(" machineRuntime.{begin}; defer machineRuntime.MachineEnd();"),
            );
        }
        hooked.extend([&line, "\n"]);
    }
    hooked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exports_get_hooks_and_lines_keep_their_numbers() {
        let text = format!(
            "\u{feff}package main // exports\r\n\r\n{EXPORT}behavior@0.1.0#query\r\nfunc query(\r\n) \
             {{\r\n}}\r\nfunc other() {{}}"
        );
        let hooked = with_hooks(&text);
        let lines: Vec<&str> = hooked.lines().collect();
        assert_eq!(lines[0], "package main ; import machineRuntime \"runtime\"// exports");
        assert!(lines[4].starts_with(") { machineRuntime.MachineBegin();"), "{hooked}");
        assert_eq!(lines[5..], ["}", "func other() {}"]);
    }

    #[test]
    fn a_standard_library_that_cannot_be_adapted_is_refused() {
        let Err(error) = Overlay::of_standard_library(Path::new("/nowhere"), "go1.99") else {
            panic!("there is no standard library")
        };
        let message = error.to_string();
        assert!(message.contains("go1.99") && message.contains("GOTOOLCHAIN="), "{message}");
    }
}
