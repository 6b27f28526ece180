//! Writes a file so that an interrupted command leaves it whole.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

/// Replaces a file atomically, and creates its folder if necessary.
pub fn replace(file: &Path, bytes: &[u8]) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    let unfinished = file.with_extension("update.tmp");
    let mut written = fs::File::create(&unfinished)?;
    written.write_all(bytes)?;
    written.sync_all()?;
    fs::rename(unfinished, file)
}
