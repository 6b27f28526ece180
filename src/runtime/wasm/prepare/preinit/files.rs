//! WASI's file system and streams for an initialization: the functions that importing Python modules needs.
//!
//! Promises: a path cannot leave its mounted folder, also not through a symbolic link. Error codes and the
//! limit on output are those of componentize-py's host, so that a program behaves the same in both.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;
use wasmtime::component::{Linker, LinkerInstance, Resource, ResourceType, Val, WasmList};
use wasmtime::{Result, bail};

use crate::wasm::store_data::{Caller, Data};
use crate::wasm::wasi::{Descriptor, InputStream, OutputStream, StreamError};

/// Limit on standard output, and on standard error. Further writes fail.
const OUTPUT_BYTES_MAX: usize = 10_000;
/// The most bytes of one read or write of a file.
const CHUNK_BYTES_MAX: u64 = 1 << 20;
/// The handles below this one are the standard streams.
const FIRST_HANDLE: u32 = 2;

/// The methods of a descriptor that [`FileTable::call`] implements.
const METHODS: [&str; 15] = [
    "append-via-stream",
    "create-directory-at",
    "get-flags",
    "metadata-hash",
    "metadata-hash-at",
    "open-at",
    "read-directory",
    "read-via-stream",
    "readlink-at",
    "remove-directory-at",
    "rename-at",
    "stat",
    "stat-at",
    "unlink-file-at",
    "write-via-stream",
];

/// WASI's names for the errors that programs tell apart. All others are `io`.
const ERROR_CODES: [(Errno, &str); 13] = [
    (Errno::ACCESS, "access"),
    (Errno::BADF, "bad-descriptor"),
    (Errno::EXIST, "exist"),
    (Errno::INVAL, "invalid"),
    (Errno::ISDIR, "is-directory"),
    (Errno::LOOP, "loop"),
    (Errno::NAMETOOLONG, "name-too-long"),
    (Errno::NOENT, "no-entry"),
    (Errno::NOSPC, "insufficient-space"),
    (Errno::NOTDIR, "not-directory"),
    (Errno::NOTEMPTY, "not-empty"),
    (Errno::PERM, "not-permitted"),
    (Errno::ROFS, "read-only"),
];

/// `wasi:filesystem/types.directory-entry-stream`.
struct Listing;

/// An open file or folder.
#[derive(Clone)]
struct OpenFile {
    file: Arc<File>,
    /// Its canonical path.
    path: PathBuf,
    /// The names of its `descriptor-flags`.
    flags: Vec<String>,
}

/// The object behind one of the component's resources.
enum Handle {
    Descriptor(OpenFile),
    Stream { file: Arc<File>, offset: u64 },
    Listing(fs::ReadDir),
}

