//! Holds the cluster's version after an upgrade of Statehouse, and then raises it.
//!
//! The catalog's log orders the rise. Formats and rules that earlier releases do not know come into use after
//! it, and nodes of those releases are rejected from then on, with the reason. Until then, each node can go
//! back to its former release.
//!
//! A cluster below [`ClusterVersion::OLDEST`] has no hold: it rises to that version before it opens a
//! machine.
//!
//! The hold ends when an operator finalizes the upgrade, or when every node has run its present release for
//! its time of holding. The catalog cannot keep that time, because the former release must be able to apply
//! its log. So each node counts in its own directory, and reports the rest in its vitals. It counts the time
//! for which it has run, so that neither a wrong clock nor an outage can end the way back.

use std::sync::Arc;
use std::time::Duration;

use super::ClusterMembership;
use crate::catalog::Change;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::ClusterUpgrade;
use crate::node::background;
use crate::node::requester::Requester;
use crate::time::Clock;

/// Pause between two checks of the other nodes.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// A node stores its count at this interval, so a restart extends the hold by at most this much.
const SAVE_INTERVAL_MS: u64 = 60_000;
/// How long an operator's request waits for nodes that are about to connect.
const CONNECT_WAIT_MS: u64 = 5_000;

impl ClusterMembership {
    /// Gives a new cluster the newest version, and any other at least the oldest. Restarts the hold if this
    /// node has last run another release. Must precede [`register`](Self::register), which overwrites the
    /// evidence of a new cluster and of another release.
    pub async fn prepare_version(&self) -> Result<(), Error> {
        let catalog = self.catalog.load_full();
        if catalog.nodes.is_empty() {
            return self.raise_version(Requester::NONE, ClusterVersion::NEWEST).await;
        }

        self.rise_to_oldest().await?;

        if catalog.nodes.get(&self.id).is_none_or(|own| own.version != env!("CARGO_PKG_VERSION")) {
            let directory = self.directory.clone();
            background::blocking("beginning the hold", move || directory.remove_hold()).await??;
        }
        Ok(())
    }

