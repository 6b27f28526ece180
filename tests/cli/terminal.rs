//! The program on a terminal: a prompt that continues after an error, and progress that is shown only there.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use crate::harness::compiler;
use crate::harness::process::{
    Node, component, directory, program, run_with, serve_command, wait, write_file,
};

/// Time limit for each wait. Generous, because modules are compiled.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The byte that a terminal sends at the end of the input (Ctrl-D).
const END_OF_INPUT: u8 = 4;

/// The escape sequence that clears a terminal's line.
const CLEAR_LINE: &str = "\u{1b}[2K";

/// A program that runs on its own pseudo-terminal.
struct Terminal {
    child: Child,
    keyboard: File,
    screen: Receiver<Vec<u8>>,
    /// Output after the text that was last waited for.
    shown: String,
}

/// Opens a pseudo-terminal. Returns the person's end and the program's.
fn open_terminal() -> (OwnedFd, OwnedFd) {
    let (mut person, mut program) = (-1, -1);
    let size = libc::winsize { ws_row: 24, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the first two arguments outlive the call, the name and the settings may be null, and the size
    // is only read.
    let failed =
        unsafe { libc::openpty(&mut person, &mut program, std::ptr::null_mut(), std::ptr::null(), &size) };
    assert_eq!(failed, 0, "no terminal: {}", std::io::Error::last_os_error());
    // SAFETY: the call has just opened both, and nothing else owns them.
    let (person, program) = unsafe { (OwnedFd::from_raw_fd(person), OwnedFd::from_raw_fd(program)) };
    // Unlike these two, their duplicates are not inherited by programs that other tests start.
    (share(&person), share(&program))
}

fn share(end: &OwnedFd) -> OwnedFd {
    end.try_clone().expect("another handle of a terminal")
}

impl Terminal {
    fn start(command: &mut Command) -> Terminal {
        let (person, program) = open_terminal();
        let ends = command.stdin(share(&program)).stdout(share(&program)).stderr(program);
        let child = ends.env("TERM", "xterm").spawn().expect("the program starts");
        // Otherwise `command` would keep the program's end open, and reading from the screen would never end.
        command.stdin(std::process::Stdio::null()).stdout(std::process::Stdio::null());
        command.stderr(std::process::Stdio::null());
        let (sender, screen) = channel();
        let mut from = File::from(share(&person));
        std::thread::spawn(move || {
            let mut piece = [0; 4_096];
            // Reading fails when no process has the terminal open any more.
            while let Ok(length @ 1..) = from.read(&mut piece) {
                if sender.send(piece[..length].to_vec()).is_err() {
                    return;
                }
            }
        });
        Terminal { child, keyboard: person.into(), screen, shown: String::new() }
    }

    fn press(&mut self, keys: &[u8]) {
        self.keyboard.write_all(keys).expect("the terminal takes keys");
    }

    /// Types a line, and waits until the terminal has echoed it.
    fn type_line(&mut self, line: &str) {
        self.press(format!("{line}\n").as_bytes());
        self.wait_for(&format!("{line}\r\n"));
    }

    /// Waits until `text` is shown. Returns the output before it.
    #[track_caller]
    fn wait_for(&mut self, text: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(at) = self.shown.find(text) {
                let rest = self.shown.split_off(at + text.len());
                let mut before = std::mem::replace(&mut self.shown, rest);
                before.truncate(at);
                return before;
            }
            match self.screen.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(piece) => self.shown.push_str(&String::from_utf8_lossy(&piece)),
                Err(RecvTimeoutError::Timeout) => panic!("{text:?} is not shown, but {:?}", self.shown),
                Err(RecvTimeoutError::Disconnected) => panic!("the program ended: {:?}", self.shown),
            }
        }
    }

    /// Waits for the program to end. Returns its exit code and the remaining output.
    fn end(mut self) -> (Option<i32>, String) {
        let status = wait(&mut self.child);
        while let Ok(piece) = self.screen.recv_timeout(TIMEOUT) {
            self.shown.push_str(&String::from_utf8_lossy(&piece));
        }
        (status.code(), self.shown)
    }
}

#[test]
fn a_prompt_answers_reports_failures_and_continues() {
    let mut terminal = Terminal::start(program().args(["module", "run", &component("notes")]));
    let before = terminal.wait_for("notes.component.wasm: a stored machine in memory. Try `help`.\r\n> ");
    assert!(before.contains("compiling"), "progress is shown: {before:?}");
    let taken_away = before.rfind(CLEAR_LINE) > before.rfind("compiling");
    assert!(taken_away, "progress is cleared: {before:?}");

    terminal.type_line("apply milk=two pints");
    assert_eq!(terminal.wait_for("\r\n> "), "two pints");
    // A command that the machine refuses, a note that does not exist, and an unknown command of the prompt.
    terminal.type_line("apply nonsense");
    let refused = terminal.wait_for("\r\n> ");
    assert!(refused.starts_with("error: ") && refused.contains("NAME=TEXT is expected"), "{refused:?}");
    terminal.type_line("query eggs");
    assert!(terminal.wait_for("\r\n> ").contains("there is no such note"));
    terminal.type_line("aply milk=none");
    let unknown = terminal.wait_for("\r\n> ");
    assert!(unknown.starts_with("error: ") && unknown.contains("aply"), "{unknown:?}");
    terminal.type_line("query milk");
    assert_eq!(terminal.wait_for("\r\n> "), "two pints");
    terminal.type_line("quit");
    assert_eq!(terminal.end(), (Some(0), String::new()));
}