/// An argument of a descriptor's method.
enum Argument<'a> {
    Descriptor(u32),
    Flags(&'a [String]),
    Offset(u64),
    Path(&'a str),
}

/// The successful result of a descriptor's method.
enum Reply {
    Nothing,
    Value(Val),
    Descriptor(u32),
    InputStream(u32),
    OutputStream(u32),
    Listing(u32),
}

/// The files that a component has open, and its output.
pub struct FileTable {
    mounts: Vec<(String, PathBuf)>,
    handles: HashMap<u32, Handle>,
    next_handle: u32,
    /// Standard output and standard error.
    output: [Vec<u8>; 2],
}

impl FileTable {
    /// Creates the state for a component that may use these folders.
    pub fn new(mounts: Vec<(String, PathBuf)>) -> FileTable {
        FileTable { mounts, handles: HashMap::new(), next_handle: FIRST_HANDLE, output: Default::default() }
    }

    /// Returns standard output, followed by standard error.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&self.output.concat()).into_owned()
    }

    fn insert(&mut self, handle: Handle) -> u32 {
        self.next_handle += 1;
        self.handles.insert(self.next_handle - 1, handle);
        self.next_handle - 1
    }

    fn opened(&self, handle: u32) -> io::Result<OpenFile> {
        match self.handles.get(&handle) {
            Some(Handle::Descriptor(opened)) => Ok(opened.clone()),
            _ => Err(Errno::BADF.into()),
        }
    }

    fn open_mounts(&mut self) -> io::Result<Vec<(Resource<Descriptor>, String)>> {
        let mut descriptors = Vec::new();
        for (name, folder) in self.mounts.clone() {
            let (file, path) = (Arc::new(File::open(&folder)?), folder.canonicalize()?);
            let flags = vec!["read".to_owned(), "mutate-directory".to_owned()];
            let handle = self.insert(Handle::Descriptor(OpenFile { file, path, flags }));
            descriptors.push((Resource::new_own(handle), name));
        }
        Ok(descriptors)
    }

    /// Calls a method of a descriptor.
    fn call(&mut self, method: &str, arguments: &[Argument]) -> io::Result<Reply> {
        use Argument::{Descriptor, Flags, Offset, Path};
        let [Descriptor(handle), arguments @ ..] = arguments else { return Err(Errno::INVAL.into()) };
        let opened = self.opened(*handle)?;
        let at = |path: &str| resolve(&opened.path, path, false);
        let metadata_at = |flags: &[String], path: &str| {
            fs::symlink_metadata(resolve(&opened.path, path, has(flags, "symlink-follow"))?)
        };
        let stream = |offset: u64| Handle::Stream { file: opened.file.clone(), offset };
        let done = |()| Reply::Nothing;
        Ok(match (method, arguments) {
            ("get-flags", []) => Reply::Value(Val::Flags(opened.flags.clone())),
            ("stat", []) => Reply::Value(stat(&opened.file.metadata()?)),
            ("stat-at", [Flags(flags), Path(path)]) => Reply::Value(stat(&metadata_at(flags, path)?)),
            ("metadata-hash", []) => Reply::Value(identity(&opened.file.metadata()?)),
            ("metadata-hash-at", [Flags(flags), Path(path)]) => {
                Reply::Value(identity(&metadata_at(flags, path)?))
            }
            ("open-at", [Flags(path_flags), Path(path), Flags(open_flags), Flags(flags)]) => {
                let path = resolve(&opened.path, path, has(path_flags, "symlink-follow"))?;
                Reply::Descriptor(self.insert(Handle::Descriptor(open(path, open_flags, flags)?)))
            }
            ("read-via-stream", [Offset(offset)]) => Reply::InputStream(self.insert(stream(*offset))),
            ("write-via-stream", [Offset(offset)]) => Reply::OutputStream(self.insert(stream(*offset))),
            ("append-via-stream", []) => {
                Reply::OutputStream(self.insert(stream(opened.file.metadata()?.len())))
            }
            ("read-directory", []) => {
                Reply::Listing(self.insert(Handle::Listing(fs::read_dir(&opened.path)?)))
            }
            ("readlink-at", [Path(path)]) => {
                Reply::Value(Val::String(fs::read_link(at(path)?)?.to_string_lossy().into_owned()))
            }
            ("create-directory-at", [Path(path)]) => fs::create_dir(at(path)?).map(done)?,
            ("remove-directory-at", [Path(path)]) => fs::remove_dir(at(path)?).map(done)?,
            ("unlink-file-at", [Path(path)]) => fs::remove_file(at(path)?).map(done)?,
            ("rename-at", [Path(from), Descriptor(folder), Path(to)]) => {
                fs::rename(at(from)?, resolve(&self.opened(*folder)?.path, to, false)?).map(done)?
            }
            _ => return Err(Errno::INVAL.into()),
        })
    }

    /// Returns the next `directory-entry` of a listing, as an option.
    fn next_entry(&mut self, handle: u32) -> io::Result<Val> {
        let Some(Handle::Listing(entries)) = self.handles.get_mut(&handle) else {
            return Err(Errno::BADF.into());
        };
        let Some(entry) = entries.next().transpose()? else { return Ok(Val::Option(None)) };
        let name = Val::String(entry.file_name().to_string_lossy().into_owned());
        Ok(Val::Option(Some(Box::new(record([("type", kind(entry.file_type()?)), ("name", name)])))))
    }

    fn read(&mut self, handle: u32, bytes_max: u64) -> io::Result<Result<Vec<u8>, StreamError>> {
        let Some(Handle::Stream { file, offset }) = self.handles.get_mut(&handle) else {
            // Standard input is empty.
            return Ok(Err(StreamError::Closed));
        };
        let mut bytes = vec![0; bytes_max.min(CHUNK_BYTES_MAX) as usize];
        let length = file.read_at(&mut bytes, *offset)?;
        bytes.truncate(length);
        *offset += length as u64;
        Ok(if length == 0 && bytes_max > 0 { Err(StreamError::Closed) } else { Ok(bytes) })
    }

    /// Returns how many bytes the next write may have.
    fn room(&self, handle: u32) -> Result<u64, StreamError> {
        match self.output.get(handle as usize) {
            None => Ok(CHUNK_BYTES_MAX),
            Some(output) if output.len() < OUTPUT_BYTES_MAX => Ok((OUTPUT_BYTES_MAX - output.len()) as u64),
            Some(_) => Err(StreamError::Closed),
        }
    }

    fn write(&mut self, handle: u32, bytes: &[u8]) -> io::Result<()> {
        if let Some(output) = self.output.get_mut(handle as usize) {
            output.extend_from_slice(&bytes[..bytes.len().min(OUTPUT_BYTES_MAX - output.len())]);
        } else if let Some(Handle::Stream { file, offset }) = self.handles.get_mut(&handle) {
            file.write_all_at(bytes, *offset)?;
            *offset += bytes.len() as u64;
        }
        Ok(())
    }
}

