//! The small part of WASI that language runtimes need, made deterministic.
//!
//! Clocks show the log's time, which stands still during a call. An input's random bytes are derived from the
//! machine's seed and the input's position in the log, and those of a query from the system's entropy.
//! Standard output and error go to the node's log. There are no arguments, no environment variables, no
//! files, and nothing to wait for: all other functions of an allowed interface trap when they are called. So
//! do all functions of the network, for components that may import it.
//!
//! During instantiation the time is zero and the random bytes are constant, because the batch is not known
//! yet.
//!
//! Must never use a clock, a file or a socket of this computer, nor its entropy for an input.

use wasmtime::component::{ComponentType, Linker, LinkerInstance, Lower, Resource, ResourceType, WasmList};
use wasmtime::{Result, bail};

use super::rewind::{HandleKind, HandleTable};
use super::store_data::{Caller, Data, charge_call};
use crate::machine::call::limits::LOG_LINE_BYTES_MAX;
use crate::machine::call::{CallState, LogLevel};
use crate::time;

/// The interfaces of WASI 0.2 that a component may import. Those not listed are refused at upload.
pub const ALLOWED: &[&str] = &[
    "wasi:cli/environment",
    "wasi:cli/exit",
    "wasi:cli/stderr",
    "wasi:cli/stdin",
    "wasi:cli/stdout",
    "wasi:cli/terminal-input",
    "wasi:cli/terminal-output",
    "wasi:cli/terminal-stderr",
    "wasi:cli/terminal-stdin",
    "wasi:cli/terminal-stdout",
    "wasi:clocks/monotonic-clock",
    "wasi:clocks/wall-clock",
    "wasi:filesystem/preopens",
    "wasi:filesystem/types",
    "wasi:io/error",
    "wasi:io/poll",
    "wasi:io/streams",
    "wasi:random/insecure",
    "wasi:random/insecure-seed",
    "wasi:random/random",
];

/// The interfaces of the network. Only components made of shared libraries may import them, and every call
/// traps.
const SOCKETS: &str = "wasi:sockets/";

/// The version of these functions. A test compares it with the [`rules`](super::rules): it must be raised
/// with every change of their results or fuel costs.
#[cfg(test)]
pub const EDITION: u32 = 2;

/// Maximum number of random bytes for one call of a function.
const RANDOM_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of the error output that is kept of a call.
const LAST_WORDS_BYTES_MAX: usize = 2 << 10;
/// Go begins its report of a crash with one of these. The cause and the innermost frames come first.
const GO_CRASH_PREFIXES: [&str; 2] = ["panic: ", "fatal error: "];
/// Go may explain a fatal error just before its prefix, as in "runtime: out of memory".
const GO_PREAMBLE_BYTES_MAX: usize = 200;
/// The number of bytes that `check-write` allows at once.
const STREAM_BYTES_MAX: u64 = 64 << 10;

/// Whether a component may import `name`, such as `wasi:io/streams@0.2.3`.
pub fn is_allowed(name: &str) -> bool {
    interface_of(name).is_some_and(|interface| ALLOWED.contains(&interface))
}

/// Whether `name` is an interface of the network, such as `wasi:sockets/tcp@0.2.3`.
pub fn is_network(name: &str) -> bool {
    interface_of(name).is_some_and(|interface| interface.starts_with(SOCKETS))
}

/// Returns the interface of `name` without its version, if that is one of WASI 0.2.
fn interface_of(name: &str) -> Option<&str> {
    let (interface, version) = name.split_once('@')?;
    version.starts_with("0.2.").then_some(interface)
}

/// The purpose of a call, from which its random bytes are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RandomScope {
    /// The instance is being created.
    Instantiation,
    /// An input, by its index and offset.
    Input(u64, u32),
    /// A query of the state at an index.
    Query(u64),
    /// A snapshot is saved or restored.
    Snapshot,
}

/// The state of the WASI functions, for one instance.
pub struct Wasi {
    /// For a machine without a secret seed.
    seed: [u8; 32],
    time_ms: u64,
    occasion: RandomScope,
    /// Created when the call first needs random bytes.
    random: Option<blake3::OutputReader>,
    /// Incomplete lines of standard output and error.
    lines: [Vec<u8>; 2],
    /// Those that the instantiation has left. They count among the lines of a pristine instance's call.
    initial_lines: [Vec<u8>; 2],
    pub(super) handles: HandleTable,
    /// The end of what the current call wrote to standard error or logged as an error, which usually explains
    /// a trap. For diagnostics only; no outcome depends on it.
    last_words: Vec<u8>,
    is_go_crash: bool,
}

