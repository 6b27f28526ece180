//! Tests of the real applier with an uploaded machine, on nodes in this process.

mod backlog;
mod halts;
mod simulation;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::{Applier, Executor};
use crate::entry::{Entry, EntryKind};
use crate::id::{ClusterVersion, Digest, GroupId, Index, Term};
use crate::machine::batch::{AppliedState, Batch, Operation};
use crate::machine::stored::Stored;
use crate::messages::{Push, World};
use crate::node::Node;
use crate::node::config::{Join, NodeConfig, PeerConfig};
use crate::node::module_cache::components::MachineComponents;
use crate::node::replica::context::NodeContext;
use crate::node::replica::{CommittedEntry, Job, ReadState, Replica};
use crate::raft::{Role, RoleChange};
use crate::watch::{Bounds, Hub};

/// The fuel for an input of a detached replica.
const INPUT_FUEL: u64 = 200_000;

/// A node that has the module of an example guest.
struct Rig {
    node: Node,
    module: Digest,
    next_group: AtomicU64,
    _directory: tempfile::TempDir,
}

impl Rig {
    async fn start(guest: &str, configure: impl FnOnce(&mut NodeConfig)) -> Rig {
        let directory = tempfile::tempdir().unwrap();
        let mut config =
            NodeConfig { bootstrap: true, instances_max: 64, ..NodeConfig::new(directory.path(), "n0") };
        configure(&mut config);
        let node = Node::open(config).await.unwrap();
        let path = format!("{}/../../guests/{guest}/{guest}.component.wasm", env!("CARGO_MANIFEST_DIR"));
        let bytes = Bytes::from(std::fs::read(path).unwrap());
        let module = Digest::of(&bytes);
        node.push_module(Push { digest: module, label: guest.into(), bytes }).await.unwrap();
        Rig { node, module, next_group: AtomicU64::new(1 << 20), _directory: directory }
    }

    /// Starts three nodes with the machine `m`, which the first one leads.
    async fn three(guest: &str) -> Vec<Rig> {
        let mut rigs: Vec<Rig> = Vec::new();
        for number in 0..3 {
            let join = rigs.first().map(|first| Join(Arc::new(first.node.clone())));
            let configure = |config: &mut NodeConfig| {
                config.peer = Some(PeerConfig { listen: "127.0.0.1:0".into(), advertise: None });
                (config.name, config.bootstrap, config.join) = (format!("n{number}"), number == 0, join);
            };
            rigs.push(Rig::start(guest, configure).await);
        }
        let first = &rigs[0].node;
        first.create_replicated("m", rigs[0].module, Bytes::new(), 3).await.unwrap();
        for to in ["n1", "n2", "n0"] {
            until("the replica leads", async || first.transfer_leader(Some("m"), to).await.is_ok()).await;
        }
        rigs
    }

    fn context(&self) -> &NodeContext {
        &self.node.parts.base.context
    }

    /// The replica of the machine `m`, and its components.
    fn machine(&self) -> (Arc<Replica>, MachineComponents) {
        let open = self.node.parts.base.registry.get("m").unwrap().open.clone().unwrap();
        (open.replica.clone(), open.components.clone())
    }

    /// A stored machine's replica without a Raft group or a worker: the test takes their place. All have the
    /// same random numbers.
    fn detached(&self) -> Arc<Replica> {
        let (base, context) = (&self.node.parts.base, self.context());
        let group = GroupId(self.next_group.fetch_add(1, Ordering::Relaxed));
        let settings = base.config.guest_settings(INPUT_FUEL, 16 << 20);
        let components =
            MachineComponents::new(base.module_cache.clone(), GroupId(1), World::Stored, settings);
        let (applied, executor) =
            (AppliedState::default(), Executor::Stored(Stored::new(Box::new(components))));
        let budget = context.effect_budget.clone();
        let applier = Applier::new(group, applied, context.state.view(group), executor, None, budget);
        let view = context.state.snapshot_view(group);
        let read_state = ReadState { applied, term: Term(0), is_term_empty: false, view, at_ms: 0 };
        let hub = Hub::new(applied.revision, context.watch_budget.clone(), Bounds::default(), 1);
        Arc::new(Replica::new(group, applier, read_state, Arc::new(hub)))
    }

    fn set_role(&self, replica: &Replica, role: Role, term: Term) {
        let change = RoleChange { group: replica.group, term, role, leader: None, sole_voter: false };
        replica.set_role(change, None, self.context().clock.now());
    }

    /// The first entry of a log.
    fn creation(&self) -> Entry {
        entry(1, 1, vec![Operation::create(self.module, "m".into())])
    }

    /// A job for which no client waits.
    fn job(&self, entries: Vec<Entry>) -> Job {
        let entries =
            entries.into_iter().map(|entry| CommittedEntry { entry, waiters: Vec::new() }).collect();
        Job { snapshot: None, entries, since_ns: self.context().clock.elapsed_ns() }
    }
}

fn entry(index: u64, term: u64, operations: Vec<Operation>) -> Entry {
    let batch = Batch { time_ms: index, operations, begins_term: false, version: ClusterVersion::NEWEST.0 };
    Entry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Batch,
        data: batch.encode_to_vec().into(),
    }
}

fn command(text: &str) -> Operation {
    Operation::command(Bytes::copy_from_slice(text.as_bytes()))
}

async fn until(goal: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), waiting).await.expect(goal);
}
