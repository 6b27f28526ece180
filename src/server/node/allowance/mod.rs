//! Limits the rates, subscriptions and crashes of strangers at this node: of each end user, of each issuer's
//! users together, and of the anonymous callers at each address and together.
//!
//! Promises: a request that a user's own limit refuses costs the issuer nothing. A limit on crashes refuses
//! only the functions that this caller has crashed, so a faulty function does not close the others.

#[cfg(test)]
mod tests;
mod usage;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::Ipv6Net;
use parking_lot::Mutex;

use self::usage::StrangerCounters;
pub(in crate::node) use self::usage::UsageTable;
use super::work::{ANONYMOUS, address_in};
use crate::access::{StrangerLimit, StrangerLimits};
use crate::error::{Error, QUERY_RATE_UNIT, RATE_UNIT};
use crate::limit::{Limit, Permit, Rate};
use crate::machine::quota::Quota;

/// Opening a stream counts as one query for so many of its calls. Most reuse the runs of a former stream.
const CALLS_PER_QUERY: usize = 16;

/// An end user or an anonymous caller.
pub(crate) struct Stranger<'a> {
    /// This and the name are empty for an anonymous caller.
    pub issuer: &'a str,
    pub name: &'a str,
    pub roles: &'a [String],
    /// A JSON object, or empty.
    pub claims: &'a str,
    pub limits: &'a StrangerLimits,
    /// The address of an anonymous caller.
    pub address: Option<IpAddr>,
}

/// Counts a stream and its subscriptions, until it is dropped.
pub(crate) struct SubscriptionPermit {
    _permits: Vec<Permit>,
}

/// The limits of one stranger, and the node's counters.
pub(in crate::node) struct Allowance {
    issuer: Box<str>,
    name: Box<str>,
    limits: StrangerLimits,
    table: Arc<Mutex<UsageTable>>,
}

/// A limit, and the name of the counters to which it applies.
#[derive(Clone, Copy)]
struct Bound<'a> {
    holder: &'a str,
    limit: &'static str,
    max: u64,
}

impl Allowance {
    pub fn new(stranger: &Stranger<'_>, table: Arc<Mutex<UsageTable>>) -> Allowance {
        let name = match stranger.address {
            _ if !stranger.issuer.is_empty() => stranger.name.replace(char::is_control, "\u{fffd}"),
            // One household can choose among all addresses of such a network.
            Some(IpAddr::V6(address)) => format!("{ANONYMOUS}@{}", Ipv6Net::new_assert(address, 64).trunc()),
            Some(address) => format!("{ANONYMOUS}@{address}"),
            None => ANONYMOUS.to_owned(),
        };
        let (issuer, name) = (stranger.issuer.into(), name.into());
        Allowance { issuer, name, limits: stranger.limits.clone(), table }
    }

