//! Counts the leases and the bytes of state that each user with a quota has in a machine.
//!
//! The node that receives a request copies the user's [`Quota`] into the operation, so all replicas decide by
//! the same numbers. Only such operations make a user the owner of a lease or a row. A machine without owners
//! has none of the rows below. They are in `Table::Leases`, which snapshots of resident machines include.
//!
//! | row | meaning |
//! | --- | --- |
//! | `g` id | the owner of a lease |
//! | `r` key | the `Shares` of a row of `Table::Store` |
//! | `u` name | the `Owned` of a user |
//! | `t` | the sum of all `u` rows |
//!
//! A row belongs to the user who wrote its value. A value that an input moves to another key keeps its owner,
//! or stays without one. `builtin:kv` moves old versions into its history that way, so they count for their
//! writer until a compaction, even if another user or the end of a lease deleted the key.
//!
//! From cluster version 9 on, an entry of the outbox has the `Owner` of the input that made it. A timer
//! counts as a lease, and timers and replies are charged like their owner's commands. Those without an owner,
//! and upgrades, leave the rows that they rewrite to their former owners.
//!
//! A stranger always has a quota, and owns under the name `Principal::payer`. Its leases, sessions and outbox
//! entries are also limited to a share of the machine's settings. From cluster version 10 on, a stranger who
//! rewrites a row pays only for its growth, so the members of a team share their row.

mod shares;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;

use self::shares::Shares;
use super::batch::Operation;
use super::overlay::{Overlay, RowChange};
use super::prefixes::{self, rows_of};
use super::principal::Principal;
use super::view::{Span, Table};
use crate::error::{Fault, REPAIR};
use crate::id::ClusterVersion;

const TOTAL_KEY: &[u8] = prefixes::QUOTA_TOTAL;
/// The owners of all leases, and of all rows.
pub(super) const LEASE_OWNER_ROWS: Span = rows_of!(prefixes::LEASE_OWNER);
pub(super) const ROW_OWNER_ROWS: Span = rows_of!(prefixes::ROW_OWNER);

/// The limits of a user in each machine.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Quota {
    /// The most leases, including sessions and the timers that the user's commands start.
    #[prost(uint64, optional, tag = "1")]
    pub leases_max: Option<u64>,
    /// The most bytes of keys and values in a stored machine.
    #[prost(uint64, optional, tag = "2")]
    pub state_bytes_max: Option<u64>,
}

impl Quota {
    /// The limits that an operation carries.
    pub fn of(operation: &Operation) -> Quota {
        operation.quota.as_deref().copied().unwrap_or_default()
    }

    /// The quota of a stranger while a disk is nearly full: no input may grow the state. An operator cannot
    /// set this limit. From cluster version 10 on.
    pub fn frozen(self) -> Quota {
        Quota { state_bytes_max: Some(0), ..self }
    }

    pub fn is_frozen(self) -> bool {
        self.state_bytes_max == Some(0)
    }
}

/// A user with limits, to whom a timer or a reply is charged.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Owner {
    #[prost(string, tag = "1")]
    pub user: String,
    #[prost(message, required, tag = "2")]
    pub quota: Quota,
}

impl Owner {
    /// Counts a timer that is added (1) or removed (-1), if the quota limits leases.
    pub(super) fn count_timer(&self, overlay: &mut Overlay, sign: i64) -> Result<(), Fault> {
        if self.quota.leases_max.is_none() {
            return Ok(());
        }
        add(overlay, self.user.as_bytes(), sign, |owned| &mut owned.leases)
    }

    /// Counts the bytes that a stranger's entries of the outbox gain or lose.
    pub(super) fn count_outbox_bytes(&self, overlay: &mut Overlay, bytes: i64) -> Result<(), Fault> {
        if !Principal::of(&self.user).is_stranger() {
            return Ok(());
        }
        add(overlay, self.user.as_bytes(), bytes, |owned| &mut owned.outbox_bytes)
    }
}

/// The amount of leases and state that a user owns.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Owned {
    #[prost(uint64, tag = "1")]
    pub leases: u64,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// The leases without the timers. This and the following are counted only for strangers.
    #[prost(uint64, tag = "3")]
    pub granted: u64,
    #[prost(uint64, tag = "4")]
    pub sessions: u64,
    #[prost(uint64, tag = "5")]
    pub outbox_bytes: u64,
}

