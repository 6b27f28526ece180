//! Checks passwords, which is expensive on purpose.
//!
//! Promises: one check runs at a time, and after a wrong password the next one waits as long again, so that
//! guessing takes at most half a core; after a few wrong passwords for a name from one address, further ones
//! from there wait longer and longer, and nobody else does; neither answers nor delays show whether a user
//! exists; a client that does not wait for its answer is counted like one that does.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::access::{NAME_BYTES_MAX, PASSWORD_BYTES_MAX, Rules, hash_password, is_password};
use crate::error::{Error, Fault};
use crate::node::Node;
use crate::time::{self, Clock};

/// Wrong passwords before a client has to wait.
const FREE_TRIES: u32 = 3;
/// Longest time that a client has to wait.
const DELAY_S_MAX: u64 = 60;
/// Number of clients whose wrong passwords are remembered.
const CLIENTS_MAX: usize = 10_000;
/// Checks that may wait for their turn. All clients of a node log in together when it restarts.
const QUEUE_MAX: usize = 1_000;

/// The name that a client gives, whether or not such a user exists, and the client's address.
type Attempt = (String, Option<IpAddr>);

/// Checks the passwords of a node's clients.
pub struct Passwords {
    /// Locked for the duration of a check.
    verifier: Arc<tokio::sync::Mutex<Verifier>>,
    queue: Semaphore,
    delays: Arc<Delays>,
}

impl Passwords {
    /// Nobody has tried one yet.
    pub fn new() -> Passwords {
        Passwords {
            verifier: Arc::new(Verifier::new().into()),
            queue: Semaphore::new(QUEUE_MAX),
            delays: Arc::new(Delays { clock: Clock::start(), failures: Mutex::default() }),
        }
    }

    /// Checks the password of a user for a client at `address`. Returns rules under which it is right. A
    /// token must be issued by these, so that any later change of the password revokes it.
    ///
    /// # Errors
    /// `Unauthenticated` if the user or the password is wrong, without saying which; `Overloaded` if the
    /// client has to wait after wrong passwords; `Unavailable` if too many others are waiting.
    pub async fn check(
        &self,
        node: &Node,
        user: &str,
        password: &str,
        address: Option<IpAddr>,
    ) -> Result<Arc<Rules>, Error> {
        let wrong = || Error::Unauthenticated("the user or the password is wrong".into());
        if user.len() > NAME_BYTES_MAX || password.len() > PASSWORD_BYTES_MAX {
            return Err(wrong());
        }
        let attempt = (user.to_owned(), address);
        self.delays.check(&attempt)?;
        let _place = self.queue.try_acquire().map_err(|_| {
            Error::Unavailable(format!("{QUEUE_MAX} clients are logging in: try again in a few seconds"))
        })?;
        loop {
            let mut verifier = self.verifier.clone().lock_owned().await;
            // Others with the same password may have failed meanwhile.
            self.delays.check(&attempt)?;
            let checked = stored_hash(&node.rules(), user).map(str::to_owned);
            let (hash, password) = (checked.clone(), password.to_owned());
            let (attempt, delays) = (attempt.clone(), self.delays.clone());
            // Runs to its end, and holds the lock, even if the client cancels the request.
            let verify = move || {
                let is_right = verifier.verify(&attempt.0, &password, hash.as_deref());
                delays.record(attempt, is_right);
                is_right
            };
            let verified = tokio::task::spawn_blocking(verify).await;
            if !verified.map_err(|_| Fault::new("the check of a password panicked"))? {
                return Err(wrong());
            }
            // If the password was set meanwhile, the new one counts.
            let rules = node.rules();
            if stored_hash(&rules, user) == checked.as_deref() {
                return Ok(rules);
            }
        }
    }
}

/// The hash of a user's password, if there is such a user with a password.
fn stored_hash<'r>(rules: &'r Rules, user: &str) -> Option<&'r str> {
    rules.users.get(user).map(|user| &*user.password).filter(|hash| !hash.is_empty())
}

/// Compares passwords with their hashes, and remembers the right ones: etcd's Go client logs in for every
/// stream, and many clients share a user.
struct Verifier {
    /// Random, and only in memory.
    key: [u8; blake3::KEY_LEN],
    /// By user: a keyed digest of the stored hash and the password that matched it.
    verified: HashMap<String, blake3::Hash>,
}

