//! `module dev`: saves upgrade a local machine, and nothing that a build does harms it.
//!
//! Most projects here have a build script that copies a prebuilt component, so that a build takes no time.

use std::fs::{self, File, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::process::{Done, component, directory, program, run_with, wait};
use crate::harness::wait::Wait;
use crate::languages;
use crate::module::compile_cache::{entries, variant};

/// Time limit for each step. A first build may compile a language's standard library on a busy computer.
const TIMEOUT: Duration = Duration::from_secs(900);
const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(10);

/// Copies `machine.bin`. If the file `hang` exists, it first waits for a tool that ignores SIGTERM, and whose
/// process id is in `build/tool`.
const SCRIPT: &str = r#"#!/bin/sh
if [ -e hang ]; then
    sh -c 'trap "" TERM; echo $$ > build/tool.tmp; mv build/tool.tmp build/tool; exec sleep 600' &
    wait
fi
echo written by the build > generated.txt
cp machine.bin "$1"
"#;

/// A project with the script above, and its own cache.
struct Scripted {
    root: TempDir,
    guest: &'static str,
}

impl Scripted {
    fn new(guest: &'static str, world: &str) -> Scripted {
        let project = Scripted { root: directory(), guest };
        project
            .write("statehouse.toml", format!("name = \"m\"\nlanguage = \"other\"\nworld = \"{world}\"\n"));
        project.write("build.sh", SCRIPT);
        project.write("generated.txt", "written by the build\n");
        fs::set_permissions(project.path("build.sh"), Permissions::from_mode(0o755)).unwrap();
        project.save(1);
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("project").join(name)
    }

    /// Replaces a file in one step, as careful editors do.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let (path, temporary) = (self.path(name), self.root.path().join("saved"));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&temporary, content).unwrap();
        fs::rename(temporary, path).unwrap();
    }

    fn save(&self, version: u8) {
        self.write("machine.bin", variant(&fs::read(component(self.guest)).unwrap(), version));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = program();
        command.env("STATEHOUSE_CACHE_DIR", self.root.path().join("cache"));
        command.args(["module", "dev"]).arg(self.path("")).args(arguments);
        command
    }

    fn start(&self, arguments: &[&str]) -> Dev {
        Dev::start(&mut self.command(arguments))
    }

    /// Waits until a build hangs, and returns the id of its tool.
    fn hanging_tool(&self) -> String {
        WAIT.until("the tool starts", || self.path("build/tool").exists());
        let id = fs::read_to_string(self.path("build/tool")).unwrap();
        fs::remove_file(self.path("build/tool")).unwrap();
        id.trim().to_owned()
    }
}

/// A running `module dev --json`, stopped when it is dropped.
pub struct Dev {
    child: Child,
    steps: Receiver<Value>,
    /// The steps that were skipped while waiting for another.
    skipped: Vec<Value>,
    log: tempfile::NamedTempFile,
    ready: Value,
}

impl Dev {
    /// Starts a command `module dev` on free ports, and waits for its node.
    pub fn start(command: &mut Command) -> Dev {
        let log = tempfile::NamedTempFile::new().unwrap();
        command.args(["--json", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log.as_file().try_clone().unwrap());
        let mut child = command.spawn().expect("the program starts");
        let (stdout, (sender, steps)) = (child.stdout.take().unwrap(), mpsc::channel());
        std::thread::spawn(move || {
            let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(serde_json::from_str(&line).expect("a line of JSON")))
        });
        let mut dev = Dev { child, steps, skipped: Vec::new(), log, ready: Value::Null };
        dev.ready = dev.next("ready");
        dev
    }

    /// Waits for the next step called `name`, and returns its fields. Fails at an unexpected failure.
    pub fn next(&mut self, name: &str) -> Value {
        loop {
            let step = self.steps.recv_timeout(TIMEOUT);
            let step =
                step.unwrap_or_else(|why| panic!("no {name} ({why}): {:?}\n{}", self.skipped, self.log()));
            if let Some(fields) = step.get(name) {
                return fields.clone();
            }
            assert!(step.get("failed").is_none(), "{step} instead of {name}\n{}", self.log());
            self.skipped.push(step);
        }
    }

