//! Runs queries of stored machines in a pool of warm instances. Instances are reused, because a new one costs
//! as much as the rest of a read, and queries need not be deterministic.
//!
//! Each query has its own budget of fuel and time. Memory, tables and handles that a guest leaks accumulate
//! over the queries of an instance, so a query that fails in a used instance is repeated in a new one. An
//! instance is replaced after a trap, after an exceeded budget, when a memory or table is full, or after some
//! thousands of queries. Nothing here waits: every calling thread runs its query at once.
//!
//! A pool serves one machine, so that data that a guest keeps in its globals never reaches another machine.

use parking_lot::Mutex;

use super::instance::{Budget, Live};
use super::limits::InstancePermit;
use super::module::LoadedComponent;
use crate::error::Fault;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView};

/// An instance is replaced after this many queries, which limits how much a guest can leak.
pub const USES_MAX: u32 = 4_096;

/// Maximum number of idle instances of one machine. The engine limits them for all machines together.
const IDLE_MAX: usize = 16;

/// The warm instances of one machine.
pub struct QueryPool {
    module: LoadedComponent,
    seed: [u8; 32],
    memory_bytes_max: usize,
    idle: Mutex<Vec<Warm>>,
}

struct Warm {
    live: Live,
    uses: u32,
    /// The permit to keep this instance warm. Without one, it is dropped after its query.
    place: Option<InstancePermit>,
}

impl QueryPool {
    pub(super) fn new(module: LoadedComponent, seed: [u8; 32], memory_bytes_max: usize) -> QueryPool {
        QueryPool { module, seed, memory_bytes_max, idle: Mutex::default() }
    }

    /// Runs one query. After `Exhausted`, it is safe to run it again with a larger budget.
    pub fn query(
        &self,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        let Some(warm) = self.idle.lock().pop() else {
            return self.query_fresh(call_state, view, request, budget);
        };
        let (mut call_state, ending, was_full) = self.query_in(warm, call_state, view, request, budget);
        let is_own_failure = matches!(ending, Ending::Exhausted(_) | Ending::Fault(_));
        if !is_own_failure && (was_full || matches!(ending, Ending::Trapped(_))) {
            drop(call_state.take_log_lines());
            return self.query_fresh(call_state, view, request, budget);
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
        match self.make() {
            Ok(fresh) => {
                let (call_state, ending, _) = self.query_in(fresh, call_state, view, request, budget);
                (call_state, ending)
            }
            Err(fault) => (call_state, Ending::Fault(fault)),
        }
    }

    /// Runs one query in this instance. Also returns whether a memory or table was full.
    fn query_in(
        &self,
        mut warm: Warm,
        call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending, bool) {
        let (call_state, ending) = warm.live.query(call_state, view, request, budget);
        warm.uses += 1;
        let ending = match ending {
            Ending::Trapped(why) if warm.live.was_denied_memory() => {
                let max = self.memory_bytes_max;
                Ending::Trapped(format!(
                    "the guest asked for more memory than the {max} bytes that its machine may have: {why}"
                ))
            }
            ending => ending,
        };
        let was_full = warm.live.was_full();
        if !was_full {
            self.keep(warm);
        }
        (call_state, ending, was_full)
    }

    /// Drops the idle instances, for a machine that gets few queries.
    pub fn cool(&self) {
        self.idle.lock().clear();
    }

    fn keep(&self, warm: Warm) {
        if warm.live.is_alive() && warm.uses < USES_MAX && warm.place.is_some() {
            let mut idle = self.idle.lock();
            if idle.len() < IDLE_MAX {
                idle.push(warm);
            }
        }
    }

    fn make(&self) -> Result<Warm, Fault> {
        let live = Live::make(&self.module, self.seed, self.memory_bytes_max)?;
        Ok(Warm { live, uses: 0, place: self.module.engine().permit_warm(self.module.memories()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
