//! Removes the data that the host keeps of an end user in a machine. From cluster version 10 on.
//!
//! No index leads from a user to these rows, so an erasure reads all rows of each kind that the user has, in
//! bounded steps. Each step leaves the counters right, and may be repeated. The guest receives no input.
//!
//! The guest's rows pass to a hash of the name, by which a later erasure counts those that are still there.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::apply::BatchRun;
use super::batch::{Act, Operation};
use super::idempotency::rows::QUEUE_ROWS;
use super::lease;
use super::outbox::ENTRY_ROWS;
use super::outcome::Outcome;
use super::principal::{self, CallerKind, Principal};
use super::quota::{self, LEASE_OWNER_ROWS, ROW_OWNER_ROWS};
use super::versions::VersionAct;
use super::view::{Direction, Span, Table};
use crate::error::Fault;

/// One step ends after this many rows, or bytes.
const STEP_ROWS_MAX: usize = if cfg!(test) { 3 } else { 1_000 };
const STEP_BYTES_MAX: u64 = 4 << 20;

/// The parameters of [`VersionAct::Erase`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ErasureStep {
    /// The name of the end user.
    #[prost(string, tag = "1")]
    pub user: String,
    /// The `next` of the previous step; empty at first.
    #[prost(bytes = "bytes", tag = "2")]
    pub cursor: Bytes,
    #[prost(bool, tag = "3")]
    pub drops_timers: bool,
    /// Whether it looks only at the outbox.
    #[prost(bool, tag = "4")]
    pub keeps_data: bool,
}

impl Operation {
    /// Whether it is a step of an erasure, after which no replica may remember earlier commands.
    pub fn erases_user(&self) -> bool {
        let Some(Act::Version(version)) = &self.act else { return false };
        matches!(&version.step, Some(VersionAct::Erase(step)) if !step.keeps_data)
    }
}

/// The answer to one step.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ErasedPart {
    /// The cursor of the next step; empty after the last step.
    #[prost(bytes = "bytes", tag = "1")]
    pub next: Bytes,
    #[prost(uint64, tag = "2")]
    pub answers: u64,
    #[prost(uint64, tag = "3")]
    pub timers: u64,
    /// The user's entries that stay in the outbox.
    #[prost(uint64, tag = "4")]
    pub entries_left: u64,
    /// The guest's rows in which the user had a share.
    #[prost(uint64, tag = "5")]
    pub rows_left: u64,
    /// The user's sessions. The proposer must revoke them, because the guest receives their ends.
    #[prost(uint64, repeated, tag = "6")]
    pub sessions: Vec<u64>,
    /// Whether the machine keeps the state from before an upgrade, which no erasure changes.
    #[prost(bool, tag = "7")]
    pub has_kept_state: bool,
}

/// The kinds of row that can name a user.
#[derive(Clone, Copy)]
enum UserRows {
    Outbox,
    LeaseOwners,
    Keys,
    RowOwners,
}

impl BatchRun<'_> {
    /// Applies one step of an erasure.
    pub(super) fn erase(&mut self, step: &ErasureStep) -> Result<Outcome, Fault> {
        let user = principal::pack(CallerKind::EndUser, &step.user, &[""; 0], "");
        let payer = Principal::of(&user).payer;
        let owned = quota::owned_by(self.host_rows().0, payer)?;
        // No user has this name, which begins with a control character.
        let alias = format!("\u{3}{:.32}", blake3::hash(payer.as_bytes()).to_hex().as_str());
        let row_bytes = owned.bytes + quota::owned_by(self.host_rows().0, &alias)?.bytes;
        let mut part = ErasedPart {
            has_kept_state: self.safeguards.kept_at(self.time_ms).is_some(),
            ..ErasedPart::default()
        };
        // In the order of their keys.
        let kinds = [
            (UserRows::Outbox, ENTRY_ROWS, owned.outbox_bytes),
            (UserRows::LeaseOwners, LEASE_OWNER_ROWS, owned.granted),
            (UserRows::Keys, QUEUE_ROWS, self.keys().bytes_of(&step.user)?),
            (UserRows::RowOwners, ROW_OWNER_ROWS, row_bytes),
        ];
        for (kind, span, amount) in kinds {
            if amount == 0 || !part.next.is_empty() || step.keeps_data && !matches!(kind, UserRows::Outbox) {
                continue;
            }
            let rows = self.first_rows(Span { start: span.start.max(&step.cursor[..]), ..span })?;
            let mut bytes = 0;
            for (position, (key, row)) in rows.into_iter().enumerate() {
                if position == STEP_ROWS_MAX || bytes >= STEP_BYTES_MAX {
                    part.next = key.into();
                    break;
                }
                bytes += row.len() as u64;
                match kind {
                    UserRows::Outbox => self.erase_entry(payer, row, step.drops_timers, &mut part)?,
                    UserRows::LeaseOwners if row == payer => self.erase_lease(payer, &key[1..], &mut part)?,
                    UserRows::LeaseOwners => {}
                    UserRows::Keys => {
                        let (answers, answer_bytes) = self.keys().erase(&step.user, &key, &row)?;
                        part.answers += answers;
                        bytes += answer_bytes;
                    }
                    UserRows::RowOwners => {
                        let size =
                            quota::rename_row_owner(self.host_rows().0, (payer, &alias), &key[1..], row)?;
                        part.rows_left += u64::from(size.is_some());
                        bytes += size.unwrap_or(0);
                    }
                }
            }
        }
        Ok(Outcome::Ok(part.encode_to_vec().into()))
    }

    /// The most rows that one step can take, and the row after them.
    fn first_rows(&mut self, span: Span) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        self.host_rows().0.scan(Table::Leases, span, Direction::Forward, &mut |key, row| {
            let is_beyond = rows.len() == STEP_ROWS_MAX || bytes >= STEP_BYTES_MAX;
            bytes += row.len() as u64;
            rows.push((key.to_vec(), Bytes::copy_from_slice(row)));
            if is_beyond { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(rows)
    }

    /// Lists a session. Any other lease belongs to the guest, and only loses its owner.
    fn erase_lease(&mut self, owner: &str, id: &[u8], part: &mut ErasedPart) -> Result<(), Fault> {
        let id = u64::from_be_bytes(id.try_into().map_err(|_| quota::damaged())?);
        let (overlay, _) = self.host_rows();
        if lease::find(overlay, id)?.is_some_and(|lease| lease.is_session) {
            part.sessions.push(id);
            return Ok(());
        }
        quota::disown_lease(overlay, owner, id, false)
    }
}
