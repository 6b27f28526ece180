//! Reading: ranges at the present and in the past, and the comparisons of transactions.
//!
//! Nothing here writes. A range whose answer would be over the contract's limit is refused, never cut or
//! trapped.

use std::collections::BTreeMap;

use super::counts::RangeCount;
use super::deletions::Deletions;
use super::host::Read;
use super::messages::{
    Compare, CompareResult, CompareTarget, RangeRequest, SortOrder, SortTarget, TargetUnion,
};
use super::past::{self, Past};
use super::protocol::Refusal;
use super::rows::{self, Keys, Meta, PurgeSpan};
use super::wire::{self, Version};
use super::{ANSWER_BYTES_MAX, SORT_BYTES_MAX};

/// A view of the store as one request sees it.
pub(crate) struct Reader<'h, R> {
    /// The rows.
    pub host: &'h R,
    /// The store's revision before the request: the newest that can be asked for.
    pub begin: i64,
    /// The store's revision with the request's own writes.
    pub now: i64,
    /// The log's clock, by which reads of the present judge times to live.
    pub time_ms: u64,
}

/// Tells which rows are no longer part of the present: keys whose time to live is over, and keys of an ended
/// lease that are still to be deleted. Remembers what it looked up, so one serves a whole request.
pub(crate) struct Gone {
    time_ms: u64,
    /// Whether any ended lease has keys left to delete, once that was looked up.
    purging: Option<bool>,
    /// By lease: the revision at which it ended. Its keys written before that are gone.
    ended: BTreeMap<i64, Option<i64>>,
}

impl Gone {
    /// What is gone at `time_ms`.
    pub fn at(time_ms: u64) -> Gone {
        Gone { time_ms, purging: None, ended: BTreeMap::new() }
    }

    /// Whether the current version of a key is gone.
    #[inline]
    pub fn includes<R: Read>(&mut self, host: &R, version: &Version<'_>) -> Result<bool, Refusal> {
        if version.lease == 0 || version.owns_lease() {
            return Ok(version.expired(self.time_ms));
        }
        self.lease_has_ended(host, version)
    }

    /// A client may grant an ended lease's id again, so only keys written before the end count. A lease that
    /// has run out is no reason yet: until its end is in the log, its client may renew it.
    fn lease_has_ended<R: Read>(&mut self, host: &R, version: &Version<'_>) -> Result<bool, Refusal> {
        let purging = match self.purging {
            Some(purging) => purging,
            None => *self.purging.insert(Meta::read(host)?.purging),
        };
        if !purging {
            return Ok(false);
        }
        let ended = match self.ended.get(&version.lease) {
            Some(ended) => *ended,
            None => {
                let span = PurgeSpan::read(host, version.lease as u64)?;
                let ended = span.map(|span| span.ended_at(host, version.lease as u64));
                self.ended.insert(version.lease, ended);
                ended
            }
        };
        Ok(ended.is_some_and(|ended| version.mod_revision < ended))
    }
}

