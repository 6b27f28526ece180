//! Damages the files of a node, whether it runs or not.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use statehouse::id::GroupId;
use statehouse::machine::batch::AppliedState;
use statehouse::machine::view::{Table, View};
use statehouse::storage::state::{StateDb, StateSizes};

/// The files of a directory with this extension, the largest first.
pub fn files_with(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = directory.read_dir().expect("a directory").flatten().map(|entry| entry.path());
    let mut paths = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == extension)));
    paths.sort_by_cached_key(|path| std::cmp::Reverse(path.metadata().map_or(0, |file| file.len())));
    paths
}

/// The total size of a directory's files with this extension.
pub fn bytes_of_files(directory: &Path, extension: &str) -> u64 {
    files_with(directory, extension).iter().flat_map(|path| path.metadata()).map(|file| file.len()).sum()
}

/// Flips one bit, this many percent into a file.
pub fn flip_bit(path: &Path, percent: u64) {
    let file = File::options().read(true).write(true).open(path).expect("a file");
    let (at, mut byte) = (file.metadata().expect("a file").len() * percent / 100, [0]);
    file.read_exact_at(&mut byte, at).expect("readable");
    file.write_all_at(&[byte[0] ^ 0x10], at).expect("writable");
}

/// A flipped bit in a file. The handle follows the file if a node moves it.
pub struct FlippedBit {
    file: File,
    at: u64,
    intact: u8,
}

impl FlippedBit {
    /// Flips a bit in each table file of a node's state that has these bytes. Blocks of random bytes are
    /// stored without compression.
    pub fn in_tables(directory: &Path, bytes: &[u8]) -> Vec<FlippedBit> {
        let flip = |path: PathBuf| {
            let mut file = File::options().read(true).write(true).open(path).ok()?;
            let mut content = Vec::new();
            file.read_to_end(&mut content).expect("readable");
            let at = content.windows(bytes.len()).position(|it| it[0] == bytes[0] && it == bytes)?;
            file.write_all_at(&[content[at] ^ 0x10], at as u64).expect("writable");
            Some(FlippedBit { file, at: at as u64, intact: content[at] })
        };
        files_with(&directory.join("state"), "sst").into_iter().filter_map(flip).collect()
    }

    /// Gives the bit its former value, as if only the disk's controller had been wrong.
    pub fn flip_back(self) {
        self.file.write_all_at(&[self.intact], self.at).expect("writable");
    }
}

/// Changes the state hash on a stopped node, as a wrong computation would.
pub fn damage_hash(directory: &Path, group: GroupId) {
    change_state(directory, group, |_, applied_state| {
        applied_state.hash.0[0] ^= 1;
        Vec::new()
    });
}

type Row = (Table, Vec<u8>, Option<Vec<u8>>);

/// Writes rows and the applied state of a machine on a stopped node.
pub fn change_state(
    directory: &Path,
    group: GroupId,
    how: impl Fn(&dyn View, &mut AppliedState) -> Vec<Row>,
) {
    let (state, opened) = StateDb::open(&directory.join("state"), StateSizes::default()).unwrap();
    let mut applied_state: AppliedState = opened.heads[&group];
    let rows = how(&*state.view(group), &mut applied_state);
    state.write(group, rows, &applied_state).unwrap();
    state.flush().unwrap();
}