#[test]
fn the_end_of_the_input_ends_a_prompt_on_a_line_of_its_own() {
    let mut terminal = Terminal::start(program().args(["module", "run", &component("counter")]));
    terminal.wait_for("a resident machine in memory. Try `help`.\r\n> ");
    terminal.type_line("apply 2");
    assert_eq!(terminal.wait_for("\r\n> "), "2");
    terminal.press(&[END_OF_INPUT]);
    assert_eq!(terminal.end(), (Some(0), "\r\n".to_owned()), "the shell's prompt starts on a new line");
}

#[test]
fn a_machine_that_is_not_created_ends_the_prompt_before_it_begins() {
    let mut command = program();
    command.args(["module", "run", &component("counter"), "--argument", "many"]);
    let (code, shown) = Terminal::start(&mut command).end();
    assert_eq!(code, Some(1), "{shown:?}");
    assert!(shown.contains("not created") && !shown.contains("> "), "{shown:?}");
}

#[test]
fn progress_is_shown_on_a_terminal_and_to_nobody_else() {
    let commands = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(commands.path(), "1\n2\n").expect("written");
    let check = || {
        let mut command = program();
        command.args(["module", "check", &component("counter"), "--commands"]).arg(commands.path());
        command
    };
    let mut terminal = Terminal::start(&mut check());
    terminal.wait_for("compiling the component");
    let (code, shown) = terminal.end();
    assert_eq!(code, Some(0), "{shown:?}");
    assert!(shown.contains("deterministic: no difference was found"), "{shown:?}");
    let piped = run_with(&mut check(), b"");
    assert_eq!(piped.stderr, "");
    assert!(!piped.ok().contains("compiling") && !piped.text().contains('\u{1b}'), "{piped:?}");
    let piped = run_with(program().args(["module", "run", &component("counter")]), b"apply 1\n");
    assert_eq!((piped.ok(), piped.stderr.as_str()), ("1", ""));
}

#[test]
fn a_push_shows_on_a_terminal_that_the_node_compiles() {
    let root = directory();
    // The compiler waits for as long as the file `compiler.held` exists.
    let script = format!(
        "#!/bin/sh
while [ -e \"$0.held\" ]; do /bin/sleep 0.05; done
exec '{}' \"$@\"
",
        program().get_program().display()
    );
    let wrapper = write_file(root.path(), "compiler", script);
    let held = write_file(root.path(), "compiler.held", "");
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755)).unwrap();
    let node = Node::start(serve_command(&root.path().join("data")).env(compiler::VARIABLE, &wrapper));
    let file = component("notes");
    let mut terminal = Terminal::start(&mut node.command(["module", "push", &file]));
    let message = "the node checks and compiles it";
    let before = terminal.wait_for(message);
    assert!(before.contains("notes.component.wasm"), "the file is named first: {before:?}");
    // Progress is redrawn during the compilation.
    terminal.wait_for(message);
    std::fs::remove_file(held).unwrap();
    let (code, shown) = terminal.end();
    assert_eq!(code, Some(0), "{shown:?}");
    let last = shown.trim_end().lines().last().expect("the digest").to_owned();
    let digest = last.rsplit(CLEAR_LINE).next().expect("the end of it").trim();
    assert!(digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()), "{shown:?}");
}

#[test]
fn deleting_a_machine_asks_only_on_a_terminal() {
    let node = Node::temporary(&[]);
    for name in ["asked", "forced", "scripted"] {
        node.run(["machine", "create", name, "--module", &component("notes")]).ok();
    }
    for (keys, deleted) in [(&b"\n"[..], false), (b"no\n", false), (&[END_OF_INPUT], false), (b"Yes\n", true)]
    {
        let mut terminal = Terminal::start(&mut node.command(["machine", "delete", "asked"]));
        terminal.wait_for("Delete the machine \"asked\" with all its state and history? [y/N] ");
        terminal.press(keys);
        let (code, shown) = terminal.end();
        assert_eq!((code == Some(0), shown.contains("was not deleted")), (deleted, !deleted), "{shown:?}");
        assert_eq!(node.run(["machine", "show", "asked"]).code != 0, deleted);
    }
    let (code, shown) = Terminal::start(&mut node.command(["machine", "delete", "typo"])).end();
    assert!(code == Some(1) && shown.contains("typo") && !shown.contains("[y/N]"), "{shown:?}");
    let forced = Terminal::start(&mut node.command(["machine", "delete", "forced", "--yes"]));
    assert_eq!(forced.end(), (Some(0), String::new()));
    node.run(["machine", "delete", "scripted"]).failed(1, &["was not deleted", "--yes"]);
    node.run(["machine", "delete", "scripted", "--yes"]).ok();
    assert_eq!(node.run(["machine", "list", "--json"]).ok(), "[]");
}
