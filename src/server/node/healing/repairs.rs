//! Makes a replica whole that a salvage has left with holes. It tries its sources in this order:
//!
//! 1. The node's own files that were set aside: the error may have passed.
//! 2. Other replicas at the same index and hash, also damaged ones. Each gives the parts of the holes that it
//!    can read. To reach the index of another, the replica applies entries as long as they read no hole.
//! 3. A replica that serves, and can read all of its rows. Only the differing rows are written, at once.
//! 4. The leader's snapshot, if the difference is too large for memory.
//!
//! Promises: a row is overwritten only with the row of the same state, or together with all other rows of a
//! later state. Only the last source needs free space in proportion to the machine.

use std::sync::Arc;
use std::time::Duration;

use indicatif::HumanBytes;

use super::Healer;
use super::donors::{Donor, Donors};
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::machine::batch::AppliedState;
use crate::machine::view::{Table, View};
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::applier::Repair;
use crate::node::replica::context::NodeContext;
use crate::node::upkeep::snapshot_transfer::IncomingSnapshotGuard;
use crate::storage::state::holes::{self, Change, Holes, KeyRange, Page};
use crate::storage::state::set_aside::SetAside;

/// The most memory for the rows that differ from those of a later state.
const DIFFERENCE_BYTES_MAX: usize = 64 << 20;

/// An index that a replica has left behind is of no use to the others. So for this many attempts, the replica
/// waits for those that are away, or may yet reach its index.
const WAITING_ATTEMPTS: u32 = 5;

/// The wait for entries that another replica has applied already.
const LOG_WAITS: u32 = 50;
const LOG_WAIT: Duration = Duration::from_millis(100);

/// A damaged replica's state at one moment.
struct Own {
    state: AppliedState,
    holes: Holes,
    rows: Arc<dyn View>,
}

impl Own {
    /// Fails if the replica is no longer damaged.
    fn read(replica: &Replica, context: &NodeContext) -> Result<Own, Error> {
        let _applier = replica.applier();
        if !replica.is_damaged() {
            return Err(Error::Unavailable("it is no longer damaged".into()));
        }
        let rows = context.state.snapshot_view(replica.group);
        let holes = Holes::read(&*rows)?.unwrap_or_default();
        Ok(Own { state: replica.read_state().applied, holes, rows })
    }

    /// Whether the rows of `other` are this replica's too.
    fn is_at(&self, other: &AppliedState) -> bool {
        self.holes.of_head().is_none() && (self.state.index, self.state.hash) == (other.index, other.hash)
    }
}

fn write(replica: &Replica, repair: Repair, context: &NodeContext) -> Result<(), Error> {
    let _no_snapshot = IncomingSnapshotGuard::take(&context.incoming, replica.group)?;
    replica.applier().repair(replica, repair, context)
}

/// Fills a part of a hole with a readable page of the state `source`. Blocks.
fn fill(replica: &Replica, source: &AppliedState, page: &Page, context: &NodeContext) -> Result<(), Error> {
    let mut own = Own::read(replica, context)?;
    if !own.is_at(source) {
        return Err(Error::Unavailable("its state has changed meanwhile".into()));
    }
    own.holes.remove(&page.range);
    let changes = page.changes(&*own.rows)?;
    write(replica, Repair { before: own.state, after: own.state, changes, holes: own.holes }, context)
}

/// Takes the head of a replica from the files that were set aside with its other rows.
fn adopt_head(replica: &Replica, own: Own, files: &dyn View, context: &NodeContext) -> Result<(), Error> {
    let after = holes::applied_state(files)?.ok_or_else(|| Fault::new("the files have no state of it"))?;
    let Own { state: before, mut holes, rows } = own;
    let mut changes = Vec::new();
    let mut rest = Some(KeyRange::whole(Table::Head));
    while let Some(range) = rest {
        let page = Page::read(files, &range);
        if let Some(problem) = page.problem {
            return Err(Fault::new(problem).into());
        }
        changes.extend(page.changes(&*rows)?);
        rest = range.after(&page.range);
    }
    holes.remove(&KeyRange::whole(Table::Head));
    holes.inherit(files)?;
    write(replica, Repair { before, after, changes, holes }, context)
}

