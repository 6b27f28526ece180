//! Calls whose work and size the caller chooses: for the tests and the benchmark of turns between users.
//! A call prints its label, if it has one, so the machine's log shows their order.

use std::hint::black_box;
use std::time::Duration;

use statehouse_guest::LogLevel;
use statehouse_guest::typed::{Context, Table, View, machine};

const COUNTS: Table<u32, u32> = Table::new("counts");

#[machine(package = "tests:chores")]
pub mod chores {
    use super::*;

    #[command]
    fn add(ctx: &Context, key: u32) -> u32 {
        let count = COUNTS.get(ctx, key).unwrap_or(0) + 1;
        COUNTS.set(ctx, key, count);
        count
    }

    #[command]
    fn work(ctx: &Context, label: &str, steps: u32) {
        search(ctx, label, steps);
    }

    #[command]
    fn plan(ctx: &Context, label: &str, steps: u32, timers: u32, repeats: bool) {
        for _ in 0..timers {
            let (pause, call) = (Duration::from_millis(10), Machine::work(label, steps));
            let planned = if repeats { ctx.every(pause, call) } else { ctx.after(pause, call) };
            planned.expect("the outbox has room");
        }
    }

    #[query]
    fn search(view: &View, label: &str, steps: u32) -> u32 {
        // Otherwise a node would reuse the answer, and repeated calls would cause no load.
        black_box(view.index());
        let found = (0..steps).fold(1, |hash: u32, step| black_box(hash.wrapping_mul(31) ^ step));
        mark(view, label);
        found
    }

    #[query]
    fn mark(view: &View, label: &str) -> bool {
        if !label.is_empty() {
            view.log(LogLevel::Info, label);
        }
        true
    }

    #[query]
    fn read(view: &View, key: u32, steps: u32, padding: u32) -> String {
        search(view, "", steps);
        COUNTS.get(view, key).unwrap_or(0).to_string() + &" ".repeat(padding as usize)
    }
}