    /// Waits for the event of a revision, which may have been printed among earlier steps.
    fn event(&mut self, revision: u64) -> Value {
        let skipped = self.skipped.iter().map(|step| step["event"].clone());
        let mut skipped = skipped.collect::<Vec<_>>().into_iter();
        let is_wanted = |event: &Value| event["revision"] == revision;
        skipped
            .find(is_wanted)
            .or_else(|| std::iter::repeat_with(|| self.next("event")).find(is_wanted))
            .unwrap()
    }

    /// Runs a command against the node.
    pub fn run(&self, arguments: &[&str]) -> Done {
        let endpoints = self.ready["client"].as_str().unwrap();
        run_with(program().env("STATEHOUSE_ENDPOINTS", endpoints).args(arguments), b"")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    fn end(&mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), signal).expect("our own child");
        wait(&mut self.child).code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.end(Signal::TERM);
        }
    }
}

fn has_ended(process: &str) -> bool {
    fs::read_to_string(format!("/proc/{process}/stat")).ok().is_none_or(|stat| stat.contains(") Z "))
}

/// Replaces the first occurrence of a text in a file.
pub fn edit(file: &Path, old: &str, new: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{old:?} is not in {}", file.display());
    fs::write(file, text.replacen(old, new, 1)).unwrap();
}

/// Inserts a text into a file, after the first occurrence of `behind`.
pub fn insert(file: &Path, behind: &str, text: &str) {
    edit(file, behind, &format!("{behind}{text}"));
}

#[test]
fn a_project_in_c_is_upgraded_at_each_save_and_survives_bad_ones() {
    let parent = directory();
    let source = languages::new_project(parent.path(), "c", "stored").join("machine.c");
    let mut command = program();
    command.args(["module", "dev", "--no-checks", "--init", "40"]).env("PATH", languages::path());
    let mut dev = Dev::start(command.current_dir(parent.path().join("tally")));
    dev.next("created");
    assert_eq!(dev.run(&["apply", "tally", "2"]).ok(), "42");
    assert_eq!(dev.event(2), json!({ "revision": 2, "type": "put", "key": "sum", "value": "40" }));
    assert_eq!(dev.event(3)["value"], "42");

    edit(&source, "is_news = false;", "refused = REFUSED_TIME");
    assert_eq!(dev.next("building")["changed"], "machine.c");
    let failed = dev.next("failed");
    assert_eq!((&failed["step"], &failed["serving"]), (&json!("build"), &json!(true)));
    assert!(dev.log().contains("expected ';'"), "{}", dev.log());
    edit(&source, "refused = REFUSED_TIME", "refused = REFUSED_TIME;");
    let failed = dev.next("failed");
    assert!(failed["step"] == "upgrade" && failed["message"].to_string().contains("code 3"), "{failed}");
    assert_eq!(dev.run(&["query", "tally", "sum"]).ok(), "42");

    let say = |text: &str| {
        let length = text.len();
        format!("statehouse_machine_log_write(0, &(stored_string_t){{(uint8_t *)\"{text}\", {length}}});")
    };
    let text = fs::read_to_string(&source).unwrap().replace("refused = REFUSED_TIME;", &say("migrating"));
    let doubled = format!("{} *answer = counter_text(2 * kept_sum());", say("doubling"));
    fs::write(&source, text.replace("*answer = counter_text(kept_sum());", &doubled)).unwrap();
    dev.next("upgraded");
    assert_eq!(dev.run(&["query", "tally", "sum"]).ok(), "84");
    WAIT.until("the log is printed", || {
        dev.log().contains("migrating") && dev.log().contains("query: doubling")
    });
    assert!(!parent.path().join("tally/tally.component.wasm").exists());
}

