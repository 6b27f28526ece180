//! The processes of a server: their directory, their end, and their processor time.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// Time limit for each step of a server's start.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// The processes of one server or cluster. They are stopped when this is dropped.
pub struct Processes {
    children: Vec<Child>,
    /// The signal that ends a process together with its own children.
    signal: &'static str,
    directory: TempDir,
}

impl Processes {
    pub fn new(signal: &'static str) -> Result<Processes> {
        Ok(Processes { children: Vec::new(), signal, directory: tempfile::tempdir()? })
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn ids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    pub fn spawn(&mut self, command: &mut Command) -> Result<()> {
        let log = File::create(self.directory().join(format!("{}.log", self.children.len())))?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.children.push(child.with_context(|| format!("cannot start {command:?}"))?);
        Ok(())
    }

    /// The output of the last process so far.
    pub fn output(&self) -> Result<String> {
        Ok(fs::read_to_string(self.directory().join(format!("{}.log", self.children.len() - 1)))?)
    }

    /// Repeats `attempt` until it succeeds, or the time for a start is over.
    pub async fn wait_for<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let begun = Instant::now();
        loop {
            match attempt().await {
                Err(why) if begun.elapsed() > START_TIMEOUT => return Err(why.context(self.output()?)),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                done => return done,
            }
        }
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in &mut self.children {
            let signalled = run(Command::new("kill").args(["-s", self.signal, &child.id().to_string()]));
            if signalled.is_err() {
                let _ = child.kill();
            }
            let _ = child.wait();
        }
    }
}

/// Runs a command to its end, and returns its output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A port of 127.0.0.1 that is free now, for servers that cannot choose one themselves.
pub fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// The processor time that these processes have used, in microseconds.
pub fn cpu_us(ids: &[u32], with_children: bool) -> Result<f64> {
    let mut ticks = 0;
    for entry in fs::read_dir("/proc")? {
        let Ok(id) = entry?.file_name().to_string_lossy().parse() else { continue };
        // The process may have just ended.
        let Ok(stat) = fs::read_to_string(format!("/proc/{id}/stat")) else { continue };
        let Some((_, tail)) = stat.rsplit_once(')') else { continue };
        let numbers = Vec::from_iter(tail.split_whitespace().map(|field| field.parse::<u64>().unwrap_or(0)));
        let is_listed = |id: u64| ids.iter().any(|&listed| u64::from(listed) == id);
        if is_listed(id) || with_children && is_listed(numbers[1]) {
            // User and system time, then the same of the children that have ended.
            ticks += numbers[11..if with_children { 15 } else { 13 }].iter().sum::<u64>();
        }
    }
    // The unit in /proc is a hundredth of a second on every Linux.
    Ok(ticks as f64 * 1e4)
}

/// The resident memory of a process, in MiB.
pub fn resident_mib(id: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{id}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    Ok(kib.context("the process has ended")?.parse::<u64>()? >> 10)
}
