//! Tests of the catalog's commands, which check the stored rows and the in-memory copy.

mod balance;
mod issuers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use prost::Message;

use super::record::ReplicaRecord;
use super::*;
use crate::access::{
    self, Enable, GrantChange, Membership, ROOT, Right, RoleGrant, RulesChange, SECRET_BYTES, UserLimits,
    UserRecord,
};
use crate::error::Fault;
use crate::id::{GroupId, Index, NodeId};
use crate::machine::apply::{self, Applied};
use crate::machine::batch::{AppliedState, Batch, Operation};
use crate::machine::call::limits::SCAN_BYTES;
use crate::machine::outcome::Outcome;
use crate::machine::view::{Direction, MemoryView, Span, Table, View, Visitor};

/// The catalog's state machine on an in-memory view, with the node's copy of the catalog.
#[derive(Default)]
struct Bench {
    applied_state: AppliedState,
    rows: MemoryView,
    copy: Catalog,
    /// The same, made as a node makes it. A reader holds every third copy for a while.
    shared: Arc<Catalog>,
    spares: SpareCopies,
    held: Arc<Catalog>,
}

impl Bench {
    fn new() -> Bench {
        let mut bench = Bench::default();
        bench.operation(Operation::create(CATALOG_MODULE, Bytes::new()));
        bench
    }

    /// A cluster of the nodes 1 to `nodes`, with a module.
    fn of_nodes(nodes: u64) -> Bench {
        let mut bench = Bench::new();
        (1..=nodes).for_each(|node| drop(bench.add_node(node)));
        let digest = Digest::of(b"m").0.to_vec();
        bench.change(Change::RegisterModule(ModuleRecord { digest, ..Default::default() }));
        bench
    }

    /// The effects of the next batch on `view`.
    fn apply(&self, operations: Vec<Operation>, view: Arc<dyn View>) -> Applied {
        let batch = Batch { time_ms: 5, operations, ..Batch::default() };
        let index = self.applied_state.index.next();
        apply::stored(&self.applied_state, index, &batch, view, &mut CatalogGuest).unwrap()
    }

    fn operation(&mut self, operation: Operation) -> Outcome {
        let applied = self.apply(vec![operation], Arc::new(self.rows.clone()));
        self.applied_state = applied.head;
        self.copy.absorb(&applied.writes).unwrap();
        self.shared = Arc::new(self.spares.next(self.shared.clone(), &applied.writes).unwrap().0);
        assert_eq!(*self.shared, self.copy);
        if applied.head.index.0.is_multiple_of(3) {
            self.held = self.shared.clone();
        }
        self.rows.absorb(&applied.writes);
        assert_eq!(Catalog::load(&self.rows).unwrap(), self.copy);
        self.assert_indexed();
        applied.outcomes[0].outcome.clone()
    }

    /// Checks the replica counts and the names by group against a scan of all machines.
    fn assert_indexed(&self) {
        let (mut counts, mut names) = (BTreeMap::<u64, u64>::new(), BTreeMap::new());
        for record in self.copy.machines.values() {
            let staying = record.replicas.iter().filter(|replica| !replica.leaving);
            staying.for_each(|replica| *counts.entry(replica.node).or_default() += 1);
            names.insert(record.group, record.name.clone().into_bytes());
        }
        let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().unwrap());
        let rows = |prefix| self.rows.rows().filter(move |(_, key, _)| key[0] == prefix);
        let counted: BTreeMap<_, _> =
            rows(keys::REPLICA_COUNTS).map(|(_, key, value)| (number(&key[1..]), number(value))).collect();
        let named: BTreeMap<_, _> =
            rows(keys::NAMES).map(|(_, key, value)| (number(&key[1..]), value.to_vec())).collect();
        assert_eq!((counted, named), (counts, names));
    }

    fn change(&mut self, change: Change) -> Outcome {
        self.operation(Operation::command(change.command()))
    }

    fn create(&mut self, name: &str, replicas_wanted: u32) -> Outcome {
        self.change(creation(name, replicas_wanted))
    }

    fn add_node(&mut self, node: u64) -> Outcome {
        let (name, peer_address) = (format!("n{node}"), format!("host-{node}:7071"));
        self.change(Change::AddNode(NodeRecord { node, name, peer_address, ..Default::default() }))
    }

    fn access(&mut self, action: RulesChange) -> Outcome {
        self.change(Change::Access(access::Change { action: Some(action) }))
    }

    fn add_user(&mut self, name: &str, roles: &[&str]) -> Outcome {
        let roles = roles.iter().map(ToString::to_string).collect();
        self.access(RulesChange::AddUser(UserRecord { name: name.into(), roles, ..Default::default() }))
    }

    fn gone(&mut self, group: u64, replica: u64) {
        let gone = self.change(Change::ReplicaGone(ReplicaGone { group, replica }));
        assert_eq!(gone, Outcome::Ok(Bytes::new()));
    }

    /// (node, leaving) of a machine's replicas.
    fn places(&self, name: &str) -> Vec<(u64, bool)> {
        self.copy.machines[name].replicas.iter().map(|replica| (replica.node, replica.leaving)).collect()
    }

    fn node(&self, node: u64) -> &NodeRecord {
        &self.copy.nodes[&NodeId(node)]
    }
}

