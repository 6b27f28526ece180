//! Runs queries of stored machines in a pool of warm instances. Instances are reused, because a new one costs
//! as much as the rest of a read, and queries need not be deterministic.
//!
//! Each query has its own budget of fuel and time. Memory, tables and handles that a guest leaks accumulate
//! over the queries of an instance, so a query that fails in a used instance is repeated in a new one. An
//! instance is replaced after a trap, after an exceeded budget, when a memory or table is full, or after some
//! thousands of queries. Nothing here waits: every calling thread runs its query at once.
//!
//! A guest may keep data in its globals. So a pool serves one machine, and an instance serves one state of it
//! and one verdict. It serves either one end user, or one anonymous call, or the cluster's users; of those,
//! only one once it has asked for its user. The machine's [`InstanceRule`] can change that.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::instance::{Budget, Live};
use super::limits::InstancePermit;
use super::module::LoadedComponent;
use super::parts::continue_query;
use crate::error::Fault;
use crate::id::Revision;
use crate::limit::Permit;
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView};
use crate::machine::isolation::InstanceRule;
use crate::machine::observation::{OBSERVABLE, OBSERVE_QUERY};
use crate::machine::principal::{CallerKind, Principal};
use crate::machine::view::MemoryView;

/// An instance is replaced after this many queries, which limits how much a guest can leak.
pub const USES_MAX: u32 = 4_096;

/// Maximum number of idle instances of one machine. The engine limits them for all machines together.
const IDLE_MAX: usize = 16;

/// An instance is replaced after this much of the log's time. The host cannot see whether a guest has cached
/// a result that depends on the time.
const AGE_MS_MAX: u64 = 1_000;

/// An idle instance counts its growth, and this much for the pages that it no longer shares with its module.
const INSTANCE_BYTES: usize = 1 << 20;

/// An instance that has grown by more is dropped: beside such a query, a new instance costs little.
const GROWTH_BYTES_MAX: usize = 64 << 20;

/// The budget for the question whether a guest can be observed. A busy computer must not change the result.
const PROBE_BUDGET: Budget = Budget { fuel: 100_000_000, epoch_ticks: u64::MAX };

/// The warm instances of one machine.
pub struct QueryPool {
    module: LoadedComponent,
    seed: [u8; 32],
    memory_bytes_max: usize,
    /// Whether the guest compares its caches with the store, so that an instance can serve several states.
    checks_caches: bool,
    is_observable: bool,
    idle: Mutex<Vec<Warm>>,
}

struct Warm {
    live: Live,
    uses: u32,
    /// The index of its last query, and the time of its first.
    index: u64,
    began_ms: u64,
    /// Changes with a rollback, after which a guest's own counter may stand for another state.
    history_first: Revision,
    /// The only user that it may serve, with the roles and claims; empty for calls without a user.
    user: Option<String>,
    /// The verdict of the second parts that it runs.
    verdict: Option<Bytes>,
    /// The machine's rule at its first query.
    rule: InstanceRule,
    /// The permit to keep this instance warm. Without one, it is dropped after its query.
    place: Option<InstancePermit>,
    /// The size of its memories when it was new.
    initial_bytes: usize,
    /// The growth that the permit covers.
    memory: Option<(usize, Permit)>,
}

impl Warm {
    /// Whether it may run a query of `user`.
    fn admits(&self, user: &str) -> bool {
        match &self.user {
            Some(only) => only == user,
            None => self.rule == InstanceRule::Shared || !Principal::of(user).is_stranger(),
        }
    }

    /// Limits its further use, after a query of `user`.
    fn bind(&mut self, user: &str) {
        let is_bound = match (self.rule, Principal::of(user).kind) {
            (InstanceRule::Isolated, _) | (InstanceRule::SeparateStrangers, CallerKind::Anonymous) => {
                self.place = None;
                return;
            }
            (InstanceRule::SeparateStrangers, CallerKind::EndUser) => true,
            (InstanceRule::SeparateStrangers, CallerKind::Trusted) | (InstanceRule::Shared, _) => {
                self.live.knows_user()
            }
        };
        if is_bound {
            self.user.get_or_insert_with(|| user.to_owned());
        }
    }
}

