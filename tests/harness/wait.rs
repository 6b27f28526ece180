//! Polls a condition until it holds, and fails the test after a timeout.

use std::time::{Duration, Instant};

/// How long and how often a condition is checked.
#[derive(Clone, Copy)]
pub struct Wait {
    timeout: Duration,
    interval: Duration,
}

/// For events that need no long compilation. The timeout only ends a test that hangs: it asserts no speed.
pub const SOON: Wait = Wait::up_to(Duration::from_secs(120));

/// The pause after a slow check grows up to this.
const BACKOFF_MAX: Duration = Duration::from_millis(400);

impl Wait {
    /// Checks every 20 ms.
    pub const fn up_to(timeout: Duration) -> Wait {
        Wait { timeout, interval: Duration::from_millis(20) }
    }

    pub const fn every_ms(self, interval_ms: u64) -> Wait {
        Wait { interval: Duration::from_millis(interval_ms), ..self }
    }

    /// Calls `attempt` until it succeeds. The failure names the `goal` and the last error.
    #[track_caller]
    pub fn until_ok<T>(self, goal: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
        let begun = Instant::now();
        loop {
            let checking = Instant::now();
            match attempt() {
                Ok(value) => return value,
                Err(last) => self.check_time(begun, goal, &last),
            }
            // A check that starts a process would otherwise keep a processor busy throughout a long wait.
            let backoff = (checking.elapsed() * 8).min(begun.elapsed() / 4).min(BACKOFF_MAX);
            std::thread::sleep(self.interval.max(backoff));
        }
    }

    /// Calls `attempt` until it returns a value.
    #[track_caller]
    pub fn until_some<T>(self, goal: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
        self.until_ok(goal, || attempt().ok_or_else(String::new))
    }

    /// Waits until `holds` returns true. Returns how long that took.
    #[track_caller]
    pub fn until(self, goal: &str, mut holds: impl FnMut() -> bool) -> Duration {
        let begun = Instant::now();
        self.until_some(goal, || holds().then(|| begun.elapsed()))
    }

    /// Like [`Wait::until`], without blocking the thread. A check that has begun is never canceled.
    pub async fn until_async(self, goal: &str, mut holds: impl AsyncFnMut() -> bool) {
        let begun = Instant::now();
        while !holds().await {
            self.check_time(begun, goal, "");
            tokio::time::sleep(self.interval).await;
        }
    }

    #[track_caller]
    fn check_time(self, begun: Instant, goal: &str, last: &str) {
        assert!(begun.elapsed() < self.timeout, "not within {:?}: {goal}\n{last}", self.timeout);
    }
}
