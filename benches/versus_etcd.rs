//! Compares Statehouse with etcd on this computer, under the same load through etcd's API: with one node and
//! with three, and synced disks. This command installs etcd and prints the table:
//!
//!     cargo bench --profile release --bench versus_etcd -- [SECONDS] [WORDS]
//!
//! Both are measured in turn, for two seconds unless told otherwise, seven times for each row. The servers
//! share the processors with the load generator, so the ratios mean more than the figures.
//!
//! With `STATEHOUSE_BASELINE=PROGRAM`, another build of Statehouse takes the place of etcd.
//! `STATEHOUSE_PROGRAM` replaces this build, and `STATEHOUSE_ROUNDS` the seven times. Small differences show
//! best in many runs of a fraction of a second.

#[path = "versus_etcd/disturbance.rs"]
mod disturbance;
#[path = "../tests/harness/mod.rs"]
mod harness;
#[path = "versus_etcd/rows.rs"]
mod rows;
#[path = "versus_etcd/servers.rs"]
mod servers;

use std::time::Duration;

use disturbance::Disturbance;
use rows::{Figures, Kind, ROWS, Row};
use servers::Servers;

/// Time for puts before the first row: both servers allocate files in their first seconds.
const WARM_UP: Duration = Duration::from_secs(3);

/// The number of nodes in each part of the table.
const SIZES: [usize; 2] = [1, 3];

/// How many times each server is measured in a row.
const ROUNDS: usize = 7;

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let seconds = arguments.iter().find_map(|argument| argument.parse().ok()).unwrap_or(2.0);
    let words = arguments.into_iter().find(|argument| argument.parse::<f64>().is_err()).unwrap_or_default();
    let time = Duration::from_secs_f64(seconds);
    let count = std::env::var("STATEHOUSE_ROUNDS")
        .map_or(ROUNDS, |text| text.parse().expect("STATEHOUSE_ROUNDS is a whole number"));
    let program = std::env::var("STATEHOUSE_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_statehouse").into());
    let mut disturbance = Disturbance::default();
    let baseline = std::env::var("STATEHOUSE_BASELINE").ok();
    let peer = baseline.as_deref().unwrap_or("etcd");
    for nodes in SIZES {
        let etcd = match &baseline {
            Some(program) => Servers::statehouse(program, nodes).await,
            None => Servers::etcd(nodes).await,
        };
        let ours = Servers::statehouse(&program, nodes).await;
        for servers in [&etcd, &ours] {
            rows::requests(servers, Kind::Put, (1, 10), WARM_UP);
        }
        println!(
            "\n{nodes} node(s): {peer}, Statehouse: a second; p50/p99 ms; servers' CPU us each; ratios \
             (range)"
        );
        for (name, row) in ROWS.into_iter().filter(|(name, _)| name.contains(&words)) {
            let mut rounds = Vec::new();
            disturbance.begin_row();
            for _ in 0..count {
                // A probe also lets the other server finish its background work, so each run needs one.
                disturbance.probe();
                let first = row.measure(&etcd, time).await;
                disturbance.probe();
                rounds.push([first, row.measure(&ours, time).await]);
            }
            print(name, row, &rounds, disturbance.describe());
        }
    }
}

/// Prints the medians of a row, and the ratios of its rounds. More is better in each of them.
fn print(name: &str, row: Row, rounds: &[[Figures; 2]], disturbed: &str) {
    let [etcd, ours] =
        [0, 1].map(|server| shown(row, |figure| median(rounds.iter().map(|round| figure(&round[server])))));
    let ratio = |of: &dyn Fn(&[Figures; 2]) -> f64| {
        let all: Vec<f64> = rounds.iter().map(of).collect();
        let (least, most) =
            (all.iter().copied().fold(f64::MAX, f64::min), all.iter().copied().fold(0.0, f64::max));
        format!("{:.2} ({least:.2} to {most:.2})", median(all.into_iter()))
    };
    let rate = match row.has_rate() {
        true => ratio(&|[etcd, ours]| ours.per_second / etcd.per_second),
        false => "-".to_owned(),
    };
    let p99 = ratio(&|[etcd, ours]| etcd.p99_ms / ours.p99_ms);
    let cpu = ratio(&|[etcd, ours]| etcd.cpu_us_each / ours.cpu_us_each);
    println!("{name:<28} {etcd}  {ours}  rate {rate}, p99 {p99}, CPU {cpu}{disturbed}");
}

/// Shows the figures of a server, each taken from `of`.
fn shown(row: Row, of: impl Fn(&dyn Fn(&Figures) -> f64) -> f64) -> String {
    let rate =
        if row.has_rate() { format!("{:.0}", of(&|figures| figures.per_second)) } else { "-".to_owned() };
    let (p50, p99) = (of(&|figures| figures.p50_ms), of(&|figures| figures.p99_ms));
    format!("{rate:>8}; {p50:>6.2}/{p99:>7.2}; {:>7.1}", of(&|figures| figures.cpu_us_each))
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
