//! Reserves tea in another machine at each of three ticks of a timer, and keeps the answers.

use std::time::Duration;

use statehouse_guest::typed::{Context, SendFailure, Table, View, machine, remote};

const TICKS: Table<(), u32> = Table::new("ticks");
const ANSWERS: Table<u32, Result<(), u64>> = Table::new("answers");

#[remote]
trait Stock {
    fn reserve(order: &str, item: &str, count: u32) -> Result<(), u64>;
}

#[machine]
mod shopper {
    use super::*;

    #[command]
    fn start(ctx: &Context, stock: &str) -> Result<u64, SendFailure> {
        ctx.every(Duration::from_millis(20), Machine::shop(stock))
    }

    #[task]
    fn shop(ctx: &Context, stock: &str) -> Result<u64, SendFailure> {
        let tick = TICKS.get(ctx, ()).unwrap_or(0) + 1;
        TICKS.set(ctx, (), tick);
        if tick == 3 {
            ctx.cancel(ctx.timer().expect("the task is a timer's"));
        }
        ctx.send(stock, Stock::reserve(&tick.to_string(), "tea", 2), Some(Machine::keep(tick)))
    }

    #[task]
    fn keep(ctx: &Context, tick: u32) {
        let outcome = ctx.outcome().expect("the task is a reply");
        ANSWERS.set(ctx, tick, Stock::reserve_answer(&outcome).expect("the stock answers"));
    }

    #[query]
    fn answers(view: &View) -> Vec<Result<(), u64>> {
        ANSWERS.iter(view).map(|(_, answer)| answer).collect()
    }
}

#[cfg(test)]
mod tests;
