//! Runs the calls of an HTTP/2 connection on the connection's own task.
//!
//! A task for each call costs more than a read does: the tasks contend for the connection's lock, wake other
//! threads, and cause a write each. Here a turn reads all requests that have arrived, polls all calls that
//! are ready, and writes their responses together.
//!
//! Promises: a turn ends soon after [`TURN_NS`], so a busy connection does not hold up others. Calls that
//! need more than one thread can give move to tasks of their own. A call that panics ends alone.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;

use crate::time::Clock;
use crate::wakeup::Wakeup;

/// No call is polled later than this in a turn.
const TURN_NS: u64 = 1_000_000;
/// After this much work without a pause, a connection lets its thread look for requests on other sockets.
/// Tokio would do so only after 61 polls.
const BUSY_NS_MAX: u64 = 250_000;
/// A shorter time between two polls of a connection is no pause.
const PAUSE_NS_MIN: u64 = 20_000;
/// Calls are worth tasks of their own if fewer than this many polls use up a turn.
const CHEAP_POLLS_MIN: u64 = 10;
/// A call with one response ends within this many polls: for its request, a read index, and the apply.
const UNARY_POLLS_MAX: u32 = 3;
/// A stream gets its own task after it has used up this many turns in a row. Once may be a preemption.
const SLOW_POLLS_MAX: u32 = 3;

/// Takes the calls of one connection from the HTTP library.
#[derive(Clone)]
pub struct CallExecutor(Arc<Shared>);

struct Shared {
    arrived: Mutex<Vec<BoxFuture<'static, ()>>>,
    clock: Clock,
    turn_end_ns: AtomicU64,
    turn_polls: AtomicU64,
    /// When the turn began, or its last poll of a call ended.
    now_ns: AtomicU64,
}

impl Shared {
    fn has_time(&self) -> bool {
        self.now_ns.load(Ordering::Relaxed) <= self.turn_end_ns.load(Ordering::Relaxed)
    }

    fn read_clock(&self) -> u64 {
        let now_ns = self.clock.elapsed_ns();
        self.now_ns.store(now_ns, Ordering::Relaxed);
        now_ns
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        self.0.arrived.lock().push(Box::pin(call));
    }
}

impl CallExecutor {
    pub fn new() -> CallExecutor {
        let (arrived, turn_end_ns, turn_polls, now_ns) = Default::default();
        CallExecutor(Arc::new(Shared { arrived, clock: Clock::start(), turn_end_ns, turn_polls, now_ns }))
    }

    /// Runs `connection` to its end, with the calls that it begins. Calls `begin_batch` before a turn, and
    /// its result after it. If that returns a guard, it has completed a call, which is answered at once.
    pub async fn run<E: FnOnce() -> Option<G>, G>(
        &self,
        connection: impl Future<Output = ()>,
        begin_batch: impl Fn() -> E,
    ) {
        let mut connection = pin!(connection);
        let mut calls = FuturesUnordered::new();
        let (of_connection, of_calls) = (Wakeup::of_task(), Wakeup::of_task());
        let (mut busy_since_ns, mut polled_ns) = (0, 0);
        // Is ready with true if the connection has ended, and with false if it must give way.
        let mut poll = |context: &mut Context| {
            of_connection.suspend();
            of_calls.suspend();
            let begun_ns = self.0.clock.elapsed_ns();
            if begun_ns >= polled_ns + PAUSE_NS_MIN {
                busy_since_ns = begun_ns;
            }
            let mut poll_connection =
                || of_connection.take() && connection.as_mut().poll(&mut of_connection.context()).is_ready();
            if poll_connection() {
                return Poll::Ready(true);
            }
            let mut completed = None;
            if self.admit(&calls) | of_calls.take() {
                let end_batch = begin_batch();
                self.turn(&mut calls, &of_calls);
                completed = end_batch();
            }
            if completed.is_some() && of_calls.take() {
                busy_since_ns = self.0.clock.elapsed_ns();
                self.turn(&mut calls, &of_calls);
            }
            if poll_connection() {
                return Poll::Ready(true);
            }
            if self.admit(&calls) {
                of_calls.waker().wake_by_ref();
            }
            polled_ns = self.0.clock.elapsed_ns();
            if polled_ns >= busy_since_ns + BUSY_NS_MAX {
                busy_since_ns = polled_ns;
                return Poll::Ready(false);
            }
            of_connection.resume(context);
            of_calls.resume(context);
            Poll::Pending
        };
        while !poll_fn(&mut poll).await {
            // Continues only after the thread has polled the sockets.
            tokio::task::yield_now().await;
        }
        // The remaining calls end when they notice that the connection is gone.
        self.admit(&calls);
        calls.into_iter().for_each(Call::spawn);
    }