impl Wasi {
    /// Creates the state for a new instance of the machine with this seed.
    pub fn new(seed: [u8; 32]) -> Wasi {
        Wasi {
            seed,
            time_ms: 0,
            occasion: RandomScope::Instantiation,
            random: None,
            lines: Default::default(),
            initial_lines: Default::default(),
            handles: HandleTable::default(),
            last_words: Vec::new(),
            is_go_crash: false,
        }
    }

    /// Takes the place of the secret seed, for a machine without one.
    pub fn seed(&self) -> [u8; 32] {
        self.seed
    }

    /// Takes the present lines as those of a pristine instance.
    pub(super) fn keep_present(&mut self) {
        self.initial_lines.clone_from(&self.lines);
    }

    /// Returns to those lines.
    pub(super) fn rewind(&mut self) {
        self.lines.clone_from(&self.initial_lines);
    }

    /// Drops the lines that the instantiation has left, for an instance that continues another.
    pub(super) fn forget_lines(&mut self) {
        self.lines = Default::default();
    }

    /// Begins a call.
    pub fn begin(&mut self, time_ms: u64, occasion: RandomScope) {
        self.time_ms = time_ms;
        self.occasion = occasion;
        self.random = None;
        self.is_go_crash = false;
        self.last_words.clear();
    }

    /// Ends a call. Incomplete lines are logged as they are.
    pub fn finish(&mut self, call_state: &mut CallState) {
        for stream in [Stream::Stdout, Stream::Stderr] {
            self.end_line(Some(call_state), stream);
        }
    }

    /// Records error output, of which only the end is kept, or the beginning of Go's report of a crash.
    pub fn note_error(&mut self, text: &[u8]) {
        // Go's runtime writes the prefix by itself, unlike a program that prints the same words.
        if !self.is_go_crash && GO_CRASH_PREFIXES.iter().any(|prefix| prefix.as_bytes() == text) {
            self.is_go_crash = true;
            let kept = if text == b"panic: " { 0 } else { GO_PREAMBLE_BYTES_MAX };
            while self.last_words.len() > kept {
                let line_end = self.last_words.iter().position(|byte| *byte == b'\n');
                self.last_words.drain(..line_end.map_or(self.last_words.len(), |at| at + 1));
            }
        }
        if self.is_go_crash {
            let room = LAST_WORDS_BYTES_MAX - self.last_words.len();
            return self.last_words.extend(text.iter().take(room));
        }
        self.last_words.extend_from_slice(&text[text.len().saturating_sub(LAST_WORDS_BYTES_MAX)..]);
        let over = self.last_words.len().saturating_sub(LAST_WORDS_BYTES_MAX);
        self.last_words.drain(..over);
    }

    /// Returns the end of the current call's error output.
    pub fn last_words(&self) -> String {
        String::from_utf8_lossy(&self.last_words).trim().to_owned()
    }

    /// Only the first use in a call needs its `key`, which a machine without a secret seed lacks.
    fn fill(&mut self, key: Option<[u8; 32]>, bytes: &mut [u8]) {
        let stream = || random_stream(&key.unwrap_or(self.seed), self.occasion);
        self.random.get_or_insert_with(stream).fill(bytes);
    }

    /// Writes to standard error.
    pub fn print_error(&mut self, call_state: Option<&mut CallState>, bytes: &[u8]) {
        self.print(call_state, Stream::Stderr, bytes);
    }

    fn print(&mut self, mut call_state: Option<&mut CallState>, stream: Stream, bytes: &[u8]) {
        if stream == Stream::Stderr {
            self.note_error(bytes);
        }
        for &byte in bytes {
            if byte == b'\n' || self.lines[stream as usize].len() == LOG_LINE_BYTES_MAX / 4 {
                self.end_line(call_state.as_deref_mut(), stream);
            }
            if byte != b'\n' {
                self.lines[stream as usize].push(byte);
            }
        }
    }

