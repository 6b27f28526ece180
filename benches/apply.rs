//! Measures applying a batch: 1 to 1,000 puts of 256 bytes to the kv guest, compared with the same code
//! compiled natively.
//!
//! Both start with an empty machine and write to memory. The guest's time includes its instantiation, the
//! host's work on the batch and the state hash. The native code only updates its own map.

#[path = "kv/mod.rs"]
mod kv;

use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use statehouse::id::Index;
use statehouse::machine::apply;
use statehouse::machine::batch::{AppliedState, Batch, Operation};
use statehouse::machine::guest::Guest;
use statehouse::machine::view::MemoryView;
use statehouse::wasm::GuestSettings;
use statehouse_kv::memory::Memory;
use statehouse_kv::messages::PutRequest;
use statehouse_kv::{Call, Input, Moment};

fn puts(count: usize) -> Vec<Bytes> {
    let put = |number: usize| {
        let key = format!("{number:08}").into_bytes();
        PutRequest { key, value: vec![b'v'; 256], ..Default::default() }.to_envelope().into()
    };
    (0..count).map(put).collect()
}

fn at(revision: u64) -> Moment {
    Moment { revision, time_ms: 1 }
}

/// Creates an empty kv machine.
fn created() -> (AppliedState, Arc<MemoryView>, Box<dyn Guest>) {
    let mut guest = kv::module().guest([0; 32], GuestSettings::default());
    let create = Batch {
        time_ms: 1,
        operations: vec![Operation::create(kv::digest(), Bytes::new())],
        ..Batch::default()
    };
    let view = Arc::new(MemoryView::default());
    let applied = apply::stored(&AppliedState::default(), Index(1), &create, view, guest.as_mut())
        .expect("the input is applied");
    let mut rows = MemoryView::default();
    for write in applied.writes {
        rows.put(write.table, write.key, write.value);
    }
    (applied.head, Arc::new(rows), guest)
}

fn bench(criterion: &mut Criterion) {
    let (applied_state, view, mut guest) = created();
    let mut group = criterion.benchmark_group("put of 256 bytes");
    for count in [1, 10, 100, 1_000] {
        group.throughput(Throughput::Elements(count as u64));
        let batch = Batch::of_commands(2, puts(count));
        group.bench_with_input(BenchmarkId::new("guest", count), &batch, |bencher, batch| {
            bencher.iter(|| {
                apply::stored(&applied_state, Index(2), black_box(batch), view.clone(), guest.as_mut())
                    .expect("the input is applied")
            });
        });
        let commands = puts(count);
        group.bench_with_input(BenchmarkId::new("native", count), &commands, |bencher, commands| {
            let fresh = || {
                let mut memory = Memory::default();
                statehouse_kv::apply(&mut memory, at(2), Input::Created(b""))
                    .expect("the machine is created");
                memory
            };
            let run = |mut memory: Memory| {
                for (number, command) in commands.iter().enumerate() {
                    let input = Input::Command(black_box(command));
                    let applied = statehouse_kv::apply(&mut memory, at(number as u64 + 2), input);
                    black_box(applied.expect("the input is applied"));
                }
                memory
            };
            bencher.iter_batched(fresh, run, BatchSize::LargeInput);
        });
    }
    group.finish();
}

criterion_group!(benches, bench);
criterion_main!(benches);
