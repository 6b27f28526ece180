//! The rules: first their tables, then a function for each rule.

use std::collections::BTreeMap;
use std::fmt;

use super::source::{Path, Source};

const LINE_CHARS_MAX: usize = 110;
const FUNCTION_LINES_MAX: usize = 70;
/// Beyond this, a file most likely has several topics.
const FILE_LINES_MAX: usize = 1_000;
const MAIN_LINES_MAX: usize = 40;
/// How many types of production code may have the same name.
const TYPE_NAMES_MAX: usize = 2;
/// Minimum length of a reason.
const REASON_CHARS_MIN: usize = 8;

/// The folders of `src` that are crates with several top-level modules. Cargo enforces their order.
const CRATES: [&str; 6] = ["client", "consensus", "core", "disk", "runtime", "server"];

/// The top-level modules of each crate, from the top down. Each may use those of later layers.
const LAYERS: &[&[&[&str]]] = &[
    &[
        &["machine", "kv_requests", "entry"],
        &["error"],
        &["id", "kv", "time", "channel", "priority", "limit", "memory", "text", "thread_safe"],
    ],
    &[&["raft"]],
    &[&["storage"]],
    &[&["trial"], &["wasm", "native_kv"], &["tables"], &["interface"], &["json"]],
    &[&["client"], &["proto", "diagnosis"], &["messages", "access", "address", "tls", "trace"]],
    &[
        &["service"],
        &["api"],
        &["node"],
        &["bindings", "backup"],
        &["watch", "catalog", "oidc"],
        &["net", "bbolt", "config", "wakeup", "fd_limit", "gzip", "http_client", "responses"],
    ],
];

/// Modules of lower crates that a module must not use, although Cargo would allow it.
const FORBIDDEN: [(&str, &[&str]); 8] = [
    ("api", &["raft", "storage", "wasm", "trial", "net", "client"]),
    ("backup", &["raft", "storage", "wasm", "trial", "client"]),
    ("catalog", &["wasm", "trial", "proto", "client"]),
    ("cli", &["raft", "storage", "net", "watch"]),
    ("machine", &["time", "channel", "priority", "memory"]),
    ("net", &["storage", "wasm", "trial", "proto", "client"]),
    ("node", &["proto", "client"]),
    ("watch", &["wasm", "trial", "proto", "client"]),
];

/// The files and folders of `src/server/node`, from the top down. Each may use those of later layers.
const NODE_LAYERS: &[&[&str]] = &[
    &["mod", "outbox::mod"],
    &["facade"],
    &["dispatch", "startup"],
    &["parts"],
    &["threads"],
    &["backups", "balancer"],
    &["cluster"],
    &["upgrades"],
    &["users", "issuers", "outbox::operator", "bindings"],
    &["report", "call_reports"],
    &["live", "healing", "supervision"],
    &["machines", "leases", "watches", "consistency", "health", "outbox::delivery"],
    &["tables"],
    &["upkeep::disk_space"],
    &["commands"],
    &["modules"],
    &["upkeep"],
    &["router"],
    &["base"],
    &["peers"],
    &["local_catalog", "lifecycle"],
    &["replica"],
    &["module_cache"],
    &NODE_SHARED,
];
/// The lowest layer of `src/server/node`. Its files may also use each other.
const NODE_SHARED: [&str; 12] = [
    "cluster_clock",
    "following",
    "vitals",
    "config",
    "disk",
    "requester",
    "allowance",
    "work",
    "rpc",
    "background",
    "request_tracker",
    "metrics",
];
/// The only folder that may add methods to `Node`.
const NODE_FACADE: &str = "src/server/node/facade/";

/// An item of an external library, and the only files that may name it.
struct Foreign {
    /// The beginning of its path; with a leading `*`, the end.
    path: &'static [&'static str],
    /// Prefixes of the paths of these files.
    only_in: &'static [&'static str],
    /// Whether tests may name it as well.
    tests_may: bool,
    instead: &'static str,
}

/// The files that use the Raft engine.
const DRIVES_THE_ENGINE: [&str; 4] = [
    "src/consensus/raft/group",
    "src/consensus/raft/log_cache",
    "src/consensus/raft/message",
    "src/consensus/raft/startup_check",
];

