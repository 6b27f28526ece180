//! Avoids needless wake-ups and polls of a task that drives many futures, such as a client's connection.
//!
//! Promises: no wake-up is lost. It is at most delayed until the end of the task's poll, or of a [`batch`].

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures_util::task::AtomicWaker;

thread_local! {
    /// The tasks to wake at the end of this thread's batch.
    static BATCH: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Runs `work`, and only then wakes the tasks behind the [`Wakeup`]s that it woke. Otherwise a connection
/// would run, and write, for each of its hundred calls that `work` completes.
pub fn batch(work: impl FnOnce()) {
    struct End(Option<Vec<Waker>>);

    impl Drop for End {
        fn drop(&mut self) {
            BATCH.replace(self.0.take()).into_iter().flatten().for_each(Waker::wake);
        }
    }

    let _end = End(BATCH.replace(Some(Vec::new())));
    work();
}

/// The waker of one part of a task. It records that the part was woken, so the task can skip the others.
pub struct Wakeup {
    flag: Arc<Flag>,
    waker: Waker,
}

struct Flag {
    is_set: AtomicBool,
    task: AtomicWaker,
    /// Whether `task` is the waker of a whole task. Parts of parts pass a wake-up on at once.
    is_outermost: bool,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_set.swap(true, Ordering::AcqRel);
        let mut task = self.task.take();
        if self.is_outermost {
            // Fails only while the thread ends, when it has no batch.
            let _ =
                BATCH.try_with(|batch| batch.borrow_mut().as_mut().map(|tasks| tasks.extend(task.take())));
        }
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl Wakeup {
    /// For a part of a task. It begins as woken.
    pub fn of_task() -> Wakeup {
        Wakeup::new(true)
    }

    /// For a part of a future that may itself be behind a `Wakeup`. It begins as woken.
    pub fn nested() -> Wakeup {
        Wakeup::new(false)
    }

    fn new(is_outermost: bool) -> Wakeup {
        let flag = Arc::new(Flag { is_set: AtomicBool::new(true), task: AtomicWaker::new(), is_outermost });
        Wakeup { waker: flag.clone().into(), flag }
    }

    /// The waker of the part.
    pub fn waker(&self) -> &Waker {
        &self.waker
    }

    /// The context with which to poll the part.
    pub fn context(&self) -> Context<'_> {
        Context::from_waker(&self.waker)
    }

    /// Whether the part was woken since the last call.
    pub fn take(&self) -> bool {
        self.flag.is_set.swap(false, Ordering::AcqRel)
    }

    /// Stops passing wake-ups on while the task runs. A task that wakes itself goes to the end of its
    /// thread's queue, and wakes another thread.
    pub fn suspend(&self) {
        self.flag.task.take();
    }

    /// Passes the next wake-up on to `task`, or one that was not taken. Must precede each `Pending`.
    pub fn resume(&self, task: &Context<'_>) {
        self.flag.task.register(task.waker());
        if self.flag.is_set.load(Ordering::Acquire) {
            self.flag.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A task that waits, and a part of it.
    fn waiting() -> (Wakeup, Wakeup) {
        let (task, part) = (Wakeup::nested(), Wakeup::of_task());
        assert!(task.take() && part.take());
        part.resume(&task.context());
        (task, part)
    }

    #[test]
    fn a_batch_wakes_the_task_at_its_end() {
        let (task, part) = waiting();
        batch(|| {
            part.waker().wake_by_ref();
            assert!(!task.take());
        });
        assert!(task.take() && part.take());
    }

    #[test]
    fn a_wakeup_during_a_poll_reaches_the_task_only_if_it_was_not_taken() {
        for is_taken in [false, true] {
            let (task, part) = waiting();
            part.suspend();
            part.waker().wake_by_ref();
            assert!(!is_taken || part.take());
            part.resume(&task.context());
            assert_eq!(task.take(), !is_taken);
        }
    }
}
