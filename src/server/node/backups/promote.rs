//! Makes a standby a cluster of its own.
//!
//! It first takes the history over: see `takeover`. Each log then gets the mark of a restore right after the
//! cut, and its group then elects its only replica. No state is copied or opened again. An interrupted
//! promotion can be repeated, and cannot be taken back.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Backups;
use crate::backup::{SeenIds, timestamp};
use crate::entry::GroupLog;
use crate::error::Error;
use crate::id::{GroupId, Index, Term};
use crate::machine::outbox;
use crate::node::background;
use crate::node::following::{FollowedMachine, StandbyPhase, StandbyRecord, StandbyReport};
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::requester::Requester;
use crate::raft::{CopiedEntries, Input};

/// How long a promotion waits for machines that are being opened.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The losses that an operator accepts for a promotion.
pub struct PromotionRequest {
    /// Whether the standby may lack commands of the archive, and need not have written the fence.
    pub accept_data_loss: bool,
    /// The machines that are deleted if they cannot be opened.
    pub without_machines: Vec<String>,
}

/// The result of a promotion.
pub struct Promotion {
    pub report: StandbyReport,
    /// The machines whose outboxes are paused.
    pub paused_outboxes: Vec<String>,
    pub warnings: Vec<String>,
}

impl Backups {
    /// Promotes this standby. Only describes one that was promoted before.
    pub async fn promote(self: &Arc<Self>, request: &PromotionRequest) -> Result<Promotion, Error> {
        self.lifecycle.ready()?;
        let following = &self.context.following;
        let record = || following.record().unwrap_or_default();
        if following.record().is_none() && !following.is_standby() {
            let why = "this node is no standby: give the address of one with --endpoints";
            return Err(Error::FailedPrecondition(why.into()));
        }
        following.check_restored()?;
        // The lock is fair, so its holder cannot take it again before this call.
        let interrupt = async {
            self.promotion_requests.send_replace(());
            self.promotion_requests.subscribe()
        };
        let (mut archive, mut later_requests) = tokio::join!(biased; self.followed_archive.lock(), interrupt);

        let mut warnings = Vec::new();
        if record().phase == StandbyPhase::Following {
            let taken = tokio::select! {
                taken = Box::pin(self.take_history(archive.as_mut(), request)) => taken?,
                _ = later_requests.changed(), if !request.accept_data_loss => {
                    return Err(Error::FailedPrecondition("a later `cluster promote` has taken over".into()));
                }
            };
            let owes_fence = !taken.is_fenced;
            let begin = move |record: &mut StandbyRecord| {
                record.phase = StandbyPhase::Promoting;
                record.owes_fence = owes_fence;
            };
            self.change_record(StandbyPhase::Following, begin).await?;
            warnings = taken.warnings;
        }

        if record().phase == StandbyPhase::Promoting {
            for group in self.left_out(&record(), request).await? {
                self.machines.remove(Requester::NONE, group).await?;
            }
            warnings.extend(self.fork_all(&record()).await?);
            self.change_record(StandbyPhase::Promoting, |record| record.phase = StandbyPhase::Promoted)
                .await?;
        }
        let groups = Vec::from_iter(self.followed(&record()).values().map(|it| GroupId(it.group)));
        let campaigns = groups.iter().map(|&group| RaftRequest::Input(Input::Campaign { group }));
        self.context.raft_loop.send_all([RaftRequest::Standby(false)].into_iter().chain(campaigns));
        let report = following.report(self.context.cluster_clock.wall_ms());
        let report = report.expect("the node has a record");
        tracing::warn!(complete_until = report.complete_ms.map(timestamp), "the standby is promoted");
        let backups = self.clone();
        let paused = background::blocking("reading the outboxes", move || backups.paused_outboxes(&groups));
        Ok(Promotion { report, paused_outboxes: paused.await??, warnings })
    }

