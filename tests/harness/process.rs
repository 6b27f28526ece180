//! Runs the program under test as real processes: with time limits, on ports that the system chooses, and
//! killed only through their own handles.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::compiler;

/// Time limit for each wait. Generous, because computers that run tests are busy.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for a command, or a node's start. Both may compile a module.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(900);

/// A command that runs the program, without the settings of the user who runs the tests. `TESTED_PROGRAM`
/// names another program than this build's, such as a release.
pub fn program() -> Command {
    let path = std::env::var_os("TESTED_PROGRAM").filter(|path| !path.is_empty());
    let caching = compiler::caching().filter(|_| path.is_none());
    let mut command = Command::new(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_statehouse").into()));
    for name in ["ENDPOINTS", "LOG", "CA", "CLIENT_CERT", "CLIENT_KEY", "COMPILER", "TOKEN", "TOKEN_FILE"] {
        command.env_remove(format!("STATEHOUSE_{name}"));
    }
    command.env("NO_COLOR", "1").envs(caching.map(|path| (compiler::VARIABLE, path)));
    command.env("STATEHOUSE_CACHE_DIR", concat!(env!("CARGO_TARGET_TMPDIR"), "/cache"));
    command
}

/// Runs a command that needs no node, or that names its endpoints.
pub fn offline(arguments: &[&str]) -> Done {
    run_with(program().args(arguments), b"")
}

/// The result of a finished command.
#[derive(Debug)]
pub struct Done {
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: String,
}

impl Done {
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text on standard output")
    }

    /// Checks that the command succeeded. Returns its standard output without the last line feed.
    pub fn ok(&self) -> &str {
        assert_eq!(self.code, 0, "the command failed: {self:?}");
        self.text().strip_suffix('\n').unwrap_or(self.text())
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).unwrap_or_else(|e| panic!("not one JSON value ({e}): {self:?}"))
    }

    /// Checks that the command failed with exit code `code`, wrote nothing to standard output, and printed a
    /// message with all of `parts`.
    #[track_caller]
    pub fn failed(&self, code: i32, parts: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        assert!(self.stdout.is_empty(), "a failed command wrote to standard output: {self:?}");
        for part in parts {
            assert!(self.stderr.contains(part), "{part:?} is not in: {}", self.stderr);
        }
    }
}

/// Runs a command to its end, with `input` on standard input.
pub fn run_with(command: &mut Command, input: &[u8]) -> Done {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().expect("the program starts");
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.to_vec();
    // Writing fails if the program ends without reading its input, which is no error here.
    let feeder = thread::spawn(move || stdin.write_all(&input));
    let (stdout, stderr) = (read_all(child.stdout.take()), read_all(child.stderr.take()));
    let status = wait_within(&mut child, COMPILE_TIMEOUT);
    let _ = feeder.join().expect("no panic");
    Done {
        code: status.code().unwrap_or(-1),
        stdout: stdout.join().expect("readable"),
        stderr: String::from_utf8(stderr.join().expect("readable")).expect("messages are text"),
    }
}

/// Runs a command to its end, without a time limit.
#[track_caller]
pub fn finish(command: &mut Command) -> Done {
    let output = command.output().unwrap_or_else(|why| panic!("{command:?} does not start: {why}"));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Done { code: output.status.code().unwrap_or(-1), stdout: output.stdout, stderr }
}

/// Checks that a text contains all of `parts`.
#[track_caller]
pub fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Parses a text that has a JSON value on each line.
pub fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

fn read_all(from: Option<impl Read + Send + 'static>) -> thread::JoinHandle<Vec<u8>> {
    let mut from = from.expect("piped");
    thread::spawn(move || {
        let mut all = Vec::new();
        from.read_to_end(&mut all).expect("a pipe reads");
        all
    })
}

/// Waits for a process to end. After [`TIMEOUT`] kills it and fails the test.
pub fn wait(child: &mut Child) -> ExitStatus {
    wait_within(child, TIMEOUT)
}

fn wait_within(child: &mut Child, timeout: Duration) -> ExitStatus {
    let status = wait_or_kill(child, timeout);
    status.unwrap_or_else(|| panic!("process {} did not end within {timeout:?}", child.id()))
}

/// Waits for a process to end. After `timeout` kills it and returns `None`.
pub fn wait_or_kill(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(status) = child.try_wait().expect("our own child") {
            return Some(status);
        }
        if Instant::now() > deadline {
            child.kill().expect("our own child");
            child.wait().expect("our own child");
            return None;
        }
        thread::sleep(Duration::from_millis(5));
    }
}

