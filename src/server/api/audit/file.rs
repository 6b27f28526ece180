//! The file of the audit log. When it is full, it gets a number, and the next one begins.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::config::AuditFiles;
use crate::error::Error;

/// A log file that is replaced by a new one when it is full.
pub struct RotatedFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// The size at which the next file begins.
    full_at: u64,
    files: AuditFiles,
    /// Number of lines that could not be written since the last one that could.
    lost: u64,
}

fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

impl RotatedFile {
    /// Opens the file, or creates it.
    ///
    /// # Errors
    /// `FailedPrecondition` with the path and the reason.
    pub fn open(path: &Path, files: AuditFiles) -> Result<RotatedFile, Error> {
        let (file, bytes) = open(path).map_err(|why| {
            let text = format!("cannot write the audit log {}: {why}", path.display());
            Error::FailedPrecondition(text)
        })?;
        Ok(RotatedFile { path: path.to_owned(), file, bytes, full_at: files.file_bytes_max, files, lost: 0 })
    }

    /// Writes a line. If that fails, the node's log says so, and so does the next line that can be written.
    pub fn write(&mut self, line: &[u8]) {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.full_at {
            self.rotate();
        }
        let line = match self.lost {
            0 => line.to_vec(),
            lost => [format!("{{\"lost\":{lost}}}\n").as_bytes(), line].concat(),
        };
        match self.file.write_all(&line) {
            Ok(()) => {
                self.bytes += line.len() as u64;
                self.lost = 0;
            }
            Err(why) => {
                if self.lost == 0 {
                    let file = self.path.display();
                    tracing::error!(%file, %why, "cannot write the audit log: requests are missing in it");
                }
                self.lost += 1;
                // Removes the first part of the line. If that fails, too, the line stays cut off.
                let _ = self.file.set_len(self.bytes);
            }
        }
    }

    /// Begins a new file. If that fails, the present one grows.
    fn rotate(&mut self) {
        match self.begin_next() {
            Ok((file, bytes)) => {
                (self.file, self.bytes, self.full_at) = (file, bytes, self.files.file_bytes_max);
            }
            Err(why) => {
                let file = self.path.display();
                tracing::error!(%file, %why, "cannot begin the next file of the audit log");
                self.full_at = self.bytes + self.files.file_bytes_max;
            }
        }
    }

    fn begin_next(&self) -> io::Result<(File, u64)> {
        for number in (1..self.files.files_max - 1).rev() {
            match fs::rename(self.numbered(number), self.numbered(number + 1)) {
                Err(why) if why.kind() != io::ErrorKind::NotFound => return Err(why),
                _ => {}
            }
        }
        fs::rename(&self.path, self.numbered(1))?;
        open(&self.path)
    }

    /// The path of a former file: 1 is the latest.
    fn numbered(&self, number: u32) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(format!(".{number}"));
        path.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_is_kept_under_a_number_and_the_oldest_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        let files = AuditFiles { file_bytes_max: 8, files_max: 3 };
        let mut log = RotatedFile::open(&path, files).unwrap();
        ["1\n", "long line\n", "2\n", "3\n"].iter().for_each(|line| log.write(line.as_bytes()));
        // A restart goes on in the same file.
        let mut log = RotatedFile::open(&path, files).unwrap();
        ["4\n", "5\n", "6\n", "7\n"].iter().for_each(|line| log.write(line.as_bytes()));
        let text = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!([text("a"), text("a.1"), text("a.2")], ["6\n7\n", "2\n3\n4\n5\n", "long line\n"]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3);
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        let mut log = RotatedFile::open(Path::new("/dev/full"), AuditFiles::default()).unwrap();
        log.write(b"1\n");
        log.write(b"2\n");
        assert_eq!(log.lost, 2);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        log.file = open(&path).unwrap().0;
        log.write(b"3\n");
        log.write(b"4\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "{\"lost\":2}\n3\n4\n");
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_named() {
        let error = RotatedFile::open(Path::new("/nowhere/a"), AuditFiles::default()).err().unwrap();
        assert!(error.to_string().contains("/nowhere/a"), "{error}");
    }
}