    /// The name of its counters, and of its account of work.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn quota(&self) -> Quota {
        quota(&self.limits, self.issuer.is_empty())
    }

    pub fn count_command(&self, now_ns: u64) -> Result<(), Error> {
        self.count(StrangerLimit::COMMAND_RATE, |usage| &mut usage.commands, 1, now_ns)
            .map_err(|bound| self.refusal(bound, RATE_UNIT, "send fewer"))
    }

    pub fn count_queries(&self, count: u64, now_ns: u64) -> Result<(), Error> {
        self.count(StrangerLimit::QUERY_RATE, |usage| &mut usage.queries, count, now_ns)
            .map_err(|bound| self.refusal(bound, QUERY_RATE_UNIT, "send fewer"))
    }

    fn count(
        &self,
        limit: StrangerLimit,
        bucket: fn(&mut StrangerCounters) -> &mut Rate,
        count: u64,
        now_ns: u64,
    ) -> Result<(), Bound<'_>> {
        let mut table = self.table.lock();
        for bound in self.bounds(limit) {
            if !bucket(table.entry(bound.holder, now_ns)).has_room(bound.max, now_ns) {
                return Err(bound);
            }
        }
        for bound in self.bounds(limit) {
            bucket(table.entry(bound.holder, now_ns)).charge(count, bound.max, now_ns);
        }
        Ok(())
    }

    /// Counts a stream with this many calls.
    pub fn count_subscriptions(&self, calls: usize, now_ns: u64) -> Result<SubscriptionPermit, Error> {
        let streams = self.bounds(StrangerLimit::STREAMS).map(|bound| self.take_stream(bound, now_ns));
        let subscriptions = self
            .bounds(StrangerLimit::SUBSCRIPTIONS)
            .map(|bound| self.take(bound, |usage| &usage.subscriptions, (calls, "subscriptions"), now_ns));
        let permits = streams.chain(subscriptions).collect::<Result<_, _>>()?;
        self.count_queries(calls.div_ceil(CALLS_PER_QUERY).max(1) as u64, now_ns)?;
        Ok(SubscriptionPermit { _permits: permits })
    }

    /// Counts a watch of events as one of the caller's own streams.
    pub fn count_watch(&self, now_ns: u64) -> Result<Permit, Error> {
        let permit = self.take_stream(self.own(StrangerLimit::STREAMS), now_ns)?;
        self.count_queries(1, now_ns)?;
        Ok(permit)
    }

    fn take_stream(&self, bound: Bound<'_>, now_ns: u64) -> Result<Permit, Error> {
        self.take(bound, |usage| &usage.streams, (1, "streams"), now_ns)
    }

    fn take(
        &self,
        bound: Bound<'_>,
        counter: fn(&StrangerCounters) -> &Limit,
        (amount, unit): (usize, &str),
        now_ns: u64,
    ) -> Result<Permit, Error> {
        let taken = counter(self.table.lock().entry(bound.holder, now_ns)).take_up_to(amount, bound.max);
        taken.map_err(|open| {
            self.refusal(bound, unit, &format!("{open} are open and {amount} more were asked for; end some"))
        })
    }

    /// Fails if the caller has lately crashed the function of `call`, and no further crash is allowed.
    pub fn check_crashes(&self, machine: &str, call: &[u8], now_ns: u64) -> Result<(), Error> {
        let (function, table) = (function_id(machine, call), self.table.lock());
        if !table.find(&self.name).is_some_and(|usage| usage.has_crashed(function, now_ns)) {
            return Ok(());
        }
        let reached = self.bounds(StrangerLimit::CRASHES).find(|bound| {
            table.find(bound.holder).is_some_and(|usage| !usage.crashes.has_room(bound.max, now_ns))
        });
        let remedy = "this function has crashed, and was not run again; wait a minute, mend the machine";
        reached.map_or(Ok(()), |bound| Err(self.refusal(bound, "crashes a minute", remedy)))
    }

    pub fn count_crash(&self, machine: &str, call: &[u8], now_ns: u64) {
        let (function, mut table) = (function_id(machine, call), self.table.lock());
        for bound in self.bounds(StrangerLimit::CRASHES) {
            let usage = table.entry(bound.holder, now_ns);
            let had_room = usage.crashes.has_room(bound.max, now_ns);
            usage.count_crash(function, bound.max, now_ns);
            // Calls that were in flight together can exceed the user's limit, but not at the issuer's cost.
            if !had_room {
                break;
            }
        }
    }

    fn own(&self, limit: StrangerLimit) -> Bound<'_> {
        Bound { holder: &self.name, limit: limit.name, max: self.limits.each(limit, self.issuer.is_empty()) }
    }

    /// The caller's own bound, and then that of the issuer or of all anonymous callers.
    fn bounds(&self, limit: StrangerLimit) -> impl Iterator<Item = Bound<'_>> {
        let total = self.limits.total(limit, self.issuer.is_empty());
        let total = total.map(|(limit, max)| Bound { holder: &self.issuer, limit, max });
        std::iter::once(self.own(limit)).chain(total)
    }

    fn refusal(&self, Bound { holder, limit, max }: Bound<'_>, unit: &str, remedy: &str) -> Error {
        let subject = match holder == &*self.name || holder.is_empty() {
            true => described(holder),
            false => format!("all users of the issuer {holder:?} together"),
        };
        let command = raising_command(&self.issuer, limit);
        Error::LimitReached(format!(
            "the limit for {subject} is {max} {unit} at a node: {remedy}, or raise the limit with `{command}`"
        ))
    }
}

/// The limits of a stranger in each machine. That on leases is always set, so that all have an owner.
pub(in crate::node) fn quota(limits: &StrangerLimits, is_anonymous: bool) -> Quota {
    let state_bytes = limits.each(StrangerLimit::STATE_BYTES, is_anonymous);
    Quota {
        leases_max: Some(limits.each(StrangerLimit::LEASES, is_anonymous)),
        state_bytes_max: (state_bytes < u64::MAX).then_some(state_bytes),
    }
}

/// The stranger of this name, for a message.
pub(in crate::node) fn described(name: &str) -> String {
    match address_in(name) {
        Some(address) => format!("the anonymous callers at {address}"),
        None if name.is_empty() || name == ANONYMOUS => "all anonymous callers together".into(),
        None => format!("the user {name:?}"),
    }
}

/// The command that changes a limit of an issuer or, without one, of anonymous callers.
pub(in crate::node) fn raising_command(issuer: &str, limit: &str) -> String {
    match issuer {
        "" => format!("statehouse auth anonymous --limit {limit}=N"),
        _ => format!("statehouse issuer set {issuer} --limit {limit}=N"),
    }
}

/// Identifies the function of a typed call. All other calls of a machine count as one function.
pub(in crate::node) fn function_id(machine: &str, call: &[u8]) -> u64 {
    let name = call.strip_prefix(b"{\"").and_then(|rest| rest.split(|byte| *byte == b'"').next());
    let mut hasher = DefaultHasher::new();
    (machine, name).hash(&mut hasher);
    hasher.finish()
}