fn creation(name: &str, replicas_wanted: u32) -> Change {
    let (name, module) = (name.to_owned(), Digest::of(b"m").0.to_vec());
    Change::CreateMachine(MachineRecord { name, module, replicas_wanted, ..Default::default() })
}

#[track_caller]
fn assert_refused(outcome: Outcome, code: RefusalCode) {
    let is_refused = matches!(&outcome, Outcome::Refused(refusal) if refusal.code == code as u32);
    assert!(is_refused, "{code:?} was expected, not {outcome:?}");
}

#[test]
fn groups_are_never_used_twice() {
    let mut bench = Bench::of_nodes(1);
    bench.create("a", 1);
    assert_eq!(bench.copy.machines["a"].group, 1);
    bench.change(Change::RemoveMachine(1));
    assert!(bench.copy.machines.is_empty());
    bench.create("a", 1);
    assert_eq!(bench.copy.machines["a"].group, 2);
    assert_eq!(bench.copy.machine_of(GroupId(2)).unwrap().name, "a");
}

#[test]
fn a_catalog_of_an_earlier_version_is_indexed_once() {
    let mut bench = Bench::of_nodes(4);
    bench.create("a", 3);
    bench.create("b", 1);
    let index = |prefix: u8| [keys::REPLICA_COUNTS, keys::NAMES, keys::INDEXED[0]].contains(&prefix);
    let keys: Vec<_> = bench.rows.rows().map(|(table, key, _)| (table, key.to_vec())).collect();
    let keys: Vec<_> = keys.into_iter().filter(|(_, key)| index(key[0])).collect();
    assert_eq!(keys.len(), 4 + 2 + 1);
    keys.into_iter().for_each(|(table, key)| bench.rows.put(table, key, None));
    bench.create("c", 2);
    assert_eq!(bench.places("c"), [(1, false), (2, false)]);
}

/// Counts the rows that are read.
struct Counting {
    rows: MemoryView,
    seen: AtomicUsize,
}

impl View for Counting {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.seen.fetch_add(1, Ordering::Relaxed);
        self.rows.get(table, key)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        self.rows.scan(table, span, direction, &mut |key, value| {
            self.seen.fetch_add(1, Ordering::Relaxed);
            visit(key, value)
        })
    }
}

#[test]
fn one_more_machine_costs_the_same_however_many_there_are() {
    let mut bench = Bench::of_nodes(3);
    let seen = |bench: &Bench| {
        let changes = [
            creation("new", 3),
            Change::MachineReady(1),
            Change::ReplicaGone(ReplicaGone { group: 1, replica: 99 }),
            Change::RemoveMachine(1),
        ];
        let operations = changes.map(|change| Operation::command(change.command())).into();
        let view = Arc::new(Counting { rows: bench.rows.clone(), seen: AtomicUsize::new(0) });
        let applied = bench.apply(operations, view.clone());
        assert!(applied.outcomes.iter().all(|first| matches!(first.outcome, Outcome::Ok(_))));
        view.seen.load(Ordering::Relaxed)
    };
    bench.create("m0", 3);
    let few = seen(&bench);
    (1..200).for_each(|number| drop(bench.create(&format!("m{number}"), 3)));
    assert_eq!(seen(&bench), few);
}

