//! SQLite's operating system: the database file, the log's clock, random bytes and memory.
//!
//! Journals and temporary files stay in memory. There are no locks and no syncs, because the host isolates
//! calls from each other and makes commands durable.

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::{mem, ptr, slice};

use rusqlite::ffi::{self, sqlite3_file, sqlite3_vfs};

use crate::file::FILE;
use crate::imports;

/// The Unix epoch as a Julian day, in milliseconds.
const UNIX_EPOCH_MS: i64 = 210_866_760_000_000;
/// Each block of SQLite's memory is aligned to this many bytes, and preceded by as many that hold its size.
const BLOCK_HEADER_BYTES: usize = 8;
/// Enough heap for a connection and a batch of small commands.
const FIRST_HEAP_BYTES: usize = 384 << 10;

thread_local! {
    /// The time of the current call. `None` while a connection is being opened.
    static TIME_MS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Sets the clock, and lets SQLite seed its generator from this call when it next needs a random number.
pub fn begin_call(time_ms: u64) {
    TIME_MS.set(Some(time_ms));
    // SAFETY: these arguments only reset the generator.
    unsafe { ffi::sqlite3_randomness(0, ptr::null_mut()) };
}

/// Prepares SQLite for a new connection. Until [`begin_call`], its random numbers have a constant seed:
/// opening a connection draws some, and must not use up those of the call.
pub fn begin_connection() {
    thread_local! {
        static HAS_ALLOCATOR: Cell<bool> = const { Cell::new(false) };
    }
    TIME_MS.set(None);
    if !HAS_ALLOCATOR.replace(true) {
        // Growing the memory is a system call of the host, so it is done once instead of in small steps.
        drop(std::hint::black_box(Vec::<u8>::with_capacity(FIRST_HEAP_BYTES)));
        let methods = ffi::sqlite3_mem_methods {
            xMalloc: Some(allocate),
            xFree: Some(free),
            xRealloc: Some(reallocate),
            xSize: Some(block_size),
            xRoundup: Some(round_up),
            xInit: Some(start_allocator),
            xShutdown: None,
            pAppData: ptr::null_mut(),
        };
        // SAFETY: SQLite is not initialized yet, and copies the methods.
        let code = unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) };
        assert_eq!(code, ffi::SQLITE_OK, "SQLite was used before it had an allocator");
    }
}

fn block_layout(bytes: c_int) -> Option<Layout> {
    Layout::from_size_align(bytes as usize + BLOCK_HEADER_BYTES, BLOCK_HEADER_BYTES).ok()
}

/// Records the size in a new block, and returns the part for SQLite.
fn finish_block(block: *mut u8, bytes: c_int) -> *mut c_void {
    if block.is_null() {
        return ptr::null_mut();
    }
    // SAFETY: the block is aligned, and begins with room for the header.
    unsafe {
        block.cast::<c_int>().write(bytes);
        block.add(BLOCK_HEADER_BYTES).cast()
    }
}

extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    // SAFETY: the layout includes the header, so it is not empty.
    block_layout(bytes).map_or(ptr::null_mut(), |layout| finish_block(unsafe { alloc::alloc(layout) }, bytes))
}

extern "C" fn block_size(memory: *mut c_void) -> c_int {
    // SAFETY: SQLite passes only results of `finish_block`.
    unsafe { memory.byte_sub(BLOCK_HEADER_BYTES).cast::<c_int>().read() }
}

extern "C" fn free(memory: *mut c_void) {
    let layout = block_layout(block_size(memory)).expect("the block was allocated");
    // SAFETY: the block was allocated with this layout, and SQLite no longer uses it.
    unsafe { alloc::dealloc(memory.byte_sub(BLOCK_HEADER_BYTES).cast(), layout) };
}

extern "C" fn reallocate(memory: *mut c_void, bytes: c_int) -> *mut c_void {
    let (Some(old), Some(new)) = (block_layout(block_size(memory)), block_layout(bytes)) else {
        return ptr::null_mut();
    };
    // SAFETY: the block was allocated with the old layout, and the new size is valid for its alignment.
    finish_block(
        unsafe { alloc::realloc(memory.byte_sub(BLOCK_HEADER_BYTES).cast(), old, new.size()) },
        bytes,
    )
}

extern "C" fn round_up(bytes: c_int) -> c_int {
    (bytes + 7) & !7
}

extern "C" fn start_allocator(_: *mut c_void) -> c_int {
    ffi::SQLITE_OK
}

