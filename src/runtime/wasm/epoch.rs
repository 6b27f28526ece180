//! Advances the engine's epochs while guests run, which enforces the time limits of calls.
//!
//! Promises: while a call runs, epochs advance at the interval. After a while without calls, the thread
//! sleeps until the next one, so that an idle node costs nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::engine::EPOCH_MS;
use crate::error::Fault;

/// Epochs without a call after which the thread goes to sleep, so that calls in quick succession need not
/// wake it each time.
const REST_AFTER_EPOCHS: u32 = 50;

/// The thread that advances epochs. Dropping this stops it.
pub struct Ticker {
    shared: Arc<TickerState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct TickerState {
    /// The number of running calls.
    calls: AtomicUsize,
    /// Whether the thread sleeps until it is woken.
    rests: AtomicBool,
    stop: AtomicBool,
}

/// Guard of a running call.
pub struct UnderWay<'t> {
    calls: &'t AtomicUsize,
}

impl Ticker {
    /// Starts the thread for an engine.
    pub fn start(engine: wasmtime::EngineWeak) -> Result<Ticker, Fault> {
        let shared = Arc::new(TickerState::default());
        let own = shared.clone();
        let thread = std::thread::Builder::new()
            .name("epoch".into())
            .spawn(move || tick(&own, &engine))
            .map_err(|e| Fault::new(format!("cannot start the thread that enforces time limits: {e}")))?;
        Ok(Ticker { shared, thread: Some(thread) })
    }

    /// Registers a call. Epochs advance until the returned guard is dropped.
    pub fn call_begins(&self) -> UnderWay<'_> {
        // Sequentially consistent with the thread's store and load: either the thread sees the call, or the
        // call sees that the thread sleeps.
        self.shared.calls.fetch_add(1, Ordering::SeqCst);
        if self.shared.rests.load(Ordering::SeqCst)
            && let Some(thread) = &self.thread
        {
            thread.thread().unpark();
        }
        UnderWay { calls: &self.shared.calls }
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // The thread only counts and parks, so it ends at once, and a panic in it would have no effect.
            let _ = thread.join();
        }
    }
}

fn tick(shared: &TickerState, engine: &wasmtime::EngineWeak) {
    let mut idle_epochs = 0;
    while !shared.stop.load(Ordering::Relaxed) {
        if idle_epochs < REST_AFTER_EPOCHS {
            std::thread::park_timeout(Duration::from_millis(EPOCH_MS));
        } else {
            shared.rests.store(true, Ordering::SeqCst);
            if shared.calls.load(Ordering::SeqCst) == 0 && !shared.stop.load(Ordering::Relaxed) {
                std::thread::park();
            }
            shared.rests.store(false, Ordering::SeqCst);
            idle_epochs = 0;
            continue;
        }
        let Some(engine) = engine.upgrade() else { return };
        engine.increment_epoch();
        idle_epochs = if shared.calls.load(Ordering::Relaxed) == 0 { idle_epochs + 1 } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn wait_until(description: &str, mut holds: impl FnMut() -> bool) {
        let begun = Instant::now();
        while !holds() {
            assert!(begun.elapsed() < Duration::from_secs(60), "timed out waiting until {description}");
            std::thread::yield_now();
        }
    }

    #[test]
    fn epochs_end_during_a_call_and_the_ticker_rests_without_one() {
        let engine = wasmtime::Engine::default();
        let ticker = Ticker::start(engine.weak()).unwrap();
        for _ in 0..3 {
            wait_until("the thread sleeps", || ticker.shared.rests.load(Ordering::SeqCst));
            let call = ticker.call_begins();
            wait_until("the thread runs", || !ticker.shared.rests.load(Ordering::SeqCst));
            // Much longer than the thread waits before it sleeps, which it must not do during a call.
            let begun = Instant::now();
            while begun.elapsed() < Duration::from_millis(EPOCH_MS) * (REST_AFTER_EPOCHS + 20) {
                assert!(!ticker.shared.rests.load(Ordering::SeqCst), "the thread sleeps during a call");
                std::thread::sleep(Duration::from_millis(1));
            }
            drop(call);
        }
    }

    /// Calls that begin just as the thread goes to sleep must wake it.
    #[test]
    fn no_call_is_missed() {
        let engine = wasmtime::Engine::default();
        let ticker = Ticker::start(engine.weak()).unwrap();
        for _ in 0..8 {
            // Without a pause, so that the thread is still between its store to `rests` and its sleep.
            while !ticker.shared.rests.load(Ordering::SeqCst) {
                std::hint::spin_loop();
            }
            let _call = ticker.call_begins();
            wait_until("the thread runs", || !ticker.shared.rests.load(Ordering::SeqCst));
        }
    }
}