    /// Adds the calls that have arrived, and returns whether there were any.
    fn admit(&self, calls: &FuturesUnordered<Call>) -> bool {
        let before = calls.len();
        for future in self.0.arrived.lock().drain(..) {
            calls.push(Call { future: Some(future), shared: self.0.clone(), polls: 0, slow_polls: 0 });
        }
        calls.len() > before
    }

    /// Polls the calls that are ready, until the turn ends.
    fn turn(&self, calls: &mut FuturesUnordered<Call>, wakeup: &Wakeup) {
        self.0.turn_end_ns.store(self.0.read_clock() + TURN_NS, Ordering::Relaxed);
        self.0.turn_polls.store(0, Ordering::Relaxed);
        let mut context = wakeup.context();
        loop {
            // Tokio's budget is meant for one call. Once it was used up, all others would be polled in vain.
            match pin!(unconstrained(calls.next())).poll(&mut context) {
                Poll::Ready(Some(None)) => {}
                Poll::Ready(Some(Some(call))) if call.needs_task() => call.spawn(),
                Poll::Ready(Some(Some(call))) => {
                    calls.push(call);
                    return wakeup.waker().wake_by_ref();
                }
                // The set yields after two calls that woke themselves, as a stream does whenever it sends.
                // Ending the turn there would cost a write to the socket for every few messages.
                Poll::Pending if self.0.has_time() && wakeup.take() => {}
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }
}

/// A call in progress. As a future it returns itself if it cannot continue in this turn.
struct Call {
    future: Option<BoxFuture<'static, ()>>,
    shared: Arc<Shared>,
    polls: u32,
    slow_polls: u32,
}

impl Call {
    /// Cheap calls, and streams such as watches, stay with their connection and wait for the next turn.
    fn needs_task(&self) -> bool {
        let are_costly = self.shared.turn_polls.load(Ordering::Relaxed) < CHEAP_POLLS_MIN;
        (are_costly && self.polls < UNARY_POLLS_MAX) || self.slow_polls >= SLOW_POLLS_MAX
    }

    fn spawn(self) {
        if let Some(future) = self.future {
            tokio::spawn(future);
        }
    }
}

impl Future for Call {
    type Output = Option<Call>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Call>> {
        let call = self.get_mut();
        if !call.shared.has_time() || call.slow_polls >= SLOW_POLLS_MAX {
            return Poll::Ready(Some(Call {
                future: call.future.take(),
                shared: call.shared.clone(),
                ..*call
            }));
        }
        let Some(future) = &mut call.future else { return Poll::Ready(None) };
        call.shared.turn_polls.fetch_add(1, Ordering::Relaxed);
        let begun_ns = call.shared.now_ns.load(Ordering::Relaxed);
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        let is_slow = call.shared.read_clock() - begun_ns > TURN_NS;
        // The panic hook reports a panic, and dropping the call resets its stream.
        let Ok(Poll::Pending) = polled else { return Poll::Ready(None) };
        call.polls = call.polls.saturating_add(1);
        call.slow_polls = if is_slow { call.slow_polls + 1 } else { 0 };
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hyper::rt::Executor;
    use tokio::sync::{mpsc, oneshot};
    use tokio::task::{self, yield_now};

    use super::*;

    /// Runs a connection that begins `count` calls. Returns for each call that completes whether it did so on
    /// the connection's task.
    async fn stayed<F>(count: usize, call: fn(usize) -> F) -> Vec<bool>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let served = tokio::spawn(async move {
            let (executor, mut stayed) = (CallExecutor::new(), Vec::new());
            let connection = async {
                let (done, mut tasks) = mpsc::unbounded_channel();
                for (number, done) in std::iter::repeat_n(done, count).enumerate() {
                    executor.execute(async move {
                        call(number).await;
                        done.send(task::id()).unwrap();
                    });
                }
                while let Some(id) = tasks.recv().await {
                    stayed.push(id == task::id());
                }
            };
            executor.run(connection, || || None::<()>).await;
            stayed
        });
        tokio::time::timeout(Duration::from_secs(60), served).await.expect("no wake-up is lost").unwrap()
    }

    fn use_up_the_turn() {
        std::thread::sleep(Duration::from_nanos(2 * TURN_NS));
    }

    #[tokio::test]
    async fn calls_behind_a_slow_one_get_their_own_tasks() {
        let stayed = stayed(4, |_| async { use_up_the_turn() }).await;
        assert_eq!(stayed[1..], [false; 3]);
    }

    #[tokio::test]
    async fn only_a_stream_that_is_always_slow_gets_its_own_task() {
        async fn stream(slow_every: u32) {
            for poll in 0..4 * SLOW_POLLS_MAX {
                if poll.is_multiple_of(slow_every) {
                    use_up_the_turn();
                }
                yield_now().await;
            }
        }
        assert_eq!(stayed(1, |_| stream(1)).await, [false]);
        // A second try, because this thread may be preempted before the first poll.
        assert!(stayed(1, |_| stream(4)).await == [true] || stayed(1, |_| stream(4)).await == [true]);
    }

    #[tokio::test]
    async fn streams_that_wake_themselves_share_a_turn() {
        const STREAMS: u64 = 20;
        async fn turns() -> u64 {
            let (executor, polled, turns) =
                (CallExecutor::new(), Arc::new(AtomicU64::new(0)), AtomicU64::new(0));
            let (done, mut all_done) = mpsc::channel::<()>(1);
            for (polled, done) in std::iter::repeat_n((polled, done), STREAMS as usize) {
                executor.execute(poll_fn(move |context| {
                    let _held = &done;
                    context.waker().wake_by_ref();
                    if polled.fetch_add(1, Ordering::Relaxed) < STREAMS {
                        Poll::Pending
                    } else {
                        Poll::Ready(())
                    }
                }));
            }
            let connection = async { assert_eq!(all_done.recv().await, None) };
            let count_turn = || {
                turns.fetch_add(1, Ordering::Relaxed);
                || None::<()>
            };
            executor.run(connection, count_turn).await;
            turns.into_inner()
        }
        // A second try, because this thread may be preempted during the turn.
        assert!(turns().await <= 2 || turns().await <= 2);
    }

    #[tokio::test]
    async fn a_busy_connection_lets_its_thread_read_other_sockets_after_each_turn() {
        let (mut writer, reader) = std::os::unix::net::UnixStream::pair().unwrap();
        reader.set_nonblocking(true).unwrap();
        let reader = tokio::net::UnixStream::from_std(reader).unwrap();
        let other = tokio::spawn(async move { reader.readable().await.unwrap() });
        let busy = tokio::spawn(async move {
            let mut turns = 0;
            let connection = poll_fn(|context| {
                turns += 1;
                if turns == 2 {
                    std::io::Write::write_all(&mut writer, b"request").unwrap();
                }
                use_up_the_turn();
                context.waker().wake_by_ref();
                if other.is_finished() { Poll::Ready(()) } else { Poll::Pending }
            });
            CallExecutor::new().run(connection, || || None::<()>).await;
            turns
        });
        let turns = busy.await.unwrap();
        assert!(turns < 10, "{turns}");
    }

    #[tokio::test]
    async fn a_call_that_panics_ends_alone() {
        assert_eq!(stayed(3, |number| async move { assert_ne!(number, 0, "on purpose") }).await.len(), 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn wakeups_from_other_threads_are_not_lost() {
        let call = |_| async {
            for _ in 0..100 {
                task::spawn_blocking(|| ()).await.unwrap();
            }
        };
        assert_eq!(stayed(200, call).await.len(), 200);
    }

    #[tokio::test]
    async fn calls_outlive_their_connection() {
        let (executor, (done, is_done)) = (CallExecutor::new(), oneshot::channel());
        executor.run(async { executor.execute(async { done.send(()).unwrap() }) }, || || None::<()>).await;
        assert_eq!(is_done.await, Ok(()));
    }
}
