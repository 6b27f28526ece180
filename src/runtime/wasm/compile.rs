//! Compiles modules, and converts core modules into components, in a separate process with limits on memory
//! and time, because some small modules take minutes and gigabytes to compile. The process has the priority
//! of the calling thread, unless it gives way: see `Urgency`.
//!
//! The process counts against the node's budget of memory. When that runs out, the caches shrink first. Then
//! the compilation begins again on one thread, which needs less, and only then is it refused.
//!
//! The parent writes the component to the child's standard input and reads the compiled code from its
//! standard output. The component was validated before (`validate`). If the compiler crashes nevertheless,
//! only the child ends, and the upload is refused.
//!
//! Must never return compiled code that the child did not complete, or an error that hides which limit ended
//! it.
//!
//! # Layout
//! - `local`: the compiler for commands on the developer's computer; `cache`: its code on disk

mod cache;
mod local;

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process};
use wit_component::ComponentEncoder;

pub use self::cache::CodeCache;
pub use self::local::LocalCompiler;
use super::engine::{self, Codegen};
use super::rewind::rewindable::{rewindable, with_images};
use super::{binary, heap};
use crate::memory::{self, ChildMemory, Shortage};
use crate::priority;

/// The hidden subcommand that runs the compiler process.
pub const SUBCOMMAND: &str = "compile-module";

/// The tasks of the process: its first argument.
const COMPILE: &str = "compile";
const COMPILE_PLAIN: &str = "compile-plain";
const COMPILE_DRAFT: &str = "compile-draft";
#[cfg(feature = "pulley")]
const COMPILE_INTERPRETED: &str = "compile-interpreted";
const COMPONENTIZE: &str = "componentize";

/// The exit code of a program that panicked.
const EXIT_PANICKED: i32 = 101;

/// How often the parent checks whether the child has ended, and measures its memory.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// A process that gives way is checked once in this many looks. It starves if it has run for less than one
/// part in [`STARVATION_FACTOR`] of the time since its start.
const STARVATION_LOOKS: u64 = 40;
const STARVATION_FACTOR: u32 = 2;

/// How a compilation shares the processors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    Normal,
    /// It runs only on idle processors, so that clients do not notice it. If it starves there, it starts
    /// again at normal priority: a process cannot raise its priority.
    GiveWay,
    /// A machine cannot run without it. It has normal priority, and may exceed a budget that the operator has
    /// set, but not the memory of the computer or container.
    Needed,
}

/// Limits on compiling one module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompileLimits {
    /// Memory of the process.
    pub memory_bytes_max: u64,
    /// Processor time. The limit on elapsed time is several times as long, for a busy computer.
    pub seconds_max: u64,
}

impl CompileLimits {
    /// The highest limits that the settings of a node allow.
    pub const HIGHEST: CompileLimits = CompileLimits { memory_bytes_max: 64 << 30, seconds_max: 3_600 };
}

impl Default for CompileLimits {
    fn default() -> CompileLimits {
        CompileLimits { memory_bytes_max: 3 << 30, seconds_max: 300 }
    }
}

/// Compiles modules.
#[derive(Clone, Debug)]
pub enum Compiler {
    /// In a process of its own: `program compile-module ...`.
    Process {
        /// The `statehouse` program, or another that hands this subcommand to [`child`].
        program: PathBuf,
        /// The limits of the process.
        limits: CompileLimits,
    },
    /// In this process, without limits: for programs that embed a node and only run modules they trust.
    InProcess,
}

/// Why a module was not compiled.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    /// The compiler refused it.
    #[error("{0}")]
    Refused(String),
    /// It took too long.
    #[error(
        "compiling takes more than {seconds_max} s of processor time, the limit: make the module smaller or \
         raise `guests.compile_seconds_max`"
    )]
    TooLong {
        /// The limit.
        seconds_max: u64,
    },
    /// It took too much memory.
    #[error(
        "compiling takes more than {memory_bytes_max} bytes of memory, the limit: make the module smaller or \
         raise `guests.compile_memory_bytes_max`"
    )]
    TooMuchMemory {
        /// The limit.
        memory_bytes_max: u64,
    },
    /// The process could not be run, or the budget of memory had no room for it. The module is not at fault.
    #[error("the compiler process {program} cannot be run: {error}")]
    Process {
        /// The program.
        program: String,
        /// The reason.
        error: String,
    },
}

