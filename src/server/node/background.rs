//! Runs work that blocks outside the threads that serve requests: briefly on a pool, or for long on a
//! separate low-priority thread. Records background tasks that have died.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Fault;
use crate::priority::lower_priority;

/// The names of the background tasks and threads that a panic has ended. Clones share them.
#[derive(Clone, Default)]
pub struct DeadTasks(Arc<Mutex<BTreeSet<String>>>);

/// Records its task as dead if a panic drops it.
#[must_use]
pub struct PanicGuard {
    dead: DeadTasks,
    name: &'static str,
}

impl DeadTasks {
    /// Records that a task has died. The panic's message is left to standard error: it may quote any data.
    pub fn record(&self, name: &str) {
        let task = without_closures(name);
        tracing::error!(task, "a background task has died: restart the node, and report this bug");
        self.0.lock().insert(task);
    }

    /// The names, sorted.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().iter().cloned().collect()
    }

    /// Returns a guard for a thread to hold while it runs.
    pub fn guard(&self, name: &'static str) -> PanicGuard {
        PanicGuard { dead: self.clone(), name }
    }

    /// Wraps a task, so that a panic records it under the name of the function that made it.
    pub fn supervise<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        let guard = self.guard(std::any::type_name::<F>());
        async move {
            let _guard = guard;
            task.await
        }
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dead.record(self.name);
        }
    }
}

/// Shortens the name of a future's type to the path of its function.
fn without_closures(name: &str) -> String {
    let mut depth = 0;
    let outside_brackets = name.chars().filter(|c| {
        depth += i32::from(matches!(c, '<' | '{')) - i32::from(matches!(c, '>' | '}'));
        depth == 0 && !matches!(c, '>' | '}')
    });
    let path: String = outside_brackets.collect();
    path.split("::")
        .filter(|part| !["", env!("CARGO_CRATE_NAME")].contains(part))
        .collect::<Vec<_>>()
        .join("::")
}

/// Runs `work`, which may block, on a thread of tokio's pool. `subject` says in the error what panicked.
///
/// # Errors
/// A fault if `work` panics.
pub async fn blocking<T: Send + 'static>(
    subject: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    tokio::task::spawn_blocking(work).await.map_err(|e| Fault::new(format!("{subject} panicked: {e}")))
}

/// Runs `work` on a low-priority thread called `name`.
///
/// # Errors
/// A fault if the thread cannot be started, or panics.
pub async fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    let work = move || {
        lower_priority();
        work()
    };
    run_at_normal_priority(name, work).await
}

/// Runs `work` on a thread called `name`. Unlike one of tokio's pool, it does not delay the program's end.
///
/// # Errors
/// See [`run`].
pub async fn run_at_normal_priority<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Fault> {
    let (done, reply) = oneshot::channel();
    let run = move || {
        // The caller may have gone away.
        let _ = done.send(work());
    };
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    spawned.map_err(|e| Fault::new(format!("cannot start the {name} thread: {e}")))?;
    reply.await.map_err(|_| Fault::new(format!("the {name} thread panicked")))
}

/// Blocks until `work` has run on a low-priority thread called `name`.
///
/// # Errors
/// See [`run`].
pub fn run_and_wait<T: Send>(name: &str, work: impl FnOnce() -> T + Send) -> Result<T, Fault> {
    std::thread::scope(|scope| {
        let run = || {
            lower_priority();
            work()
        };
        let spawned = std::thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, run);
        let thread = spawned.map_err(|e| Fault::new(format!("cannot start the {name} thread: {e}")))?;
        thread.join().map_err(|_| Fault::new(format!("the {name} thread panicked")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::priority::NICENESS;

    #[tokio::test]
    async fn a_background_thread_has_low_priority_and_its_panic_is_reported() {
        let niceness = || rustix::process::getpriority_process(None);
        let (own, other) = (niceness().unwrap(), run("test", niceness).await.unwrap().unwrap());
        assert_eq!(other, (own + NICENESS).min(19));
        assert_eq!(niceness().unwrap(), own, "the caller keeps its priority");
        let failed = run("test", || panic!("on purpose")).await;
        assert!(failed.unwrap_err().to_string().contains("panicked"));
    }

    #[test]
    fn the_waiting_thread_keeps_its_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let own = niceness();
        assert_eq!(run_and_wait("test", niceness).unwrap(), (own + NICENESS).min(19));
        assert_eq!(niceness(), own);
        let failed = run_and_wait("test", || panic!("on purpose"));
        assert!(failed.unwrap_err().to_string().contains("panicked"));
    }
}