fn has(flags: &[String], name: &str) -> bool {
    flags.iter().any(|flag| flag == name)
}

/// Returns the canonical form of `path`, which must be in `folder` and need not exist. `follow` resolves a
/// symbolic link at its end, too.
fn resolve(folder: &Path, path: &str, follow: bool) -> io::Result<PathBuf> {
    let joined = folder.join(path);
    let keeps_name = joined.symlink_metadata().map_or(true, |found| found.is_symlink() && !follow);
    let resolved = match (joined.parent(), joined.file_name()) {
        (Some(parent), Some(name)) if keeps_name => parent.canonicalize()?.join(name),
        _ => joined.canonicalize()?,
    };
    if resolved.starts_with(folder) { Ok(resolved) } else { Err(Errno::PERM.into()) }
}

fn open(path: PathBuf, open_flags: &[String], flags: &[String]) -> io::Result<OpenFile> {
    if path.is_symlink() {
        return Err(Errno::LOOP.into());
    }
    let (create, truncate) = (has(open_flags, "create"), has(open_flags, "truncate"));
    let write = has(flags, "write") || create || truncate;
    let mut options = OpenOptions::new();
    options.read(has(flags, "read") || !write).write(write).truncate(truncate);
    let file = options.create(create).create_new(create && has(open_flags, "exclusive")).open(&path)?;
    if has(open_flags, "directory") && !file.metadata()?.is_dir() {
        return Err(Errno::NOTDIR.into());
    }
    Ok(OpenFile { file: Arc::new(file), path, flags: flags.to_vec() })
}

fn record<const N: usize>(fields: [(&str, Val); N]) -> Val {
    Val::Record(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Returns a `descriptor-type`.
fn kind(ty: fs::FileType) -> Val {
    let kinds =
        [(ty.is_dir(), "directory"), (ty.is_file(), "regular-file"), (ty.is_symlink(), "symbolic-link")];
    Val::Enum(kinds.into_iter().find(|(is, _)| *is).map_or("unknown", |(_, name)| name).to_owned())
}

/// Returns a `descriptor-stat`.
fn stat(metadata: &Metadata) -> Val {
    let time = |seconds: i64, nanoseconds: i64| {
        let (seconds, nanoseconds) = (Val::U64(seconds.max(0) as u64), Val::U32(nanoseconds as u32));
        Val::Option(Some(Box::new(record([("seconds", seconds), ("nanoseconds", nanoseconds)]))))
    };
    record([
        ("type", kind(metadata.file_type())),
        ("link-count", Val::U64(metadata.nlink())),
        ("size", Val::U64(metadata.len())),
        ("data-access-timestamp", time(metadata.atime(), metadata.atime_nsec())),
        ("data-modification-timestamp", time(metadata.mtime(), metadata.mtime_nsec())),
        ("status-change-timestamp", time(metadata.ctime(), metadata.ctime_nsec())),
    ])
}

/// Returns a `metadata-hash-value`, from which libc takes the number of an inode.
fn identity(metadata: &Metadata) -> Val {
    record([("lower", Val::U64(metadata.ino())), ("upper", Val::U64(metadata.dev()))])
}

/// Returns a `result` whose error is an `error-code`.
fn result(result: io::Result<Option<Val>>) -> Val {
    Val::Result(result.map(|value| value.map(Box::new)).map_err(|error| {
        let known = ERROR_CODES.iter().find(|(errno, _)| Some(*errno) == Errno::from_io_error(&error));
        Some(Box::new(Val::Enum(known.map_or("io", |(_, code)| code).to_owned())))
    }))
}

/// Replaces the functions of the interface `name` that concern files, streams or the end of the program.
pub fn link(linker: &mut Linker<Data>, name: &str, files: &Arc<Mutex<FileTable>>) -> Result<()> {
    let mut instance = linker.instance(name)?;
    match name.split('@').next().unwrap_or_default() {
        "wasi:filesystem/preopens" => {
            let files = files.clone();
            instance
                .func_wrap("get-directories", move |_: Caller, (): ()| Ok((files.lock().open_mounts()?,)))
        }
        "wasi:filesystem/types" => link_descriptors(&mut instance, files),
        "wasi:io/streams" => link_streams(&mut instance, files),
        "wasi:cli/exit" => instance.func_new("exit", |_, _, _, _| bail!("the program exited")),
        _ => Ok(()),
    }
}

fn link_resource<T: 'static>(
    instance: &mut LinkerInstance<Data>,
    name: &str,
    files: &Arc<Mutex<FileTable>>,
) -> Result<()> {
    let files = files.clone();
    instance.resource(name, ResourceType::host::<T>(), move |_, handle| {
        files.lock().handles.remove(&handle);
        Ok(())
    })
}

fn link_descriptors(instance: &mut LinkerInstance<Data>, files: &Arc<Mutex<FileTable>>) -> Result<()> {
    link_resource::<Descriptor>(instance, "descriptor", files)?;
    link_resource::<Listing>(instance, "directory-entry-stream", files)?;
    for method in METHODS {
        let files = files.clone();
        instance.func_new(
            &format!("[method]descriptor.{method}"),
            move |mut caller, _, values, results| {
                let arguments =
                    values.iter().map(|value| lift(&mut caller, value)).collect::<Result<Vec<_>>>()?;
                results[0] = result(match files.lock().call(method, &arguments) {
                    Ok(reply) => Ok(lower(&mut caller, reply)?),
                    Err(error) => Err(error),
                });
                Ok(())
            },
        )?;
    }
    let files = files.clone();
    instance.func_new(
        "[method]directory-entry-stream.read-directory-entry",
        move |caller, _, values, results| {
            let [Val::Resource(listing)] = values else { bail!("a listing was expected") };
            let handle = listing.try_into_resource::<Listing>(caller)?.rep();
            results[0] = result(files.lock().next_entry(handle).map(Some));
            Ok(())
        },
    )
}

fn lift<'a>(caller: &mut Caller, value: &'a Val) -> Result<Argument<'a>> {
    Ok(match value {
        Val::Resource(any) => Argument::Descriptor(any.try_into_resource::<Descriptor>(caller)?.rep()),
        Val::Flags(flags) => Argument::Flags(flags),
        Val::U64(offset) => Argument::Offset(*offset),
        Val::String(path) => Argument::Path(path),
        other => bail!("no method of a descriptor takes {other:?}"),
    })
}