/// Founds a cluster in `data`, unless a node has run there.
///
/// A failure is left to the start of the node, which then names the directory's problem. Releases before
/// `init` found their cluster by `serve --bootstrap`, so tests give that option too.
pub fn found(data: &Path) {
    if data.is_absolute() && !data.join("identity").exists() {
        finish(program().args(["init", "--data-dir"]).arg(data));
    }
}

/// Founds a cluster in `data` that has TLS and users, although it listens on loopback.
pub fn found_closed(data: &Path) {
    found(data);
    finish(program().args(["cluster", "close", "--data-dir"]).arg(data)).ok();
}

/// Adds the arguments of a node that serves from `data`, on ports that the system chooses. A new cluster
/// starts without a machine: tests create those that they need.
pub fn serve_arguments(command: &mut Command, data: &Path) {
    found(data);
    command.args([
        "serve",
        "--json",
        "--bootstrap",
        "--no-machine",
        "--client",
        "127.0.0.1:0",
        "--peer",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
    ]);
    command.arg("--data-dir").arg(data);
}

/// The program with [`serve_arguments`].
pub fn serve_command(data: &Path) -> Command {
    let mut command = program();
    serve_arguments(&mut command, data);
    command
}

/// Finds ports of 127.0.0.1 that are free now. All are bound at the same time, so that they differ.
pub fn free_ports(count: usize) -> Vec<u16> {
    let listeners =
        Vec::from_iter((0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")));
    listeners.iter().map(|listener| listener.local_addr().expect("a bound address").port()).collect()
}

/// A child process of any program, killed when it is dropped.
pub struct Process(pub Child);

impl Process {
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Process {
        Process(command.spawn().unwrap_or_else(|why| panic!("{command:?} does not start: {why}")))
    }

    /// Sends a signal. After SIGSTOP it waits until all threads have stopped: on a busy computer, some still
    /// answer requests for a while.
    pub fn signal(&self, signal: Signal) {
        let process = Pid::from_child(&self.0);
        kill_process(process, signal).expect("our own child");
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            rustix::io::retry_on_intr(|| waitid(WaitId::Pid(process), options)).expect("our own child");
        }
    }

    /// The processor time that it has used so far, in microseconds.
    pub fn cpu_us(&self) -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id())).expect("the process runs");
        let fields: Vec<&str> = stat.rsplit(')').next().expect("fields").split_whitespace().collect();
        let ticks: u64 = fields[11..13].iter().map(|field| field.parse::<u64>().expect("ticks")).sum();
        // The kernel's unit in /proc is a hundredth of a second on every Linux.
        ticks * 10_000
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A figure of a process's memory from `/proc`, such as `VmRSS`.
pub fn memory_bytes(process: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("the process runs");
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.expect("Linux has this field").trim().trim_end_matches(" kB").parse::<u64>().expect("KiB") * 1_024
}

/// A process whose output goes to files in a directory, which is deleted after the process is killed.
pub struct LoggedProcess {
    pub process: Process,
    directory: TempDir,
}

impl LoggedProcess {
    #[track_caller]
    pub fn spawn(command: &mut Command, directory: TempDir) -> LoggedProcess {
        let file = |name: &str| File::create(directory.path().join(name)).expect("a new file");
        command.stdin(Stdio::null()).stdout(file("stdout")).stderr(file("stderr"));
        LoggedProcess { process: Process::spawn(command), directory }
    }

    /// The text so far of `stream`, which is `stdout` or `stderr`.
    pub fn read(&self, stream: &str) -> String {
        fs::read_to_string(self.directory.path().join(stream)).unwrap_or_default()
    }

    /// Its standard output, followed by its standard error.
    pub fn output(&self) -> String {
        self.read("stdout") + &self.read("stderr")
    }

    /// The last 30 lines of its output.
    pub fn tail(&self) -> String {
        let all = self.output();
        let lines: Vec<&str> = all.lines().collect();
        lines[lines.len().saturating_sub(30)..].join("\n")
    }

    /// Panics with the end of the output if the process, which is called `name`, has ended.
    #[track_caller]
    pub fn assert_runs(&mut self, name: &str) {
        if let Some(status) = self.process.0.try_wait().expect("our own child") {
            panic!("{name} ended ({status}):\n{}", self.tail());
        }
    }
}

