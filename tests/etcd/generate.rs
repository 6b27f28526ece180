//! Generates requests of all kinds from a seed, valid and invalid ones, with few keys, values and leases, so
//! that the requests affect each other.
//!
//! Promises: the next request depends only on the seed and on earlier answers (revisions, watches), which are
//! equal on both servers. Never generates requests that crash etcd itself: see `spare_etcd`.

use statehouse::kv::messages::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request as Step, RequestOp,
    TargetUnion, TxnRequest,
};
use statehouse::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, WatchCreateRequest,
};

use super::answer::SHORT_LEASES;
use super::request::Request;
use crate::harness::random::Random;

/// At most twelve: Go sorts no more than twelve items stably, and the order of ties among more is random.
const KEYS: [&[u8]; 12] = [
    b"\x00",
    b"a",
    b"a\x00",
    b"a/1",
    b"a/2",
    b"a/2/x",
    b"b",
    b"b\xff",
    b"c",
    b"c/\x00\x01",
    b"\xff",
    b"\xff\xff",
];

const VALUES: [&[u8]; 6] = [b"", b"\x00", b"1", b"two", b"two", b"\xff\xfe not text"];

/// Ids of leases that are granted, renewed and attached to keys. Few, so that many requests use each of them.
const LEASES: [i64; 6] = [1, 2, 3, 4, -5, i64::MIN];

/// Minimum time to live of these leases, in seconds: longer than the test.
const TTL_MIN: i64 = 3_600;

/// Watch streams that can be settled. The stream after them has the watches that prevent etcd from ever
/// reporting progress on a stream.
pub const STREAMS: usize = 2;

/// The state of the servers, as far as their answers show it.
#[derive(Clone, Debug, Default)]
pub struct Past {
    pub revision: i64,
    pub compacted: i64,
    /// The live watches of each stream, by id.
    pub watches: Vec<Vec<i64>>,
}

/// Generates requests from a seed.
pub struct Generator {
    random: Random,
    short_leases: i64,
}

impl Generator {
    pub fn new(seed: u64) -> Generator {
        Generator { random: Random::new(seed), short_leases: SHORT_LEASES }
    }