const FOREIGN: [Foreign; 13] = [
    Foreign {
        path: &["object_store"],
        only_in: &["src/server/backup/store.rs", "src/server/backup/store/"],
        tests_may: false,
        instead: "go through backup::store",
    },
    Foreign {
        path: &["rocksdb"],
        only_in: &["src/disk/storage/db.rs", "src/disk/storage/db/"],
        tests_may: false,
        instead: "go through storage::db",
    },
    Foreign {
        path: &["raft"],
        only_in: &DRIVES_THE_ENGINE,
        tests_may: false,
        instead: "for our own module write crate::raft",
    },
    Foreign {
        path: &["protobuf"],
        only_in: &DRIVES_THE_ENGINE,
        tests_may: false,
        instead: "use prost: rust-protobuf must not decode bytes from the network",
    },
    Foreign {
        path: &["wasmtime", "Config"],
        only_in: &["src/runtime/wasm/engine.rs"],
        tests_may: false,
        instead: "settings of the engine affect what machines compute: keep them in wasm/engine.rs",
    },
    Foreign {
        path: &["wasmtime"],
        only_in: &["src/runtime/wasm/"],
        tests_may: false,
        instead: "go through crate::wasm",
    },
    Foreign {
        path: &["tonic"],
        only_in: &["src/server/api/", "src/client/client", "src/cli/", "src/client/proto/"],
        tests_may: true,
        instead: "go through api or client",
    },
    Foreign {
        path: &["*", "Instant", "now"],
        only_in: &["src/core/time.rs"],
        tests_may: true,
        instead: "use time::Clock",
    },
    Foreign {
        path: &["*", "SystemTime", "now"],
        only_in: &["src/core/time.rs", "guests/bad/clock/"],
        tests_may: true,
        instead: "use time::Clock",
    },
    Foreign {
        path: &["getrandom"],
        only_in: &["src/core/time.rs"],
        tests_may: true,
        instead: "use time::seed",
    },
    Foreign {
        path: &["rand"],
        only_in: &["guests/bad/randomness/"],
        tests_may: true,
        instead: "take a seed from time::seed",
    },
    Foreign {
        path: &["std", "hash", "RandomState"],
        only_in: &[],
        tests_may: true,
        instead: "take a seed from time::seed",
    },
    Foreign {
        path: &["anyhow"],
        only_in: &["src/cli/", "src/toolchain/", "src/main.rs"],
        tests_may: true,
        instead: "use an error enum: callers act on its kinds",
    },
];

/// Modules that must compute the same on every node, and the paths that they must not name.
const PURE: [&str; 2] = ["machine", "raft"];
const IMPURE: [&[&str]; 13] = [
    &["tokio"],
    &["wasmtime"],
    &["rocksdb"],
    &["tonic"],
    &["rand"],
    &["getrandom"],
    &["std", "fs"],
    &["std", "net"],
    &["std", "env"],
    &["std", "process"],
    &["std", "thread"],
    &["std", "time", "Instant"],
    &["std", "time", "SystemTime"],
];

const EMPTY_NAMES: [&str; 8] = ["manager", "helper", "helpers", "util", "utils", "common", "misc", "stuff"];
const UNFINISHED: [&str; 3] = ["todo", "unimplemented", "dbg"];

/// A violation of a rule.
#[derive(Debug)]
pub struct Finding {
    pub path: String,
    pub line: usize,
    pub rule: &'static str,
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}", self.path, self.line, self.rule, self.message)
    }
}

/// All findings in one file.
pub fn check(source: &Source) -> Vec<Finding> {
    let mut findings = Findings { source, found: Vec::new() };
    findings.header();
    findings.lengths();
    findings.functions();
    findings.names();
    findings.unfinished();
    findings.reasons();
    findings.arrows();
    findings.node_arrows();
    findings.node_methods();
    findings.libraries();
    findings.found.sort_by_key(|finding| finding.line);
    findings.found
}