/// A running node, killed when it is dropped.
pub struct Node {
    pub process: Process,
    pub client: String,
    pub http: String,
    /// The address of `--public`.
    pub public: String,
    /// The HTTP addresses of all nodes of `dev`.
    pub http_addresses: Vec<String>,
    /// The addresses of etcd's API, one for each node in the process.
    pub etcd: Vec<String>,
    /// Dropped after the process, whose end completes it.
    stderr: NodeLog,
    /// The directory of a [`Node::temporary`], deleted after the process has ended.
    directory: Option<TempDir>,
}

/// Collects the standard error of a node, and prints its last lines if the test fails.
struct NodeLog(Option<thread::JoinHandle<Vec<u8>>>);

impl Drop for NodeLog {
    fn drop(&mut self) {
        let Some(reader) = self.0.take().filter(|_| thread::panicking()) else { return };
        // A child of the node may keep the pipe open.
        let deadline = Instant::now() + Duration::from_secs(2);
        while !reader.is_finished() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(10));
        }
        if reader.is_finished()
            && let Ok(log) = reader.join()
            && !log.is_empty()
        {
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("the end of a node's log:\n{}", lines[lines.len().saturating_sub(20)..].join("\n"));
        }
    }
}

impl Node {
    /// Starts `serve` in `data_dir`, with more `arguments`, and waits until the node is ready.
    pub fn serve(data_dir: &Path, arguments: &[&str]) -> Node {
        let mut command = program();
        serve_arguments(&mut command, data_dir);
        command.args(arguments);
        Node::start(&mut command)
    }

    /// Like [`Node::serve`], in a temporary directory that is deleted with the node.
    pub fn temporary(arguments: &[&str]) -> Node {
        Node::serve_owning(directory(), arguments)
    }

    /// Like [`Node::temporary`], with a configuration file that contains `settings`.
    pub fn configured(settings: &str, arguments: &[&str]) -> Node {
        let directory = directory();
        let config = write_file(directory.path(), "node.toml", settings);
        Node::serve_owning(directory, &[&["--config", config.as_str()], arguments].concat())
    }

    /// Like [`Node::temporary`], with an audit log.
    pub fn audited(arguments: &[&str]) -> Node {
        let directory = directory();
        let log = directory.path().join("audit.log");
        Node::serve_owning(directory, &[&["--audit-log", log.to_str().expect("text")], arguments].concat())
    }

    fn serve_owning(directory: TempDir, arguments: &[&str]) -> Node {
        let node = Node::serve(&directory.path().join("data"), arguments);
        Node { directory: Some(directory), ..node }
    }

    /// Kills a temporary node, and starts it again with only these `arguments`.
    pub fn kill_and_restart(mut self, arguments: &[&str]) -> Node {
        let directory = self.directory.take().expect("a temporary node");
        self.kill();
        Node::serve_owning(directory, arguments)
    }

    /// The directory of a temporary node, in which a test may keep files. The node's data is in `data`.
    pub fn directory(&self) -> &Path {
        self.directory.as_ref().expect("a temporary node").path()
    }

    /// The audit log so far of a [`Node::audited`].
    pub fn audit_log(&self) -> String {
        fs::read_to_string(self.directory().join("audit.log")).expect("an audit log")
    }

    /// Creates a machine. Its module is compiled first, which may take long.
    pub fn with_machine(self, name: &str, module: &str) -> Node {
        self.run(["machine", "create", name, "--module", module, "--timeout", "300"]).ok();
        self
    }

    /// Creates the key-value machine `kv`.
    pub fn with_kv(self) -> Node {
        self.with_machine("kv", "builtin:kv")
    }

    /// Starts a command that serves and prints its addresses as JSON, and waits until it is ready.
    pub fn start(command: &mut Command) -> Node {
        Node::start_with_stderr(command, Stdio::piped())
    }

    /// Like [`Node::start`], with standard error redirected to `stderr`.
    pub fn start_with_stderr(command: &mut Command, stderr: Stdio) -> Node {
        Node::start_noting(command, stderr, |_| {})
    }

    /// Like [`Node::start_with_stderr`], and calls `begun` with the id of the process before the node is
    /// ready.
    pub fn start_noting(command: &mut Command, stderr: Stdio, begun: impl FnOnce(u32)) -> Node {
        match Node::attempt(command, stderr, begun) {
            Ok(node) => node,
            Err(ended) => panic!("the node did not become ready: {ended:?}"),
        }
    }

