//! Keeps a lease alive in the background.

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::Client;
use crate::error::Error;
use crate::time::Clock;

/// Renewals within one time to live.
const RENEWALS: u32 = 3;

/// Maximum pause before a failed renewal is retried.
const PAUSE: Duration = Duration::from_millis(200);

/// A lease that is kept alive in the background, through any node that answers, until it has ended or this is
/// dropped. It then expires by itself; [`revoke`](KeptLease::revoke) ends it at once.
///
/// ```no_run
/// # use statehouse_internal_client as statehouse;
/// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
/// let lease = client.keep_lease("kv", std::time::Duration::from_secs(10), None).await?;
/// // Put what is to live as long as this program under `lease.id()`.
/// tokio::select! {
///     why = lease.ended() => eprintln!("others may think that this program is gone: {why}"),
///     // () = work() => {}
/// }
/// lease.revoke().await
/// # }
/// ```
pub struct KeptLease {
    client: Client,
    machine: String,
    id: u64,
    ended: watch::Receiver<Option<Error>>,
    renewer: AbortHandle,
}

impl Client {
    /// Grants a lease of a machine and keeps it alive; see the example of [`KeptLease`]. Must be called
    /// within a tokio runtime.
    ///
    /// # Errors
    /// Those of [`grant_lease`](Client::grant_lease).
    pub async fn keep_lease(
        &self,
        machine: &str,
        ttl: Duration,
        id: Option<u64>,
    ) -> Result<KeptLease, Error> {
        let clock = Clock::start();
        let id = self.grant_lease(machine, ttl, id).await?;
        let (sender, ended) = watch::channel(None);
        let renewer = Renewer { client: self.clone(), machine: machine.to_owned(), id, ttl, clock };
        let renewer =
            tokio::spawn(async move { sender.send_replace(Some(renewer.keep().await)) }).abort_handle();
        Ok(KeptLease { client: self.clone(), machine: machine.to_owned(), id, ended, renewer })
    }
}

impl KeptLease {
    /// The lease's id.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Waits until the lease has ended, or may have. Returns `NotFound` if the machine says so, and
    /// `Unavailable` if no renewal succeeded for the whole time to live. That time counts by this computer's
    /// clock from when the last successful renewal was sent, so it is over before another client can see the
    /// lease ended. May be dropped and called again.
    pub async fn ended(&self) -> Error {
        let mut ended = self.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(why) => why.clone().expect("it was waited for"),
            Err(_) => Error::Unavailable(format!(
                "lease {} is no longer kept alive: its tokio runtime has shut down",
                self.id
            )),
        }
    }

    /// Ends the lease now. One that has ended already is no error.
    ///
    /// # Errors
    /// Network errors: the lease then expires by itself.
    pub async fn revoke(self) -> Result<(), Error> {
        self.renewer.abort();
        match self.client.revoke_lease(&self.machine, self.id).await {
            Err(Error::NotFound(_)) => Ok(()),
            ended => ended,
        }
    }
}

impl Drop for KeptLease {
    fn drop(&mut self) {
        self.renewer.abort();
    }
}

impl fmt::Debug for KeptLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KeptLease { machine, id, .. } = self;
        f.debug_struct("KeptLease").field("machine", machine).field("id", id).finish_non_exhaustive()
    }
}

/// The task that renews a lease.
struct Renewer {
    client: Client,
    machine: String,
    id: u64,
    ttl: Duration,
    /// Started before the lease was granted: the time of a lease counts from when its renewal was sent.
    clock: Clock,
}

impl Renewer {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.clock.elapsed_ns())
    }

    /// Renews the lease until it has ended, or may have. Returns the reason.
    async fn keep(self) -> Error {
        let interval = self.ttl / RENEWALS;
        // The time until which the lease cannot have ended, and the time of the next renewal.
        let (mut safe_until, mut renew_at) = (self.ttl, interval);
        loop {
            tokio::time::sleep(renew_at.min(safe_until).saturating_sub(self.now())).await;
            let sent = self.now();
            if sent >= safe_until {
                return Error::Unavailable(format!(
                    "lease {} could not be renewed for {:?}, its time to live",
                    self.id, self.ttl
                ));
            }
            // A node that hangs must leave time for another.
            let client = self.client.clone().with_timeout(interval);
            let lease = [self.id];
            let renewing = client.renew_leases(&self.machine, &lease);
            match tokio::time::timeout(safe_until - sent, renewing).await {
                Ok(Ok(lives)) if lives == [None] => {
                    return Error::NotFound(format!("lease {} has ended", self.id));
                }
                Ok(Ok(_)) => (safe_until, renew_at) = (sent + self.ttl, sent + interval),
                Ok(Err(why)) => {
                    tracing::warn!(lease = self.id, %why, "cannot renew a lease; retrying");
                    renew_at = self.now() + PAUSE.min(interval / 2);
                }
                Err(_) => {}
            }
        }
    }
}
