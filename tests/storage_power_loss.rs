//! Tests what each store keeps after a power failure, and how it handles errors of the disk.
//!
//! This binary defines `fsync`, `fdatasync` and `write` itself, so that RocksDB and the standard library call
//! these instead of the C library's. A [`Disk`] records, for one directory, what these calls have made
//! durable: the bytes of a file as of its last sync, the names in a directory as of its last sync, and
//! nothing else. From this record, the directory is restored as a power failure would leave it: strict, with
//! nothing that was not synced, or torn, with a random part of the later bytes as well. A [`Disk`] can also
//! return errors.

mod harness;

use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::io::{Read, Write};
use std::ops::ControlFlow;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use harness::random::Random;
use statehouse::entry::{Entry, EntryKind, GroupLog, HardState, LogWrite, Membership};
use statehouse::error::{Error, Fault};
use statehouse::id::{Digest, GroupId, Index, Term};
use statehouse::machine::batch::AppliedState;
use statehouse::machine::view::{Direction, Span, Table};
use statehouse::storage::directory::{Directory, Identity};
use statehouse::storage::log::{LogDb, LogDbOptions, LogQueue, LogThread};
use statehouse::storage::modules::{Artefact, Modules};
use statehouse::storage::snapshot::{Header, Kind, SnapshotReader, Snapshots};
use statehouse::storage::state::{Replacement, StateDb, StateSizes};
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// Identifies a file independently of its name. Inode numbers are reused, birth times are not.
type FileId = (u64, SystemTime);

/// The durable contents of a disk.
#[derive(Clone, Default)]
struct Durable {
    /// The bytes of files, as of their last sync.
    bytes: BTreeMap<FileId, Arc<Vec<u8>>>,
    /// The names in each directory, as of its last sync. `None` stands for a subdirectory.
    names: BTreeMap<PathBuf, BTreeMap<PathBuf, Option<FileId>>>,
}

#[derive(Default)]
struct DiskState {
    durable: Durable,
    /// The durable contents after each sync, if they are recorded.
    history: Option<Vec<Durable>>,
    /// The injected error: a part of the paths of affected files, the call that fails, and the error number.
    broken: Option<(&'static str, Call, i32)>,
    /// Number of calls that failed with an injected error.
    errors: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Call {
    Sync,
    Write,
}

/// The disk under one directory.
struct Disk {
    root: PathBuf,
    state: Mutex<DiskState>,
}

static DISKS: Mutex<Vec<Arc<Disk>>> = Mutex::new(Vec::new());
/// Number of disks with an injected error. While it is 0, writes skip the search for their disk.
static BROKEN_DISKS: AtomicUsize = AtomicUsize::new(0);

// SAFETY: glibc's and musl's own declaration.
unsafe extern "C" {
    fn __errno_location() -> *mut c_int;
}

/// Passes a call on a file to the disk that contains the file, if any, and returns the result of the call.
fn intercept(fd: c_int, call: Call) -> c_int {
    let Ok(path) = std::fs::read_link(format!("/proc/self/fd/{fd}")) else { return 0 };
    let disk = DISKS.lock().unwrap().iter().find(|disk| path.starts_with(&disk.root)).cloned();
    let error = disk.map_or(0, |disk| disk.call(&path, fd, call));
    if error == 0 {
        return 0;
    }
    // SAFETY: this is the address of the thread's `errno`, which is valid as long as the thread exists.
    unsafe { *__errno_location() = error };
    -1
}

// SAFETY of the three: the signatures are POSIX's; only the C library defines these names as well, and the
// linker prefers the definitions of the program.
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    intercept(fd, Call::Sync)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    intercept(fd, Call::Sync)
}

#[unsafe(no_mangle)]
extern "C" fn write(fd: c_int, bytes: *const c_void, count: usize) -> isize {
    if BROKEN_DISKS.load(Ordering::Relaxed) > 0 && intercept(fd, Call::Write) != 0 {
        return -1;
    }
    // SAFETY: the caller of `write` promises an open file and `count` readable bytes.
    let (file, bytes) =
        unsafe { (BorrowedFd::borrow_raw(fd), std::slice::from_raw_parts(bytes.cast(), count)) };
    match rustix::io::write(file, bytes) {
        Ok(written) => written as isize,
        Err(error) => {
            // SAFETY: as in `intercept`.
            unsafe { *__errno_location() = error.raw_os_error() };
            -1
        }
    }
}

impl Disk {
    /// Creates a temporary directory, and a disk for a directory in it.
    fn create() -> (TempDir, Arc<Disk>) {
        let place = tempfile::tempdir().unwrap();
        let root = place.path().canonicalize().unwrap().join("disk");
        std::fs::create_dir(&root).unwrap();
        let disk = Arc::new(Disk { root, state: Mutex::default() });
        DISKS.lock().unwrap().push(disk.clone());
        (place, disk)
    }

