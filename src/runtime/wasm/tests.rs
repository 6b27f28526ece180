//! Applies batches to the built-in key-value machine, and queries it.

use std::sync::Arc;

use crate::kv::Call;
use crate::kv::messages::{PutRequest, RangeRequest};
use bytes::Bytes;

use super::testing::*;
use super::*;
use crate::id::{Digest, Index};
use crate::machine::apply;
use crate::machine::batch::{AppliedState, Batch, Operation};
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Guest, QueryView};
use crate::machine::outcome::Outcome;
use crate::machine::view::MemoryView;

#[test]
fn a_put_is_read_back() {
    let module = load(KV);
    let mut guest = module.guest([0; 32], GuestSettings::default());
    let put = PutRequest { key: b"k".into(), value: b"v".into(), ..Default::default() };
    let operations = vec![
        Operation::create(Digest::of(KV), Bytes::new()),
        Operation::command(put.to_envelope().into()),
        Operation::command(Bytes::from_static(b"nonsense")),
    ];
    let batch = Batch { time_ms: 1, operations, ..Batch::default() };
    let view = Arc::new(MemoryView::default());
    let applied = apply::stored(&AppliedState::default(), Index(1), &batch, view, guest.as_mut()).unwrap();
    assert!(
        matches!(applied.outcomes[1].outcome, Outcome::Ok(_)),
        "{:?} {:?}",
        applied.outcomes,
        applied.notes
    );
    assert!(matches!(applied.outcomes[2].outcome, Outcome::Refused(_)), "{:?}", applied.outcomes);
    assert_eq!(applied.head.revision.0, 2);

    let mut rows = MemoryView::default();
    for write in applied.writes {
        rows.put(write.table, write.key, write.value);
    }
    let seen = QueryView { index: 1, time: 1, revision: 2 };
    let get = RangeRequest { key: b"k".into(), ..Default::default() }.to_envelope();
    let pool = module.queries([0; 32]);
    for _ in 0..3 {
        let call_state = CallState::for_query(Arc::new(rows.clone()), seen, &applied.head);
        let (_, ending) = pool.query(call_state, seen, &get, Budget { fuel: 10_000_000, epoch_ticks: 100 });
        let Ending::Answer(answer) = ending else { panic!("an answer was expected, not {ending:?}") };
        assert_eq!(RangeRequest::answer(&answer).unwrap().kvs[0].value, b"v");
    }
}

#[test]
fn a_call_that_fills_its_stack_completes_with_a_larger_one() {
    let down = "(func $down (param i32) (result i32)
        (if (result i32) (i32.eqz (local.get 0))
            (then (i32.const 0))
            (else (i32.add (i32.const 1) (call $down (i32.sub (local.get 0) (i32.const 1)))))))";
    let deep = guest_text(down, "(drop (call $down (i32.const 40000))) (call $ok)", "unreachable");
    let mut guest = guest(&stored(&deep));
    let mut overflowed = |budget_factor| {
        let mut instance = guest.instance_with(budget_factor).unwrap();
        let (_, ending) = apply_once(instance.as_mut(), b"");
        (instance.overflowed(), matches!(ending, Ending::Answer(_)))
    };
    assert_eq!((overflowed(1), overflowed(16)), ((true, false), (false, true)));
}