    /// Raises a cluster below the oldest version to that version, once no node of an earlier release runs.
    async fn rise_to_oldest(&self) -> Result<(), Error> {
        let mut has_warned = false;
        while self.catalog.load().version() < ClusterVersion::OLDEST {
            self.lifecycle.check_alive()?;
            // Such a node holds the version for its own way back, or shares the cluster with still older
            // ones.
            let peers = self.context.net.as_ref().map(|net| net.counters().peers).unwrap_or_default();
            if peers.iter().any(|peer| peer.connected && peer.newest_version < ClusterVersion::NEWEST) {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(version = %self.catalog.load().version(), "the cluster is too old for a \
                        rolling upgrade, so this node waits: run `statehouse cluster finalize` with the \
                        other nodes' release, or stop them too and start them with this one");
                }
                tokio::time::sleep(LOOK_INTERVAL).await;
                continue;
            }

            match self.raise_version(Requester::NONE, ClusterVersion::OLDEST).await {
                Ok(()) => {
                    tracing::info!(version = %ClusterVersion::OLDEST, "the cluster's version has risen: \
                        releases that lack it cannot open the data any more")
                }
                // A repetition does no harm.
                Err(Error::Unavailable(_) | Error::NotLeader { .. } | Error::Unknown(_))
                    if !*self.lifecycle.stopping.borrow() =>
                {
                    tokio::time::sleep(LOOK_INTERVAL).await
                }
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }

    /// Holds the cluster's version until this node has run for `hold`, and raises it when no node holds it
    /// any more. Ends once it has risen.
    pub async fn hold_version(self: Arc<Self>, hold: Duration) {
        if self.catalog.load().version() >= ClusterVersion::NEWEST {
            return;
        }
        let hold_ms = u64::try_from(hold.as_millis()).unwrap_or(u64::MAX);
        let earlier_ms = self.read_held_ms().await;
        let clock = Clock::start();
        let mut saved_ms = earlier_ms;
        while self.catalog.load().version() < ClusterVersion::NEWEST {
            let held_ms = earlier_ms.saturating_add(clock.now().monotonic_ms);
            *self.context.vitals.hold_left_ms.lock() = Some(hold_ms.saturating_sub(held_ms));
            if held_ms - saved_ms >= SAVE_INTERVAL_MS {
                self.write_held_ms(held_ms).await;
                saved_ms = held_ms;
            }
            if self.catalog.replica.is_leader() && self.peers.upgrade().hold_left_ms == Some(0) {
                match self.raise_version(Requester::NONE, ClusterVersion::NEWEST).await {
                    Ok(()) => {
                        tracing::info!(version = %ClusterVersion::NEWEST, "the hold has ended: the next \
                        cluster version is in use now, and earlier releases cannot join any more")
                    }
                    Err(why) => tracing::info!(%why, "cannot raise the cluster version; retrying"),
                }
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// For how long earlier runs of this release have held the version. A lost count only extends the hold.
    async fn read_held_ms(&self) -> u64 {
        let directory = self.directory.clone();
        let read = move || directory.read_hold().map_err(Error::from);
        match background::blocking("reading the hold", read).await.map_err(Error::from).flatten() {
            Ok(line) => line.and_then(|line| line.parse().ok()).unwrap_or(0),
            Err(why) => {
                tracing::warn!(%why, "the hold of the cluster's version restarts on this node");
                0
            }
        }
    }

    async fn write_held_ms(&self, held_ms: u64) {
        let directory = self.directory.clone();
        let write = move || directory.write_hold(&held_ms.to_string()).map_err(Error::from);
        if let Err(why) = background::blocking("storing the hold", write).await.map_err(Error::from).flatten()
        {
            tracing::warn!(%why, "cannot store the time of the hold: a restart extends it");
        }
    }

    /// Ends the hold for an operator. Returns the state of the upgrade before.
    pub async fn finalize_upgrade(&self, requester: &Requester) -> Result<ClusterUpgrade, Error> {
        let _inside = self.lifecycle.enter()?;
        self.router.confirm_catalog().await?;
        let clock = Clock::start();
        let mut upgrade = self.peers.upgrade();
        while !upgrade.awaited_nodes.is_empty() {
            if clock.now().monotonic_ms >= CONNECT_WAIT_MS {
                return Err(Error::FailedPrecondition(format!(
                    "the cluster keeps version {}, because these nodes run an earlier release or are not \
                     connected: {}. Start them with release {}, or remove them with `statehouse member \
                     remove`",
                    upgrade.version,
                    upgrade.awaited_nodes.join(", "),
                    env!("CARGO_PKG_VERSION")
                )));
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
            upgrade = self.peers.upgrade();
        }
        if upgrade.version < upgrade.next_version {
            self.raise_version(requester, ClusterVersion::NEWEST).await?;
            tracing::info!(version = upgrade.next_version, "the upgrade is finalized");
        }
        Ok(upgrade)
    }

    /// Returns once this node uses `version`.
    async fn raise_version(&self, requester: &Requester, version: ClusterVersion) -> Result<(), Error> {
        let command = Change::RaiseVersion(version.0).command();
        let (_, index) = self.router.command_catalog(requester, command).await?;
        self.router.wait_applied(&self.catalog.replica, index).await
    }
}

/// Checks that `subject`, which supports versions up to `newest`, can take part in a cluster with the version
/// `present`. The error names both versions and the remedy.
pub fn check_supported(present: ClusterVersion, newest: ClusterVersion, subject: &str) -> Result<(), String> {
    if newest >= present {
        return Ok(());
    }
    Err(format!(
        "the cluster has version {present}, and {subject} supports versions up to {newest}: start it with a \
         release that supports version {present}, such as {}. Its data is unchanged",
        env!("CARGO_PKG_VERSION")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_that_is_too_old_learns_which_one_works() {
        let check =
            |present, newest| check_supported(ClusterVersion(present), ClusterVersion(newest), "node 7");
        assert_eq!((check(1, 1), check(1, 2), check(2, 2)), (Ok(()), Ok(()), Ok(())));
        let why = check(2, 1).unwrap_err();
        for part in
            ["the cluster has version 2", "node 7 supports versions up to 1", env!("CARGO_PKG_VERSION")]
        {
            assert!(why.contains(part), "{part:?} is not in: {why}");
        }
    }
}