/// Records owners during one batch.
#[derive(Default)]
pub(super) struct Owners {
    /// The quota of the current operation.
    quota: Quota,
    /// The owner of the current timer or reply. Its input has no user.
    payer: Option<String>,
    /// Whether a row that is rewritten keeps its owner.
    keeps_owners: bool,
    /// Whether any lease may have an owner. If not, none is looked up.
    has_leases: bool,
    /// Whether any row may have an owner.
    has_rows: bool,
}

impl Owners {
    /// Finds out whether the machine has owners before a batch.
    pub fn read(overlay: &Overlay) -> Result<Owners, Fault> {
        let total = read(overlay, TOTAL_KEY)?;
        Ok(Owners { has_leases: total.leases > 0, has_rows: total.bytes > 0, ..Owners::default() })
    }

    /// Sets the quota of the next operation.
    pub fn set_quota(&mut self, quota: Quota) {
        (self.quota, self.payer, self.keeps_owners) = (quota, None, false);
        self.has_leases |= quota.leases_max.is_some();
        self.has_rows |= quota.state_bytes_max.is_some();
    }

    /// Charges the next input, which is a timer, a reply or an upgrade, to `owner`.
    pub fn set_owner(&mut self, owner: Option<&Owner>) {
        self.set_quota(owner.map(|owner| owner.quota).unwrap_or_default());
        (self.payer, self.keeps_owners) = (owner.map(|owner| owner.user.clone()), owner.is_none());
    }

    /// The owner of the entries that an input of `user` adds to the outbox.
    pub fn owner(&self, user: &str) -> Option<Owner> {
        (self.quota != Quota::default())
            .then(|| Owner { user: self.payer(user).to_owned(), quota: self.quota })
    }

    /// The stranger to whom an input of `user` is charged. A stranger always has a limit on leases.
    pub fn paying_stranger<'a>(&'a self, user: &'a str) -> Option<&'a str> {
        self.quota.leases_max.map(|_| self.payer(user)).filter(|payer| Principal::of(payer).is_stranger())
    }

    /// The user to whom an input of `user` is charged.
    fn payer<'a>(&'a self, user: &'a str) -> &'a str {
        self.payer.as_deref().unwrap_or_else(|| Principal::of(user).payer)
    }

    /// Whether `user` may have another lease.
    pub fn may_grant(&self, overlay: &Overlay, user: &str) -> Result<bool, Fault> {
        let Some(limit) = self.quota.leases_max else { return Ok(true) };
        Ok(read(overlay, &user_key(self.payer(user).as_bytes()))?.leases < limit)
    }

    /// Whether the `wanted` amount is within the share that `user` has of the machine's `limit`. All
    /// strangers together leave a tenth to the cluster's users and the machine itself.
    pub fn is_within_share(
        &self,
        overlay: &Overlay,
        user: &str,
        limit: u64,
        wanted: impl Fn(Owned) -> u64,
    ) -> Result<bool, Fault> {
        let principal = Principal::of(self.payer(user));
        if !principal.is_stranger() {
            return Ok(true);
        }
        let (own, all) = (read(overlay, &user_key(principal.payer.as_bytes()))?, read(overlay, TOTAL_KEY)?);
        Ok(wanted(own) <= principal.kind.share(limit) && wanted(all) <= limit - limit / 10)
    }

    /// Counts a new lease for `user`, if the quota limits leases.
    pub fn charge_lease(
        &self,
        overlay: &mut Overlay,
        user: &str,
        id: u64,
        is_session: bool,
    ) -> Result<(), Fault> {
        if self.quota.leases_max.is_none() {
            return Ok(());
        }
        let user = self.payer(user);
        overlay.put(Table::Leases, lease_key(id), Some(user.to_owned().into()));
        count_lease(overlay, user, is_session, 1)
    }

    /// Stops counting a lease that has ended.
    pub fn release_lease(&self, overlay: &mut Overlay, id: u64, is_session: bool) -> Result<(), Fault> {
        if self.has_leases
            && let Some(owner) = lease_owner(overlay, id)?
        {
            disown_lease(overlay, &owner, id, is_session)?;
        }
        Ok(())
    }

