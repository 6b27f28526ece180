//! Grants, renews, revokes and lists leases for clients.
//!
//! Changes are operations in the machine's log. Reads are linearizable reads of the lease table, without the
//! guest.
//!
//! # Layout
//! - `renewals`: sends renewals in batches; `renewal_batch`: those that wait; `recent_renewals`: a cache
//! - `expiry`: ends expired leases; `sessions`: opens and closes sessions

mod expiry;
pub mod recent_renewals;
pub(in crate::node) mod renewal_batch;
mod renewals;
mod sessions;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use self::recent_renewals::RecentRenewals;
use self::renewal_batch::RenewalBatcher;
use super::base::Base;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::replica::ReadState;
use super::replica::context::NodeContext;
use super::replica::machine::Machine;
use super::replica::registry::Registry;
use super::requester::Requester;
use super::router::Router;
use super::rpc::{LeaseQuery, RpcMethod};
use crate::error::{Error, Fault};
use crate::id::Revision;
use crate::machine::batch::{Act, Grant, Operation};
use crate::machine::lease::{self, CHOSEN_ID_MAX, Lease, TTL_MS_MAX};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::session;
use crate::messages::{Consistency, LeaseInfo, LeasePage};
use crate::time;

/// Limit on the leases of one page.
const PAGE_MAX: usize = 1_000;
/// Limits on the keys of a lease that one page shows: their number and their bytes.
const KEYS_SHOWN_MAX: usize = 1_000;
const KEY_BYTES_SHOWN_MAX: usize = 1 << 20;

/// Limit on the leases that one request renews.
pub const RENEW_MAX: usize = 100_000;

/// Serves the leases and sessions of clients, and expires those of the machines that this node leads.
pub(in crate::node) struct Leases {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    renewals: RenewalBatcher,
    renewed: RecentRenewals,
    /// Whether leases are kept beyond their end, because their holders cannot reach this node.
    is_expiry_paused: AtomicBool,
}

/// Changes of leases.
impl Leases {
    pub fn new(base: &Base, router: &Arc<Router>) -> Leases {
        Leases {
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            renewals: RenewalBatcher::default(),
            renewed: RecentRenewals::default(),
            is_expiry_paused: AtomicBool::new(false),
        }
    }

    /// Grants a lease.
    pub async fn grant_lease_at(
        &self,
        requester: &Requester,
        machine: &str,
        ttl_ms: u64,
        id: u64,
    ) -> Result<(u64, Revision), Error> {
        check_ttl(ttl_ms)?;
        let found = self.router.find_ready(machine).await?;
        let asked = if id == 0 { drawn_id() } else { id };
        let grant = Grant { ttl_ms, id: asked };
        let mut applied =
            self.router.propose(requester, found.record.group(), grant_of(grant).into()).await?;
        let is_in_use = applied.outcome == Outcome::Host(HostCode::LeaseInUse);
        // `Grant` also refuses the id of an ended lease if the machine once assigned it by counting.
        if is_in_use && !self.has_lease(machine, asked).await? {
            applied =
                self.router.propose(requester, found.record.group(), Act::GrantAs(grant).into()).await?;
        }
        match &applied.outcome {
            Outcome::Ok(answer) => {
                let id = Operation::granted(answer).ok_or_else(|| unexpected_outcome(&applied.outcome))?;
                Ok((id, applied.revision))
            }
            Outcome::Host(code) => Err(refused(&found, *code, asked)),
            Outcome::Refused(_) => Err(unexpected_outcome(&applied.outcome)),
        }
    }

    async fn has_lease(&self, machine: &str, id: u64) -> Result<bool, Error> {
        match self.lease(machine, id).await {
            Ok(_) => Ok(true),
            Err(Error::NotFound(_)) => Ok(false),
            Err(why) => Err(why),
        }
    }

    /// Renews leases.
    pub async fn renew_leases(
        self: &Arc<Self>,
        requester: &Requester,
        machine: &str,
        leases: &[u64],
    ) -> Result<Vec<u64>, Error> {
        if leases.len() > RENEW_MAX {
            return Err(Error::TooLarge(format!(
                "the request renews {} leases, the limit is {RENEW_MAX}: split it",
                leases.len()
            )));
        }
        let found = self.router.find_ready(machine).await?;
        let _inside = self.lifecycle.enter()?;
        let group = found.record.group();
        let renewal = std::pin::pin!(async {
            match self.cached_remaining(&found, leases).await {
                Some(left_ms) => Ok(left_ms),
                None => self.renew_gathered(requester, group, leases).await,
            }
        });
        self.router.unless_cut_off(group, renewal).await
    }