    pub fn next(&mut self, past: &Past) -> Request {
        match self.random.below(100) {
            0..24 => Request::Put(self.put()),
            24..42 => Request::Range(self.range(past)),
            42..47 => Request::RangeStream(self.streamed_range(past)),
            47..56 => Request::DeleteRange(self.delete()),
            56..76 => Request::Txn(self.txn(past)),
            76..78 => Request::Compact(self.compact(past)),
            78..83 => Request::LeaseGrant(self.grant()),
            83..85 => Request::LeaseRevoke(LeaseRevokeRequest { id: self.lease() }),
            85..87 => {
                Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id: self.lease(), keys: self.likely(50) })
            }
            87 => Request::LeaseLeases,
            88 => Request::KeepAlive((0..self.random.below(4)).map(|_| self.lease()).collect()),
            89..94 => self.watch(past),
            94..97 => self.cancel(past),
            _ => Request::Settle(self.random.below(STREAMS as u64) as usize),
        }
    }

    fn likely(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    /// One of `values` in `percent` of the cases, otherwise 0.
    fn maybe_pick<T: Copy + Default>(&mut self, percent: u64, values: &[T]) -> T {
        if self.likely(percent) { self.random.pick(values) } else { T::default() }
    }

    fn key(&mut self) -> Vec<u8> {
        if self.likely(1) { Vec::new() } else { self.random.pick(&KEYS).to_vec() }
    }

    /// Nothing, everything from the key on, another key (also a smaller one), or the end of the key's prefix.
    fn range_end(&mut self, key: &[u8], single: u64) -> Vec<u8> {
        if self.likely(single) {
            return Vec::new();
        }
        match self.random.below(4) {
            0 => vec![0],
            1 => self.random.pick(&KEYS).to_vec(),
            2 => [key, b"\xff"].concat(),
            _ => prefix_end(key),
        }
    }

    fn value(&mut self) -> Vec<u8> {
        match self.random.below(300) {
            0 => vec![b'v'; 100 << 10],
            // etcd's limit for an entry of its log is 1.5 MiB.
            1 => vec![b'w'; (1 << 20) + (1 << 19) + self.random.below(3) as usize * 4096 - 6144],
            2..30 => self.random.below(10_000).to_string().into_bytes(),
            _ => self.random.pick(&VALUES).to_vec(),
        }
    }

    fn lease(&mut self) -> i64 {
        match self.random.below(20) {
            0 => 0,
            1 => self.random.pick(&[-1, 999, i64::MAX]),
            _ => self.random.pick(&LEASES),
        }
    }

    /// A past, current, future or invalid revision.
    fn revision(&mut self, past: &Past) -> i64 {
        let kept = (past.revision - past.compacted.max(0)).max(1) as u64;
        match self.random.below(12) {
            0 => past.revision,
            1 => past.revision + 1,
            2 => past.compacted,
            3 => past.compacted - 1,
            4 => past.compacted + 1,
            5 => self.random.pick(&[-1, 1, 2, i64::MAX, i64::MIN, past.revision + 1_000]),
            6..8 => past.revision - self.random.below(kept.min(20)) as i64,
            _ => past.revision - self.random.below(kept) as i64,
        }
    }

    fn maybe_revision(&mut self, past: &Past, percent: u64) -> i64 {
        if self.likely(percent) { self.revision(past) } else { 0 }
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.likely(8), self.likely(8));
        let lease = if self.likely(25) { self.lease() } else { 0 };
        PutRequest {
            key: self.key(),
            value: if ignore_value && self.likely(85) { Vec::new() } else { self.value() },
            lease: if ignore_lease && self.likely(85) { 0 } else { lease },
            prev_kv: self.likely(40),
            ignore_value,
            ignore_lease,
            ttl_ms: None,
        }
    }

    fn range(&mut self, past: &Past) -> RangeRequest {
        let key = self.key();
        RangeRequest {
            range_end: self.range_end(&key, 30),
            key,
            limit: self.maybe_pick(40, &[1, 2, 3, 5, 12, -1, i64::MAX, i64::MIN]),
            revision: self.maybe_revision(past, 35),
            sort_order: self.maybe_pick(50, &[1, 1, 1, 2, 2, 2, 2, 3, -1]),
            sort_target: self.maybe_pick(50, &[1, 2, 3, 4, 1, 2, 3, 4, 4, 5, -7]),
            serializable: self.likely(30),
            keys_only: self.likely(20),
            count_only: self.likely(12),
            min_mod_revision: self.maybe_revision(past, 10),
            max_mod_revision: self.maybe_revision(past, 10),
            min_create_revision: self.maybe_revision(past, 10),
            max_create_revision: self.maybe_revision(past, 10),
            // Not fields of etcd.
            uncounted: false,
            live_only: false,
        }
    }

    /// A range for a stream, mostly without the orders and revision filters that etcd does not support there.
    fn streamed_range(&mut self, past: &Past) -> RangeRequest {
        let range = self.range(past);
        if self.likely(15) {
            // With a target but no order, etcd sorts each part by the target and continues after its last
            // key: the count is wrong, and keys are repeated.
            let sort_target = if range.sort_order == 0 { 0 } else { range.sort_target };
            return RangeRequest { sort_target, ..range };
        }
        RangeRequest {
            sort_order: 0,
            sort_target: 0,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
            ..range
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let key = self.key();
        // Mostly single keys: a store that is always empty proves little.
        DeleteRangeRequest { range_end: self.range_end(&key, 80), key, prev_kv: self.likely(50) }
    }

    fn compact(&mut self, past: &Past) -> CompactionRequest {
        let revision = if self.likely(30) {
            self.revision(past)
        } else {
            past.revision - self.random.below(60).min(past.revision as u64) as i64
        };
        CompactionRequest { revision, physical: self.likely(50) }
    }

    fn grant(&mut self) -> LeaseGrantRequest {
        if self.likely(25) {
            self.short_leases += 1;
            let ttl = self.random.pick(&[0, -1, 1, 2, i64::MIN, 9_000_000_001, i64::MAX]);
            return LeaseGrantRequest { id: self.short_leases, ttl };
        }
        let id = self.random.pick(&LEASES);
        LeaseGrantRequest { id, ttl: TTL_MIN + self.random.below(3) as i64 }
    }

    fn txn(&mut self, past: &Past) -> TxnRequest {
        let mut txn = self.txn_of_depth(past, 2);
        if self.likely(2) {
            let over = 128 + self.random.below(2) as usize;
            let at = if self.likely(50) { &mut txn.success } else { &mut txn.failure };
            at.resize(over, RequestOp::get("a"));
        }
        spare_etcd(&mut txn);
        txn
    }

    fn txn_of_depth(&mut self, past: &Past, depth: u32) -> TxnRequest {
        // Read-only transactions take another path: they are not written to the log.
        let reads_only = self.likely(20);
        TxnRequest {
            compare: (0..self.random.pick(&[0, 0, 1, 1, 1, 2, 3])).map(|_| self.compare(past)).collect(),
            success: self.steps(past, depth, reads_only),
            failure: self.steps(past, depth, reads_only),
        }
    }

    fn steps(&mut self, past: &Past, depth: u32, reads_only: bool) -> Vec<RequestOp> {
        let count = self.random.pick(&[0, 1, 1, 2, 2, 3, 4]);
        // Mostly distinct keys, because duplicate ones would get nearly every transaction refused.
        let mut unused: Vec<&[u8]> = KEYS.to_vec();
        self.random.shuffle(&mut unused);
        (0..count).map(|_| self.step(past, depth, reads_only, &mut unused)).collect()
    }

    fn step(&mut self, past: &Past, depth: u32, reads_only: bool, unused: &mut Vec<&[u8]>) -> RequestOp {
        let kind = if reads_only { 0 } else { self.random.below(100) };
        let meets = self.likely(10);
        let mut key = |default: Vec<u8>| match unused.pop() {
            Some(key) if !meets => key.to_vec(),
            _ => default,
        };
        let request = match kind {
            0..30 => {
                let range = self.range(past);
                // Seldom with a revision, because an invalid one fails the whole transaction.
                let revision = if self.likely(20) { range.revision } else { 0 };
                Some(Step::RequestRange(RangeRequest { revision, ..range }))
            }
            30..65 => {
                let put = self.put();
                Some(Step::RequestPut(PutRequest { key: key(put.key), ..put }))
            }
            65..85 => {
                let delete = self.delete();
                let range_end = if meets { delete.range_end } else { Vec::new() };
                Some(Step::RequestDeleteRange(DeleteRangeRequest {
                    key: key(delete.key),
                    range_end,
                    ..delete
                }))
            }
            85..99 if depth > 0 => Some(Step::RequestTxn(self.txn_of_depth(past, depth - 1))),
            99 => None,
            _ => Some(Step::RequestRange(self.range(past))),
        };
        RequestOp { request }
    }

    fn compare(&mut self, past: &Past) -> Compare {
        let key = self.key();
        let target = self.random.below(5) as i32;
        let revision = self.revision(past);
        // Sometimes the value is for another target than the named one.
        let union = if self.likely(96) { target } else { self.random.below(6) as i32 };
        let target_union = match union {
            0 => Some(TargetUnion::Version(self.random.below(4) as i64)),
            1 => Some(TargetUnion::CreateRevision(self.random.pick(&[0, revision]))),
            2 => Some(TargetUnion::ModRevision(self.random.pick(&[0, revision]))),
            3 => Some(TargetUnion::Value(self.value())),
            4 => Some(TargetUnion::Lease(self.lease())),
            _ => None,
        };
        let result = self.random.below(4) as i32;
        Compare { result, target, target_union, range_end: self.range_end(&key, 80), key }
    }

    fn watch(&mut self, past: &Past) -> Request {
        let strange = self.likely(25);
        let stream = if strange { STREAMS } else { self.random.below(STREAMS as u64) as usize };
        let key = self.key();
        let start_revision = match strange {
            true => self.random.pick(&[past.compacted - 1, past.revision + 3, 1, -1, i64::MIN, i64::MAX]),
            // A revision that is not compacted: the watch catches up.
            false if self.likely(50) => {
                let kept = (past.revision - past.compacted.max(1)).max(1) as u64;
                past.revision - self.random.below(kept.min(200)) as i64
            }
            false => 0,
        };
        let filters: &[i32] = self.random.pick(&[&[], &[], &[], &[0], &[1], &[0, 1], &[1, 1], &[7]]);
        let create = WatchCreateRequest {
            range_end: self.range_end(&key, 30).into(),
            key: key.into(),
            start_revision,
            progress_notify: self.likely(30),
            filters: filters.to_vec(),
            prev_kv: self.likely(50),
            watch_id: self.maybe_pick(25, &[1, 2, 3, 7, 1_000, -5, i64::MAX]),
            fragment: self.likely(30),
        };
        Request::Watch(stream, create)
    }

    /// Cancels a live watch, if there is one, and sometimes an unknown one.
    fn cancel(&mut self, past: &Past) -> Request {
        let stream = self.random.below(past.watches.len() as u64) as usize;
        let live = &past.watches[stream];
        let id = if live.is_empty() || self.likely(10) {
            self.random.pick(&[0, 1, 5_000, -1])
        } else {
            self.random.pick(live)
        };
        Request::CancelWatch(stream, id)
    }
}