#[test]
fn a_machine_becomes_ready() {
    let mut bench = Bench::of_nodes(1);
    bench.create("a", 1);
    assert!(!bench.copy.machines["a"].ready);
    bench.change(Change::MachineReady(1));
    assert!(bench.copy.machines["a"].ready);
}

#[test]
fn names_modules_and_numbers_of_replicas_are_checked() {
    let mut bench = Bench::new();
    assert_refused(bench.create("a", 1), RefusalCode::UnknownModule);
    let mut bench = Bench::of_nodes(1);
    assert_refused(bench.create("Bad name", 1), RefusalCode::BadName);
    assert_refused(bench.create(&"x".repeat(64), 1), RefusalCode::BadName);
    assert_refused(bench.create("a", 0), RefusalCode::Malformed);
    assert_refused(bench.create("a", REPLICAS_MAX + 1), RefusalCode::Malformed);
    bench.create("a", 1);
    assert_refused(bench.create("a", 1), RefusalCode::NameTaken);
    let garbage = bench.operation(Operation::command(Bytes::from_static(b"\xff")));
    assert_refused(garbage, RefusalCode::Malformed);
}

#[test]
fn the_first_node_has_the_founding_replica() {
    let bench = Bench::of_nodes(2);
    assert_eq!(bench.node(1).replica(), FOUNDER);
    assert_eq!(bench.node(2).replica().0, 2);
}

#[test]
fn replicas_go_where_the_fewest_are() {
    let mut bench = Bench::of_nodes(4);
    bench.create("a", 3);
    assert_eq!(bench.places("a"), [(1, false), (2, false), (3, false)]);
    bench.create("b", 2);
    assert_eq!(bench.places("b"), [(4, false), (1, false)]);
    let founders = &bench.copy.machines["a"].founders;
    let replicas: Vec<u64> = bench.copy.machines["a"].replicas.iter().map(|r| r.replica).collect();
    assert_eq!(*founders, replicas);
}

#[test]
fn machines_grow_to_their_wanted_replica_count_as_nodes_join() {
    let mut bench = Bench::of_nodes(1);
    bench.create("a", 3);
    assert_eq!(bench.places("a"), [(1, false)]);
    bench.add_node(2);
    bench.add_node(3);
    bench.add_node(4);
    assert_eq!(bench.places("a"), [(1, false), (2, false), (3, false)]);
    assert_eq!(bench.copy.machines["a"].founders.len(), 1, "the founders stay the same");
}

#[test]
fn machines_beyond_the_first_page_of_a_scan_also_follow_the_nodes() {
    let mut bench = Bench::of_nodes(1);
    let names = Vec::from_iter((0..20).map(|number| format!("m{number}")));
    for name in &names {
        let Change::CreateMachine(record) = creation(name, 3) else { unreachable!() };
        let configuration = vec![0; SCAN_BYTES / 16].into();
        bench.change(Change::CreateMachine(MachineRecord { configuration, ..record }));
    }
    bench.add_node(2);
    names.iter().for_each(|name| assert_eq!(bench.places(name), [(1, false), (2, false)]));
}

#[test]
fn a_known_node_that_moved_keeps_its_replica() {
    let mut bench = Bench::of_nodes(2);
    let before = bench.node(2).clone();
    let moved = NodeRecord {
        node: 2,
        name: "n2".into(),
        peer_address: "elsewhere:1".into(),
        version: "9".into(),
        ..Default::default()
    };
    bench.change(Change::AddNode(moved));
    let after = bench.node(2);
    assert_eq!((after.replica, after.voter, &*after.peer_address), (before.replica, true, "elsewhere:1"));
    assert_eq!(after.version, "9");
}

