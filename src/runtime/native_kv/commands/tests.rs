//! Compares the native code with the component.

use super::*;
use crate::kv::Call;
use crate::kv::messages::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp,
    TargetUnion, TxnRequest,
};
use crate::machine::apply::{self, Applied};
use crate::machine::batch::{Act, AppliedState, Batch, Grant, Operation};
use crate::machine::view::{MemoryView, Table};
use crate::wasm::testing::{self, KV};

/// The other component for which the native code stands in.
const KV_0_6_0: &[u8] = include_bytes!("../../../../guests/kv/released-0.6.0.wasm");

/// A machine in memory.
struct Machine {
    guest: Box<dyn Guest>,
    applied_state: AppliedState,
    rows: MemoryView,
}

impl Machine {
    fn new(guest: Box<dyn Guest>) -> Machine {
        let mut machine =
            Machine { guest, applied_state: AppliedState::default(), rows: MemoryView::default() };
        let create = Operation::create(crate::id::Digest::of(KV), Bytes::new());
        machine.apply(1, vec![create]);
        machine
    }

    fn apply(&mut self, time_ms: u64, operations: Vec<Operation>) -> Applied {
        let batch = Batch { time_ms, operations, ..Batch::default() };
        let (index, view) = (self.applied_state.index.next(), Arc::new(std::mem::take(&mut self.rows)));
        let applied = apply::stored(&self.applied_state, index, &batch, view.clone(), self.guest.as_mut());
        let applied = applied.expect("this computer works");
        self.rows = Arc::into_inner(view).expect("the batch is over");
        for write in &applied.writes {
            self.rows.put(write.table, write.key.clone(), write.value.clone());
        }
        self.applied_state = applied.head;
        applied
    }
}

/// Random numbers that can be repeated from a seed.
struct Random(blake3::OutputReader);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        u64::from_le_bytes(bytes) % end
    }

    fn one_in(&mut self, every: u64) -> bool {
        self.below(every) == 0
    }

    fn key(&mut self) -> Vec<u8> {
        format!("k{}", self.below(8)).into_bytes()
    }

    fn end(&mut self) -> Vec<u8> {
        match self.below(4) {
            0 => b"k5".to_vec(),
            1 => vec![0],
            _ => Vec::new(),
        }
    }

    fn put(&mut self) -> PutRequest {
        // Some values are too large for the native code.
        let length = [3, 300, 70_000, 200_000][if self.one_in(20) { self.below(4) as usize } else { 0 }];
        PutRequest {
            key: self.key(),
            value: vec![self.below(256) as u8; length],
            lease: if self.one_in(4) { self.below(4) as i64 } else { 0 },
            prev_kv: self.one_in(3),
            ignore_value: self.one_in(12),
            ignore_lease: self.one_in(12),
            ttl_ms: self.one_in(6).then(|| self.below(300)),
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.end(), prev_kv: self.one_in(2) }
    }

    fn range(&mut self, revision: u64) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.end(),
            limit: [0, 1, 3, i64::MAX][self.below(4) as usize],
            revision: if self.one_in(3) { self.below(revision + 2) as i64 } else { 0 },
            sort_order: self.below(3) as i32,
            sort_target: self.below(5) as i32,
            ..Default::default()
        }
    }

    fn txn(&mut self, revision: u64, depth: u32) -> TxnRequest {
        let compare = (0..self.below(3)).map(|_| Compare {
            result: self.below(4) as i32,
            target: 0,
            key: self.key(),
            target_union: Some(TargetUnion::Version(self.below(3) as i64)),
            range_end: self.end(),
        });
        let compare = compare.collect();
        let mut steps = || -> Vec<RequestOp> {
            let step = |random: &mut Random| match random.below(4) {
                0 => Request::RequestRange(random.range(revision)),
                1 => Request::RequestDeleteRange(random.delete()),
                2 if depth < 2 => Request::RequestTxn(random.txn(revision, depth + 1)),
                _ => Request::RequestPut(random.put()),
            };
            (0..self.below(4)).map(|_| RequestOp { request: Some(step(self)) }).collect()
        };
        TxnRequest { compare, success: steps(), failure: steps() }
    }

    fn operation(&mut self, revision: u64) -> Operation {
        let command = match self.below(12) {
            0 => return Act::Grant(Grant { ttl_ms: 1 + self.below(500), id: 0 }).into(),
            1 => return Act::Revoke(self.below(4)).into(),
            2 => {
                CompactionRequest { revision: self.below(revision + 2) as i64, physical: false }.to_envelope()
            }
            3 => self.range(revision).to_envelope(),
            4 | 5 => self.delete().to_envelope(),
            6..=8 => self.txn(revision, 0).to_envelope(),
            9 if self.one_in(4) => b"\x02 is not a put".to_vec(),
            _ => self.put().to_envelope(),
        };
        Operation::command(command.into())
    }
}

#[test]
fn random_histories_have_the_same_effects_as_in_the_component() {
    compare_histories(KV, 0..60);
}

#[test]
fn random_histories_have_the_same_effects_as_in_the_component_of_release_0_6_0() {
    compare_histories(KV_0_6_0, 60..90);
}