impl Compiler {
    /// Compiles a validated component. Blocks.
    pub fn compile(&self, component: &[u8]) -> Result<Vec<u8>, CompileError> {
        self.compile_as(component, Codegen::Optimised)
    }

    /// Like [`compile`](Compiler::compile), with an urgency.
    pub fn compile_with(&self, component: &[u8], urgency: Urgency) -> Result<Vec<u8>, CompileError> {
        self.run(COMPILE, component, urgency)
    }

    /// Like [`compile`](Compiler::compile), for either kind of code.
    pub fn compile_as(&self, component: &[u8], codegen: Codegen) -> Result<Vec<u8>, CompileError> {
        let task = match codegen {
            Codegen::Optimised => COMPILE,
            Codegen::Plain => COMPILE_PLAIN,
            #[cfg(feature = "pulley")]
            Codegen::Interpreted => COMPILE_INTERPRETED,
        };
        self.run(task, component, Urgency::Normal)
    }

    /// Compiles a validated component to [draft code](engine::draft_compiler). Blocks.
    fn compile_draft(&self, component: &[u8]) -> Result<Vec<u8>, CompileError> {
        self.run(COMPILE_DRAFT, component, Urgency::Normal)
    }

    /// Converts a validated core module with component metadata into a component. Blocks.
    pub fn componentize(&self, module: &[u8]) -> Result<Vec<u8>, CompileError> {
        self.run(COMPONENTIZE, module, Urgency::Normal)
    }

    fn run(&self, task: &'static str, input: &[u8], urgency: Urgency) -> Result<Vec<u8>, CompileError> {
        match self {
            Compiler::InProcess => task_named(task).expect("every constant names a task")(input),
            Compiler::Process { program, limits } => {
                Parent { program, limits: *limits, task, urgency, is_parallel: true }.run(input)
            }
        }
    }
}

/// Compiles to machine code for all engines of this version: it does not depend on the operator's settings.
fn precompile(component: &[u8], codegen: Codegen) -> Result<Vec<u8>, CompileError> {
    let refused = |e: String| CompileError::Refused(e);
    let engine = engine::compiler(codegen).map_err(|e| refused(e.to_string()))?;
    let compiled = match wasmparser::Parser::is_core_wasm(component) {
        // A part of a component: see `shared`.
        true => engine.precompile_module(component),
        false if codegen == Codegen::Optimised => {
            engine.precompile_component(&heap::marked(&rewindable(component)))
        }
        false => engine.precompile_component(&heap::marked(&with_images(component))),
    };
    compiled.map_err(|e| refused(format!("{e:#}")))
}

fn precompile_draft(component: &[u8]) -> Result<Vec<u8>, CompileError> {
    let engine = engine::draft_compiler().map_err(|e| CompileError::Refused(e.to_string()))?;
    let component = with_images(component);
    let component = binary::with_mark(&component, engine::DRAFT_MARK);
    engine
        .precompile_component(&heap::marked(&component))
        .map_err(|e| CompileError::Refused(format!("{e:#}")))
}

/// Converts a core module into a component, with the metadata that wit-bindgen embedded in it.
fn encode(module: &[u8]) -> Result<Vec<u8>, CompileError> {
    let encoded = ComponentEncoder::default().validate(false).module(module).and_then(|mut e| e.encode());
    encoded.map_err(|e| CompileError::Refused(format!("{e:#}")))
}

#[derive(Clone, Copy)]
struct Parent<'a> {
    program: &'a PathBuf,
    limits: CompileLimits,
    task: &'static str,
    urgency: Urgency,
    /// Whether the child compiles several functions at a time.
    is_parallel: bool,
}

/// Why a child has not delivered its result.
enum AttemptError {
    /// It gave way, and found no idle processor.
    Starved,
    /// The budget had no room for it when it had this size.
    NoRoom {
        child_bytes: usize,
        shortage: Shortage,
    },
    Failed(CompileError),
}

impl From<CompileError> for AttemptError {
    fn from(error: CompileError) -> AttemptError {
        AttemptError::Failed(error)
    }
}