    /// Counts the rows that an input of `user` has written since the savepoint. Returns false if the user's
    /// bytes have grown beyond what is `allowed` for the limit; the caller then rolls the input back.
    pub fn charge_rows(
        &self,
        overlay: &mut Overlay,
        user: &str,
        version: ClusterVersion,
        allowed: impl FnOnce(u64) -> u64,
    ) -> Result<bool, Fault> {
        if !self.has_rows {
            return Ok(true);
        }
        let user = self.payer(user);
        let writer = self.quota.state_bytes_max.map(|_| Bytes::from(user.to_owned()));
        let shares_rows = version >= ClusterVersion::STRANGER_ROOM && Principal::of(user).is_stranger();
        let rewrite = match &writer {
            _ if self.keeps_owners => Rewrite::KeepsOwners,
            Some(writer) if shares_rows => Rewrite::ChargesGrowthTo(writer),
            _ => Rewrite::ChargesAll,
        };
        let changes = overlay.changes(Table::Store)?;
        let growth = assign_rows(overlay, &changes, writer.as_ref(), rewrite)?;
        for (owner, &bytes) in growth.iter().filter(|(_, bytes)| **bytes != 0) {
            add(overlay, owner, bytes, |owned| &mut owned.bytes)?;
        }
        if shares_rows && self.quota.is_frozen() {
            let before: u64 = changes.iter().map(|row| row_bytes(&row.key, row.before.as_ref())).sum();
            let after: u64 = changes.iter().map(|row| row_bytes(&row.key, row.after.as_ref())).sum();
            return Ok(after <= before);
        }
        match (self.quota.state_bytes_max, growth.get(user.as_bytes())) {
            (Some(limit), Some(1..)) => {
                Ok(read(overlay, &user_key(user.as_bytes()))?.bytes <= allowed(limit))
            }
            _ => Ok(true),
        }
    }
}

/// The owner of a lease, if it has one.
pub(super) fn lease_owner(overlay: &Overlay, id: u64) -> Result<Option<String>, Fault> {
    let row = overlay.get(Table::Leases, &lease_key(id))?;
    row.map(|row| String::from_utf8(row.into()).map_err(|_| damaged())).transpose()
}

/// Counts a lease that begins (1) or ends (-1).
fn count_lease(overlay: &mut Overlay, owner: &str, is_session: bool, sign: i64) -> Result<(), Fault> {
    if Principal::of(owner).is_stranger() {
        add(overlay, owner.as_bytes(), sign, |owned| &mut owned.granted)?;
        add(overlay, owner.as_bytes(), sign * i64::from(is_session), |owned| &mut owned.sessions)?;
    }
    add(overlay, owner.as_bytes(), sign, |owned| &mut owned.leases)
}

/// The amounts that a user owns.
pub(super) fn owned_by(overlay: &Overlay, user: &str) -> Result<Owned, Fault> {
    read(overlay, &user_key(user.as_bytes()))
}

/// Takes a lease from its owner.
pub(super) fn disown_lease(
    overlay: &mut Overlay,
    owner: &str,
    id: u64,
    is_session: bool,
) -> Result<(), Fault> {
    overlay.put(Table::Leases, lease_key(id), None);
    count_lease(overlay, owner, is_session, -1)
}

/// Passes a user's share in the store's row `key` to an alias. `owners` are the row's stored shares. Returns
/// the size of the row, if either of the two has a share.
pub(super) fn rename_row_owner(
    overlay: &mut Overlay,
    (user, alias): (&str, &str),
    key: &[u8],
    owners: Bytes,
) -> Result<Option<u64>, Fault> {
    let (user, alias) = (user.as_bytes(), alias.as_bytes());
    if !Shares::read(Some(owners.clone()), 0)?.iter().any(|(owner, _)| owner == user || owner == alias) {
        return Ok(None);
    }
    let size = row_bytes(key, overlay.get(Table::Store, key)?.as_ref());
    let mut shares = Shares::read(Some(owners), size)?;
    let bytes = shares.take(user);
    if bytes > 0 {
        shares.give(alias, bytes);
        add(overlay, user, -(bytes as i64), |owned| &mut owned.bytes)?;
        add(overlay, alias, bytes as i64, |owned| &mut owned.bytes)?;
        overlay.put(Table::Leases, row_key(key), shares.to_row());
    }
    Ok(Some(size))
}