    fn call(&self, path: &Path, fd: c_int, call: Call) -> c_int {
        let mut state = self.state.lock().unwrap();
        if let Some((part, broken, error)) = state.broken
            && broken == call
            && path.to_string_lossy().contains(part)
        {
            state.errors += 1;
            return error;
        }
        if call == Call::Sync {
            state.durable.sync(path, fd);
            let now = state.durable.clone();
            if let Some(history) = &mut state.history {
                history.push(now);
            }
        }
        0
    }

    /// Lets each later `call` fail with `error` on files whose path contains `part`.
    fn break_down(&self, part: &'static str, call: Call, error: i32) {
        self.state.lock().unwrap().broken = Some((part, call, error));
        BROKEN_DISKS.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends the errors, and returns how many calls have failed since the last time.
    fn mend(&self) -> usize {
        let mut state = self.state.lock().unwrap();
        state.broken = None;
        BROKEN_DISKS.fetch_sub(1, Ordering::Relaxed);
        std::mem::take(&mut state.errors)
    }

    /// Returns what a power failure could leave now: the durable contents, and the current bytes of the files
    /// for a torn restore.
    fn freeze(&self) -> Frozen {
        // No sync completes while this is locked, so the bytes read here cannot include writes that wait for
        // one.
        let state = self.state.lock().unwrap();
        let durable = state.durable.clone();
        let latest = durable.names.iter().flat_map(|(directory, names)| {
            names.iter().filter_map(|(name, id)| Some(((*id)?, std::fs::read(directory.join(name)).ok()?)))
        });
        let latest = latest.collect();
        Frozen { root: self.root.clone(), durable, latest }
    }

    fn record_history(&self) {
        self.state.lock().unwrap().history = Some(Vec::new());
    }

    fn history(&self) -> Vec<Frozen> {
        let history = self.state.lock().unwrap().history.take().unwrap();
        let frozen = |durable| Frozen { root: self.root.clone(), durable, latest: BTreeMap::new() };
        history.into_iter().map(frozen).collect()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        assert!(self.state.get_mut().unwrap().broken.is_none(), "the test did not end its injected errors");
    }
}

impl Durable {
    fn sync(&mut self, path: &Path, fd: c_int) {
        let Ok(found) = std::fs::metadata(format!("/proc/self/fd/{fd}")) else { return };
        if found.is_dir() {
            let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
            let named = entries.filter_map(|entry| {
                let found = entry.metadata().ok()?;
                Some((entry.file_name().into(), (!found.is_dir()).then(|| file_id(&found))))
            });
            self.names.insert(path.to_owned(), named.collect());
        } else if let Ok(bytes) = std::fs::read(format!("/proc/self/fd/{fd}")) {
            self.bytes.insert(file_id(&found), Arc::new(bytes));
        }
    }
}

fn file_id(found: &std::fs::Metadata) -> FileId {
    (
        found.ino(),
        found.created().expect("this test needs a file system that keeps birth times, as ext4 and xfs do"),
    )
}

/// The contents that a power failure leaves.
struct Frozen {
    root: PathBuf,
    durable: Durable,
    latest: BTreeMap<FileId, Vec<u8>>,
}

impl Frozen {
    /// Restores the directory at `to`: strict without a `seed`, torn with one. In a torn file that is
    /// overwritten or preallocated (the write-ahead log, its watermark), some blocks of 512 bytes are new and
    /// some are old or zero. A torn file that only grows has a part of the appended bytes: ext4 (in its
    /// ordered mode) and xfs behave like this, and RocksDB relies on it.
    fn restore(&self, to: &Path, seed: Option<u64>) {
        std::fs::create_dir_all(to).unwrap();
        for (directory, names) in &self.durable.names {
            let Ok(inner) = directory.strip_prefix(&self.root) else { continue };
            for (name, id) in names {
                let place = to.join(inner).join(name);
                match id {
                    None => std::fs::create_dir_all(place).unwrap(),
                    Some(id) => {
                        std::fs::create_dir_all(to.join(inner)).unwrap();
                        let log = name.extension().is_some_and(|extension| extension == "log");
                        let overwrites = log || name.ends_with("ACKNOWLEDGED");
                        std::fs::write(place, self.bytes_of(id, overwrites, seed)).unwrap();
                    }
                }
            }
        }
    }

