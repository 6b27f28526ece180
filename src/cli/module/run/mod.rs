//! `statehouse module run`: runs one machine in memory, with a prompt for commands.
//!
//! On a terminal, the error of a line is printed, and the next line is read. From a pipe or a file, the first
//! line that fails ends the program with exit code 1, so that scripts can be tests. A line that begins with
//! `!` must fail, and one that begins with `=` is the expected output of the line before it.
//!
//! # Layout
//! - here: reads the lines and handles their errors
//! - `command`: the commands, one function each; `outbox`: those for timers, messages and webhooks
//! - `versions`: those for upgrades and replays; `fuel`: the one that measures calls

mod command;
mod fuel;
mod outbox;
mod versions;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{BufRead, IsTerminal, Write};
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::Args;

use super::super::settings::{self, Assignment};
use super::super::{Global, Usage, output, payload, typed};
use super::users::UserOptions;
use crate::interface::Interface;
use crate::machine::batch::Operation;
use crate::machine::settings::Settings;
use crate::tables::compare::Schema;
use crate::toolchain::compiler;
use crate::toolchain::terminal::text;
use crate::trial::host::{HostImage, TrialModule};
use crate::trial::script::{Ending, Line, Said};
use crate::trial::{Host, Inspected, START_MS, engine};
use crate::wasm::Codegen;
use crate::wasm::compile::LocalCompiler;

const HELP: &str = "\
Commands, at the prompt or on standard input:
  call FUNCTION [ARGUMENTS]    call a typed machine, with arguments as for `statehouse call`
  apply [--hex] TEXT|@FILE     send a command; the rest of the line is its text
  query [--hex] TEXT|@FILE     send a query
  fuel COUNT FUNCTION [ARGUMENTS]
                               repeat a call, commands in one batch, and show its mean fuel
  user [NAME] [--role ROLE,...] [--claims JSON]
                               send what follows as this user; without a name, as nobody
  advance TIME                 advance the clock: 500ms, 10s, 1m30s, 2h, 30d; leases expire, timers fire
  grant TIME [ID]              grant a client's lease; also renew ID, revoke ID, leases
  outbox                       show the timers, messages and webhooks that wait or have failed
  settle ID STATUS [CODE] [BODY]
                               end a message or webhook, and run its reply; nothing is ever delivered.
                               STATUS: answered, refused, failed, unknown-receiver, denied or unknown.
                               CODE: a refusal's code, or a webhook's HTTP status (200 if left out).
                               For a request, `--header NAME:VALUE` and `--cut` may precede STATUS
  sender [NAME]                send the next commands as messages from this machine; without a name, stop
  events [REVISION]            show the events that are kept, from a revision on
  watch [PREFIX], unwatch      show events as they are emitted
  state [PREFIX]               show the keys and values of a stored machine
  snapshot [NAME]              save the state; restore [NAME] returns to it
  upgrade [--force] [--accept-data-loss] FILE [ARGUMENT]
                               switch to another component, as `statehouse machine upgrade` does
  replay [--no-compare] FILE   take the state in a file of `statehouse machine replay`, and play its inputs.
                               Fails if one crashes, or ends otherwise than in production
  hash                         show the position in the log, and the hash of all changes
  help, quit

Empty lines and lines that begin with # are ignored. A text that begins with @ is written with @@, \
and - is the text itself, because standard input has the commands. The FILE of `upgrade` and `replay` is \
relative to the script, if standard input is a file.
From a pipe or a file, the first line that fails ends the program with exit code 1. In test scripts:
  ! LINE                       LINE must fail; !3 LINE: the machine must refuse it with code 3
  = TEXT                       expected output of the line before: answer, refusal or next event

The clock starts at 2026-01-01 and only `advance` moves it, so a script always gives the same answers.

Examples:
  statehouse module run notes.component.wasm
  statehouse module run counter.component.wasm --argument 40 < session.txt
  statehouse module run bank.component.wasm --replay crash.jsonl
  printf 'apply a=1\\nquery a\\n' | statehouse module run notes.component.wasm --json";

/// Run a component in memory, without a node, with a prompt for commands
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Run {
    /// The component, or a core module that carries component metadata
    file: PathBuf,
    /// The configuration that the machine is created with
    #[arg(long, visible_alias = "init", value_name = "TEXT|@FILE", allow_negative_numbers = true)]
    argument: Option<OsString>,
    /// Set the machine's `input_fuel` or `input_write_bytes`; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = settings::input_limit)]
    set: Vec<Assignment>,
    #[command(flatten)]
    caller: UserOptions,
    /// Begin with the state in a file of `statehouse machine replay`, and play its inputs; exits with 1 if
    /// one crashes or ends otherwise than in production. A script goes on from there
    #[arg(long, value_name = "FILE", conflicts_with = "argument")]
    replay: Option<PathBuf>,
    /// With --replay: fail only for crashes
    #[arg(long, requires = "replay")]
    no_compare: bool,
    /// For `module dev`: compile without optimisation
    #[arg(long, hide = true)]
    draft: bool,
}