#[test]
fn the_state_outlasts_the_command_and_old_modules_do_not() {
    for (guest, world, (command, query)) in
        [("notes", "stored", ("a=7", "a")), ("counter", "resident", ("7", ""))]
    {
        let project = Scripted::new(guest, world);
        let mut dev = project.start(&["--no-checks"]);
        dev.next("created");
        dev.run(&["apply", "m", command]).ok();
        assert_eq!(dev.run(&["query", "m", query]).ok(), "7");
        for version in [2, 3] {
            project.save(version);
            dev.next("upgraded");
        }
        let data = project.path(".statehouse/dev/data/modules");
        let files = |folder: &Path| fs::read_dir(folder).unwrap().count();
        // The module and the folder `compiled`; in it, the code and its checksum.
        WAIT.until("old modules are removed", || files(&data) == 2 && files(&data.join("compiled")) == 2);
        assert_eq!(dev.run(&["module", "list", "--json"]).json().as_array().unwrap().len(), 1);
        assert_eq!(dev.run(&["query", "m", query]).ok(), "7");
        assert_eq!(dev.end(Signal::KILL), None);

        let mut dev = project.start(&["--no-checks"]);
        assert_eq!(dev.ready["resumed"], true);
        dev.next("unchanged");
        assert_eq!(dev.run(&["query", "m", query]).ok(), "7");
        // A module that was removed can return.
        project.save(1);
        dev.next("upgraded");
        assert_eq!(dev.end(Signal::INT), Some(0));

        let mut dev = project.start(&["--no-checks", "--fresh"]);
        dev.next("created");
        assert_ne!(dev.run(&["query", "m", query]).text(), "7");
        assert_eq!(entries(&project.root.path().join("cache")).len(), 3, "one for each version");
    }
}

#[test]
fn a_save_or_a_stop_ends_a_build_with_its_tools() {
    let project = Scripted::new("notes", "stored");
    project.write("hang", "");
    let mut dev = project.start(&["--no-checks"]);
    let tool = project.hanging_tool();
    fs::remove_file(project.path("hang")).unwrap();
    dev.next("created");
    WAIT.until("the cancelled tool ends", || has_ended(&tool));

    project.write("hang", "");
    let tool = project.hanging_tool();
    assert_eq!(dev.end(Signal::INT), Some(0));
    WAIT.until("the tool ends with the command", || has_ended(&tool));
}

#[test]
fn only_sources_start_a_build() {
    let project = Scripted::new("notes", "stored");
    let library = project.root.path().join("library");
    fs::create_dir(&library).unwrap();
    std::os::unix::fs::symlink(".", project.path("loop")).unwrap();
    project.write("env/pyvenv.cfg", "");
    let mut dev = project.start(&["--no-checks", "--watch", library.to_str().unwrap()]);
    dev.next("created");
    let ignored = ".a.swp a~ #a# .#a 4913 a.tmp build/a target/a node_modules/a .venv/a .git/a env/a \
        src/__pycache__/a m.component.wasm";
    ignored.split_whitespace().for_each(|name| project.write(name, "ignored"));
    // A change of any file above would be reported instead of this one, which is less important.
    project.write("Cargo.lock", "");
    assert_eq!(dev.next("building")["changed"], "Cargo.lock");
    dev.next("unchanged");
    for path in [project.path("src/build/a.c"), library.join("a.c")] {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        File::create(&path).unwrap();
        assert!(path.ends_with(dev.next("building")["changed"].as_str().unwrap()));
        dev.next("unchanged");
    }
}

#[test]
fn checks_follow_the_upgrade_and_a_save_cancels_them() {
    let project = Scripted::new("notes", "stored");
    // The script blocks on a named pipe that nobody opens.
    let pipe = project.root.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    project.write("scenario.txt", format!("apply @{}\n", pipe.display()));
    let file = fs::read_to_string(project.path("statehouse.toml")).unwrap();
    project.write("statehouse.toml", file + "[machines.m]\nshare_instances = true\n");
    let mut dev = project.start(&[]);
    dev.next("created");
    assert_eq!(dev.run(&["apply", "m", "a=1"]).ok(), "1");

    project.write("scenario.txt", "apply a=1\n= 2\n");
    dev.next("unchanged");
    assert!(dev.skipped.iter().all(|step| step.get("checked").is_none()), "{:?}", dev.skipped);
    let checked = dev.next("checked");
    assert_eq!((&checked["check"], &checked["passed"]), (&json!("scenario"), &json!(false)));
    assert!(checked["message"].as_str().unwrap().starts_with("error: line 2"), "{checked}");

    project.write("scenario.txt", "");
    dev.next("unchanged");
    assert_eq!([dev.next("checked")["passed"].clone(), dev.next("checked")["passed"].clone()], [true, true]);
    assert_eq!(entries(&project.root.path().join("cache")).len(), 2, "the optimised and the plain code");

    project.write("machine.bin", include_bytes!("../../../guests/bad/globals/globals.component.wasm"));
    dev.next("upgraded");
    dev.next("checked");
    let checked = dev.next("checked");
    assert_eq!((&checked["check"], &checked["passed"]), (&json!("determinism"), &json!(false)));
    assert!(checked["message"].as_str().unwrap().starts_with("DIFFERS"), "{checked}");
}