    /// Logs the current line of `stream`. Lines over the contract's limit, and those printed during
    /// instantiation, are dropped without an error, because language runtimes print without checking whether
    /// they may.
    fn end_line(&mut self, call_state: Option<&mut CallState>, stream: Stream) {
        let line = std::mem::take(&mut self.lines[stream as usize]);
        if let Some(call_state) = call_state.filter(|_| !line.is_empty()) {
            let level = if stream == Stream::Stderr { LogLevel::Warn } else { LogLevel::Info };
            let _ = call_state.log(level, String::from_utf8_lossy(&line).into_owned());
        }
    }
}

fn note_volatile(data: &Data) {
    if let Some(call_state) = &data.call_state {
        call_state.note_volatile();
    }
}

fn fill_random(data: &mut Data, bytes: &mut [u8]) -> Result<()> {
    let mut key = None;
    if data.call_state.is_some() && data.wasi.random.is_none() {
        key = data.ask(|call_state| {
            call_state.note_random();
            Ok(call_state.random_key(time::secret)?)
        })?;
    }
    data.wasi.fill(key, bytes);
    Ok(())
}

fn random_u64(data: &mut Data) -> Result<u64> {
    let mut bytes = [0; 8];
    fill_random(data, &mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn random_stream(seed: &[u8; 32], occasion: RandomScope) -> blake3::OutputReader {
    let (key, kind, index, offset) = match occasion {
        RandomScope::Instantiation => (&[0; 32], 0u8, 0, 0),
        RandomScope::Input(index, offset) => (seed, 1, index, offset),
        RandomScope::Query(index) => (seed, 2, index, 0),
        RandomScope::Snapshot => (seed, 3, 0, 0),
    };
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(&[kind]).update(&index.to_le_bytes()).update(&offset.to_le_bytes());
    hasher.finalize_xof()
}

/// Standard output or error. Its number is the lowest bit in the representation of the guest's handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stream {
    Stdout = 0,
    Stderr = 1,
}

/// `wasi:io/streams.output-stream`: its representation has a [`Stream`].
pub struct OutputStream;
/// `wasi:io/streams.input-stream`: always at its end.
pub struct InputStream;
/// `wasi:io/error.error`: never created.
pub struct IoError;
/// `wasi:io/poll.pollable`: always ready.
pub struct Pollable;
/// `wasi:filesystem/types.descriptor`: never created for a machine.
pub struct Descriptor;
/// `wasi:cli/terminal-*`: never created.
struct Terminal;

/// `wasi:io/streams.stream-error`.
#[derive(ComponentType, Lower)]
#[component(variant)]
pub enum StreamError {
    /// Never created, because writes cannot fail.
    #[component(name = "last-operation-failed")]
    #[expect(dead_code, reason = "the type must have the case that the interface names")]
    LastOperationFailed(Resource<IoError>),
    /// The stream is at its end.
    #[component(name = "closed")]
    Closed,
}

#[derive(ComponentType, Lower)]
#[component(record)]
struct Datetime {
    seconds: u64,
    nanoseconds: u32,
}

/// Links those functions of the interface `name` (with its version) that do not merely trap.
pub fn link(linker: &mut Linker<Data>, name: &str) -> Result<()> {
    let Some(interface) = interface_of(name).filter(|_| is_allowed(name) || is_network(name)) else {
        bail!("the import {name} is not allowed")
    };
    let mut instance = linker.instance(name)?;
    link_used_resources(&mut instance, interface)?;
    match interface {
        "wasi:cli/environment" => link_environment(&mut instance),
        "wasi:cli/stdin" => instance.func_wrap("get-stdin", |caller: Caller, (): ()| {
            new_handle::<InputStream>(caller, HandleKind::InputStream, 0)
        }),
        "wasi:cli/stdout" => link_stream(&mut instance, "get-stdout", Stream::Stdout),
        "wasi:cli/stderr" => link_stream(&mut instance, "get-stderr", Stream::Stderr),
        "wasi:cli/terminal-input" => resource::<Terminal>(&mut instance, "terminal-input"),
        "wasi:cli/terminal-output" => resource::<Terminal>(&mut instance, "terminal-output"),
        "wasi:cli/terminal-stdin" => link_terminal(&mut instance, "get-terminal-stdin"),
        "wasi:cli/terminal-stdout" => link_terminal(&mut instance, "get-terminal-stdout"),
        "wasi:cli/terminal-stderr" => link_terminal(&mut instance, "get-terminal-stderr"),
        "wasi:clocks/monotonic-clock" => link_monotonic_clock(&mut instance),
        "wasi:clocks/wall-clock" => link_wall_clock(&mut instance),
        "wasi:filesystem/types" => resource::<Descriptor>(&mut instance, "descriptor"),
        "wasi:filesystem/preopens" => instance.func_wrap("get-directories", |_: Caller, (): ()| {
            Ok((Vec::<(Resource<Descriptor>, String)>::new(),))
        }),
        "wasi:io/error" => resource::<IoError>(&mut instance, "error"),
        "wasi:io/poll" => link_poll(&mut instance),
        "wasi:io/streams" => link_streams(&mut instance),
        "wasi:random/random" => link_random(&mut instance, "get-random-bytes", "get-random-u64"),
        "wasi:random/insecure" => {
            link_random(&mut instance, "get-insecure-random-bytes", "get-insecure-random-u64")
        }
        "wasi:random/insecure-seed" => instance.func_wrap("insecure-seed", |mut caller: Caller, (): ()| {
            charge_call(&mut caller, 16)?;
            Ok(((random_u64(caller.data_mut())?, random_u64(caller.data_mut())?),))
        }),
        // Allowed, but every function traps.
        _ => Ok(()),
    }
}

/// Links the resources that an interface uses from others. A component imports them from both, as one type.
fn link_used_resources(instance: &mut LinkerInstance<Data>, interface: &str) -> Result<()> {
    match interface {
        "wasi:cli/stdin" => resource::<InputStream>(instance, "input-stream"),
        "wasi:cli/stdout" | "wasi:cli/stderr" => resource::<OutputStream>(instance, "output-stream"),
        "wasi:cli/terminal-stdin" => resource::<Terminal>(instance, "terminal-input"),
        "wasi:cli/terminal-stdout" | "wasi:cli/terminal-stderr" => {
            resource::<Terminal>(instance, "terminal-output")
        }
        "wasi:clocks/monotonic-clock" => resource::<Pollable>(instance, "pollable"),
        "wasi:filesystem/preopens" => resource::<Descriptor>(instance, "descriptor"),
        "wasi:filesystem/types" => {
            resource::<InputStream>(instance, "input-stream")?;
            resource::<OutputStream>(instance, "output-stream")?;
            resource::<IoError>(instance, "error")
        }
        "wasi:io/streams" => {
            resource::<IoError>(instance, "error")?;
            resource::<Pollable>(instance, "pollable")
        }
        "wasi:sockets/tcp" => {
            resource::<InputStream>(instance, "input-stream")?;
            resource::<OutputStream>(instance, "output-stream")?;
            resource::<Pollable>(instance, "pollable")
        }
        "wasi:sockets/udp" | "wasi:sockets/ip-name-lookup" => resource::<Pollable>(instance, "pollable"),
        _ => Ok(()),
    }
}

fn resource<T: 'static>(instance: &mut LinkerInstance<Data>, name: &str) -> Result<()> {
    instance.resource(name, ResourceType::host::<T>(), |mut caller, representation| {
        caller.data_mut().wasi.handles.note_drop(representation);
        Ok(())
    })
}