/// Compares the native code beside the component `reference` with that component alone.
fn compare_histories(reference: &[u8], seeds: std::ops::Range<u64>) {
    let component = testing::load(reference);
    let guest = || component.guest([7; 32], crate::wasm::GuestSettings::default());
    for seed in seeds {
        let mut random = Random(blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
        let (mut native, mut expected) =
            (Machine::new(Box::new(NativeGuest::new(guest()))), Machine::new(guest()));
        let mut time_ms = 1;
        for _ in 0..60 {
            time_ms += random.below(100);
            let revision = expected.applied_state.revision.0;
            let operations: Vec<Operation> =
                (0..1 + random.below(5)).map(|_| random.operation(revision)).collect();
            let (found, wanted) =
                (native.apply(time_ms, operations.clone()), expected.apply(time_ms, operations.clone()));
            assert_eq!(found.outcomes, wanted.outcomes, "seed {seed}: {operations:?}");
            assert_eq!(found.writes, wanted.writes, "seed {seed}: {operations:?}");
            assert_eq!(found.head, wanted.head, "seed {seed}");
        }
        assert!(expected.applied_state.revision.0 > 20, "seed {seed} changes too little");
    }
}

/// A machine with so many keys of 10 bytes.
fn filled(keys: u64) -> Machine {
    let mut machine = Machine::new(Box::new(testing::guest(KV)));
    let put = |number: u64| PutRequest { key: format!("key{number:07}").into(), ..Default::default() };
    let puts: Vec<Operation> =
        (0..keys).map(|number| Operation::command(put(number).to_envelope().into())).collect();
    puts.chunks(200).for_each(|puts| drop(machine.apply(2, puts.to_vec())));
    machine
}

/// Applies a command natively and in a new instance. Returns the fuel that the component took, if the native
/// code did not give up.
fn fuel_of(machine: &mut Machine, command: &[u8]) -> Option<u64> {
    let view = Arc::new(std::mem::take(&mut machine.rows));
    let context =
        Context { index: machine.applied_state.index.0 + 1, offset: 0, time: 3, revision: 1_000_000 };
    let call_state = || {
        let mut call_state = CallState::for_batch(view.clone(), &machine.applied_state);
        call_state.begin(context);
        call_state
    };
    let completed = apply(&mut call_state(), context, command).is_some();
    let mut instance = testing::guest(KV).fresh().expect("an instance");
    let (after, ending) = instance.apply(call_state(), context, &testing::command(command));
    assert!(matches!(ending, Ending::Answer(_)), "{ending:?}");
    drop(after);
    machine.rows = Arc::into_inner(view).expect("both calls are over");
    completed.then(|| instance.fuel_used())
}

#[test]
fn a_command_that_reads_the_past_is_left_to_the_component() {
    let mut machine = filled(10);
    for range_end in [Vec::new(), vec![0]] {
        let range = |revision| RangeRequest {
            key: b"key0000000".to_vec(),
            range_end: range_end.clone(),
            revision,
            ..Default::default()
        };
        assert!(fuel_of(&mut machine, &range(0).to_envelope()).is_some());
        assert_eq!(fuel_of(&mut machine, &range(5).to_envelope()), None);
    }
}

/// A name, and a command for each size.
type SizedCommand<'a> = (&'a str, &'a dyn Fn(usize) -> Vec<u8>);

#[test]
fn the_native_code_gives_up_long_before_the_component_runs_out() {
    let mut machine = filled(4_000);
    let step = |request: Request| RequestOp { request: Some(request) };
    let commands: [SizedCommand; 5] = [
        ("a large value", &|size| {
            PutRequest { key: b"a".to_vec(), value: vec![1; size * 256], ..Default::default() }.to_envelope()
        }),
        ("many keys read and sorted", &|size| {
            let (key, range_end) = (b"key".to_vec(), format!("key{size:07}").into_bytes());
            let (sort_order, sort_target) = (2, 4);
            RangeRequest { key, range_end, sort_order, sort_target, ..Default::default() }.to_envelope()
        }),
        ("many keys deleted", &|size| {
            let range_end = format!("key{size:07}").into_bytes();
            DeleteRangeRequest { key: b"key".to_vec(), range_end, prev_kv: true }.to_envelope()
        }),
        ("many puts", &|size| {
            let put = |number| PutRequest { key: format!("put{number}").into(), ..Default::default() };
            let success = (0..size.min(128)).map(|number| step(Request::RequestPut(put(number)))).collect();
            TxnRequest { success, ..Default::default() }.to_envelope()
        }),
        ("many conditions", &|size| {
            let of = |number| Compare { key: format!("key{number:07}").into(), ..Default::default() };
            TxnRequest { compare: (0..size.min(128)).map(of).collect(), ..Default::default() }.to_envelope()
        }),
    ];
    for (name, command) in commands {
        let fuel = |size| fuel_of(&mut machine, &command(size));
        let sizes = (0..12).map(|power| 1 << power);
        let most = sizes.map_while(fuel).max().expect("the smallest is done natively");
        println!("{name}: up to {most} units of fuel");
        assert!(most * 10 <= INPUT_FUEL_MIN, "{name}: {most} units of fuel");
    }
}

#[test]
fn the_prefetched_row_of_a_put_has_its_current_version() {
    let mut machine = Machine::new(Box::new(testing::guest(KV)));
    for key in [vec![0], vec![b'k'; 300]] {
        let command = PutRequest { key, value: b"v".to_vec(), ..PutRequest::default() }.to_envelope();
        let row = row_read_by_put(&command).unwrap();
        let writes = machine.apply(2, vec![Operation::command(command.clone().into())]).writes;
        assert_eq!((writes[0].table, &writes[0].key), (Table::Store, &row));
        // A truncated command has the same key or none.
        for end in 0..command.len() {
            assert!(row_read_by_put(&command[..end]).is_none_or(|found| found == row));
        }
    }
}
