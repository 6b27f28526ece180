//! Compares the puts of a closed cluster, which has TLS and users, with those of an open one.
//!
//! Both clusters of three nodes run from the start, and take turns under each load, so that a change of the
//! computer's speed affects both. `benches/run PROGRAM closed [SECONDS]` gives the length of a turn.

#[path = "load/mod.rs"]
#[allow(dead_code, reason = "this bench reports pairs, not single runs")]
mod load;
#[path = "process/mod.rs"]
mod process;

use std::time::Duration;

use load::Kind;
use process::{Cluster, cpu_us, report};

const PAIRS: usize = 11;

#[derive(Clone, Copy, Debug)]
enum Load {
    Clients(usize),
    Stream(usize),
}

/// The figures of one turn.
struct Turn {
    rate: f64,
    cpu_us: f64,
}

async fn take_turn(cluster: &Cluster, load: Load, time: Duration) -> Turn {
    let before_us = cpu_us(&cluster.nodes);
    let took = match load {
        Load::Clients(clients) => load::unary(&cluster.nodes, Kind::Put, clients, time).await,
        Load::Stream(under_way) => load::stream(&cluster.nodes, Kind::Put, under_way, time).await,
    };

    let puts = took.len() as f64;
    Turn { rate: puts / time.as_secs_f64(), cpu_us: (cpu_us(&cluster.nodes) - before_us) as f64 / puts }
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let (time, _) = load::arguments();
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let open = Cluster::start_as(directories[0].path(), false).await;
    let closed = Cluster::start_as(directories[1].path(), true).await;
    load::warm_up(&open.nodes).await;
    load::warm_up(&closed.nodes).await;

    for load in
        [Load::Clients(1), Load::Clients(100), Load::Clients(1_000), Load::Stream(100), Load::Stream(1_000)]
    {
        let mut pairs = Vec::new();
        for number in 0..PAIRS {
            // Each cluster goes first in half of the pairs.
            let order = if number % 2 == 0 { [&open, &closed] } else { [&closed, &open] };
            let mut turns = [take_turn(order[0], load, time).await, take_turn(order[1], load, time).await];
            turns.rotate_left(number % 2);
            pairs.push(turns);
        }

        let figures = |of: fn(&[Turn; 2]) -> f64| Vec::from_iter(pairs.iter().map(of));
        report(&format!("{load:?}: puts a second, closed"), figures(|[_, closed]| closed.rate));
        report("  percent of the open cluster's", figures(|[open, closed]| 100.0 * closed.rate / open.rate));
        report("  CPU in us, closed", figures(|[_, closed]| closed.cpu_us));
        report("  CPU in us, open", figures(|[open, _]| open.cpu_us));
    }
}