/// Registers the file system. SQLite calls this when it is initialized.
#[unsafe(no_mangle)]
extern "C" fn sqlite3_os_init() -> c_int {
    let vfs = sqlite3_vfs {
        iVersion: 2,
        szOsFile: size_of::<sqlite3_file>() as c_int,
        mxPathname: 32,
        zName: c"store".as_ptr(),
        xOpen: Some(open),
        xDelete: Some(delete),
        xAccess: Some(access),
        xFullPathname: Some(full_path),
        xRandomness: Some(seed),
        xCurrentTimeInt64: Some(current_time),
        // SAFETY: all other fields are pointers or optional functions.
        ..unsafe { mem::zeroed() }
    };
    // SAFETY: the structure is leaked, so it outlives SQLite.
    unsafe { ffi::sqlite3_vfs_register(Box::into_raw(Box::new(vfs)), 1) }
}

#[unsafe(no_mangle)]
extern "C" fn sqlite3_os_end() -> c_int {
    ffi::SQLITE_OK
}

/// Stores a result through a pointer that SQLite has passed for it.
fn reply<T>(to: *mut T, result: T) -> c_int {
    if !to.is_null() {
        // SAFETY: SQLite passes pointers to its own variables.
        unsafe { to.write(result) };
    }
    ffi::SQLITE_OK
}

extern "C" fn open(
    _: *mut sqlite3_vfs,
    _name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    granted: *mut c_int,
) -> c_int {
    if flags & ffi::SQLITE_OPEN_MAIN_DB == 0 {
        reply(file, sqlite3_file { pMethods: ptr::null() });
        return ffi::SQLITE_CANTOPEN;
    }
    reply(file, sqlite3_file { pMethods: &FILE_METHODS });
    reply(granted, flags)
}

extern "C" fn delete(_: *mut sqlite3_vfs, _name: *const c_char, _sync: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn access(_: *mut sqlite3_vfs, _name: *const c_char, _flags: c_int, exists: *mut c_int) -> c_int {
    reply(exists, 0)
}

extern "C" fn full_path(_: *mut sqlite3_vfs, _name: *const c_char, _room: c_int, path: *mut c_char) -> c_int {
    reply(path.cast(), *b"database\0")
}

extern "C" fn seed(_: *mut sqlite3_vfs, bytes: c_int, into: *mut c_char) -> c_int {
    // SAFETY: SQLite passes a buffer of this length.
    let into = unsafe { slice::from_raw_parts_mut(into.cast::<u8>(), bytes as usize) };
    into.fill(0);
    if let Some(time_ms) = TIME_MS.get() {
        into.copy_from_slice(&imports::get_random_bytes(into.len() as u64));
        // The host gives the same bytes to all queries of one state.
        into.iter_mut().zip(time_ms.to_le_bytes()).for_each(|(byte, time)| *byte ^= time);
    }
    bytes
}

extern "C" fn current_time(_: *mut sqlite3_vfs, julian_ms: *mut i64) -> c_int {
    reply(julian_ms, UNIX_EPOCH_MS + TIME_MS.get().unwrap_or(0) as i64)
}

static FILE_METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(succeed),
    xFileSize: Some(file_size),
    xLock: Some(succeed),
    xUnlock: Some(succeed),
    xCheckReservedLock: Some(is_locked),
    xFileControl: Some(control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

extern "C" fn read(_: *mut sqlite3_file, into: *mut c_void, bytes: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes a buffer of this length.
    let into = unsafe { slice::from_raw_parts_mut(into.cast(), bytes as usize) };
    let is_complete = FILE.with_borrow_mut(|file| file.read(offset as u64, into));
    if is_complete { ffi::SQLITE_OK } else { ffi::SQLITE_IOERR_SHORT_READ }
}

extern "C" fn write(_: *mut sqlite3_file, content: *const c_void, bytes: c_int, offset: i64) -> c_int {
    // SAFETY: SQLite passes a buffer of this length.
    let content = unsafe { slice::from_raw_parts(content.cast(), bytes as usize) };
    let is_page = FILE.with_borrow_mut(|file| file.write(offset as u64, content));
    if is_page { ffi::SQLITE_OK } else { ffi::SQLITE_IOERR_WRITE }
}

extern "C" fn truncate(_: *mut sqlite3_file, bytes: i64) -> c_int {
    FILE.with_borrow_mut(|file| file.truncate(bytes as u64));
    ffi::SQLITE_OK
}

extern "C" fn file_size(_: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    reply(bytes, FILE.with_borrow(|file| file.bytes() as i64))
}

extern "C" fn close(_: *mut sqlite3_file) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn succeed(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

extern "C" fn is_locked(_: *mut sqlite3_file, result: *mut c_int) -> c_int {
    reply(result, 0)
}

extern "C" fn control(_: *mut sqlite3_file, _operation: c_int, _argument: *mut c_void) -> c_int {
    ffi::SQLITE_NOTFOUND
}

extern "C" fn sector_size(_: *mut sqlite3_file) -> c_int {
    512
}

extern "C" fn characteristics(_: *mut sqlite3_file) -> c_int {
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}
