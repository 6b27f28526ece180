//! Measures applying a batch: 1 to 1,000 puts of 256 bytes to the kv guest, compared with the same code
//! compiled natively.
//!
//! Both start with an empty machine and write to memory. The guest's time includes its instantiation, the
//! host's work on the batch and the state hash. The native code only updates its own map.

#[path = "kv/mod.rs"]
mod kv;

use std::hint::black_box;

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use kv::{Component, native, puts};
use statehouse::machine::batch::Batch;
use statehouse_kv::memory::Memory;
use statehouse_kv::{Input, Moment};

fn bench(criterion: &mut Criterion) {
    let mut component = Component::created(1);
    let mut group = criterion.benchmark_group("put of 256 bytes");
    for count in [1, 10, 100, 1_000] {
        group.throughput(Throughput::Elements(count as u64));
        let batch = Batch::of_commands(2, puts(count, None));
        group.bench_with_input(BenchmarkId::new("guest", count), &batch, |bencher, batch| {
            bencher.iter(|| component.apply(black_box(batch)));
        });
        let commands = puts(count, None);
        group.bench_with_input(BenchmarkId::new("native", count), &commands, |bencher, commands| {
            let run = |mut memory: Memory| {
                for (number, command) in commands.iter().enumerate() {
                    let input = Input::Command(black_box(command));
                    let moment = Moment { revision: number as u64 + 2, time_ms: 1 };
                    let applied = statehouse_kv::apply(&mut memory, moment, input);
                    black_box(applied.expect("the input is applied"));
                }
                memory
            };
            bencher.iter_batched(|| native(1), run, BatchSize::LargeInput);
        });
    }
    group.finish();
}

criterion_group!(benches, bench);
criterion_main!(benches);
