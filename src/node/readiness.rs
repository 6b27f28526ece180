//! The steps between a node's start and the moment at which clients can be sent to it.

use futures_util::stream::{self, StreamExt};

use super::Node;
use crate::error::Error;

/// Replicas that ask their leaders at the same time, so that one without a leader does not delay the others.
const AT_A_TIME: usize = 256;

impl Node {
    /// Sets whether this node is creating the first machine of its cluster. Its start includes that.
    pub(crate) fn set_creating_first_machine(&self, is_creating: bool) {
        self.inner.creating_first_machine.send_replace(is_creating);
    }

    /// Fails until the node knows all machines that clients may expect.
    pub(crate) fn check_started(&self) -> Result<(), Error> {
        self.ready()?;
        if *self.inner.creating_first_machine.borrow() {
            let text = "the node is starting: it creates the first machine of its cluster";
            return Err(Error::Unavailable(text.into()));
        }
        Ok(())
    }

    /// Waits until the start is complete, or the node has failed.
    pub(crate) async fn started(&self) {
        let started = async {
            // The senders live as long as the node does.
            let _ = self.inner.ready.subscribe().wait_for(|ready| *ready).await;
            let _ = self.inner.creating_first_machine.subscribe().wait_for(|creating| !creating).await;
        };
        tokio::select! {
            () = started => {}
            _ = self.failed() => {}
        }
    }

    /// Waits until the replicas here have applied what was committed before this call. Does not wait for one
    /// that is halted or finds no leader: the health checks report those.
    pub(crate) async fn replicas_caught_up(&self) {
        let machines = self.inner.registry.all();
        let ready = machines.iter().filter(|machine| machine.record.ready);
        let replicas: Vec<_> = ready.filter_map(|machine| machine.replica().cloned()).collect();
        let catch_up = stream::iter(replicas).for_each_concurrent(AT_A_TIME, |replica| async move {
            let caught_up = match self.read_point(replica.group, false).await {
                Ok(point) => replica.wait_applied(point.index).await,
                Err(why) => Err(why),
            };
            if let Err(why) = caught_up {
                tracing::debug!(group = %replica.group, %why, "a replica cannot catch up at the start");
            }
        });
        catch_up.await;
    }
}
