//! Disks that a test can fill.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::process::Node;

/// Fills the disk as another program would, until at most `free_bytes` are left.
pub fn occupy(file: &Path, free_bytes: u64) {
    let mut file = fs::File::create(file).unwrap();
    let has_room = |disk: rustix::fs::StatVfs| disk.f_bavail * disk.f_frsize > free_bytes;
    while has_room(rustix::fs::fstatvfs(&file).unwrap()) && file.write_all(&[1; 1 << 16]).is_ok() {}
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("--archive").arg(from.join(".")).arg(to).status();
    assert!(copied.expect("cp runs").success(), "the node's files cannot be copied");
}

fn mount_command(at: &Path, size: &str) -> Command {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(at);
    mount
}

/// A small file system in memory, unmounted when the test ends.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Fails if the user who runs the tests may not mount.
    pub fn mount(at: &Path, size: &str) -> SmallDisk {
        fs::create_dir_all(at).expect("a directory");
        let mounted = mount_command(at, size).output().expect("mount runs");
        assert!(mounted.status.success(), "cannot mount a small disk (run this test as root): {mounted:?}");
        SmallDisk(at.to_owned())
    }

    /// Whether the user who runs the tests may mount.
    pub fn can_mount() -> bool {
        let at = tempfile::tempdir().expect("a temporary directory");
        let is_mounted = mount_command(at.path(), "1m").output().is_ok_and(|done| done.status.success());
        is_mounted.then(|| SmallDisk(at.path().to_owned())).is_some()
    }

    /// Mounts a disk with a copy of the directory's files.
    pub fn mount_over(at: &Path, size: &str) -> SmallDisk {
        let kept = tempfile::tempdir().expect("a temporary directory");
        copy(at, kept.path());
        let disk = SmallDisk::mount(at, size);
        copy(kept.path(), at);
        disk
    }

    /// Mounts a full disk of 1 GiB with a copy of the directory's files. No setting can stand in for that,
    /// because a disk with a free quarter never counts as full.
    pub fn mount_full(at: &Path) -> SmallDisk {
        // On a large disk, a busy node's reserve has grown so much that its release would end the shortage.
        if let Ok(reserve) = fs::File::options().write(true).open(at.join("reserve")) {
            reserve.set_len(reserve.metadata().unwrap().len().min(128 << 20)).unwrap();
        }
        let disk = SmallDisk::mount_over(at, "1g");
        occupy(&at.join("other"), 200 << 20);
        disk
    }

    /// Restarts a temporary node with its directory on a full disk.
    pub fn restart_on_full(node: Node, arguments: &[&str]) -> (SmallDisk, Node) {
        node.signal(Signal::STOP);
        (SmallDisk::mount_full(node.directory()), node.kill_and_restart(arguments))
    }

    /// Unmounts the disk, and keeps the node's files in their place.
    pub fn keep_files(self) {
        let (at, kept) = (self.0.clone(), tempfile::tempdir().expect("a temporary directory"));
        if at.join("other").exists() {
            fs::remove_file(at.join("other")).expect("the file can be removed");
        }
        copy(&at, kept.path());
        drop(self);
        fs::remove_dir_all(&at).expect("the former files can be removed");
        copy(kept.path(), &at);
    }

    pub fn used_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.0).expect("the disk is mounted");
        (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    }

    pub fn resize(&self, size: &str) {
        let mut mount = Command::new("mount");
        let done = mount.args(["-o", &format!("remount,size={size}")]).arg(&self.0).status();
        assert!(done.expect("mount runs").success(), "the small disk cannot change its size");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A file system that is still in use is unmounted when its last user closes it.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