/// Makes a handle. A rewind must know of each, so no other function may.
fn new_handle<T: 'static>(mut caller: Caller, kind: HandleKind, bit: u32) -> Result<(Resource<T>,)> {
    Ok((Resource::new_own(caller.data_mut().wasi.handles.push((kind, bit))),))
}

fn link_environment(instance: &mut LinkerInstance<Data>) -> Result<()> {
    instance.func_wrap("get-environment", |_: Caller, (): ()| Ok((Vec::<(String, String)>::new(),)))?;
    instance.func_wrap("get-arguments", |_: Caller, (): ()| Ok((Vec::<String>::new(),)))?;
    instance.func_wrap("initial-cwd", |_: Caller, (): ()| Ok((None::<String>,)))
}

fn link_terminal(instance: &mut LinkerInstance<Data>, name: &str) -> Result<()> {
    instance.func_wrap(name, |_: Caller, (): ()| Ok((None::<Resource<Terminal>>,)))
}

fn link_stream(instance: &mut LinkerInstance<Data>, name: &str, stream: Stream) -> Result<()> {
    instance.func_wrap(name, move |caller: Caller, (): ()| {
        new_handle::<OutputStream>(caller, HandleKind::OutputStream, stream as u32)
    })
}

fn link_monotonic_clock(instance: &mut LinkerInstance<Data>) -> Result<()> {
    instance.func_wrap("now", |mut caller: Caller, (): ()| {
        charge_call(&mut caller, 8)?;
        note_volatile(caller.data());
        // The time is 0 during instantiation, and Go's runtime takes that for a broken clock.
        Ok((caller.data().wasi.time_ms.wrapping_mul(1_000_000).max(1),))
    })?;
    instance.func_wrap("resolution", |_: Caller, (): ()| Ok((1_000_000u64,)))
}