impl QueryPool {
    pub(super) fn new(module: LoadedComponent, seed: [u8; 32], memory_bytes_max: usize) -> QueryPool {
        QueryPool {
            module,
            seed,
            memory_bytes_max,
            checks_caches: false,
            is_observable: false,
            idle: Mutex::default(),
        }
    }

    /// Sets whether instances stay in use when the state changes.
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

    /// Runs one part of a query, in an instance that serves no other.
    pub fn query_once(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        match Live::make(&self.module, self.seed, self.memory_bytes_max) {
            Ok(mut live) => {
                let (call_state, ending) = live.query(call_state, view, request, budget);
                (call_state, self.explained(ending, &live))
            }
            Err(fault) => (call_state, Ending::Fault(fault)),
        }
    }

    /// Runs one query. After `Exhausted`, it is safe to run it again with a larger budget.
    pub fn query(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let run = |call_state| self.run_part(call_state, view, request, budget);
        continue_query(run(call_state), run)
    }

    fn run_part(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let Some(warm) = self.take(&call_state, view) else {
            return self.run_part_fresh(call_state, view, request, budget);
        };
        let (mut call_state, ending, was_full) = self.query_in(warm, call_state, view, request, budget);
        let is_own_failure = matches!(ending, Ending::Exhausted(_) | Ending::Fault(_));
        if !is_own_failure && (was_full || matches!(ending, Ending::Trapped(_))) {
            drop(call_state.take_log_lines());
            return self.run_part_fresh(call_state, view, request, budget);
        }
        (call_state, ending)
    }

    /// Runs one query in a new instance. For queries that take long anyway: in a used instance, the leftovers
    /// of earlier queries could use up their time.
    pub fn query_fresh(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let run = |call_state| self.run_part_fresh(call_state, view, request, budget);
        continue_query(run(call_state), run)
    }

    fn run_part_fresh(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        match self.make(view, &call_state) {
            Ok(fresh) => {
                let (call_state, ending, _) = self.query_in(fresh, call_state, view, request, budget);
                (call_state, ending)
            }
            Err(fault) => (call_state, Ending::Fault(fault)),
        }
    }

    /// Runs one part of a query in this instance. Also returns whether a memory or table was full.
    fn query_in(
        &self,
        mut warm: Warm,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending, bool) {
        if warm.uses == 0 || warm.index != view.index {
            match call_state.instance_rule() {
                Ok(rule) if warm.uses == 0 || rule == warm.rule => {
                    (warm.rule, warm.index) = (rule, view.index)
                }
                Ok(_) => {
                    let (call_state, ending) = self.run_part_fresh(call_state, view, request, budget);
                    return (call_state, ending, false);
                }
                Err(fault) => return (call_state, Ending::Fault(fault), false),
            }
        }
        let (call_state, ending) = warm.live.query(call_state, view, request, budget);
        warm.uses += 1;
        warm.bind(call_state.packed_user());
        let ending = self.explained(ending, &warm.live);
        let was_full = warm.live.was_full();
        if !was_full {
            self.keep(warm);
        }
        (call_state, ending, was_full)
    }

    /// Names the limit on memory, if that has caused a trap.
    fn explained(&self, ending: Ending, live: &Live) -> Ending {
        match ending {
            Ending::Trapped(why) if live.was_denied_memory() && !self.module.has_heap() => {
                let max = self.memory_bytes_max;
                Ending::Trapped(format!(
                    "the guest asked for more memory than the {max} bytes that its machine may have: {why}"
                ))
            }
            ending => ending,
        }
    }

    /// Drops the idle instances, for a machine that gets few queries.
    pub fn cool(&self) {
        self.idle.lock().clear();
    }

    /// Drops the instances that are too old for a query at `time_ms`.
    pub fn expire(&self, time_ms: u64) {
        let is_old = |warm: &mut Warm| warm.began_ms.abs_diff(time_ms) > AGE_MS_MAX;
        let _dropped_after_the_lock = Vec::from_iter(self.idle.lock().extract_if(.., is_old));
    }

