//! Asks Linux which pages of a memory can be written without a page fault, and counts a thread's faults.
//!
//! A page is *private* if it is present or swapped, and not a file's. Every other page of a private mapping
//! still has the mapping's content, and the processor cannot write to it without a fault.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(target_os = "linux")]
use libc::{MADV_NOHUGEPAGE, RUSAGE_THREAD};
use rustix::param::page_size;

// Other systems have no page map, so they never get as far as these.
#[cfg(not(target_os = "linux"))]
const MADV_NOHUGEPAGE: i32 = i32::MAX;
#[cfg(not(target_os = "linux"))]
const RUSAGE_THREAD: i32 = i32::MAX;

/// The bits of an entry of the page map, as in `Documentation/admin-guide/mm/pagemap.rst`.
const PRESENT: u64 = 1 << 63;
const SWAPPED: u64 = 1 << 62;
const OF_FILE: u64 = 1 << 61;
const ENTRY_BYTES: usize = 8;

static PAGE_MAP: LazyLock<io::Result<File>> = LazyLock::new(|| File::open("/proc/self/pagemap"));

/// Whether the self-test has passed, and no write has gone unnoticed since.
static IS_TRUSTED: LazyLock<AtomicBool> = LazyLock::new(|| {
    let tested = self_test();
    if let Err(why) = &tested
        && cfg!(target_os = "linux")
    {
        tracing::info!(%why, "this computer cannot rewind instances, so each call gets a fresh one");
    }
    AtomicBool::new(tested.is_ok())
});

/// Whether this computer reveals every first write to a page. The first call tests that.
pub fn reveals_writes() -> bool {
    IS_TRUSTED.load(Ordering::Relaxed)
}

/// Ends the rewinding in this process, because a write has gone unnoticed.
pub fn distrust() {
    if IS_TRUSTED.swap(false, Ordering::Relaxed) {
        tracing::error!(
            "a guest wrote to a page without a page fault, so from now on each call gets a fresh instance. \
             Run `statehouse machine verify`, set `guests.rewind = 0`, and please report this bug with the \
             version of the kernel"
        );
    }
}

/// The number of page faults that this thread has had.
pub fn thread_faults() -> u64 {
    // SAFETY: the struct has only integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes only to `usage`. It fails only for invalid arguments, which the self-test
    // would show.
    unsafe { libc::getrusage(RUSAGE_THREAD, &raw mut usage) };
    (usage.ru_minflt + usage.ru_majflt) as u64
}

/// Whole pages of a private mapping.
#[derive(Clone, Copy)]
pub struct Mapping {
    pub address: usize,
    pub bytes: usize,
}

impl Mapping {
    /// Lists the private pages, as ranges of offsets. They include pages of zeros that were only read.
    pub fn private_runs(self) -> io::Result<Vec<Range<usize>>> {
        let page_map = PAGE_MAP.as_ref().map_err(|why| io::Error::new(why.kind(), why.to_string()))?;
        let page_bytes = page_size();
        let mut entries = vec![0; self.bytes / page_bytes * ENTRY_BYTES];
        page_map.read_exact_at(&mut entries, (self.address / page_bytes * ENTRY_BYTES) as u64)?;

        let mut runs = Vec::<Range<usize>>::new();
        for (entry, start) in entries.as_chunks().0.iter().zip((0..).step_by(page_bytes)) {
            let entry = u64::from_ne_bytes(*entry);
            if entry & (PRESENT | SWAPPED) == 0 || entry & OF_FILE != 0 {
                continue;
            }
            match runs.last_mut() {
                Some(run) if run.end == start => run.end += page_bytes,
                _ => runs.push(start..start + page_bytes),
            }
        }
        Ok(runs)
    }

    /// Keeps the kernel from merging the pages into a huge one, which would make them all writable at once.
    pub fn forbid_huge_pages(self) -> io::Result<()> {
        // SAFETY: this advice changes no content.
        match unsafe { self.advise(MADV_NOHUGEPAGE) } {
            // A kernel without huge pages does not know the advice.
            Err(why) if why.raw_os_error() == Some(libc::EINVAL) => Ok(()),
            advised => advised,
        }
    }

    /// Frees the private pages, so that they have the mapping's content again.
    ///
    /// # Safety
    /// The caller must own the mapping, and nothing may refer to its bytes.
    pub unsafe fn discard(self) -> io::Result<()> {
        // SAFETY: the caller's promises are passed on.
        unsafe { self.advise(libc::MADV_DONTNEED) }
    }

    /// Replaces the pages with a private mapping of a file that has the same size.
    ///
    /// # Safety
    /// The caller must own the mapping, and nothing may refer to its bytes.
    pub unsafe fn map_privately(self, file: &File) -> io::Result<()> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_FIXED | libc::MAP_NORESERVE;
        // SAFETY: the caller's promises are passed on.
        let start =
            unsafe { libc::mmap(self.start().cast(), self.bytes, protection, flags, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// # Safety
    /// The effect of the advice must be safe for this mapping.
    pub(super) unsafe fn advise(self, advice: i32) -> io::Result<()> {
        // SAFETY: the caller vouches for the advice.
        let result = unsafe { libc::madvise(self.start().cast(), self.bytes, advice) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    pub fn start(self) -> *mut u8 {
        std::ptr::with_exposed_provenance_mut(self.address)
    }
}

/// Tries the mechanism on both kinds of pages that a memory has: those of a file, and those of zeros. A
/// sandbox may offer the calls, and answer them with constants.
fn self_test() -> io::Result<()> {
    let program = File::open("/proc/self/exe")?;
    for (flags, file) in [(0, program.as_raw_fd()), (libc::MAP_ANONYMOUS, -1)] {
        let bytes = 2 * page_size();
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe {
            libc::mmap(std::ptr::null_mut(), bytes, protection, libc::MAP_PRIVATE | flags, file, 0)
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }

        // SAFETY: the mapping is new, and has two pages.
        let tested = unsafe { test_second_page(Mapping { address: start.expose_provenance(), bytes }) };
        // SAFETY: nothing refers to the mapping any more.
        unsafe { libc::munmap(start, bytes) };
        tested?;
    }
    Ok(())
}

/// # Safety
/// The caller must own the mapping, which must have two untouched pages.
unsafe fn test_second_page(scratch: Mapping) -> io::Result<()> {
    let check = |holds: bool, defect: &str| if holds { Ok(()) } else { Err(io::Error::other(defect)) };
    let page = page_size()..scratch.bytes;
    let byte = scratch.start().wrapping_add(page.start);
    scratch.forbid_huge_pages()?;
    check(scratch.private_runs()?.is_empty(), "the page map lists an untouched page")?;

    // SAFETY: the byte lies in the caller's mapping.
    let original = unsafe { byte.read_volatile() };
    let faults = thread_faults();
    // SAFETY: as above.
    unsafe { byte.write_volatile(!original) };
    check(thread_faults() != faults, "a thread's page faults are not counted")?;
    check(scratch.private_runs()? == [page], "the page map does not list exactly the written page")?;

    // SAFETY: the caller owns the mapping.
    unsafe { scratch.discard() }?;
    check(scratch.private_runs()?.is_empty(), "a discarded page stays")?;
    // SAFETY: the byte is still mapped.
    check(unsafe { byte.read_volatile() } == original, "a discarded page does not get its content back")
}