    fn bytes_of(&self, id: &FileId, overwrites: bool, seed: Option<u64>) -> Vec<u8> {
        let mut bytes = self.durable.bytes.get(id).map(|bytes| bytes.to_vec()).unwrap_or_default();
        let (Some(seed), Some(latest)) = (seed, self.latest.get(id)) else { return bytes };
        let mut random = Random::new(seed ^ id.0);
        let synced = bytes.len();
        let length = synced + random.below(latest.len().saturating_sub(synced) as u64 + 1) as usize;
        if !overwrites {
            bytes.extend_from_slice(&latest[synced.min(latest.len())..length.min(latest.len())]);
            return bytes;
        }
        bytes.resize(length, 0);
        for at in (0..length.min(latest.len())).step_by(512) {
            let end = (at + 512).min(length).min(latest.len());
            if random.below(2) == 0 {
                bytes[at..end].copy_from_slice(&latest[at..end]);
            }
        }
        bytes
    }
}

/// Restores the directory of each power failure, strict and torn, and calls `check` with it.
fn each_outcome<T>(place: &Path, frozen: &[(Frozen, T)], mut check: impl FnMut(&Path, &T, String)) {
    for (number, (frozen, known)) in frozen.iter().enumerate() {
        for seed in [None, Some(number as u64), Some(number as u64 + 1_000)] {
            let restored = place.join("restored");
            frozen.restore(&restored, seed);
            check(&restored, known, format!("power failure {number}, seed {seed:?}"));
            std::fs::remove_dir_all(&restored).unwrap();
        }
    }
}

/// Bytes that do not compress.
fn random_bytes(seed: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(seed).finalize_xof().fill(&mut bytes);
    bytes
}

fn state_at(index: u64) -> AppliedState {
    AppliedState { index: Index(index), ..AppliedState::default() }
}

const SMALL_LOG: LogDbOptions = LogDbOptions { write_buffer_bytes: 128 << 10 };

fn log_entry(group: u64, index: u64) -> Entry {
    let seed = [&[group as u8][..], &index.to_le_bytes()].concat();
    let data = Bytes::from(random_bytes(&seed, 100 + (index % 7) as usize * 300));
    Entry { index: Index(index), term: Term(1 + index / 500), kind: EntryKind::Batch, data }
}

/// The write that appends the entry at `index` to the log of group 1.
fn append(index: u64) -> Vec<LogWrite> {
    let entries = vec![log_entry(1, index)];
    vec![LogWrite { group: GroupId(1), number: index, entries, ..LogWrite::default() }]
}

/// The acknowledged part of the log: for each group, the last entry and the vote of the last hard state.
type Acknowledged = BTreeMap<u64, (u64, u64)>;

/// Checks that a log has everything that was acknowledged, and nothing that was not written.
fn check_log(groups: &BTreeMap<GroupId, GroupLog>, acknowledged: &Acknowledged, label: &str) {
    for (&group, &(last, vote)) in acknowledged {
        let log = groups.get(&GroupId(group)).unwrap_or_else(|| panic!("{label}: group {group} is gone"));
        let end = log.entries.last().map_or(log.start.0, |entry| entry.index);
        assert!(end.0 >= last, "{label}: group {group} ends at {end}, but {last} was acknowledged");
        assert!(log.hard_state.vote >= vote, "{label}: group {group} lost its vote {vote}");
        for entry in &log.entries {
            assert_eq!(entry, &log_entry(group, entry.index.0), "{label}");
        }
        assert!(log.start.0.0 <= last, "{label}: group {group} was truncated beyond entry {last}");
    }
}

#[test]
fn every_acknowledged_entry_survives_a_power_failure_at_any_moment() {
    const GROUPS: u64 = 4;
    const ROUNDS: u64 = 1_200;
    let (place, disk) = Disk::create();
    let (log, _) = LogDb::open_sized(&disk.root.join("log"), SMALL_LOG).unwrap();
    let (done, reports) = mpsc::channel();
    let on_done = move |pairs| done.send(pairs).unwrap();
    let thread = LogThread::start(log, on_done, |fault| panic!("{fault}")).unwrap();
    let (mut frozen, mut acknowledged) = (Vec::new(), Acknowledged::new());
    for round in 1..=ROUNDS {
        let write = |group| LogWrite {
            group: GroupId(group),
            number: round,
            entries: vec![log_entry(group, round)],
            hard_state: Some(HardState { term: Term(1), vote: round / 50, commit: Index(round - 1) }),
            truncate: (round % 200 == 0).then(|| (Index(round - 50), log_entry(group, round - 50).term)),
            ..LogWrite::default()
        };
        thread.queue().write((1..=GROUPS).map(write).collect()).unwrap();
        // Preallocates files of the log while it is in use. The writes after that overwrite blocks.
        if round % 300 == 150 {
            thread.queue().preallocate();
        }
        // Some power failures come while a write is in progress, others after its acknowledgement.
        if round % 100 == 7 {
            frozen.push((disk.freeze(), acknowledged.clone()));
        }
        for (group, number) in reports.recv_timeout(DEADLINE).unwrap() {
            acknowledged.insert(group.0, (number, number / 50));
        }
        if round % 100 == 0 {
            frozen.push((disk.freeze(), acknowledged.clone()));
        }
    }
    thread.stop().unwrap();
    assert_eq!(acknowledged.len() as u64, GROUPS);
    let mut behind_the_sync = 0;
    each_outcome(place.path(), &frozen, |restored, acknowledged, label| {
        let opened = LogDb::open_sized(&restored.join("log"), SMALL_LOG);
        let (_, groups) = opened.unwrap_or_else(|e| panic!("{label}: {e}"));
        check_log(&groups, acknowledged, &label);
        behind_the_sync += usize::from(acknowledged.values().any(|&(last, _)| last > 0));
    });
    assert!(behind_the_sync >= 3 * 23, "only {behind_the_sync} failures came after an acknowledgement");
}

#[test]
fn a_log_cut_below_its_last_sync_does_not_open() {
    let (place, disk) = Disk::create();
    let (log, _) = LogDb::open(&disk.root.join("log")).unwrap();
    let (done, reports) = mpsc::channel();
    let thread = LogThread::start(log, move |p| done.send(p).unwrap(), |fault| panic!("{fault}")).unwrap();
    for index in 1..=20 {
        thread.queue().write(append(index)).unwrap();
        reports.recv_timeout(DEADLINE).unwrap();
    }
    let mut frozen = disk.freeze();
    // The watermark is written after the report, and is complete when the log has stopped.
    thread.stop().unwrap();
    let stopped = disk.freeze();
    // The watermark has reached the disk, but the disk lost the end of the data that it had reported as
    // synced.
    let named = |part: &str| {
        let names = &frozen.durable.names[&disk.root.join("log")];
        names.iter().find(|(name, _)| name.to_string_lossy().ends_with(part)).unwrap().1.unwrap()
    };
    let (mark, wal) = (named("ACKNOWLEDGED"), named(".log"));
    frozen.durable.bytes.insert(mark, stopped.durable.bytes[&mark].clone());
    let cut = frozen.durable.bytes[&wal].len() - 3;
    frozen.durable.bytes.insert(wal, Arc::new(frozen.durable.bytes[&wal][..cut].to_vec()));
    frozen.restore(&place.path().join("restored"), None);
    match LogDb::open(&place.path().join("restored/log")) {
        Err(Error::Damaged(problem)) => assert!(problem.contains("group 1 ends at index 19"), "{problem}"),
        other => panic!("a lost entry was not noticed: {:?}", other.map(|(_, groups)| groups)),
    }
}

/// A write that only truncates is not synced, so the watermark must not count it. Otherwise, the watermark
/// could reach the disk before the truncation, and an intact log would be taken for one that lost
/// acknowledged entries.
#[test]
fn a_log_opens_that_lost_nothing_but_truncations_that_came_alone() {
    const ENTRIES: u64 = 20;
    let (place, disk) = Disk::create();
    let (log, _) = LogDb::open(&disk.root.join("log")).unwrap();
    let (done, reports) = mpsc::channel();
    let queue: Arc<OnceLock<LogQueue>> = Arc::default();
    let truncating = queue.clone();
    // Queues a truncation in a separate write after each entry, before the watermark is raised for the entry.
    let on_done = move |pairs: Vec<(GroupId, u64)>| {
        for (group, number) in pairs {
            if number > ENTRIES {
                done.send(number - ENTRIES).unwrap();
                continue;
            }
            let truncate = Some((Index(number - 1), log_entry(group.0, number - 1).term));
            let write = LogWrite { group, number: number + ENTRIES, truncate, ..LogWrite::default() };
            truncating.get().unwrap().write(vec![write]).unwrap();
        }
    };
    let thread = LogThread::start(log, on_done, |fault| panic!("{fault}")).unwrap();
    assert!(queue.set(thread.queue()).is_ok());
    let mark_path = disk.root.join("log/ACKNOWLEDGED");
    let mut frozen = Vec::new();
    for index in 1..=ENTRIES {
        let before = std::fs::read(&mark_path).unwrap();
        thread.queue().write(append(index)).unwrap();
        assert_eq!(reports.recv_timeout(DEADLINE).unwrap(), index);
        let begun = Instant::now();
        while std::fs::read(&mark_path).unwrap() == before {
            assert!(begun.elapsed() < DEADLINE, "the watermark is not raised");
            std::thread::yield_now();
        }
        // The watermark has reached the disk, but only the synced part of the log has.
        let mut lost = disk.freeze();
        let mark = lost.durable.names[&disk.root.join("log")][Path::new("ACKNOWLEDGED")].unwrap();
        lost.durable.bytes.insert(mark, Arc::new(std::fs::read(&mark_path).unwrap()));
        frozen.push((lost, index));
    }
    thread.stop().unwrap();
    for (number, (frozen, last)) in frozen.iter().enumerate() {
        let restored = place.path().join(format!("restored {number}"));
        frozen.restore(&restored, None);
        let (_, groups) = LogDb::open(&restored.join("log")).unwrap_or_else(|e| panic!("entry {last}: {e}"));
        check_log(&groups, &Acknowledged::from([(1, (*last, 0))]), &format!("entry {last}"));
    }
}

#[test]
fn after_a_failed_sync_the_log_acknowledges_nothing_more_and_reports_the_fault_once() {
    let (_place, disk) = Disk::create();
    let (log, _) = LogDb::open(&disk.root.join("log")).unwrap();
    let ((done, reports), (fault_sender, faults)) = (mpsc::channel(), mpsc::channel());
    let on_failure = move |fault: Fault| fault_sender.send(fault.to_string()).unwrap();
    let thread = LogThread::start(log, move |pairs| done.send(pairs).unwrap(), on_failure).unwrap();
    let write = |index| thread.queue().write(append(index));
    write(1).unwrap();
    assert_eq!(reports.recv_timeout(DEADLINE).unwrap(), [(GroupId(1), 1)]);
    disk.break_down(".log", Call::Sync, EIO);
    write(2).unwrap();
    let fault = faults.recv_timeout(DEADLINE).unwrap();
    assert!(disk.mend() > 0, "no error was injected");
    assert!(fault.contains("Input/output error"), "{fault}");
    // The disk works again, but the log refuses further writes, because those in progress may be lost.
    assert_eq!(write(3).unwrap_err().to_string(), fault);
    assert_eq!(thread.stop().unwrap_err().to_string(), fault);
    assert!(faults.recv().is_err(), "the fault was reported twice");
    assert!(reports.recv().is_err(), "a write was reported after the failure");
}

#[test]
fn a_full_disk_stops_the_state_and_a_restart_finds_the_durable_rows() {
    let (_place, disk) = Disk::create();
    let path = disk.root.join("state");
    let (state, _) = StateDb::open(&path, StateSizes::default()).unwrap();
    write_batch(&state, 1, 1);
    state.flush().unwrap();
    write_batch(&state, 1, 2);
    let view = state.view(GroupId(1));
    disk.break_down(".sst", Call::Write, ENOSPC);
    let fault = state.flush().unwrap_err().to_string();
    assert!(disk.mend() > 0, "no error was injected");
    assert!(fault.contains("No space left on device"), "{fault}");
    assert_eq!(state.durable(GroupId(1)), Index(1), "a batch that was not flushed is reported as durable");
    assert_eq!(view.get(Table::Head, AppliedState::KEY).unwrap_err().to_string(), fault);
    let written = state.write(GroupId(1), [(Table::Store, b"k", Some(b"v"))], &state_at(3));
    assert_eq!(written.unwrap_err().to_string(), fault);
    assert_eq!(state.flush().unwrap_err().to_string(), fault);
    drop((view, state));
    let (state, opened) = StateDb::open(&path, StateSizes::default()).unwrap();
    assert_eq!(opened.heads[&GroupId(1)].index, Index(1));
    check_machine(&state, 1, 1, "after the restart");
}

/// Writes the batch at `index` of a machine: rows in every table, with values that depend on the index.
fn write_batch(state: &StateDb, group: u64, index: u64) {
    let now = index.to_be_bytes().to_vec();
    let rows = [
        (Table::Store, b"last".to_vec(), Some(now.clone())),
        (Table::Store, format!("filler {}", index % 40).into_bytes(), Some(random_bytes(&now, 2_000))),
        (Table::Events, now.clone(), Some(now.clone())),
        (Table::Leases, b"last".to_vec(), (!index.is_multiple_of(3)).then_some(now)),
    ];
    state.write(GroupId(group), rows, &state_at(index)).unwrap();
}

/// Checks that the machine has exactly the rows of the batch at `index`.
fn check_machine(state: &StateDb, group: u64, index: u64, label: &str) {
    let view = state.view(GroupId(group));
    let now = index.to_be_bytes().to_vec();
    assert_eq!(
        view.get(Table::Store, b"last").unwrap().as_ref(),
        Some(&now),
        "{label}: the store of group {group}"
    );
    let lease = (!index.is_multiple_of(3)).then_some(now);
    assert_eq!(view.get(Table::Leases, b"last").unwrap(), lease, "{label}: the leases of group {group}");
    let mut events = 0;
    let all = Span { start: b"", end: None };
    let visit = &mut |key: &[u8], value: &[u8]| {
        events += 1;
        assert_eq!((key, value), (&u64::to_be_bytes(events)[..], &u64::to_be_bytes(events)[..]), "{label}");
        ControlFlow::Continue(())
    };
    view.scan(Table::Events, all, Direction::Forward, visit).unwrap();
    assert_eq!(events, index, "{label}: the events of group {group}");
}

/// Small, so that files are written and compacted all the time, not only by explicit flushes.
const SMALL_STATE: StateSizes =
    StateSizes { write_buffer_bytes: 256 << 10, block_cache_bytes: 1 << 20, open_files_max: 64 };

#[test]
fn after_a_power_failure_each_machine_has_exactly_the_rows_of_a_head_no_older_than_the_last_flush() {
    const GROUPS: u64 = 3;
    let (place, disk) = Disk::create();
    let (state, _) = StateDb::open(&disk.root.join("state"), SMALL_STATE).unwrap();
    let mut frozen = Vec::new();
    let mut durable = BTreeMap::new();
    for index in 1..=1_000 {
        (1..=GROUPS).for_each(|group| write_batch(&state, group, index));
        if index % 150 == 0 {
            durable = state.flush().unwrap();
        }
        if index % 50 == 10 {
            frozen.push((disk.freeze(), durable.clone()));
        }
    }
    drop(state);
    let mut beyond_the_flush = 0;
    each_outcome(place.path(), &frozen, |restored, durable, label| {
        let opened = StateDb::open(&restored.join("state"), SMALL_STATE);
        let (state, opened) = opened.unwrap_or_else(|e| panic!("{label}: {e}"));
        for (group, applied_state) in &opened.heads {
            check_machine(&state, group.0, applied_state.index.0, &label);
            beyond_the_flush += usize::from(Some(&applied_state.index) > durable.get(group));
        }
        for (group, index) in durable {
            assert!(
                opened.heads[group].index >= *index,
                "{label}: group {group} is behind its flush at {index}"
            );
        }
    });
    assert!(beyond_the_flush > 0, "only explicit flushes wrote files: the power failures prove little");
}

/// Adds the rows of a machine at `index`, some megabytes in two files. Calls `meanwhile` now and then.
fn put_rows(replacement: &mut Replacement, index: u64, mut meanwhile: impl FnMut()) {
    for row in 1..=index {
        let filler = random_bytes(&row.to_le_bytes(), 50_000);
        replacement.put(Table::Store, format!("filler {row:02}").as_bytes(), &filler).unwrap();
    }
    replacement.put(Table::Store, b"last", &index.to_be_bytes()).unwrap();
    for row in 1..=index {
        replacement.put(Table::Events, &row.to_be_bytes(), &row.to_be_bytes()).unwrap();
        if row % 10 == 0 {
            meanwhile();
        }
    }
}

#[test]
fn a_power_failure_while_rows_are_replaced_leaves_the_old_the_new_or_a_mark() {
    replace_under_power_failures(|state| {
        (1..=21).for_each(|index| write_batch(state, 1, index));
        state.flush().unwrap();
    });
}

/// Here the old rows are in files of their own, which are dropped as soon as possible.
#[test]
fn a_power_failure_while_rows_are_replaced_again_leaves_the_old_the_new_or_a_mark() {
    replace_under_power_failures(|state| {
        let mut first = state.replace(GroupId(1), Index(21)).unwrap();
        put_rows(&mut first, 21, || {});
        first.finish(&state_at(21)).unwrap();
        while state.drop_replaced().unwrap() {}
    });
}

/// Replaces the rows at index 21, which `make` writes, with those at 90, under power failures.
fn replace_under_power_failures(make: impl FnOnce(&StateDb)) {
    let (place, disk) = Disk::create();
    let (state, _) = StateDb::open(&disk.root.join("state"), SMALL_STATE).unwrap();
    make(&state);
    let mut frozen = Vec::new();
    disk.record_history();
    let mut replacement = state.replace(GroupId(1), Index(90)).unwrap();
    put_rows(&mut replacement, 90, || frozen.push((disk.freeze(), false)));
    // Drops the replaced rows as soon as possible, which is not before the mark is durable.
    let finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| while state.drop_replaced().unwrap() || !finished.load(Ordering::Acquire) {});
        replacement.finish(&state_at(90)).unwrap();
        finished.store(true, Ordering::Release);
    });
    // Adds a power failure after each sync, of files with rows and of the files that list them.
    frozen.extend(disk.history().into_iter().map(|frozen| (frozen, false)));
    frozen.push((disk.freeze(), true));
    drop(state);
    let mut interrupted = 0;
    each_outcome(place.path(), &frozen, |restored, &finished, label| {
        let (state, opened) = StateDb::open(&restored.join("state"), SMALL_STATE).unwrap();
        match opened.heads.get(&GroupId(1)).map(|applied_state| applied_state.index.0) {
            Some(index @ 90) => check_machine(&state, 1, index, &label),
            Some(index) => {
                assert!(index == 21 && !finished, "{label}: head {index}");
                check_machine(&state, 1, index, &label);
            }
            None => {
                assert!(!finished, "{label}: a finished replacement is gone");
                assert_eq!(opened.interrupted, BTreeMap::from([(GroupId(1), Index(90))]), "{label}");
                interrupted += 1;
            }
        }
    });
    assert!(interrupted > 0, "no power failure came during the replacement");
}