    /// Takes an idle instance that remembers nothing of another state, user or verdict, and drops the
    /// outdated ones.
    fn take(&self, call_state: &CallState, view: QueryView) -> Option<Warm> {
        let user = call_state.packed_user();
        let is_outdated = |warm: &mut Warm| {
            warm.index < view.index && !self.checks_caches
                || warm.began_ms.abs_diff(view.time) > AGE_MS_MAX
                || warm.history_first != call_state.history_first()
        };
        let fits = |warm: &Warm| {
            (self.checks_caches || warm.index == view.index)
                && warm.verdict.as_ref() == call_state.verdict()
                && warm.admits(user)
        };
        let mut idle = self.idle.lock();
        let outdated = Vec::from_iter(idle.extract_if(.., is_outdated));
        let warm = idle.iter().rposition(fits).map(|position| idle.remove(position));
        // Dropping an instance takes time, so the lock goes first.
        drop((idle, outdated));
        warm
    }

    fn keep(&self, mut warm: Warm) {
        let growth = warm.live.memory_bytes().saturating_sub(warm.initial_bytes);
        warm.memory.take_if(|(covered, _)| *covered != growth);
        if warm.memory.is_none() && growth <= GROWTH_BYTES_MAX {
            warm.memory = self
                .module
                .engine()
                .permit_warm_bytes(INSTANCE_BYTES + growth)
                .map(|permit| (growth, permit));
        }
        if warm.memory.is_some() && warm.live.is_alive() && warm.uses < USES_MAX && warm.place.is_some() {
            let mut idle = self.idle.lock();
            // Many users would replace each other's instances before any is used again. If this instance
            // goes instead, the next one gets its memory, which is still in the processor's cache.
            if idle.len() == IDLE_MAX && warm.user.is_some() && warm.uses == 1 {
                return;
            }
            let least_recent = (idle.len() == IDLE_MAX).then(|| idle.remove(0));
            idle.push(warm);
            drop((idle, least_recent));
        }
    }