#[test]
fn settings_apply_to_a_new_machine_to_a_resumed_one_and_to_the_checks() {
    let project = Scripted::new("notes", "stored");
    project.write("machine.bin", fs::read(crate::machine::input_limits::guest(project.root.path())).unwrap());
    project.write("scenario.txt", "apply burn\n");
    let mut dev = project.start(&["--set", "input_fuel=1000000", "--set", "history_age=90m"]);
    dev.next("created");
    dev.run(&["apply", "m", "burn"]).failed(1, &["1000000 of fuel"]);
    let checked = dev.next("checked");
    assert!(checked["message"].as_str().unwrap().contains("used up its budget"), "{checked}");
    assert_eq!(dev.end(Signal::INT), Some(0));

    let mut dev = project.start(&["--set", "input_fuel=default"]);
    dev.next("unchanged");
    dev.run(&["apply", "m", "burn"]).ok();
    assert_eq!(dev.next("checked")["passed"], true);
    let shown = dev.run(&["machine", "show", "m", "--json"]).json();
    assert_eq!(shown["settings"]["history_age_ms"]["value"], 5_400_000);
}

#[test]
fn a_typed_machine_is_compiled_once_and_its_examples_work() {
    let project = Scripted::new("bank", "stored");
    project
        .write("statehouse.toml", "name = \"m\"\nlanguage = \"other\"\nworld = \"stored\"\ntyped = true\n");
    // Output that is redirected into the project must not start builds.
    let output = File::create(project.path("output.txt")).unwrap();
    let mut command = project.command(&["--no-checks", "--client", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let child = command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
    let (steps, log) = (mpsc::channel().1, tempfile::NamedTempFile::new().unwrap());
    let _dev = Dev { child, steps, skipped: Vec::new(), log, ready: Value::Null };
    let output = || fs::read_to_string(project.path("output.txt")).unwrap();
    WAIT.until("the examples are printed", || output().contains("Ctrl-C"));

    let printed = output();
    let examples: Vec<&str> = printed.lines().filter(|line| line.starts_with("  ")).collect();
    let script = format!("statehouse() {{ \"$0\" \"$@\"; }}\n{}", examples.join("\n"));
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script, env!("CARGO_BIN_EXE_statehouse")]).env("no_proxy", "127.0.0.1");
    let done = run_with(&mut shell, b"");
    assert!(done.ok().starts_with("1\n\"2\"") && done.ok().contains("interface commands"), "{done:?}");
    WAIT.until("the events are printed", || {
        output().contains("event 3 put a {\"changed\":{\"account\":\"a\"")
    });
    assert_eq!(output().matches("building").count(), 1, "{}", output());

    let cached = entries(&project.root.path().join("cache"));
    assert_eq!(cached.len(), 1, "the interface does not change the code");
}

#[test]
fn an_upload_to_the_node_is_compiled_with_the_cache() {
    let project = Scripted::new("notes", "stored");
    let mut dev = project.start(&["--no-checks"]);
    dev.next("created");
    dev.run(&["machine", "create", "other", "--module", &component("counter")]).ok();
    assert_eq!(entries(&project.root.path().join("cache")).len(), 2);
}

#[test]
fn a_second_start_and_a_port_in_use_are_refused_without_harm() {
    let project = Scripted::new("notes", "stored");
    let mut dev = project.start(&["--no-checks"]);
    dev.next("created");
    dev.run(&["apply", "m", "a=1"]).ok();
    let fail = |arguments: &[&str]| run_with(project.command(arguments).args(["--http", "127.0.0.1:0"]), b"");
    let free = ["--client", "127.0.0.1:0", "--fresh"];
    fail(&free).failed(1, &["already running", &format!("process {}", dev.child.id())]);
    drop(dev);

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    fail(&["--client", &address, "--fresh"]).failed(1, &[&address, "in use", "--client or --http"]);
    fail(&[&free[..], &["--name", "M"]].concat()).failed(2, &["\"M\"", "--name"]);
    fail(&[&free[..], &["--watch", "nowhere"]].concat()).failed(2, &["cannot watch nowhere"]);
    assert_eq!(project.start(&["--no-checks"]).run(&["query", "m", "a"]).ok(), "1");
}