/// The effect of a new value on the owners of an existing row.
#[derive(Clone, Copy)]
enum Rewrite<'a> {
    KeepsOwners,
    ChargesGrowthTo(&'a Bytes),
    ChargesAll,
}

/// Updates the owners of changed rows. New rows belong to `writer`. Returns the bytes that each owner has
/// gained or lost.
fn assign_rows(
    overlay: &mut Overlay,
    changes: &[RowChange],
    writer: Option<&Bytes>,
    rewrite: Rewrite<'_>,
) -> Result<BTreeMap<Bytes, i64>, Fault> {
    let mut former = Vec::with_capacity(changes.len());
    let mut removed: BTreeMap<&Bytes, Vec<usize>> = BTreeMap::new();
    for (position, RowChange { key, before, .. }) in changes.iter().enumerate() {
        let owners = if before.is_some() { overlay.get(Table::Leases, &row_key(key))? } else { None };
        former.push(Shares::read(owners, row_bytes(key, before.as_ref()))?);
        // A row without a value has all its data in the key, so it never counts as moved.
        if let Some(value) = before.as_ref().filter(|value| !value.is_empty()) {
            removed.entry(value).or_default().push(position);
        }
    }
    // For each row, the position of the row whose owners it inherits.
    let sources = Vec::from_iter(changes.iter().enumerate().map(|(position, row)| {
        match (rewrite, &row.before, row.after.as_ref()?) {
            (Rewrite::KeepsOwners, Some(_), _) => Some(position),
            (_, _, value) => removed.get_mut(value)?.pop(),
        }
    }));
    let moved = BTreeSet::from_iter(sources.iter().flatten());
    let mut growth = BTreeMap::new();
    for (position, RowChange { key, after, .. }) in changes.iter().enumerate() {
        let size = row_bytes(key, after.as_ref());
        let shares = match (sources[position], rewrite) {
            _ if after.is_none() => Shares::default(),
            (Some(source), _) => former[source].resized(size),
            (None, Rewrite::ChargesGrowthTo(writer)) if !moved.contains(&position) => {
                former[position].rewritten(writer, size)
            }
            (None, _) => Shares::whole(writer.cloned(), size),
        };
        for (shares, sign) in [(&former[position], -1), (&shares, 1)] {
            for (owner, bytes) in shares.iter() {
                *growth.entry(owner.clone()).or_default() += sign * bytes as i64;
            }
        }
        let owners = shares.to_row();
        if owners != former[position].to_row() {
            overlay.put(Table::Leases, row_key(key), owners);
        }
    }
    Ok(growth)
}

fn row_bytes(key: &[u8], value: Option<&Bytes>) -> u64 {
    value.map_or(0, |value| (key.len() + value.len()) as u64)
}

/// Adds `amount` to a counter of `user` and to the total.
fn add(
    overlay: &mut Overlay,
    user: &[u8],
    amount: i64,
    field: fn(&mut Owned) -> &mut u64,
) -> Result<(), Fault> {
    for key in [user_key(user), TOTAL_KEY.to_vec()] {
        let mut owned = read(overlay, &key)?;
        let counter = field(&mut owned);
        *counter = counter.checked_add_signed(amount).ok_or_else(damaged)?;
        overlay.put(Table::Leases, key, (owned != Owned::default()).then(|| owned.encode_to_vec().into()));
    }
    Ok(())
}

fn read(overlay: &Overlay, key: &[u8]) -> Result<Owned, Fault> {
    Owned::decode(overlay.get(Table::Leases, key)?.unwrap_or_default()).map_err(|_| damaged())
}

pub(super) fn damaged() -> Fault {
    Fault::new(format!("the counters of a user's quota are damaged. {REPAIR}"))
}

fn lease_key(id: u64) -> Vec<u8> {
    [prefixes::LEASE_OWNER, &id.to_be_bytes()].concat()
}

fn row_key(key: &[u8]) -> Vec<u8> {
    [prefixes::ROW_OWNER, key].concat()
}

fn user_key(user: &[u8]) -> Vec<u8> {
    [prefixes::QUOTA_USER, user].concat()
}
