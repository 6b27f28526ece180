//! Lets a standby take a history over: it fences the first cluster, and waits until that has stopped.
//!
//! A cluster that obeys the fence records when it has stopped, and its archive then reaches that time. One
//! that is down records nothing, and its archive stands still. One that ignores the fence goes on archiving,
//! and the promotion is refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::follow::{LOCATION_TIMEOUT, ReadPurpose, answered};
use super::{Backups, PromotionRequest};
use crate::backup::claims::{Claim, ClaimKind, Claims};
use crate::backup::fence::{RENEWAL_MS, SILENCE};
use crate::backup::follow::ArchiveReader;
use crate::backup::{Repository, timestamp};
use crate::error::Error;
use crate::node::following::{LocationUse, NO_LOCATION, StandbyPhase};
use crate::time::Clock;

/// Pause between two looks at the fenced cluster's archive.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// For how long an archive may grow behind the fence before its cluster has stopped, and in all.
const OBEY_TIMEOUT: Duration = Duration::from_secs(10);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The clocks of the fenced cluster's nodes differ by less than this.
const CLOCK_MARGIN_MS: u64 = 1_000;
/// Pause after a failed write of a probe or a fence.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two looks of a promoted node at its fence.
const KEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two probes that succeed.
pub const PROBE_INTERVAL_MS: u64 = 600_000;

/// A history that the standby has taken over.
pub(super) struct Takeover {
    pub is_fenced: bool,
    /// The losses that the operator has accepted.
    pub warnings: Vec<String>,
    accepts_loss: bool,
    /// Whether the standby has given up reading the archive.
    is_behind: bool,
}

impl Takeover {
    /// Refuses the promotion, unless the operator accepts that commands are missing.
    fn lose(&mut self, why: impl std::fmt::Display) -> Result<(), Error> {
        if !self.accepts_loss {
            return Err(refusal(format_args!(
                "it may lack commands of the archive: {why}. To promote it at its last cut, add \
                 --accept-data-loss"
            )));
        }
        if !std::mem::replace(&mut self.is_behind, true) {
            self.warnings.push(format!("the archive may have later commands: {why}"));
        }
        Ok(())
    }

    /// Refuses the promotion, unless the operator accepts that two clusters may take commands.
    fn go_unfenced(&mut self, why: impl std::fmt::Display) -> Result<(), Error> {
        if !self.accepts_loss {
            return Err(refusal(format_args!(
                "it cannot fence the first cluster: {why}. Only if that cluster is stopped for good, add \
                 --accept-data-loss"
            )));
        }
        self.warnings.push(format!(
            "the first cluster is not fenced, so keep it stopped: {why}. As long as this node runs with \
             --follow, it tries to write the fence"
        ));
        Ok(())
    }
}

fn refusal(why: impl std::fmt::Display) -> Error {
    Error::FailedPrecondition(format!("the node is still a standby, because {why}"))
}

/// Names the other standby that holds the history of the reader's cluster, if there is one.
fn promoted_rival(reader: &ArchiveReader, claims: &Claims, own: Claim) -> Option<String> {
    let holder = claims.holder(claims.history_of(reader.cluster));
    (holder.kind == ClaimKind::Promoted && holder.cluster != own.cluster).then(|| {
        format!("another standby was promoted, and continues it as the cluster {:016x}", holder.cluster)
    })
}

impl Backups {
    /// Applies the rest of the archive, and makes sure that the first cluster takes no more commands.
    pub(super) async fn take_history(
        self: &Arc<Self>,
        archive: Option<&mut ArchiveReader>,
        request: &PromotionRequest,
    ) -> Result<Takeover, Error> {
        let following = &self.context.following;
        let accepts_loss = request.accept_data_loss;
        let mut takeover =
            Takeover { is_fenced: false, warnings: Vec::new(), accepts_loss, is_behind: false };
        let Some(reader) = archive else {
            takeover.lose(NO_LOCATION)?;
            takeover.go_unfenced(NO_LOCATION)?;
            self.left_out(&following.record().unwrap_or_default(), request).await?;
            return Ok(takeover);
        };

        // All that can be checked comes before the fence, which stops a cluster that may be serving.
        self.catch_up(reader, &mut takeover).await?;
        following.check_restored()?;
        self.left_out(&following.record().unwrap_or_default(), request).await?;

        let repository = reader.repository.clone();
        let (claim, claims) = match answered(&repository, self.next_claim(reader, accepts_loss)).await {
            Ok(found) => found,
            Err(why) => return takeover.go_unfenced(why).map(|()| takeover),
        };
        if let Err(why) = answered(&repository, write_fence(&repository, claim, &claims)).await {
            // The claim may have been written nevertheless.
            return match takeover.go_unfenced(why) {
                Ok(()) => Ok(takeover),
                Err(why) => Err(withdraw(&repository, claim, why).await),
            };
        }

        takeover.warnings.extend(
            promoted_rival(reader, &claims, claim)
                .map(|rival| format!("{rival}. No fence stops that cluster, so keep it stopped")),
        );
        takeover.is_fenced = true;
        match self.await_stop(reader, claim, &mut takeover).await.and_then(|()| following.check_restored()) {
            Ok(()) => Ok(takeover),
            Err(why) => Err(withdraw(&reader.repository, claim, why).await),
        }
    }

