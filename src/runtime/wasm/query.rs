//! Runs the queries of a stored machine, each in a pristine instance, and keeps a few rewound ones ready.
//!
//! Each query has its own budget of fuel and time. Nothing here waits: every calling thread runs its query at
//! once.
//!
//! There is one exception. If a machine shares its instances, and its component declares that it checks its
//! caches, then queries keep their globals, unless they ask for their user. Memory, tables and handles that
//! such a guest leaks accumulate, so a query that fails in a used instance is repeated in a pristine one.

use std::sync::Arc;

use parking_lot::Mutex;

use super::factory::{FreshReason, InstanceFactory};
use super::instance::{Budget, Live};
use super::limits::{IDLE_INSTANCE_BYTES, InstancePermit};
use super::parts::continue_query;
use crate::error::Fault;
use crate::id::Revision;
use crate::limit::Permit;
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView};
use crate::machine::isolation::InstanceRule;
use crate::machine::observation::{OBSERVABLE, OBSERVE_QUERY};
use crate::machine::view::MemoryView;

/// Maximum number of idle instances of one machine. The engine limits them for all machines together.
const IDLE_MAX: usize = 16;

/// An instance is dropped if it has had no query for this much of the machine's time.
const IDLE_MS_MAX: u64 = 1_000;

/// A shared instance serves this many queries, which limits how much a guest can leak.
const USES_MAX: u32 = 4_096;

/// It also serves for only this much of the machine's time: a guest may have cached a result that depends on
/// the time.
const AGE_MS_MAX: u64 = 1_000;

/// A shared instance that has grown by more is dropped: beside such a query, a new instance costs little.
const GROWTH_BYTES_MAX: usize = 64 << 20;

/// The budget for the question whether a guest can be observed. A busy computer must not change the result.
const PROBE_BUDGET: Budget = Budget { fuel: 100_000_000, epoch_ticks: u64::MAX };

/// The idle instances of one machine.
pub struct QueryPool {
    factory: InstanceFactory,
    /// Whether the guest compares its caches with the store, so that an instance can serve several states.
    checks_caches: bool,
    is_observable: bool,
    idle: Mutex<Vec<Warm>>,
}

/// An instance of the pool.
struct Warm {
    live: Live,
    place: IdlePlace,
}

/// The pool's record of an instance.
struct IdlePlace {
    /// `None` while the instance is pristine.
    shared: Option<SharedUse>,
    /// The time of its last query.
    used_ms: u64,
    /// The size of its memories when it was new.
    initial_bytes: usize,
    /// The permit to keep it.
    permit: Option<InstancePermit>,
    /// The bytes that it counts, with their permit.
    memory: Option<(usize, Permit)>,
}

/// The queries that have left their globals in an instance.
#[derive(Clone, Copy)]
struct SharedUse {
    count: u32,
    /// The time of the first.
    began_ms: u64,
    /// Changes with a rollback, after which a guest's own counter may stand for another state.
    history_first: Revision,
}

impl QueryPool {
    pub(super) fn new(factory: InstanceFactory) -> QueryPool {
        QueryPool { factory, checks_caches: false, is_observable: false, idle: Mutex::default() }
    }

    /// Sets whether queries keep their globals while the machine shares its instances.
    pub fn with_checked_caches(self, checks_caches: bool) -> QueryPool {
        QueryPool { checks_caches, ..self }
    }

    /// Asks a typed guest whether its queries can take a blank position.
    pub fn probed(self) -> Result<QueryPool, Fault> {
        let view = QueryView { index: 0, time: 0, revision: 1 };
        let call_state =
            CallState::for_query(Arc::new(MemoryView::default()), view, &AppliedState::default());
        let is_observable = match self.query_once(call_state, view, OBSERVE_QUERY, PROBE_BUDGET).1 {
            Ending::Answer(answer) => answer == OBSERVABLE,
            Ending::Fault(fault) => return Err(fault),
            Ending::Refused(_) | Ending::Trapped(_) | Ending::Exhausted(_) => false,
        };
        Ok(QueryPool { is_observable, ..self })
    }

