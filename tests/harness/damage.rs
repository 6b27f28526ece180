//! Damages the files of a node, whether it runs or not.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The files of a directory with this extension, the largest first.
pub fn files_with(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = directory.read_dir().expect("a directory").flatten().map(|entry| entry.path());
    let mut paths = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == extension)));
    paths.sort_by_cached_key(|path| std::cmp::Reverse(path.metadata().map_or(0, |file| file.len())));
    paths
}

/// Flips one bit, this many percent into a file.
pub fn flip_bit(path: &Path, percent: u64) {
    let file = File::options().read(true).write(true).open(path).expect("a file");
    let (at, mut byte) = (file.metadata().expect("a file").len() * percent / 100, [0]);
    file.read_exact_at(&mut byte, at).expect("readable");
    file.write_all_at(&[byte[0] ^ 0x10], at).expect("writable");
}