impl<R: Read> Reader<'_, R> {
    /// Answers a range: an encoded `RangeResponse`.
    pub fn range(&self, request: &RangeRequest) -> Result<Vec<u8>, Refusal> {
        let at = self.revision_of(request)?;
        let mut answer = Answer::new(request, self.now)?;
        let mut gone = Gone::at(self.time_ms);
        let hides = at.is_some() && request.live_only;
        let mut counted = self.counted(&answer, at)?;
        let has_hidden = self.visit(Keys::of(request), at, |row, version| {
            if hides && gone.includes(self.host, &version)? {
                return Ok(Enough::No);
            }
            let before = answer.count;
            let enough = answer.take(row, version)?;
            let counted = counted.as_mut();
            let known = counted.and_then(|counted| counted.pass(&version, before, answer.more));
            if let Some(keys) = known {
                answer.count = keys;
                return Ok(Enough::Yes);
            }
            Ok(enough)
        })?;
        if let Some(counted) = counted {
            counted.finish(answer.count, has_hidden);
        }
        answer.finish()
    }

    /// Follows the count of a range, if it can be remembered.
    fn counted<'a>(
        &'a self,
        answer: &Answer<'a>,
        at: Option<i64>,
    ) -> Result<Option<RangeCount<'a, R>>, Refusal> {
        let request = answer.request;
        let is_cut = request.count_only || answer.limit > 0 && answer.sorted.is_none();
        // While an input writes, its revision is not complete.
        let is_settled = self.begin == self.now;
        if !is_cut || !is_settled || request.range_end.is_empty() || request.uncounted || request.live_only {
            return Ok(None);
        }
        // Counts follow the events, which come late for the keys of a large deletion.
        let (meta, revision) = (Meta::read(self.host)?, at.unwrap_or(self.now));
        let has_all_events = meta.deletions.is_empty() && revision >= meta.last_late_event;
        Ok(RangeCount::new(self.host, request, revision, at.is_none()).filter(|_| has_all_events))
    }

    /// The same for a step of a transaction. There etcd compares every revision but 0 with the last
    /// compaction, also a negative one, which elsewhere stands for the present.
    pub fn range_in_txn(&self, request: &RangeRequest) -> Result<Vec<u8>, Refusal> {
        if request.revision < 0 && request.revision < Meta::read(self.host)?.compact_revision() {
            return Err(Refusal::COMPACTED);
        }
        self.range(request)
    }

    /// The past revision that a range reads at; `None` for the present.
    fn revision_of(&self, request: &RangeRequest) -> Result<Option<i64>, Refusal> {
        if request.revision <= 0 {
            return Ok(None);
        }
        if request.revision > self.begin {
            return Err(Refusal::FUTURE_REVISION);
        }
        if request.revision < Meta::read(self.host)?.compact_revision() {
            return Err(Refusal::COMPACTED);
        }
        Ok(Some(request.revision))
    }

    /// Calls `take` with each version there is, in key order, until it says that it has seen enough. Returns
    /// whether it left out keys that are gone.
    fn visit(
        &self,
        keys: Keys<'_>,
        at: Option<i64>,
        mut take: impl FnMut(&[u8], Version<'_>) -> Result<Enough, Refusal>,
    ) -> Result<bool, Refusal> {
        let mut deletions = Deletions::default();
        let take = |row: &[u8], version: Version<'_>| match deletions.end_of(self.host, &version)? {
            Some(end) if at.is_none_or(|revision| end <= revision) => Ok(Enough::No),
            _ => take(row, version),
        };
        match (at, keys) {
            (Some(revision), _) if revision < self.now => self.visit_past(keys, revision, take),
            (None, Keys::One(key)) => self.visit_one(key, take),
            // A revision that is named shows what was there at that time, and goes on doing so.
            (Some(_), _) => self.visit_current(keys, |_| Ok(false), take),
            (None, _) => {
                let mut gone = Gone::at(self.time_ms);
                self.visit_current(keys, |version| gone.includes(self.host, version), take)
            }
        }
    }

    fn visit_one(
        &self,
        key: &[u8],
        mut take: impl FnMut(&[u8], Version<'_>) -> Result<Enough, Refusal>,
    ) -> Result<bool, Refusal> {
        // A longer key has no row, and asking for it would trap.
        if rows::check_key(key).is_err() {
            return Ok(false);
        }
        let Some(row) = self.host.get(&rows::current(key)) else { return Ok(false) };
        let version = parse(&row)?;
        let is_gone = Gone::at(self.time_ms).includes(self.host, &version)?;
        if !is_gone {
            take(&row, version)?;
        }
        Ok(is_gone)
    }

    fn visit_current(
        &self,
        keys: Keys<'_>,
        mut hides: impl FnMut(&Version<'_>) -> Result<bool, Refusal>,
        mut take: impl FnMut(&[u8], Version<'_>) -> Result<Enough, Refusal>,
    ) -> Result<bool, Refusal> {
        let mut has_hidden = false;
        let mut look = |row: &[u8]| {
            let version = parse(row)?;
            if hides(&version)? {
                has_hidden = true;
                return Ok(Enough::No);
            }
            take(row, version)
        };
        let mut ended = Ok(Enough::No);
        keys.current_rows().visit(self.host, &mut |row| {
            ended = look(row);
            matches!(ended, Ok(Enough::No))
        });
        ended.map(|_| has_hidden)
    }

    /// Merges the current versions that were written by `revision` with those that have ended since.
    fn visit_past(
        &self,
        keys: Keys<'_>,
        revision: i64,
        mut take: impl FnMut(&[u8], Version<'_>) -> Result<Enough, Refusal>,
    ) -> Result<bool, Refusal> {
        self.host.note_past_read();
        if let Keys::One(key) = keys {
            if let Some(row) = past::version_at(self.host, key, revision)? {
                take(&row, parse(&row)?)?;
            }
            return Ok(false);
        }

        let mut past = Past::new(self.host, keys, revision, self.now);
        let mut take_through = |current: Option<(&[u8], Version<'_>)>| {
            while let Some(row) = past.next_through(current.map(|(_, version)| version.key))? {
                if take(&row, parse(&row)?)? == Enough::Yes {
                    return Ok(Enough::Yes);
                }
            }
            match current {
                Some((row, version)) if version.mod_revision <= revision => take(row, version),
                _ => Ok(Enough::No),
            }
        };

        let mut enough = Enough::No;
        let take_current = |row: &[u8], version: Version<'_>| {
            enough = take_through(Some((row, version)))?;
            Ok(enough)
        };
        self.visit_current(keys, |_| Ok(false), take_current)?;
        if enough == Enough::No {
            take_through(None)?;
        }
        Ok(false)
    }

    /// Whether all conditions hold.
    pub fn holds(&self, compares: &[Compare]) -> Result<bool, Refusal> {
        for compare in compares {
            if !self.one_holds(compare)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn one_holds(&self, compare: &Compare) -> Result<bool, Refusal> {
        let mut any = false;
        let mut all = true;
        self.visit(Keys::new(&compare.key, &compare.range_end), None, |_, version| {
            any = true;
            all = relates(compare, &version)?;
            Ok(if all { Enough::No } else { Enough::Yes })
        })?;
        if any {
            return Ok(all);
        }
        // An absent key has no value, which is not the same as an empty one; its numbers are 0.
        Ok(compare.target() != CompareTarget::Value && relates(compare, &Version::default())?)
    }
}

fn parse(row: &[u8]) -> Result<Version<'_>, Refusal> {
    Version::parse(row).ok_or(Refusal::DAMAGED)
}

/// Whether one version stands in the relation that a comparison asks for.
fn relates(compare: &Compare, version: &Version<'_>) -> Result<bool, Refusal> {
    let target = CompareTarget::try_from(compare.target).map_err(|_| Refusal::INVALID_COMPARE)?;
    let result = CompareResult::try_from(compare.result).map_err(|_| Refusal::INVALID_COMPARE)?;
    let given = compare.target_union.as_ref();
    // As in etcd, a union that holds something else than the target counts as 0 or empty.
    let number = |actual: i64, given: Option<i64>| actual.cmp(&given.unwrap_or(0));
    let ordering = match target {
        CompareTarget::Value => {
            let given = if let Some(TargetUnion::Value(value)) = given { value.as_slice() } else { &[] };
            version.value.cmp(given)
        }
        CompareTarget::Version => {
            number(version.version, if let Some(TargetUnion::Version(n)) = given { Some(*n) } else { None })
        }
        CompareTarget::Create => number(
            version.create_revision,
            if let Some(TargetUnion::CreateRevision(n)) = given { Some(*n) } else { None },
        ),
        CompareTarget::Mod => number(
            version.mod_revision,
            if let Some(TargetUnion::ModRevision(n)) = given { Some(*n) } else { None },
        ),
        CompareTarget::Lease => {
            number(version.lease, if let Some(TargetUnion::Lease(n)) = given { Some(*n) } else { None })
        }
    };
    Ok(match result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
    })
}

/// Whether a visit has seen what it came for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Enough {
    Yes,
    No,
}

/// A row that waits to be sorted.
struct Kept {
    number: i64,
    bytes: Vec<u8>,
    ordinal: usize,
    row: Vec<u8>,
}

/// Makes a `RangeResponse` out of the versions of a range, given in key order.
struct Answer<'a> {
    request: &'a RangeRequest,
    target: SortTarget,
    /// `None`: key order, as the versions come.
    sorted: Option<SortOrder>,
    limit: usize,
    out: Vec<u8>,
    kept: Vec<Kept>,
    kept_bytes: usize,
    count: usize,
    matched: usize,
    more: bool,
}

