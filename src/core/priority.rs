//! Lowers the priority of background threads, so that they do not slow down the threads that serve requests.
//!
//! On Linux each thread has its own priority, and inherits that of the thread that created it. Failures are
//! only logged: the work is done at any priority.
//!
//! Background threads also ask for long time slices. These do not change their share of a core, but a thread
//! that wakes with a shorter slice may interrupt them before the next tick. Linux ignores this before 6.12.
//!
//! On other systems all threads keep their priority, because `nice` would slow the whole process.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::{Pid, getpriority_process, nice, setpriority_process};

/// Niceness of background threads: they get about a tenth of a core that other threads want too.
pub const NICENESS: i32 = 10;

/// The time slice of background threads. The default is 3 ms at most.
#[cfg(target_os = "linux")]
const LONG_SLICE_NS: u64 = 10_000_000;

thread_local! {
    static IS_LOW: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling thread has lowered its priority.
pub fn is_low() -> bool {
    IS_LOW.get()
}

/// Lowers the priority of the calling thread.
pub fn lower_priority() {
    IS_LOW.set(true);
    lengthen_slice();
    if cfg!(target_os = "linux")
        && let Err(why) = nice(NICENESS)
    {
        tracing::debug!(%why, "cannot lower the priority of a thread");
    }
}

/// Lowers the priority of the threads of this process that are called `name`.
pub fn threads_give_way(name: &str) {
    lengthen_slices_of(name);
    for thread in threads_called(name) {
        let given = getpriority_process(Some(thread)).map(|now| now.max(NICENESS));
        if let Err(why) = given.and_then(|niceness| setpriority_process(Some(thread), niceness)) {
            tracing::debug!(%why, name, "cannot lower the priority of a thread");
        }
    }
}

/// Gives the calling thread long time slices, and keeps its priority.
pub fn lengthen_slice() {
    set_long_slice(0);
}

/// The same for the threads of this process that are called `name`.
pub fn lengthen_slices_of(name: &str) {
    threads_called(name).into_iter().for_each(|thread| set_long_slice(thread.as_raw_nonzero().get()));
}

/// Thread 0 is the calling one. Other policies than the usual one are the operator's choice, and stay as they
/// are.
#[cfg(target_os = "linux")]
fn set_long_slice(thread: libc::pid_t) {
    let is_usual = |now: &libc::sched_attr| now.sched_policy == libc::SCHED_OTHER as u32;
    let Some(now) = scheduling_of(thread).filter(is_usual) else { return };
    let wanted = libc::sched_attr { sched_runtime: LONG_SLICE_NS, ..now };
    // SAFETY: the call only reads `wanted`, which has its own size in its first field.
    if unsafe { libc::syscall(libc::SYS_sched_setattr, thread, &raw const wanted, 0) } != 0 {
        tracing::debug!(why = %std::io::Error::last_os_error(), "cannot set the time slice of a thread");
    }
}

#[cfg(not(target_os = "linux"))]
fn set_long_slice(_thread: libc::pid_t) {}

#[cfg(target_os = "linux")]
fn scheduling_of(thread: libc::pid_t) -> Option<libc::sched_attr> {
    // SAFETY: all fields are integers.
    let mut now: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of_val(&now) as libc::c_uint;
    // SAFETY: the call writes at most `size` bytes to `now`.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, thread, &raw mut now, size, 0) };
    (result == 0).then_some(now)
}

/// Has a process, and the threads that it starts later, run only on idle processors. Unlike with a high
/// niceness, any other thread that wakes interrupts it at once.
#[cfg(target_os = "linux")]
pub fn run_only_when_idle(process: u32) {
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: the call only reads the parameters, which outlive it.
    if unsafe { libc::sched_setscheduler(process.cast_signed(), libc::SCHED_IDLE, &parameters) } != 0 {
        tracing::debug!(why = %std::io::Error::last_os_error(), "cannot lower the priority of a process");
    }
}

/// Other systems have no such policy, so the process gets a high niceness.
#[cfg(not(target_os = "linux"))]
pub fn run_only_when_idle(process: u32) {
    raise_niceness(process);
}

#[cfg(any(test, not(target_os = "linux")))]
fn raise_niceness(process: u32) {
    if let Err(why) = setpriority_process(Pid::from_raw(process.cast_signed()), NICENESS) {
        tracing::debug!(%why, "cannot lower the priority of a process");
    }
}

/// The processor time that all threads of a process have used. Only Linux reports it.
pub fn processor_time(process: u32) -> Option<Duration> {
    let status = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The fields 14 and 15 have the ticks in user and in kernel mode. The second, the name, may have any
    // text.
    let fields = status.rsplit_once(") ")?.1.split(' ').skip(11).take(2);
    let ticks = fields.map(|field| field.parse::<u64>().ok()).sum::<Option<u64>>()?;
    Some(Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second()))
}