fn link_wall_clock(instance: &mut LinkerInstance<Data>) -> Result<()> {
    instance.func_wrap("now", |mut caller: Caller, (): ()| {
        charge_call(&mut caller, 12)?;
        note_volatile(caller.data());
        let time_ms = caller.data().wasi.time_ms;
        // Less than 1000 times a million, so it fits.
        let nanoseconds = (time_ms % 1_000) as u32 * 1_000_000;
        Ok((Datetime { seconds: time_ms / 1_000, nanoseconds },))
    })?;
    instance
        .func_wrap("resolution", |_: Caller, (): ()| Ok((Datetime { seconds: 0, nanoseconds: 1_000_000 },)))
}

fn link_random(instance: &mut LinkerInstance<Data>, bytes: &str, number: &str) -> Result<()> {
    instance.func_wrap(bytes, |mut caller: Caller, (len,): (u64,)| {
        if len > RANDOM_BYTES_MAX {
            bail!("{len} random bytes were asked for, at most {RANDOM_BYTES_MAX}");
        }
        charge_call(&mut caller, len as usize)?;
        let mut random = vec![0; len as usize];
        fill_random(caller.data_mut(), &mut random)?;
        Ok((random,))
    })?;
    instance.func_wrap(number, |mut caller: Caller, (): ()| {
        charge_call(&mut caller, 8)?;
        Ok((random_u64(caller.data_mut())?,))
    })
}

fn link_poll(instance: &mut LinkerInstance<Data>) -> Result<()> {
    resource::<Pollable>(instance, "pollable")?;
    instance.func_wrap("[method]pollable.ready", |mut caller: Caller, (_,): (Resource<Pollable>,)| {
        charge_call(&mut caller, 0)?;
        Ok((true,))
    })?;
    instance.func_wrap("[method]pollable.block", |mut caller: Caller, (_,): (Resource<Pollable>,)| {
        charge_call(&mut caller, 0)
    })?;
    instance.func_wrap("poll", |mut caller: Caller, (list,): (Vec<Resource<Pollable>>,)| {
        charge_call(&mut caller, list.len() * 4)?;
        let ready: Vec<u32> = (0..).take(list.len()).collect();
        Ok((ready,))
    })
}

type Written = (Result<(), StreamError>,);

fn link_streams(instance: &mut LinkerInstance<Data>) -> Result<()> {
    resource::<InputStream>(instance, "input-stream")?;
    resource::<OutputStream>(instance, "output-stream")?;
    for name in ["[method]output-stream.write", "[method]output-stream.blocking-write-and-flush"] {
        instance.func_wrap(name, write)?;
    }
    for name in ["[method]output-stream.flush", "[method]output-stream.blocking-flush"] {
        instance.func_wrap(name, |mut caller: Caller, (_,): (Resource<OutputStream>,)| {
            charge_call(&mut caller, 0)?;
            Ok::<Written, _>((Ok(()),))
        })?;
    }
    instance.func_wrap(
        "[method]output-stream.check-write",
        |mut caller: Caller, (_,): (Resource<OutputStream>,)| {
            charge_call(&mut caller, 0)?;
            Ok((Ok::<u64, StreamError>(STREAM_BYTES_MAX),))
        },
    )?;
    instance.func_wrap("[method]output-stream.subscribe", subscribe::<OutputStream>)?;
    for name in ["[method]input-stream.read", "[method]input-stream.blocking-read"] {
        instance.func_wrap(name, |mut caller: Caller, (_, _): (Resource<InputStream>, u64)| {
            charge_call(&mut caller, 0)?;
            Ok((Err::<Vec<u8>, _>(StreamError::Closed),))
        })?;
    }
    instance.func_wrap("[method]input-stream.subscribe", subscribe::<InputStream>)
}

