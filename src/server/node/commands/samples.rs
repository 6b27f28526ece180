//! Keeps a sample of the queries that this node has run, for rehearsals.
//!
//! A query's slot depends on its machine and its first word, so a frequent function does not displace a rare
//! one. Promises: the memory is bounded for the whole node, and most queries only read one number.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::id::GroupId;
use crate::trial::shadow::rehearsal::{QuerySample, first_word};

/// A prime, so that the slots of machines overlap evenly.
const SLOTS: u64 = 4_093;
const SLOTS_OF_MACHINE: u64 = 61;
/// A larger query is not kept.
const REQUEST_BYTES_MAX: usize = 2 << 10;
/// The least time for which a sample stays.
const KEPT_MS_MIN: u64 = 1_000;

/// Recent queries of all machines.
pub(in crate::node) struct QuerySamples(Vec<SampleSlot>);

#[derive(Default)]
struct SampleSlot {
    kept_until_ms: AtomicU64,
    sample: Mutex<Option<Box<(GroupId, QuerySample)>>>,
}

impl QuerySamples {
    pub fn new() -> QuerySamples {
        QuerySamples((0..SLOTS).map(|_| SampleSlot::default()).collect())
    }

    /// Keeps a user's query, unless its slot has a recent one.
    pub fn offer(&self, group: GroupId, (user, request): (&str, &[u8]), now_ms: u64) {
        let add = |hash: u64, byte: &u8| hash.wrapping_mul(31).wrapping_add(u64::from(*byte));
        let slot = self.slot(group, first_word(request).iter().fold(0, add) % SLOTS_OF_MACHINE);
        if request.len() <= REQUEST_BYTES_MAX && slot.kept_until_ms.load(Ordering::Relaxed) <= now_ms {
            slot.kept_until_ms.store(now_ms + KEPT_MS_MIN, Ordering::Relaxed);
            let sample = QuerySample { user: user.to_owned(), request: Bytes::copy_from_slice(request) };
            *slot.sample.lock() = Some(Box::new((group, sample)));
        }
    }

    /// The samples of one machine.
    pub fn of(&self, group: GroupId) -> Vec<QuerySample> {
        let kept = (0..SLOTS_OF_MACHINE).filter_map(|number| self.slot(group, number).sample.lock().clone());
        kept.filter(|kept| kept.0 == group).map(|kept| kept.1).collect()
    }

    fn slot(&self, group: GroupId, number: u64) -> &SampleSlot {
        &self.0[((group.0 % SLOTS * SLOTS_OF_MACHINE + number) % SLOTS) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rare_function_stays_and_no_other_machine_gets_its_sample() {
        let samples = QuerySamples::new();
        samples.offer(GroupId(1), ("ann", br#"{"rare":{}}"#), 0);
        for number in 0..100 {
            let request = format!(r#"{{"frequent":{{"n":{number}}}}}"#);
            samples.offer(GroupId(1), ("bob", request.as_bytes()), number * KEPT_MS_MIN);
        }
        let mut requests = Vec::from_iter(samples.of(GroupId(1)).into_iter().map(|sample| sample.request));
        requests.sort();
        assert_eq!(requests, [r#"{"frequent":{"n":99}}"#, r#"{"rare":{}}"#]);
        assert!(samples.of(GroupId(1 + SLOTS)).is_empty());
    }
}