/// The first key after all that begin with `prefix`; one zero byte if there is none.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

/// Avoids transactions that crash etcd. One that deletes to the end of the keys and puts one of them passes
/// the checks of etcd, which see an empty range there. If the put keeps the value or the lease, the process
/// of etcd ends. Statehouse refuses such a transaction. So these deletions are generated only without puts.
fn spare_etcd(txn: &mut TxnRequest) {
    let deletes_to_the_end =
        |step: &Step| matches!(step, Step::RequestDeleteRange(delete) if delete.range_end == [0]);
    if any_step(txn, deletes_to_the_end) && any_step(txn, |step| matches!(step, Step::RequestPut(_))) {
        delete_single_keys(txn);
    }
}

/// Whether `holds` is true of a step, also of one in a nested transaction.
fn any_step(txn: &TxnRequest, holds: fn(&Step) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|step| match &step.request {
        Some(Step::RequestTxn(inner)) => any_step(inner, holds),
        other => other.as_ref().is_some_and(holds),
    })
}

fn delete_single_keys(txn: &mut TxnRequest) {
    for step in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut step.request {
            Some(Step::RequestDeleteRange(delete)) => delete.range_end.clear(),
            Some(Step::RequestTxn(inner)) => delete_single_keys(inner),
            _ => {}
        }
    }
}