impl Verifier {
    fn new() -> Verifier {
        Verifier { key: std::array::from_fn(|_| time::seed() as u8), verified: HashMap::new() }
    }

    /// Whether `password` matches `hash`. Blocks; for a wrong password twice as long as the comparison took.
    fn verify(&mut self, user: &str, password: &str, hash: Option<&str>) -> bool {
        // A user who does not exist takes as long as one who does, also in the first check.
        let nobody: &str = &NOBODY;
        let compared = hash.unwrap_or(nobody);
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        let digest = hasher.update(compared.as_bytes()).update(&[0]).update(password.as_bytes()).finalize();
        if self.verified.get(user) == Some(&digest) {
            return true;
        }
        let began = Clock::start();
        if !is_password(password, compared) || hash.is_none() {
            std::thread::sleep(Duration::from_nanos(began.elapsed_ns()));
            return false;
        }
        if self.verified.len() >= CLIENTS_MAX {
            self.verified.clear();
        }
        self.verified.insert(user.to_owned(), digest);
        true
    }
}

/// The hash of no user's password.
static NOBODY: LazyLock<String> =
    LazyLock::new(|| hash_password("the password of nobody").unwrap_or_default());

/// Counts wrong passwords, and delays the clients that sent them.
struct Delays {
    clock: Clock,
    failures: Mutex<HashMap<Attempt, Failures>>,
}

#[derive(Clone, Copy, Default)]
struct Failures {
    count: u32,
    /// No further try before this time of the clock.
    until_ms: u64,
}

impl Failures {
    fn add(self, now_ms: u64) -> Failures {
        let count = self.count.saturating_add(1);
        let delay_s = match count.checked_sub(FREE_TRIES) {
            Some(more) => DELAY_S_MAX.min(1 << more.min(16)),
            None => 0,
        };
        Failures { count, until_ms: now_ms + delay_s * 1_000 }
    }
}

impl Delays {
    fn check(&self, attempt: &Attempt) -> Result<(), Error> {
        let until_ms = self.failures.lock().get(attempt).map_or(0, |failures| failures.until_ms);
        match until_ms.checked_sub(self.clock.now().monotonic_ms) {
            None | Some(0) => Ok(()),
            Some(left_ms) => Err(Error::Overloaded(format!(
                "too many wrong passwords from this address: wait {} s before the next one",
                left_ms.div_ceil(1_000)
            ))),
        }
    }

    fn record(&self, attempt: Attempt, is_right: bool) {
        if is_right {
            self.failures.lock().remove(&attempt);
            return;
        }
        let (user, address) = &attempt;
        tracing::info!(user, address = address.map(tracing::field::display), "a login failed");
        let now_ms = self.clock.now().monotonic_ms;
        let mut failures = self.failures.lock();
        if failures.len() >= CLIENTS_MAX {
            failures.retain(|_, failures| failures.until_ms > now_ms);
        }
        let known = failures.get(&attempt).copied();
        if known.is_some() || failures.len() < CLIENTS_MAX {
            failures.insert(attempt, known.unwrap_or_default().add(now_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guessing_gets_slower_and_slower() {
        let mut failures = Failures::default();
        let mut delays = Vec::new();
        for _ in 0..12 {
            failures = failures.add(5_000);
            delays.push((failures.until_ms - 5_000) / 1_000);
        }
        assert_eq!(delays, [0, 0, 1, 2, 4, 8, 16, 32, 60, 60, 60, 60]);
    }

    #[test]
    fn a_remembered_password_counts_only_for_its_hash() {
        let [old, new] = ["old password", "new password"].map(|password| hash_password(password).unwrap());
        let mut verifier = Verifier::new();
        assert!(verifier.verify("ann", "old password", Some(&old)));
        assert!(verifier.verify("ann", "old password", Some(&old)));
        assert!(!verifier.verify("ann", "new password", Some(&old)));
        assert!(!verifier.verify("ann", "old password", Some(&new)));
        assert!(!verifier.verify("ann", "old password", None));
        assert!(!verifier.verify("ann", "the password of nobody", None));
    }
}