fn header(group: u64, kind: Kind, index: u64, term: u64) -> Header {
    let (membership, engine) = (Membership::default(), String::new());
    Header { group: GroupId(group), kind, head: state_at(index), term: Term(term), membership, engine }
}

#[test]
fn at_every_sync_files_are_whole_or_not_there() {
    let (place, disk) = Disk::create();
    disk.record_history();
    let data = disk.root.join("data");
    let identity = Identity { node: 7, name: "n1".to_owned(), cluster: 9, replica: 1, contacts: Vec::new() };
    let mut directory = Directory::open(&data, "n1").unwrap();
    directory.establish(identity.clone()).unwrap();
    let modules = Modules::open(&directory.modules(), 1 << 20).unwrap();
    let mut upload = modules.upload().unwrap();
    upload.write(b"a component").unwrap();
    let digest = upload.finish(None).unwrap();
    modules.store_artefact(digest, "1", b"native code").unwrap();
    let snapshots = Snapshots::open(&directory.snapshots()).unwrap();
    let writer = snapshots.create(&header(3, Kind::Resident, 5, 1)).unwrap();
    writer.guest().write_all(b"the guest's state").unwrap();
    writer.finish().unwrap();
    drop(directory);
    let history: Vec<_> = disk.history().into_iter().map(|frozen| (frozen, ())).collect();
    assert!(history.len() > 10, "only {} syncs were seen", history.len());
    let mut last = [false; 4];
    each_outcome(place.path(), &history, |restored, (), label| {
        let data = restored.join("data");
        let directory = Directory::open(&data, "n1").unwrap_or_else(|e| panic!("{label}: {e}"));
        assert!(directory.identity().is_none_or(|found| *found == identity), "{label}");
        let mut there = [directory.identity().is_some(), false, false, false];
        if there[0] {
            (there[1], there[2], there[3]) = check_files(&directory, digest, &label);
        }
        let lost = last.iter().zip(&there).any(|(before, now)| *before && !now);
        assert!(!lost, "{label}: a durable file is gone: {last:?}, {there:?}");
        last = there;
    });
    assert_eq!(last, [true; 4], "not all files were durable in the end");
}