impl Parent<'_> {
    fn run(mut self, component: &[u8]) -> Result<Vec<u8>, CompileError> {
        loop {
            match self.attempt(component) {
                Ok(output) => return Ok(output),
                Err(AttemptError::Starved) => self.urgency = Urgency::Normal,
                Err(AttemptError::NoRoom { .. }) if self.is_parallel => self.is_parallel = false,
                Err(AttemptError::NoRoom { child_bytes, shortage }) => {
                    let child_mib = child_bytes >> 20;
                    return Err(self.cannot(&format!("it needs more than {child_mib} MiB, so {shortage}")));
                }
                Err(AttemptError::Failed(error)) => return Err(error),
            }
        }
    }

    /// Runs the child once.
    fn attempt(&self, component: &[u8]) -> Result<Vec<u8>, AttemptError> {
        let mut child = self.spawn().map_err(|e| self.cannot(&e))?;
        if self.urgency == Urgency::GiveWay {
            // The child starts its threads only after it has read its input.
            priority::run_only_when_idle(child.id());
        }
        let mut input = child.stdin.take().expect("stdin is piped");
        let mut output = child.stdout.take().expect("stdout is piped");
        let mut complaints = child.stderr.take().expect("stderr is piped");
        thread::scope(|scope| {
            // A child that ends early closes its input; its exit status shows why.
            scope.spawn(move || drop(input.write_all(component)));
            let output = scope.spawn(move || read_all(&mut output));
            let complaints = scope.spawn(move || read_all(&mut complaints));
            let status = self.wait(&mut child).inspect_err(|_| {
                // The threads above end with the child's pipes. This fails only if it has ended already.
                drop(child.kill().and_then(|()| child.wait()));
            })?;
            let read = |thread: thread::ScopedJoinHandle<io::Result<Vec<u8>>>| {
                thread.join().expect("reading a pipe does not panic").map_err(|e| self.cannot(&e))
            };
            let (output, complaints) = (read(output)?, read(complaints)?);
            Ok(self.judge(status, output, &complaints)?)
        })
    }

    fn spawn(&self) -> io::Result<Child> {
        Command::new(self.program)
            .arg(SUBCOMMAND)
            .arg(self.task)
            .arg(self.limits.memory_bytes_max.to_string())
            .arg(self.limits.seconds_max.to_string())
            .env_clear()
            .envs((!self.is_parallel).then_some(("RAYON_NUM_THREADS", "1")))
            // For a program that was built with a shared RocksDB.
            .envs(std::env::var_os("LD_LIBRARY_PATH").map(|path| ("LD_LIBRARY_PATH", path)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    }

    /// Waits for the child, with a timeout. The kernel limits the child's processor time. The elapsed
    /// time may be several times as long on a busy computer. After an error, the child may still run.
    fn wait(&self, child: &mut Child) -> Result<ExitStatus, AttemptError> {
        const WALL_FACTOR: u64 = 5;
        let looks_max = self.limits.seconds_max * WALL_FACTOR * 1_000 / LOOK_INTERVAL.as_millis() as u64;
        let mut child_memory = ChildMemory::new(child.id());
        for looks in 1..=looks_max {
            if let Some(status) = child.try_wait().map_err(|e| self.cannot(&e))? {
                return Ok(status);
            }
            self.keep_within_budget(child, child_memory.measure())?;

            // Only on Linux does the child wait for idle processors.
            if cfg!(target_os = "linux")
                && self.urgency == Urgency::GiveWay
                && looks.is_multiple_of(STARVATION_LOOKS)
            {
                let share = LOOK_INTERVAL * looks as u32 / STARVATION_FACTOR;
                if priority::processor_time(child.id()).is_none_or(|time| time < share) {
                    return Err(AttemptError::Starved);
                }
            }
            thread::sleep(LOOK_INTERVAL);
        }
        Err(CompileError::TooLong { seconds_max: self.limits.seconds_max }.into())
    }

    /// Shrinks the caches if the budget is used up. The child pauses meanwhile, so that it cannot grow.
    fn keep_within_budget(&self, child: &Child, child_bytes: usize) -> Result<(), AttemptError> {
        if memory::check_room(0).is_ok() {
            return Ok(());
        }

        let is_needed = self.urgency == Urgency::Needed;
        if is_needed && memory::check_system_room().is_ok() {
            return Ok(());
        }

        let signal = |signal| kill_process(Pid::from_child(child), signal).map_err(|e| self.cannot(&e));
        signal(Signal::STOP)?;
        let made = match memory::make_room(0) {
            Err(_) if is_needed => memory::check_system_room(),
            made => made,
        };
        made.map_err(|shortage| AttemptError::NoRoom { child_bytes, shortage })?;
        Ok(signal(Signal::CONT)?)
    }

    fn judge(&self, status: ExitStatus, output: Vec<u8>, complaints: &[u8]) -> Result<Vec<u8>, CompileError> {
        use std::os::unix::process::ExitStatusExt;
        let said = String::from_utf8_lossy(complaints);
        match (status.code(), status.signal()) {
            (Some(0), _) => Ok(output),
            (_, Some(signal)) if signal == Signal::XCPU.as_raw() => {
                Err(CompileError::TooLong { seconds_max: self.limits.seconds_max })
            }
            (Some(1), _) => Err(CompileError::Refused(said.trim().to_owned())),
            // An allocation that fails aborts the process, or makes one of Cranelift's own collections panic.
            _ if said.contains("memory allocation of") || said.contains("unhandled out-of-memory error") => {
                Err(CompileError::TooMuchMemory { memory_bytes_max: self.limits.memory_bytes_max })
            }
            // A panic or a crash, caused by the module.
            (Some(EXIT_PANICKED), _) | (_, Some(_)) => Err(CompileError::Refused(format!(
                "the compiler crashed on this module ({status}): {}",
                said.trim()
            ))),
            _ => Err(self.cannot(&format!("it ended with {status}: {}", said.trim()))),
        }
    }

    fn cannot(&self, error: &dyn std::fmt::Display) -> CompileError {
        CompileError::Process { program: self.program.display().to_string(), error: error.to_string() }
    }
}

fn read_all(pipe: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Runs the child: limits its own resources, reads a component and writes the compiled code. Returns the exit
/// code.
///
/// `arguments` are those after the subcommand: the task, and the limits on memory and time.
pub fn child(arguments: &[String]) -> u8 {
    let Some((task, limits)) = understand(arguments) else {
        eprintln!("this subcommand is for the program's own use");
        return 2;
    };
    match limit_self(limits).and_then(|()| convert_stdin(task)) {
        Ok(()) => 0,
        Err(why) => {
            eprintln!("{why}");
            1
        }
    }
}

type Task = fn(&[u8]) -> Result<Vec<u8>, CompileError>;

fn task_named(name: &str) -> Option<Task> {
    let task: Task = match name {
        COMPILE => |component| precompile(component, Codegen::Optimised),
        COMPILE_PLAIN => |component| precompile(component, Codegen::Plain),
        #[cfg(feature = "pulley")]
        COMPILE_INTERPRETED => |component| precompile(component, Codegen::Interpreted),
        COMPILE_DRAFT => precompile_draft,
        COMPONENTIZE => encode,
        _ => return None,
    };
    Some(task)
}

fn understand(arguments: &[String]) -> Option<(Task, CompileLimits)> {
    let [task, memory, seconds] = arguments else { return None };
    let limits = CompileLimits { memory_bytes_max: memory.parse().ok()?, seconds_max: seconds.parse().ok()? };
    Some((task_named(task)?, limits))
}

fn limit_self(limits: CompileLimits) -> Result<(), String> {
    let seconds_max = limits.seconds_max;
    let limit = |resource, max, kill| {
        rustix::process::setrlimit(resource, Rlimit { current: Some(max), maximum: Some(kill) })
            .map_err(|e| format!("cannot limit this process: {e}"))
    };
    // Memory that is reserved but never written does not count as data. macOS may refuse this limit.
    #[cfg(not(target_os = "macos"))]
    limit(Resource::Data, limits.memory_bytes_max, limits.memory_bytes_max)?;
    // The soft limit ends the process with a signal that shows the reason; the hard limit kills it.
    limit(Resource::Cpu, seconds_max, seconds_max + 5)?;
    limit(Resource::Core, 0, 0)?;
    // If other programs exhaust the computer's memory, Linux then ends this process before the node.
    drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    // If the node is killed, so is this process.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|e| format!("cannot tie this process to the node: {e}"))?;
    Ok(())
}

fn convert_stdin(task: Task) -> Result<(), String> {
    let module = read_all(&mut io::stdin().lock()).map_err(|e| format!("cannot read the module: {e}"))?;
    let converted = task(&module).map_err(|e| e.to_string())?;
    io::stdout().lock().write_all(&converted).map_err(|e| format!("cannot write the compiled module: {e}"))
}

#[cfg(test)]
mod tests;