#[test]
fn names_and_addresses_of_nodes_are_distinct() {
    let mut bench = Bench::of_nodes(2);
    let node = |name: &str, peer_address: &str| {
        let (name, peer_address) = (name.into(), peer_address.into());
        Change::AddNode(NodeRecord { node: 9, name, peer_address, ..Default::default() })
    };
    assert_refused(bench.change(node("n1", "x:1")), RefusalCode::NameTaken);
    assert_refused(bench.change(node("n9", "host-1:7071")), RefusalCode::AddressTaken);
    assert!(matches!(bench.change(node("n9", "x:1")), Outcome::Ok(_)));
}

#[test]
fn a_node_leaves_when_all_its_replicas_are_gone_and_never_comes_back() {
    let mut bench = Bench::of_nodes(4);
    bench.create("a", 3);
    bench.change(Change::RemoveNode(1));
    assert_eq!(bench.places("a"), [(1, true), (2, false), (3, false), (4, false)]);
    assert!(bench.node(1).leaving);
    let left = bench.copy.machines["a"].replicas[0].replica;
    bench.gone(1, left);
    assert_eq!(bench.places("a"), [(2, false), (3, false), (4, false)]);
    bench.gone(0, FOUNDER.0);
    assert!(!bench.copy.nodes.contains_key(&NodeId(1)) && bench.copy.removed.contains(&NodeId(1)));
    assert_refused(bench.add_node(1), RefusalCode::NodeRemoved);
    // Repeated commands do nothing.
    assert_eq!(bench.change(Change::RemoveNode(1)), Outcome::Ok(Bytes::new()));
    bench.gone(1, left);
}

#[test]
fn only_replicas_that_are_to_leave_can_be_gone() {
    let mut bench = Bench::of_nodes(3);
    bench.create("a", 3);
    let before = bench.places("a");
    let replica = bench.copy.machines["a"].replicas[0].replica;
    bench.gone(1, replica);
    bench.gone(0, FOUNDER.0);
    assert_eq!(bench.places("a"), before);
    assert!(bench.copy.nodes.contains_key(&NodeId(1)));
}

#[test]
fn a_replica_that_left_a_node_makes_room_for_a_new_one_under_a_new_id() {
    let mut bench = Bench::of_nodes(2);
    bench.create("a", 2);
    let first: Vec<ReplicaRecord> = bench.copy.machines["a"].replicas.clone();
    bench.change(Change::RemoveNode(2));
    bench.gone(1, first[1].replica);
    bench.add_node(3);
    let now = &bench.copy.machines["a"].replicas;
    assert_eq!((now.len(), now[1].node), (2, 3));
    assert!(first.iter().all(|old| old.replica != now[1].replica));
}

#[test]
fn the_last_node_cannot_go_and_unknown_ones_are_named() {
    let mut bench = Bench::of_nodes(2);
    assert_refused(bench.change(Change::RemoveNode(7)), RefusalCode::UnknownNode);
    bench.change(Change::RemoveNode(1));
    assert_refused(bench.change(Change::RemoveNode(2)), RefusalCode::LastNode);
}

#[test]
fn seven_nodes_vote_and_a_free_vote_goes_to_the_oldest_learner() {
    let mut bench = Bench::of_nodes(9);
    let voters = |bench: &Bench| -> Vec<u64> {
        bench.copy.nodes.values().filter(|node| node.voter && !node.leaving).map(|node| node.node).collect()
    };
    assert_eq!(voters(&bench), [1, 2, 3, 4, 5, 6, 7]);
    assert_refused(bench.change(Change::PromoteNode(9)), RefusalCode::VotersFull);
    bench.change(Change::RemoveNode(3));
    assert_eq!(voters(&bench), [1, 2, 4, 5, 6, 7, 8]);
    assert_eq!(bench.change(Change::PromoteNode(8)), Outcome::Ok(Bytes::new()));
    assert_refused(bench.change(Change::PromoteNode(33)), RefusalCode::UnknownNode);
}

#[test]
fn creating_a_machine_returns_its_placement() {
    let mut bench = Bench::of_nodes(3);
    let Outcome::Ok(answer) = bench.create("a", 3) else { panic!("it was refused") };
    let record = MachineRecord::decode(answer).unwrap();
    assert_eq!(record, *bench.copy.machines["a"]);
    let replica = record.replica_on(NodeId(2)).unwrap();
    assert_eq!(replica.0, record.replicas[1].replica);
    assert_eq!(record.replica_on(NodeId(9)), None);
}