    /// Starts a node that may end before it is ready. The error then has its exit code (`None` after a
    /// signal, also after ours at the time limit) and its standard error.
    pub fn attempt(
        command: &mut Command,
        stderr: Stdio,
        begun: impl FnOnce(u32),
    ) -> Result<Node, (Option<i32>, String)> {
        let piped = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr);
        let mut child = piped.spawn().expect("the program starts");
        begun(child.id());
        let stdout = child.stdout.take().expect("piped");
        let stderr = match child.stderr.take() {
            Some(stderr) => read_all(Some(stderr)),
            None => thread::spawn(Vec::new),
        };
        let (send, first) = mpsc::channel();
        thread::spawn(move || {
            let mut lines = BufReader::new(stdout).lines();
            // The receiver is gone if the test gave up.
            let _ = send.send(lines.next());
            lines.for_each(drop);
        });
        let ready: Option<Value> = match first.recv_timeout(COMPILE_TIMEOUT) {
            Ok(Some(Ok(line))) => serde_json::from_str(&line).ok(),
            _ => None,
        };
        let Some(ready) = ready else {
            // The process closed its standard output because it is ending, or printed nothing in time.
            let code = wait_or_kill(&mut child, Duration::from_secs(5)).and_then(|status| status.code());
            let logged = stderr.join().expect("readable");
            return Err((code, String::from_utf8_lossy(&logged).into_owned()));
        };
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let address = |name: &str| text(&ready["ready"][name]);
        let etcd = match &ready["ready"]["etcd"] {
            Value::String(address) => vec![address.clone()],
            several => several.as_array().into_iter().flatten().map(text).collect(),
        };
        let http_addresses =
            ready["ready"]["http_addresses"].as_array().into_iter().flatten().map(text).collect();
        let (client, http) = (address("client"), address("http"));
        Ok(Node {
            client,
            http,
            public: address("public"),
            http_addresses,
            etcd,
            process: Process(child),
            stderr: NodeLog(Some(stderr)),
            directory: None,
        })
    }

    /// A command that runs the program, with this node as its endpoint.
    pub fn command<S: AsRef<std::ffi::OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Command {
        let mut command = program();
        command.env("STATEHOUSE_ENDPOINTS", &self.client).args(arguments);
        command
    }

    /// Runs a command against this node.
    pub fn run<const N: usize>(&self, arguments: [&str; N]) -> Done {
        run_with(&mut self.command(arguments), b"")
    }

    /// The id of the process.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.process.0)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits for the process to end. Returns its exit code (`None` after a signal) and its standard error.
    pub fn end(mut self) -> (Option<i32>, String) {
        let status = wait(&mut self.process.0);
        let stderr = self.stderr.0.take().expect("once").join().expect("readable");
        (status.code(), String::from_utf8(stderr).expect("messages are text"))
    }

    /// Stops the node with SIGTERM, and checks that it exits with code 0. Returns its standard error.
    #[track_caller]
    pub fn stop(self) -> String {
        self.signal(Signal::TERM);
        let (code, log) = self.end();
        assert_eq!(code, Some(0), "the node does not stop cleanly: {log}");
        log
    }

    /// Kills the process with SIGKILL, so that it cannot clean up, as in a power cut.
    pub fn kill(self) {
        self.signal(Signal::KILL);
        assert_eq!(self.end().0, None, "the node ended by itself");
    }

    /// Requests a page over plain HTTP. Returns the status and the body.
    pub fn page(&self, path: &str) -> (u16, String) {
        page(&self.http, path)
    }
}

/// Connects to a gRPC port without TLS.
pub async fn channel(address: &str) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
    endpoint.connect().await.expect("the node listens")
}

/// Requests a page over plain HTTP from an address. Returns the status and the body.
pub fn page(address: &str, path: &str) -> (u16, String) {
    let mut stream = std::net::TcpStream::connect(address).expect("HTTP is served");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a time limit is possible");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer in text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, body.to_string())
}

/// A temporary directory, deleted when it is dropped.
pub fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// Writes a file below `directory`, creating its folders if necessary. Returns its path.
pub fn write_file(directory: &Path, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = directory.join(name);
    fs::create_dir_all(path.parent().expect("a folder")).expect("writable");
    fs::write(&path, content).expect("writable");
    path.to_str().expect("paths of tests are text").to_owned()
}

/// The path of an example guest's component.
pub fn component(guest: &str) -> String {
    format!("{}/guests/{guest}/{guest}.component.wasm", env!("CARGO_MANIFEST_DIR"))
}
