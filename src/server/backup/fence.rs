//! Makes a cluster obey the [claims](super::claims) in the location of its archive, and makes its own.
//!
//! A restored or recovered cluster first announces its claim. A cluster that still runs objects with a later
//! one, so a copy that was started with the options of the original fences only itself.

use std::convert::Infallible;
use std::time::Duration;

use super::claims::{Claim, ClaimKind, Claims};
use super::repository::Repository;
use super::{BackupEndpoint, FenceChange};
use crate::error::Error;
use crate::messages::backup::{Fence, FenceStatus};
use crate::time::Clock;

/// Pause between two looks at the claims.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A cluster counts as stopped if it shows no sign of life for this long. One that knows fences answers after
/// its next look, and any other extends its archive every five seconds.
pub(crate) const SILENCE: Duration = Duration::from_secs(7);
/// A claim is written again after this time, so that no rule of a bucket deletes it for its age.
pub(crate) const RENEWAL_MS: u64 = 3_600_000;

/// What the claims ask of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    /// It continues the history, with this claim.
    Keep(Claim),
    /// It continues the history, and must say so with a new claim.
    Reclaim,
    Announce,
    /// It waits for objections to this announcement.
    Settle(Claim),
    /// This claim fences it.
    Obey(Claim),
}

fn duty_of(status: &FenceStatus, claims: &Claims) -> Duty {
    let own = claims.standing(status.history).filter(|claim| claim.cluster == status.cluster).max();
    let holder = claims.holder(status.history);
    let is_lifted = |claim: Claim| status.lifted == Some(claim.fence());

    let Some(own) = own else {
        return match holder.kind {
            _ if is_lifted(holder) => Duty::Reclaim,
            ClaimKind::Promoted => Duty::Obey(holder),
            _ => Duty::Announce,
        };
    };
    match claims.rival_of(own) {
        None if own.kind == ClaimKind::Announced => Duty::Settle(own),
        None => Duty::Keep(own),
        Some(rival) if is_lifted(rival) => Duty::Reclaim,
        Some(rival) if own.kind == ClaimKind::Announced => Duty::Obey(rival),
        // It objects to an announcement.
        Some(_) if holder == own || is_lifted(holder) => Duty::Reclaim,
        Some(_) => Duty::Obey(holder),
    }
}

/// Watches the claims to the history of one cluster.
pub(crate) struct FenceWatcher<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    /// Receives the fence that the location has for the cluster, before the catalog does.
    on_sight: &'a (dyn Fn(Option<Fence>) + Sync),
    /// Started when this program has last written the cluster's claim.
    renewed: Option<Clock>,
}

impl<'a, C: BackupEndpoint> FenceWatcher<'a, C> {
    pub fn new(
        cluster: &'a C,
        repository: &'a Repository,
        on_sight: &'a (dyn Fn(Option<Fence>) + Sync),
    ) -> Self {
        FenceWatcher { cluster, repository, on_sight, renewed: None }
    }

    /// Looks again and again. `report` receives the problem of each look, if it has one.
    pub async fn run(&mut self, mut report: impl FnMut(Option<String>) + Send) -> Infallible {
        loop {
            let location = self.repository.location();
            let problem = self.look().await.err();
            report(problem.map(|why| format!("the cluster may miss a fence in {location}: {why}")));
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Does what the claims ask, until the cluster either holds its history or is fenced.
    pub async fn look(&mut self) -> Result<(), Error> {
        // Only a cluster with a majority makes a claim, but any node obeys one.
        let mut is_confirmed = false;
        loop {
            let mut status = self.cluster.describe_fence(is_confirmed).await?;
            let claims = self.repository.claims().await?;
            // A restore from another location may have named a later cluster of the history.
            status.history = claims.history_of(status.history);
            let next = |kind| claims.next(status.history, status.cluster, kind);

            match duty_of(&status, &claims) {
                Duty::Keep(own) => {
                    (self.on_sight)(None);
                    return self.renew(own).await;
                }
                Duty::Obey(claim) => return self.obey(claim, &status, &claims).await,
                _ if status.fence.is_some() => return Ok(()),
                _ if !is_confirmed => is_confirmed = true,
                // A location without backups has no history to continue, and no key to write with.
                _ if self.repository.backups().await?.is_empty() => return Ok(()),
                Duty::Reclaim => drop(self.repository.contend(next(ClaimKind::Settled), &claims).await?),
                Duty::Announce => self.repository.write_claim(next(ClaimKind::Announced)).await?,
                Duty::Settle(own) => self.settle(own, claims.holder(status.history)).await?,
            }
        }
    }

    async fn renew(&mut self, own: Claim) -> Result<(), Error> {
        if own.generation > 0 && self.renewed.is_none_or(|clock| clock.now().monotonic_ms >= RENEWAL_MS) {
            self.repository.write_claim(own).await?;
            self.renewed = Some(Clock::start());
        }
        Ok(())
    }

    /// Fences the cluster. Tells a standby when that has happened, so that it knows which commands it needs.
    async fn obey(&self, claim: Claim, status: &FenceStatus, claims: &Claims) -> Result<(), Error> {
        let fence = claim.fence();
        let is_awaited = claim.kind == ClaimKind::Promoted && !claims.has(claim.with_kind(ClaimKind::Obeyed));
        if status.fence == Some(fence) && !is_awaited {
            return Ok(());
        }

        self.repository.authenticate_claim(claim).await?;
        (self.on_sight)(Some(fence));
        let raised = self.cluster.change_fence(FenceChange::Raise(fence)).await?;
        if raised.fence != Some(fence) {
            // An operator has just lifted it.
            return Ok(());
        }

        let successor = format!("{:016x}", claim.cluster);
        tracing::error!(successor, location = self.repository.location(), "the cluster is fenced");
        if is_awaited {
            self.repository.write_stop(claim, raised.wall_ms).await?;
        }
        Ok(())
    }

    /// Takes over from the `holder`, unless that objects or still archives.
    async fn settle(&self, own: Claim, holder: Claim) -> Result<(), Error> {
        if let Some(before_ms) = self.archive_end_ms(holder.cluster).await? {
            let predecessor = format!("{:016x}", holder.cluster);
            tracing::info!(predecessor, "waiting {SILENCE:?} to see whether the former cluster still runs");
            tokio::time::sleep(SILENCE).await;

            // A cluster of an earlier release does not object, and one whose watchers stall cannot.
            if self.archive_end_ms(holder.cluster).await?.is_some_and(|after_ms| after_ms != before_ms) {
                return self.give_way(own, holder).await;
            }
        }
        if self.repository.claims().await?.rival_of(own).is_some() {
            return Ok(());
        }

        self.repository.write_claim(own.with_kind(ClaimKind::Settled)).await?;
        match self.repository.claims().await?.rival_of(own) {
            Some(rival) => self.give_way(own, rival).await,
            None => Ok(()),
        }
    }

    async fn give_way(&self, own: Claim, rival: Claim) -> Result<(), Error> {
        (self.on_sight)(Some(rival.fence()));
        self.cluster.change_fence(FenceChange::Raise(rival.fence())).await?;
        self.repository.write_claim(own.with_kind(ClaimKind::Withdrawn)).await
    }

    /// `None` if the location has no archive of the cluster.
    async fn archive_end_ms(&self, cluster: u64) -> Result<Option<u64>, Error> {
        let inventory = self.repository.inventory().await?;
        let newest = inventory.backups.iter().rfind(|it| it.cluster == cluster && it.archives_log);
        Ok(newest.map(|backup| inventory.coverage.get(&backup.id()).map_or(backup.time_ms, |it| it.until_ms)))
    }
}