/// Types of production code that share their name with at least [`TYPE_NAMES_MAX`] others. Readers would
/// have to know which one is meant.
pub fn repeated_type_names(sources: &[Source]) -> Vec<Finding> {
    let mut types: BTreeMap<&str, Vec<(&Source, usize)>> = BTreeMap::new();
    for source in sources.iter().filter(|source| source.path.starts_with("src/")) {
        for pair in source.tokens.windows(2) {
            let declares = matches!(pair[0].text.as_str(), "struct" | "enum" | "trait" | "union");
            let is_name = pair[1].text.starts_with(char::is_alphabetic);
            if declares && is_name && !source.in_tests(pair[0].line) {
                types.entry(&pair[1].text).or_default().push((source, pair[1].line));
            }
        }
    }
    let repeated = types.into_iter().filter(|(_, places)| places.len() > TYPE_NAMES_MAX);
    let finding = |(name, places): (&str, Vec<(&Source, usize)>)| {
        let all: Vec<String> =
            places.iter().map(|(source, line)| format!("{}:{line}", source.path)).collect();
        let (source, line) = places[0];
        let message = format!("{} types are called {name}: rename some of {}", places.len(), all.join(", "));
        Finding { path: source.path.clone(), line, rule: "name", message }
    };
    repeated.map(finding).collect()
}

/// The path of a file below `src`, without the folder of one of the [`CRATES`].
fn in_crate(path: &str) -> Option<&str> {
    let path = path.strip_prefix("src/")?;
    Some(path.split_once('/').filter(|(first, _)| CRATES.contains(first)).map_or(path, |(_, rest)| rest))
}

/// The top-level module that a file belongs to.
fn top_module(path: &str) -> Option<&str> {
    Some(in_crate(path)?.split('/').next()?.trim_end_matches(".rs"))
}

/// The positions of a module's crate and layer in [`LAYERS`].
fn place_of(module: &str) -> Option<(usize, usize)> {
    let layer_in = |layers: &[&[&str]]| layers.iter().position(|layer| layer.contains(&module));
    LAYERS.iter().enumerate().find_map(|(at, layers)| Some((at, layer_in(layers)?)))
}

/// The entry of [`NODE_LAYERS`] for a path below `node`. The two halves of `outbox` are in different layers.
fn node_part(path: &[&str]) -> String {
    let is_own_part = path[0] == "outbox" || path.starts_with(&["upkeep", "disk_space"]);
    path[..if is_own_part { path.len().min(2) } else { 1 }].join("::")
}

/// The directory of the modules that a file declares.
pub fn directory_of_submodules(path: &str) -> String {
    let stem = path.strip_suffix(".rs").unwrap_or(path);
    let own = ["/mod", "/lib", "/main"].iter().find_map(|name| stem.strip_suffix(name));
    own.unwrap_or(stem).to_owned()
}

struct Findings<'a> {
    source: &'a Source,
    found: Vec<Finding>,
}