impl<'a> Answer<'a> {
    fn new(request: &'a RangeRequest, now: i64) -> Result<Answer<'a>, Refusal> {
        let target = SortTarget::try_from(request.sort_target).map_err(|_| Refusal::INVALID_SORT)?;
        let order = SortOrder::try_from(request.sort_order).map_err(|_| Refusal::INVALID_SORT)?;
        let sorted = match (target, order) {
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
            (_, SortOrder::None) => Some(SortOrder::Ascend),
            (_, order) => Some(order),
        };
        let mut out = Vec::with_capacity(64);
        wire::header(&mut out, now);
        // Beyond memory there is no limit.
        let limit = usize::try_from(request.limit.max(0)).unwrap_or(0);
        Ok(Answer {
            request,
            target,
            sorted,
            limit,
            out,
            kept: Vec::new(),
            kept_bytes: 0,
            count: 0,
            matched: 0,
            more: false,
        })
    }

    fn take(&mut self, row: &[u8], version: Version<'_>) -> Result<Enough, Refusal> {
        self.count += 1;
        if self.request.count_only || self.filtered(&version) {
            return Ok(Enough::No);
        }
        self.matched += 1;
        match self.sorted {
            None if self.limit == 0 || self.matched <= self.limit => self.append(row, version)?,
            None => {
                self.more = true;
                if self.request.uncounted {
                    return Ok(Enough::Yes);
                }
            }
            Some(_) if self.cut_before_sort() => self.more = true,
            Some(_) => self.keep(row, version)?,
        }
        Ok(Enough::No)
    }

    /// Whether the revision filters leave it out.
    fn filtered(&self, version: &Version<'_>) -> bool {
        let request = self.request;
        let outside =
            |revision: i64, min: i64, max: i64| (min != 0 && revision < min) || (max != 0 && revision > max);
        outside(version.mod_revision, request.min_mod_revision, request.max_mod_revision)
            || outside(version.create_revision, request.min_create_revision, request.max_create_revision)
    }

    /// etcd sorts only what it fetched, and without an explicit order or a revision filter it fetches no
    /// more than the limit and one.
    fn cut_before_sort(&self) -> bool {
        let request = self.request;
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let fetches_all = request.sort_order() != SortOrder::None || filters != [0; 4] || self.limit == 0;
        !fetches_all && self.matched - 1 > self.limit
    }

    /// What `keys_only` leaves of a version. etcd takes it from its index, which has no leases, unless it
    /// needs the values for sorting.
    fn without_value(&self, version: Version<'_>) -> Vec<u8> {
        let lease = if self.target == SortTarget::Value { version.lease } else { 0 };
        Version { value: &[], lease, ..version }.encode()
    }

    fn append(&mut self, row: &[u8], version: Version<'_>) -> Result<(), Refusal> {
        if self.request.keys_only {
            let row = self.without_value(version);
            wire::message_field(&mut self.out, 2, &row);
        } else {
            wire::message_field(&mut self.out, 2, row);
        }
        if self.out.len() > ANSWER_BYTES_MAX {
            Err(Refusal::answer_too_large(ANSWER_BYTES_MAX))
        } else {
            Ok(())
        }
    }

    fn keep(&mut self, row: &[u8], version: Version<'_>) -> Result<(), Refusal> {
        let ordinal = self.matched;
        let number = match self.target {
            SortTarget::Key => ordinal as i64,
            SortTarget::Version => version.version,
            SortTarget::Create => version.create_revision,
            SortTarget::Mod => version.mod_revision,
            SortTarget::Value => 0,
        };
        let bytes = if self.target == SortTarget::Value { version.value.to_vec() } else { Vec::new() };
        let row = if self.request.keys_only { self.without_value(version) } else { row.to_vec() };
        self.kept_bytes += row.len() + bytes.len();
        self.kept.push(Kept { number, bytes, ordinal, row });
        let many = self.limit > 0 && self.kept.len() > self.limit.saturating_mul(2).saturating_add(1024);
        if many || self.kept_bytes > SORT_BYTES_MAX {
            self.sort();
        }
        if self.kept_bytes > SORT_BYTES_MAX {
            Err(Refusal::answer_too_large(ANSWER_BYTES_MAX))
        } else {
            Ok(())
        }
    }

    /// Sorts what was kept and drops what the limit leaves out. Equals stay in key order.
    fn sort(&mut self) {
        let descending = self.sorted == Some(SortOrder::Descend);
        self.kept.sort_unstable_by(|a, b| {
            let ascending = a.number.cmp(&b.number).then_with(|| a.bytes.cmp(&b.bytes));
            let order = if descending { ascending.reverse() } else { ascending };
            order.then(a.ordinal.cmp(&b.ordinal))
        });
        if self.limit > 0 && self.kept.len() > self.limit {
            self.kept.truncate(self.limit);
            self.more = true;
        }
        self.kept_bytes = self.kept.iter().map(|kept| kept.row.len() + kept.bytes.len()).sum();
    }

    fn finish(mut self) -> Result<Vec<u8>, Refusal> {
        self.sort();
        for kept in std::mem::take(&mut self.kept) {
            wire::message_field(&mut self.out, 2, &kept.row);
            if self.out.len() > ANSWER_BYTES_MAX {
                return Err(Refusal::answer_too_large(ANSWER_BYTES_MAX));
            }
        }
        wire::bool_field(&mut self.out, 3, self.more);
        if !self.request.uncounted {
            wire::int_field(&mut self.out, 4, self.count as i64);
        }
        Ok(self.out)
    }
}