fn subscribe<T: 'static>(mut caller: Caller, _: (Resource<T>,)) -> Result<(Resource<Pollable>,)> {
    charge_call(&mut caller, 0)?;
    new_handle(caller, HandleKind::Pollable, 0)
}

fn write(mut caller: Caller, (to, content): (Resource<OutputStream>, WasmList<u8>)) -> Result<Written> {
    charge_call(&mut caller, content.len())?;
    let bytes = content.as_le_slice(&caller).to_vec();
    let stream = if to.rep() & 1 == Stream::Stderr as u32 { Stream::Stderr } else { Stream::Stdout };
    let Data { call_state, wasi, .. } = caller.data_mut();
    wasi.print(call_state.as_mut(), stream, &bytes);
    Ok((Ok(()),))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_bytes(seed: u8, occasion: RandomScope) -> [u8; 16] {
        let mut wasi = Wasi::new([seed; 32]);
        wasi.begin(5, occasion);
        let mut bytes = [0; 16];
        wasi.fill(None, &mut bytes);
        bytes
    }

    #[test]
    fn randomness_follows_machine_index_and_offset() {
        let base = some_bytes(1, RandomScope::Input(7, 3));
        assert_eq!(base, some_bytes(1, RandomScope::Input(7, 3)));
        for other in [
            some_bytes(2, RandomScope::Input(7, 3)),
            some_bytes(1, RandomScope::Input(8, 3)),
            some_bytes(1, RandomScope::Input(7, 4)),
            some_bytes(1, RandomScope::Query(7)),
        ] {
            assert_ne!(base, other);
        }
    }

    #[test]
    fn an_instance_is_made_with_the_same_randomness_everywhere() {
        assert_eq!(some_bytes(1, RandomScope::Instantiation), some_bytes(2, RandomScope::Instantiation));
    }

    #[test]
    fn the_beginning_of_a_go_panic_is_kept() {
        let mut wasi = Wasi::new([0; 32]);
        for text in ["earlier\n", "panic: ", "no bid\n", &"frame\n".repeat(1_000)] {
            wasi.print(None, Stream::Stderr, text.as_bytes());
        }
        let words = wasi.last_words();
        assert!(words.starts_with("panic: no bid\nframe") && words.len() <= LAST_WORDS_BYTES_MAX, "{words}");
    }

    #[test]
    fn the_explanation_before_a_fatal_error_of_go_is_kept() {
        let mut wasi = Wasi::new([0; 32]);
        for text in ["runtime: cannot allocate\n", "fatal error: ", &"frame\n".repeat(1_000)] {
            wasi.print(None, Stream::Stderr, text.as_bytes());
        }
        assert!(wasi.last_words().starts_with("runtime: cannot allocate\nfatal error: frame"));
    }

    #[test]
    fn the_tail_of_a_calls_standard_error_is_kept() {
        let mut wasi = Wasi::new([0; 32]);
        wasi.print(None, Stream::Stdout, b"not this");
        wasi.print(None, Stream::Stderr, b"panicked at ");
        wasi.print(None, Stream::Stderr, b"lib.rs:3\n");
        assert_eq!(wasi.last_words(), "panicked at lib.rs:3");
        wasi.print(None, Stream::Stderr, &[b'x'; 3 * LAST_WORDS_BYTES_MAX]);
        wasi.print(None, Stream::Stderr, b"end");
        let words = wasi.last_words();
        assert!(words.len() == LAST_WORDS_BYTES_MAX && words.ends_with("xend"), "{words}");
        wasi.begin(0, RandomScope::Query(1));
        assert_eq!(wasi.last_words(), "");
    }

    #[test]
    fn sockets_http_and_other_versions_are_not_allowed() {
        assert!(is_allowed("wasi:io/streams@0.2.3"));
        for name in
            ["wasi:sockets/tcp@0.2.0", "wasi:http/types@0.2.0", "wasi:io/streams@0.3.0", "wasi:io/streams"]
        {
            assert!(!is_allowed(name), "{name}");
        }
        assert!(is_network("wasi:sockets/tcp@0.2.0"));
        assert!(!is_network("wasi:sockets/tcp@0.3.0") && !is_network("wasi:http/types@0.2.0"));
    }
}