/// Fills the holes whose files can be read by now. Blocks.
fn read_again(replica: &Replica, set_aside: &SetAside, context: &NodeContext) -> Result<(), Error> {
    let group = replica.group;
    let mut own = Own::read(replica, context)?;
    // Release 0.5.0 has emptied the machine, and has set all of its files aside.
    if own.holes.list.is_empty() && own.state.module.is_none() {
        let has_state = |number: &u64| {
            let state = set_aside.read(*number, group, |files| Ok(holes::applied_state(files)?));
            state.is_ok_and(|state| state.is_some_and(|state| state.index >= own.state.index))
        };
        own.holes =
            set_aside.numbers().into_iter().find(has_state).map(Holes::everything).unwrap_or_default();
    }
    // A resident machine has halted only because of its snapshot.
    if own.holes.list.is_empty() && own.state.module.is_some() {
        context.snapshots.verify_latest(group)?;
        let repair = Repair { before: own.state, after: own.state, changes: Vec::new(), holes: own.holes };
        return write(replica, repair, context);
    }
    if let Some(number) = own.holes.of_head().map(|hole| hole.set_aside) {
        set_aside.read(number, group, |files| adopt_head(replica, own, files, context))?;
        own = Own::read(replica, context)?;
    }
    for hole in &own.holes.list {
        set_aside.read(hole.set_aside, group, |files| {
            let Some(source) = holes::applied_state(files)?.filter(|source| own.is_at(source)) else {
                return Ok(());
            };
            let mut rest = Some(hole.range.clone());
            while let Some(range) = rest {
                let page = Page::read(files, &range);
                if page.problem.is_none() {
                    fill(replica, &source, &page, context)?;
                }
                rest = range.after(&page.range);
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn size_bytes(changes: &[Change]) -> usize {
    changes
        .iter()
        .map(|(_, key, value)| size_of::<Change>() + key.len() + value.as_ref().map_or(0, Vec::len))
        .sum()
}

impl Healer {
    /// Makes one attempt, after `attempts` others. The replica may be whole even if this fails.
    pub(super) async fn repair(&self, replica: &Arc<Replica>, attempts: u32) -> Result<(), Error> {
        let group = replica.group;
        let path = self.directory.state();
        let read =
            self.with(replica, move |replica, context| read_again(replica, &SetAside::of(&path), context));
        if let Err(why) = read.await {
            tracing::debug!(%group, %why, "the files that were set aside cannot fill the holes");
        }
        let own = self.with(replica, Own::read).await?;
        let donors = self.find_donors(group, own.state.index).await;
        if donors.pinned.is_empty() && donors.silent.is_empty() {
            return Err(Error::Unavailable("no other replica has its rows".into()));
        }
        let is_stored = self.is_stored(group);
        if is_stored && !own.holes.list.is_empty() && own.holes.of_head().is_none() {
            let may_follow = |donor: &Donor| !donor.is_serving && donor.state.index < own.state.index;
            let has_waited = attempts >= WAITING_ATTEMPTS
                || donors.silent.is_empty() && !donors.pinned.iter().any(may_follow);
            // At a later index, the files that were set aside can no longer fill the holes.
            let ahead =
                Vec::from_iter(donors.pinned.iter().filter(|donor| donor.state.index >= own.state.index));
            let may_advance = has_waited && self.can_fill(&ahead, group, own.holes.clone()).await;
            for donor in &donors.pinned {
                if let Err(why) = self.fill_from(donor, replica, may_advance).await {
                    tracing::debug!(%group, node = %donor.node, %why, "another replica cannot fill the \
                        holes");
                }
            }
        }
        let mut serving = Vec::from_iter(donors.pinned.iter().filter(|donor| donor.is_serving && is_stored));
        serving.sort_by_key(|donor| !donor.is_leader);
        for donor in serving {
            match self.take_state_of(donor, replica).await {
                Ok(()) | Err(Error::TooLarge(_)) => break,
                Err(why) => tracing::debug!(%group, node = %donor.node, %why, "another replica is not whole"),
            }
        }
        if replica.is_damaged() { self.take_snapshot(&donors, replica).await } else { Ok(()) }
    }

    /// Runs `work` on a thread that may block.
    async fn with<T: Send + 'static>(
        &self,
        replica: &Arc<Replica>,
        work: impl FnOnce(&Replica, &NodeContext) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _inside = self.lifecycle.request_tracker.enter()?;
        let (replica, context) = (replica.clone(), self.context.clone());
        let done = background::blocking("repairing a replica", move || work(&replica, &context)).await?;
        done.map_err(|why| self.lifecycle.stop_after_fault(why))
    }

    async fn fill_from(&self, donor: &Donor, replica: &Arc<Replica>, may_advance: bool) -> Result<(), Error> {
        if may_advance {
            self.advance(replica, donor.state.index).await?;
        }
        let own = self.with(replica, Own::read).await?;
        if !own.is_at(&donor.state) {
            return Err(Error::Unavailable("it has another state".into()));
        }
        for hole in own.holes.list {
            let mut rest = Some(hole.range);
            while let Some(range) = rest {
                let page = self.page_of(donor, replica.group, &range).await?;
                rest = range.after(&page.range);
                if page.problem.is_none() {
                    let source = donor.state;
                    self.with(replica, move |replica, context| fill(replica, &source, &page, context))
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn advance(&self, replica: &Arc<Replica>, to: Index) -> Result<(), Error> {
        self.wait_for_log(replica, to).await?;
        while replica.read_state().applied.index < to {
            let before = replica.read_state().applied.index;
            let advance = move |replica: &Replica, context: &NodeContext| {
                let _no_snapshot = IncomingSnapshotGuard::take(&context.incoming, replica.group)?;
                replica.applier().advance_beside_holes(replica, to, context)
            };
            if self.with(replica, advance).await? == before {
                return Err(Error::Unavailable(format!("its log lacks the entry {}", before.next())));
            }
        }
        Ok(())
    }

    /// Waits until the log has delivered the entry at `index`.
    async fn wait_for_log(&self, replica: &Arc<Replica>, index: Index) -> Result<(), Error> {
        for _ in 0..LOG_WAITS {
            if self.with(replica, |replica, _| Ok(replica.applier().passed())).await? >= index {
                return Ok(());
            }
            tokio::time::sleep(LOG_WAIT).await;
        }
        Err(Error::Unavailable(format!("its log has not reached the index {index} yet")))
    }

    /// Compares all rows with those of a donor, and only then writes the differences.
    async fn take_state_of(&self, donor: &Donor, replica: &Arc<Replica>) -> Result<(), Error> {
        let own = self.with(replica, Own::read).await?;
        let mut changes = Vec::new();
        let mut bytes = 0;
        for table in Table::ALL {
            let mut rest = Some(KeyRange::whole(table));
            while let Some(range) = rest {
                let page = self.page_of(donor, replica.group, &range).await?;
                if let Some(problem) = page.problem {
                    return Err(Error::Unavailable(problem));
                }
                rest = range.after(&page.range);
                let rows = own.rows.clone();
                let more = self.with(replica, move |_, _| Ok(page.changes(&*rows)?)).await?;
                bytes += size_bytes(&more);
                if bytes > DIFFERENCE_BYTES_MAX {
                    return Err(Error::TooLarge("too many rows differ".into()));
                }
                changes.extend(more);
            }
        }
        self.wait_for_log(replica, donor.state.index).await?;
        self.consistency.check_source(donor.node, &donor.state, replica).await?;
        let repair = Repair { before: own.state, after: donor.state, changes, holes: Holes::default() };
        self.with(replica, move |replica, context| write(replica, repair, context)).await
    }

    async fn take_snapshot(&self, donors: &Donors, replica: &Arc<Replica>) -> Result<(), Error> {
        let leader = donors.pinned.iter().find(|donor| donor.is_leader && donor.is_serving);
        if let Some(leader) = leader {
            self.consistency.check_source(leader.node, &leader.state, replica).await?;
            // The snapshot's file, and its rows.
            self.make_room(2 * leader.file_bytes).await?;
            return self.consistency.reseed_from(leader.node, replica).await.map(drop);
        }
        Err(Error::Unavailable(match donors.silent.first() {
            Some(node) => format!("the replica on {} does not answer", self.catalog.node_name(*node)),
            None => "no other replica has the missing rows at an index that this one can reach".into(),
        }))
    }

    /// Removes the files that were set aside if the disk has less room, and each of their machines is whole
    /// on another node.
    async fn make_room(&self, bytes: u64) -> Result<(), Error> {
        let missing_bytes = || self.context.state.free_bytes().map_or(0, |free| bytes.saturating_sub(free));
        if missing_bytes() > 0 && !SetAside::of(&self.directory.state()).numbers().is_empty() {
            let groups: Vec<GroupId> = self.context.damage.lock().replicas.keys().copied().collect();
            let mut are_whole = true;
            for group in groups {
                are_whole = are_whole && self.is_whole_elsewhere(group).await;
            }
            if are_whole {
                self.remove_set_aside().await;
            }
        }
        match missing_bytes() {
            0 => Ok(()),
            bytes => {
                Err(Error::Unavailable(format!("a fresh copy needs {} more on this disk", HumanBytes(bytes))))
            }
        }
    }
}
