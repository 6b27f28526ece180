//! A background thread that runs a function periodically.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::channel::{self, Receiver, Sender};
use crate::error::Fault;
use crate::node::replica::context::NodeContext;
use crate::priority::lengthen_slice;

/// Pause between two rounds.
pub const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// A thread that runs a function periodically, until it is stopped or the node has failed.
pub struct PeriodicThread {
    stop: Sender<()>,
    thread: JoinHandle<()>,
    name: &'static str,
}

impl PeriodicThread {
    /// Starts a thread called `name` that calls `round` periodically: with `true` for the last round, at the
    /// stop. A fault stops the node.
    pub fn start(
        name: &'static str,
        context: Arc<NodeContext>,
        mut round: impl FnMut(bool) -> Result<(), Fault> + Send + 'static,
    ) -> Result<PeriodicThread, Fault> {
        PeriodicThread::start_paced(name, context, move |stopping| round(stopping).map(|()| LOOK_INTERVAL))
    }

    /// The same for a `round` that returns the pause before the next one.
    pub fn start_paced(
        name: &'static str,
        context: Arc<NodeContext>,
        round: impl FnMut(bool) -> Result<Duration, Fault> + Send + 'static,
    ) -> Result<PeriodicThread, Fault> {
        let (stop, stopped) = channel::new();
        let run = move || {
            let _guard = context.metrics.health.dead_tasks.guard(name);
            lengthen_slice();
            run(&stopped, &context, round);
        };
        let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(run);
        let thread = spawned.map_err(|e| Fault::new(format!("cannot start the thread {name}: {e}")))?;
        Ok(PeriodicThread { stop, thread, name })
    }

    /// Stops the thread after a last round, unless the node has failed. Waits for a round that is running.
    pub fn stop(self) {
        // Fails only if the thread has ended: the node failed, or the thread panicked. Then there is nothing
        // to stop.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            tracing::error!(
                thread = self.name,
                "background thread panicked; the next start replays more of the log"
            );
        }
    }
}

fn run(
    stopped: &Receiver<()>,
    context: &NodeContext,
    mut round: impl FnMut(bool) -> Result<Duration, Fault>,
) {
    let mut words = Vec::new();
    let mut pause = LOOK_INTERVAL;
    loop {
        stopped.take(&mut words, 1, pause);
        let stopping = !words.is_empty();
        if context.failure().is_some() {
            return;
        }
        pause = match round(stopping) {
            Ok(pause) => pause,
            Err(fault) => return context.fail(fault),
        };
        if stopping {
            return;
        }
    }
}