fn lower(caller: &mut Caller, reply: Reply) -> Result<Option<Val>> {
    fn owned<T: 'static>(caller: &mut Caller, handle: u32) -> Result<Option<Val>> {
        Ok(Some(Val::Resource(Resource::<T>::new_own(handle).try_into_resource_any(caller)?)))
    }
    match reply {
        Reply::Nothing => Ok(None),
        Reply::Value(value) => Ok(Some(value)),
        Reply::Descriptor(handle) => owned::<Descriptor>(caller, handle),
        Reply::InputStream(handle) => owned::<InputStream>(caller, handle),
        Reply::OutputStream(handle) => owned::<OutputStream>(caller, handle),
        Reply::Listing(handle) => owned::<Listing>(caller, handle),
    }
}

fn link_streams(instance: &mut LinkerInstance<Data>, files: &Arc<Mutex<FileTable>>) -> Result<()> {
    link_resource::<InputStream>(instance, "input-stream", files)?;
    link_resource::<OutputStream>(instance, "output-stream", files)?;
    for name in ["[method]input-stream.read", "[method]input-stream.blocking-read"] {
        let files = files.clone();
        instance.func_wrap(name, move |_: Caller, (stream, bytes_max): (Resource<InputStream>, u64)| {
            Ok((files.lock().read(stream.rep(), bytes_max)?,))
        })?;
    }
    for name in ["[method]output-stream.write", "[method]output-stream.blocking-write-and-flush"] {
        let files = files.clone();
        instance.func_wrap(
            name,
            move |caller: Caller, (stream, bytes): (Resource<OutputStream>, WasmList<u8>)| {
                files.lock().write(stream.rep(), bytes.as_le_slice(&caller))?;
                Ok((Ok::<(), StreamError>(()),))
            },
        )?;
    }
    let files = files.clone();
    let name = "[method]output-stream.check-write";
    instance.func_wrap(name, move |_: Caller, (stream,): (Resource<OutputStream>,)| {
        Ok((files.lock().room(stream.rep()),))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_leave_its_folder() {
        let outer = tempfile::tempdir().unwrap();
        let folder = outer.path().canonicalize().unwrap().join("project");
        fs::create_dir_all(folder.join("data")).unwrap();
        fs::write(outer.path().join("outside"), "").unwrap();
        std::os::unix::fs::symlink("../outside", folder.join("out")).unwrap();
        std::os::unix::fs::symlink("data", folder.join("in")).unwrap();
        let resolved = |path, follow| resolve(&folder, path, follow).map_err(|e| Errno::from_io_error(&e));
        assert_eq!(resolved(".", true), Ok(folder.clone()));
        assert_eq!(resolved("in/../in/new.txt", true), Ok(folder.join("data/new.txt")));
        assert_eq!(resolved("out", false), Ok(folder.join("out")));
        assert_eq!(resolved("missing/new.txt", true), Err(Some(Errno::NOENT)));
        for path in ["..", "../outside", "../new.txt", "data/../../outside", "out", "/"] {
            assert_eq!(resolved(path, true), Err(Some(Errno::PERM)), "{path}");
        }
    }
}