    /// The machines that the operator has named for deletion. Fails if another cannot get the mark of the
    /// fork, without which it would apply entries beyond the cut.
    pub(super) async fn left_out(
        &self,
        record: &StandbyRecord,
        request: &PromotionRequest,
    ) -> Result<Vec<GroupId>, Error> {
        let groups = Vec::from_iter(self.followed(record).into_values().map(|it| GroupId(it.group)));
        let is_named = |group: GroupId| request.without_machines.contains(&self.name_of(group));
        let opened = join_all(groups.iter().filter(|it| !is_named(**it)).map(|group| self.wait_open(*group)));
        // Those that are still not open are named below.
        let _ = tokio::time::timeout(OPEN_TIMEOUT, opened).await;
        let (mut closed, mut left_out) = (Vec::new(), Vec::new());
        for group in groups {
            let name = self.name_of(group);
            match (self.registry.replica_of(group), is_named(group)) {
                (None, true) if request.accept_data_loss => left_out.push(group),
                (None, _) => closed.push(name),
                (Some(_), true) => {
                    return Err(Error::Invalid(format!(
                        "{name:?} is open, and needs no --without: delete it after the promotion instead"
                    )));
                }
                (Some(_), false) => {}
            }
        }
        if !closed.is_empty() {
            return Err(Error::FailedPrecondition(format!(
                "the node is still a standby, because it cannot open all machines: see `statehouse doctor`. \
                 To delete its copies of those and promote the others, add --accept-data-loss --without {}",
                closed.join(" ")
            )));
        }
        Ok(left_out)
    }

    /// Marks the fork in all logs, durably. Returns a warning if a machine cannot apply its log.
    async fn fork_all(self: &Arc<Self>, record: &StandbyRecord) -> Result<Option<String>, Error> {
        self.delete_unfollowed(record).await?;
        // One halted machine must not keep all others from serving.
        let applied = self.commit_cut(record).await;
        let (mut copies, mut ends) = (Vec::new(), record.clone());
        for (source, machine) in self.followed(record) {
            let Some(copied) = self.fork_of(machine).await? else { continue };
            ends.machines.insert(source, FollowedMachine { index: copied.commit.0, ..machine });
            copies.push(copied);
        }
        self.append_copies(copies).await?;
        Ok(applied.and(self.commit_cut(&ends).await).err().map(|why| why.to_string()))
    }

    /// The entries that end a machine's history at the cut. `None` if an earlier attempt has committed them.
    async fn fork_of(self: &Arc<Self>, machine: FollowedMachine) -> Result<Option<CopiedEntries>, Error> {
        let (group, index) = (GroupId(machine.group), Index(machine.index));
        let status = self.router.group_status(group).await;
        let (Some(status), Some(replica)) = (status, self.registry.replica_of(group)) else {
            return Err(self.halted(group, "it is not open"));
        };
        if status.committed > index {
            return Ok(None);
        }
        // In a new term, so that they replace any entries beyond the cut.
        let mut log = GroupLog { start: (index, Term(status.standing.term.0 + 1)), ..GroupLog::default() };
        let backups = self.clone();
        let mark = move || {
            let has_outbox = backups.may_use_outbox(group, replica.read_state().applied.module, &log)?;
            let mark = backups.mark(has_outbox, false, SeenIds::default());
            backups.end_history(group, &mut log, status.replica, mark);
            Ok(Some(CopiedEntries { group, commit: log.hard_state.commit, entries: log.entries }))
        };
        background::blocking("marking a fork", mark).await?
    }

    /// Blocks.
    fn paused_outboxes(&self, groups: &[GroupId]) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        for replica in groups.iter().filter_map(|group| self.registry.replica_of(*group)) {
            if outbox::summary(&*replica.read_state().view)?.is_some_and(|summary| summary.is_paused) {
                names.push(self.name_of(replica.group));
            }
        }
        names.sort_unstable();
        Ok(names)
    }
}
