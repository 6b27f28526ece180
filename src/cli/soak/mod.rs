//! `statehouse soak`: tests a cluster in this process under load and churn.
//!
//! In each cycle some replicas stop, clients write, the leadership moves, and the replicas restart and catch
//! up: from the log, or from a snapshot if the log no longer has the entries that they lack. At the end all
//! replicas must have the same state, and no acknowledged write may be missing.
//!
//! # Layout
//! - `cluster`: the nodes; `writers`: the clients, and the check for missing writes; `report`: the result

mod cluster;
mod report;
mod writers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use self::cluster::Cluster;
use self::report::Report;
use self::writers::Writers;
use super::{ExitCode, Global, Usage, output};
use crate::time::Clock;

/// Run a cluster in this process under load and churn, and check that no write is lost and no replica
/// diverges
#[derive(Debug, Args)]
#[command(
    after_help = "Exits with 1 if a replica diverged, an acknowledged write is missing, or a replica did not \
        get a snapshot that it needed.\n\n\
        Examples:\n  \
        statehouse soak\n  \
        statehouse soak --replicas 5 --down 2 --cycles 100 --writes 5000\n  \
        statehouse soak --cycles 20 --snapshot-every 1 --keep-entries 100 --json"
)]
pub struct Soak {
    /// Number of replicas, each on its own node
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    replicas: u16,
    /// Number of cycles
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..))]
    cycles: u64,
    /// Writes in each cycle
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    writes: u64,
    /// Number of clients that write concurrently
    #[arg(long, value_name = "N", default_value_t = 8)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000))]
    writers: u64,
    /// Keys of each client, which it overwrites in turn
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Replicas to stop in each cycle, in turn; a majority must keep running
    #[arg(long, value_name = "N")]
    down: Option<u16>,
    /// Leadership transfers in each cycle
    #[arg(long, value_name = "N", default_value_t = 2)]
    leader_changes: u64,
    /// Truncate the log once in this many cycles, so that restarted replicas need a snapshot; 0: never
    #[arg(long, value_name = "CYCLES", default_value_t = 2)]
    snapshot_every: u64,
    /// Log entries to keep for replicas that are behind; for replicas to need a snapshot, this must be less
    /// than the writes of a cycle
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    keep_entries: u64,
    /// Directory for the nodes' data, which must be empty [default: a temporary directory, removed at the
    /// end]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<std::path::PathBuf>,
}

impl Soak {
    pub async fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        let down = self.down()?;
        let clock = Clock::start();
        let interrupted = watch_for_interrupt();
        let bar = self.bar()?;
        bar.set_message("starting the nodes");
        let mut cluster = Cluster::start(self.replicas, self.keep_entries, self.data_dir.as_deref()).await?;
        let soaked = self.soak(&mut cluster, down, &bar, &interrupted).await;
        bar.finish_and_clear();
        // The nodes must stop before their temporary directory is removed.
        cluster.stop().await;
        let report = Report { elapsed: Duration::from_nanos(clock.elapsed_ns()), ..soaked? };
        global.print(report.json(), report.line())?;
        Ok(if report.is_well() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn soak(
        &self,
        cluster: &mut Cluster,
        down: u16,
        bar: &ProgressBar,
        interrupted: &AtomicBool,
    ) -> anyhow::Result<Report> {
        cluster.make_machine().await?;
        let writers = Writers::new(self.writers, self.keys);
        let mut report = Report::default();
        for cycle in 0..self.cycles {
            // A replica that diverged stays halted, so the next cycle would wait for it in vain.
            if interrupted.load(Ordering::Relaxed) || report.divergences > 0 {
                break;
            }
            bar.set_message(format!("cycle {} of {}", cycle + 1, self.cycles));
            self.cycle(cycle, down, cluster, &writers, &mut report, bar).await?;
            report.cycles += 1;
        }
        bar.set_message("comparing the replicas and the data");
        report.divergences = cluster.compare().await?;
        report.missing = writers.missing(cluster).await?;
        (report.writes, report.unknown) = (writers.acknowledged(), writers.unknown());
        Ok(report)
    }

    /// The number of replicas to stop in each cycle.
    fn down(&self) -> Result<u16, Usage> {
        let most = (self.replicas - 1) / 2;
        match self.down {
            None => Ok(most.min(1)),
            Some(down) if down <= most => Ok(down),
            Some(down) => Err(Usage(format!(
                "--down {down}: of {} replicas {most} can be stopped without losing the majority; stop \
                 fewer, or use --replicas {}",
                self.replicas,
                2 * down + 1
            ))),
        }
    }

    fn bar(&self) -> anyhow::Result<ProgressBar> {
        let style = ProgressStyle::with_template("{bar:30} {pos}/{len} writes {per_sec} {wide_msg}")?;
        // Hidden if standard error is not a terminal.
        let bar = ProgressBar::new(self.cycles * self.writes).with_style(style);
        bar.enable_steady_tick(Duration::from_millis(200));
        Ok(bar)
    }

    async fn cycle(
        &self,
        cycle: u64,
        down: u16,
        cluster: &mut Cluster,
        writers: &Writers,
        report: &mut Report,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let falls_behind = self.snapshot_every > 0 && cycle % self.snapshot_every == self.snapshot_every - 1;
        let first = cycle as usize % usize::from(self.replicas);
        let mut left = Vec::new();
        for place in 0..usize::from(down) {
            let victim = (first + place) % usize::from(self.replicas);
            left.push((victim, cluster.take_down(victim).await?));
        }
        // The leadership moves between portions of the writes.
        let portions = self.leader_changes + 1;
        for portion in 0..portions {
            if portion > 0 {
                cluster.change_leader(writers, report).await?;
            }
            let share = self.writes * (portion + 1) / portions - self.writes * portion / portions;
            writers.write(cluster, share, bar).await?;
        }
        if falls_behind && !left.is_empty() {
            cluster.cut_log().await?;
        }
        for (victim, applied) in left {
            cluster.bring_back(victim, applied, report).await?;
        }
        report.divergences = cluster.compare().await?;
        Ok(())
    }
}

/// Returns a flag that the first interrupt sets, so that the soak stops after the current cycle. The second
/// interrupt ends the process.
fn watch_for_interrupt() -> Arc<AtomicBool> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = interrupted.clone();
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            flag.store(true, Ordering::Relaxed);
            output::notice("stopping after this cycle; press Ctrl-C again to stop now");
            if tokio::signal::ctrl_c().await.is_ok() {
                std::process::exit(130);
            }
        }
    });
    interrupted
}