fn membership(user: &str, role: &str) -> Membership {
    Membership { user: user.into(), role: role.into() }
}

#[test]
fn somebody_can_always_change_the_rules_while_they_are_enabled() {
    let mut bench = Bench::new();
    let enable = |first: Option<&str>| {
        let first = first.map(|name| UserRecord { name: name.into(), ..Default::default() });
        RulesChange::Enable(Enable { secret: vec![1; SECRET_BYTES], first })
    };
    assert_refused(bench.access(enable(None)), RefusalCode::LastAdministrator);
    assert!(!bench.copy.rules.settings.enabled);
    assert_eq!(bench.access(enable(Some("ann"))), Outcome::Ok(Bytes::new()));
    assert!(bench.copy.rules.settings.enabled);
    assert_eq!(bench.copy.rules.users["ann"].roles, [ROOT]);

    let last = RefusalCode::LastAdministrator;
    assert_refused(bench.access(RulesChange::RemoveUser("ann".into())), last);
    assert_refused(bench.access(RulesChange::RevokeRole(membership("ann", ROOT))), last);
    assert_refused(bench.access(RulesChange::RemoveRole(ROOT.into())), last);
    bench.add_user("bob", &[]);
    bench.access(RulesChange::GrantRole(membership("bob", ROOT)));
    assert_eq!(bench.access(RulesChange::RemoveUser("ann".into())), Outcome::Ok(Bytes::new()));
    assert_refused(bench.access(RulesChange::RemoveUser("bob".into())), last);
    bench.access(RulesChange::Disable(()));
    assert_eq!(bench.access(RulesChange::RemoveUser("bob".into())), Outcome::Ok(Bytes::new()));
    assert_eq!(bench.copy.rules.settings.users, 0);
}

#[test]
fn a_limit_stays_until_another_one_or_zero_is_given() {
    let mut bench = Bench::new();
    let limits = |user: &str, command_rate, watches_max| {
        RulesChange::LimitUser(UserLimits {
            user: user.into(),
            command_rate,
            watches_max,
            ..Default::default()
        })
    };
    assert_refused(bench.access(limits("ann", Some(1), None)), RefusalCode::UnknownUser);
    bench.add_user("ann", &[]);
    for (rate, watches, present) in [
        (Some(5), None, (Some(5), None)),
        (None, Some(7), (Some(5), Some(7))),
        (Some(0), Some(8), (None, Some(8))),
    ] {
        bench.access(limits("ann", rate, watches));
        let ann = &bench.copy.rules.users["ann"];
        assert_eq!((ann.command_rate, ann.watches_max), present);
    }
}

#[test]
fn users_have_only_roles_that_exist() {
    let mut bench = Bench::new();
    assert_refused(bench.add_user("ann", &["team"]), RefusalCode::UnknownRole);
    bench.access(RulesChange::AddRole("team".into()));
    bench.add_user("ann", &["team", "team"]);
    assert_eq!(bench.copy.rules.users["ann"].roles, ["team"]);
    assert_refused(bench.add_user("ann", &[]), RefusalCode::NameTaken);
    assert_refused(bench.access(RulesChange::AddRole("team".into())), RefusalCode::NameTaken);
    assert_refused(bench.add_user("", &[]), RefusalCode::BadName);
    assert_refused(bench.access(RulesChange::GrantRole(membership("bob", "team"))), RefusalCode::UnknownUser);
    assert_refused(bench.access(RulesChange::RevokeRole(membership("ann", "x"))), RefusalCode::UnknownRole);
    bench.access(RulesChange::RemoveRole("team".into()));
    assert!(bench.copy.rules.users["ann"].roles.is_empty() && bench.copy.rules.roles.is_empty());
    assert_refused(bench.access(RulesChange::RemoveRole("team".into())), RefusalCode::UnknownRole);
}

