//! Runs the kv machine without a node: its committed component, and the same code compiled natively.
#![allow(dead_code, reason = "each bench uses a part of it")]

use std::sync::Arc;

use bytes::Bytes;
use statehouse::id::{Digest, Index};
use statehouse::machine::apply;
use statehouse::machine::batch::{AppliedState, Batch, Operation};
use statehouse::machine::call::CallState;
use statehouse::machine::guest::{Ending, Guest, QueryView};
use statehouse::machine::view::MemoryView;
use statehouse::wasm::{
    Budget, Compiler, Engine, EngineSettings, GuestSettings, Limits, LoadedComponent, QueryPool, inspect,
};
use statehouse_kv::memory::Memory;
use statehouse_kv::messages::PutRequest;
use statehouse_kv::{Call, Input, Moment};

const COMPONENT: &[u8] = include_bytes!("../../guests/kv/kv.component.wasm");

/// Compiles and loads the component.
fn module() -> LoadedComponent {
    let engine = Engine::new(EngineSettings::default()).expect("the engine starts");
    let inspected =
        inspect(COMPONENT, &Limits::default(), &Compiler::InProcess).expect("the component is valid");
    let compiled = Compiler::InProcess.compile(&inspected.component).expect("the component compiles");
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), compiled).expect("the artefact is written");
    LoadedComponent::load(&engine, file.path(), inspected.world).expect("the artefact loads")
}

pub fn key(number: usize) -> Vec<u8> {
    format!("{number:08}").into_bytes()
}

/// Puts of 256 bytes to the first `count` keys.
pub fn puts(count: usize, ttl_ms: Option<u64>) -> Vec<Bytes> {
    let put = |number: usize| {
        let value = vec![b'v'; 256];
        PutRequest { key: key(number), value, ttl_ms, ..Default::default() }.to_envelope().into()
    };
    (0..count).map(put).collect()
}

/// Creates the machine as native code.
pub fn native(time_ms: u64) -> Memory {
    let mut memory = Memory::default();
    let moment = Moment { revision: 2, time_ms };
    statehouse_kv::apply(&mut memory, moment, Input::Created(b"")).expect("the machine is created");
    memory
}

/// The machine as a component, with its state in memory.
pub struct Component {
    applied_state: AppliedState,
    view: Arc<MemoryView>,
    guest: Box<dyn Guest>,
    pool: QueryPool,
}

impl Component {
    pub fn created(time_ms: u64) -> Component {
        let module = module();
        let (guest, pool) = (module.guest([0; 32], GuestSettings::default()), module.queries([0; 32]));
        let mut made =
            Component { applied_state: AppliedState::default(), view: Arc::default(), guest, pool };
        let operations = vec![Operation::create(Digest::of(COMPONENT), Bytes::new())];
        made.keep(&Batch { time_ms, operations, begins_term: true, ..Batch::default() });
        made
    }

    pub fn apply(&mut self, batch: &Batch) -> apply::Applied {
        let index = Index(self.applied_state.index.0 + 1);
        apply::stored(&self.applied_state, index, batch, self.view.clone(), self.guest.as_mut())
            .expect("the input is applied")
    }

    pub fn keep(&mut self, batch: &Batch) {
        let applied = self.apply(batch);
        let mut rows = (*self.view).clone();
        for write in applied.writes {
            rows.put(write.table, write.key, write.value);
        }
        self.applied_state = applied.head;
        self.view = Arc::new(rows);
    }

    pub fn query(&self, request: &[u8], time_ms: u64) -> Bytes {
        let revision = self.applied_state.revision.0;
        let view = QueryView { index: self.applied_state.index.0, time: time_ms, revision };
        let call_state = CallState::for_query(self.view.clone(), view, &self.applied_state);
        let budget = Budget::new(1_000_000_000, std::time::Duration::from_secs(5));
        match self.pool.query(call_state, view, request, budget).1 {
            Ending::Answer(answer) => answer,
            other => panic!("{other:?}"),
        }
    }
}