/// The same for this process, more precisely and without reading a file.
pub fn own_processor_time() -> Duration {
    read_clock(libc::CLOCK_PROCESS_CPUTIME_ID)
}

/// How often the calling thread has slept, for instance to wait for the disk. Only Linux reports it.
#[cfg(target_os = "linux")]
pub fn thread_sleeps() -> Option<u64> {
    // SAFETY: all fields are integers.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the call writes only to `usage`.
    let result = unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    usage.ru_nvcsw.try_into().ok().filter(|_| result == 0)
}

#[cfg(not(target_os = "linux"))]
pub fn thread_sleeps() -> Option<u64> {
    None
}

/// The processor time that the calling thread has used.
pub fn thread_processor_time() -> Duration {
    read_clock(libc::CLOCK_THREAD_CPUTIME_ID)
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`. It fails only for an unknown clock, and POSIX has both.
    unsafe { libc::clock_gettime(clock, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn threads_called(name: &str) -> Vec<Pid> {
    let Ok(threads) = std::fs::read_dir("/proc/self/task") else { return Vec::new() };
    let named = threads.flatten().filter(|thread| {
        std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|called| called.trim_end() == name)
    });
    named.filter_map(|thread| Pid::from_raw(thread.file_name().to_str()?.parse().ok()?)).collect()
}

/// The niceness of each thread of this process that is called `name`.
#[cfg(any(test, feature = "testing"))]
pub fn niceness_of(name: &str) -> Vec<i32> {
    threads_called(name).into_iter().filter_map(|thread| getpriority_process(Some(thread)).ok()).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_processor_time_of_a_process_grows_only_while_it_runs() {
        let start = |script| std::process::Command::new("sh").args(["-c", script]).spawn().unwrap();
        let [busy, idle] = [start("while :; do :; done"), start("exec sleep 600")];
        let enough = Duration::from_millis(200);
        let has_run = |_| {
            std::thread::sleep(Duration::from_millis(10));
            processor_time(busy.id()) >= Some(enough)
        };
        let (has_run, idle_time) = ((0..6_000).any(has_run), processor_time(idle.id()));
        for mut child in [busy, idle] {
            child.kill().and_then(|()| child.wait()).unwrap();
        }
        assert!(has_run && idle_time.unwrap() < enough, "{idle_time:?}");
    }

    #[test]
    fn the_portable_fallback_raises_the_niceness_of_only_the_given_process() {
        let own = getpriority_process(None).unwrap();
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        raise_niceness(child.id());
        let niceness = getpriority_process(Some(Pid::from_child(&child))).unwrap();
        child.kill().and_then(|()| child.wait()).unwrap();
        // Only a privileged user can lower a niceness that was higher before.
        assert!((NICENESS..=own.max(NICENESS)).contains(&niceness), "{niceness}");
        assert_eq!(getpriority_process(None).unwrap(), own);
    }

    #[test]
    fn the_own_processor_time_includes_that_of_other_threads() {
        let of_process = || processor_time(std::process::id()).unwrap();
        let enough = of_process() + Duration::from_millis(100);
        std::thread::spawn(move || while of_process() < enough {}).join().unwrap();
        let own = own_processor_time();
        // Both times in the file are rounded down to 10 ms.
        assert!(enough <= own && own <= of_process() + Duration::from_millis(50), "{own:?}");
    }

    #[test]
    fn a_long_slice_changes_neither_the_priority_nor_other_threads() {
        let settings = || scheduling_of(0).map(|now| (now.sched_runtime, now.sched_nice)).unwrap();
        let (slice_ns, niceness) = settings();
        let after = |change: fn()| std::thread::spawn(move || (change(), settings()).1).join().unwrap();
        // Older kernels report no slice.
        let long_ns = if slice_ns == 0 { 0 } else { LONG_SLICE_NS };
        assert_eq!(after(lengthen_slice), (long_ns, niceness));
        assert_eq!(after(lower_priority), (long_ns, (niceness + NICENESS).min(19)));
        assert_eq!(settings(), (slice_ns, niceness));
    }

    #[test]
    fn a_thread_gives_way_by_itself_or_by_its_name_and_others_do_not() {
        let niceness = || getpriority_process(None).unwrap();
        let own = niceness();
        let by_itself = std::thread::spawn(move || {
            lower_priority();
            niceness()
        });
        assert_eq!(by_itself.join().unwrap(), (own + NICENESS).min(19));
        let (go, wait) = std::sync::mpsc::channel::<()>();
        let by_name = std::thread::Builder::new().name("gives way".into());
        let by_name = by_name.spawn(move || (wait.recv().unwrap(), niceness()).1).unwrap();
        while threads_called("gives way").is_empty() {
            std::thread::yield_now();
        }
        threads_give_way("gives way");
        threads_give_way("gives way");
        go.send(()).unwrap();
        assert_eq!(by_name.join().unwrap(), own.max(NICENESS));
        assert_eq!(niceness(), own);
    }
}