    /// Whether the guest has said that its queries can take a blank position.
    pub fn is_observable(&self) -> bool {
        self.is_observable
    }

    /// Runs one query. After `Exhausted`, it is safe to run it again with a larger budget.
    pub fn query(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let pristine = |call_state| self.query_once(call_state, view, request, budget);
        let first = match self.checks_caches.then(|| call_state.instance_rule()) {
            Some(Ok(InstanceRule::Shared)) => self.query_shared(call_state, view, request, budget),
            Some(Err(fault)) => (call_state, Ending::Fault(fault)),
            Some(Ok(_)) | None => pristine(call_state),
        };
        continue_query(first, pristine)
    }

    /// Like [`query`](Self::query), but never in a shared instance.
    pub fn query_pristine(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let pristine = |call_state| self.query_once(call_state, view, request, budget);
        continue_query(pristine(call_state), pristine)
    }

    /// Runs one part of a query, in a pristine instance.
    pub fn query_once(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let mut warm = match self.take_pristine() {
            Ok(warm) => warm,
            Err(fault) => return (call_state, Ending::Fault(fault)),
        };
        let (call_state, ending) = warm.live.query(call_state, view, request, budget);
        self.rewind_and_keep(warm, view.time);
        (call_state, ending)
    }

    /// Runs the first part of a query in an instance that keeps its globals.
    fn query_shared(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let history_first = call_state.history_first();
        let is_current = |shared: SharedUse| {
            shared.history_first == history_first && shared.began_ms.abs_diff(view.time) <= AGE_MS_MAX
        };
        let used = self.take(|shared| shared.is_some_and(is_current));
        let mut warm = match used.map_or_else(|| self.take_pristine(), Ok) {
            Ok(warm) => warm,
            Err(fault) => return (call_state, Ending::Fault(fault)),
        };
        let (mut call_state, ending) = warm.live.query(call_state, view, request, budget);

        let before = warm.place.shared.unwrap_or(SharedUse { count: 0, began_ms: view.time, history_first });
        let count = before.count + 1;
        let was_full = warm.live.was_full();
        if warm.live.is_alive() && !was_full && !call_state.was_user_asked() && count < USES_MAX {
            warm.place.shared = Some(SharedUse { count, ..before });
            self.keep(warm, view.time);
        } else {
            self.rewind_and_keep(warm, view.time);
        }

        let is_own_failure = count == 1 || matches!(ending, Ending::Exhausted(_) | Ending::Fault(_));
        if !is_own_failure && (was_full || matches!(ending, Ending::Trapped(_))) {
            drop(call_state.take_log_lines());
            return self.query_once(call_state, view, request, budget);
        }
        (call_state, ending)
    }

    /// Drops the idle instances.
    pub fn cool(&self) {
        self.idle.lock().clear();
    }

    /// Drops the instances that have been idle for too long at `time_ms`.
    pub fn expire(&self, time_ms: u64) {
        let is_old = |warm: &mut Warm| warm.place.used_ms.abs_diff(time_ms) > IDLE_MS_MAX;
        let _dropped_after_the_lock = Vec::from_iter(self.idle.lock().extract_if(.., is_old));
        if self.idle.lock().is_empty() {
            self.factory.release_template();
        }
    }

    /// Takes the fitting instance that was used last, whose pages are most likely in the processor's cache.
    fn take(&self, fits: impl Fn(Option<SharedUse>) -> bool) -> Option<Warm> {
        let mut idle = self.idle.lock();
        idle.iter().rposition(|warm| fits(warm.place.shared)).map(|position| idle.remove(position))
    }