    /// Ends a lease and returns the machine's revision after it.
    pub async fn revoke_lease_at(
        &self,
        requester: &Requester,
        machine: &str,
        id: u64,
    ) -> Result<Revision, Error> {
        let found = self.router.find_ready(machine).await?;
        let applied = self.router.propose(requester, found.record.group(), Act::Revoke(id).into()).await?;
        match &applied.outcome {
            Outcome::Ok(_) => Ok(applied.revision),
            Outcome::Host(code) => Err(refused(&found, *code, id)),
            Outcome::Refused(_) => Err(unexpected_outcome(&applied.outcome)),
        }
    }
}

/// Reads of leases.
impl Leases {
    /// A lease, with the first thousand of its attached keys.
    pub async fn lease(&self, machine: &str, id: u64) -> Result<LeaseInfo, Error> {
        self.lease_after(machine, id, None).await
    }

    /// A lease, with all its attached keys.
    pub async fn lease_with_all_keys(&self, machine: &str, id: u64) -> Result<LeaseInfo, Error> {
        let mut lease = self.lease(machine, id).await?;
        while lease.more_keys {
            let page = self.lease_after(machine, id, lease.keys.last().cloned()).await?;
            lease.keys.extend(page.keys);
            (lease.remaining_ms, lease.more_keys) = (page.remaining_ms, page.more_keys);
        }
        Ok(lease)
    }

    /// The user of the session `id`; empty if it has none, is another lease, or does not exist.
    pub async fn session_owner(&self, machine: &str, id: u64) -> Result<String, Error> {
        if let Ok(parts) = self.router.find_ready(machine).await?.serving() {
            let read_state = parts.replica.read_state();
            let view = &*read_state.view;
            let owner = lease::find_in(view, id)
                .and_then(|lease| lease.map(|_| session::owner_in(view, id)).transpose());
            if let Some(owner) = owner.map_err(|fault| self.lifecycle.stop_after_fault(fault.into()))? {
                return Ok(owner);
            }
        }
        match self.lease(machine, id).await {
            Err(Error::NotFound(_)) => Ok(String::new()),
            lease => Ok(lease?.owner),
        }
    }

    /// A lease, with its attached keys after `keys_after`.
    async fn lease_after(
        &self,
        machine: &str,
        id: u64,
        keys_after: Option<Bytes>,
    ) -> Result<LeaseInfo, Error> {
        let machine_name = machine.to_owned();
        let words = LeaseQuery { machine: machine_name, id: Some(id), after: 0, limit: 1, keys_after };
        let mut page = self.leases_anywhere(words).await?;
        page.leases.pop().ok_or_else(|| unknown(machine, id))
    }

    /// A machine's leases after the id `after`, in order, at most `limit` (0: a full page).
    pub async fn leases(&self, machine: &str, after: u64, limit: u32) -> Result<LeasePage, Error> {
        let machine = machine.to_owned();
        self.leases_anywhere(LeaseQuery { machine, id: None, after, limit, keys_after: None }).await
    }

    async fn leases_anywhere(&self, words: LeaseQuery) -> Result<LeasePage, Error> {
        let _inside = self.lifecycle.enter()?;
        self.catalog.check_unfenced()?;
        let found = self.router.find_ready(&words.machine).await?;
        match found.read_here(self.leases_of(&found, &words)).await {
            Err(why) if found.is_read_elsewhere() || matches!(why, Error::NotLeader { .. }) => {
                self.router.ask_any(&found.record, RpcMethod::Leases(words)).await?.leases()
            }
            read => read,
        }
    }

    /// Reads leases for another node, from this node's replica.
    pub async fn leases_here(&self, words: &LeaseQuery) -> Result<LeasePage, Error> {
        let found = self.router.find_ready(&words.machine).await?;
        found.read_here(self.leases_of(&found, words)).await
    }

    async fn leases_of(&self, found: &Arc<Machine>, words: &LeaseQuery) -> Result<LeasePage, Error> {
        let replica = found.serving()?.replica.clone();
        self.router.wait_current(&replica, Consistency::Linearizable).await?;
        let read_state = replica.read_state();
        let now_ms = replica.time_ms(&read_state, &self.context.clock);
        let page = match words.id {
            Some(id) => one(&read_state, id, words.keys_after.as_deref(), now_ms),
            None => some(&read_state, words.after, words.limit, now_ms),
        };
        page.map_err(|fault| self.lifecycle.stop_after_fault(fault.into()))
    }
}