    /// Applies the rest of the archive. Returns whether there was any.
    async fn catch_up(
        self: &Arc<Self>,
        reader: &mut ArchiveReader,
        takeover: &mut Takeover,
    ) -> Result<bool, Error> {
        if takeover.is_behind {
            return Ok(false);
        }

        let is_hurried = takeover.accepts_loss;
        let purpose = if is_hurried { ReadPurpose::HurriedPromotion } else { ReadPurpose::Promotion };
        let applied = tokio::select! {
            applied = Box::pin(self.apply_rest(reader, purpose)) => applied.map_err(|why| why.to_string()),
            () = tokio::time::sleep(LOCATION_TIMEOUT), if is_hurried => {
                Err(format!("the standby has not applied the rest within {LOCATION_TIMEOUT:?}"))
            }
        };
        applied.or_else(|why| takeover.lose(why).map(|()| false))
    }

    /// This node's claim to the history of the reader's cluster, with those before it. Fails if another
    /// standby holds the history, unless this one `overrules` it.
    async fn next_claim(&self, reader: &ArchiveReader, overrules: bool) -> Result<(Claim, Claims), Error> {
        // An empty directory may be the mount point of a missing volume.
        reader.end_ms().await?;
        let claims = reader.repository.claims().await?;
        let history = claims.history_of(reader.cluster);
        let claim = claims.next(history, self.peers.cluster(), ClaimKind::Promoted);

        match promoted_rival(reader, &claims, claim) {
            Some(rival) if !overrules => Err(Error::FailedPrecondition(rival)),
            _ => Ok((claim, claims)),
        }
    }