impl Findings<'_> {
    fn add(&mut self, line: usize, rule: &'static str, message: impl Into<String>) {
        self.found.push(Finding { path: self.source.path.clone(), line, rule, message: message.into() });
    }

    fn header(&mut self) {
        if !self.source.lines.first().is_some_and(|line| line.starts_with("//! ")) {
            let message = "begin with //!: the purpose of the file, what it promises, what it must never do";
            self.add(1, "header", message);
        }
    }

    fn lengths(&mut self) {
        let source = self.source;
        for (number, line) in source.lines.iter().enumerate() {
            let chars = line.chars().count();
            if chars > LINE_CHARS_MAX {
                let message = format!("{chars} characters, at most {LINE_CHARS_MAX}: wrap it");
                self.add(number + 1, "long line", message);
            }
        }
        let (lines, max) = match source.path.as_str() {
            "src/main.rs" => (source.lines.len(), MAIN_LINES_MAX),
            _ => (source.lines_without_tests(), FILE_LINES_MAX),
        };
        let excused = source.lines.iter().take(40).any(|line| line.starts_with("//! tidy: long file: "));
        if lines >= max && !excused {
            self.add(1, "long file", format!("{lines} lines without tests, under {max} expected: split it"));
        }
    }

    fn functions(&mut self) {
        let source = self.source;
        for at in 0..source.tokens.len() {
            let named = source.tokens.get(at + 1).is_some_and(|token| token.text != "(");
            if source.tokens[at].text != "fn" || !named {
                continue;
            }
            let Some(open) = source.body_of(at) else { continue };
            let first = source.tokens[at].line;
            // Blank lines and comments have no tokens.
            let code = &source.tokens[at..=source.closing(open)];
            let lines = code.chunk_by(|one, next| one.line == next.line).count();

            if lines >= FUNCTION_LINES_MAX && !source.comments_at(first).contains("tidy: long function: ") {
                let name = &source.tokens[at + 1].text;
                let message = format!(
                    "{name} has {lines} lines of code, under {FUNCTION_LINES_MAX} expected: split it"
                );
                self.add(first, "long function", message);
            }
        }
    }

    fn names(&mut self) {
        let source = self.source;
        let empty = |name: &str| words(name).find(|word| EMPTY_NAMES.contains(&word.as_str()));
        if let Some(word) = source.path.split('/').find_map(|part| empty(part.trim_end_matches(".rs"))) {
            self.add(1, "name", format!("{word:?} in the path is too vague: name the contents"));
        }
        for pair in source.tokens.windows(2) {
            let declares =
                matches!(pair[0].text.as_str(), "struct" | "enum" | "trait" | "fn" | "mod" | "type");
            if let Some(word) = empty(&pair[1].text).filter(|_| declares) {
                let message = format!("{word:?} in {} is too vague: name the purpose", pair[1].text);
                self.add(pair[1].line, "name", message);
            }
        }
    }

    fn unfinished(&mut self) {
        for pair in self.source.tokens.windows(2) {
            if pair[1].text == "!" && UNFINISHED.contains(&pair[0].text.as_str()) {
                self.add(pair[0].line, "unfinished", format!("remove {}! and finish the code", pair[0].text));
            }
        }
    }

    fn reasons(&mut self) {
        let source = self.source;
        for (at, token) in source.tokens.iter().enumerate() {
            let explained = || comment_words(&source.comments_at(token.line)) >= REASON_CHARS_MIN;
            let is_method = at > 0 && source.tokens[at - 1].text == ".";
            let in_attribute = at > 1 && source.tokens[at - 1].text == "[";
            match token.text.as_str() {
                "unsafe" if !in_attribute && !explained() => {
                    self.add(token.line, "reason", "say in a comment above why this is sound");
                }
                "allow" if in_attribute && !explained() && !self.attribute_has_reason(at) => {
                    self.add(token.line, "reason", "say in a comment above why this lint is wrong here");
                }
                "unwrap"
                    if is_method
                        && source.starts_with(at + 1, &["(", ")"])
                        && !source.in_tests(token.line) =>
                {
                    let reason = "use expect(\"why this cannot fail\"), or return an error";
                    self.add(token.line, "reason", reason);
                }
                "expect" if is_method && !source.in_tests(token.line) => {
                    let message = source.tokens.get(at + 2).and_then(|token| token.literal.as_ref());
                    if message.is_some_and(|text| text.len() < REASON_CHARS_MIN) && !explained() {
                        self.add(token.line, "reason", "let the message say why this cannot fail");
                    }
                }
                _ => {}
            }
        }
    }

    /// Whether the attribute around the token at `at` has `reason = "..."`.
    fn attribute_has_reason(&self, at: usize) -> bool {
        let end = self.source.closing(at - 1);
        (at..end).any(|at| self.source.starts_with(at, &["reason", "="]))
    }

    fn arrows(&mut self) {
        let source = self.source;
        let Some(module) = top_module(&source.path) else { return };
        let Some(path) = in_crate(&source.path) else { return };
        let is_layered = source.path != format!("src/{path}") && !["lib", "build"].contains(&module);
        if is_layered && place_of(module).is_none() {
            self.add(1, "arrow", format!("add {module} to LAYERS in tests/tidy/rules.rs"));
        }
        let inside = path.split('/').count() - usize::from(path.ends_with("/mod.rs"));
        for Path { line, parts } in source.paths() {
            let supers = parts.iter().take_while(|part| **part == "super").count();
            let target = match parts[0] {
                "crate" | "statehouse" => &parts[1..],
                "super" if supers >= inside => &parts[supers..],
                _ => continue,
            };
            let Some(name) = target.first().filter(|name| **name != module) else { continue };
            let places = place_of(module).zip(place_of(name));
            let is_above = places.is_some_and(|(own, other)| own.0 == other.0 && other.1 <= own.1);
            let is_forbidden = FORBIDDEN.iter().any(|(user, used)| *user == module && used.contains(name));
            if (is_above || is_forbidden) && !source.in_tests(line) {
                let message =
                    format!("{module} must not use {name} (LAYERS and FORBIDDEN in tests/tidy/rules.rs)");
                self.add(line, "arrow", message);
            }
        }
    }

    /// Dependencies between the parts of `src/server/node`.
    fn node_arrows(&mut self) {
        let source = self.source;
        let Some(inside) = source.path.strip_prefix("src/server/node/") else { return };
        let part = &*node_part(&Vec::from_iter(inside.trim_end_matches(".rs").split('/')));
        let layer_of = |name: &str| NODE_LAYERS.iter().position(|layer| layer.contains(&name));
        let Some(layer) = layer_of(part) else {
            if part != "simulation" {
                self.add(1, "arrow", format!("add node::{part} to NODE_LAYERS in tests/tidy/rules.rs"));
            }
            return;
        };
        let own = directory_of_submodules(&source.path);
        let own: Vec<&str> = own.split('/').skip(2).collect();
        for Path { line, parts } in source.paths() {
            let supers = parts.iter().take_while(|part| **part == "super").count();
            let target = match parts[0] {
                "crate" => parts[1..].to_vec(),
                "super" if supers <= own.len() => [&own[..own.len() - supers], &parts[supers..]].concat(),
                _ => continue,
            };
            let other = match target[..] {
                ["node", "Node", ..] | ["Node", ..] => "facade",
                ["node", _, ..] => &*node_part(&target[1..]),
                _ => continue,
            };
            let is_below = layer_of(other).is_none_or(|other| other > layer) || NODE_SHARED.contains(&other);
            if other != part && !is_below && !source.in_tests(line) {
                let message =
                    format!("node::{part} must not use node::{other} (NODE_LAYERS in tests/tidy/rules.rs)");
                self.add(line, "arrow", message);
            }
        }
    }

    /// A method of `Node` can call every part, so the order of the parts would not hold for it.
    fn node_methods(&mut self) {
        let source = self.source;
        if !source.path.starts_with("src/server/node/") || source.path.starts_with(NODE_FACADE) {
            return;
        }
        for (at, token) in source.tokens.iter().enumerate() {
            if matches!(token.text.as_str(), "impl" | "for") && source.starts_with(at + 1, &["Node", "{"]) {
                let message = format!("only {NODE_FACADE} adds methods to Node: add this one to a part");
                self.add(token.line, "facade", message);
            }
        }
    }

    fn libraries(&mut self) {
        let source = self.source;
        let Some(module) = top_module(&source.path) else { return };
        for Path { line, parts } in source.paths() {
            let in_tests = source.in_tests(line);
            if PURE.contains(&module) && !in_tests && IMPURE.iter().any(|impure| parts.starts_with(impure)) {
                let message = format!("{module} is pure: it must not use {}", parts.join("::"));
                self.add(line, "library", message);
                continue;
            }
            let may = |foreign: &&Foreign| {
                (in_tests && foreign.tests_may)
                    || foreign.only_in.iter().any(|place| source.path.starts_with(place))
            };
            let broken =
                FOREIGN.iter().filter(|foreign| names(foreign.path, &parts)).find(|foreign| !may(foreign));
            if let Some(foreign) = broken {
                let message = format!(
                    "{} may be named only in {:?}: {}",
                    parts.join("::"),
                    foreign.only_in,
                    foreign.instead
                );
                self.add(line, "library", message);
            }
        }
    }
}

/// Whether `parts` begin with `pattern`, or end with it after its `*`.
fn names(pattern: &[&str], parts: &[&str]) -> bool {
    match pattern {
        ["*", end @ ..] => parts.ends_with(end),
        start => parts.starts_with(start),
    }
}

/// The length of a comment without its markers.
fn comment_words(comment: &str) -> usize {
    comment.trim_matches(|c: char| c == '/' || c == '!' || c == '*' || c.is_whitespace()).len()
}

/// The words of a name, in lower case: of `snake_case` and of `CamelCase`.
pub fn words(name: &str) -> impl Iterator<Item = String> {
    let mut words = vec![String::new()];
    for c in name.chars() {
        if c == '_' || c == '.' || c.is_uppercase() {
            words.push(String::new());
        }
        if c.is_alphanumeric() {
            words.last_mut().expect("there is always one word").extend(c.to_lowercase());
        }
    }
    words.into_iter().filter(|word| !word.is_empty())
}
