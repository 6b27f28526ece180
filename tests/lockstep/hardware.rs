//! Wrong clocks, bad disks and little memory, by a library that is loaded before the C library
//! (`LD_PRELOAD`). The program under test is unchanged.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// How a node's syncs behave.
#[derive(Clone, Copy)]
pub enum Disk {
    Sound,
    SlowMs(i64),
    Stalled,
    StalledAtTimes,
    Failing,
}

/// The files of a node whose reads fail with `EIO`.
#[derive(Clone, Copy)]
pub enum Unreadable {
    Nothing = 0,
    StateTables = 1,
    AllFiles = 2,
}

/// The fields of `struct hardware` in `hardware.c`.
#[derive(Clone, Copy)]
enum Field {
    ShiftS,
    SyncMs,
    FailingReads,
    FailedReads,
    Starts,
}

/// The clocks and disks of all nodes. A change takes effect at once.
pub struct Hardware {
    library: PathBuf,
}

impl Hardware {
    /// Builds the library in `directory`, with the C compiler that RocksDB needs too.
    pub fn shifted(directory: &Path, shifts_s: Vec<i64>) -> Hardware {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lockstep/hardware.c");
        let hardware = Hardware { library: directory.join("hardware.so") };
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&hardware.library).arg(source);
        assert!(cc.status().expect("a C compiler is installed").success(), "{source} does not compile");
        for (node, shift_s) in shifts_s.into_iter().enumerate() {
            std::fs::write(hardware.file(node), [shift_s, 0, 0, 0, 0].map(i64::to_ne_bytes).concat())
                .expect("writable");
        }
        hardware
    }

    /// Makes `command` use the clock and the disk of a node, whose files are in `data`.
    pub fn show(&self, node: usize, data: &Path, command: &mut Command) {
        command.env("HARDWARE_DISK", data.join(""));
        command.env("LD_PRELOAD", &self.library).env("HARDWARE_FILE", self.file(node));
        command.envs(
            Some(self.memory_file(node)).filter(|file| file.exists()).map(|it| ("MEMORY_LIMIT_FILE", it)),
        );
    }

    /// Shows a node the limit of a container from its next start on. Nothing enforces the limit.
    pub fn set_memory(&self, node: usize, bytes_max: Option<u64>) {
        match bytes_max {
            Some(bytes) => std::fs::write(self.memory_file(node), bytes.to_string()).expect("writable"),
            None => std::fs::remove_file(self.memory_file(node)).expect("the node had a limit"),
        }
    }

    pub fn set_clock(&self, node: usize, shift_s: i64) {
        self.write(node, Field::ShiftS, shift_s);
    }

    pub fn step_clock(&self, node: usize, by_s: i64) {
        self.set_clock(node, self.read(node, Field::ShiftS) + by_s);
    }

    pub fn set_disk(&self, node: usize, disk: Disk) {
        let sync_ms = match disk {
            Disk::Sound => 0,
            Disk::SlowMs(sync_ms) => sync_ms,
            Disk::Stalled => i64::MAX,
            Disk::Failing => -1,
            Disk::StalledAtTimes => -2,
        };
        self.write(node, Field::SyncMs, sync_ms);
    }

    pub fn set_unreadable(&self, node: usize, files: Unreadable) {
        self.write(node, Field::FailingReads, files as i64);
    }

    pub fn failed_reads(&self, node: usize) -> i64 {
        self.read(node, Field::FailedReads)
    }

    /// How often the node has started, also within its own process.
    pub fn starts(&self, node: usize) -> i64 {
        self.read(node, Field::Starts)
    }

    fn read(&self, node: usize, field: Field) -> i64 {
        let bytes = std::fs::read(self.file(node)).expect("readable");
        i64::from_ne_bytes(*bytes[8 * field as usize..].first_chunk().expect("a number"))
    }

    fn write(&self, node: usize, field: Field, number: i64) {
        let file = File::options().write(true).open(self.file(node)).expect("the node has a file");
        file.write_all_at(&number.to_ne_bytes(), 8 * field as u64).expect("writable");
    }

    fn memory_file(&self, node: usize) -> PathBuf {
        self.library.with_extension(format!("{node}.memory"))
    }

    fn file(&self, node: usize) -> PathBuf {
        self.library.with_extension(node.to_string())
    }
}