    fn take_pristine(&self) -> Result<Warm, Fault> {
        if let Some(warm) = self.take(|shared| shared.is_none()) {
            return Ok(warm);
        }
        let live = self.factory.make()?;
        let initial_bytes = live.memory_bytes();
        Ok(Warm {
            live,
            place: IdlePlace { shared: None, used_ms: 0, initial_bytes, permit: None, memory: None },
        })
    }

    fn rewind_and_keep(&self, Warm { live, place }: Warm, used_ms: u64) {
        if let Some(live) = self.factory.rewound(live) {
            self.keep(Warm { live, place: IdlePlace { shared: None, ..place } }, used_ms);
        }
    }

    fn keep(&self, mut warm: Warm, used_ms: u64) {
        if !self.renew_permits(&mut warm) {
            return self.factory.count_fresh(FreshReason::Room);
        }
        warm.place.used_ms = used_ms;

        let mut idle = self.idle.lock();
        let least_recent = (idle.len() == IDLE_MAX).then(|| idle.remove(0));
        idle.push(warm);
        // Dropping an instance takes time, so the lock goes first.
        drop((idle, least_recent));
    }

    /// Takes the permits for an instance as it is now. Returns whether the node has room for it.
    fn renew_permits(&self, Warm { live, place }: &mut Warm) -> bool {
        let module = &self.factory.module;
        let growth = live.memory_bytes() - place.initial_bytes;
        let bytes = live.private_bytes().max(IDLE_INSTANCE_BYTES) + growth;

        place.memory.take_if(|(counted, _)| *counted != bytes);
        if place.memory.is_none() && growth <= GROWTH_BYTES_MAX {
            place.memory = module.engine().permit_warm_bytes(bytes).map(|permit| (bytes, permit));
        }
        if place.permit.is_none() {
            place.permit = module.engine().permit_warm(module.memories());
        }
        place.memory.is_some() && place.permit.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::isolation::ISOLATION_ROW;
    use crate::machine::view::Table;
    use crate::wasm::LoadedComponent;
    use crate::wasm::testing::*;
    use std::time::Duration;

    const BUDGET: Budget = Budget { fuel: 10_000_000, epoch_ticks: 1_000 };

    fn pool(query: &str) -> QueryPool {
        load(&stored(&guest_text("(global $count (mut i32) (i32.const 0))", "(call $ok)", query)))
            .queries([0; 32])
    }

    /// The call state of a query, for a machine that shares its instances.
    fn sharing(applied_state: &AppliedState) -> CallState {
        let mut rows = MemoryView::default();
        rows.put(Table::Leases, ISOLATION_ROW.into(), InstanceRule::Shared.row());
        CallState::for_query(Arc::new(rows), VIEW, applied_state)
    }

    /// Answers with the number of queries that the instance has run.
    const COUNT: &str = "(global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store (i32.const 128) (global.get $count))
        (call $answer (i32.const 128) (i32.const 4))";

    fn ask(pool: &QueryPool, budget: Budget) -> Ending {
        pool.query(sharing(&AppliedState::default()), VIEW, b"", budget).1
    }

    fn count(pool: &QueryPool) -> u32 {
        u32::from_le_bytes(answer(ask(pool, BUDGET)).try_into().unwrap())
    }

    #[test]
    fn a_shared_instance_is_used_again_up_to_its_limit() {
        let pool = pool(COUNT).with_checked_caches(true);
        for use_number in 1..=USES_MAX {
            assert_eq!(count(&pool), use_number);
        }
        assert_eq!(count(&pool), 1);
        pool.cool();
        assert_eq!(count(&pool), 1);
    }

    #[test]
    fn a_query_begins_pristine_unless_the_machine_shares_and_the_guest_checks_its_caches() {
        let counts = |pool: &QueryPool, begin: &dyn Fn() -> CallState| {
            [(); 3].map(|()| answer(pool.query(begin(), VIEW, b"", BUDGET).1)[0])
        };
        let shared = || sharing(&AppliedState::default());
        assert_eq!(counts(&pool(COUNT), &query_frame), [1, 1, 1]);
        assert_eq!(counts(&pool(COUNT), &shared), [1, 1, 1]);

        let checking = pool(COUNT).with_checked_caches(true);
        assert_eq!(counts(&checking, &shared), [1, 2, 3]);
        assert_eq!(counts(&checking, &query_frame), [1, 1, 1], "after the end of the sharing");
        assert_eq!(answer(checking.query_once(shared(), VIEW, b"", BUDGET).1)[0], 1);
        let forked = AppliedState { history_first: Revision(9), ..AppliedState::default() };
        assert_eq!(counts(&checking, &|| sharing(&forked)), [1, 2, 3], "after a rollback");
    }

    #[test]
    fn an_idle_instance_is_dropped_after_a_second() {
        let pool = pool(COUNT).with_checked_caches(true);
        assert_eq!(count(&pool), 1);
        pool.expire(VIEW.time + IDLE_MS_MAX);
        assert_eq!(count(&pool), 2);
        pool.expire(VIEW.time + IDLE_MS_MAX + 1);
        assert_eq!(count(&pool), 1);
    }

    #[test]
    fn a_shared_instance_serves_for_a_second_and_never_after_asking_for_its_user() {
        let count_at = |pool: &QueryPool, time| {
            answer(pool.query(sharing(&AppliedState::default()), QueryView { time, ..VIEW }, b"", BUDGET).1)
                [0]
        };
        let checking = pool(COUNT).with_checked_caches(true);
        assert_eq!([0, 900, 1_000, 1_001].map(|time| count_at(&checking, time)), [1, 2, 3, 1]);

        let items = r#"(import "statehouse:machine/identity@0.1.0" "user" (func $user (param i32)))
            (global $count (mut i32) (i32.const 0))"#;
        let query = format!("(call $user (i32.const 200)) {COUNT}");
        let asking = load(&component_of(&guest_text(items, "(call $ok)", &query), &[], "stored-extended"));
        let asking = asking.queries([0; 32]).with_checked_caches(true);
        assert_eq!([0, 0].map(|time| count_at(&asking, time)), [1, 1]);
    }

    /// Grants the request as the verdict. The second part runs `rest`.
    fn guest_with_access(rest: &str) -> LoadedComponent {
        let items = r#"(import "statehouse:machine/identity@0.1.0" "user" (func $user (param i32)))
            (import "statehouse:machine/access@0.1.0" "grant-access" (func $grant (param i32 i32)))
            (import "statehouse:machine/access@0.1.0" "current-verdict" (func $verdict (param i32)))
            (global $count (mut i32) (i32.const 0))"#;
        let query = format!(
            "(call $verdict (i32.const 200))
            (if (i32.eqz (i32.load8_u (i32.const 200))) (then
                (global.set $count (i32.const 100))
                (call $grant (local.get $at) (local.get $length))
                (return (call $answer (local.get $at) (local.get $length)))))
            {rest}"
        );
        load(&component_of(&guest_text(items, "(call $ok)", &query), &[], "stored-extended"))
    }

    #[test]
    fn a_second_part_begins_pristine() {
        let module = guest_with_access(COUNT);
        for checks_caches in [false, true] {
            let pool = module.queries([0; 32]).with_checked_caches(checks_caches);
            assert_eq!([(); 3].map(|()| count(&pool)), [1, 1, 1]);
        }
        let mut instance = module.guest([0; 32], Default::default()).instance().unwrap();
        assert_eq!(answer(instance.query(query_frame(), VIEW, b"x").1)[0], 1);
    }

    #[test]
    fn a_second_part_gets_its_verdict_and_can_neither_ask_for_the_user_nor_grant() {
        let run = |rest: &str, verdict: &[u8]| {
            guest_with_access(rest)
                .queries([0; 32])
                .query(query_frame().with_user("ann"), VIEW, verdict, BUDGET)
                .1
        };
        let (echo, longest) =
            ("(call $answer (i32.load (i32.const 204)) (i32.load (i32.const 208)))", [7; 1_024]);
        assert_eq!(answer(run(echo, &longest)), longest);
        for (rest, verdict, reason) in [
            (echo, &[7; 1_025][..], "bytes of a verdict: 1025, at most 1024"),
            ("(call $user (i32.const 300)) (call $ok)", b"x", "after its access function"),
            ("(call $grant (i32.const 0) (i32.const 1)) (call $ok)", b"x", "in the second part"),
        ] {
            let Ending::Trapped(why) = run(rest, verdict) else { panic!("{rest} did not trap") };
            assert!(why.contains(reason), "{why}");
        }
    }

    #[test]
    fn a_shared_instance_is_replaced_after_a_trap_or_an_overrun() {
        // The third query of each instance traps, and is repeated in another one.
        let pool =
            pool(&format!("(if (i32.eq (global.get $count) (i32.const 2)) (then unreachable)) {COUNT}"))
                .with_checked_caches(true);
        assert_eq!([(); 5].map(|()| count(&pool)), [1, 2, 1, 1, 2]);
        assert!(matches!(ask(&pool, Budget { fuel: 5, ..BUDGET }), Ending::Exhausted(_)));
        assert_eq!(count(&pool), 1);
    }

    #[test]
    fn a_query_that_loops_is_stopped_by_fuel_or_time() {
        let pool = pool("(loop (br 0)) unreachable");
        let Ending::Exhausted(why) = ask(&pool, BUDGET) else { panic!("it did not run out of fuel") };
        assert!(why.contains("fuel"), "{why}");
        let Ending::Exhausted(why) = ask(&pool, Budget::of_time(Duration::from_millis(20))) else {
            panic!("it did not run out of time")
        };
        assert!(why.contains("time"), "{why}");
    }

    /// A guest that leaks 1 MiB with each query uses up its 256 MiB long before the instance is replaced
    /// because of its number of queries. No client notices, whether the guest then traps or refuses.
    #[test]
    fn a_query_does_not_fail_because_earlier_ones_used_up_the_instance() {
        let full = "(call $refuse (i32.const 7) (i32.const 0) (i32.const 0))";
        let memory = "(i32.eq (i32.const -1) (memory.grow (i32.const 16)))";
        let table = "(i32.eq (i32.const -1) (table.grow $leak (ref.null func) (i32.const 500)))";
        for (grown, fails) in [(memory, "unreachable"), (memory, full), (table, "unreachable"), (table, full)]
        {
            let query = format!("(if {grown} (then (return {fails}))) (call $ok)");
            let items = "(table $leak 1 funcref)";
            let pool = load(&stored(&guest_text(items, "(call $ok)", &query)))
                .queries([0; 32])
                .with_checked_caches(true);
            for number in 0..600 {
                let ending = ask(&pool, BUDGET);
                assert!(matches!(ending, Ending::Answer(_)), "query {number} of {query}: {ending:?}");
            }
        }
    }

    #[test]
    fn a_query_out_of_memory_says_so() {
        let pool = pool(
            "(if (i32.eq (i32.const -1) (memory.grow (i32.const 60000))) (then unreachable)) (call $ok)",
        );
        let Ending::Trapped(why) = ask(&pool, BUDGET) else { panic!("the guest got the memory") };
        assert!(why.contains("more memory than the 268435456 bytes"), "{why}");
    }

    #[test]
    fn many_threads_ask_at_the_same_time() {
        let pool = pool(COUNT);
        let answers = std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..4).map(|_| scope.spawn(|| (0..200).map(|_| count(&pool)).collect::<Vec<_>>())).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
        });
        assert_eq!(answers, [1; 800]);
        assert!(pool.idle.lock().len() <= 4);
    }
}