/// Whether the module, the artefact and the snapshot exist. Each one that does has the contents that were
/// written.
fn check_files(directory: &Directory, digest: Digest, label: &str) -> (bool, bool, bool) {
    let modules = Modules::open(&directory.modules(), 1 << 20).unwrap();
    let module = match modules.load(digest) {
        Ok(bytes) => {
            assert_eq!(bytes, b"a component", "{label}");
            true
        }
        Err(Error::NotFound(_)) => false,
        Err(e) => panic!("{label}: {e}"),
    };
    let artefact = match modules.artefact(digest, "1").unwrap() {
        Artefact::Ready(path) => {
            assert_eq!(std::fs::read(path).unwrap(), b"native code", "{label}");
            true
        }
        Artefact::Absent => false,
        Artefact::Removed(why) => panic!("{label}: {why}"),
    };
    let snapshot = match Snapshots::open(&directory.snapshots()).unwrap().read(GroupId(3), Index(5)) {
        Ok(snapshot) => {
            let mut guest = Vec::new();
            snapshot.guest().read_to_end(&mut guest).unwrap_or_else(|e| panic!("{label}: {e}"));
            assert_eq!(guest, b"the guest's state", "{label}");
            true
        }
        Err(Error::NotFound(_)) => false,
        Err(e) => panic!("{label}: {e}"),
    };
    (module, artefact, snapshot)
}