#[test]
fn a_new_password_revokes_the_tokens_of_its_user_alone() {
    let mut bench = Bench::new();
    bench.add_user("ann", &[]);
    bench.add_user("bob", &[]);
    let since = |bench: &Bench, name: &str| bench.copy.rules.users[name].tokens_since;
    let before = (since(&bench, "ann"), since(&bench, "bob"));
    let password = UserRecord { name: "ann".into(), password: "hash".into(), ..Default::default() };
    bench.access(RulesChange::SetPassword(password));
    assert!(since(&bench, "ann") > before.0 && since(&bench, "bob") == before.1);
    bench.access(RulesChange::RevokeTokens("bob".into()));
    assert_eq!(since(&bench, "bob"), bench.copy.rules.settings.revision);
    assert_eq!(bench.copy.rules.users["ann"].password, "hash");
}

#[test]
fn grants_are_added_once_and_checked() {
    let mut bench = Bench::new();
    bench.access(RulesChange::AddRole("team".into()));
    let grant = |right: Right| RoleGrant { right: right.into(), machine: "kv".into(), ..Default::default() };
    let change = |remove: Vec<RoleGrant>, add: Vec<RoleGrant>| {
        RulesChange::ChangeGrants(GrantChange { role: "team".into(), remove, add })
    };
    bench.access(change(vec![], vec![grant(Right::Query), grant(Right::Query), grant(Right::Watch)]));
    assert_eq!(bench.copy.rules.roles["team"].grants, [grant(Right::Query), grant(Right::Watch)]);
    bench.access(change(vec![grant(Right::Query)], vec![grant(Right::Lease)]));
    assert_eq!(bench.copy.rules.roles["team"].grants, [grant(Right::Watch), grant(Right::Lease)]);
    assert_refused(bench.access(change(vec![], vec![grant(Right::Upload)])), RefusalCode::Malformed);
    let many = (0..=access::GRANTS_MAX).map(|n| RoleGrant { machine: n.to_string(), ..grant(Right::Query) });
    assert_refused(bench.access(change(vec![], many.collect())), RefusalCode::TooMany);
}

#[test]
fn only_an_unused_module_is_removed_and_only_from_version_8_on() {
    let (mut bench, module) = (Bench::of_nodes(1), Digest::of(b"m"));
    let remove = || Operation::command(RemoveModule::command(module));
    assert_refused(bench.operation(remove()), RefusalCode::Malformed);
    bench.change(Change::RaiseVersion(RemoveModule::VERSION.0));
    bench.create("a", 1);
    bench.operation(remove());
    assert!(bench.copy.modules.contains_key(&module));
    bench.change(Change::RemoveMachine(bench.copy.machines["a"].group));
    bench.operation(remove());
    assert!(bench.copy.modules.is_empty());
}

#[test]
fn a_marked_module_is_removed_unless_it_was_used_or_marked_again_since() {
    let module = Digest::of(b"m");
    let step = |bench: &mut Bench, step, marked_at| {
        bench.operation(Operation::command(RemoveModule::step_command(step, [module], marked_at)));
    };
    let uses: [&dyn Fn(&mut Bench); 5] = [
        &|_| {},
        &|bench| step(bench, RemovalStep::Unmark, Index(0)),
        &|bench| step(bench, RemovalStep::Mark, Index(0)),
        &|bench| {
            let record = ModuleRecord { digest: module.0.to_vec(), ..Default::default() };
            bench.change(Change::RegisterModule(record));
        },
        &|bench| {
            bench.create("a", 1);
            bench.change(Change::RemoveMachine(bench.copy.machines["a"].group));
        },
    ];
    for (number, meanwhile) in uses.into_iter().enumerate() {
        let mut bench = Bench::of_nodes(1);
        bench.change(Change::RaiseVersion(RemoveModule::VERSION.0));
        step(&mut bench, RemovalStep::Mark, Index(0));
        assert!(bench.copy.marked_modules.contains(&module));
        let marked_at = bench.applied_state.index;
        meanwhile(&mut bench);
        step(&mut bench, RemovalStep::Finish, marked_at);
        assert_eq!(bench.copy.modules.contains_key(&module), number > 0, "case {number}");
        assert_eq!(bench.copy.marked_modules.contains(&module), number == 2, "case {number}");
    }
}