    /// Waits until the fenced cluster has stopped, and the standby has all that it has archived.
    async fn await_stop(
        self: &Arc<Self>,
        reader: &mut ArchiveReader,
        claim: Claim,
        takeover: &mut Takeover,
    ) -> Result<(), Error> {
        let repository = reader.repository.clone();
        let complete_ms = || self.context.following.complete_ms.load(Ordering::Relaxed);
        let elapsed = |clock: Clock| Duration::from_nanos(clock.elapsed_ns());
        let begun = Clock::start();
        let mut silent = begun;
        let mut end_ms = None;

        let stopped_ms = loop {
            // Taken first, so that the looks below are later than this silence.
            let is_silent = elapsed(silent) >= SILENCE;
            let looks = async { Ok((repository.read_stop(claim).await?, reader.end_ms().await?)) };
            let (stopped_ms, present_ms) = match answered(&repository, looks).await {
                Ok(found) => found,
                Err(why) => return takeover.lose(why),
            };
            let has_moved = self.catch_up(reader, takeover).await?;
            let has_grown = end_ms.replace(present_ms).is_some_and(|it| it != present_ms) || has_moved;
            if has_grown {
                silent = Clock::start();
            }

            match stopped_ms {
                Some(time_ms) if takeover.is_behind || complete_ms() >= time_ms + CLOCK_MARGIN_MS => {
                    break stopped_ms;
                }
                Some(_) if elapsed(begun) >= ARCHIVE_TIMEOUT => break stopped_ms,
                None if has_grown && elapsed(begun) >= OBEY_TIMEOUT => return Err(still_growing(reader)),
                _ if is_silent && !has_grown => break stopped_ms,
                _ => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        };

        let claims = match answered(&repository, repository.claims()).await {
            Ok(claims) => claims,
            Err(why) => return takeover.lose(why),
        };
        if let Some(rival) = claims.rival_of(claim) {
            return Err(refusal(contested(rival)));
        }
        match stopped_ms {
            Some(time_ms) if complete_ms() < time_ms => takeover.lose(format_args!(
                "the first cluster has taken commands until {}, and has not archived all of them: see \
                 `statehouse doctor` there",
                timestamp(time_ms)
            )),
            Some(_) => Ok(()),
            None => reader.check_unreplaced(&claims).or_else(|why| takeover.lose(why)),
        }
    }

    /// Probes whether a standby could write its fence, until it is promoted. Then writes one that it owes,
    /// and keeps it young.
    pub(super) async fn tend_fence(self: Arc<Self>, repository: Arc<Repository>) {
        let following = &self.context.following;
        let mut probed: Option<Clock> = None;
        while following.is_standby() {
            if probed.is_none_or(|clock| clock.now().monotonic_ms >= PROBE_INTERVAL_MS) {
                let failure = repository.probe_claims().await.err();
                probed = failure.is_none().then(Clock::start);
                let problem = failure.map(|why| {
                    format!(
                        "a promotion could not fence the first cluster: {why}. Let the standby write there"
                    )
                });
                following.note_location(LocationUse::Fencing, problem);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }

        while let Some(record) = following.record().filter(|record| record.owes_fence) {
            let written = async {
                let reader = ArchiveReader::new(repository.clone(), record.cluster);
                let (claim, claims) = self.next_claim(&reader, true).await?;
                write_fence(&repository, claim, &claims).await?;
                tracing::warn!(location = repository.location(), "the first cluster's fence is written");
                self.change_record(StandbyPhase::Promoted, |record| record.owes_fence = false).await
            };
            let Err(why) = written.await else { break };
            let problem = format!(
                "the first cluster is not fenced: {why}. Only if it is gone for good, start this node \
                 without --follow"
            );
            following.note_location(LocationUse::Fencing, Some(problem));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        following.note_location(LocationUse::Fencing, None);

        let mut kept = KeptFence { claim: None, written: Clock::start() };
        let mut has_failed = false;
        loop {
            let result = self.keep_fence(&repository, &mut kept).await;
            if !std::mem::replace(&mut has_failed, result.is_err())
                && let Err(why) = result
            {
                tracing::warn!(%why, "cannot renew the first cluster's fence: remove --follow if it is gone");
            }
            tokio::time::sleep(KEEP_INTERVAL).await;
        }
    }

    /// Writes this node's fence again if it is old or was deleted. Reports a cluster that has claimed the
    /// history since.
    async fn keep_fence(&self, repository: &Repository, kept: &mut KeptFence) -> Result<(), Error> {
        let following = &self.context.following;
        let claims = repository.claims().await?;
        let history = claims.history_of(following.record().unwrap_or_default().cluster);
        let own = claims.standing(history).filter(|claim| claim.cluster == self.peers.cluster()).max();
        // A node that 0.6.0 has promoted has no claim, and must not stop a cluster beside which it has run.
        kept.claim = own.or(kept.claim);
        let Some(claim) = kept.claim else { return Ok(()) };

        let holder = claims.holder(claim.history);
        let problem = (holder.cluster != claim.cluster && holder.generation >= claim.generation).then(|| {
            format!(
                "the cluster {:016x} has claimed the history of this one in {}, so both may take commands: \
                 stop one of them. If that one is stopped for good, start this node without --follow",
                holder.cluster,
                repository.location()
            )
        });
        let is_due = own.is_none() || kept.written.now().monotonic_ms >= RENEWAL_MS;
        let is_held = problem.is_none();
        following.note_location(LocationUse::Fencing, problem);

        if is_held && is_due {
            repository.write_claim(claim).await?;
            kept.written = Clock::start();
        }
        Ok(())
    }
}

/// The fence of a promoted node, once the node has seen it in the location.
struct KeptFence {
    claim: Option<Claim>,
    written: Clock,
}

async fn write_fence(repository: &Repository, claim: Claim, before: &Claims) -> Result<(), Error> {
    match repository.contend(claim, before).await? {
        None => Ok(()),
        Some(rival) => Err(contested(rival)),
    }
}

fn contested(rival: Claim) -> Error {
    Error::FailedPrecondition(format!(
        "the cluster {:016x} has claimed the same history meanwhile: see `statehouse doctor`, and try again",
        rival.cluster
    ))
}

fn still_growing(reader: &ArchiveReader) -> Error {
    refusal(format_args!(
        "the archive of the cluster {:016x} still grows {OBEY_TIMEOUT:?} after the fence, which needs \
         cluster version 12 and an archiver of release 0.7.0: stop that cluster's nodes, and try again",
        reader.cluster
    ))
}

/// Withdraws the claim of a refused promotion, so that it stops no cluster later. Adds the result to the
/// error.
async fn withdraw(repository: &Repository, claim: Claim, why: Error) -> Error {
    let withdrawn = answered(repository, repository.write_claim(claim.with_kind(ClaimKind::Withdrawn))).await;
    let fence = match withdrawn {
        Ok(()) => "The fence is withdrawn".to_owned(),
        Err(why) => format!("The fence cannot be withdrawn ({why})"),
    };
    Error::FailedPrecondition(format!(
        "{why}. {fence}; a first cluster that has obeyed it takes commands again after `statehouse cluster \
         unfence`"
    ))
}