impl Run {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let configuration = payload::read(self.argument.as_deref().unwrap_or_default(), false)?;
        let user = self.caller.user()?;
        let compiler = compiler::cached()?.with_draft(self.draft);
        let inspected = Inspected::of(&super::file::read(&self.file)?, compiler.compiler())?;
        let interface = inspected.interface()?;
        let init = interface.as_ref().and_then(|interface| interface.init.as_ref());
        // The machine of a replay exists already.
        let configuration =
            typed::hook_input(init.filter(|_| self.replay.is_none()), "--init", configuration)?;
        let code = compiler::compile_quickly(&compiler, &inspected.component)?;
        let component = inspected.load_compiled(&engine(Codegen::Optimised)?, &code)?;
        drop(code);
        let module = TrialModule { digest: inspected.digest, component };
        let mut session = Prompt {
            host: Host::of_module(&module.component, module.digest, START_MS),
            module,
            interface: interface.map(Rc::new),
            schema: Schema::of(&inspected.component).map_err(anyhow::Error::msg)?,
            compiler,
            limits: settings::settings(&self.set),
            folder: versions::script_folder(),
            json: global.json,
            sender: None,
            watched: None,
            snapshots: BTreeMap::new(),
            said: Said::default(),
            failure: None,
            refused: None,
        };
        session.host.set_user(&user);
        match &self.replay {
            Some(path) => session.play(path, self.no_compare)?,
            None => session.create(configuration, user)?,
        }
        if !std::io::stdin().is_terminal() {
            session.script(std::io::stdin().lock())
        } else if self.replay.is_some() {
            Ok(())
        } else {
            let name = self.file.display();
            output::notice(format_args!(
                "{name}: a {} machine in memory. Try `help`.",
                inspected.world.name()
            ));
            session.prompt()
        }
    }
}

/// A machine in memory, with the state of its prompt.
struct Prompt {
    host: Host,
    /// The module that the machine runs.
    module: TrialModule,
    interface: Option<Rc<Interface>>,
    schema: Schema,
    compiler: LocalCompiler,
    /// The settings that the command line gives.
    limits: Settings,
    /// The paths of modules and replay files are relative to it.
    folder: PathBuf,
    json: bool,
    /// The machine from which commands come as messages.
    sender: Option<String>,
    /// The prefix of keys whose events are shown as they are emitted.
    watched: Option<Vec<u8>>,
    snapshots: BTreeMap<String, SavedMachine>,
    /// The output of the last command.
    said: Said,
    /// The machine's error for the last command, if it was printed already.
    failure: Option<String>,
    /// The code with which the machine refused the last command.
    refused: Option<u32>,
}

/// A snapshot, with the module that the machine ran then.
struct SavedMachine {
    image: HostImage,
    module: TrialModule,
    interface: Option<Rc<Interface>>,
    schema: Schema,
}

/// Whether to read another line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Line,
    End,
}

impl Prompt {
    fn create(&mut self, configuration: Bytes, user: String) -> anyhow::Result<()> {
        let creation = Operation::create_settled(self.module.digest, configuration, Some(self.limits));
        let done = self.host.submit(vec![Operation { user, ..creation }])?;
        command::print_notes(&done.notes);
        output::answer(&done.last().outcome).context("the machine was not created").map(drop)
    }

    /// Reads lines from a terminal. Prints errors and continues.
    fn prompt(mut self) -> anyhow::Result<()> {
        let mut lines = text::Lines::of(std::io::stdin().lock());
        loop {
            let mut out = std::io::stderr().lock();
            // An error means that the terminal is gone, and then the prompt does not matter.
            let _ = out.write_all(b"> ").and_then(|()| out.flush());
            drop(out);
            let Some(line) = lines.next() else {
                // Ends the prompt's line, so that the shell continues on a new one.
                output::notice("");
                return Ok(());
            };
            match self.line(&line?) {
                Ok(Next::Line) => {}
                Ok(Next::End) => return Ok(()),
                Err(error) => output::notice(format_args!("error: {error:#}")),
            }
        }
    }

    /// Reads the lines of a script. Stops at the first that fails.
    fn script(mut self, lines: impl BufRead) -> anyhow::Result<()> {
        for (number, line) in text::Lines::of(lines).enumerate() {
            let line = line?;
            let place = || format!("line {}, {:?}", number + 1, line.trim());
            match self.line(&line).with_context(place)? {
                Next::Line => {}
                Next::End => break,
            }
        }
        self.said.end().map_err(anyhow::Error::msg).context("at the end")
    }

    fn line(&mut self, line: &str) -> anyhow::Result<Next> {
        let (ending, word, rest) = match Line::read(line) {
            Line::Nothing => return Ok(Next::Line),
            Line::Says(text) => {
                self.said.expect(text).map_err(anyhow::Error::msg)?;
                return Ok(Next::Line);
            }
            Line::Command { ending, word, rest } => (ending, word, rest),
        };
        self.said.end().map_err(anyhow::Error::msg)?;
        (self.failure, self.refused) = (None, None);
        let result = self.command(word, rest);
        let error = match (result, ending) {
            (result, Ending::Done) => return result,
            (Ok(_), _) => bail!("it was expected to fail, but succeeded"),
            (Err(error), _) if error.downcast_ref::<Usage>().is_some() => return Err(error),
            (Err(error), _) => error,
        };
        let message = self.failure.take().unwrap_or_else(|| format!("{error:#}"));
        if let Ending::Refused(code) = ending
            && self.refused != Some(code)
        {
            bail!("it was expected to be refused with code {code}, but: {message}");
        }
        self.said.say(&message);
        output::notice(format_args!("failed as expected: {message}"));
        Ok(Next::Line)
    }
}