    fn make(&self, view: QueryView, call_state: &CallState) -> Result<Warm, Fault> {
        let live = Live::make(&self.module, self.seed, self.memory_bytes_max)?;
        let place = self.module.engine().permit_warm(self.module.memories());
        Ok(Warm {
            initial_bytes: live.memory_bytes(),
            memory: None,
            live,
            uses: 0,
            index: view.index,
            began_ms: view.time,
            history_first: call_state.history_first(),
            user: None,
            verdict: call_state.verdict().cloned(),
            rule: InstanceRule::default(),
            place,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::isolation::ISOLATION_ROW;
    use crate::machine::principal;
    use crate::machine::view::Table;
    use crate::wasm::testing::*;
    use std::time::Duration;

    const BUDGET: Budget = Budget { fuel: 10_000_000, epoch_ticks: 1_000 };

    fn pool(query: &str) -> QueryPool {
        load(&stored(&guest_text("(global $count (mut i32) (i32.const 0))", "(call $ok)", query)))
            .queries([0; 32])
    }

    /// Answers with the number of queries that the instance has run.
    const COUNT: &str = "(global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store (i32.const 128) (global.get $count))
        (call $answer (i32.const 128) (i32.const 4))";

    fn ask(pool: &QueryPool, budget: Budget) -> Ending {
        pool.query(query_frame(), VIEW, b"", budget).1
    }

    fn count(pool: &QueryPool) -> u32 {
        u32::from_le_bytes(answer(ask(pool, BUDGET)).try_into().unwrap())
    }

    #[test]
    fn an_instance_is_used_again_up_to_its_limit() {
        let pool = pool(COUNT);
        for use_number in 1..=USES_MAX {
            assert_eq!(count(&pool), use_number);
        }
        assert_eq!(count(&pool), 1);
        pool.cool();
        assert_eq!(count(&pool), 1);
    }

    fn count_at(pool: &QueryPool, call_state: CallState, view: QueryView) -> u8 {
        answer(pool.query(call_state, view, b"", BUDGET).1)[0]
    }

    #[test]
    fn an_instance_serves_for_a_second_and_only_one_state_unless_it_checks_its_caches() {
        let views = [(5, 0), (5, 900), (6, 900), (5, 900), (6, 1_900), (6, 1_901)];
        let counts = |pool: QueryPool| {
            views.map(|(index, time)| count_at(&pool, query_frame(), QueryView { index, time, ..VIEW }))
        };
        assert_eq!(counts(pool(COUNT)), [1, 2, 1, 1, 2, 1]);
        assert_eq!(counts(pool(COUNT).with_checked_caches(true)), [1, 2, 3, 4, 1, 2]);

        let checking = pool(COUNT).with_checked_caches(true);
        let forked = AppliedState { history_first: Revision(9), ..AppliedState::default() };
        assert_eq!(count(&checking), 1);
        assert_eq!(count_at(&checking, CallState::for_query(empty_view(), VIEW, &forked), VIEW), 1);
    }

    #[test]
    fn an_instance_that_has_asked_for_its_user_serves_no_other() {
        let items = r#"(import "statehouse:machine/identity@0.1.0" "user" (func $user (param i32)))
            (global $count (mut i32) (i32.const 0))"#;
        let query = format!("(if (i32.eqz (global.get $count)) (then (call $user (i32.const 200)))) {COUNT}");
        let asking = load(&component_of(&guest_text(items, "(call $ok)", &query), &[], "stored-extended"));
        let counts = |pool: QueryPool| {
            ["", "ann", "ann", "bob", "ann", ""]
                .map(|user| count_at(&pool, query_frame().with_user(user), VIEW))
        };
        assert_eq!(counts(asking.queries([0; 32])), [1, 1, 2, 1, 3, 2]);
        assert_eq!(counts(asking.queries([0; 32]).with_checked_caches(true)), [1, 1, 2, 1, 3, 2]);
        assert_eq!(counts(pool(COUNT)), [1, 2, 3, 4, 5, 6]);
    }

    fn stranger(name: &str) -> String {
        let kind = if name.is_empty() { CallerKind::Anonymous } else { CallerKind::EndUser };
        principal::pack(kind, name, &["member"], "")
    }

    #[test]
    fn an_instance_serves_one_end_user_or_one_anonymous_query_unless_the_machine_shares_them() {
        let users = ["ops".into(), stranger("a"), stranger("b"), stranger("a"), stranger(""), stranger("")];
        let counts = |pool: &QueryPool, row: Option<u8>, index| {
            let mut rows = MemoryView::default();
            rows.put(Table::Leases, ISOLATION_ROW.into(), row.map(|byte| vec![byte].into()));
            let (rows, view) = (Arc::new(rows), QueryView { index, ..VIEW });
            let begin = || CallState::for_query(rows.clone(), view, &AppliedState::default());
            Vec::from_iter(
                users.iter().chain(&users[..1]).map(|it| count_at(pool, begin().with_user(it), view)),
            )
        };
        let checking = pool(COUNT).with_checked_caches(true);
        assert_eq!(counts(&pool(COUNT), None, 5), [1, 1, 1, 2, 1, 1, 2]);
        assert_eq!(counts(&checking, Some(2), 5), [1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(counts(&checking, None, 6), [1, 1, 1, 2, 1, 1, 2], "the shared instance has survived");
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
    fn a_second_part_runs_apart_from_first_parts_other_verdicts_and_other_strangers() {
        let module = guest_with_access(COUNT);
        let (pool, a, b) = (module.queries([0; 32]), stranger("a"), stranger("b"));
        let calls = [("", "x"), ("ops", "x"), ("", "y"), (&a, "x"), (&b, "x"), (&a, "x")];
        let counts = calls.map(|(user, verdict)| {
            answer(pool.query(query_frame().with_user(user), VIEW, verdict.as_bytes(), BUDGET).1)[0]
        });
        assert_eq!(counts, [1, 2, 1, 1, 1, 2]);
        assert_eq!(answer(pool.query_fresh(query_frame(), VIEW, b"x", BUDGET).1)[0], 1);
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
    fn an_instance_is_replaced_after_a_trap_or_an_overrun() {
        // The third query of each instance traps, and is repeated in another one.
        let pool =
            pool(&format!("(if (i32.eq (global.get $count) (i32.const 2)) (then unreachable)) {COUNT}"));
        assert_eq!([(); 5].map(|()| count(&pool)), [1, 2, 1, 2, 1]);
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
            let pool = load(&stored(&guest_text(items, "(call $ok)", &query))).queries([0; 32]);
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
        assert_eq!(answers.len(), 800);
        assert!(pool.idle.lock().len() <= 4);
    }
}