#[test]
fn a_disk_that_fails_leaves_no_half_file() {
    let (_place, disk) = Disk::create();
    let modules = Modules::open(&disk.root.join("modules"), 1 << 20).unwrap();
    let snapshots = Snapshots::open(&disk.root.join("snapshots")).unwrap();
    for (call, error, expected) in
        [(Call::Write, ENOSPC, "No space left"), (Call::Sync, EIO, "Input/output error")]
    {
        disk.break_down("/", call, error);
        let mut upload = modules.upload().unwrap();
        let failed = upload.write(b"a component").and_then(|()| upload.finish(None)).unwrap_err();
        assert!(matches!(&failed, Error::Fault(fault) if fault.to_string().contains(expected)), "{failed}");
        let header = header(1, Kind::Stored, 0, 0);
        let failed = snapshots.create(&header).and_then(|writer| writer.finish()).unwrap_err().to_string();
        assert!(failed.contains(expected), "{failed}");
        assert!(disk.mend() >= 2, "no error was injected");
        assert_eq!(modules.list().unwrap(), []);
        assert_eq!(snapshots.list_all().unwrap(), []);
        assert!(matches!(
            snapshots.read(GroupId(1), Index(0)).and_then(SnapshotReader::verify),
            Err(Error::NotFound(_))
        ));
    }
    assert_eq!(std::fs::read_dir(disk.root.join("snapshots")).unwrap().count(), 0);
}