fn one(read_state: &ReadState, id: u64, keys_after: Option<&[u8]>, now_ms: u64) -> Result<LeasePage, Fault> {
    let Some(lease) = lease::find_in(&*read_state.view, id)? else { return Ok(LeasePage::default()) };
    let mut info = info(read_state, id, &lease, now_ms)?;
    let mut bytes = 0;
    for key in lease::attached_in(&*read_state.view, id, keys_after, KEYS_SHOWN_MAX + 1)? {
        bytes += key.len();
        if info.keys.len() == KEYS_SHOWN_MAX || bytes > KEY_BYTES_SHOWN_MAX {
            info.more_keys = true;
            break;
        }
        info.keys.push(key.into());
    }
    Ok(LeasePage { leases: vec![info], more: false })
}

fn some(read_state: &ReadState, after: u64, limit: u32, now_ms: u64) -> Result<LeasePage, Fault> {
    let limit = if limit == 0 { PAGE_MAX } else { PAGE_MAX.min(limit as usize) };
    let mut ids = lease::ids_after(&*read_state.view, after, limit + 1)?;
    let more = ids.len() > limit;
    ids.truncate(limit);
    let mut leases = Vec::with_capacity(ids.len());
    for id in ids {
        if let Some(lease) = lease::find_in(&*read_state.view, id)? {
            leases.push(info(read_state, id, &lease, now_ms)?);
        }
    }
    Ok(LeasePage { leases, more })
}

fn info(read_state: &ReadState, id: u64, lease: &Lease, now_ms: u64) -> Result<LeaseInfo, Fault> {
    let term_began_ms = if read_state.is_term_empty { now_ms } else { read_state.applied.term_began.0 };
    Ok(LeaseInfo {
        id,
        ttl_ms: lease.ttl_ms,
        remaining_ms: lease.end_ms(term_began_ms).saturating_sub(now_ms),
        of_machine: lease.of_machine,
        is_session: lease.is_session,
        keys: Vec::new(),
        more_keys: false,
        owner: if lease.is_session { session::owner_in(&*read_state.view, id)? } else { String::new() },
    })
}

/// Checks that a time to live is within the limits.
fn check_ttl(ttl_ms: u64) -> Result<(), Error> {
    if (1..=TTL_MS_MAX).contains(&ttl_ms) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "a time to live of {ttl_ms} ms is out of range: it may be 1 to {TTL_MS_MAX} ms (100 years of 365 \
         days)"
    )))
}

/// Ids for leases whose clients leave the choice to the node. With 15 decimal digits a mistyped id matches no
/// other lease, and JSON readers that store numbers as doubles keep them exact.
const DRAWN_IDS: Range<u64> = 100_000_000_000_000..1_000_000_000_000_000;

/// A random id for a new lease. It is written to the log, so every replica uses the same.
fn drawn_id() -> u64 {
    DRAWN_IDS.start + time::seed() % (DRAWN_IDS.end - DRAWN_IDS.start)
}

/// The operation for a grant. Only [`Act::GrantAs`] takes an id above those that clients may choose.
fn grant_of(grant: Grant) -> Act {
    if grant.id <= CHOSEN_ID_MAX { Act::Grant(grant) } else { Act::GrantAs(grant) }
}

/// The error for a lease operation that the host refused.
fn refused(machine: &Machine, code: HostCode, id: u64) -> Error {
    let name = &machine.record.name;
    match code {
        HostCode::UnknownLease => unknown(name, id),
        HostCode::LeaseInUse => Error::AlreadyExists(format!(
            "machine {name:?} already has a lease {id}: choose another id, or none"
        )),
        HostCode::NotCreated => Error::NotFound(format!("machine {name:?} was not created")),
        other => unexpected_outcome(&Outcome::Host(other)),
    }
}

fn unknown(machine: &str, id: u64) -> Error {
    Error::NotFound(format!(
        "machine {machine:?} has no lease {id} of a client: it has ended, was revoked or never existed"
    ))
}

fn unexpected_outcome(outcome: &Outcome) -> Error {
    Error::Unknown(format!("unexpected outcome of a lease operation: {outcome:?}"))
}
