//! Explains the Rust code that cannot work in a machine: crates without a source of random bytes, bindings to
//! JavaScript, and the functions of the standard library that panic on this target.

use std::path::Path;

use anyhow::{Context, bail};
use serde_json::Value;
use wasmparser::{Parser, Payload};

use crate::origin;
use crate::terminal::output;

/// The message with which the standard library's clocks panic. The linker keeps it only if they are called.
const CLOCK_PANIC: &[u8] = b"time not implemented on this platform";
/// The same for `thread::sleep`, with the file in which it panics, because a program can have these words.
const SLEEP_PANIC: &[u8] = b"can't sleep";
const SLEEP_FILE: &[u8] = b"unsupported";
/// The usual ways to reach them, for finding the line in the project.
const CLOCK_CALLS: &[&str] = &["::now()", "::now_utc()", "::now_v7()", ".elapsed()"];

/// The linker keeps this message only in a program that prints.
const PRINT_PANIC: &[u8] = b"failed printing to";
const PRINT_CALLS: &[&str] = &["println!", "print!", "dbg!"];

/// The setting in `[package.metadata.statehouse]` for programs that contain such a call but never make it.
const ALLOW_TIME: &str = "allow-std-time";

/// A setting that a dependency needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The feature `random` of the library.
    RandomBytes,
    /// A feature of `uuid`.
    UuidSource,
    /// The removal of a feature that uses JavaScript.
    NoJavaScript,
}

impl Need {
    /// Recognises the errors among cargo's messages that recommend a web browser's source of random bytes.
    pub fn of(message: &Value) -> Option<Need> {
        if message["message"]["level"] != "error" {
            return None;
        }
        match (message["target"]["name"].as_str()?, message["message"]["rendered"].as_str()?) {
            // Its further errors follow from the first.
            ("getrandom", text) if text.contains("not supported by") || text.contains("`imp`") => {
                Some(Need::RandomBytes)
            }
            ("uuid", text) if text.contains("source of randomness") || text.contains("RngImp") => {
                Some(Need::UuidSource)
            }
            (_, text) if text.contains("undefined symbol: __getrandom_") => Some(Need::RandomBytes),
            _ => None,
        }
    }

    /// States the cause and the remedy, for the project in `directory`.
    pub fn advice(self, directory: &Path) -> String {
        let chain =
            |name| origin::chain(name, directory).map(|chain| format!(" ({chain})")).unwrap_or_default();
        match self {
            Need::RandomBytes => format!(
                "the crate getrandom{} has no source of random bytes: enable the feature `random` of \
                 statehouse-guest in Cargo.toml",
                chain("getrandom")
            ),
            Need::UuidSource => format!(
                "the crate uuid{} has no source of random bytes: enable its feature `rng-getrandom`, and the \
                 feature `random` of statehouse-guest, in Cargo.toml",
                chain("uuid")
            ),
            Need::NoJavaScript => format!(
                "the crate wasm-bindgen{} calls JavaScript, which a machine does not have: disable the \
                 feature that needs it, such as `js` of uuid and getrandom, or `wasmbind` of chrono (by \
                 `default-features = false`)",
                chain("wasm-bindgen")
            ),
        }
    }
}

/// Checks the core module of the project in `directory` for calls that can only fail.
pub fn check(core: &[u8], directory: &Path) -> anyhow::Result<()> {
    let (mut reads_clock, mut sleeps, mut prints) = (false, false, false);
    for payload in Parser::new(0).parse_all(core) {
        match payload.context("the core module cannot be read")? {
            Payload::ImportSection(section) => {
                for import in section.into_imports().flatten() {
                    if import.module.starts_with("__wbindgen") {
                        bail!("{}", Need::NoJavaScript.advice(directory));
                    }
                    if import.name.starts_with("__getrandom_") {
                        bail!("{}", Need::RandomBytes.advice(directory));
                    }
                }
            }
            Payload::DataSection(section) => {
                for segment in section.into_iter().flatten() {
                    let has = |text: &[u8]| segment.data.windows(text.len()).any(|part| part == text);
                    reads_clock |= has(CLOCK_PANIC);
                    prints |= has(PRINT_PANIC);
                    sleeps |= has(SLEEP_PANIC) && has(SLEEP_FILE);
                }
            }
            _ => {}
        }
    }
    if prints && let Some(place) = origin::line_with(&directory.join("src"), PRINT_CALLS, directory) {
        output::notice(format_args!(
            "warning: {place}: Rust discards what a machine prints: for a line in `statehouse machine logs`, \
             call `log(level, message)` of the context or the view"
        ));
    }
    let (function, calls, remedy) = match (reads_clock, sleeps) {
        (false, false) => return Ok(()),
        _ if allows_time(directory) => return Ok(()),
        (true, _) => (
            "`SystemTime::now` or `Instant::now`",
            CLOCK_CALLS,
            "take the time from `time_ms()` of the input or the query",
        ),
        (false, true) => ("`thread::sleep`", &["sleep("][..], "use a lease as a timer"),
    };
    let place = origin::line_with(&directory.join("src"), calls, directory);
    anyhow::bail!(
        "the project or a dependency calls {function}{}, which panics in a machine: {remedy}, or, if that \
         code never runs, set `{ALLOW_TIME} = true` under `[package.metadata.statehouse]` in Cargo.toml",
        place.map(|place| format!(" (see {place})")).unwrap_or_default()
    )
}

/// Whether the project's manifest sets [`ALLOW_TIME`].
fn allows_time(directory: &Path) -> bool {
    let setting = || {
        let manifest: toml::Table =
            std::fs::read_to_string(directory.join("Cargo.toml")).ok()?.parse().ok()?;
        manifest.get("package")?.get("metadata")?.get("statehouse")?.get(ALLOW_TIME)?.as_bool()
    };
    setting() == Some(true)
}
