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

/// A small file system in memory, unmounted when the test ends.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Fails if the user who runs the tests may not mount.
    pub fn mount(at: &Path, size: &str) -> SmallDisk {
        fs::create_dir_all(at).expect("a directory");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(at).output();
        let mounted = mounted.expect("mount runs");
        assert!(mounted.status.success(), "cannot mount a small disk (run this test as root): {mounted:?}");
        SmallDisk(at.to_owned())
    }

    /// Mounts a full disk of 1 GiB with a copy of the directory's files. No setting can stand in for that,
    /// because a disk with a free quarter never counts as full.
    pub fn mount_full(at: &Path) -> SmallDisk {
        let kept = tempfile::tempdir().expect("a temporary directory");
        copy(at, kept.path());
        let disk = SmallDisk::mount(at, "1g");
        copy(kept.path(), at);
        occupy(&at.join("other"), 200 << 20);
        disk
    }

    /// Restarts a temporary node with its directory on a full disk.
    pub fn restart_on_full(node: Node, arguments: &[&str]) -> (SmallDisk, Node) {
        node.signal(Signal::STOP);
        (SmallDisk::mount_full(node.directory()), node.kill_and_restart(arguments))
    }

    /// Unmounts a disk of [`mount_full`](Self::mount_full), and keeps the files in their place.
    pub fn keep_files(self) {
        let (at, kept) = (self.0.clone(), tempfile::tempdir().expect("a temporary directory"));
        fs::remove_file(at.join("other")).expect("the disk was filled");
        copy(&at, kept.path());
        drop(self);
        fs::remove_dir_all(&at).expect("the former files can be removed");
        copy(kept.path(), &at);
    }

    pub fn resize(&self, size: &str) {
        let mut mount = Command::new("mount");
        let done = mount.args(["-o", &format!("remount,size={size}")]).arg(&self.0).status();
        assert!(done.expect("mount runs").success(), "the small disk cannot be made larger");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A file system that is still in use is unmounted when its last user closes it.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
