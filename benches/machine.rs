//! Measures what times to live cost requests that do not need them: reads that find no expired key, and puts
//! without a time to live.
//!
//! The same requests run against the kv code compiled natively, with its own map, where a difference of a few
//! nanoseconds is visible, and through the committed component, where it must be negligible. A read gets one
//! of 1,000 keys, or counts all 1,000 (the figure is then for one key). The keys have no time to live, a
//! distant deadline, or one that has passed. The difference between the first two cases is the cost of
//! reading and returning two more fields. The count also runs without the expiry check: the difference
//! between the two counts is the cost of the check.
//!
//! Targets: the check costs a read of keys that have not expired less than 50 ns, and a put without a time to
//! live takes less than 10 ns longer than before there were times to live. Measured in November 2026,
//! natively and side by side with the earlier code: a read took 7 to 40 ns less (it no longer looks up
//! leases), a key of a range 0 to 4 ns more, a put 7 to 13 ns less.

#[path = "kv/mod.rs"]
mod kv;

use std::hint::black_box;

use bytes::Bytes;
use criterion::measurement::WallTime;
use criterion::{
    BatchSize, BenchmarkGroup, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main,
};
use kv::{Component, key, native, puts};
use statehouse::machine::batch::Batch;
use statehouse_kv::memory::Memory;
use statehouse_kv::messages::RangeRequest;
use statehouse_kv::{Call, Input, Moment};

const KEYS: usize = 1_000;
const WRITTEN_MS: u64 = 1_000;
const READ_MS: u64 = 2_000;

/// The times to live of the keys, in milliseconds.
const CASES: [(&str, Option<u64>); 3] =
    [("no time to live", None), ("living", Some(3_600_000)), ("expired", Some(500))];

fn get() -> Vec<u8> {
    RangeRequest { key: key(KEYS / 2), ..Default::default() }.to_envelope()
}

/// Counts all keys: the present ones if `revision` is 0, otherwise those of that revision, expired or not,
/// without the expiry check.
fn count(revision: i64) -> Vec<u8> {
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..Default::default() };
    RangeRequest { count_only: true, revision, ..all }.to_envelope()
}

fn put_natively(memory: &mut Memory, commands: &[Bytes]) {
    for (number, command) in commands.iter().enumerate() {
        let moment = Moment { revision: number as u64 + 2, time_ms: WRITTEN_MS };
        let input = Input::Command(black_box(command));
        black_box(statehouse_kv::apply(memory, moment, input).expect("the input is applied"));
        memory.next_input();
    }
}

fn reads(criterion: &mut Criterion) {
    let now = Moment { revision: KEYS as u64 + 1, time_ms: READ_MS };
    let requests = [
        ("get", get(), 1),
        ("count", count(0), KEYS as u64),
        ("count without the check", count(now.revision as i64), KEYS as u64),
    ];
    for (name, request, elements) in requests {
        let mut group = criterion.benchmark_group(name);
        group.throughput(Throughput::Elements(elements));
        for (case, ttl_ms) in CASES {
            let mut memory = native(WRITTEN_MS);
            put_natively(&mut memory, &puts(KEYS, ttl_ms));
            group.bench_function(BenchmarkId::new("native", case), |bencher| {
                bencher.iter(|| statehouse_kv::query(&memory, now, black_box(&request)).expect("an answer"));
            });
        }
        for (case, ttl_ms) in CASES {
            let mut component = Component::created(WRITTEN_MS);
            component.keep(&Batch::of_commands(WRITTEN_MS, puts(KEYS, ttl_ms)));
            group.bench_function(BenchmarkId::new("component", case), |bencher| {
                bencher.iter(|| component.query(black_box(&request), READ_MS));
            });
        }
    }
}

fn writes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("put");
    group.throughput(Throughput::Elements(KEYS as u64));
    for (case, ttl_ms) in [CASES[0], CASES[1]] {
        put_native(&mut group, &format!("{case}, new keys"), native(WRITTEN_MS), ttl_ms);
        let mut full = native(WRITTEN_MS);
        put_natively(&mut full, &puts(KEYS, None));
        put_native(&mut group, &format!("{case}, over keys without"), full, ttl_ms);
        let mut component = Component::created(WRITTEN_MS);
        let batch = Batch::of_commands(WRITTEN_MS, puts(KEYS, ttl_ms));
        group.bench_function(BenchmarkId::new("component", format!("{case}, new keys")), |bencher| {
            bencher.iter(|| component.apply(black_box(&batch)));
        });
    }
}

fn put_native(group: &mut BenchmarkGroup<'_, WallTime>, name: &str, start: Memory, ttl_ms: Option<u64>) {
    let commands = puts(KEYS, ttl_ms);
    group.bench_function(BenchmarkId::new("native", name), |bencher| {
        let run = |mut memory: Memory| {
            put_natively(&mut memory, &commands);
            memory
        };
        bencher.iter_batched(|| start.clone(), run, BatchSize::LargeInput);
    });
}

criterion_group!(benches, reads, writes);
criterion_main!(benches);
